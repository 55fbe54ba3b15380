//! One Raft member that gets its messages directly, on a disk whose speed the test controls. For tests of one member's
//! responses; `group` is for the interplay of several.

use crate::group::settings;
use crate::messages::{append, append_of, matched, position, pre_vote_response, vote_response};
use crate::raft_disk::{RaftDisk, membership_record, sized_record};
use engine::api::{Token, TransferError};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{
    ChangeError, ChangeRequest, LogPosition, Membership, Message, Output, Planned, Raft, RoleName,
    Settings, Snapshot,
};
use engine::record::Record;
use engine::storage::{HardState, IoId, Persist};
use engine::time::Micros;

/// Member 1 of a group whose other members are scripted by the test.
pub struct SingleRaft {
    /// The Raft core under test.
    pub raft: Raft,
    /// The current monotonic time.
    pub now: Micros,
    /// Whether disk writes wait for [`SingleRaft::flush`]; otherwise they are durable at once.
    pub is_disk_slow: bool,
    /// Messages sent since [`SingleRaft::take_sent`], each with its recipient.
    pub sent: Vec<(u64, Message)>,
    /// Disk writes that are not durable yet, oldest first.
    pub unsynced: Vec<Persist>,
    /// The durable contents of the member's disk.
    pub disk: RaftDisk,
    /// The log reads that the member requested: the follower, and the first entry.
    pub fetches: Vec<(u64, u64)>,
    /// The first removed index of each truncation, in order.
    pub truncations: Vec<u64>,
    /// Confirmed reads: the token, and the index that must be applied first.
    pub reads: Vec<(u64, u64)>,
    /// Tokens of the reads that failed.
    pub reads_failed: Vec<u64>,
    /// The error of each failed leadership transfer.
    pub transfers_ended: Vec<TransferError>,
    /// The size in bytes of each snapshot that was rejected as too large.
    pub too_large: Vec<u64>,
    /// Set if the member's disk was rolled back: the position of an entry that the member lacks, although a leader says
    /// that the member acknowledged it.
    pub older_than: Option<LogPosition>,
    /// Pending snapshot reads: follower, last entry, offset and length.
    pub pieces: Vec<(u64, u64, u64, usize)>,
    /// For each snapshot that the member requested: the index that it must at least cover.
    pub wanted: Vec<u64>,
    /// Snapshots installed from a leader.
    pub installed: Vec<Snapshot>,
}

impl SingleRaft {
    /// Member 1 of `members`, with an empty disk.
    #[must_use]
    pub fn new(members: u64) -> Self {
        Self::with_log(members, 0, &[])
    }

    /// Starts member 1 of a group of `members` in `term`, with one log entry for each term in `terms`.
    #[must_use]
    pub fn with_log(members: u64, term: u64, terms: &[u64]) -> Self {
        Self::on_disk(settings(1, members, 1), RaftDisk::with_log(term, terms))
    }

    /// Starts a member with custom settings on a disk.
    #[must_use]
    pub fn on_disk(settings: Settings, disk: RaftDisk) -> Self {
        Self::started(settings, disk, Micros::from_secs(1))
    }

    fn started(settings: Settings, disk: RaftDisk, now: Micros) -> Self {
        Self {
            raft: Raft::new(settings, &disk.recovered(), now),
            now,
            is_disk_slow: false,
            sent: Vec::new(),
            unsynced: Vec::new(),
            disk,
            fetches: Vec::new(),
            truncations: Vec::new(),
            reads: Vec::new(),
            reads_failed: Vec::new(),
            transfers_ended: Vec::new(),
            too_large: Vec::new(),
            older_than: None,
            pieces: Vec::new(),
            wanted: Vec::new(),
            installed: Vec::new(),
        }
    }

    /// Creates member 1 of a group of `members`, in `role` and `term`. Its log entries have the terms in `terms`, the
    /// last of which must be below `term`. A leader has appended, and not yet replicated, the first entry of its term.
    #[must_use]
    pub fn in_role(role: RoleName, members: u64, term: u64, terms: &[u64]) -> Self {
        let is_past_election = matches!(role, RoleName::Candidate | RoleName::Leader);
        let mut solo = Self::with_log(members, term - u64::from(is_past_election), terms);
        if role != RoleName::Follower {
            solo.time_out();
        }
        if is_past_election {
            solo.win_pre_votes(members);
        }
        if role == RoleName::Leader {
            solo.win_votes(members);
        }
        assert_eq!((solo.raft.role(), solo.raft.term()), (role, Term(term)));
        solo.sent.clear();
        solo
    }

    /// A follower of member 2 in term 1, in a group of three, with one committed entry.
    #[must_use]
    pub fn following() -> Self {
        let mut solo = Self::with_log(3, 1, &[1]);
        solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
        solo
    }

    /// A leader of term 1 with custom settings; its first entry is not replicated yet.
    #[must_use]
    pub fn leader(settings: Settings, members: u64) -> Self {
        let mut solo = Self::on_disk(settings, RaftDisk::default());
        solo.campaign(members);
        assert!(solo.raft.is_leader());
        solo.sent.clear();
        solo
    }

    /// Fires the election timeout; the peers grant as many pre-votes and votes as are needed.
    pub fn campaign(&mut self, members: u64) {
        self.time_out();
        self.win_pre_votes(members);
        self.win_votes(members);
    }

    fn win_pre_votes(&mut self, members: u64) {
        let next_term = self.raft.term().0 + 1;
        for voter in 2..=members {
            if self.raft.role() == RoleName::PreCandidate {
                self.hear(voter, pre_vote_response(next_term, true));
            }
        }
    }

    fn win_votes(&mut self, members: u64) {
        let term = self.raft.term().0;
        for voter in 2..=members {
            if self.raft.role() == RoleName::Candidate {
                self.hear(voter, vote_response(term, true));
            }
        }
    }

    /// A leader of `term` whose whole log, including the term's first entry, is on all followers and committed. New
    /// entries are sent to them at once.
    #[must_use]
    pub fn replicating(members: u64, term: u64, terms: &[u64]) -> Self {
        let mut solo = Self::in_role(RoleName::Leader, members, term, terms);
        let last = solo.raft.last_index().0;
        for follower in 2..=members {
            solo.hear(follower, matched(term, last));
        }
        solo.sent.clear();
        solo
    }

    fn act(&mut self, act: impl FnOnce(&mut Raft, Micros, &mut Vec<Output>)) {
        let mut out = Vec::new();
        act(&mut self.raft, self.now, &mut out);
        if self.raft.wants_first_entry() {
            self.append_sized(0);
        }
        self.raft.on_turn(self.now, &mut out);
        self.raft.check_invariants();
        if let Some(membership) = self.raft.wants_membership(self.now) {
            self.append_membership(&membership);
            self.raft.on_turn(self.now, &mut out);
        }
        self.raft.check_invariants();
        for output in out {
            self.take(output);
        }
        while !self.is_disk_slow && !self.unsynced.is_empty() {
            self.flush(1);
        }
    }

    fn take(&mut self, output: Output) {
        match output {
            Output::Send { to, message } => self.sent.push((to.0, message)),
            Output::Persist(persist) => self.unsynced.push(persist),
            Output::Fetch { follower, first } => self.fetches.push((follower.0, first.0)),
            Output::Truncated { from } => self.truncations.push(from.0),
            Output::ReadsReady { tokens, index } => {
                self.reads.extend(tokens.iter().map(|token| (token.0, index.0)));
            }
            Output::ReadsFailed { tokens } => {
                self.reads_failed.extend(tokens.iter().map(|token| token.0));
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                self.pieces.push((follower.0, index.0, offset, len));
            }
            Output::WantSnapshot { at_least } => self.wanted.push(at_least.0),
            // The snapshot becomes durable before the log write that depends on it.
            Output::Install(snapshot) => {
                self.disk.snapshot = Some(Snapshot::clone(&snapshot));
                self.installed.push(*snapshot);
            }
            Output::SnapshotTooLarge { bytes, .. } => self.too_large.push(bytes),
            Output::Forgotten { acknowledged } => self.older_than = Some(acknowledged),
            Output::TransferEnded(error) => self.transfers_ended.push(error),
        }
    }

    fn append_membership(&mut self, membership: &Membership) {
        let (index, term) = (self.raft.next_index().0, self.raft.term().0);
        let stamp = Hlc(index * 100 + term).max(self.raft.last_stamp().next());
        self.raft.append(membership_record(index, term, stamp, membership));
    }

    /// Requests a membership change from the leader.
    ///
    /// # Errors
    /// If the leader rejects the change.
    pub fn change(&mut self, request: &ChangeRequest) -> Result<(), ChangeError> {
        if let Planned::Append(membership) = self.raft.plan_change(request, self.now)? {
            self.append_membership(&membership);
            self.act(|_, _, _| {});
        }
        Ok(())
    }

    /// Asks the leader to change a member's address.
    ///
    /// # Errors
    /// If the leader rejects the change.
    pub fn relocate(&mut self, node: u64, address: &str) -> Result<(), ChangeError> {
        let places = [(NodeId(node), address.to_owned())];
        if let Planned::Append(membership) = self.raft.plan_move(&places)? {
            self.append_membership(&membership);
            self.act(|_, _, _| {});
        }
        Ok(())
    }

    /// Requests a leadership transfer; returns the target, or `None` if no transfer is needed.
    ///
    /// # Errors
    /// If the leader rejects the transfer.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<Option<u64>, TransferError> {
        let mut begun = Ok(None);
        self.act(|raft, now, out| begun = raft.transfer(to.map(NodeId), now, out));
        begun.map(|to| to.map(|node| node.0))
    }

    /// Starts a linearizable read on this member.
    pub fn read(&mut self, token: u64) {
        self.act(|raft, _, out| raft.read_here(Token(token), out));
    }

    /// Completes the oldest pending snapshot read.
    pub fn read_piece(&mut self) {
        let (follower, index, offset, len) = self.pieces.remove(0);
        let snapshot = self.disk.snapshot.as_ref().expect("a snapshot exists");
        let chunk = snapshot.bytes.slice(offset as usize..offset as usize + len);
        let (follower, index) = (NodeId(follower), LogIndex(index));
        self.act(|raft, now, out| raft.on_snapshot_read(follower, index, offset, chunk, now, out));
    }

    /// Makes a snapshot with `bytes` of state at the commit index. It is durable at once, and the log is purged up to
    /// the previous snapshot.
    pub fn snapshot(&mut self, bytes: usize) {
        let last = self.raft.commit_index();
        let stamp = self.disk.read(last, 1).first().map_or(Hlc::ZERO, Record::hlc);
        let snapshot = self.raft.make_snapshot(last, stamp, vec![last.0 as u8; bytes]);
        self.disk.snapshot = Some(snapshot.clone());
        let first = self.raft.on_snapshot_saved(snapshot.meta);
        self.disk.purge(first);
    }

    /// Completes a fetch for `follower` with these records.
    pub fn fetched(&mut self, follower: u64, records: Vec<Record>) {
        self.act(|raft, _, out| raft.on_fetched(NodeId(follower), records, out));
    }

    /// Delivers a message from `from`.
    pub fn hear(&mut self, from: u64, message: Message) {
        self.act(|raft, now, out| raft.on_message(NodeId(from), message, now, out));
    }

    /// Delivers a message from `from` and returns the messages sent in response. Earlier ones are discarded.
    pub fn ask(&mut self, from: u64, message: Message) -> Vec<(u64, Message)> {
        self.sent.clear();
        self.hear(from, message);
        self.take_sent()
    }

    /// Returns the messages sent since the last call.
    pub fn take_sent(&mut self) -> Vec<(u64, Message)> {
        std::mem::take(&mut self.sent)
    }

    /// The indexes of the entries that were sent to `to`, message by message, heartbeats left out,
    /// since the last [`SingleRaft::take_sent`].
    #[must_use]
    pub fn entries_sent_to(&self, to: u64) -> Vec<Vec<u64>> {
        let sent = self.sent.iter().filter(|(receiver, _)| *receiver == to);
        let entries = sent.filter_map(|(_, message)| append_of(message));
        entries.map(|(_, _, indexes)| indexes).filter(|indexes| !indexes.is_empty()).collect()
    }

    /// Makes the oldest `count` unsynced writes durable, and reports them with a single completion.
    pub fn flush(&mut self, count: usize) {
        let count = count.min(self.unsynced.len());
        let done: Vec<Persist> = self.unsynced.drain(..count).collect();
        for persist in &done {
            self.disk.take(persist);
        }
        if let Some(last) = done.last() {
            self.report(last.io);
        }
    }

    /// Reports all writes up to `io` as durable.
    pub fn report(&mut self, io: IoId) {
        self.act(|raft, now, out| raft.on_persisted(io, now, out));
    }

    /// Advances the clock by `millis` and runs one turn.
    pub fn wait(&mut self, millis: u64) {
        self.now = self.now + Micros::from_millis(millis);
        self.act(|_, _, _| {});
    }

    /// Advances the clock to the next deadline and runs one turn.
    pub fn time_out(&mut self) {
        self.now = self.now.max(self.raft.next_deadline());
        self.act(|_, _, _| {});
    }

    /// Makes the member, which must be the leader, append an entry.
    pub fn propose(&mut self) {
        self.propose_sized(0);
    }

    /// Appends `count` entries, each in a turn of its own.
    pub fn propose_many(&mut self, count: u64) {
        (0..count).for_each(|_| self.propose());
    }

    /// Like [`Self::propose`], with a payload of `payload_bytes`.
    pub fn propose_sized(&mut self, payload_bytes: usize) {
        self.append_sized(payload_bytes);
        self.act(|_, _, _| {});
    }

    /// Appends an entry of `payload_bytes` without running a turn of the event loop.
    pub fn append_sized(&mut self, payload_bytes: usize) {
        let (index, term) = (self.raft.next_index().0, self.raft.term().0);
        let stamp = Hlc(index * 100 + term).max(self.raft.last_stamp().next());
        self.raft.append(sized_record(index, term, stamp, payload_bytes));
    }

    /// Crashes the member, discarding unsynced writes, and restarts it from its disk.
    #[must_use]
    pub fn restarted(self, settings: Settings) -> Self {
        Self::started(settings, self.disk, self.now)
    }

    /// The terms of the entries in the log, in order, without its compacted prefix.
    #[must_use]
    pub fn log(&self) -> Vec<u64> {
        let term = |index| self.raft.term_at(LogIndex(index)).expect("within the log").0;
        (self.raft.base().index.next().0..=self.raft.last_index().0).map(term).collect()
    }

    /// The member's current role, term and vote.
    #[must_use]
    pub fn standing(&self) -> (RoleName, u64, Option<u64>) {
        (self.raft.role(), self.raft.term().0, self.raft.voted_for().map(|node| node.0))
    }

    /// The commit index.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.raft.commit_index().0
    }

    /// On a leader, each follower's id and match index.
    #[must_use]
    pub fn matched(&self) -> Vec<(u64, u64)> {
        let followers = self.raft.followers();
        followers.iter().map(|follower| (follower.node.0, follower.match_index.0)).collect()
    }

    /// The Raft hard state on the member's disk.
    #[must_use]
    pub fn durable(&self) -> HardState {
        self.disk.hard_state
    }
}
