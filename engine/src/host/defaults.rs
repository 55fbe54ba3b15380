//! Default node identities, configuration and clock readings for tests, benchmarks and examples.

use crate::engine::Config;
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::limits::{self, Limits};
use crate::raft::{Membership, Standing};
use crate::storage::Identity;
use crate::time::{Micros, Now};
use alloc::format;

/// The cluster id in every identity that [`founder`] returns. A real cluster needs its own: see [`ClusterId::mint`].
pub const CLUSTER: ClusterId = ClusterId([7; 16]);
/// The id of the only Raft group in [`CLUSTER`].
pub const GROUP: GroupId = GroupId(0);
/// The status that a healthy follower reports to its leader, for tests that mock a replica's peers.
pub const HEALTHY_FOLLOWER_STATUS: Standing =
    Standing { priority: 0, is_fit: true, is_complete: true, is_short: false, promise_ms: 0 };

/// The identity of `node` in a cluster founded by the nodes 1 to `founders`. Node 1 has the address `node1:7000`.
#[must_use]
pub fn founder(node: u64, founders: u64) -> Identity {
    let members = (1..=founders).map(|node| (NodeId(node), format!("node{node}:7000")));
    Identity::founder(CLUSTER, GROUP, NodeId(node), members.collect())
}

/// A configuration with the default timeouts and no read leases. The seed is the node's number, so a real node
/// must replace it at every start.
#[must_use]
pub fn config(identity: &Identity, limits: &Limits) -> Config {
    Config {
        cluster: identity.cluster,
        group: identity.group,
        node: identity.node,
        founding: Membership::founding(identity.members.clone()),
        election_timeout: limits::ELECTION_TIMEOUT_DEFAULT,
        heartbeat_interval: limits::HEARTBEAT_INTERVAL_DEFAULT,
        priority: 0,
        lease_drift_ppm: None,
        limits: limits.clone(),
        seed: identity.node.0,
    }
}

/// Simulated clock readings without error, at `elapsed` after a fixed start date in 2023.
#[must_use]
pub fn clocks(elapsed: Micros) -> Now {
    let wall = Micros::from_secs(1_700_000_000) + elapsed;
    Now { monotonic: elapsed, wall, wall_error: Micros::ZERO }
}
