//! A few replicas on simulated disks, whose messages the test delivers, drops and duplicates, and a client that retries
//! until it gets an answer.
//!
//! Every disk job and every message takes one time step. Segments, snapshots and the cache are so small that a few
//! dozen messages exercise them all. Next: `group` for Raft without disks, `sole_voter` for a single node.

use crate::commands::{applied, delete, take};
use bytes::Bytes;
use engine::access::Who;
use engine::api::{Ask, AskError, Request, Response, Token};
use engine::engine::{Config, Status};
use engine::host::{self, CLUSTER, GROUP, Host, Session};
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{Body, Change, ChangeRequest, Step};
use engine::record::{ChecksumSeed, RECORD_HEADER_BYTES, Record, RecordBuilder};
use engine::replica::driver::Input;
use engine::replica::{Event, Replica};
use engine::storage::Identity;
use engine::storage::disk::FileName;
use engine::time::Micros;
use queues::{Command, Query, Queues, Reply, fixtures};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sim::disk::{CrashMode, SimDisk};
use std::collections::BTreeSet;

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

/// A summary of a member's events.
#[derive(Default, Debug)]
pub struct Reports {
    /// Entries reported as lost: no member has them.
    pub lost: BTreeSet<LogIndex>,
    /// Each report of damage: the index, and whether it names a snapshot rather than an entry.
    pub damaged: Vec<(LogIndex, bool)>,
    /// The number of entries in each completed repair.
    pub repaired: Vec<u64>,
    /// How many snapshots were installed from a leader.
    pub installs: usize,
}

/// A test cluster: replicas, the simulated network between them, and a client.
pub struct Cluster {
    /// The members, their messages in flight, and the responses that the test has not taken yet.
    pub nodes: host::Cluster<Queues, SimDisk>,
    /// The limits with which members start or restart.
    pub limits: Limits,
    founders: u64,
    rng: Xoshiro256PlusPlus,
    /// The probability, in tenths, that a message is dropped; other messages are duplicated with the same probability.
    pub trouble: u32,
    /// Selects messages that are always dropped.
    pub is_dropped: fn(&Body) -> bool,
    /// The client session that [`Self::command`] uses.
    pub session: Session,
    /// How many records were delivered for repair, outside log replication.
    pub pulled: usize,
}

/// The body of message `number`, which contains the number as a marker that can be found on disk.
fn body(number: u64) -> Vec<u8> {
    let mut body = body_marker(number);
    body.resize(150, b'.');
    body
}

fn body_marker(number: u64) -> Vec<u8> {
    format!("<{number:05}>").into_bytes()
}

impl Cluster {
    /// A three-node cluster with an elected leader and an open client session.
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
        let mut cluster = Self {
            nodes: host::Cluster::new([]),
            limits,
            founders: members,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            trouble: 0,
            is_dropped: |_| false,
            session: Session::default(),
            pulled: 0,
        };
        (1..=members).for_each(|node| cluster.start(node));
        cluster.session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
        cluster
    }

    fn identity(&self, node: u64) -> Identity {
        if node <= self.founders {
            return host::founder(node, self.founders);
        }
        Identity { members: Vec::new(), ..host::founder(node, node) }
    }

    fn config(&mut self, node: u64) -> Config {
        Config { seed: self.rng.random(), ..host::config(&self.identity(node), &self.limits) }
    }

    fn start(&mut self, node: u64) {
        let disk = host::formatted(SimDisk::new(), &self.identity(node));
        let now = host::clocks(self.nodes.elapsed());
        let host = Host::open(self.config(node), Queues::new(&self.limits), now, disk);
        self.nodes.hosts.insert(NodeId(node), host.expect("the disk was just formatted"));
    }

    /// Adds a new node as a learner and returns its id.
    ///
    /// # Panics
    /// If the leader rejects the change.
    pub fn join(&mut self) -> u64 {
        let node = self.nodes.hosts.len() as u64 + 1;
        let address = self.identity(node).address;
        let steps = vec![Step::Add { address, claim: None, is_joining: false }];
        let change = ChangeRequest::Change(Change { steps, ..Change::default() });
        let changed = self.ask_leader(&Request::Change(change));
        assert!(matches!(changed, Response::Changed { .. }), "{changed:?}");
        self.start(node);
        node
    }

    /// Tells all members that `node` supports the feature level `level`.
    pub fn speak(&mut self, node: u64, level: u16) {
        self.nodes.hosts.values_mut().for_each(|host| host.replica.note_level(NodeId(node), level));
    }

    /// Announces that the three initial members support the feature level `level`, and waits until they have agreed on
    /// it.
    pub fn raise_level(&mut self, level: u16) {
        (1..=3).for_each(|node| self.speak(node, level));
        self.run_until("they agree", |cluster| cluster.levels() == [level; 3]);
    }

    /// Each member's agreed feature level, as of its applied index.
    #[must_use]
    pub fn levels(&self) -> Vec<u16> {
        self.nodes.replicas().map(|replica| replica.agreement().level).collect()
    }

    /// Submits the admin request `ask` to the leader and waits for the response.
    ///
    /// # Errors
    /// If the leader rejects the request.
    ///
    /// # Panics
    /// If there is no answer.
    pub fn agree(&mut self, ask: &Ask) -> Result<Response<Reply>, AskError> {
        let leader = self.elect();
        self.nodes.responses.clear();
        self.begin_to_agree(leader, ask)?;
        self.run_until("an answer", |cluster| !cluster.nodes.responses.is_empty());
        Ok(self.nodes.responses.pop().expect("just seen").1)
    }

    /// Like [`Self::agree`], but does not wait: the response will appear in `nodes.responses`.
    ///
    /// # Errors
    /// If the leader rejects the request.
    pub fn begin_to_agree(&mut self, leader: u64, ask: &Ask) -> Result<(), AskError> {
        let host = self.member(leader);
        host.replica.ask(host.now, Token(host.now.monotonic.0), ask)
    }

    /// A member, by its number.
    pub fn member(&mut self, node: u64) -> &mut Host<Queues, SimDisk> {
        self.nodes.host(NodeId(node))
    }

    /// The status that member `node` reports.
    #[must_use]
    pub fn status(&self, node: u64) -> Status {
        self.nodes.hosts[&NodeId(node)].replica.status()
    }

    /// The leader with the highest term among the members that are not cut off.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.nodes.leader().map(|leader| leader.0)
    }

    /// Waits until there is a leader, and returns it.
    pub fn elect(&mut self) -> u64 {
        self.run_until("a leader", |cluster| cluster.leader().is_some());
        self.leader().expect("just seen")
    }

    /// Drops all messages to and from `node` from now on.
    pub fn cut_off(&mut self, node: u64) {
        self.nodes.cut_off.insert(NodeId(node));
    }

    /// A summary of the events that a member has reported, across all its restarts.
    #[must_use]
    pub fn reports(&self, node: u64) -> Reports {
        let mut reports = Reports::default();
        for event in &self.nodes.hosts[&NodeId(node)].events {
            match *event {
                Event::Lost { index } => _ = reports.lost.insert(index),
                Event::Damaged { index, is_snapshot } => reports.damaged.push((index, is_snapshot)),
                Event::Repaired { entries } => reports.repaired.push(entries),
                Event::Installed { .. } => reports.installs += 1,
                _ => {}
            }
        }
        reports
    }

    /// Feeds one input to a member's replica.
    pub fn step(&mut self, node: u64, input: Input) {
        self.nodes.with(NodeId(node), |host| host.step(input));
    }

    /// Submits a request to a member on behalf of `who`.
    pub fn request_of(&mut self, node: u64, who: Who, request: Request) {
        let asked = (Token(self.nodes.elapsed().0), request);
        self.nodes.with(NodeId(node), |host| {
            host.act(|replica, now, effects| replica.request_of(now, who, asked, effects));
        });
    }

    /// Advances one time step: each disk completes one job, and messages in flight are delivered or dropped.
    pub fn pass(&mut self) {
        self.nodes.advance(STEP);
        for node in 1..=self.nodes.hosts.len() as u64 {
            if !self.member(node).jobs.is_empty() {
                self.member(node).complete(0);
            }
            self.step(node, Input::Turn);
        }
        for packet in std::mem::take(&mut self.nodes.network) {
            let body = &packet.message.body;
            let is_dropped = (self.is_dropped)(body) || self.rng.random_range(0..10) < self.trouble;
            if is_dropped || !self.nodes.is_linked(packet.from, packet.to) {
                continue;
            }
            if let Body::Records { records, .. } = body {
                self.pulled += records.len();
            }
            if self.rng.random_range(0..10) < self.trouble {
                self.nodes.deliver(packet.clone());
            }
            self.nodes.deliver(packet);
        }
    }

    /// Runs the cluster for `span` of simulated time.
    pub fn wait(&mut self, span: Micros) {
        (0..span.0.div_ceil(STEP.0)).for_each(|_| self.pass());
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
            assert_eq!(self.nodes.replicas().find_map(Replica::failure), None, "{what}");
            self.pass();
        }
        panic!("{what}: {:#?}", Vec::from_iter(self.nodes.replicas().map(Replica::status)));
    }

    /// A member's answer to a request; none if it takes more than 10 s.
    pub fn ask(&mut self, node: u64, request: Request) -> Option<Response<Reply>> {
        let token = Token(self.nodes.elapsed().0);
        self.nodes.responses.clear();
        self.step(node, Input::Request { token, who: None, request });
        for _ in 0..2_000 {
            if !self.nodes.responses.is_empty() {
                break;
            }
            self.pass();
        }
        Some(self.nodes.responses.pop()?.1)
    }

    /// Sends a request to the leader, and retries until the response is final.
    fn ask_leader(&mut self, request: &Request) -> Response<Reply> {
        for _ in 1..1_000 {
            let leader = self.elect();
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

    /// A request for one command, with the session's next sequence number.
    pub fn request(&mut self, command: &Command) -> Request {
        self.session.request(&fixtures::encode(command))
    }

    /// The leader's answer to a command.
    pub fn command(&mut self, command: &Command) -> Response<Reply> {
        let request = self.request(command);
        self.ask_leader(&request)
    }

    /// Sends one message per number, waiting for each response before the next send.
    ///
    /// # Panics
    /// If one is refused.
    pub fn send(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.send_together([number]);
        }
    }

    /// Sends one message per number in a single command, so that all are in one log entry.
    ///
    /// # Panics
    /// If they are refused.
    pub fn send_together(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let messages =
            numbers.into_iter().map(|number| fixtures::message("q", number, body(number)));
        applied(self.command(&Command::Send { messages: messages.collect() }));
    }

    /// Deletes messages, all with one command.
    ///
    /// # Panics
    /// If that is refused.
    pub fn delete(&mut self, numbers: impl IntoIterator<Item = u64>) {
        applied(self.command(&delete("q", numbers)));
    }

    /// Receives one message and removes it from the queue.
    pub fn take(&mut self) -> Response<Reply> {
        self.command(&take("q", 1))
    }

    /// Takes one message per number and checks that it has that number's body.
    ///
    /// # Panics
    /// If a message or its body differs.
    pub fn take_all(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            assert_eq!(applied(self.take()).1, [fixtures::message("q", number, body(number))]);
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
        self.nodes.host(NodeId(node)).disk.crash(CrashMode::Random, &mut self.rng);
        let (config, machine) = (self.config(node), Queues::new(&self.limits));
        self.member(node).restart(config, machine).expect("a crash leaves a usable log");
        self.nodes.network.retain(|packet| packet.from.0 != node);
    }

    /// File and offset of every copy of a message's body on a member's disk.
    fn body_locations(&mut self, node: u64, number: u64) -> Vec<(FileName, u64)> {
        let (disk, mark) = (&self.member(node).disk, body_marker(number));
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
        let places = self.body_locations(node, number);
        for (file, at) in &places {
            self.member(node).disk.overwrite_at_rest(*file, *at, b"#");
        }
        places.len()
    }

    /// Like [`Self::rot`], but reads of the copies fail with a disk error.
    pub fn make_unreadable(&mut self, node: u64, number: u64) -> usize {
        let places = self.body_locations(node, number);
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
        let places = self.body_locations(node, number);
        for (file, at) in &places {
            let disk = &mut self.member(node).disk;
            let mut bytes = Bytes::from(disk.contents(*file).expect("it has a mark"));
            let at = usize::try_from(*at).expect("a short file");
            let is_record = |start: &usize| Record::verify(seed, &bytes[*start..]).is_ok();
            let start = (0..at).rev().find(is_record).expect("the mark is in a record");
            let record = Record::take(seed, &mut bytes.split_off(start)).expect("just seen");
            let mut older = RecordBuilder::default().paged(record.is_paged());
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
        cluster.cut_off(3);
        cluster.send(4..=60);
        let behind = cluster.status(3).last_index;
        cluster.run_until("the log is purged", |cluster| {
            let leader = cluster.leader().expect("two of three");
            cluster.status(leader).first_index.0 > behind.0 + 20
        });
        cluster.nodes.cut_off.clear();
        cluster
    }

    /// Requests leadership transfers until `to` leads.
    pub fn hand_over(&mut self, to: u64) {
        for token in (10_000..10_200).map(Token) {
            let leader = self.elect();
            if leader == to {
                return;
            }
            let request = Request::Transfer { to: Some(NodeId(to)) };
            self.step(leader, Input::Request { token, who: None, request });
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
