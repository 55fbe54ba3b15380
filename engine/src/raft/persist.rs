//! Raft's contract with any log store: what it asks to be made durable, and what it gets back after a restart.
//!
//! Owns the types only. Next: `log` issues each [`Persist`] and learns of its completion.

use super::{Membership, Reset, Snapshot};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::record::Record;
use crate::record::damage::Damaged;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// What Raft must remember besides the log (Figure 2, "persistent state").
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// Whom this node voted for in it.
    pub voted_for: Option<NodeId>,
    /// An index known to be committed: no promise, only a head start after a restart.
    pub commit: LogIndex,
}

/// Names a [`Persist`], in the order in which they were issued.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct IoId(pub u64);

/// One atomic change of what is durable: the hard state, and records that replace everything from
/// the first of them on. Whole persists become durable in the order of their ids.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Persist {
    /// The id under which completion is reported.
    pub io: IoId,
    /// The hard state from here on.
    pub hard_state: HardState,
    /// If set, the whole log is discarded before the records are appended; a snapshot replaces it (§7).
    pub reset: Option<Box<Reset>>,
    /// Consecutive records; the first follows an existing entry and may replace later ones.
    pub records: Vec<Record>,
}

/// What a log held when it was opened; the default is that of an empty one.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Recovered {
    /// The last durable hard state.
    pub hard_state: HardState,
    /// The newest intact snapshot that the log continues.
    pub snapshot: Option<Snapshot>,
    /// The log's first entry is the one after this.
    pub base: LogPosition,
    /// First index of each run of entries of one term, in order, from the one that `base` is in; empty
    /// for an empty log without a base.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The membership entries after `base`, in order.
    pub memberships: Vec<(LogIndex, Membership)>,
    /// Last entry; that of `base` if none.
    pub last_index: LogIndex,
    /// The highest position that this node may have acknowledged, if damage has since shortened the log; otherwise 0.
    /// Until the log reaches it again, this node must not lead, nor vote for a candidate whose log ends before it.
    pub vouched: LogPosition,
    /// The last entry's stamp; 0 if there is none, or if it is before a snapshot's end and was not sent.
    pub last_stamp: Hlc,
    /// Bytes of a torn tail that were truncated, for logging.
    pub torn_bytes: u64,
    /// The damage found, none of which was truncated: first in segments, in log order and at most a thousand locations,
    /// then in other files.
    pub damaged: Vec<Damaged>,
}
