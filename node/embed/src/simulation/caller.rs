//! Simulated clients: the user's async code, polled by the simulator's events.

use crate::codec;
use crate::error::Error;
use crate::handle::{command_reply, encode_command, own_reply};
use crate::host::reply::DeferredReply;
use crate::replicable::Replicable;
use client::Unknown;
use sim::harness::{ClientStep, Round};
use sim::state_machine::Operation;
use sim::streams::Stream;
use sim::sweep::catch_panic;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

type Running = Pin<Box<dyn Future<Output = ()>>>;

/// Begins a round of the client with this number.
#[derive(Clone)]
pub(super) struct ClientCode(Rc<dyn Fn(u64, Rc<Mailbox>) -> Running>);

impl ClientCode {
    pub(super) fn new<M: Replicable>(
        code: impl AsyncFn(Caller<M>) -> Result<(), Error> + 'static,
    ) -> Self {
        let code = Rc::new(code);
        Self(Rc::new(move |id, mailbox| {
            let (code, caller) = (code.clone(), Caller { id, mailbox, machine: PhantomData });
            Box::pin(async move { drop(code(caller).await) })
        }))
    }
}

enum Wish {
    Ask(Operation),
    Sleep(Duration),
}

/// What passes between a client's code and the simulator.
struct Mailbox {
    stream: RefCell<Stream>,
    wish: Cell<Option<Wish>>,
    /// Set when the wish is fulfilled, with the reply if there is one.
    outcome: Cell<Option<Option<DeferredReply>>>,
}

/// A client of a simulated cluster. It makes one call at a time, and retries it until it is answered.
pub struct Caller<M: Replicable> {
    id: u64,
    mailbox: Rc<Mailbox>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Replicable> fmt::Debug for Caller<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<M: Replicable> Caller<M> {
    /// This client's number, from 0.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// A random number below `end`, which follows from the seed.
    ///
    /// # Panics
    /// If `end` is 0.
    #[must_use]
    pub fn below(&self, end: u64) -> u64 {
        self.mailbox.stream.borrow_mut().between(1, end) - 1
    }

    /// As [`Handle::command`](crate::Handle::command).
    ///
    /// # Errors
    /// It is refused, or its session has expired, so that its outcome is unknown.
    pub async fn command(&self, command: M::Command) -> Result<M::Reply, Error> {
        let command = encode_command::<M>(&command).unwrap_or_else(|error| panic!("{error}"));
        self.call(Operation::Command(command)).await?.with_bytes(command_reply)
    }

    /// As [`Handle::query`](crate::Handle::query), answered by any node.
    ///
    /// # Errors
    /// It is refused.
    pub async fn query(&self, query: M::Query) -> Result<M::Reply, Error> {
        let query = codec::encode_query(&query).unwrap_or_else(|error| panic!("{error}"));
        self.call(Operation::Query(query)).await?.with_bytes(own_reply)
    }

    /// Lets simulated time pass. When the faults have ended, a client has a minute to finish.
    pub async fn sleep(&self, span: Duration) {
        self.wait_for(Wish::Sleep(span)).await;
    }

    async fn call(&self, operation: Operation) -> Result<DeferredReply, Error> {
        self.wait_for(Wish::Ask(operation)).await.ok_or(Error::Call(Unknown::SessionExpired.into()))
    }

    async fn wait_for(&self, wish: Wish) -> Option<DeferredReply> {
        assert!(
            self.mailbox.wish.replace(Some(wish)).is_none(),
            "a simulated client makes one call at a time"
        );
        poll_fn(|_| self.mailbox.outcome.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

/// Runs the rounds of one client, one after another.
pub(super) struct Runner {
    code: ClientCode,
    seed: u64,
    rounds: VecDeque<Round>,
    running: Option<(Running, Rc<Mailbox>)>,
    sleeps_until_us: u64,
}

impl Runner {
    pub(super) fn new(code: ClientCode, seed: u64, rounds: VecDeque<Round>) -> Self {
        Self { code, seed, rounds, running: None, sleeps_until_us: 0 }
    }

    /// Runs the code up to its next call.
    ///
    /// # Errors
    /// It has panicked, or waits for something else.
    pub(super) fn next_step(&mut self, now_us: u64) -> Result<ClientStep, String> {
        while now_us >= self.sleeps_until_us {
            let Some((running, mailbox)) = &mut self.running else {
                match self.rounds.front() {
                    Some(round) if round.at_us > now_us => {
                        return Ok(ClientStep::SleepUntil(round.at_us));
                    }
                    Some(_) => self.begin_round(),
                    None => return Ok(ClientStep::Rest),
                }
                continue;
            };
            let polled =
                catch_panic(|| running.as_mut().poll(&mut Context::from_waker(Waker::noop())));
            match (polled, mailbox.wish.take()) {
                (Err(panic), _) => return Err(panic),
                (Ok(Poll::Ready(())), _) => self.running = None,
                (Ok(Poll::Pending), Some(Wish::Ask(operation))) => {
                    return Ok(ClientStep::Ask(operation));
                }
                (Ok(Poll::Pending), Some(Wish::Sleep(span))) => {
                    mailbox.outcome.set(Some(None));
                    self.sleeps_until_us =
                        now_us.saturating_add(span.as_micros().try_into().unwrap_or(u64::MAX));
                }
                (Ok(Poll::Pending), None) => {
                    return Err("awaits a future that does not come from its `Caller`".to_owned());
                }
            }
        }
        Ok(ClientStep::SleepUntil(self.sleeps_until_us))
    }

    fn begin_round(&mut self) {
        let Round { client, number, .. } = self.rounds.pop_front().expect("a round is due");
        let stream = RefCell::new(Stream::decision(self.seed, "round", [client, number]));
        let mailbox = Rc::new(Mailbox { stream, wish: Cell::new(None), outcome: Cell::new(None) });
        self.running = Some(((self.code.0)(client, mailbox.clone()), mailbox));
    }

    pub(super) fn on_reply(&mut self, reply: Option<DeferredReply>) {
        self.running.as_ref().expect("it has made a call").1.outcome.set(Some(reply));
    }

    /// Drops the rounds that the faults have delayed, but for the last.
    pub(super) fn skip_to_last_round(&mut self) {
        self.rounds.drain(..self.rounds.len().saturating_sub(1));
    }

    pub(super) fn is_finished(&self) -> bool {
        self.running.is_none() && self.rounds.is_empty()
    }
}
