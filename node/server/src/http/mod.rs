//! The HTTP listener: SQS, plain HTTP and the console on one port.
//!
//! Runs on its own thread and reaches the cluster as a client, so any node answers and a request outlasts a fail-over.
//! Keeps no state that a restart would miss. Simulated nodes have none of this. Next: `connection` for sockets and
//! bounds, `routes` for who answers, `gateway` for who asks.

mod budget;
mod caller;
mod connection;
pub mod console;
mod exchange;
mod gateway;
mod guard;
mod plain;
mod poll;
mod routes;
mod sqs;
mod view;

use crate::Failure;
use crate::address_book::host_of;
use crate::log;
use crate::security::Security;
use crate::{Observer, descriptors};
use engine::storage::Identity;
use gateway::Gateway;
use guard::Guard;
use routes::Routes;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

/// A quarter of the listener's file descriptors is for its connections to the cluster.
const DESCRIPTORS_MAX: usize = 16_384;

/// Where others reach a listener. One that takes every interface is reached at the host of its `node`'s address.
pub fn url(listen: &str, node: &str, is_secured: bool) -> String {
    let scheme = if is_secured { "https" } else { "http" };
    match listen.parse::<SocketAddr>() {
        Ok(any) if any.ip().is_unspecified() => {
            format!("{scheme}://{}:{}", host_of(node), any.port())
        }
        _ => format!("{scheme}://{listen}"),
    }
}

/// Serves HTTP until the process ends. The returned observers must be attached to the node.
pub fn offer(
    address: &str,
    identity: Identity,
    security: Option<Security>,
    page: console::Files,
) -> Result<Vec<Box<dyn Observer>>, Failure> {
    let refused =
        |error| format!("cannot serve HTTP at {address}: {error}; give a free address with --sqs");
    let runtime = crate::runtime::runtime()?;
    let listener = std::net::TcpListener::bind(address).map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener).map_err(refused)?
    };
    log::info!("serving SQS and HTTP at {}", listener.local_addr().map_err(refused)?);
    let descriptors = descriptors::set_aside(DESCRIPTORS_MAX);
    let guard = Guard::new(&[address, &identity.address]);
    let (node, publisher) = view::open();
    let (recorder, start_console) = console::prepare(page);
    let serve = move || {
        LocalSet::new().block_on(&runtime, async {
            let gateway = Gateway::start(identity, security, node, descriptors / 4);
            let routes = Routes::new(start_console(gateway.clone()), gateway, guard);
            connection::accept_all(listener, routes, descriptors - descriptors / 4).await;
        });
    };
    std::thread::Builder::new().name("http".to_owned()).spawn(serve).map_err(refused)?;
    Ok(vec![recorder, publisher])
}

#[cfg(test)]
mod tests {
    use super::url;

    #[test]
    fn a_listener_on_every_interface_is_named_by_the_host_of_its_node() {
        assert_eq!(url("0.0.0.0:9324", "n1:7400", true), "https://n1:9324");
        assert_eq!(url("[::1]:9324", "n1:7400", false), "http://[::1]:9324");
    }
}
