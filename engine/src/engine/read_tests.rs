//! Tests of when pending requests, mainly watches, are answered. They use a single-member engine with simulated
//! clients.

use super::{Effect, Engine};
use crate::api::{Rejection, Request, Response, Token, TransferError};
use crate::engine::{Config, Input};
use crate::ids::{ClusterId, GroupId, NodeId, Sequence, SessionId};
use crate::limits::{self, LONG_POLL_HEAD_START, Limits};
use crate::raft::{Membership, Recovered};
use crate::session::block::BlockBuilder;
use crate::state_machine::{CommandContext, RestoreError, StateMachine, WatchOutcome};
use crate::time::{Micros, Now};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

const ADD: &[u8] = b"add";
/// The query that waits for an item. Any other waits for ever.
const ITEMS: &[u8] = b"item";

/// Numbered items, which are added and taken in order.
#[derive(Default)]
struct Items {
    added: u64,
    taken: u64,
    woken: Vec<u64>,
}

impl StateMachine for Items {
    type Reply = ();

    fn validate(&self, _: &[u8]) -> Result<(), ()> {
        Ok(())
    }

    fn apply(&mut self, _: CommandContext, command: &[u8]) {
        if command == ADD {
            self.added += 1;
            self.woken.push(1);
        } else {
            self.taken += 1;
        }
    }

    fn query(&self, _: &[u8]) {}

    fn watch(&self, query: &[u8]) -> WatchOutcome {
        match self.first_ready(query) {
            Some(_) => WatchOutcome::Ready,
            None => WatchOutcome::Wait(u64::from(query == ITEMS)),
        }
    }

    fn take_woken(&mut self, keys: &mut Vec<u64>) {
        keys.append(&mut self.woken);
    }

    fn first_ready(&self, query: &[u8]) -> Option<u64> {
        (query == ITEMS && self.taken < self.added).then_some(self.taken)
    }

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }

    fn write_reply((): &(), _: &mut Vec<u8>) {}

    fn read_reply(_: &mut &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

struct SingleNode {
    engine: Engine<Items>,
    now: Now,
    /// The tokens of woken watchers, in order.
    woken: Vec<u64>,
    answers: Vec<Response<()>>,
    session: SessionId,
    sent: u64,
}

impl SingleNode {
    fn new() -> Self {
        let config = Config {
            cluster: ClusterId([1; 16]),
            group: GroupId(0),
            node: NodeId(1),
            founding: Membership::new(vec![NodeId(1)]),
            election_timeout: limits::ELECTION_TIMEOUT_DEFAULT,
            heartbeat_interval: limits::HEARTBEAT_INTERVAL_DEFAULT,
            priority: 0,
            lease_drift_ppm: None,
            limits: Limits::default(),
            seed: 1,
        };
        let now = Now { wall: Micros::from_secs(1), ..Now::default() };
        let engine = Engine::new(config, Items::default(), &Recovered::default(), now).unwrap();
        let (woken, answers) = (Vec::new(), Vec::new());
        let mut alone = Self { engine, now, woken, answers, session: SessionId(0), sent: 0 };
        alone.wait(alone.engine.next_deadline().unwrap());
        alone.ask(0, Request::Propose(BlockBuilder::open_session().into()));
        let Some(Response::SessionOpened(session)) = alone.answers.pop() else { panic!() };
        alone.session = session;
        alone
    }

    /// Creates a node on which the clients 1 to `watchers` watch a queue, and then sends one message to that queue.
    fn with_message_for(watchers: u64) -> Self {
        let mut alone = Self::new();
        (1..=watchers).for_each(|token| alone.watch(token));
        alone.send();
        alone
    }

    fn step(&mut self, input: Input) {
        let mut inputs = vec![input, Input::Turn];
        while !inputs.is_empty() {
            let mut effects = Vec::new();
            self.engine.step(self.now, inputs.remove(0), &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        inputs.extend([Input::Persisted(persist.io), Input::Turn]);
                    }
                    Effect::Respond { token, response: Response::Ready } => {
                        self.woken.push(token.0);
                    }
                    Effect::Respond { response, .. } => self.answers.push(response),
                    _ => {}
                }
            }
        }
    }

    fn ask(&mut self, token: u64, request: Request) {
        self.step(Input::Client { token: Token(token), request });
    }

    fn wait(&mut self, span: Micros) {
        self.now.monotonic = self.now.monotonic + span;
        self.now.wall = self.now.wall + span;
        self.step(Input::Turn);
    }

    fn watch(&mut self, token: u64) {
        let query = Bytes::from_static(ITEMS);
        let until = self.now.monotonic + Micros::from_secs(30);
        self.ask(token, Request::Watch { query, until });
    }

    fn command(&mut self, command: &[u8]) {
        self.sent += 1;
        let sequence = Sequence(self.sent);
        let mut block = BlockBuilder::commands(self.session, sequence, sequence);
        block.push(command);
        self.ask(0, Request::Propose(block.finish().into()));
    }

    fn send(&mut self) {
        self.command(ADD);
    }

    fn receive_and_delete(&mut self) {
        self.command(b"take");
    }
}

#[test]
fn whoever_hangs_keeps_no_message_from_the_next_in_line() {
    let mut alone = SingleNode::with_message_for(3);
    assert_eq!(alone.woken, [1]);
    alone.wait(Micros(LONG_POLL_HEAD_START.0 - 1));
    assert_eq!(alone.woken, [1], "the first watcher still has time");
    let deadline = alone.engine.next_deadline().unwrap();
    assert!(deadline <= alone.now.monotonic + Micros(1), "the engine asks to be woken for it");
    alone.wait(Micros(1));
    assert_eq!(alone.woken, [1, 2]);
}

#[test]
fn a_hundred_that_are_gone_hold_a_message_up_for_seconds_at_most() {
    let mut alone = SingleNode::with_message_for(101);
    (0..7).for_each(|_| alone.wait(LONG_POLL_HEAD_START));
    assert_eq!(alone.woken, (1..=101).collect::<Vec<_>>());
}

#[test]
fn a_message_that_is_fetched_wakes_nobody_else() {
    let mut alone = SingleNode::with_message_for(3);
    alone.receive_and_delete();
    (0..5).for_each(|_| alone.wait(LONG_POLL_HEAD_START));
    assert_eq!(alone.woken, [1]);
    assert_eq!(alone.engine.reads.looks.len(), 0, "there is nothing to look at again");
}

#[test]
fn a_queue_that_is_never_empty_wakes_one_for_each_message_while_they_are_fetched() {
    let mut alone = SingleNode::with_message_for(100);
    for _ in 0..50 {
        alone.wait(Micros(LONG_POLL_HEAD_START.0 / 4));
        alone.send();
        alone.receive_and_delete();
    }
    assert_eq!(alone.woken.len(), 51);
}

#[test]
fn those_who_are_gone_are_not_woken_and_their_bytes_are_free() {
    let mut alone = SingleNode::with_message_for(3);
    alone.step(Input::Forget { token: Token(2) });
    alone.wait(LONG_POLL_HEAD_START);
    assert_eq!(alone.woken, [1, 3]);
    assert_eq!(
        (alone.engine.reads.pending_request_count(), alone.engine.reads.waiting_bytes()),
        (0, 0)
    );
}

#[test]
fn a_transfer_that_replaces_another_is_not_refused_with_it() {
    let mut alone = SingleNode::new();
    let three = Membership::new([1, 2, 3].map(NodeId).into());
    alone.engine.append_membership(alone.now, &three);
    alone.ask(1, Request::Transfer { to: Some(NodeId(2)) });
    alone.ask(2, Request::Transfer { to: Some(NodeId(3)) });
    let replaced = Rejection::Transfer(TransferError::Replaced { to: NodeId(3) });
    assert_eq!(alone.answers, [Response::Rejected(replaced)]);
    assert_eq!(alone.engine.waiting_requests(), 1);
}

#[test]
fn waiting_receivers_have_a_bound_of_their_own_and_block_no_send() {
    let mut alone = SingleNode::new();
    alone.engine.limits.waiting_requests_max = 3;
    alone.engine.limits.waiting_bytes_max = 12;
    (1..=4).for_each(|token| alone.watch(token));
    let refused = alone.answers.pop();
    assert!(matches!(refused, Some(Response::Rejected(Rejection::Full { used: 3, max: 3, .. }))));
    alone.send();
    assert_eq!(alone.woken, [1]);
}

#[test]
fn at_the_watch_limit_only_a_watch_that_has_to_wait_is_rejected() {
    let mut node = SingleNode::with_message_for(0);
    node.engine.limits.waiting_requests_max = 1;
    node.answers.clear();
    for (token, seconds) in [(1, 30), (2, 30), (3, 0)] {
        let query = Bytes::from_static(b"none");
        let until = node.now.monotonic + Micros::from_secs(seconds);
        node.ask(token, Request::Watch { query, until });
    }
    node.watch(4);
    assert_eq!(node.woken, [4]);
    assert!(matches!(
        node.answers[..],
        [Response::Rejected(Rejection::Full { .. }), Response::TimedOut]
    ));
}
