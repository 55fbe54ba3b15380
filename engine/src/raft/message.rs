//! Messages between the members of a group. Each carries the sender's term (§5.1).
//!
//! Any of them may be lost, delayed, duplicated and reordered; none relies on a connection.
//! Next: `raft` for what each role does with them, `wire::peer` for how they travel.

use super::snapshot::SnapshotMeta;
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::record::Record;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::Bytes;

/// A message from one member to another.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Message {
    /// The sender's term; for a pre-vote request the term that it would campaign in.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender. Raises no term (thesis §9.6).
    PreVoteRequest {
        /// Term and index of the sender's last entry (§5.4.1).
        last: LogPosition,
    },
    /// Answers a pre-vote request. A grant carries the requested term, a refusal the sender's own. A follower whose
    /// entries wait to be committed copies its refusal to its leader, which may be in the way.
    PreVoteResponse {
        /// Whether the sender would vote for the candidate.
        granted: bool,
    },
    /// Vote for me (§5.2).
    VoteRequest {
        /// Term and index of the sender's last entry (§5.4.1).
        last: LogPosition,
        /// The leader asked for this election, so voters may vote although they still hear it (thesis §3.10).
        is_transfer: bool,
    },
    /// Answers a vote request; sent only once the vote is durable.
    VoteResponse {
        /// Whether the sender voted for the candidate.
        granted: bool,
    },
    /// Entries of the leader, or a heartbeat if there are none (§5.3).
    Append {
        /// The entry just before the first of `records`.
        previous: LogPosition,
        /// The leader's commit index.
        commit: LogIndex,
        /// The leader's latest read round: a response to this message confirms all reads up to it.
        round: u64,
        /// Consecutive entries.
        records: Vec<Record>,
    },
    /// The answer to an append.
    AppendResponse {
        /// The round of the append that is answered, or the latest one heard in this term.
        round: u64,
        /// The follower's health and priority.
        standing: Standing,
        /// Whether the logs match, and how far.
        outcome: AppendOutcome,
    },
    /// A snapshot chunk, for a follower that needs purged entries (§7).
    Snapshot {
        /// The leader's latest read round, as in an append.
        round: u64,
        /// Identifies the snapshot, and where the log continues.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset in the snapshot.
        offset: u64,
        /// The data; empty if the leader only asks what has arrived.
        chunk: Bytes,
    },
    /// The answer to a chunk. A complete snapshot is answered like an append.
    SnapshotResponse {
        /// The read round of the chunk that is answered.
        round: u64,
        /// The follower's health and priority.
        standing: Standing,
        /// The last entry in the snapshot.
        last: LogPosition,
        /// The first byte that the follower lacks.
        next_offset: u64,
    },
    /// Campaign at once: the leader hands over to you (thesis §3.10).
    TimeoutNow,
    /// A follower requests a read index, so that it can answer a read itself (thesis §6.4).
    ReadRequest {
        /// The follower's id for the request, never reused.
        id: u64,
    },
    /// The answer, once a quorum has confirmed that the sender led when it was asked.
    ReadResponse {
        /// The id of the request.
        id: u64,
        /// The read index: the follower must apply this entry before it answers.
        index: LogIndex,
    },
    /// Tells a node that asks for votes that it was removed.
    Removed {
        /// The committed membership entry that excludes the node.
        membership_index: LogIndex,
    },
    /// Requests missing records. Request and answer ignore terms, because committed entries are the same on every
    /// member; see `engine::repair`.
    RecordsRequest {
        /// Ascending; at most [`RECORDS_REQUEST_MAX`](crate::limits::RECORDS_REQUEST_MAX).
        indices: Vec<LogIndex>,
    },
    /// The requested records, from the first on, as many as fit.
    Records {
        /// The records, by ascending index.
        records: Vec<Record>,
        /// Requested entries that the sender lacks, ascending. It has every requested entry below the last
        /// of these that is in neither list.
        absent: Vec<LogIndex>,
        /// The sender's applied index. No later state refers to an entry that the sender has released.
        applied: LogIndex,
    },
    /// The receiver rejects an entry that it once acknowledged as durable. If its log lacks the entry, it runs on an
    /// older copy of its data directory.
    OlderCopy {
        /// The acknowledged entry.
        matched: LogPosition,
    },
    /// How far each member has acknowledged the log, for all to remember; see `raft::promises`.
    Vouched {
        /// For each member, the last committed entry known to have been on its disk.
        by: BTreeMap<NodeId, LogPosition>,
    },
}

/// A follower's report on itself. The leader uses it to choose a successor, and to decide which followers count for its
/// read lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct Standing {
    /// Leadership goes to the fit member with the highest priority.
    pub priority: u8,
    /// Whether its disk, clock and state machine keep up, and no record is missing.
    pub is_fit: bool,
    /// Whether it has every record that its state refers to, except lost ones.
    pub is_complete: bool,
    /// Whether its disk is short of space.
    pub is_short: bool,
    /// For how many milliseconds after hearing a leader it votes for no other, even across a restart; 0 without leases
    /// (thesis §6.4.1).
    pub promise_ms: u32,
}

/// The result of an append.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum AppendOutcome {
    /// The follower's log equals the leader's up to `match_index`, durably.
    Matched {
        /// Durable and validated against this leader.
        match_index: LogIndex,
    },
    /// The follower has no entry that matches `previous`.
    Rejected {
        /// The index of the append's `previous`, so that a stale rejection is recognised.
        previous_index: LogIndex,
        /// The follower's last entry whose term is at most the rejected one's, for a fast back-off
        /// (§5.3, last paragraphs): the logs can only agree at or before it.
        hint: LogPosition,
    },
    /// The append's term is older than the response's, so the logs were not compared. The leader of the response's term
    /// must not mistake this for a rejection of its own append.
    StaleTerm,
    /// The follower requests a snapshot: one that covers all it ever vouched for, because its log is damaged; or a
    /// newer one, because the snapshot that it received is damaged.
    WantsSnapshot {
        /// The last entry that the snapshot must have.
        at_least: LogIndex,
    },
    /// A rejection that also withdraws the follower's earlier matches, even those of this term: its disk has damaged
    /// the entries, or its log was reset and has not reached the end of the snapshot.
    Lost {
        /// The index of the append's `previous`.
        previous_index: LogIndex,
        /// The back-off hint, as in a rejection.
        hint: LogPosition,
    },
}
