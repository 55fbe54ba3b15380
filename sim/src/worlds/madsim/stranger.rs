//! An unauthorised client that tries to connect to a secured cluster: without credentials, with another cluster's
//! credentials, and with an invalid token.
//!
//! It uses the same library and network as the authorised clients. Every attempt must fail.

use super::hosts::{Subnet, address};
use super::world::SharedWorld;
use crate::checkers::oracle::Rule;
use crate::support::streams::Stream;
use crate::worlds::real_nodes::pause::pause_us;
use client::{Client, Options, Pass};
use engine::access::ADMINISTRATOR;
use node::security::Secret;
use std::time::Duration;

/// Longest pause between two attempts, microseconds.
const PAUSE_US_MAX: u64 = 2_000_000;
/// Timeout of one attempt.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the unauthorised client if the cluster is secured. It keeps trying until the run ends.
pub(super) fn start(shared: &SharedWorld) {
    let Some(secret) = shared.lock().secret.clone() else { return };
    Subnet::Visitors.host(2, "stranger").spawn(try_unauthorised_connects(shared.clone(), secret));
}

async fn try_unauthorised_connects(shared: SharedWorld, secret: Secret) {
    let machines = shared.lock().scenario.machines();
    let mut stream = Stream::new(shared.lock().scenario.seed, "stranger");
    loop {
        pause_us(stream.between(1, PAUSE_US_MAX)).await;
        let nodes = vec![address(stream.between(1, machines))];
        let (seed, timeout) = (Some(stream.next_u64()), TIMEOUT);
        let options = Options { timeout, connect_timeout: timeout, seed, ..Options::default() };
        let pass_of = |secret: &Secret| {
            secret.administrator(nodes.clone()).expect("deriving keys needs no entropy")
        };
        let (how, result) = match stream.below(3) {
            0 => ("without a pass", Client::connect(&nodes, options).await),
            1 => {
                let pass = pass_of(&Secret::from([6; 32]));
                ("with another cluster's pass", Client::connect_as(pass, options).await)
            }
            _ => {
                let authority = pass_of(&secret).authority().to_owned();
                let pass = Pass::new(nodes, ADMINISTRATOR.to_owned(), [9; 32].into(), authority);
                let pass = pass.expect("the authority is from a valid pass");
                ("with a token that nobody has", Client::connect_as(pass, options).await)
            }
        };
        if result.is_ok() {
            let what = format!("a secured cluster lets somebody in {how}");
            shared.lock().report_violation(Rule::Membership, what);
        }
    }
}
