//! A group of Raft members in one thread, in which the test controls every delivery, flush, timeout and crash. Checks
//! Raft's five safety properties (Figure 3 of the paper) after each step, comparing entries by index and term.

use crate::raft_disk::{self, RaftDisk};
use bytes::Bytes;
use engine::api::{Token, TransferError};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{
    AppendOutcome, Body, ChangeError, ChangeRequest, LogPosition, Membership, Message, Output,
    Planned, Raft, RoleName, Settings,
};
use engine::record::Record;
use engine::storage::{HardState, Persist};
use engine::time::Micros;
use std::collections::BTreeMap;

/// One member of the group, with its disk and recorded outputs.
pub struct Member {
    /// The Raft core under test.
    pub raft: Raft,
    /// The durable contents of the member's disk.
    pub disk: RaftDisk,
    /// Disk writes that are not durable yet, oldest first.
    pub unsynced: Vec<Persist>,
    /// The disk's contents including unsynced writes; log reads for followers use it.
    shadow: RaftDisk,
    /// Confirmed reads: the token, and the index that must be applied first.
    pub reads: Vec<(u64, LogIndex)>,
    /// Tokens of the reads that failed.
    pub reads_failed: Vec<u64>,
    /// The error of each failed leadership transfer.
    pub transfers_ended: Vec<TransferError>,
    /// Set if the member's disk was rolled back: the position of an entry that the member lacks, although a leader says
    /// that the member acknowledged it.
    pub older_than: Option<LogPosition>,
    /// Whether the member has crashed and not restarted; it then ignores all input.
    pub is_down: bool,
}

impl Member {
    fn start(settings: Settings, disk: RaftDisk, now: Micros) -> Self {
        Self {
            raft: Raft::new(settings, &disk.recovered(), now),
            shadow: disk.clone(),
            disk,
            unsynced: Vec::new(),
            reads: Vec::new(),
            reads_failed: Vec::new(),
            transfers_ended: Vec::new(),
            older_than: None,
            is_down: false,
        }
    }

    /// Up to `len` bytes of the newest snapshot from `offset`; empty unless that snapshot ends at `index`.
    fn snapshot_chunk(&self, index: LogIndex, offset: u64, len: usize) -> Bytes {
        let snapshot = self.disk.snapshot.as_ref().filter(|it| it.meta.last.index == index);
        let bytes = snapshot.map_or(Bytes::new(), |it| it.bytes.clone());
        let start = bytes.len().min(offset as usize);
        bytes.slice(start..bytes.len().min(start + len))
    }
}

/// A message in flight.
#[derive(Debug)]
pub struct Packet {
    /// The sending member.
    pub from: NodeId,
    /// The receiving member.
    pub to: NodeId,
    /// The Raft message to deliver.
    pub message: Message,
}

/// Members 1 to n and the network between them.
pub struct Group {
    /// All members, ordered by id.
    pub members: Vec<Member>,
    /// Messages in flight, oldest first.
    pub network: Vec<Packet>,
    /// The current time, shared by all members.
    pub now: Micros,
    /// The maximum number of entries that one fetch for a follower returns.
    pub read_back_records: usize,
    /// Whether expired timers fire only when the test calls [`Group::time_out`].
    has_manual_timers: bool,
    /// Members 1 to `founders` form the initial membership.
    founders: u64,
    proposals: u64,
    restarts: u64,
    leaders: BTreeMap<Term, NodeId>,
    /// For each term, the last log index observed on its leader.
    leader_ends: BTreeMap<Term, LogIndex>,
    /// For every entry that was ever in a log, the term of the entry before it.
    previous_terms: BTreeMap<LogPosition, Term>,
    /// The term of every entry ever committed, in index order.
    committed: Vec<Term>,
    /// The highest committed index when each read arrived; the read must see at least that.
    read_floors: BTreeMap<Token, LogIndex>,
}

/// The Raft settings of all tests: an election timeout of 100 to 200 ms, heartbeats every 10 ms, and low limits.
#[must_use]
pub fn settings(node: u64, members: u64, seed: u64) -> Settings {
    Settings {
        node: NodeId(node),
        founding: Membership::new((1..=members).map(NodeId).collect()),
        priority: 0,
        lease_drift_ppm: None,
        election_timeout: Micros::from_millis(100),
        heartbeat_interval: Micros::from_millis(10),
        limits: Limits {
            inflight_entries_max: 4,
            log_cache_bytes_max: 300,
            snapshot_chunk_bytes_max: 100,
            ..Limits::default()
        },
        seed,
    }
}

impl Group {
    /// Members 1 to `members` with empty disks.
    #[must_use]
    pub fn new(members: u64) -> Self {
        Self::on_disks((0..members).map(|_| RaftDisk::default()).collect())
    }

    /// Starts one member on each disk.
    #[must_use]
    pub fn on_disks(disks: Vec<RaftDisk>) -> Self {
        let now = Micros::from_secs(1);
        let members = disks.len() as u64;
        let member = |(disk, node)| Member::start(settings(node, members, node), disk, now);
        let proposals = disks.iter().filter_map(|disk| disk.log.last()).map(|r| r.hlc().0).max();
        Self {
            members: disks.into_iter().zip(1..).map(member).collect(),
            network: Vec::new(),
            now,
            read_back_records: 3,
            has_manual_timers: false,
            founders: members,
            proposals: proposals.unwrap_or(0),
            restarts: 0,
            leaders: BTreeMap::new(),
            leader_ends: BTreeMap::new(),
            previous_terms: BTreeMap::new(),
            committed: Vec::new(),
            read_floors: BTreeMap::new(),
        }
    }

    /// Makes timers fire only on request, so that one member can time out without the others campaigning too.
    #[must_use]
    pub fn with_manual_timers(mut self) -> Self {
        self.has_manual_timers = true;
        self
    }

    /// Elects `node` with all members reachable; no message is in flight afterwards.
    #[must_use]
    pub fn led_by(mut self, node: u64) -> Self {
        self.elect(node);
        self
    }

    /// The member with the id `node`.
    pub fn member(&mut self, node: u64) -> &mut Member {
        &mut self.members[node as usize - 1]
    }

    /// The leader of the highest term, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leads = |member: &&Member| !member.is_down && member.raft.is_leader();
        let leaders = self.members.iter().filter(leads);
        leaders.max_by_key(|member| member.raft.term()).map(|member| member.raft.node().0)
    }

    fn act(&mut self, node: u64, act: impl FnOnce(&mut Raft, Micros, &mut Vec<Output>)) {
        self.act_with_timers(node, !self.has_manual_timers, act);
    }

    fn act_with_timers(
        &mut self,
        node: u64,
        may_fire: bool,
        act: impl FnOnce(&mut Raft, Micros, &mut Vec<Output>),
    ) {
        if self.member(node).is_down {
            return;
        }
        let mut out = Vec::new();
        let now = self.now;
        act(&mut self.member(node).raft, now, &mut out);
        let is_newly_elected = self.member(node).raft.wants_first_entry();
        if is_newly_elected {
            self.append(node);
        }
        if let Some(membership) = self.member(node).raft.wants_membership(now) {
            self.append_membership(node, &membership);
        }
        let raft = &mut self.member(node).raft;
        // A new leader announces itself at once, so its heartbeat timer must fire.
        let just_before = Micros(raft.next_deadline().0 - 1);
        let turn_at = if may_fire || is_newly_elected { now } else { now.min(just_before) };
        raft.on_turn(turn_at, &mut out);
        for output in out {
            self.take(node, output);
        }
        let member = self.member(node);
        member.raft.check_invariants();
        member.raft.trim_cache();
        self.check_log(node);
        self.check_safety();
    }

    fn take(&mut self, node: u64, output: Output) {
        match output {
            Output::Send { to, message } => {
                self.check_sent_state_is_durable(node, to, &message);
                self.network.push(Packet { from: NodeId(node), to, message });
            }
            Output::Persist(persist) => {
                let member = self.member(node);
                member.shadow.take(&persist);
                member.unsynced.push(persist);
            }
            Output::Fetch { follower, first } => {
                let count = self.read_back_records;
                let records = self.member(node).shadow.read(first, count);
                self.act_without_ending_turn(node, |raft, _, out| {
                    raft.on_fetched(follower, records, out)
                });
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                let chunk = self.member(node).snapshot_chunk(index, offset, len);
                self.act_without_ending_turn(node, |raft, now, out| {
                    raft.on_snapshot_read(follower, index, offset, chunk, now, out);
                });
            }
            // Snapshots are made only when the test calls `snapshot`.
            Output::WantSnapshot { .. } => {}
            // A snapshot is issued, and becomes durable, before the persist that depends on it.
            Output::Install(snapshot) => self.member(node).disk.snapshot = Some(*snapshot),
            Output::TransferEnded(error) => self.member(node).transfers_ended.push(error),
            Output::ReadsReady { tokens, index } => {
                for token in &tokens {
                    let floor = self.read_floors.get(token).copied().unwrap_or_default();
                    assert!(
                        index >= floor,
                        "read {token:?} at {index} misses what is up to {floor}"
                    );
                }
                let reads = tokens.into_iter().map(|token| (token.0, index));
                self.member(node).reads.extend(reads);
            }
            Output::ReadsFailed { tokens } => {
                self.member(node).reads_failed.extend(tokens.iter().map(|token| token.0));
            }
            Output::Truncated { .. } => {}
            Output::SnapshotTooLarge { .. } => unreachable!("snapshots are small here"),
            Output::Forgotten { acknowledged } => self.member(node).older_than = Some(acknowledged),
        }
    }

    /// Runs `act` on the member's Raft core and handles its outputs, without the end-of-turn processing.
    fn act_without_ending_turn(
        &mut self,
        node: u64,
        act: impl FnOnce(&mut Raft, Micros, &mut Vec<Output>),
    ) {
        let (mut out, now) = (Vec::new(), self.now);
        act(&mut self.member(node).raft, now, &mut out);
        for output in out {
            self.take(node, output);
        }
    }

    /// Checks that a vote, vote request or acknowledgement sent in the member's current term reports only state that is
    /// durable (Figure 2: "updated on stable storage before responding"). Messages from earlier terms are not checked,
    /// since their state may have been overwritten.
    fn check_sent_state_is_durable(&mut self, node: u64, to: NodeId, message: &Message) {
        let member = self.member(node);
        if message.term != member.raft.term() {
            return;
        }
        match &message.body {
            Body::VoteResponse { granted: true } => {
                let HardState { term, voted_for, .. } = member.disk.hard_state;
                assert_eq!((term, voted_for), (message.term, Some(to)), "a vote is durable");
            }
            Body::AppendResponse { outcome: AppendOutcome::Matched { match_index }, .. } => {
                let durable = member.disk.last_index();
                assert!(*match_index <= durable, "acknowledged {match_index}, durable {durable}");
            }
            Body::VoteRequest { last, .. } => {
                let durable = member.disk.last_index();
                assert!(last.index <= durable, "campaigns with {last:?}, durable {durable}");
            }
            Body::VoteResponse { granted: false }
            | Body::AppendResponse { outcome: AppendOutcome::Rejected { .. }, .. }
            | Body::AppendResponse { outcome: AppendOutcome::StaleTerm, .. }
            | Body::AppendResponse { outcome: AppendOutcome::Lost { .. }, .. }
            | Body::Append { .. }
            | Body::AppendResponse { outcome: AppendOutcome::WantsSnapshot { .. }, .. }
            | Body::PreVoteRequest { .. }
            | Body::PreVoteResponse { .. }
            | Body::Snapshot { .. }
            | Body::SnapshotResponse { .. }
            | Body::TimeoutNow
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::Removed { .. }
            | Body::RecordsRequest { .. }
            | Body::Records { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. } => {}
        }
    }

    fn append(&mut self, node: u64) {
        let (index, term, stamp) = self.next_entry(node);
        self.member(node).raft.append(raft_disk::sized_record(index, term, stamp, 0));
    }

    fn append_membership(&mut self, node: u64, membership: &Membership) {
        let (index, term, stamp) = self.next_entry(node);
        let record = raft_disk::membership_record(index, term, stamp, membership);
        self.member(node).raft.append(record);
    }

    /// The index, term and timestamp of a leader's next entry.
    fn next_entry(&mut self, node: u64) -> (u64, u64, Hlc) {
        let raft = &self.members[node as usize - 1].raft;
        let stamp = Hlc(self.proposals + 1).max(raft.last_stamp().next());
        self.proposals = stamp.0;
        (raft.next_index().0, raft.term().0, stamp)
    }

    /// Requests a membership change from the leader `node`.
    ///
    /// # Errors
    /// If the leader rejects the change.
    pub fn change(&mut self, node: u64, request: &ChangeRequest) -> Result<(), ChangeError> {
        let now = self.now;
        if let Planned::Append(membership) = self.member(node).raft.plan_change(request, now)? {
            self.append_membership(node, &membership);
        }
        self.turn(node);
        Ok(())
    }

    /// Requests a leadership transfer; returns the target, or `None` if no transfer is needed.
    ///
    /// # Errors
    /// If the leader rejects the transfer.
    pub fn transfer(&mut self, node: u64, to: Option<u64>) -> Result<Option<u64>, TransferError> {
        let mut begun = Ok(None);
        self.act_without_ending_turn(node, |raft, now, out| {
            begun = raft.transfer(to.map(NodeId), now, out)
        });
        self.turn(node);
        begun.map(|to| to.map(|node| node.0))
    }

    /// Starts a node that is not a founder and returns its id, the next unused one.
    pub fn join(&mut self) -> u64 {
        let node = self.members.len() as u64 + 1;
        self.members.push(Member::start(settings(node, 0, node), RaftDisk::default(), self.now));
        node
    }

    /// Makes a snapshot with `bytes` of state at the last committed, durable entry. It is durable at once, and the log
    /// is purged up to the previous snapshot.
    pub fn snapshot(&mut self, node: u64, bytes: usize) {
        let Member { raft, disk, shadow, .. } = self.member(node);
        let last = raft.commit_index().min(raft.durable_index());
        if raft.snapshot().map_or(0, |meta| meta.last.index.0) >= last.0 {
            return;
        }
        let stamp = shadow.read(last, 1).first().map_or(Hlc::ZERO, Record::hlc);
        // The state's bytes are equal on all members that snapshot at the same entry.
        let state = vec![last.0 as u8; bytes];
        let snapshot = raft.make_snapshot(last, stamp, state);
        disk.snapshot = Some(snapshot.clone());
        let first = raft.on_snapshot_saved(snapshot.meta);
        disk.purge(first);
        shadow.purge(first);
        self.turn(node);
    }

    /// Makes the member append an entry, if it is the leader.
    pub fn propose(&mut self, node: u64) {
        if self.member(node).raft.is_leader() && !self.member(node).raft.wants_first_entry() {
            self.append(node);
            self.act(node, |_, _, _| {});
        }
    }

    /// Starts a linearizable read on the member; it must see everything that is committed by now.
    pub fn read(&mut self, node: u64, token: u64) {
        let floor = LogIndex(self.committed.len() as u64);
        self.read_floors.insert(Token(token), floor);
        self.act(node, |raft, _, out| raft.read_here(Token(token), out));
    }

    /// Advances the shared clock to the member's next deadline and fires its timer.
    pub fn time_out(&mut self, node: u64) {
        if self.member(node).raft.next_deadline() == Micros::MAX {
            // A member that never campaigns has no timer.
            return;
        }
        self.now = self.now.max(self.member(node).raft.next_deadline());
        self.act_with_timers(node, true, |_, _, _| {});
    }

    /// Runs for `millis`: all timers fire, and messages are delivered among the `reachable` members.
    pub fn run_among(&mut self, reachable: &[u64], millis: u64) {
        let end = self.now + Micros::from_millis(millis);
        while self.now < end {
            self.now = self.now + Micros::from_millis(5);
            for node in 1..=self.members.len() as u64 {
                if self.member(node).raft.next_deadline() <= self.now {
                    self.time_out(node);
                }
            }
            self.settle_among(reachable);
        }
    }

    /// Runs one turn of the member's event loop.
    pub fn turn(&mut self, node: u64) {
        self.act(node, |_, _, _| {});
    }

    /// Delivers the in-flight message at index `packet`, or drops it if its recipient is down.
    pub fn deliver(&mut self, packet: usize) {
        let Packet { from, to, message } = self.network.remove(packet);
        if to.0 > self.members.len() as u64 {
            // The recipient's id is assigned, but its node has not started: drop the message.
            return;
        }
        self.act(to.0, |raft, now, out| raft.on_message(from, message, now, out));
    }

    /// Delivers a message built by the test, ahead of all messages in flight.
    pub fn say(&mut self, from: u64, to: u64, message: Message) {
        self.network.insert(0, Packet { from: NodeId(from), to: NodeId(to), message });
        self.deliver(0);
    }

    /// Duplicates the in-flight message at index `packet`.
    pub fn duplicate(&mut self, packet: usize) {
        let Packet { from, to, message } = &self.network[packet];
        let copy = Packet { from: *from, to: *to, message: message.clone() };
        self.network.push(copy);
    }

    /// Makes the oldest `count` unsynced writes durable, and reports them with a single completion.
    pub fn flush(&mut self, node: u64, count: usize) {
        let member = self.member(node);
        let count = count.min(member.unsynced.len());
        let done: Vec<Persist> = member.unsynced.drain(..count).collect();
        for persist in &done {
            member.disk.take(persist);
        }
        if let Some(last) = done.last() {
            let io = last.io;
            self.act(node, |raft, now, out| raft.on_persisted(io, now, out));
        }
    }

    /// Crashes and restarts the member; the first `kept` unsynced writes survive.
    pub fn crash(&mut self, node: u64, kept: usize) {
        self.kill(node, kept);
        self.restart(node);
    }

    /// Crashes the member; the first `kept` unsynced writes survive.
    pub fn kill(&mut self, node: u64, kept: usize) {
        let member = self.member(node);
        let kept = kept.min(member.unsynced.len());
        for persist in member.unsynced.drain(..).take(kept) {
            member.disk.take(&persist);
        }
        member.reads.clear();
        member.is_down = true;
    }

    /// Crashes the member, damages its entries from `first` on, and restarts it.
    pub fn rot(&mut self, node: u64, first: u64) {
        self.kill(node, usize::MAX);
        self.member(node).disk.rot(LogIndex(first));
        self.restart(node);
    }

    /// Restarts a killed member from its disk.
    pub fn restart(&mut self, node: u64) {
        self.restarts += 1;
        let (now, seed) = (self.now, self.restarts * 64 + node);
        let founders = if node <= self.founders { self.founders } else { 0 };
        let member = self.member(node);
        let recovered = member.disk.recovered();
        member.shadow = member.disk.clone();
        member.raft = Raft::new(settings(node, founders, seed), &recovered, now);
        member.is_down = false;
    }

    /// Delivers and flushes everything until the group is idle.
    pub fn settle(&mut self) {
        let everybody: Vec<u64> = (1..=self.members.len() as u64).collect();
        self.settle_among(&everybody);
    }

    /// Like [`Self::settle`], but drops all messages except those between `reachable` members.
    pub fn settle_among(&mut self, reachable: &[u64]) {
        for _ in 0..10_000 {
            let is_in = |id: NodeId| reachable.contains(&id.0);
            self.network.retain(|packet| is_in(packet.from) && is_in(packet.to));
            let mut is_quiet = self.network.is_empty();
            if !is_quiet {
                self.deliver(0);
            }
            for node in reachable {
                is_quiet &= self.member(*node).unsynced.is_empty();
                self.flush(*node, usize::MAX);
            }
            if is_quiet {
                return;
            }
        }
        panic!("the group does not come to rest");
    }

    /// Drops all messages in flight to or from `node`.
    pub fn drop_packets_of(&mut self, node: u64) {
        self.network.retain(|packet| packet.from.0 != node && packet.to.0 != node);
    }

    /// Drops all messages in flight between two members.
    pub fn drop_packets_between(&mut self, a: u64, b: u64) {
        let is_between = |from, to| (from, to) == (a, b) || (from, to) == (b, a);
        self.network.retain(|packet| !is_between(packet.from.0, packet.to.0));
    }

    /// The terms of the entries in the member's log, in order, without its compacted prefix.
    #[must_use]
    pub fn log(&self, node: u64) -> Vec<u64> {
        let raft = &self.members[node as usize - 1].raft;
        let term = |index| raft.term_at(LogIndex(index)).expect("within the log").0;
        (raft.base().index.next().0..=raft.last_index().0).map(term).collect()
    }

    /// Every member's role, in order.
    #[must_use]
    pub fn roles(&self) -> Vec<RoleName> {
        self.members.iter().map(|member| member.raft.role()).collect()
    }

    /// Every member's term, in order.
    #[must_use]
    pub fn terms(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.raft.term().0).collect()
    }

    /// Makes `node` campaign and win, with all members reachable.
    pub fn elect(&mut self, node: u64) {
        let everybody: Vec<u64> = (1..=self.members.len() as u64).collect();
        self.now = self.now + Micros::from_millis(150);
        self.elect_among(node, &everybody);
        self.settle();
    }

    /// Makes `node` campaign and win with the votes of `reachable` members, and stops as soon as it leads. A member
    /// that recently heard from a leader refuses to vote, so the test must advance time first.
    pub fn elect_among(&mut self, node: u64, reachable: &[u64]) {
        self.time_out(node);
        for _ in 0..1_000 {
            if self.member(node).raft.is_leader() {
                return;
            }
            let is_in = |id: NodeId| reachable.contains(&id.0);
            self.network.retain(|packet| is_in(packet.from) && is_in(packet.to));
            if !self.network.is_empty() {
                self.deliver(0);
            }
            for member in reachable {
                self.flush(*member, usize::MAX);
            }
        }
        panic!("member {node} is not elected among {reachable:?}: {:?}", self.roles());
    }

    /// Checks Raft's Log Matching and Leader Append-Only properties for the member that has just acted.
    fn check_log(&mut self, node: u64) {
        let raft = &self.members[node as usize - 1].raft;
        // If an entry has the same predecessor in every log, then by induction it has the same prefix.
        let mut previous = raft.base();
        for term in self.log(node).into_iter().map(Term) {
            let entry = LogPosition { term, index: previous.index.next() };
            let first_seen = *self.previous_terms.entry(entry).or_insert(previous.term);
            assert_eq!(previous.term, first_seen, "log matching: before {entry:?} on {node}");
            previous = entry;
        }
        // A leader's last entry is of its own term. If that entry is still in its log, so are all entries before it.
        if raft.is_leader()
            && let Some(end) = self.leader_ends.insert(raft.term(), raft.last_index())
            && end >= raft.base().index
        {
            assert_eq!(raft.term_at(end), Some(raft.term()), "leader append-only: entry {end}");
        }
    }

    /// Checks Raft's Election Safety, State Machine Safety and Leader Completeness properties.
    fn check_safety(&mut self) {
        for member in &self.members {
            let (node, term) = (member.raft.node(), member.raft.term());
            if !member.is_down && member.raft.is_leader() {
                let first = *self.leaders.entry(term).or_insert(node);
                assert_eq!(first, node, "election safety: two leaders in {term}");
            }
        }
        for member in &self.members {
            let raft = &member.raft;
            // Entries before the base are purged, and after an install the log may end below the commit index.
            let known = raft.base().index.0.max(1)..=raft.commit_index().min(raft.last_index()).0;
            for index in known {
                let term = raft.term_at(LogIndex(index)).expect("after the base, before the end");
                match self.committed.get(index as usize - 1) {
                    Some(committed) => {
                        assert_eq!(*committed, term, "state machine safety at {index}");
                    }
                    None => self.committed.push(term),
                }
            }
        }
        // Leader completeness: the leader of the highest term seen has every committed entry.
        let Some((term, node)) = self.leaders.last_key_value() else { return };
        let Member { raft: leader, is_down, .. } = &self.members[node.0 as usize - 1];
        if !is_down && leader.is_leader() && leader.term() == *term {
            let gone = leader.base().index.0 as usize;
            for (at, committed) in self.committed.iter().enumerate().skip(gone) {
                let found = leader.term_at(LogIndex(at as u64 + 1));
                assert_eq!(found, Some(*committed), "leader completeness");
            }
        }
    }
}
