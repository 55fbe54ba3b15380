//! What the listener's thread sees of its own node's replica, which may lag behind the leader.

use crate::health::Health;
use engine::access::Access;
use engine::agreement::LEVEL_OPERATIONS;
use engine::ids::LogIndex;
use engine::queue::Queues;
use engine::raft::{Body, Message};
use engine::replica::{Input, Replica};
use engine::time::Now;
use server::Observer;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Inspections that wait for the node's next turn; further ones wait for a place.
const INSPECTIONS_MAX: usize = 64;
/// How long a request waits for the members to agree on operations.
const AGREEMENT_PATIENCE: Duration = Duration::from_secs(10);

type Inspection = Box<dyn FnOnce(Now, &Replica<Queues>) + Send>;

/// The listener's side.
pub(crate) struct NodeView {
    /// The users, as far as the node has applied them.
    pub(crate) access: watch::Receiver<Access>,
    level: watch::Receiver<u16>,
    leader_commit: watch::Receiver<LogIndex>,
    inspections: mpsc::Sender<Inspection>,
}

/// The node's side.
struct Publisher {
    access: watch::Sender<Access>,
    level: watch::Sender<u16>,
    leader_commit: watch::Sender<LogIndex>,
    inspections: mpsc::Receiver<Inspection>,
}

/// A view, and the observer that feeds it.
pub(crate) fn open() -> (NodeView, Box<dyn Observer>) {
    let (access, level) = (watch::Sender::default(), watch::Sender::default());
    let (inspections, pending) = mpsc::channel(INSPECTIONS_MAX);
    let leader_commit = watch::Sender::default();
    let view = NodeView {
        access: access.subscribe(),
        level: level.subscribe(),
        leader_commit: leader_commit.subscribe(),
        inspections,
    };
    (view, Box::new(Publisher { access, level, leader_commit, inspections: pending }))
}

impl NodeView {
    /// Runs `look` on the node's thread at the end of its next turn, so it must be quick. `None` if the node has stopped.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(Now, &Replica<Queues>) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, seen) = oneshot::channel();
        let inspection: Inspection = Box::new(|now, replica| drop(sender.send(look(now, replica))));
        self.inspections.send(inspection).await.ok()?;
        seen.await.ok()
    }

    /// The node's own judgement of its health. `None` if it has stopped.
    pub(crate) async fn health(&self) -> Option<Health> {
        let leader_commit = *self.leader_commit.borrow();
        self.inspect(move |_, replica| Health::of(&replica.status(), leader_commit)).await
    }

    /// The level on which the members have agreed, as far as this node knows.
    pub(crate) fn level(&self) -> u16 {
        *self.level.borrow()
    }

    /// Holds a request during the moment in which a new cluster has not agreed on its level.
    pub(crate) async fn await_operations(&self) {
        if *self.level.borrow() < LEVEL_OPERATIONS {
            let mut level = self.level.clone();
            let agreed = level.wait_for(|level| *level >= LEVEL_OPERATIONS);
            // After a timeout the operation itself fails, and says why.
            let _ = tokio::time::timeout(AGREEMENT_PATIENCE, agreed).await;
        }
    }
}

impl Observer for Publisher {
    fn on_input(&mut self, _: Now, input: &Input) {
        if let Input::Peer { message: Message { body: Body::Append { commit, .. }, .. }, .. } =
            input
        {
            self.leader_commit.send_modify(|known| *known = (*known).max(*commit));
        }
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        if self.access.borrow().changed_at != replica.access().changed_at {
            self.access.send_replace(replica.access().clone());
        }
        if *self.level.borrow() != replica.agreement().level {
            self.level.send_replace(replica.agreement().level);
        }
        for _ in 0..INSPECTIONS_MAX {
            let Ok(inspection) = self.inspections.try_recv() else { break };
            inspection(now, replica);
        }
    }
}
