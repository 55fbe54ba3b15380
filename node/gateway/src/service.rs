//! A gateway's life: its two halves, and how it starts and stops with its node.

use crate::config::Config;
use crate::console::{self, Console};
use crate::gateway::Gateway;
use crate::guard::Guard;
use crate::ports::{Environment, Ports};
use crate::proxy::Ingress;
use crate::routes::Routes;
use crate::view::{self, NodeView};
use crate::{connection, observers};
use server::Observer;
use std::fmt;
use std::rc::Rc;

/// The half that serves. It may move to another thread before it runs.
pub struct Service {
    config: Config,
    node: NodeView,
    start_console: Box<dyn FnOnce(Rc<Gateway>) -> Rc<Console> + Send>,
}

/// The half that goes to the node.
#[must_use]
pub struct Attachment {
    observers: Vec<Box<dyn Observer>>,
}

/// Makes a gateway.
pub fn prepare(config: Config) -> (Service, Attachment) {
    let (node, publisher) = view::open();
    let (recorder, start_console) = console::prepare();
    let service = Service { config, node, start_console: Box::new(start_console) };
    (service, Attachment { observers: vec![recorder, publisher] })
}

impl Service {
    /// Serves until the node has stopped. Spawns local tasks, so real tokio must run it in a `LocalSet`.
    pub async fn run(self, ports: Ports) {
        let Config {
            identity,
            security,
            host_names,
            descriptors_max,
            public_url,
            trusted_proxies,
            ..
        } = self.config;
        let names = host_names.iter().chain([&identity.address]).map(String::as_str);
        let guard = Guard::new(&Vec::from_iter(names));
        let ingress = Ingress::new(public_url, trusted_proxies);
        let environment = Environment::new(ports.seed, ports.wall_millis);
        let gateway =
            Gateway::start(identity, security, self.node, environment, descriptors_max / 4);
        let routes = Routes::new((self.start_console)(gateway.clone()), gateway, ingress, guard);
        connection::accept_all(ports.listener, routes, descriptors_max - descriptors_max / 4).await;
    }
}

impl Attachment {
    /// The ports of a node that shows its state to the gateway, and stops in step with it.
    pub fn attach<D, C>(mut self, mut ports: server::Ports<D, C>) -> server::Ports<D, C> {
        self.observers.extend(ports.observer);
        ports.observer = Some(observers::combine(self.observers));
        ports
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("config", &self.config).finish_non_exhaustive()
    }
}

impl fmt::Debug for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attachment").finish_non_exhaustive()
    }
}
