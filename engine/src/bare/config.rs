//! A core's configuration, and its translation into Raft's settings. Next: `bare`.

use super::error::OpenError;
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::limits::{self, Limits};
use crate::raft::{Membership, Settings};
use crate::time::Micros;
use alloc::string::String;
use alloc::vec::Vec;

/// How a member is set up. There is no seed: each start derives a new one from the member's identity and its store.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Random, and drawn once for all members. Messages and stores of other clusters are refused.
    pub cluster: ClusterId,
    /// The group within the cluster.
    pub group: GroupId,
    /// This member; 1 or more.
    pub node: NodeId,
    /// The initial voters with their addresses, the same on each of them; empty on a member that is added later. Only
    /// the first start uses them.
    pub initial: Vec<(NodeId, String)>,
    /// Election timeouts are random, between this and twice this. The default is 150 ms.
    pub election_timeout: Micros,
    /// At most half the election timeout. The default is 30 ms.
    pub heartbeat_interval: Micros,
    /// A snapshot is taken once the log has grown by this or by the size of the last snapshot, whichever is more, and by
    /// up to a quarter more, so that members take theirs at different times. The default is 64 MiB.
    pub snapshot_log_bytes: u64,
    /// The most bytes of a snapshot in one message. The default, and the limit, is 1 MiB.
    pub snapshot_chunk_bytes_max: usize,
    /// Proposals are refused while this many bytes of them are in flight. The default is 64 MiB.
    pub uncommitted_bytes_max: usize,
}

impl Config {
    /// A configuration with the default timeouts and limits.
    #[must_use]
    pub fn new(
        cluster: ClusterId,
        group: GroupId,
        node: NodeId,
        initial: Vec<(NodeId, String)>,
    ) -> Self {
        Self {
            cluster,
            group,
            node,
            initial,
            election_timeout: limits::ELECTION_TIMEOUT_DEFAULT,
            heartbeat_interval: limits::HEARTBEAT_INTERVAL_DEFAULT,
            snapshot_log_bytes: limits::SNAPSHOT_LOG_BYTES,
            snapshot_chunk_bytes_max: limits::SNAPSHOT_CHUNK_BYTES_MAX,
            uncommitted_bytes_max: limits::UNCOMMITTED_BYTES_MAX,
        }
    }

    pub(super) fn validate(&self) -> Result<(), OpenError> {
        let count = |node| self.initial.iter().filter(|(it, _)| *it == node).count();
        let is_unique =
            |address: &String| self.initial.iter().filter(|it| it.1 == *address).count() == 1;
        let rules = [
            (self.node > NodeId::ZERO && count(NodeId::ZERO) == 0, "node ids begin at 1"),
            (self.initial.len() <= limits::VOTERS_MAX, "a group has at most 7 voters"),
            (self.initial.iter().all(|(it, _)| count(*it) == 1), "`initial` must list no id twice"),
            (
                self.initial.iter().all(|(_, it)| !it.is_empty() && is_unique(it)),
                "each initial member needs an address of its own",
            ),
            (
                self.initial.is_empty() || count(self.node) > 0,
                "leave `initial` empty on a member that is added later; on the others it must list this node",
            ),
            (
                self.election_timeout <= Micros::from_secs(24 * 60 * 60),
                "`election_timeout` must be at most a day",
            ),
            (
                (1..=self.election_timeout.0 / 2).contains(&self.heartbeat_interval.0),
                "`heartbeat_interval` must be positive, and at most half of `election_timeout`",
            ),
            (
                (1..=limits::SNAPSHOT_CHUNK_BYTES_MAX).contains(&self.snapshot_chunk_bytes_max),
                "`snapshot_chunk_bytes_max` must be from 1 byte to 1 MiB",
            ),
            (self.uncommitted_bytes_max > 0, "`uncommitted_bytes_max` must be positive"),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, rule)| Err(OpenError::Config(rule)))
    }

    pub(super) fn settings(&self, founding: Membership, seed: u64) -> Settings {
        Settings {
            node: self.node,
            founding,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            priority: 0,
            lease_drift_ppm: None,
            limits: Limits {
                log_cache_bytes_max: usize::MAX,
                snapshot_chunk_bytes_max: self.snapshot_chunk_bytes_max,
                ..Limits::default()
            },
            seed,
        }
    }
}
