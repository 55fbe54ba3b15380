//! Keeps pipelined publishes in order when the topic's filter policies change under them.
//!
//! The cluster refuses every publish that was chosen by outdated policies. A task follows the answers in order. At such a
//! refusal it holds new publishes back, reads the policies, and submits the refused ones again before it lets them go on.

use crate::api::{Answer, Client};
use crate::filter::cache::Policies;
use crate::handover::IdOrigin;
use crate::queue::QueueError;
use crate::transaction::{read_committed, topic_with_changed_policies};
use queues::{Published, Transaction};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::Instant;

type PublishResult = Result<Vec<Published>, QueueError>;

/// The pipelined publishes of one handle on a topic, and of its clones.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// Locked while a publish is submitted.
    policies: Arc<Mutex<Arc<Policies>>>,
    /// Bounded by the client's limit on calls in flight.
    in_flight: mpsc::UnboundedSender<InFlight>,
}

#[derive(Debug)]
struct InFlight {
    transaction: Arc<Transaction>,
    ids: IdOrigin,
    answer: Answer,
    deadline: Instant,
    caller: oneshot::Sender<PublishResult>,
}

impl Pipeline {
    pub(super) fn start(client: &Client, topic: &str) -> Self {
        let policies = Arc::new(Mutex::new(client.policy_cache().find(topic).unwrap_or_default()));
        let (in_flight, submitted) = mpsc::unbounded_channel();
        drop(tokio::spawn(follow(client.clone(), topic.into(), Arc::clone(&policies), submitted)));
        Self { policies, in_flight }
    }

    pub(super) async fn submit(
        &self,
        client: &Client,
        (transaction, ids): (Transaction, IdOrigin),
    ) -> Result<oneshot::Receiver<PublishResult>, QueueError> {
        let (mut transaction, deadline) =
            (Arc::new(transaction), Instant::now() + client.timeout());
        let policies = self.policies.lock().await;
        let answer = submit_with_choice(client, &mut transaction, ids, &policies).await?;
        let (caller, result) = oneshot::channel();
        // The task ends only with its runtime, and the caller then learns that the client is closed.
        let _followed =
            self.in_flight.send(InFlight { transaction, ids, answer, deadline, caller });
        Ok(result)
    }
}

async fn submit_with_choice(
    client: &Client,
    transaction: &mut Arc<Transaction>,
    ids: IdOrigin,
    policies: &Policies,
) -> Result<Answer, QueueError> {
    for put in &mut Arc::make_mut(transaction).put {
        put.publish = Some(policies.choose(&put.message));
    }
    client.submit_transaction(Arc::clone(transaction), ids).await
}

impl InFlight {
    /// Waits for the answer and passes it on, unless the publish is to be repeated.
    async fn finish(mut self) -> Option<Self> {
        let result = read_committed(&self.transaction, &mut self.answer).await;
        if topic_with_changed_policies(&result).is_some() && Instant::now() < self.deadline {
            return Some(self);
        }
        let _awaited = self.caller.send(result);
        None
    }
}

async fn follow(
    client: Client,
    topic: String,
    policies: Arc<Mutex<Arc<Policies>>>,
    mut submitted: mpsc::UnboundedReceiver<InFlight>,
) {
    let mut repeated = VecDeque::new();
    loop {
        let next = match repeated.pop_front() {
            Some(next) => Some(next),
            None => submitted.recv().await,
        };
        let Some(next) = next else { return };
        let Some(first) = next.finish().await else { continue };
        let mut policies = policies.lock().await;
        let mut refused = vec![first];
        while let Some(later) = repeated.pop_front().or_else(|| submitted.try_recv().ok()) {
            refused.extend(later.finish().await);
        }
        let read =
            client.refresh_policies(&topic, policies.revision).await.map(|read| *policies = read);
        for mut publish in refused {
            let again = async {
                read.clone()?;
                submit_with_choice(&client, &mut publish.transaction, publish.ids, &policies).await
            };
            match again.await {
                Ok(answer) => repeated.push_back(InFlight { answer, ..publish }),
                Err(error) => drop(publish.caller.send(Err(error))),
            }
        }
    }
}
