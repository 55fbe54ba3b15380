//! The events that an engine reports to operators and to the simulator's correctness checks.

use crate::api::Shortage;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, Term};
use crate::raft::{Membership, RoleName};
use crate::record::damage::Damaged;
use alloc::boxed::Box;
use alloc::string::String;

/// A notification for operators and for the simulator's correctness checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The role, the term or the known leader changed.
    Role {
        /// The current role.
        role: RoleName,
        /// The current term.
        term: Term,
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// An entry was applied.
    Applied {
        /// The entry's index.
        index: LogIndex,
        /// The entry's term.
        term: Term,
        /// The entry's timestamp.
        hlc: Hlc,
    },
    /// Entries were truncated because they conflict with those of a later leader.
    Truncated {
        /// The first truncated entry.
        from: LogIndex,
    },
    /// The newest membership in the log changed, with immediate effect.
    Membership {
        /// The index of the entry that holds the membership; 0 for the initial membership.
        index: LogIndex,
        /// The membership now in effect.
        membership: Box<Membership>,
    },
    /// This node was removed and goes idle. Its process may be stopped and its data deleted.
    Removed {
        /// The membership entry that excludes this node.
        index: LogIndex,
    },
    /// The state was restored from the leader's snapshot.
    Installed {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// The term of the snapshot's last entry.
        term: Term,
        /// The timestamp of the snapshot's last entry.
        hlc: Hlc,
    },
    /// The leader's snapshot is larger than [`SNAPSHOT_BYTES_MAX`](crate::limits::SNAPSHOT_BYTES_MAX), and
    /// is refused: this member cannot catch up.
    SnapshotTooLarge {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// The size of its state, in bytes.
        bytes: u64,
    },
    /// A read or a scrub found a damaged record or snapshot. A record is fetched from another member; a snapshot is
    /// replaced after the next applied entry.
    Damaged {
        /// The index of the damaged record, or of the damaged snapshot's last entry.
        index: LogIndex,
        /// True for a snapshot, false for a record.
        is_snapshot: bool,
    },
    /// File contents other than a record or a snapshot are damaged. No data is missing now; see
    /// [`Damage`](crate::storage::Damage) for the effect on the next start.
    FileDamaged(Damaged),
    /// All damaged or missing data is repaired, except entries that no member has.
    Repaired {
        /// The number of entries repaired since the previous such event.
        entries: u64,
    },
    /// No member has a record that the state refers to. Requests for the message bodies in it fail, and report them as
    /// lost.
    Lost {
        /// The lost entry.
        index: LogIndex,
    },
    /// The cluster starts or stops refusing commands that grow the store. It refuses them while too many disks are
    /// nearly full.
    Space {
        /// Why commands that add data are refused; `None` if they are accepted again.
        shortage: Option<Shortage>,
    },
    /// The disk failed, or an entry cannot be applied. Nothing more is done or answered; the process
    /// must end. A failed fsync is never retried.
    Fatal {
        /// The cause, for the operator.
        reason: String,
    },
}
