//! What an engine reports to operators and oracles. Owns the type only.

use crate::api::Shortage;
use crate::damage::Damaged;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, Term};
use crate::raft::{Membership, RoleName};
use alloc::boxed::Box;
use alloc::string::String;

/// A notification for operators and oracles.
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
        /// Its term.
        term: Term,
        /// Its stamp.
        hlc: Hlc,
    },
    /// Entries were truncated because they conflict with those of a later leader.
    Truncated {
        /// The first truncated entry.
        from: LogIndex,
    },
    /// The newest membership in the log changed, with immediate effect.
    Membership {
        /// The index of its entry; 0 for the founding membership.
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
        /// That entry's term.
        term: Term,
        /// That entry's stamp.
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
        /// The entry, or the last one in the snapshot.
        index: LogIndex,
        /// True for a snapshot, false for a record.
        is_snapshot: bool,
    },
    /// Something other than a record or a snapshot is damaged. No data is missing now; see
    /// [`Damage`](crate::storage::Damage) for the effect on the next start.
    FileDamaged(Damaged),
    /// All damaged or missing data is repaired, except what is lost.
    Repaired {
        /// The number of entries repaired since the previous such event.
        entries: u64,
    },
    /// No member has a record that the state refers to. Requests for its bodies are answered as lost.
    Lost {
        /// The lost entry.
        index: LogIndex,
    },
    /// The cluster starts or stops refusing commands that grow the store. It refuses them while too many disks are
    /// nearly full.
    Space {
        /// Why they are refused; `None` if they are accepted again.
        shortage: Option<Shortage>,
    },
    /// The disk failed, or an entry cannot be applied. Nothing more is done or answered; the process
    /// must end. A failed fsync is never retried.
    Fatal {
        /// The cause, for the operator.
        reason: String,
    },
}
