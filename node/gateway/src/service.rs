//! How a gateway starts and stops with its node: [`Service`] serves requests, and [`GatewayHandle`] hooks into the
//! node.
//!
//! The gateway stops before its node, so that the last requests can still be served. It reports "not ready" and keeps
//! accepting connections until load balancers have noticed. Then it closes the listening socket, finishes running
//! requests, returns undelivered messages to their queues, and lets the node stop.

use crate::config::Config;
use crate::connection::Connection;
use crate::console::{self, Console};
use crate::gateway::Gateway;
use crate::guard::CrossSiteGuard;
use crate::lifecycle::{LeaderReachability, Lifecycle, Phase};
use crate::listener::ConnectionSlots;
use crate::ports::{Environment, Ports};
use crate::proxy::Ingress;
use crate::routes::Routes;
use crate::view::{self, NodeView};
use crate::{observers, reach};
use server::Observer;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How long an idle connection may still send a request after the listening socket has closed.
const IDLE_GRACE: Duration = Duration::from_secs(1);
/// How long requests may run after [`IDLE_GRACE`]. Longer than a request waits for a leader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a gateway that serves requests. It may move to another thread before it runs.
pub struct Service {
    config: Config,
    node: NodeView,
    start_console: Box<dyn FnOnce(Rc<Gateway>) -> Rc<Console> + Send>,
    /// The node's shutdown waits until this sender is dropped.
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
    let (recorder, start_console) = console::create_observer_and_starter();
    let (lifecycle, (running, stopped)) = (config.lifecycle.clone(), oneshot::channel());
    lifecycle.set_leader_reachability(LeaderReachability::Lost);
    let service = Service { config, node, start_console: Box::new(start_console), running };
    (service, GatewayHandle { observers: vec![recorder, publisher], lifecycle, stopped })
}

impl Service {
    /// Serves until the node is told to stop. Spawns local tasks, so real tokio must run it in a `LocalSet`.
    pub async fn run(self, ports: Ports) {
        let Self { config, node, start_console, running } = self;
        let names = config.host_names.iter().chain([&config.identity.address]).map(String::as_str);
        let guard = CrossSiteGuard::new(&Vec::from_iter(names));
        let ingress = Ingress::new(config.public_url.clone(), config.trusted_proxies.clone());
        let gateway =
            Gateway::start(&config, node, Environment::new(ports.seed, ports.wall_millis));
        tokio::task::spawn_local(reach::probe(gateway.clone(), config.failover_hold));
        let resources = gateway.resources.clone();
        let routes = Rc::new(Routes::new(start_console(gateway.clone()), gateway, ingress, guard));
        let (places, lifecycle) =
            (ConnectionSlots::new(config.connections_max()), &config.lifecycle);

        let close = async {
            lifecycle.wait_for_phase(Phase::Stopping).await;
            if places.was_ever_used() {
                sleep(config.stop_delay).await;
            }
        };
        let serve =
            |stream, place| Connection::new(routes.clone(), place, config.idle_timeout).run(stream);
        places.accept_all(ports.listener, close, serve).await;
        let _is_empty = timeout(IDLE_GRACE, places.wait_until_empty()).await;
        lifecycle.advance(Phase::Closing);
        let drained = async {
            places.wait_until_empty().await;
            // Without a leader, undelivered messages cannot be returned to their queues, so there is nothing to wait
            // for.
            lifecycle.unless_leader_unreachable(resources.background.closed()).await;
        };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!(target: "node::http", "HTTP requests still run after {DRAIN_TIMEOUT:?}; stopping without their answers");
        }
        drop(running);
    }
}

impl GatewayHandle {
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
