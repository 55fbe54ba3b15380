//! Raft (Ongaro and Ousterhout, 2014; sections are the extended paper's, "thesis" is Ongaro's), with
//! pre-vote and check-quorum.
//!
//! Owns terms, votes, the log and the commit index; knows nothing of what entries mean. Time comes in with every call;
//! actions go out as [`Output`]. Every output is safe to perform at once: a message that depends on a write is withheld
//! here until the write is durable.
//!
//! To drive Raft yourself, use [`bare`](crate::bare), which wraps it.
//!
//! Read `role` for the states, then `election`, `follower` with `install`, and `leader` with `replicate`, `reads`,
//! `reconfigure` and `transfer`; `log`, `membership_history`, `progress` and `quorum` are their bookkeeping.
//! `promises` has what a member must never forget, and what waits for the disk. `timeout` and `liveness` fit the
//! timers to far and slow links, and `blocked` deposes a leader that cannot commit. `uncertain_tail` has the elections
//! after a torn write, and `log_repair` with `log_outline` the repair of a log without a leader.

#[cfg(feature = "lowered-bounds")]
mod beliefs;
mod blocked;
mod compact;
mod conflict;
mod election;
mod follower;
mod install;
mod leader;
mod liveness;
mod log;
mod log_outline;
mod log_repair;
mod membership;
mod membership_history;
mod message;
mod output;
mod persist;
mod progress;
mod promises;
mod quorum;
mod reads;
mod receiving;
mod reconfigure;
mod replicate;
mod role;
mod sending;
mod snapshot;
mod space;
mod status;
mod timeout;
mod timing;
mod transfer;
mod uncertain_tail;

pub use crate::ids::LogPosition;
#[cfg(feature = "lowered-bounds")]
#[doc(hidden)]
pub use beliefs::{Beliefs, FollowerBeliefs};
pub(crate) use compact::Joiner;
pub(crate) use log_outline::LogOutline;
pub use membership::{Change, ChangeError, ChangeRequest, Claim, Leave, Member, Membership, Step};
pub use message::{AppendOutcome, Body, Message, Standing};
pub use output::{Output, TransferError};
pub use persist::{HardState, IoId, Persist, Recovered};
pub use progress::{FlowStatus, FollowerStatus};
pub use quorum::Tally;
pub use reconfigure::Planned;
pub(crate) use snapshot::SnapshotWrite;
pub use snapshot::{Reset, Snapshot, SnapshotMeta};
pub use space::Shortage;
#[doc(hidden)]
pub use status::ElectionStatus;
pub use timing::TimeoutStatus;
pub(crate) use uncertain_tail::VotersAt;

use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::Limits;
use crate::time::Micros;
use crate::time::stall::Work;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use log::Log;
use promises::Promises;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use receiving::Receiving;
use role::{Follower, Role};
use timing::Timing;
use uncertain_tail::UncertainTail;

/// A term that no cluster reaches: an election every microsecond takes 36,000 years to get there.
/// A message with a greater one is damaged or malicious, and believing it would end all elections.
const TERM_MAX: Term = Term(1 << 60);

/// How a member is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// This member.
    pub node: NodeId,
    /// The members that the group began with; empty on a member that joined later.
    pub founding: Membership,
    /// Shortest election timeout; each is drawn from this to twice this.
    pub election_timeout: Micros,
    /// Heartbeat interval.
    pub heartbeat_interval: Micros,
    /// Leadership goes to the member with the highest priority that is fit and has caught up.
    pub priority: u8,
    /// If set, the leader answers reads without a quorum round while no other leader can have been elected. The value
    /// bounds the drift between any two members' clocks, in parts per million.
    pub lease_drift_ppm: Option<u32>,
    /// Bounds of windows and messages.
    pub limits: Limits,
    /// The only source of randomness. It must differ at every start, or a delayed response may confirm a stale read.
    pub seed: u64,
}

/// A member's role, for status reports.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RoleName {
    /// Follows a leader or waits for one.
    Follower,
    /// Asks whether it could win.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Replicates the log and decides what is committed.
    Leader,
}

/// One member of a group.
#[derive(Clone, Debug)]
pub struct Raft {
    /// As given, except that the election timeout is the one in force.
    settings: Settings,
    timing: Timing,
    /// The leader that was heard last, and its term. Not part of the role, because it outlasts a timeout.
    last_leader: Option<(Term, NodeId)>,
    rng: Xoshiro256PlusPlus,
    term: Term,
    voted_for: Option<NodeId>,
    /// The persist that carries the present term and vote, if they changed since the start.
    hard_state_io: IoId,
    log: Log,
    commit_index: LogIndex,
    /// Our log matches that of this term's leader up to here, not necessarily durably. Not part of the role, because
    /// acknowledgements bind for the whole term.
    validated_index: LogIndex,
    /// The newest snapshot that is saved here, or will be before any later write.
    snapshot: Option<SnapshotMeta>,
    /// Where the log would begin if no follower needed earlier entries.
    deferred_base: Option<LogIndex>,
    receiving: Receiving,
    promises: Promises,
    uncertain_tail: UncertainTail,
    /// See `conflict`.
    conflicting_entry: Option<LogPosition>,
    /// The end of the log when this member came back from an earlier run; see `conflict`.
    end_at_restart: Option<LogPosition>,
    /// The entry that removed this member, as reported by another.
    removed_at: Option<LogIndex>,
    /// The entry since which the members agree on settings; 0 if they do not yet.
    agreed_at: LogIndex,
    /// What keeps this member from leading, besides its disk.
    handicap: HealthFlags,
    are_reads_stalled: bool,
    /// Whether this member may lead, as of the last turn.
    is_fit: bool,
    /// Whether its disk is short of space.
    is_short: bool,
    /// The id of the latest read index request. Starts at random, so that ids are not reused after a restart.
    read_id: u64,
    role: Role,
}

/// Reasons why a member should not lead, as detected outside Raft.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct HealthFlags {
    /// Committed entries wait to be applied, and nothing has been applied for long.
    pub is_apply_stalled: bool,
    /// The monotonic clock drifts from cluster time or, without that, from the wall clock.
    pub is_clock_bad: bool,
    /// Records that the state refers to are missing here, and another member may have them.
    pub is_incomplete: bool,
    /// Writes fail because the disk is full.
    pub is_disk_full: bool,
}

/// Hashes all state that affects a member's behaviour, except the random generator and what is known of links and
/// of the disk's speed.
impl Hash for Raft {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { settings, rng: _, term, voted_for, hard_state_io, log, commit_index, .. } = self;
        (settings.node, term, voted_for, hard_state_io, log, commit_index).hash(state);
        let Self { snapshot, deferred_base, receiving, promises, removed_at, .. } = self;
        (snapshot, deferred_base, receiving, promises, removed_at).hash(state);
        let Self { agreed_at, handicap, is_fit, is_short, .. } = self;
        (agreed_at, handicap, is_fit, is_short).hash(state);
        let Self { validated_index, read_id, role, .. } = self;
        (validated_index, read_id, role, &self.uncertain_tail).hash(state);
    }
}

impl Raft {
    /// Creates a member from the state that recovery found on its disk.
    #[must_use]
    pub fn new(settings: Settings, recovered: &Recovered, now: Micros) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(settings.seed);
        let in_snapshot = recovered.snapshot.as_ref().map_or(LogIndex::ZERO, |s| s.meta.last.index);
        let in_log = recovered.hard_state.commit.min(recovered.last_index);
        let mut raft = Self {
            timing: Timing::new(settings.election_timeout),
            last_leader: None,
            read_id: rng.random(),
            rng,
            term: recovered.hard_state.term,
            voted_for: recovered.hard_state.voted_for,
            hard_state_io: IoId::default(),
            log: Log::new(settings.founding.clone(), recovered),
            // A snapshot covers only committed entries, even if the log has not reached them yet.
            commit_index: in_log.max(in_snapshot),
            validated_index: in_log,
            snapshot: recovered.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
            deferred_base: None,
            receiving: Receiving::default(),
            promises: Promises::recovered(recovered.vouched),
            uncertain_tail: UncertainTail::default(),
            conflicting_entry: None,
            end_at_restart: None,
            removed_at: None,
            agreed_at: LogIndex::ZERO,
            handicap: HealthFlags::default(),
            are_reads_stalled: false,
            is_fit: true,
            is_short: false,
            role: Role::Follower(Follower::default()),
            settings,
        };
        raft.note_growth();
        raft.become_follower(raft.term, None, now, &mut Vec::new());
        // Before the restart this member may have promised not to vote for a while, and a leader's lease depends on
        // that.
        if raft.settings.lease_drift_ppm.is_some()
            && let Role::Follower(role) = &mut raft.role
        {
            role.leader_heard_at = Some(now);
        }
        raft
    }

    /// Records the entry since which the members agree on settings. Each applied earlier entries with its own settings,
    /// which a member that joins later cannot know.
    pub fn note_agreement(&mut self, at: LogIndex) {
        self.agreed_at = at;
    }

    /// Before the first input: records that an entry of the log had been applied, and so is committed.
    pub(crate) fn note_committed_before_restart(&mut self, index: LogIndex) {
        assert!(index <= self.log.last_index());
        self.commit_index = self.commit_index.max(index);
        self.validated_index = self.validated_index.max(index);
    }

    /// Draws a random number from the seeded generator.
    pub fn mint(&mut self) -> u64 {
        self.rng.random()
    }

    /// Takes a message from another member.
    pub fn on_message(
        &mut self,
        from: NodeId,
        message: Message,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        // Accept unknown senders: an entry that has not arrived yet may have made them members (§6).
        let is_nobody = from == self.settings.node || from == NodeId::ZERO;
        // Repair messages ignore terms; the engine handles them.
        let is_repair = matches!(message.body, Body::RecordsRequest { .. } | Body::Records { .. });
        if is_nobody || is_repair || message.term > TERM_MAX {
            return;
        }
        if let Body::Removed { membership_index } = message.body {
            return self.on_removed(membership_index, now, out);
        }
        self.resolve_uncertain_tail(from, &message, now, out);
        if self.tell_removed(from, &message, out) || !self.admit_term(from, &message, now, out) {
            return;
        }
        match message.body {
            Body::PreVoteRequest { last } => {
                if message.term > self.term {
                    self.doubt_leader(from);
                }
                self.on_pre_vote_request(from, message.term, last, now, out);
            }
            Body::PreVoteResponse { granted } => {
                self.on_pre_vote_response(from, message.term, granted, now, out);
            }
            Body::VoteRequest { last, is_transfer } => {
                self.on_vote_request(from, last, is_transfer, now, out);
            }
            Body::VoteResponse { granted } => self.on_vote_response(from, granted, now, out),
            Body::Append { previous, commit, round, records } => {
                if self.hear_leader(from, round, now, out) {
                    self.on_append(from, previous, commit, records, out);
                }
            }
            Body::AppendResponse { round, standing, outcome } => {
                self.on_append_response(from, round, standing, outcome, now, out);
            }
            Body::Snapshot { round, meta, offset, chunk } => {
                if self.hear_leader(from, round, now, out) {
                    self.on_snapshot(from, round, &meta, offset, &chunk, out);
                }
            }
            Body::SnapshotResponse { round, standing, last, next_offset } => {
                if self.on_response(from, round, standing, now).is_some() {
                    self.on_snapshot_response(from, round, last, next_offset, now, out);
                }
            }
            Body::TimeoutNow => self.on_timeout_now(from, now, out),
            Body::ReadRequest { id } => self.on_read_request(from, id),
            Body::ReadResponse { id, index } => self.on_read_response(id, index, out),
            // Handled above.
            Body::Removed { .. } | Body::RecordsRequest { .. } | Body::Records { .. } => {}
            Body::OlderCopy { matched } => self.on_older_copy(from, matched, out),
            Body::Vouched { by } => self.on_vouched(from, by, out),
        }
    }

    /// §5.1: a higher term is adopted, a lower one refused. Returns whether to handle the message.
    fn admit_term(
        &mut self,
        from: NodeId,
        message: &Message,
        now: Micros,
        out: &mut Vec<Output>,
    ) -> bool {
        if message.term == self.term {
            return true;
        }
        if message.term > self.term {
            match message.body {
                // Requesting or granting a pre-vote does not start the term.
                Body::PreVoteRequest { .. } | Body::PreVoteResponse { granted: true } => {}
                // Thesis §4.2.3: a member that hears a leader does not help to depose it.
                Body::VoteRequest { is_transfer: false, .. } if self.hears_leader(now) => {
                    return false;
                }
                Body::Append { .. } | Body::Snapshot { .. } => {
                    self.become_follower(message.term, Some(from), now, out);
                }
                Body::VoteRequest { .. }
                | Body::PreVoteResponse { granted: false }
                | Body::VoteResponse { .. }
                | Body::AppendResponse { .. }
                | Body::SnapshotResponse { .. }
                | Body::TimeoutNow
                | Body::ReadRequest { .. }
                | Body::ReadResponse { .. }
                | Body::OlderCopy { .. }
                | Body::Vouched { .. }
                | Body::RecordsRequest { .. }
                | Body::Records { .. }
                | Body::Removed { .. } => {
                    self.become_follower(message.term, None, now, out);
                }
            }
            return true;
        }
        match message.body {
            // A candidate that failed may be in a higher term than a leader that works; its answer
            // is how the leader learns of the term, steps down and is elected anew.
            Body::Append { .. } | Body::Snapshot { .. } => {
                let (round, standing, outcome) = (0, self.standing(), AppendOutcome::StaleTerm);
                let body = Body::AppendResponse { round, standing, outcome };
                self.send_after_hard_state(from, body, out);
            }
            Body::PreVoteRequest { .. } => {
                self.send_after_hard_state(from, Body::PreVoteResponse { granted: false }, out);
            }
            Body::VoteRequest { .. } => {
                self.send_after_hard_state(from, Body::VoteResponse { granted: false }, out);
            }
            Body::PreVoteResponse { .. }
            | Body::VoteResponse { .. }
            | Body::AppendResponse { .. }
            | Body::SnapshotResponse { .. }
            | Body::TimeoutNow
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. }
            | Body::RecordsRequest { .. }
            | Body::Records { .. }
            | Body::Removed { .. } => {}
        }
        false
    }

    /// Runs once per turn of the driver's loop: checks deadlines, sends pending messages, and issues one persist for
    /// all changes.
    pub fn on_turn(&mut self, now: Micros, out: &mut Vec<Output>) {
        let is_disk_sound = !self.is_disk_stalled(now) && !self.are_reads_stalled;
        self.is_fit = is_disk_sound && self.handicap == HealthFlags::default();
        match &self.role {
            Role::Leader(_) => self.lead(now, out),
            Role::Follower(role) if role.election_at > now => self.forward_reads(now, out),
            Role::PreCandidate(role) if role.election_at > now => {}
            Role::Candidate(role) if role.election_at > now => {}
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.on_election_timeout(now, out);
            }
        }
        self.issue_persist(now, out);
        self.follow_voters(now);
    }

    /// Everything up to the persist `io` is durable.
    pub fn on_persisted(&mut self, io: IoId, now: Micros, out: &mut Vec<Output>) {
        if let Some(at) = self.log.issue_time(io) {
            self.timing.persists.record(now.since(at));
        }
        self.log.on_persisted(io);
        self.release_withheld(out);
        match &self.role {
            Role::Follower(_) => self.report_progress(out),
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => self.count_own_vote(now, out),
            Role::Leader(_) => self.advance_commit(),
        }
    }

    /// When [`on_turn`](Self::on_turn) must come at the latest.
    #[must_use]
    pub fn next_deadline(&self) -> Micros {
        match &self.role {
            Role::Follower(role) => {
                // A member that cannot campaign needs the timer only to give up on its leader and its reads.
                let has_hope = role.leader.is_some() || !role.reads.waiting.is_empty();
                let needs_timer =
                    has_hope || self.may_campaign() || self.uncertain_tail.needs_timer();
                let election_at = if needs_timer { role.election_at } else { Micros::MAX };
                let under_way = role.reads.under_way.as_ref();
                under_way.map_or(election_at, |request| request.repeat_at.min(role.election_at))
            }
            Role::PreCandidate(role) => role.election_at,
            Role::Candidate(role) => role.election_at,
            Role::Leader(role) => role.heartbeat_at,
        }
    }

    /// Follows `leader`, or waits for one, in `term`. In the same term the vote stays: it was given
    /// for the whole term.
    #[cold]
    fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        assert!(term >= self.term);
        if term > self.term {
            self.enter_term(term);
        }
        self.fail_reads(out);
        // A leader's read lease relies on this member's promise not to vote, in later terms too. A delayed refusal with
        // a higher term must not cancel the promise (thesis §6.4.1).
        let promised_at = match &self.role {
            Role::Follower(role) if self.settings.lease_drift_ppm.is_some() => role.leader_heard_at,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                None
            }
        };
        self.role = Role::Follower(Follower {
            leader,
            leader_heard_at: leader.map(|_| now).or(promised_at),
            election_at: self.draw_election_deadline(now),
            ..Follower::default()
        });
    }

    /// §5.2: randomised, so that split votes are rare and do not repeat.
    fn draw_election_deadline(&mut self, now: Micros) -> Micros {
        let shortest = self.settings.election_timeout.0;
        let drawn = self.rng.random_range(shortest..shortest * 2);
        // An unfit member lets the others campaign first.
        now + Micros(if self.is_fit { drawn } else { drawn + shortest })
    }

    /// Whether a leader was heard within the shortest election timeout (thesis §4.2.3), or is this
    /// member itself. A leader that lost its quorum steps down by itself, see `leader`.
    fn hears_leader(&self, now: Micros) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(Follower { leader_heard_at: Some(at), .. }) => {
                now.since(*at) < self.settings.election_timeout
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// This member's report on itself for the leader.
    fn standing(&self) -> Standing {
        let promise = match self.settings.lease_drift_ppm {
            Some(_) => self.timing.configured,
            None => Micros::ZERO,
        };
        Standing {
            priority: self.settings.priority,
            is_fit: self.is_fit,
            is_complete: !self.handicap.is_incomplete,
            is_short: self.is_short,
            promise_ms: u32::try_from(promise.0 / 1_000).unwrap_or(u32::MAX),
        }
    }

    fn is_disk_stalled(&self, now: Micros) -> bool {
        let patience = Work::Write.patience(self.settings.election_timeout, &self.timing.persists);
        self.log.oldest_issue().is_some_and(|at| now.since(at) >= patience)
    }
}
