//! Simulated NTP servers: hosts that answer the nodes' UDP requests, some of them with a wrong time.
//!
//! Next: `lockstep::time_servers` for how each server behaves.

use super::hosts::Subnet;
use super::world::SharedWorld;
use crate::scenario::Scenario;
use crate::worlds::lockstep::time_servers::TimeServers;
use madsim_tokio::net::UdpSocket;
use std::net::SocketAddr;

fn address(server: usize) -> SocketAddr {
    SocketAddr::new(Subnet::TimeServers.ip(server as u64 + 1), 123)
}

/// The servers' addresses, for the nodes' configuration.
pub(super) fn server_addresses(count: usize) -> Vec<String> {
    (0..count).map(|server| address(server).to_string()).collect()
}

/// Starts all time servers, for the rest of the run.
pub(super) fn start(shared: &SharedWorld) {
    let count = shared.lock().time_servers.len();
    for server in 0..count {
        let host = Subnet::TimeServers.host(server as u64 + 1, &format!("time server {server}"));
        host.spawn(serve(shared.clone(), server));
    }
}

async fn serve(shared: SharedWorld, server: usize) {
    let socket = UdpSocket::bind(address(server)).await.expect("the address is this host's own");
    let mut question = [0; 512];
    loop {
        let Ok((len, from)) = socket.recv_from(&mut question).await else { continue };
        let answer = {
            let world = shared.lock();
            let question = question[..len].try_into();
            question.ok().and_then(|it| world.time_servers.answer(server, it, world.now_us()))
        };
        if let Some(answer) = answer {
            // A failed send is just another lost datagram.
            let _sent = socket.send_to(from, &answer).await;
        }
    }
}

impl Scenario {
    /// Whether at least half of the time servers that the seed draws are wrong.
    #[doc(hidden)]
    #[must_use]
    pub fn has_wrong_time_servers(&self) -> bool {
        !TimeServers::of_scenario(self).is_majority_correct()
    }
}
