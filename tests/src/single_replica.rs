//! One replica, leader or follower, whose peers are scripted by the test. For tests of responses to clients.

use crate::messages::{matched_by, pre_vote_response, vote_response};
use engine::api::{Request, Response, Token};
use engine::engine::Config;
use engine::host::{self, HEALTHY_FOLLOWER_STATUS, Host, MemoryDisk, Session};
use engine::ids::{NodeId, SessionId};
use engine::limits::Limits;
use engine::raft::{Message, Raft, Standing};
use engine::replica::driver::Input;
use engine::time::Micros;
use queues::{Queues, Reply};

/// Member 1 of a group, on a disk that completes every job at once.
pub struct SingleReplica {
    /// The replica under test, with the messages and responses that it sent.
    pub host: Host<Queues>,
    members: u64,
}

impl SingleReplica {
    /// Member 1 of `members` with an empty disk: elections after 100 to 200 ms, heartbeats each 10 ms.
    #[must_use]
    pub fn new(members: u64, limits: Limits) -> Self {
        let identity = host::founder(1, members);
        let config = Config {
            election_timeout: Micros::from_millis(100),
            heartbeat_interval: Micros::from_millis(10),
            ..host::config(&identity, &limits)
        };
        let disk = host::formatted(MemoryDisk::default(), &identity);
        let host = Host::open(config, Queues::new(&limits), host::clocks(Micros::ZERO), disk);
        Self { host: host.expect("the disk was just formatted"), members }
    }

    /// A leader of term 1 whose first entry is committed.
    #[must_use]
    pub fn leading(members: u64, limits: Limits) -> Self {
        let mut node = Self::new(members, limits);
        node.time_out();
        for answer in [pre_vote_response(1, true), vote_response(1, true)] {
            (2..=members).for_each(|voter| node.hear(voter, answer.clone()));
        }
        assert!(node.raft().is_leader());
        node.acknowledge_all();
        node.host.sent.clear();
        node
    }

    /// Delivers a message from `from`.
    pub fn hear(&mut self, from: u64, message: Message) {
        self.host.run(Input::Packet { from: NodeId(from), packet: message.into() });
    }

    /// Submits a client request and returns the immediate response, if any.
    pub fn ask(&mut self, token: u64, request: Request) -> Option<Response<Reply>> {
        self.host.ask(Token(token), request)
    }

    /// Removes and returns the response to `token`, if any.
    pub fn answer(&mut self, token: u64) -> Option<Response<Reply>> {
        self.host.take_response(Token(token))
    }

    /// Submits the smallest possible proposal: a request to open a session.
    pub fn propose(&mut self, token: u64) -> Option<Response<Reply>> {
        self.ask(token, Session::open_request())
    }

    /// Every follower acknowledges the leader's whole log.
    pub fn acknowledge_all(&mut self) {
        (2..=self.members).for_each(|follower| self.acknowledge(follower, HEALTHY_FOLLOWER_STATUS));
    }

    /// A follower acknowledges the leader's whole log, and reports its health as `standing`.
    pub fn acknowledge(&mut self, follower: u64, standing: Standing) {
        self.hear(follower, matched_by(self.raft().term().0, self.raft().last_index().0, standing));
    }

    /// Opens a session, with the token 1.
    pub fn open_session(&mut self) -> SessionId {
        let at_once = self.propose(1);
        self.acknowledge_all();
        Session::from_response(&at_once.or_else(|| self.answer(1)).expect("a response")).id
    }

    /// Advances the clocks to Raft's next deadline.
    pub fn time_out(&mut self) {
        self.host.wait(self.raft().next_deadline().since(self.host.now.monotonic));
    }

    /// Advances the clocks by `millis`.
    pub fn wait(&mut self, millis: u64) {
        self.host.wait(Micros::from_millis(millis));
    }

    /// The replica's Raft core.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        self.host.replica.raft()
    }
}
