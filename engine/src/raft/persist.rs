//! Raft's contract with any log store: what it asks to be made durable, and what it gets back after a restart.
//!
//! Owns the types only. Next: `log` issues each [`Persist`] and learns of its completion.

use super::{Membership, Reset, Snapshot};
use crate::damage::Damaged;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::record::Record;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// What Raft must remember besides the log (Figure 2, "persistent state").
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// Whom this node voted for in it.
    pub voted_for: Option<NodeId>,
    /// An index known to be committed. It may lag, and serves only to let a restarted node apply entries sooner.
    pub commit: LogIndex,
}

/// Identifies a [`Persist`]. Ids increase in the order of issue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct IoId(pub u64);

/// One atomic write to the log store: the hard state, and records that replace all entries from the first record's
/// index on. Writes become durable whole, in the order of their ids.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Persist {
    /// The id under which completion is reported.
    pub io: IoId,
    /// The term, vote and commit index to store with this write.
    pub hard_state: HardState,
    /// If set, the whole log is discarded before the records are appended; a snapshot replaces it (§7).
    pub reset: Option<Box<Reset>>,
    /// Consecutive records; the first follows an existing entry and may replace later ones.
    pub records: Vec<Record>,
}

/// The state recovered from a log when it was opened. The default value describes an empty log.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Recovered {
    /// The last durable hard state.
    pub hard_state: HardState,
    /// The newest intact snapshot that the log connects to without a gap.
    pub snapshot: Option<Snapshot>,
    /// The log's first entry is the one after this.
    pub base: LogPosition,
    /// The first index and term of each run of same-term entries, in order, starting with the run that contains `base`.
    /// Empty if the log has never had an entry.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The membership entries after `base`, in order.
    pub memberships: Vec<(LogIndex, Membership)>,
    /// The index of the last entry, or of `base` if the log is empty.
    pub last_index: LogIndex,
    /// The highest position that this node may have acknowledged, if damage has since shortened the log; otherwise 0.
    /// Until the log reaches it again, this node must not lead, nor vote for a candidate whose log ends before it.
    pub vouched: LogPosition,
    /// The last entry's timestamp. 0 if there is no entry, or if the log ends within a snapshot at an entry that this
    /// node never received.
    pub last_stamp: Hlc,
    /// Bytes of a torn tail that were truncated, for logging.
    pub torn_bytes: u64,
    /// The damage that recovery found and left in place: first that in log segments (in log order, at most a thousand
    /// locations), then that in other files.
    pub damaged: Vec<Damaged>,
}
