//! The readiness probe, which load balancers use for routing and Kubernetes for rolling updates.
//!
//! Next: docs/operations.md, which describes it for operators.

use engine::engine::Status;
use engine::ids::LogIndex;

/// A healthy node lags only by the entries in flight. Beyond this it is catching up, and a quorum should not depend on
/// it.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Whether a node is ready to serve clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    /// `remark` is appended to "ready" in the response.
    Ready {
        remark: &'static str,
    },
    NotReady {
        reason: String,
    },
}

impl Health {
    /// `leader_commit` is the highest commit index that the node has heard from a leader.
    pub(crate) fn of(status: &Status, leader_commit: LogIndex) -> Self {
        let commit = status.commit_index.max(leader_commit);
        let lag = commit.0.saturating_sub(status.applied_index.0);
        let reason = if status.is_removed {
            "the node was removed from the cluster; stop it".to_owned()
        } else if status.leader.is_none() {
            "the node knows no leader; is a majority of the members up and within its reach?"
                .to_owned()
        } else if status.missing > 0 {
            format!("the node lacks {} entries and gets them from the others", status.missing)
        } else if lag > LAG_ENTRIES_MAX {
            format!("the node catches up: entry {} of {commit}", status.applied_index)
        } else if !status.is_fit {
            "the node's disk, its clock or its state machine does not keep up; see its log"
                .to_owned()
        } else {
            // A node that is short of space serves everything but sends. It must stay ready, so that receivers can free
            // the space.
            let remark = if status.room.shortage.is_some() {
                ", but the cluster refuses sends for want of disk space"
            } else if status.room.is_short {
                ", but short of disk space"
            } else {
                ""
            };
            return Self::Ready { remark };
        };
        Self::NotReady { reason }
    }
}
