//! How a gateway starts and stops with its node: [`Service`] serves requests, and [`GatewayHandle`] hooks into the
//! node.
//!
//! The gateway stops before its node, so that the last requests can still be served. It reports "not ready" and keeps
//! accepting connections until load balancers have noticed. Then it closes the listening socket, finishes running
//! requests, returns undelivered messages to their queues, and lets the node stop.

use crate::chores::{ChoreRunner, Chores};
use crate::config::Config;
use crate::console::{self, Console};
use crate::edge::{self, Edge, Spreader};
use crate::gateway::Gateway;
use crate::lifecycle::{LeaderReachability, Lifecycle, Phase};
use crate::listener::ConnectionSlots;
use crate::ports::{Environment, Ports};
use crate::view::{self, NodeView};
use crate::{observers, reach};
use server::Observer;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// How long an idle connection may still send a request after the listening socket has closed.
const IDLE_GRACE: Duration = Duration::from_secs(1);
/// How long requests may run after [`IDLE_GRACE`]. Longer than a request waits for a leader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a gateway that serves requests. It may move to another thread before it runs.
pub struct Service {
    config: Config,
    node: NodeView,
    make_console: Box<dyn FnOnce(Arc<Gateway>) -> Arc<Console> + Send>,
    /// The node's shutdown waits until this sender is dropped.
    running: oneshot::Sender<()>,
}

/// The edge that accepts connections, runs the background tasks and leads the stop.
pub(crate) struct FirstEdge {
    config: Config,
    listener: TcpListener,
    gateway: Arc<Gateway>,
    console: Arc<Console>,
    chore_runner: ChoreRunner,
    make_spreader: Box<dyn FnOnce() -> Spreader + Send>,
    running: oneshot::Sender<()>,
}

/// The part of a gateway that is attached to the node.
#[must_use]
pub struct GatewayHandle {
    observers: Vec<Box<dyn Observer>>,
    lifecycle: Lifecycle,
    stopped: oneshot::Receiver<()>,
}

/// Creates a gateway's two parts: the service that handles requests, and its attachment to the node.
pub fn prepare(config: Config) -> (Service, GatewayHandle) {
    let (node, publisher) = view::new_view_and_observer();
    let (recorder, make_console) = console::create_observer_and_maker();
    let (lifecycle, (running, stopped)) = (config.lifecycle.clone(), oneshot::channel());
    lifecycle.set_leader_reachability(LeaderReachability::Lost);
    let service = Service { config, node, make_console: Box::new(make_console), running };
    (service, GatewayHandle { observers: vec![recorder, publisher], lifecycle, stopped })
}

impl Service {
    /// Serves until the node is told to stop, with all edges on this thread. Spawns local tasks, so real tokio must run
    /// it in a `LocalSet`.
    pub async fn run(self, ports: Ports) {
        let (first, others) = self.into_edges(ports);
        for edge in others {
            spawn_local(edge.run());
        }
        first.run().await;
    }

    pub(crate) fn into_edges(self, ports: Ports) -> (FirstEdge, Vec<Edge>) {
        let Self { config, node, make_console, running } = self;
        let Ports { listener, seed, wall_millis } = ports;
        let (chores, chore_runner) = Chores::new();
        let gateway = Gateway::new(&config, node, Environment::new(seed, wall_millis), chores);
        let console = make_console(gateway.clone());
        let (make_spreader, others) = edge::create(&config, &gateway, &console);
        let make_spreader = Box::new(make_spreader);
        (
            FirstEdge { config, listener, gateway, console, chore_runner, make_spreader, running },
            others,
        )
    }
}

impl FirstEdge {
    pub(crate) async fn run(self) {
        let Self { config, listener, gateway, console, chore_runner, make_spreader, running } =
            self;
        spawn_local(gateway.clone().evict_accounts_of_changed_users());
        spawn_local(reach::probe(gateway.clone(), config.failover_hold));
        spawn_local(chore_runner.run());
        console.start();
        let (resources, mut spreader) = (&gateway.resources, make_spreader());
        let (places, lifecycle) =
            (ConnectionSlots::new(config.connections_max()), &config.lifecycle);

        let close = async {
            lifecycle.wait_for_phase(Phase::Stopping).await;
            if places.was_ever_used() {
                sleep(config.stop_delay).await;
            }
        };
        places.accept_all(listener, close, |stream, place| spreader.spread(stream, place)).await;
        let _is_empty = timeout(IDLE_GRACE, places.wait_until_empty()).await;
        lifecycle.advance(Phase::Closing);
        let drained = async {
            places.wait_until_empty().await;
            // Without a leader, undelivered messages cannot be returned to their queues, so there is nothing to wait
            // for.
            lifecycle.unless_leader_unreachable(resources.chores.wait_until_done()).await;
        };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!(target: "node::http", "HTTP requests are still running after {DRAIN_TIMEOUT:?}; shutting down without answering them");
        }
        // The other edges end with the spreader, and their tasks with them.
        drop((spreader, running));
    }
}

impl GatewayHandle {
    /// Also attaches `observer`, such as that of a [metrics endpoint](crate::metrics::Endpoint).
    #[doc(hidden)]
    pub fn with_observer(mut self, observer: Box<dyn Observer>) -> Self {
        self.observers.push(observer);
        self
    }

    /// Wraps a node's ports, so that the gateway can observe the node, and the node stops only after the gateway.
    pub fn attach<D, C>(self, mut ports: server::Ports<D, C>) -> server::Ports<D, C> {
        let Self { mut observers, lifecycle, stopped } = self;
        observers.extend(ports.observer);
        ports.observer = Some(observers::combine(observers));
        let told_to_stop = ports.shutdown;
        ports.shutdown = Box::pin(async move {
            told_to_stop.await;
            lifecycle.advance(Phase::Stopping);
            let _dropped = stopped.await;
        });
        ports
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("config", &self.config).finish_non_exhaustive()
    }
}

impl fmt::Debug for GatewayHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attachment").finish_non_exhaustive()
    }
}
