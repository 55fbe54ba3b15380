//! The clients of a real-process run: tasks that reach the nodes through the proxy, and either generate random
//! operations or replay those listed in the scenario (its tape).
//!
//! Next: `real_nodes::clients` for the workload; `tap`, which records the history and checks message bodies.

use crate::history::Request;
use crate::scenario::Scenario;
use crate::scenario::tape::Operation;
use crate::scenario::tape::task::{Task, TaskAction};
use crate::workloads::workload::ClientOperation;
use crate::worlds::real_nodes::clients::{Caller, WorkloadClient};
use crate::worlds::real_nodes::library::{self, LibraryCall};
use crate::worlds::real_nodes::lock;
use client::{Client, Options};
use engine::ids::ClusterId;
use queues::{Command, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// One client's access to the cluster through the proxy.
pub(super) struct ProxiedCaller {
    pub(super) cluster: ClusterId,
    /// This client's proxy address for each node.
    pub(super) addresses: Vec<String>,
}

impl Caller for ProxiedCaller {
    fn options(&self) -> Options {
        Options { cluster: Some(self.cluster), ..Options::default() }
    }

    async fn connect(&self, options: Options) -> Option<Client> {
        Client::connect(&self.addresses, options).await.ok()
    }

    async fn call(&self, client: &Client, mut call: LibraryCall) -> Option<Reply> {
        // The tap cannot tell what a leader does with a receive that waits there.
        if let Request::Command(Command::Receive { queue, .. }) = &call.request
            && !call.wait.is_zero()
        {
            let _is_ready = client.queue(queue).wait(std::mem::take(&mut call.wait)).await;
        }
        library::perform(client, call, |_| ()).await.ok()
    }
}

/// Starts a client. The times of the scenario's recorded operations are relative to `began`.
pub(super) fn start(
    actor: Arc<WorkloadClient<ProxiedCaller>>,
    scenario: &Scenario,
    began: Instant,
) {
    if let Some(tape) = &scenario.tape {
        let own = tape.operations.iter().filter(|operation| operation.client == actor.number);
        let own = own.cloned().collect();
        tokio::spawn(replay_operations(actor, own, began));
    } else {
        tokio::spawn(actor.run_workload(scenario.nodes));
    }
}

/// Issues each recorded operation at its scheduled time, even after the client is stopped: a short fault phase may end
/// before a real cluster has a leader.
async fn replay_operations(
    actor: Arc<WorkloadClient<ProxiedCaller>>,
    operations: Vec<Operation>,
    began: Instant,
) {
    // Count the replay itself as an unanswered call, so that the run waits until it has finished.
    actor.unanswered.fetch_add(1, Ordering::Relaxed);
    let (mut connection, mut calls) = (None, JoinSet::new());
    for Operation { at_us, ask, place, .. } in operations {
        sleep_until(began + Duration::from_micros(at_us)).await;
        if matches!(ask, ClientOperation::Leave | ClientOperation::Resume) {
            connection = None;
        }
        // Wait for pending receives: a client can acknowledge, nack or extend only leases that it has received.
        if matches!(
            ask,
            ClientOperation::Acknowledge { .. }
                | ClientOperation::Nack { .. }
                | ClientOperation::Extend { .. }
                | ClientOperation::Queue(Task {
                    verb: TaskAction::Settle(_)
                        | TaskAction::Nack { .. }
                        | TaskAction::Reject { .. },
                    ..
                })
        ) {
            while calls.join_next().await.is_some() {}
        }
        let Some(planned) = lock(&actor.generator).plan(&ask) else { continue };
        while connection.is_none() {
            connection = actor.connect().await;
        }
        let (actor, client) = (Arc::clone(&actor), connection.clone().expect("it is connected"));
        calls.spawn(async move { actor.call_and_track_leases(&client, planned, place).await });
    }
    calls.join_all().await;
    actor.unanswered.fetch_sub(1, Ordering::Relaxed);
}
