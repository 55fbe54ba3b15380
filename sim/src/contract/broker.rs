//! The way from an application to a cluster.

use super::tick_checker::Entry;
use engine::queue::{Action, LeaseRef, Message, QueueFlow, QueueInfo, TopicAction, Transaction};
use std::fmt;
use std::pin::Pin;

pub(crate) type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

pub(crate) trait Broker {
    /// The time since the run began.
    fn now_ms(&self) -> u64;
    /// The true time, in milliseconds since 1970.
    fn utc_ms(&self) -> u64;
    fn sleep(&self, millis: u64) -> Task<'_>;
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
    /// The ticks and markers in a queue.
    Entries(&'static str),
    /// By how many milliseconds an operator has set the clock back.
    ClockCorrection,
    /// How many subscriptions of a topic are replaying.
    Replaying(&'static str),
    /// Applies a definitions file, as a starting node or as an operator does.
    #[allow(dead_code, reason = "the lockstep world has no definitions")]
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
    /// With their timestamps.
    Entries(Vec<(Entry, u64)>),
    Counts {
        entered: u64,
        held: u64,
        dead_lettered: u64,
    },
    Flow {
        entered: u64,
        held: u64,
        removed: u64,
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

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name, Action::Send(all)) => write!(
                f,
                "send {:?} to {name}",
                Vec::from_iter(all.iter().map(|it| item_of(&it.0)))
            ),
            Self::Commit(it) => {
                let inputs = Vec::from_iter(
                    it.settle.iter().map(|(queue, lease, _)| format!("{queue} {}", lease.position)),
                );
                let outputs = Vec::from_iter(
                    it.put
                        .iter()
                        .map(|it| format!("{} to {}", item_of(&it.message), it.message.to)),
                );
                write!(f, "commit: ack [{}], send [{}]", inputs.join(", "), outputs.join(", "))
            }
            other => write!(f, "{other:?}"),
        }
    }
}

impl Answer {
    pub(crate) fn done_if(is_done: bool) -> Self {
        if is_done { Self::Done(0) } else { Self::Refused }
    }

    pub(crate) fn of_info(it: &QueueInfo) -> Self {
        Self::Counts {
            entered: it.sent_total,
            held: it.available + it.leased + it.delayed,
            dead_lettered: it.dead_lettered_total,
        }
    }

    pub(crate) fn of_flow(it: &QueueFlow) -> Self {
        Self::Flow {
            entered: it.entered,
            held: it.held,
            removed: it.removed.iter().map(|(_, count)| count).sum(),
        }
    }
}

/// The number of the item that a message carries.
pub(crate) fn item_of(message: &Message) -> u64 {
    String::from_utf8_lossy(&message.body).parse().expect("every body is a number")
}
