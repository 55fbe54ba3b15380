//! The way from an application to a cluster.

use super::job_checker::State;
use crate::history::request;
use crate::trace::format;
use engine::hlc::Hlc;
use engine::timekeeping::Timeline;
use queues as queue;
use queues::{
    Action, DroppedFilter, DroppedStatus, Inquiry, JobInfo, JobRef, LeaseRef, Message, QueueFlow,
    QueueInfo, ReceiveMode, Refusal, RemovalCause, Target, TopicAction, TopicInquiry,
    TopicOperation, Transaction,
};
use std::fmt;
use std::pin::Pin;

/// The longest time for which a planted copy of a command is on its way.
pub(crate) const LATE_MS_MAX: u64 = 5_000;

/// The lease of a [`Request::Await`].
pub(super) const AWAITED: ReceiveMode = ReceiveMode::Lease { millis: 30_000 };

pub(crate) type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

pub(crate) trait Broker {
    /// The time since the run began.
    fn now_ms(&self) -> u64;
    /// The true time, in milliseconds since 1970.
    fn utc_ms(&self) -> u64;
    fn sleep(&self, millis: u64) -> Task<'_>;
    /// Whether a change states what its caller has seen. An HTTP request cannot.
    fn fences_changes(&self) -> bool {
        true
    }
    /// Whether the cluster has reached feature level 11, and so checks what a command consents to destroy.
    fn has_level_11(&self) -> bool {
        true
    }
    /// Whether messages are released if the response to their receive cannot be sent, as by the gateway.
    fn releases_unseen_leases(&self) -> bool {
        false
    }
    /// Makes one attempt.
    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer>;
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    Queue(&'static str, Action),
    Topic(&'static str, TopicAction),
    Commit(Transaction),
    Count(&'static str),
    Flow(&'static str),
    /// A page of a queue's dropped messages.
    Dropped(&'static str, DroppedFilter),
    /// How many dropped messages the cluster has discarded by itself.
    Discards,
    /// The record of a job. A broker may answer before the job is finished or the wait has passed.
    Job {
        queue: &'static str,
        job: JobRef,
        wait_ms: u64,
    },
    /// Receives one message. A broker may answer before there is one or the wait has passed.
    Await {
        queue: &'static str,
        wait_ms: u64,
    },
    /// How many completed jobs the cluster has evicted.
    EvictedJobs,
    /// The first messages of a queue.
    Browse(&'static str),
    /// How many ticks a schedule has sent or skipped.
    Ticks {
        queue: &'static str,
        schedule: &'static str,
    },
    /// The corrections of the cluster's clock.
    Timeline,
    /// How many subscriptions of a topic are replaying.
    Replaying(&'static str),
    /// Applies a definitions file, as a starting node or as an operator does.
    Apply {
        file: &'static str,
        is_start: bool,
    },
}

#[derive(PartialEq, Debug)]
pub(crate) enum Answer {
    /// It took effect. The number is an id or a count, if the request has one.
    Done(u64),
    /// Items with their leases.
    Received(Vec<(u64, LeaseRef)>),
    /// Items with their padding, and the filter for the next page.
    Dropped(Vec<(u64, u64)>, Option<DroppedFilter>),
    Listed(Vec<Listed>),
    Job(State),
    Timeline(Box<Timeline>),
    Counts {
        entered: u64,
        held: u64,
        delayed: u64,
        dead_lettered: u64,
    },
    Flow {
        entered: u64,
        held: u64,
        removed: u64,
        evicted: u64,
    },
    /// No effect, for lack of room.
    Full,
    /// No effect, and a retry would have none.
    Refused,
    /// No effect so far.
    Unavailable,
    /// It may have taken effect, or may still.
    Unknown,
}

#[derive(PartialEq, Debug)]
pub(crate) struct Listed {
    pub(crate) message: Message,
    pub(crate) stamp: Hlc,
    /// The end of its delay or lease.
    pub(crate) due: Option<Hlc>,
}

impl Request {
    /// The command or query that carries it; `None` if it is not one of the queues.
    pub(crate) fn for_queues(self) -> Option<request::Request> {
        use request::Request::{Inquiry as Read, Operation, Query, Topic, Transaction};
        Some(match self {
            Self::Queue(name, action) => Operation(queue::Operation::new(name, action)),
            Self::Topic(name, action) => Topic(TopicOperation::new(name, action)),
            Self::Commit(transaction) => Transaction(transaction),
            Self::Dropped(name, filter) => {
                Read(Inquiry::Dropped { queue: name.into(), filter: filter.into(), max: 100 })
            }
            Self::Await { queue, .. } => {
                Operation(queue::Operation::new(queue, Action::Receive { max: 1, mode: AWAITED }))
            }
            Self::Discards => Read(Inquiry::DroppedStatus),
            Self::Job { queue, job, .. } => Read(Inquiry::Job { queue: queue.into(), job }),
            Self::EvictedJobs => Read(Inquiry::EvictedJobs),
            Self::Count(name) => Read(Inquiry::Describe { queue: name.into() }),
            Self::Flow(name) => Read(Inquiry::Flow(Target::Queue(name.into()))),
            Self::Replaying(name) => {
                Read(Inquiry::Topics(TopicInquiry::Describe { topic: name.into() }))
            }
            Self::Ticks { queue, schedule } => {
                Read(Inquiry::Schedule { queue: queue.into(), name: schedule.into() })
            }
            Self::Browse(name) => {
                Query(queue::Query::Browse { queue: name.into(), after: None, max: 4_096 })
            }
            Self::Apply { .. } | Self::Timeline => return None,
        })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.clone().for_queues()) {
            (Self::Queue(name, Action::Send(all)), _) => {
                write!(
                    f,
                    "send items {:?} to {name}",
                    Vec::from_iter(all.iter().map(|it| item_of(&it.0)))
                )
            }
            (_, Some(request)) => f.write_str(&format::request(&request)),
            (Self::Apply { file, is_start }, _) => {
                let who = if *is_start { "a starting node" } else { "an operator" };
                write!(f, "apply {} lines of definitions as {who}", file.lines().count())
            }
            _ => f.write_str("read the clock correction"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(0) => f.write_str("ok"),
            Self::Done(number) => write!(f, "ok, returns {number}"),
            Self::Received(all) => {
                write!(f, "received items {:?}", Vec::from_iter(all.iter().map(|it| it.0)))
            }
            Self::Dropped(all, _) => {
                write!(f, "dropped items {:?}", Vec::from_iter(all.iter().map(|it| it.0)))
            }
            Self::Listed(all) => write!(f, "{} messages", all.len()),
            Self::Job(state) => write!(f, "the job is {state:?}"),
            Self::Timeline(it) => write!(f, "set back by {} ms", it.ahead_millis()),
            Self::Counts { held, delayed, .. } => {
                write!(f, "{held} messages, {delayed} of them delayed")
            }
            Self::Flow { entered, removed, .. } => {
                write!(f, "{entered} messages entered, {removed} removed")
            }
            Self::Full => f.write_str("refused: no room"),
            Self::Refused => f.write_str("refused"),
            Self::Unavailable => f.write_str("unavailable"),
            Self::Unknown => f.write_str("outcome unknown"),
        }
    }
}

impl Answer {
    pub(crate) fn done_if(is_done: bool) -> Self {
        if is_done { Self::Done(0) } else { Self::Refused }
    }

    pub(crate) fn of_dropped(
        all: impl IntoIterator<Item = Message>,
        rest: Option<DroppedFilter>,
    ) -> Self {
        let padding = |it: &Message| (it.body.len() - it.body.trim_ascii_end().len()) as u64;
        Self::Dropped(all.into_iter().map(|it| (item_of(&it), padding(&it))).collect(), rest)
    }

    /// `result` is `None` if the answer does not tell it.
    pub(crate) fn of_job(state: &str, result: Option<Option<&[u8]>>) -> Self {
        let number = |it| String::from_utf8_lossy(it).parse().expect("every result is a number");
        Self::Job(match state {
            "running" => State::Running,
            "completed" => {
                result.map_or(State::CompletedSomehow, |it| State::Completed(it.map(number)))
            }
            "failed" => State::Failed,
            "cancelled" => State::Cancelled,
            _ => State::Queued,
        })
    }

    pub(crate) fn of_record(it: &JobInfo, result: Option<&[u8]>) -> Self {
        Self::of_job(it.state.name(), it.result_omitted.is_none().then_some(result))
    }

    pub(crate) fn of_discards(it: &DroppedStatus) -> Self {
        Self::Done(it.totals.expired + it.totals.evicted)
    }

    pub(crate) fn of_info(it: &QueueInfo) -> Self {
        Self::Counts {
            entered: it.sent_total,
            held: it.available + it.leased + it.delayed,
            delayed: it.delayed,
            dead_lettered: it.dead_lettered_total,
        }
    }

    pub(crate) fn of_flow(it: &QueueFlow) -> Self {
        Self::Flow {
            entered: it.entered,
            held: it.held,
            removed: it.removed.iter().map(|(_, count)| count).sum(),
            evicted: it
                .removed
                .iter()
                .filter(|it| it.0 == RemovalCause::SizeLimit)
                .map(|it| it.1)
                .sum(),
        }
    }
}

/// Whether a change was refused because something else came between its read and its command.
pub(crate) fn is_overtaken(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::Changed | Refusal::HoldsMessages { .. })
}

/// The number of the item that a message carries.
pub(crate) fn item_of(message: &Message) -> u64 {
    String::from_utf8_lossy(&message.body).trim_end().parse().expect("every body is a number")
}
