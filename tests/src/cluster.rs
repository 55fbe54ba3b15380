//! A few replicas on simulated disks, whose messages the test delivers, drops and duplicates, and a client that retries
//! until it gets an answer.
//!
//! Every disk job and every message takes one time step. Segments, snapshots and the cache are so small that a few
//! dozen messages exercise them all. Next: `group` for Raft without disks, `lone` for a single node.

use bytes::Bytes;
use engine::access::Who;
use engine::api::{Ask, AskError, Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::{Config, Status};
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, LogIndex, MessageId, NodeId, Sequence, SessionId, Term};
use engine::limits::Limits;
use engine::queue::{Command, Message, Query, Queues, ReceiveMode, Reply};
use engine::raft::{Body, Change, ChangeRequest, Membership, Message as PeerMessage, Raft, Step};
use engine::record::{ChecksumSeed, RECORD_HEADER_BYTES, Record, RecordBuilder};
use engine::replica::{Effect, Event, Input, Replica};
use engine::storage::disk::{FileName, Job};
use engine::storage::{Identity, Store};
use engine::time::{Micros, Now};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sim::disk::{CrashMode, SimDisk};
use std::collections::BTreeSet;

/// The cluster id of all members.
pub const CLUSTER: ClusterId = ClusterId([1; 16]);
/// The group id of all members.
pub const GROUP: GroupId = GroupId(0);
const STEP: Micros = Micros::from_millis(5);

/// Limits so small that a few dozen messages trigger snapshots and bodies are read from disk.
#[must_use]
pub fn small_limits() -> Limits {
    Limits {
        segment_bytes_max: 4_096,
        snapshot_log_bytes: 2_000,
        snapshot_chunk_bytes_max: 500,
        log_cache_bytes_max: 500,
        ..Limits::default()
    }
}

/// A command that takes a message.
#[must_use]
pub fn take() -> Command {
    Command::Receive { queue: "q".into(), max: 1, mode: ReceiveMode::Take }
}

/// A replica, its disk, and the events that it reported.
#[derive(Debug)]
pub struct Member {
    /// The replica under test.
    pub replica: Replica<Queues>,
    /// The replica's simulated disk.
    pub disk: SimDisk,
    jobs: Vec<Job>,
    /// Entries reported as lost: no member has them.
    pub lost: BTreeSet<LogIndex>,
    /// Each report of damage: the index, and whether it names a snapshot rather than an entry.
    pub damaged: Vec<(LogIndex, bool)>,
    /// The number of entries in each completed repair.
    pub repaired: Vec<u64>,
    /// How many snapshots were installed from a leader.
    pub installs: usize,
    /// The fatal error that stopped the replica, if any.
    pub failure: Option<String>,
}

/// Replicas, the network between them, and a client.
pub struct Cluster {
    members: Vec<Member>,
    /// The limits with which members start or restart.
    pub limits: Limits,
    founders: Vec<(NodeId, String)>,
    network: Vec<(NodeId, NodeId, PeerMessage)>,
    /// The current monotonic time.
    pub now: Micros,
    rng: Xoshiro256PlusPlus,
    /// Isolated members: all messages to and from them are dropped.
    pub cut_off: BTreeSet<u64>,
    /// How many of ten messages are dropped; the rest are duplicated at the same rate.
    pub trouble: u32,
    /// Selects messages that are always dropped.
    pub is_dropped: fn(&Body) -> bool,
    session: SessionId,
    sequence: u64,
    /// Responses that the test has not consumed yet.
    pub answers: Vec<(Token, Response<Reply>)>,
    /// How many records were delivered for repair, outside log replication.
    pub pulled: usize,
}

fn at(monotonic: Micros) -> Now {
    Now { monotonic, wall: Micros::from_secs(1_000) + monotonic, wall_error: Micros::ZERO }
}

fn id(number: u64) -> MessageId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_le_bytes());
    MessageId(id)
}

/// The body of message `number`, which contains the number as a searchable mark.
#[must_use]
pub fn body(number: u64) -> Vec<u8> {
    let mut body = mark(number);
    body.resize(150, b'.');
    body
}

fn mark(number: u64) -> Vec<u8> {
    format!("<{number:05}>").into_bytes()
}

impl Cluster {
    /// Three members that have a leader, and an open session.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::of(seed, 3, small_limits())
    }

    /// A cluster of `members` nodes with these limits, a leader and an open session.
    ///
    /// # Panics
    /// If no session can be opened.
    #[must_use]
    pub fn of(seed: u64, members: u64, limits: Limits) -> Self {
        let founders = (1..=members).map(|it| (NodeId(it), format!("node{it}:7000"))).collect();
        let mut cluster = Self {
            members: Vec::new(),
            limits,
            founders,
            network: Vec::new(),
            now: Micros::ZERO,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            cut_off: BTreeSet::new(),
            trouble: 0,
            is_dropped: |_| false,
            session: SessionId::ZERO,
            sequence: 1,
            answers: Vec::new(),
            pulled: 0,
        };
        for node in 1..=members {
            let founders = cluster.founders.clone();
            cluster.begin(Identity::founder(CLUSTER, GROUP, NodeId(node), founders));
        }
        let Response::SessionOpened(session) = cluster.call(&BlockBuilder::open_session()) else {
            panic!("a session")
        };
        cluster.session = session;
        cluster
    }

    fn begin(&mut self, identity: Identity) {
        let mut disk = SimDisk::new();
        Store::format(&mut disk, &identity).expect("the disk is empty");
        let replica = self.open(identity.node.0, &mut disk);
        self.members.push(Member {
            replica,
            disk,
            jobs: Vec::new(),
            lost: BTreeSet::new(),
            damaged: Vec::new(),
            repaired: Vec::new(),
            installs: 0,
            failure: None,
        });
    }

    fn open(&mut self, node: u64, disk: &mut SimDisk) -> Replica<Queues> {
        let is_founder = node <= self.founders.len() as u64;
        let founders = if is_founder { self.founders.clone() } else { Vec::new() };
        let config = Config {
            cluster: CLUSTER,
            group: GROUP,
            node: NodeId(node),
            founding: Membership::founding(founders),
            priority: 0,
            lease_drift_ppm: None,
            election_timeout: Micros::from_millis(150),
            heartbeat_interval: Micros::from_millis(30),
            limits: self.limits.clone(),
            seed: self.rng.random(),
        };
        let queues = Queues::new(&self.limits);
        Replica::open(config, queues, at(self.now), disk).expect("it can be opened")
    }

    /// Adds a new node as a learner and returns its id.
    ///
    /// # Panics
    /// If the leader rejects the change.
    pub fn join(&mut self) -> u64 {
        let node = self.members.len() as u64 + 1;
        let address = format!("node{node}:7000");
        let steps = vec![Step::Add { address: address.clone(), claim: None, is_joining: false }];
        let change = ChangeRequest::Change(Change { steps, ..Change::default() });
        let changed = self.ask_leader(&Request::Change(change));
        assert!(matches!(changed, Response::Changed { .. }), "{changed:?}");
        let (cluster, group, members) = (CLUSTER, GROUP, Vec::new());
        self.begin(Identity { cluster, group, node: NodeId(node), address, members });
        node
    }

    /// Announces to all members that `node` speaks `level`.
    pub fn speak(&mut self, node: u64, level: u16) {
        self.members.iter_mut().for_each(|member| member.replica.note_level(NodeId(node), level));
    }

    /// Each member's agreed level, as of its applied index.
    #[must_use]
    pub fn levels(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.replica.agreement().level).collect()
    }

    /// Submits `ask` to the leader and waits for the response.
    ///
    /// # Errors
    /// If the leader rejects the request.
    ///
    /// # Panics
    /// If there is no answer.
    pub fn agree(&mut self, ask: &Ask) -> Result<Response<Reply>, AskError> {
        self.run_until("a leader", |cluster| cluster.leader().is_some());
        let leader = self.leader().expect("just seen");
        self.answers.clear();
        self.begin_to_agree(leader, ask)?;
        self.run_until("an answer", |cluster| !cluster.answers.is_empty());
        Ok(self.answers.pop().expect("just seen").1)
    }

    /// Like [`Self::agree`], but does not wait: the response will appear in `answers`.
    ///
    /// # Errors
    /// If the leader rejects the request.
    pub fn begin_to_agree(&mut self, leader: u64, ask: &Ask) -> Result<(), AskError> {
        let (token, now) = (Token(self.now.0), at(self.now));
        self.member(leader).replica.ask(now, token, ask)
    }

    fn nodes(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.members.len() as u64
    }

    /// A member, by its number.
    pub fn member(&mut self, node: u64) -> &mut Member {
        &mut self.members[node as usize - 1]
    }

    /// All members.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The status that member `node` reports.
    #[must_use]
    pub fn status(&self, node: u64) -> Status {
        self.members[node as usize - 1].replica.status()
    }

    /// The leader with the highest term among the members that are not cut off.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leads = |node: &u64| !self.cut_off.contains(node) && self.raft(*node).is_leader();
        self.nodes().filter(leads).max_by_key(|node| self.raft(*node).term())
    }

    fn raft(&self, node: u64) -> &Raft {
        self.members[node as usize - 1].replica.raft()
    }

    /// Hands a member an input.
    pub fn step(&mut self, node: u64, input: Input) {
        let now = at(self.now);
        let member = self.member(node);
        let mut effects = Vec::new();
        member.replica.step(now, input, &mut effects);
        self.perform(node, effects);
    }

    /// Submits a request to a member on behalf of `who`.
    pub fn request_of(&mut self, node: u64, who: Who, request: Request) {
        let now = at(self.now);
        let asked = (Token(self.now.0), request);
        let mut effects = Vec::new();
        self.member(node).replica.request_of(now, who, asked, &mut effects);
        self.perform(node, effects);
    }

    fn perform(&mut self, node: u64, effects: Vec<Effect<Reply>>) {
        self.member(node).replica.check_invariants();
        for effect in effects {
            let member = self.member(node);
            match effect {
                Effect::Disk(job) => member.jobs.push(job),
                Effect::Send { to, message } => self.network.push((NodeId(node), to, message)),
                Effect::Respond { token, response } => self.answers.push((token, response)),
                Effect::Event(Event::Lost { index }) => _ = member.lost.insert(index),
                Effect::Event(Event::Damaged { index, is_snapshot }) => {
                    member.damaged.push((index, is_snapshot));
                }
                Effect::Event(Event::Repaired { entries }) => member.repaired.push(entries),
                Effect::Event(Event::Installed { .. }) => member.installs += 1,
                Effect::Event(Event::Fatal { reason }) => member.failure = Some(reason),
                Effect::Event(_) => {}
            }
        }
    }

    /// Advances one time step: each disk completes one job, and messages in flight are delivered or dropped.
    pub fn pass(&mut self) {
        self.now = self.now + STEP;
        for node in self.nodes() {
            if !self.member(node).jobs.is_empty() {
                let member = self.member(node);
                let done = member.jobs.remove(0).perform(&mut member.disk);
                self.step(node, Input::Disk(done));
            }
            self.step(node, Input::Turn);
        }
        for (from, to, message) in std::mem::take(&mut self.network) {
            let is_cut_off = [from, to].iter().any(|node| self.cut_off.contains(&node.0));
            let is_lost = (self.is_dropped)(&message.body)
                || !self.nodes().contains(&to.0)
                || self.rng.random_range(0..10) < self.trouble;
            if is_cut_off || is_lost {
                continue;
            }
            if let Body::Records { records, .. } = &message.body {
                self.pulled += records.len();
            }
            if self.rng.random_range(0..10) < self.trouble {
                self.step(to.0, Input::Peer { from, message: message.clone() });
            }
            self.step(to.0, Input::Peer { from, message });
        }
    }

    /// Lets time pass.
    pub fn wait(&mut self, span: Micros) {
        let until = self.now + span;
        while self.now < until {
            self.pass();
        }
    }

    /// Advances time until `is_done` holds.
    ///
    /// # Panics
    /// If it does not within 100 s, or if a member fails.
    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..20_000 {
            if is_done(self) {
                return;
            }
            let failure = self.members.iter().find_map(|member| member.failure.as_ref());
            assert_eq!(failure, None, "{what}");
            self.pass();
        }
        let brief = |node| {
            let Status { role, term, commit_index, applied_index, missing, lost, .. } =
                self.status(node);
            let indices = format!("term {term} commit {commit_index} applied {applied_index}");
            format!("node {node}: {role:?} {indices} missing {missing} lost {lost}")
        };
        panic!("{what}: {:#?}", self.nodes().map(brief).collect::<Vec<String>>());
    }

    /// A member's answer to a request; none if it takes more than 10 s.
    pub fn ask(&mut self, node: u64, request: Request) -> Option<Response<Reply>> {
        let token = Token(self.now.0);
        self.answers.clear();
        self.step(node, Input::Client { token, request });
        for _ in 0..2_000 {
            if !self.answers.is_empty() {
                break;
            }
            self.pass();
        }
        Some(self.answers.pop()?.1)
    }

    /// Sends a request to the leader, and retries until the response is final.
    fn ask_leader(&mut self, request: &Request) -> Response<Reply> {
        for _ in 1..1_000 {
            self.run_until("a leader", |cluster| cluster.leader().is_some());
            let leader = self.leader().expect("just seen");
            match self.ask(leader, request.clone()) {
                None
                | Some(
                    Response::Rejected(_)
                    | Response::Unknown { .. }
                    | Response::BodyMissing { is_lost: false, .. },
                ) => self.pass(),
                Some(response) => return response,
            }
        }
        panic!("no answer")
    }

    fn call(&mut self, block: &[u8]) -> Response<Reply> {
        self.ask_leader(&Request::Propose(Bytes::copy_from_slice(block)))
    }

    /// Builds a block of one command with the session's next sequence number.
    pub fn block(&mut self, command: &Command) -> Bytes {
        let sequence = Sequence(self.sequence);
        self.sequence += 1;
        let mut block = BlockBuilder::commands(self.session, sequence, sequence);
        block.push_with(|out| command.encode_into(out));
        block.finish().into()
    }

    /// Makes the next command reuse the last sequence number, as after a rejected command.
    pub fn forget_command(&mut self) {
        self.sequence -= 1;
    }

    /// The leader's answer to a command.
    pub fn command(&mut self, command: &Command) -> Response<Reply> {
        let block = self.block(command);
        self.call(&block)
    }

    /// Sends messages of these numbers, each answered before the next.
    ///
    /// # Panics
    /// If one is refused.
    pub fn send(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.send_together([number]);
        }
    }

    /// Sends messages of these numbers with one command, so that one entry has them all.
    ///
    /// # Panics
    /// If they are refused.
    pub fn send_together(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let message = |number| Message {
            id: id(number),
            from: String::new(),
            to: "q".into(),
            sent_at: Hlc::ZERO,
            headers: Vec::new(),
            body: body(number),
        };
        let messages = numbers.into_iter().map(message).collect();
        let sent = self.command(&Command::Send { messages });
        assert!(matches!(sent, Response::Applied { .. }), "{sent:?}");
    }

    /// Deletes messages, all with one command.
    ///
    /// # Panics
    /// If that is refused.
    pub fn delete(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let ids = numbers.into_iter().map(id).collect();
        let deleted = self.command(&Command::Delete { queue: "q".into(), ids });
        assert!(matches!(deleted, Response::Applied { .. }), "{deleted:?}");
    }

    /// Takes a message.
    pub fn take(&mut self) -> Response<Reply> {
        self.command(&take())
    }

    /// Takes one message per number and checks that it has that number's body.
    ///
    /// # Panics
    /// If a message or its body differs.
    pub fn take_all(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let response = self.take();
            let Response::Applied { bodies, .. } = &response else { panic!("{response:?}") };
            let [found] = bodies.as_slice() else { panic!("{number}: {response:?}") };
            let body = body(number);
            assert!(found.windows(body.len()).any(|part| part == body), "{number}: {found:?}");
        }
    }

    /// The numbers of the messages that a stale read on `node` returns, in order.
    ///
    /// # Panics
    /// If it does not answer with all bodies.
    pub fn browse(&mut self, node: u64) -> Vec<u64> {
        let query = Query::Browse { queue: "q".into(), after: None, max: 1_000 };
        let answer = self.ask(node, Request::QueryStale(query.encode().into()));
        let Some(Response::Stale { bodies, .. }) = &answer else { panic!("{answer:?}") };
        let is_mark = |part: &&[u8]| part[0] == b'<' && part[6] == b'>';
        let number = |found: &Bytes| {
            let mark = found.windows(7).rfind(is_mark).expect("every body has a mark");
            String::from_utf8_lossy(&mark[1..6]).parse().expect("a number")
        };
        bodies.iter().map(number).collect()
    }

    /// Simulates a power failure on a member and restarts it.
    pub fn crash(&mut self, node: u64) {
        self.member(node).jobs.clear();
        let mut disk = self.member(node).disk.clone();
        disk.crash(CrashMode::Random, &mut self.rng);
        let replica = self.open(node, &mut disk);
        let member = self.member(node);
        (member.disk, member.replica, member.failure) = (disk, replica, None);
        self.network.retain(|(from, ..)| from.0 != node);
    }

    /// File and offset of every copy of a message's body on a member's disk.
    fn places(&mut self, node: u64, number: u64) -> Vec<(FileName, u64)> {
        let (disk, mark) = (&self.member(node).disk, mark(number));
        let mut places = Vec::new();
        for file in (0..400).map(FileName::Segment) {
            let bytes = disk.contents(file).unwrap_or_default();
            let found = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&mark));
            places.extend(found.map(|at| (file, at as u64)));
        }
        places
    }

    /// Damages every copy of a message's body on a member's disk; returns the number of copies.
    pub fn rot(&mut self, node: u64, number: u64) -> usize {
        let places = self.places(node, number);
        for (file, at) in &places {
            self.member(node).disk.overwrite_at_rest(*file, *at, b"#");
        }
        places.len()
    }

    /// Like [`Self::rot`], but reads of the copies fail with a disk error.
    pub fn make_unreadable(&mut self, node: u64, number: u64) -> usize {
        let places = self.places(node, number);
        for (file, at) in &places {
            assert!(self.member(node).disk.make_unreadable(*file, *at, 1));
        }
        places.len()
    }

    /// Replaces every copy of a message's record on a member's disk with a valid record of an earlier term, as if the
    /// disk had dropped an overwrite. Returns the number of copies.
    ///
    /// # Panics
    /// If a copy is damaged.
    pub fn lose_overwrite(&mut self, node: u64, number: u64) -> usize {
        let seed = ChecksumSeed::of(CLUSTER, GROUP);
        let places = self.places(node, number);
        for (file, at) in &places {
            let disk = &mut self.member(node).disk;
            let mut bytes = Bytes::from(disk.contents(*file).expect("it has a mark"));
            let at = usize::try_from(*at).expect("a short file");
            let is_record = |start: &usize| Record::verify(seed, &bytes[*start..]).is_ok();
            let start = (0..at).rev().find(is_record).expect("the mark is in a record");
            let record = Record::take(seed, &mut bytes.split_off(start)).expect("just seen");
            let mut older = RecordBuilder::default();
            older.payload_mut().extend(record.payload());
            let mark_at = at - start - RECORD_HEADER_BYTES;
            older.payload_mut()[mark_at + 1..mark_at + 6].fill(b'9');
            let term = Term(record.term().0 - 1);
            let (index, stamp, kind) = (record.index(), record.hlc(), record.kind());
            let older = older.seal(seed, GROUP, index, term, stamp, kind);
            disk.overwrite_at_rest(*file, start as u64, older.bytes());
        }
        places.len()
    }

    /// A cluster in which member 3 has missed almost all of 60 messages, and the others have purged most of those
    /// entries from their logs.
    #[must_use]
    pub fn with_laggard(seed: u64) -> Self {
        let mut cluster = Self::new(seed);
        if cluster.leader() == Some(3) {
            cluster.hand_over(1);
        }
        cluster.send(1..=3);
        cluster.cut_off.insert(3);
        cluster.send(4..=60);
        let behind = cluster.status(3).last_index;
        cluster.run_until("the log is purged", |cluster| {
            let leader = cluster.leader().expect("two of three");
            cluster.status(leader).first_index.0 > behind.0 + 20
        });
        cluster.cut_off.clear();
        cluster
    }

    /// Requests leadership transfers until `to` leads.
    pub fn hand_over(&mut self, to: u64) {
        for token in (10_000..10_200).map(Token) {
            self.run_until("a leader", |cluster| cluster.leader().is_some());
            let leader = self.leader().expect("just seen");
            if leader == to {
                return;
            }
            let request = Request::Transfer { to: Some(NodeId(to)) };
            self.step(leader, Input::Client { token, request });
            (0..100).for_each(|_| self.pass());
        }
        panic!("node {to} does not get to lead");
    }

    /// Whether a member has applied up to the leader's commit index, with no missing or lost entries.
    #[must_use]
    pub fn is_complete(&self, node: u64) -> bool {
        let status = self.status(node);
        let leader = self.leader().map(|leader| self.status(leader).commit_index);
        status.missing == 0 && status.lost == 0 && Some(status.applied_index) == leader
    }
}
