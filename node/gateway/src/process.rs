//! The listeners in a real process: their threads, and their real sockets, clock and entropy.

use crate::config::Config;
use crate::guard::HostNames;
use crate::lifecycle::Lifecycle;
use crate::metrics;
use crate::ports::Ports;
use crate::service::{GatewayHandle, prepare};
use server::runtime::{Runtime, runtime};
use server::security::Security;
use server::{Failure, Observer, descriptors};
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::net::TcpListener;
use tokio::task::LocalSet;

/// Serves HTTP at `address`, on as many threads of its own as `config` says.
pub fn spawn(address: &str, mut config: Config) -> Result<GatewayHandle, Failure> {
    let refused =
        |error| format!("cannot serve HTTP at {address}: {error}; give a free address with --sqs");
    let accepting = runtime()?;
    let listener = bind(&accepting, address).map_err(refused)?;
    tracing::info!(target: "node::http", "serving SQS and HTTP at {}", listener.local_addr().map_err(refused)?);
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| format!("cannot get random bytes from the system: {error}"))?;
    let ports = Ports::new(listener, seed, client::Options::default().now_millis);

    config.descriptors_max = descriptors::reserve_for_listener(config.descriptors_max);
    if config.edges() < config.threads {
        tracing::info!(target: "node::http", "serving HTTP on {} threads instead of {}: it uses 64 at most, and needs about 380 file descriptors for each", config.edges(), config.threads);
    }
    spawn_edges(config, ports, accepting)
}

/// Starts a thread for each edge. The listener in `ports` belongs to the runtime `accepting`.
fn spawn_edges(config: Config, ports: Ports, accepting: Runtime) -> Result<GatewayHandle, Failure> {
    let (service, attachment) = prepare(config);
    let (first, others) = service.into_edges(ports);
    let thread = |number| std::thread::Builder::new().name(format!("http-{number}"));
    let failed = |error| format!("cannot start a thread for HTTP: {error}");
    for (number, edge) in (1..).zip(others) {
        let runtime = runtime()?;
        let serve = move || LocalSet::new().block_on(&runtime, edge.run());
        thread(number).spawn(serve).map_err(failed)?;
    }
    thread(0).spawn(move || LocalSet::new().block_on(&accepting, first.run())).map_err(failed)?;
    Ok(attachment)
}

/// Serves metrics and probes at `address` until the process ends. The observer must be attached to the node.
///
/// It has a thread of its own, so that a node that opens a long log is not killed for failing its liveness probe.
pub fn spawn_metrics(
    address: &str,
    security: Arc<OnceLock<Security>>,
    host_names: Arc<OnceLock<HostNames>>,
    lifecycle: Lifecycle,
) -> Result<Box<dyn Observer>, Failure> {
    let refused = |error| {
        format!("cannot serve metrics at {address}: {error}; give a free address with --metrics")
    };
    let runtime = runtime()?;
    let listener = bind(&runtime, address).map_err(refused)?;
    let (endpoint, observer) = metrics::Endpoint::new(security, lifecycle);
    let endpoint = endpoint.with_host_names(host_names);
    let serve = move || LocalSet::new().block_on(&runtime, endpoint.run(listener));
    std::thread::Builder::new().name("metrics".to_owned()).spawn(serve).map_err(refused)?;
    Ok(observer)
}

/// Binds a listening socket with a large accept backlog, which the standard library's `bind` cannot set.
fn bind(runtime: &Runtime, address: &str) -> io::Result<TcpListener> {
    /// The size of the accept backlog. After a node fails, all its clients reconnect at once, and a client that finds
    /// the backlog full retries only after a second.
    const BACKLOG: i32 = 4_096;
    let listener = std::net::TcpListener::bind(address)?;
    rustix::net::listen(&listener, BACKLOG)?;
    listener.set_nonblocking(true)?;
    let _context = runtime.enter();
    TcpListener::from_std(listener)
}

#[cfg(test)]
mod tests;
