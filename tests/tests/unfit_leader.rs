//! A leader that is not fit: its followers are a quorum, so its clients need not notice, and soon one of
//! them leads.

use bytes::Bytes;
use engine::api::{Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::{Config, Effect, Engine, Fetch, Input};
use engine::ids::{ClusterId, GroupId, LogIndex, NodeId};
use engine::limits::Limits;
use engine::queue::{Queues, Reply};
use engine::raft::Membership;
use engine::record::Record;
use engine::storage::Recovered;
use engine::time::{Micros, Now};
use std::collections::{BTreeMap, VecDeque};

const ELECTION_TIMEOUT: Micros = Micros::from_millis(150);
const HEARTBEAT_INTERVAL: Micros = Micros::from_millis(30);
const STEP: Micros = Micros::from_millis(1);

struct Group {
    engines: Vec<Engine<Queues>>,
    inputs: VecDeque<(usize, Input)>,
    /// The records on each member's disk.
    records: [BTreeMap<LogIndex, Record>; 3],
    /// The member whose persists never complete.
    stalled: Option<usize>,
    /// The member whose fetches never complete.
    unread: Option<usize>,
    /// The member whose wall clock is frozen, and that clock's reading.
    frozen: Option<(usize, Micros)>,
    answers: Vec<Response<Reply>>,
    now: Now,
}

impl Group {
    fn new(limits: &Limits) -> Self {
        let engine = |node| {
            let config = Config {
                cluster: ClusterId([1; 16]),
                group: GroupId(0),
                node: NodeId(node),
                founding: Membership::new((1..=3).map(NodeId).collect()),
                priority: 0,
                lease_drift_ppm: None,
                election_timeout: ELECTION_TIMEOUT,
                heartbeat_interval: HEARTBEAT_INTERVAL,
                limits: limits.clone(),
                seed: node,
            };
            let recovered = Recovered::default();
            Engine::new(config, Queues::new(limits), &recovered, Now::default())
                .expect("no snapshot")
        };
        Self {
            engines: (1..=3).map(engine).collect(),
            inputs: VecDeque::new(),
            records: Default::default(),
            stalled: None,
            unread: None,
            frozen: None,
            answers: Vec::new(),
            now: Now::default(),
        }
    }

    fn step(&mut self, at: usize, input: Input) {
        let mut effects = Vec::new();
        let mut now = self.now;
        if let Some((_, wall)) = self.frozen.filter(|(frozen, _)| *frozen == at) {
            now.wall = wall;
        }
        self.engines[at].step(now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(_) if self.stalled == Some(at) => {}
                Effect::Persist(persist) => {
                    let records = persist.records.into_iter();
                    self.records[at].extend(records.map(|record| (record.index(), record)));
                    self.inputs.push_back((at, Input::Persisted(persist.io)));
                }
                Effect::Send { to, message } => {
                    let from = NodeId(at as u64 + 1);
                    self.inputs.push_back((to.0 as usize - 1, Input::Peer { from, message }));
                }
                Effect::Respond { response, .. } => self.answers.push(response),
                Effect::Fetch(_) if self.unread == Some(at) => {}
                Effect::Fetch(Fetch { id, first, end, .. }) => {
                    let records = self.records[at].range(first..end);
                    let records = records.map(|(_, record)| record.clone()).collect();
                    self.inputs.push_back((at, Input::Fetched { id, records }));
                }
                Effect::SaveSnapshot(_)
                | Effect::ReadSnapshot(_)
                | Effect::Purge { .. }
                | Effect::Settle { .. }
                | Effect::Archive { .. }
                | Effect::Weigh { .. }
                | Effect::Event(_) => {}
            }
        }
    }

    fn run(&mut self) {
        while let Some((at, input)) = self.inputs.pop_front() {
            self.step(at, input);
            self.step(at, Input::Turn);
        }
    }

    /// Lets the member whose election comes first win it.
    fn elect(&mut self) -> usize {
        let deadline = |at: &usize| self.engines[*at].next_deadline();
        let leader = (0..3).min_by_key(deadline).expect("three members");
        self.now.monotonic = deadline(&leader).expect("an election is due");
        self.step(leader, Input::Turn);
        self.run();
        assert!(self.engines[leader].raft().is_leader());
        leader
    }

    fn propose(&mut self, at: usize, token: u64) {
        let request = Request::Propose(Bytes::from(BlockBuilder::open_session()));
        self.step(at, Input::Client { token: Token(token), request });
        self.step(at, Input::Turn);
        self.run();
    }

    /// Advances time until another member replaces `leader`; returns the elapsed time.
    fn time_until_another_leads(&mut self, leader: usize) -> Micros {
        let began = self.now.monotonic;
        let leads = |engine: &Engine<Queues>| engine.raft().is_leader();
        while !(0..3).any(|at| at != leader && leads(&self.engines[at])) {
            assert!(self.now.monotonic.since(began) < Micros::from_secs(10), "it leads for ever");
            self.now.monotonic = self.now.monotonic + STEP;
            self.now.wall = self.now.wall + STEP;
            (0..3).for_each(|at| self.step(at, Input::Turn));
            self.run();
        }
        assert!(!leads(&self.engines[leader]), "it knows");
        self.now.monotonic.since(began)
    }
}

#[test]
fn a_leader_with_a_stalled_disk_still_commits_what_its_followers_store() {
    let mut group = Group::new(&Limits::default());
    let leader = group.elect();
    group.stalled = Some(leader);
    let durable = group.engines[leader].raft().durable_index();
    for token in 1..=10 {
        group.propose(leader, token);
        assert_eq!(group.answers.len() as u64, token, "answered by the followers' disks");
    }
    assert_eq!(group.engines[leader].raft().durable_index(), durable);
}

/// The longest allowed transfer: the detection time, plus a heartbeat and one test step.
fn hand_over_max(noticed: Micros) -> Micros {
    noticed + HEARTBEAT_INTERVAL + STEP
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_within_two_election_timeouts_and_a_heartbeat() {
    let mut group = Group::new(&Limits::default());
    let leader = group.elect();
    group.stalled = Some(leader);
    group.propose(leader, 1);
    let took = group.time_until_another_leads(leader);
    assert!(took <= hand_over_max(ELECTION_TIMEOUT + ELECTION_TIMEOUT), "{took:?}");
}

/// The leader's committed entries are no longer cached, and its disk reads hang.
#[test]
fn a_leader_that_stops_applying_hands_over_within_two_election_timeouts_and_a_heartbeat() {
    let mut group = Group::new(&Limits { log_cache_bytes_max: 0, ..Limits::default() });
    let leader = group.elect();
    group.unread = Some(leader);
    group.propose(leader, 1);
    let raft = group.engines[leader].raft();
    assert!(group.engines[leader].applied_index() < raft.commit_index(), "something waits");
    let took = group.time_until_another_leads(leader);
    assert!(took <= hand_over_max(ELECTION_TIMEOUT + ELECTION_TIMEOUT), "{took:?}");
}

/// Detection takes two one-second windows, plus the tolerated tenth of the window in progress.
#[test]
fn a_leader_whose_clock_stands_still_hands_over_within_two_windows_and_a_heartbeat() {
    let mut group = Group::new(&Limits::default());
    let leader = group.elect();
    group.frozen = Some((leader, group.now.wall));
    let took = group.time_until_another_leads(leader);
    assert!(took <= hand_over_max(Micros::from_millis(2_100)), "{took:?}");
}
