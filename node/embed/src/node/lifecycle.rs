//! Runs a node on given ports, and tells its handle how it has ended.

use super::error::{NodeFailure, StartError};
use super::settings::Settings;
use crate::host::Hosted;
use crate::host::link::Link;
use client::{Client, MachineName, NodeId, Options};
use server::monitor::Monitored;
use server::published::Published;
use server::security::Secret;
use server::{ClockPort, DiskPort, MachinePorts, Monitor, NodeConfig, NodeError, RunOptions};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

pub(super) const NODE_PANICKED: &str = "the node has panicked";

/// What a node shares with its handle.
pub(super) struct Lifecycle {
    /// Changes once, if an initial member has to join instead.
    pub(super) id: Arc<Published<NodeId>>,
    pub(super) monitor: Monitor,
    /// Makes the node's loop turn.
    pub(super) wake: Arc<Notify>,
    pub(super) is_stop_requested: Published<bool>,
    has_ended: Published<bool>,
    /// Stays empty after a panic.
    result: Mutex<Option<Result<(), NodeError>>>,
}

impl Lifecycle {
    pub(super) fn new(node: NodeId) -> (Arc<Self>, Monitored) {
        let (wake, is_stop_requested, has_ended, result) = Default::default();
        let (monitor, monitored) = Monitor::new(Arc::clone(&wake));
        let id = Arc::<Published<_>>::default();
        id.set(node);
        (Arc::new(Self { id, monitor, wake, is_stop_requested, has_ended, result }), monitored)
    }

    pub(super) async fn stop_requested(self: Arc<Self>) {
        self.is_stop_requested.wait_for(|it| it.then_some(())).await;
    }

    pub(super) async fn ended(&self) -> Result<(), NodeFailure> {
        self.has_ended.wait_for(|it| it.then_some(())).await;
        match &*self.result.lock().expect(NODE_PANICKED) {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(NodeFailure(error.to_string())),
            None => Err(NodeFailure(NODE_PANICKED.to_owned())),
        }
    }

    /// As [`ended`](Self::ended), for the last caller.
    pub(super) async fn take_result(&self) -> Result<(), NodeError> {
        drop(self.ended().await);
        self.result.lock().expect(NODE_PANICKED).take().expect(NODE_PANICKED)
    }

    /// Runs `node`, waits up to `stall_timeout` until its store has closed, and publishes the result.
    pub(super) async fn supervise(
        self: Arc<Self>,
        node: impl Future<Output = Result<(), NodeError>>,
        store_closed: oneshot::Receiver<()>,
        stall_timeout: Duration,
    ) {
        let ending = EndOnDrop(self);
        let result = node.await;
        let _hung = timeout(stall_timeout, store_closed).await;
        *ending.0.result.lock().expect(NODE_PANICKED) = Some(result);
    }
}

struct EndOnDrop(Arc<Lifecycle>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.has_ended.set(true);
    }
}

/// A node that has been started, and may not have opened its log yet.
pub(super) struct Launched {
    pub(super) link: Arc<Link>,
    pub(super) lifecycle: Arc<Lifecycle>,
    /// Ends the node at once when it is dropped.
    pub(super) _runner: Box<dyn Send + Sync>,
}

/// How a program reaches its own node, as the administrator.
pub(super) struct Endpoint {
    pub(super) addresses: Vec<String>,
    pub(super) options: Options,
    pub(super) secret: Option<Secret>,
}

impl Endpoint {
    pub(super) fn client(self, machine: MachineName) -> Result<Client, StartError> {
        let pass =
            self.secret.map(|secret| secret.administrator(self.addresses.clone())).transpose()?;
        Ok(Client::spawn(&self.addresses, self.options, pass, Some(machine))?)
    }
}

/// Runs the node's loop until a graceful shutdown or a failure.
pub(super) async fn serve(
    settings: Settings,
    (lifecycle, monitored): (Arc<Lifecycle>, Monitored),
    (mut config, mut ports, mut options): (
        NodeConfig,
        MachinePorts<impl DiskPort, impl ClockPort>,
        RunOptions,
    ),
    machine: Hosted,
) -> Result<(), NodeError> {
    settings.apply(&mut config, &mut options);
    ports.attach(monitored);
    ports.shutdown = Box::pin(lifecycle.stop_requested());
    server::run_machine_with(config, ports, machine, options).await
}
