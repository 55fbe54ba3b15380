//! One engine, leader or follower, whose peers the test plays. For claims about responses to clients.

use crate::messages::{matched, pre_vote_response, vote_response};
use bytes::Bytes;
use engine::api::{Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::{Config, Effect, Engine, Input};
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::limits::Limits;
use engine::queue::{Queues, Reply};
use engine::raft::{Membership, Message};
use engine::storage::{Persist, Recovered};
use engine::time::{Micros, Now};

/// Member 1 of a group. Its disk is instant.
pub struct Front {
    /// The engine under test.
    pub engine: Engine<Queues>,
    /// The engine's clock readings.
    pub now: Now,
    /// Messages sent, each with its recipient.
    pub sent: Vec<(u64, Message)>,
    /// Responses to clients, each with its token.
    pub answers: Vec<(u64, Response<Reply>)>,
    /// All persists so far, oldest first.
    pub persists: Vec<Persist>,
    members: u64,
}

/// How member 1 of `members` is set up: elections after 100 to 200 ms, heartbeats each 10 ms.
#[must_use]
pub fn config(members: u64, limits: Limits) -> Config {
    Config {
        cluster: ClusterId([7; 16]),
        group: GroupId(0),
        node: NodeId(1),
        founding: Membership::new((1..=members).map(NodeId).collect()),
        priority: 0,
        lease_drift_ppm: None,
        election_timeout: Micros::from_millis(100),
        heartbeat_interval: Micros::from_millis(10),
        limits,
        seed: 1,
    }
}

impl Front {
    /// Member 1 of `members` with an empty disk.
    #[must_use]
    pub fn new(members: u64, limits: Limits) -> Self {
        Self::configured(config(members, limits), members)
    }

    /// Like [`Self::new`], with a custom configuration.
    #[must_use]
    pub fn configured(config: Config, members: u64) -> Self {
        let start = Micros::from_secs(1);
        let now = Now { monotonic: start, wall: start, wall_error: Micros::ZERO };
        let machine = Queues::new(&config.limits);
        Self {
            engine: Engine::new(config, machine, &Recovered::default(), now).expect("no snapshot"),
            now,
            sent: Vec::new(),
            answers: Vec::new(),
            persists: Vec::new(),
            members,
        }
    }

    /// A leader of term 1 whose first entry is committed.
    #[must_use]
    pub fn leading(members: u64, limits: Limits) -> Self {
        let mut front = Self::new(members, limits);
        front.lead();
        front
    }

    /// Fires the election timeout; the peers grant their votes and acknowledge the first entry.
    pub fn lead(&mut self) {
        let deadline = self.engine.next_deadline().expect("an election");
        self.wait_until(deadline);
        let term = self.engine.raft().term().0 + 1;
        for answer in [pre_vote_response(term, true), vote_response(term, true)] {
            for voter in 2..=self.members {
                self.hear(voter, answer.clone());
            }
        }
        assert!(self.engine.raft().is_leader());
        self.acknowledge_all();
        self.sent.clear();
    }

    /// One input and the turn of the loop after it.
    pub fn step(&mut self, input: Input) {
        let mut inputs = vec![input, Input::Turn];
        while !inputs.is_empty() {
            let mut effects = Vec::new();
            self.engine.step(self.now, inputs.remove(0), &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        inputs.extend([Input::Persisted(persist.io), Input::Turn]);
                        self.persists.push(persist);
                    }
                    Effect::Send { to, message } => self.sent.push((to.0, message)),
                    Effect::Respond { token, response } => self.answers.push((token.0, response)),
                    _ => {}
                }
            }
        }
        self.engine.check_invariants();
    }

    /// Delivers a message from `from`.
    pub fn hear(&mut self, from: u64, message: Message) {
        self.step(Input::Peer { from: NodeId(from), message });
    }

    /// Submits a client request and returns the immediate response, if any.
    pub fn ask(&mut self, token: u64, request: Request) -> Option<Response<Reply>> {
        self.step(Input::Client { token: Token(token), request });
        self.answer(token)
    }

    /// Removes and returns the response to `token`, if any.
    pub fn answer(&mut self, token: u64) -> Option<Response<Reply>> {
        let at = self.answers.iter().position(|(asked, _)| *asked == token)?;
        Some(self.answers.remove(at).1)
    }

    /// Proposes the smallest possible block, which opens a session.
    pub fn propose(&mut self, token: u64) -> Option<Response<Reply>> {
        self.ask(token, Request::Propose(Bytes::from(BlockBuilder::open_session())))
    }

    /// Every follower acknowledges the leader's whole log.
    pub fn acknowledge_all(&mut self) {
        for follower in 2..=self.members {
            let raft = self.engine.raft();
            let message = matched(raft.term().0, raft.last_index().0);
            self.hear(follower, message);
        }
    }

    /// Advances all clocks to `at` and runs one turn.
    pub fn wait_until(&mut self, at: Micros) {
        let span = at.since(self.now.monotonic);
        self.now.monotonic = self.now.monotonic + span;
        self.now.wall = self.now.wall + span;
        self.step(Input::Turn);
    }

    /// Advances all clocks by `millis` and runs one turn.
    pub fn wait(&mut self, millis: u64) {
        self.wait_until(self.now.monotonic + Micros::from_millis(millis));
    }
}
