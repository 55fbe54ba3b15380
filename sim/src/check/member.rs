//! One member: the real [`Raft`], its disk, and its unsynced writes (`Persist`s).
//!
//! Steps one member the way `engine` does: applies an input, appends the first entry of a term if one is due, and runs
//! a turn. Never chooses the next input, and knows no other member.
//! Next: `catalog` keeps every member ever seen.

use super::form::CLOCK_START;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, LogIndex, LogPosition, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{Body, ChangeRequest, Membership, Message, Output, Planned, Raft, Settings};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::storage::{HardState, IoId, Persist, Recovered};
use engine::time::Micros;

/// Maximum number of entries in a member's log. The bounds of a check keep logs well below this.
pub(super) const ENTRIES_MAX: usize = 12;

/// The durable contents of a member's disk.
#[derive(Clone, Default, Debug)]
pub(super) struct DiskImage {
    pub(super) hard_state: HardState,
    pub(super) log: Vec<Record>,
    /// Where the log ended before corruption, until it gets there again.
    pub(super) vouched: LogPosition,
    /// How far the last writes that recovery has removed may have reached.
    pub(super) uncertain: LogPosition,
}

/// What recovery can tell about entries that it has lost.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Evidence {
    /// A later write shows that they were durable.
    Durable,
    /// They were in the last write, whose header says where it ends.
    LastWrite,
    /// They were in the last write, and only its term is known.
    LastWriteWithoutHeader,
}

impl Evidence {
    pub(super) const ALL: [Self; 3] =
        [Self::Durable, Self::LastWrite, Self::LastWriteWithoutHeader];
}

fn end_of(log: &[Record]) -> LogPosition {
    log.last().map(|it| LogPosition { term: it.term(), index: it.index() }).unwrap_or_default()
}

impl DiskImage {
    fn apply_write(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state;
        replace_tail(&mut self.log, &persist.records);
        if end_of(&self.log) >= self.vouched {
            self.vouched = LogPosition::default();
        }
    }

    fn note_loss(&mut self, end: LogPosition, evidence: Evidence) {
        let end_of_term = LogPosition { term: self.hard_state.term, index: LogIndex(u64::MAX) };
        match evidence {
            Evidence::Durable => self.vouched = self.vouched.max(end),
            Evidence::LastWrite => self.uncertain = self.uncertain.max(end),
            Evidence::LastWriteWithoutHeader => self.uncertain = self.uncertain.max(end_of_term),
        }
    }

    fn recovered_state(&self) -> Recovered {
        let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
        for record in &self.log {
            if term_runs.last().is_none_or(|(_, term)| *term != record.term()) {
                term_runs.push((record.index(), record.term()));
            }
        }
        let of_members = self.log.iter().filter(|record| record.kind() == EntryKind::Membership);
        let memberships = of_members.map(|record| {
            let membership = Membership::decode(record.payload());
            (record.index(), membership.expect("written by a leader"))
        });
        Recovered {
            memberships: memberships.collect(),
            hard_state: self.hard_state,
            term_runs,
            last_index: LogIndex(self.log.len() as u64),
            last_stamp: self.log.last().map_or(Hlc::ZERO, Record::hlc),
            vouched: self.vouched,
            ..Recovered::default()
        }
    }
}

/// Replaces the log from the first record's index on.
fn replace_tail(log: &mut Vec<Record>, records: &[Record]) {
    if let Some(first) = records.first() {
        let kept = usize::try_from(first.index().previous().0).expect("logs are short here");
        log.truncate(kept);
        log.extend(records.iter().cloned());
    }
}

/// An input to a member: a local event or a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Input {
    /// A message arrives.
    Deliver { from: NodeId, message: Message },
    /// The member's next timer fires: the election timeout, or the heartbeat timer on a leader.
    TimeOut,
    /// The leader appends an entry.
    Propose,
    /// The leader is asked to change the membership.
    Change(ChangeRequest),
    /// This many of the oldest unsynced writes become durable, and are reported together.
    Flush(usize),
    /// The power fails, and this many of the oldest unsynced writes survive. The member restarts at once: being down is
    /// indistinguishable from being unreachable.
    Crash(usize),
    /// The same with no survivor, and the oldest unsynced write is torn.
    Tear,
    /// The same with no survivor, and all but the first `kept` entries on the disk are corrupt.
    Corrupt { kept: usize, evidence: Evidence },
}

/// An outgoing message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SentMessage {
    pub(super) to: NodeId,
    pub(super) message: Message,
}

/// The configuration shared by all members of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberConfig {
    pub(super) members: usize,
    /// Whether every write becomes durable immediately.
    pub(super) is_flushed_at_once: bool,
    /// Maximum number of entries in one message, and in flight to one follower.
    pub(super) window: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) raft: Raft,
    pub(super) image: DiskImage,
    /// Writes that were issued and are not yet durable, oldest first.
    pub(super) unsynced: Vec<Persist>,
    /// When each write in `unsynced` was issued.
    issued_at: Vec<Micros>,
    pub(super) now: Micros,
    /// The id of the last write that was reported durable.
    pub(super) durable_io: IoId,
}

/// The result of applying one input to a member: its new state and what happened in the step.
pub(super) struct Outcome {
    pub(super) member: Member,
    pub(super) sent: Vec<SentMessage>,
    /// Whether the input truncated the log.
    pub(super) is_truncated: bool,
    /// Whether entries were read from disk to be sent to a follower.
    pub(super) is_fetched: bool,
}

/// Builds the log record for an index and term. These two identify it, because a term has one leader, which writes each
/// index once.
fn record(index: LogIndex, term: Term, kind: EntryKind, payload: &[u8]) -> Record {
    let seed = ChecksumSeed::of(ClusterId([7; 16]), GroupId(0));
    let stamp = Hlc(index.0 << 16 | term.0);
    let mut builder = RecordBuilder::default();
    builder.payload_mut().extend_from_slice(payload);
    builder.seal(seed, GroupId(0), index, term, stamp, kind)
}

fn settings(node: u64, setup: MemberConfig) -> Settings {
    Settings {
        node: NodeId(node),
        founding: Membership::new((1..=setup.members as u64).map(NodeId).collect()),
        // With the minimum election timeout, the randomised one (drawn from 1..2) is always 1. The model decides when
        // it expires.
        election_timeout: Micros(1),
        heartbeat_interval: Micros(1),
        priority: 0,
        lease_drift_ppm: None,
        limits: Limits { inflight_entries_max: setup.window, ..Limits::default() },
        seed: 0,
    }
}

impl Member {
    /// A member in its initial state.
    pub(super) fn new(node: u64, setup: MemberConfig) -> Self {
        Self::start(node, setup, DiskImage::default())
    }

    fn start(node: u64, setup: MemberConfig, image: DiskImage) -> Self {
        let mut raft = Raft::new(settings(node, setup), &image.recovered_state(), CLOCK_START);
        raft.note_possibly_acknowledged(image.uncertain);
        Self {
            raft,
            image,
            unsynced: Vec::new(),
            issued_at: Vec::new(),
            now: CLOCK_START,
            durable_io: IoId::default(),
        }
    }

    /// Applies `input` to a copy of this member. Panics if the engine does.
    pub(super) fn after_input(&self, input: &Input, setup: MemberConfig) -> Outcome {
        let mut outcome = Outcome {
            member: self.clone(),
            sent: Vec::new(),
            is_truncated: false,
            is_fetched: false,
        };
        let member = &mut outcome.member;
        let mut out = Vec::new();
        match input {
            Input::Deliver { from, message } => {
                member.raft.on_message(*from, message.clone(), member.now, &mut out);
            }
            Input::TimeOut => member.now = member.now.max(member.raft.next_deadline()),
            Input::Propose => member.append(EntryKind::Tick, &[]),
            Input::Change(request) => {
                if let Ok(Planned::Append(next)) = member.raft.plan_change(request, member.now) {
                    member.append(EntryKind::Membership, &next.encode());
                }
            }
            Input::Flush(count) => member.flush(*count, &mut out),
            Input::Crash(_) | Input::Tear | Input::Corrupt { .. } => {
                *member = Self::start(member.raft.node().0, setup, member.image_after(input));
                return outcome;
            }
        }
        outcome.run_turn(out);
        while setup.is_flushed_at_once && !outcome.member.unsynced.is_empty() {
            let mut out = Vec::new();
            outcome.member.flush(outcome.member.unsynced.len(), &mut out);
            outcome.run_turn(out);
        }
        outcome.member.raft.check_invariants();
        outcome
    }

    /// What recovery finds on the disk after `fault`.
    fn image_after(&self, fault: &Input) -> DiskImage {
        let mut image = self.image.clone();
        match *fault {
            Input::Crash(kept) => {
                self.unsynced.iter().take(kept).for_each(|persist| image.apply_write(persist))
            }
            Input::Tear => image.note_loss(end_of(&self.unsynced[0].records), Evidence::LastWrite),
            Input::Corrupt { kept, evidence } => {
                image.note_loss(end_of(&image.log), evidence);
                image.log.truncate(kept);
            }
            _ => {}
        }
        image
    }

    fn flush(&mut self, count: usize, out: &mut Vec<Output>) {
        self.issued_at.drain(..count);
        for persist in self.unsynced.drain(..count) {
            self.durable_io = persist.io;
            self.image.apply_write(&persist);
        }
        self.raft.on_persisted(self.durable_io, self.now, out);
    }

    fn append(&mut self, kind: EntryKind, payload: &[u8]) {
        self.raft.append(record(self.raft.next_index(), self.raft.term(), kind, payload));
    }

    /// The log as the store would read it, including unsynced writes.
    fn log_with_unsynced(&self) -> Vec<Record> {
        let mut log = self.image.log.clone();
        self.unsynced.iter().for_each(|persist| replace_tail(&mut log, &persist.records));
        log
    }
}

impl Outcome {
    /// Runs the processing that the engine's event loop does after every input (a turn), and handles its outputs.
    fn run_turn(&mut self, mut out: Vec<Output>) {
        // These may start a write, which this turn has to issue.
        let forgotten =
            Vec::from_iter(out.extract_if(.., |it| matches!(it, Output::Forgotten { .. })));
        forgotten.into_iter().for_each(|output| self.handle_output(output));
        let member = &mut self.member;
        if member.raft.wants_first_entry() {
            member.append(EntryKind::Noop, &[]);
        }
        if let Some(next) = member.raft.wants_membership(member.now) {
            member.append(EntryKind::Membership, &next.encode());
        }
        member.raft.on_turn(member.now, &mut out);
        out.into_iter().for_each(|output| self.handle_output(output));
    }

    /// Sends `TimeoutNow` to all other voters. A real leader that leaves the group picks the best voter as its
    /// successor and breaks ties by node id. That would break symmetry reduction, so the model lets any voter succeed
    /// it.
    fn send_timeout_now_to_all_voters(&mut self, picked: NodeId, message: &Message) {
        let voters = self.member.raft.membership().incoming();
        assert!(voters.contains(&picked), "only a voter can succeed");
        let others = voters.iter().filter(|node| **node != self.member.raft.node());
        self.sent.extend(others.map(|to| SentMessage { to: *to, message: message.clone() }));
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Send { to, message } if matches!(message.body, Body::TimeoutNow) => {
                self.send_timeout_now_to_all_voters(to, &message);
            }
            Output::Send { to, message } => self.sent.push(SentMessage { to, message }),
            Output::Persist(persist) => {
                self.member.unsynced.push(persist);
                self.member.issued_at.push(self.member.now);
            }
            Output::Fetch { follower, first } => {
                self.is_fetched = true;
                let at = usize::try_from(first.previous().0).expect("logs are short here");
                let records =
                    self.member.log_with_unsynced().into_iter().skip(at).take(1).collect();
                let mut out = Vec::new();
                self.member.raft.on_fetched(follower, records, &mut out);
                out.into_iter().for_each(|output| self.handle_output(output));
            }
            Output::Truncated { .. } => self.is_truncated = true,
            Output::SnapshotTooLarge { .. } => unreachable!("no snapshot is sent here"),
            Output::Forgotten { acknowledged } => {
                assert!(
                    self.member.image.uncertain >= acknowledged,
                    "a member takes its disk for a stale copy"
                );
                self.member.raft.heal_up_to(acknowledged);
            }
            Output::ReadsReady { .. } | Output::ReadsFailed { .. } | Output::TransferEnded(_) => {}
            Output::ReadSnapshot { .. } | Output::WantSnapshot { .. } | Output::Install(_) => {
                unreachable!("nothing is purged here, so that nobody needs a snapshot")
            }
        }
    }
}

/// The terms of a log's entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct LogTerms {
    len: u8,
    terms: [u8; ENTRIES_MAX],
}

/// Narrows a number, such as a term, to a byte for a `MemberSummary`; the bounds keep it small enough.
pub(super) fn narrow_to_u8(number: u64) -> u8 {
    u8::try_from(number).expect("bounded by the model")
}

impl LogTerms {
    pub(super) fn push(&mut self, term: u8) {
        self.terms[usize::from(self.len)] = term;
        self.len += 1;
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.terms[..usize::from(self.len)]
    }
}

impl FromIterator<Term> for LogTerms {
    fn from_iter<I: IntoIterator<Item = Term>>(terms: I) -> Self {
        let mut all = Self::default();
        terms.into_iter().for_each(|term| all.push(narrow_to_u8(term.0)));
        all
    }
}

/// The incoming and outgoing voters, as bitmasks of node ids; `outgoing` is empty unless the membership is joint.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Voters {
    pub(super) incoming: u8,
    pub(super) outgoing: u8,
}

impl Voters {
    fn from_membership(membership: &Membership) -> Self {
        let bits = |nodes: &[NodeId]| nodes.iter().map(|node| 1 << node.0).sum();
        Self { incoming: bits(membership.incoming()), outgoing: bits(membership.outgoing()) }
    }

    /// Whether the bitmask `members` has a majority of the incoming voters and, if there are any, of the outgoing ones.
    pub(super) fn have_quorum(self, members: u8) -> bool {
        let is_majority = |set: u8| (set & members).count_ones() * 2 > set.count_ones();
        is_majority(self.incoming) && (self.outgoing == 0 || is_majority(self.outgoing))
    }
}

/// The parts of a member's state that the properties inspect.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberSummary {
    pub(super) term: u8,
    pub(super) is_leader: bool,
    pub(super) commit: u8,
    pub(super) last_index: u8,
    /// The log in memory.
    pub(super) log: LogTerms,
    /// The log on the disk.
    pub(super) disk: LogTerms,
    /// How far the entries that the disk has lost may have reached.
    pub(super) lost_end: LogPosition,
    /// Whether the oldest unsynced write has entries.
    pub(super) may_tear: bool,
    /// The current term as stored durably on the member's disk.
    pub(super) disk_term: u8,
    pub(super) unsynced: u8,
    /// The voters of the newest membership in the member's log.
    pub(super) voters: Voters,
    /// Whether the member knows that it was removed from the group.
    pub(super) is_removed: bool,
    /// Whether a timer has fired while a write was pending. If a second one fired, Raft would consider the disk
    /// stalled.
    pub(super) is_disk_late: bool,
}

impl MemberSummary {
    pub(super) fn of(member: &Member) -> Self {
        let raft = &member.raft;
        let term_at = |index| raft.term_at(LogIndex(index)).expect("within the log");
        Self {
            term: narrow_to_u8(raft.term().0),
            is_leader: raft.is_leader(),
            commit: narrow_to_u8(raft.commit_index().0),
            last_index: narrow_to_u8(raft.last_index().0),
            log: (1..=raft.last_index().0).map(term_at).collect(),
            disk: member.image.log.iter().map(Record::term).collect(),
            lost_end: member.image.vouched.max(member.image.uncertain),
            may_tear: member.unsynced.first().is_some_and(|it| !it.records.is_empty()),
            disk_term: narrow_to_u8(member.image.hard_state.term.0),
            unsynced: narrow_to_u8(member.unsynced.len() as u64),
            voters: Voters::from_membership(raft.membership()),
            is_removed: raft.is_removed(),
            is_disk_late: member.issued_at.first().is_some_and(|at| *at < member.now),
        }
    }
}
