//! A receive that waits at the leader joins the entry of a send. Here a test is the client; `clients` has the library.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod clients;

use engine::agreement::LEVEL_MAX;
use engine::api::{CommandError, Request, Response, Token};
use engine::host::Session;
use engine::ids::NodeId;
use engine::limits::{LONG_POLL_HEAD_START, Limits};
use engine::replica::driver::Input;
use engine::time::Micros;
use queues::{Command, Query, ReceiveMode, Reply, fixtures};
use tests::commands::{applied, send};
use tests::single_replica::SingleReplica;

const LEASE: ReceiveMode = ReceiveMode::Lease { millis: 30_000 };

/// A leader whose followers acknowledge only when they are told to.
struct Leader {
    node: SingleReplica,
    producer: Session,
    sent: u64,
}

impl Leader {
    fn new() -> Self {
        let mut node = SingleReplica::leading(3, Limits::default());
        (1..=3).for_each(|it| node.host.replica.note_level(NodeId(it), LEVEL_MAX));
        node.wait(1);
        node.acknowledge_all();
        assert_eq!(node.host.replica.agreement().level, LEVEL_MAX);
        let mut leader = Self { node, producer: Session::default(), sent: 0 };
        leader.producer = leader.session();
        leader
    }

    fn session(&mut self) -> Session {
        let mut session = Session::default();
        session.id = self.node.open_session();
        session
    }

    fn last_index(&self) -> u64 {
        self.node.raft().last_index().0
    }

    /// The proposal of a receive in a new session.
    fn receive(&mut self, mode: ReceiveMode) -> Request {
        let command = Command::Receive { queue: "q".into(), max: 9, mode };
        self.session().request(&fixtures::encode(&command))
    }

    fn wait_with(&mut self, token: u64, proposal: &Request) {
        let Request::Propose(block) = proposal.clone() else { panic!("{proposal:?}") };
        let until = self.node.host.now.monotonic + Micros::from_secs(5);
        assert_eq!(self.node.ask(token, Request::ProposeWhenReady { block, until }), None);
    }

    fn waiting_receive(&mut self, token: u64) -> Request {
        let proposal = self.receive(LEASE);
        self.wait_with(token, &proposal);
        proposal
    }

    /// Appends a send, which is not committed yet.
    fn send(&mut self) {
        self.sent += 1;
        let request = self.producer.request(&fixtures::encode(&send("q", self.sent, 1)));
        assert_eq!(self.node.ask(100 + self.sent, request), None);
    }

    fn commit(&mut self, request: &Request) -> Response<Reply> {
        let at_once = self.node.ask(99, request.clone());
        self.node.acknowledge_all();
        at_once.or_else(|| self.node.answer(99)).unwrap()
    }

    fn pass(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.node.wait(10);
            self.node.acknowledge_all();
        }
    }

    /// The attempts of what a new receive gets.
    fn attempts_of_next_receive(&mut self) -> Vec<u32> {
        let receive = self.receive(LEASE);
        attempts(self.commit(&receive))
    }
}

#[track_caller]
fn attempts(response: Response<Reply>) -> Vec<u32> {
    let (Reply::Received { deliveries, .. }, messages) = applied(response) else { panic!() };
    assert_eq!(deliveries.len(), messages.len());
    deliveries.iter().map(|it| it.attempt).collect()
}

#[test]
fn a_send_and_its_delivery_are_one_entry_whenever_the_consumer_confirms() {
    for is_committed_first in [false, true] {
        let mut leader = Leader::new();
        let receive = leader.waiting_receive(2);
        let before = leader.last_index();
        leader.send();
        assert_eq!(leader.node.answer(2), Some(Response::Ready), "before the commit");
        if is_committed_first {
            leader.node.acknowledge_all();
        }
        assert_eq!(attempts(leader.commit(&receive)), [1]);
        assert_eq!(leader.last_index(), before + 1);
        leader.pass(1_000);
        assert_eq!(leader.attempts_of_next_receive(), [0; 0], "the lease holds");
    }
}

#[test]
fn a_wait_that_ends_has_written_nothing_and_leaves_its_sequence_number_free() {
    let mut leader = Leader::new();
    let (receive, other) = (leader.waiting_receive(2), leader.receive(LEASE));
    leader.wait_with(3, &other);
    let before = leader.last_index();
    leader.node.host.run(Input::EndWait { token: Token(3) });
    assert_eq!(leader.node.answer(3), Some(Response::TimedOut));
    leader.pass(5_000);
    assert_eq!((leader.node.answer(2), leader.last_index()), (Some(Response::TimedOut), before));
    leader.send();
    assert_eq!(attempts(leader.commit(&receive)), [1]);
}

#[test]
fn a_consumer_that_hangs_costs_no_attempt_and_never_gets_the_reply() {
    let mut leader = Leader::new();
    let (hanging, next) = (leader.waiting_receive(2), leader.waiting_receive(3));
    leader.send();
    leader.pass(LONG_POLL_HEAD_START.as_millis() - 10);
    assert_eq!((leader.node.answer(2), leader.node.answer(3)), (Some(Response::Ready), None));
    leader.pass(10);
    assert_eq!(leader.node.answer(3), Some(Response::Ready));
    assert_eq!(attempts(leader.commit(&next)), [1]);
    let Response::Applied { results, .. } = leader.commit(&hanging) else { panic!() };
    assert_eq!(results, [Err(CommandError::ReplyForgotten)]);
}

#[test]
fn a_consumer_that_has_disconnected_gets_no_offer() {
    let mut leader = Leader::new();
    leader.waiting_receive(2);
    leader.node.host.run(Input::Cancel { token: Token(2) });
    leader.send();
    leader.node.acknowledge_all();
    assert_eq!(leader.attempts_of_next_receive(), [1]);
}

#[test]
fn an_outdated_copy_of_a_waiting_receive_takes_no_lease_from_its_consumer() {
    let mut leader = Leader::new();
    let receive = leader.receive(LEASE);
    leader.send();
    assert_eq!(attempts(leader.commit(&receive)), [1]);
    // It was delayed on a connection that the consumer has given up.
    leader.wait_with(2, &receive);
    leader.send();
    leader.pass(1_000);
    assert_eq!(leader.attempts_of_next_receive(), [1], "only the second message");
}

#[test]
fn consumers_are_served_in_the_order_of_their_arrival_with_or_without_a_block() {
    let mut leader = Leader::new();
    let (query, until) = (Query::Available { queue: "q".into() }.encode().into(), Micros(u64::MAX));
    assert_eq!(leader.node.ask(2, Request::Watch { query, until }), None);
    let receives = [3, 4].map(|token| leader.waiting_receive(token));
    leader.send();
    leader.node.acknowledge_all();
    assert_eq!([2, 3].map(|it| leader.node.answer(it)), [Some(Response::Ready), None]);
    assert_eq!(leader.attempts_of_next_receive(), [1]);
    leader.send();
    assert_eq!(attempts(leader.commit(&receives[0])), [1]);
    assert_eq!([3, 4].map(|it| leader.node.answer(it)), [Some(Response::Ready), None]);
}

#[test]
fn what_could_not_be_undone_does_not_wait() {
    for mode in [ReceiveMode::Take, ReceiveMode::Lease { millis: 999 }] {
        let mut leader = Leader::new();
        let receive = leader.receive(mode);
        leader.wait_with(2, &receive);
        leader.node.acknowledge_all();
        assert_eq!(attempts(leader.node.answer(2).unwrap()), [0; 0]);
    }
}

#[test]
fn a_receive_follows_a_send_that_is_in_flight_without_waiting_for_its_commit() {
    let mut leader = Leader::new();
    leader.waiting_receive(2);
    leader.node.host.run(Input::EndWait { token: Token(2) });
    let receive = leader.receive(LEASE);
    leader.send();
    leader.wait_with(3, &receive);
    leader.node.acknowledge_all();
    assert_eq!(attempts(leader.node.answer(3).unwrap()), [1]);
}
