//! An unauthorised client that tries to connect to a secured cluster: without a pass, with another cluster's pass, and
//! with an invalid token.
//!
//! It uses the same library and network as the authorised clients. Every attempt must fail.

use super::machine::address;
use super::pause::pause_us;
use super::world::Shared;
use crate::oracle::{Rule, Violation};
use crate::streams::Stream;
use client::{Client, ConnectError, Options, Pass};
use engine::access::ADMINISTRATOR;
use madsim::runtime::{Handle, NodeHandle};
use node::security::Secret;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// Longest pause between two attempts, microseconds.
const PAUSE_US_MAX: u64 = 2_000_000;
/// Timeout of one attempt.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the stranger if the cluster is secured. It keeps trying until the run ends.
pub(super) fn start(shared: &Shared) -> Option<NodeHandle> {
    let secret = shared.lock().secret.clone()?;
    let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2));
    let host = Handle::current().create_node().name("stranger").ip(ip).build();
    drop(host.spawn(try_to_get_in(shared.clone(), secret)));
    Some(host)
}

async fn try_to_get_in(shared: Shared, secret: Secret) {
    let (seed, machines) = {
        let world = shared.lock();
        (world.scenario.seed, world.scenario.machines())
    };
    let mut stream = Stream::new(seed, "stranger");
    loop {
        pause_us(stream.between(1, PAUSE_US_MAX)).await;
        let nodes = vec![address(stream.between(1, machines))];
        let (seed, timeout) = (Some(stream.next_u64()), TIMEOUT);
        let options = Options { timeout, connect_timeout: timeout, seed, ..Options::default() };
        let (how, result) = match stream.below(3) {
            0 => ("without a pass", Client::connect(&nodes, options).await),
            1 => (
                "with another cluster's pass",
                connect_as(&Secret::from([6; 32]), nodes, options).await,
            ),
            _ => ("with a token that nobody has", connect_falsely(&secret, nodes, options).await),
        };
        if result.is_ok() {
            let mut world = shared.lock();
            let what = format!("a secured cluster lets somebody in {how}");
            let violation = Violation::new(Rule::Membership, world.now_us(), what);
            world.judge(Err(violation));
        }
    }
}

async fn connect_as(
    secret: &Secret,
    nodes: Vec<String>,
    options: Options,
) -> Result<Client, ConnectError> {
    let pass = secret.administrator(nodes).expect("deriving keys needs no entropy");
    Client::connect_as(pass, options).await
}

async fn connect_falsely(
    secret: &Secret,
    nodes: Vec<String>,
    options: Options,
) -> Result<Client, ConnectError> {
    let right = secret.administrator(nodes.clone()).expect("deriving keys needs no entropy");
    let (user, token) = (ADMINISTRATOR.to_owned(), [9; 32].into());
    let pass = Pass::new(nodes, user, token, right.authority().to_owned());
    Client::connect_as(pass.expect("the authority is from a valid pass"), options).await
}
