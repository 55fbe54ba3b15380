//! The rules that every run must satisfy, one per file, checked against what clients saw and nodes did.
//!
//! Owns the rules, independent of the kind of cluster that ran (lockstep, madsim or real processes). Most read a
//! [`History`]; rules that need internals (committed entries, roles, digests) take plain values. A broken rule returns
//! a [`Violation`]. Some rules check a finished run ([`check_history`]), others check during the run ([`committed`],
//! [`digests`], [`leaders`]). [`replay`] can do either.
//!
//! | rule | file | reads |
//! |---|---|---|
//! | linearizability, by log order | `precedence`, `replay`, `model`, `queues` | history, committed log |
//! | linearizability, by search | `search` | small histories |
//! | exactly once | `exactly_once` | history |
//! | order within a queue | `queue_order` | history |
//! | fencing of leases | `lease_fencing` | history |
//! | order within a group, reported as `queue-order` | `group_order` | history, through `seen` |
//! | nothing before its delay or from a paused queue, as `queue-order` | `withheld` | history, through `seen` |
//! | one lease per message at a time, as `lease-fencing` | `one_holder` | history, through `seen` |
//! | deduplication keys lose no message and admit no duplicate, as `nothing-lost` and `exactly-once` | `send_keys` | history, through `seen` |
//! | timestamps increase with the log index | `stamps` | history, applied entries |
//! | log time advances at the rate of the leader's monotonic clock | `log_time` | what leaders append |
//! | true time and stamps are within their bounds | `true_time` | clocks, what leaders append |
//! | one leader a term, complete logs | `leaders` | roles, terms |
//! | one vote a term, quorums of both voter sets | `quorums` | votes, durable entries |
//! | nobody votes within a lease it has granted, or counts on one that has ended | `read_leases` | appends, answers, votes |
//! | what a node believes about Raft is true | `beliefs` | its state, messages, committed log |
//! | what a store believes about its files is true, as `beliefs` | `stored` | its state, its disk |
//! | each step meets the cheap guards of the specification | `guards` | its state, messages, flushes |
//! | a stall is reported when it has lasted for its patience | `stalls` | its state, disk jobs |
//! | acknowledged entries are on disk | `durable` | records being written |
//! | membership changes are legal and match their responses | `memberships` | membership entries, answers |
//! | snapshots match the log | `snapshots` | snapshots being sent |
//! | stale reads match their entry | `stale_reads` | history, committed log |
//! | committed entries stay, logs match | `committed` | applied entries, records |
//! | nothing is stored or applied above a node's level | `levels` | records, agreements |
//! | equal state at equal index | `digests` | state digests |
//! | nothing acknowledged is lost | `nothing_lost` | replayed model, final queues |
//! | no message is removed without a reason, as `nothing-lost` | `conservation` | committed log, through `replay` |
//! | the state stays within its bound, no id, key or call is forgotten early | `pools` | answers, through `replay` |
//! | a body is kept while a message or a copy needs it, and no longer, as `nothing-lost` | `bodies` | replayed model, committed log, final state |
//! | a request needs its documented permissions, as `linearizability` | `permissions` | history |
//! | no lost wake-ups | `wake_ups` | watches, queues |
//! | a node fails to open its disk only after injected damage | `excuses` | refusals, damage |
//! | no needless election, quick fail-over | `timeliness::elections` | terms, leaders, process restarts |
//! | a snapshot transfer sends at most 1.5 times the snapshot's size | `timeliness::transfers` | chunks that arrive |
//! | a member on a link with spare bandwidth catches up | `timeliness::catch_up` | committed log, applied indices |
//! | no event-loop turn exceeds its work limit | `timeliness::rations` | the work of turns |
//! | every call is served on slow links | `madsim::clients` | the client library's results |
//! | a healthy quorum commits while faults last | `progress::during_faults` | faults in force, logs |
//! | progress after all faults have ended | `progress` | final states |

mod asked;
pub(crate) mod beliefs;
pub(crate) mod bodies;
pub mod committed;
mod conservation;
pub(crate) mod corruption;
pub mod digests;
pub mod durable;
pub mod exactly_once;
pub mod excuses;
mod group_order;
pub(crate) mod guards;
pub mod leaders;
pub mod lease_fencing;
pub mod levels;
pub mod log_time;
pub mod memberships;
pub mod model;
pub mod nothing_lost;
mod one_holder;
pub(crate) mod permissions;
pub(crate) mod pools;
pub mod precedence;
pub mod progress;
pub mod queue_order;
pub mod queues;
pub mod quorums;
mod read_leases;
pub mod replay;
mod returns;
pub mod search;
mod seen;
mod send_keys;
pub mod snapshots;
pub mod stale_reads;
pub(crate) mod stalls;
pub mod stamps;
pub(crate) mod stored;
pub(crate) mod timeliness;
mod true_spans;
pub mod true_time;
pub mod wake_ups;
mod withheld;

use crate::history::{CommittedEntry, CommittedLog, History, Operation, OperationId};
use core::fmt;
use engine::timekeeping::TimeChange;
use model::Model;
use seen::ClientObservations;
use serde::{Deserialize, Serialize};

/// The correctness properties that the oracles check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Rule {
    /// All replies, to writes and reads, are consistent with a single order of operations that respects real time.
    Linearizability,
    /// No id is accepted twice within its window, no command takes effect twice.
    ExactlyOnce,
    /// First deliveries from a queue come in the order of the log, and not during a delay or a pause.
    QueueOrder,
    /// A lease token has no effect once its message is leased again.
    LeaseFencing,
    /// Timestamps increase with the log index.
    Stamps,
    /// Log timestamps advance at the right rate, and true time is within the error bounds that nodes report.
    LogTime,
    /// A watch (long poll) is woken when a message becomes available.
    WakeUps,
    /// At most one leader per term.
    OneLeader,
    /// A node votes for at most one candidate per term.
    OneVote,
    /// A node votes for no candidate while a read lease that it granted is in force.
    ReadLeases,
    /// No leader is elected and no entry is committed without a majority of each voter set.
    Quorum,
    /// The membership changes only by legal steps, and the responses to membership changes match the log.
    Membership,
    /// Snapshots match the committed log.
    Snapshots,
    /// Each stale read shows one committed state, and successive reads do not go back.
    StaleReads,
    /// A leader has every committed entry.
    LeaderCompleteness,
    /// Committed entries never change, commit and applied indices never go back.
    CommittedStays,
    /// Entries of one index and term are the same everywhere, and so is everything before them.
    LogMatching,
    /// Nodes that have applied the same entries are in the same state.
    EqualState,
    /// No acknowledged command is lost.
    NothingLost,
    /// Message bytes are delivered exactly as they were sent.
    Integrity,
    /// Every client request gets exactly one response.
    ResolvedOnce,
    /// A data directory that the node itself wrote can be opened again, and exactly its corruption is reported.
    Recovery,
    /// An invariant of a user's application; see `sim::app` and `sim::state_machine`.
    Application,
    /// HTTP: each acknowledged message is still queued, was deleted, or was removed by a user's limit or command.
    Conservation,
    /// HTTP: a call takes no effect after it was answered.
    NoLateEffect,
    /// HTTP: different calls are not mistaken for retries of one call.
    DistinctCalls,
    /// HTTP: a message is hidden for its delay and its visibility timeout, and available otherwise.
    Visibility,
    /// HTTP: the reported message counts and delivery counts are correct.
    Counts,
    /// HTTP: a node announces its graceful shutdown, and loses no response in it.
    OrderlyStop,
    /// HTTP: a node that reports itself ready serves requests.
    ReadyServes,
    /// HTTP: one caller's load or stall delays no other caller.
    Isolation,
    /// The cluster makes progress once all faults have ended.
    Progress,
    /// A leader is not replaced unless a fault occurs.
    NeedlessElection,
    /// A cluster elects a leader soon after it starts or loses one, however far apart its members are.
    FailOver,
    /// No turn of a node's event loop exceeds its work limit.
    Ration,
    /// A snapshot transfer sends at most 1.5 times the size of the snapshot.
    TransferSize,
    /// A lagging member catches up if its link's bandwidth exceeds the write rate.
    CatchUp,
    /// Without faults, every client call is served, however slow the links are.
    CallsServed,
    /// Nothing is added once the cluster's state, or a queue's share of it, has reached its size limit.
    StateSizeLimit,
    /// When a deduplication table is full, new message ids, keys and call ids are refused; old ones are not evicted
    /// early.
    SilentEnd,
    /// What a node believes about Raft is true, and what it derives equals its source.
    Beliefs,
    /// Each step of a node meets the guards of the specification.
    Guards,
    /// A node reports a stall once it has lasted for its patience, and not before.
    Stalls,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Linearizability => "linearizability",
            Self::ExactlyOnce => "exactly-once",
            Self::QueueOrder => "queue-order",
            Self::LeaseFencing => "lease-fencing",
            Self::Stamps => "stamps-rise",
            Self::LogTime => "log-time",
            Self::WakeUps => "wake-ups",
            Self::OneLeader => "one-leader-a-term",
            Self::OneVote => "one-vote-a-term",
            Self::ReadLeases => "read-leases",
            Self::Quorum => "quorum",
            Self::Membership => "membership",
            Self::Snapshots => "snapshots",
            Self::StaleReads => "stale-reads",
            Self::LeaderCompleteness => "leader-completeness",
            Self::CommittedStays => "committed-stays",
            Self::LogMatching => "log-matching",
            Self::EqualState => "equal-state",
            Self::NothingLost => "nothing-lost",
            Self::Integrity => "integrity",
            Self::ResolvedOnce => "resolved-once",
            Self::Recovery => "recovery",
            Self::Application => "application",
            Self::Conservation => "conservation",
            Self::NoLateEffect => "no-late-effect",
            Self::DistinctCalls => "distinct-calls",
            Self::Visibility => "visibility",
            Self::Counts => "counts",
            Self::OrderlyStop => "orderly-stop",
            Self::ReadyServes => "ready-serves",
            Self::Isolation => "isolation",
            Self::Progress => "progress",
            Self::NeedlessElection => "needless-election",
            Self::FailOver => "fail-over",
            Self::Ration => "ration",
            Self::TransferSize => "transfer-size",
            Self::CatchUp => "catch-up",
            Self::CallsServed => "calls-served",
            Self::StateSizeLimit => "state-bound",
            Self::SilentEnd => "silent-end",
            Self::Beliefs => "beliefs",
            Self::Guards => "guards",
            Self::Stalls => "stalls",
        })
    }
}

/// A rule that does not hold.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("{rule} is violated at {}.{:06} s: {explanation}", at_us / 1_000_000, at_us % 1_000_000)]
pub struct Violation {
    /// The rule that was broken.
    pub rule: Rule,
    /// The observed and the expected values.
    pub explanation: String,
    /// When the violation was detected, in simulated microseconds. For rules that check a finished history, this is
    /// when the offending operation returned.
    pub at_us: u64,
    /// The operations involved, if any.
    pub about: Vec<OperationId>,
}

impl Violation {
    /// A violation of `rule`.
    #[must_use]
    pub fn new(rule: Rule, at_us: u64, explanation: String) -> Self {
        Self { rule, explanation, at_us, about: Vec::new() }
    }

    /// Marks these operations of `history` as involved in the violation.
    #[must_use]
    pub fn about<'a>(
        mut self,
        history: &History,
        operations: impl IntoIterator<Item = &'a Operation>,
    ) -> Self {
        let place =
            |one: &Operation| history.operations.iter().position(|other| core::ptr::eq(one, other));
        self.about.extend(operations.into_iter().filter_map(place));
        self
    }
}

/// Checks all rules over a whole history, and with the committed log also every reply in it.
/// Returns the replayed model's final state, if there was a log to replay.
///
/// `dedup_window_millis` and `sessions_max` are those of the engines.
///
/// # Errors
/// The first rule that does not hold.
pub fn check_history(
    history: &History,
    log: Option<&CommittedLog>,
    dedup_window_millis: u64,
    sessions_max: usize,
) -> Result<Option<Model>, Violation> {
    let Some(log) = log else {
        return check_client_visible_rules(history, dedup_window_millis).map(|()| None);
    };
    check_client_guarantees_with(history, log.entries(), dedup_window_millis)?;
    stale_reads::check(history, log)?;
    let replay = replay::replay(history, log, dedup_window_millis, sessions_max)?;
    precedence::check(history, |id| replay.index_of(id))?;
    Ok(Some(replay.into_model()))
}

/// Checks the rules that need only the clients' requests and replies, and no log or node state.
///
/// # Errors
/// The first rule that does not hold.
pub fn check_client_visible_rules(
    history: &History,
    dedup_window_millis: u64,
) -> Result<(), Violation> {
    precedence::check(history, |_| None)?;
    check_client_guarantees(history, dedup_window_millis)
}

/// Like [`check_client_visible_rules`], without the check of real-time precedence.
///
/// # Errors
/// The first rule that does not hold.
pub fn check_client_guarantees(
    history: &History,
    dedup_window_millis: u64,
) -> Result<(), Violation> {
    check_client_guarantees_with(history, &[], dedup_window_millis)
}

/// Like [`check_client_guarantees`], for a run whose outages these entries of its log show.
pub(crate) fn check_client_guarantees_with(
    history: &History,
    entries: &[CommittedEntry],
    dedup_window_millis: u64,
) -> Result<(), Violation> {
    let mut seen = ClientObservations::from_history(history);
    let keep = entries.iter().rfind(|it| {
        matches!(it.time_change(), Some(TimeChange::Keep | TimeChange::Step { ahead_millis: 1.. }))
    });
    seen.iter_mut().for_each(|seen| seen.kept_at = keep.map(|it| it.stamp));
    let history = seen.as_ref().map_or(history, |seen| &seen.plain);
    exactly_once::check(history, dedup_window_millis)?;
    queue_order::check_with_observations(history, seen.as_ref())?;
    lease_fencing::check(history)?;
    stamps::check(history)?;
    let Some(seen) = &seen else { return Ok(()) };
    one_holder::check(seen)?;
    send_keys::check(seen, entries)?;
    withheld::check(seen)
}
