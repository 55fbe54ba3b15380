//! The applications of the delivery contract on the lockstep world. They are one future, which is polled whenever a
//! client is free to carry a request.

use super::clock::EPOCH_US;
use super::state_machine::Operation;
use super::state_machine::application::{Application, ClientStep};
use super::state_machine::case::Case;
use super::state_machine::subject::run_case;
use crate::contract::Workload;
use crate::contract::broker::{Answer, Broker, Request, Task, item_of};
use crate::contract::schedules::entry_of;
use crate::oracle::{Rule, Violation};
use crate::scenario::Scenario;
use crate::streams::Stream;
use crate::trace::Trace;
use bytes::Bytes;
use engine::ids::NodeId;
use engine::queue::{
    self, Inquiry, LeaseRef, Message, Outcome, Queues, Refusal, Reply, Settled, Target,
    TopicInquiry, TopicOperation,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The longest sleep of a client that has no request to carry.
const IDLE_US_MAX: u64 = 200_000;

type AnswerSlot = Rc<Cell<Option<Answer>>>;

#[derive(Default)]
struct Mailbox {
    now_ms: Cell<u64>,
    requests: RefCell<VecDeque<(Request, AnswerSlot)>>,
}

struct Clients<'a> {
    scenario: &'a Scenario,
    level: u16,
    mailbox: &'a Mailbox,
    applications: Task<'a, Result<(), String>>,
    verdict: Poll<Result<(), String>>,
    in_flight: BTreeMap<u64, AnswerSlot>,
    last_request: Option<Request>,
    last_bodies: Vec<Bytes>,
}

/// Runs a workload on a cluster that stays at this level.
#[must_use]
pub fn run(
    scenario: &Scenario,
    workload: &Workload,
    level: u16,
    trace: Trace,
) -> crate::outcome::Outcome {
    let mailbox = &Mailbox::default();
    let applications = Box::pin(async { workload.run(mailbox).await.check_in(scenario) });
    let (in_flight, last_request, last_bodies) = Default::default();
    let clients = Clients {
        scenario,
        level,
        mailbox,
        applications,
        verdict: Poll::Pending,
        in_flight,
        last_request,
        last_bodies,
    };
    run_case(&Case::of(scenario.clone()), clients, trace)
}

impl Broker for Mailbox {
    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn utc_ms(&self) -> u64 {
        EPOCH_US / 1_000 + self.now_ms()
    }

    fn sleep(&self, millis: u64) -> Task<'_> {
        let until = self.now_ms() + millis;
        Box::pin(poll_fn(
            move |_| if self.now_ms() < until { Poll::Pending } else { Poll::Ready(()) },
        ))
    }

    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer> {
        let slot = AnswerSlot::default();
        match request {
            Request::Apply { .. } => slot.set(Some(Answer::Refused)),
            Request::ClockCorrection => slot.set(Some(Answer::Done(0))),
            _ => self.requests.borrow_mut().push_back((request.clone(), Rc::clone(&slot))),
        }
        Box::pin(poll_fn(move |_| slot.take().map_or(Poll::Pending, Poll::Ready)))
    }
}

impl Application for Clients<'_> {
    type Machine = Queues;
    type Reference = Queues;

    fn reference(&mut self) -> Queues {
        Queues::new(&self.scenario.limits())
    }

    fn start(&mut self, _: NodeId, _: u64) -> Result<Queues, Violation> {
        Ok(self.reference())
    }

    fn level(&self) -> Option<u16> {
        Some(self.level)
    }

    fn take_violation(&mut self, now_us: u64) -> Result<(), Violation> {
        match &self.verdict {
            Poll::Ready(Err(what)) => Err(Violation::new(Rule::Application, now_us, what.clone())),
            _ => Ok(()),
        }
    }

    fn next_step(&mut self, client: u64, now_us: u64, stream: &mut Stream) -> ClientStep {
        if self.verdict.is_ready() {
            return ClientStep::Rest;
        }
        self.mailbox.now_ms.set(now_us / 1_000);
        self.verdict = self.applications.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let Some((request, slot)) = self.mailbox.requests.borrow_mut().pop_front() else {
            return ClientStep::SleepUntil(now_us + stream.between(1, IDLE_US_MAX));
        };
        self.in_flight.insert(client, slot);
        ClientStep::Ask(encode(self.last_request.insert(request).clone()))
    }

    fn on_bodies(&mut self, bodies: &[Bytes]) {
        self.last_bodies = bodies.to_vec();
    }

    fn on_reply(&mut self, client: u64, reply: Option<Reply>) {
        let slot = self.in_flight.remove(&client).expect("it carries a request");
        slot.set(Some(reply.map_or(Answer::Unknown, |it| decode(&it, &self.last_bodies))));
    }

    fn on_faults_end(&mut self) {}

    fn is_finished(&self, _: u64) -> bool {
        self.verdict.is_ready()
    }

    fn describe(&self, _: &Operation) -> String {
        self.last_request.iter().map(Request::to_string).collect()
    }

    fn describe_reply(&self, reply: &Reply) -> String {
        format!("{:?}", decode(reply, &self.last_bodies))
    }
}

fn encode(request: Request) -> Operation {
    let mut command = Vec::new();
    let query = |inquiry: Inquiry| Operation::Query(inquiry.encode());
    match request {
        Request::Queue(name, action) => {
            queue::Operation::new(name, action).encode_into(&mut command)
        }
        Request::Topic(name, action) => TopicOperation::new(name, action).encode_into(&mut command),
        Request::Commit(transaction) => transaction.encode_into(&mut command),
        Request::Count(name) => return query(Inquiry::Describe { queue: name.into() }),
        Request::Flow(name) => return query(Inquiry::Flow(Target::Queue(name.into()))),
        Request::Replaying(name) => {
            return query(Inquiry::Topics(TopicInquiry::Describe { topic: name.into() }));
        }
        Request::Entries(name) => {
            return Operation::Query(
                queue::Query::Browse { queue: name.into(), after: None, max: 4_096 }.encode(),
            );
        }
        Request::Apply { .. } | Request::ClockCorrection => unreachable!("it is answered at once"),
    }
    Operation::Command(command)
}

fn decode(reply: &Reply, bodies: &[Bytes]) -> Answer {
    let messages = bodies.iter().map(|it| Message::decode(it).expect("a body is a message"));
    if let Reply::Browsed(all) = reply {
        return Answer::Entries(
            messages
                .zip(all)
                .map(|(message, it)| (entry_of(&message), it.receipt.stamp.millis()))
                .collect(),
        );
    }
    // The cluster has not reached its level yet.
    let Some(outcome) = Outcome::of(reply) else { return Answer::Unavailable };
    match outcome {
        Outcome::Refused(Refusal::Busy) => Answer::Unavailable,
        Outcome::Refused(_) | Outcome::PutRefused { .. } | Outcome::BadValue(_) => Answer::Refused,
        Outcome::Full(_) => Answer::Full,
        Outcome::Received { token, handouts, .. } => {
            let items = messages.map(|it| item_of(&it));
            Answer::Received(
                items
                    .zip(
                        handouts
                            .iter()
                            .map(|it| LeaseRef { position: it.delivered.position, token }),
                    )
                    .collect(),
            )
        }
        Outcome::Settled(all) => Answer::done_if(all == [Settled::Done]),
        Outcome::Described(it) => Answer::of_info(&it.info),
        Outcome::Flow(it) => Answer::of_flow(&it),
        Outcome::Topic(it) => Answer::Done(it.info.replaying),
        Outcome::Redrive(it) => Answer::Done(it.id),
        Outcome::Subscribed { id, .. } => Answer::Done(id),
        _ => Answer::Done(0),
    }
}
