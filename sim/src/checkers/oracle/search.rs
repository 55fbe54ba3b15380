//! Linearizability by search (Wing and Gong, 1993; Lowe's memoisation, 2017), for small histories.
//!
//! The cross-check of `precedence` and `replay`: it knows nothing of logs, entries or positions, only
//! of ids that go into queues and come out, and tries every order that real time allows. Exponential
//! in the number of concurrent operations, so it refuses long histories. Covers sends, takes, browses,
//! deletes and purges; leases end by log time, which a history does not show.

use crate::history::request::Request;
use crate::history::{Action, History, Outcome};
use engine::ids::MessageId;
use queues::{Command, Query, ReceiveMode, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// Longest history that is searched.
pub const OPERATIONS_MAX: usize = 64;
/// An operation without an answer may take effect at any later point, so each multiplies the orders.
const UNANSWERED_MAX: usize = 6;

/// A client request, reduced to the queue names, message ids and counts that the linearizability search needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// Send messages with these ids to these queues.
    Send(Vec<(String, MessageId)>),
    /// Take the oldest messages.
    Take {
        /// The queue's name.
        queue: String,
        /// The maximum number of messages.
        max: usize,
    },
    /// Read the oldest messages without removing them.
    Browse {
        /// The queue's name.
        queue: String,
        /// The maximum number of messages.
        max: usize,
    },
    /// Remove messages by id.
    Delete {
        /// The queue's name.
        queue: String,
        /// The messages to remove.
        ids: Vec<MessageId>,
    },
    /// Remove all messages.
    Purge {
        /// The queue's name.
        queue: String,
    },
}

/// The answer to a [`Question`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObservedReply {
    /// For each message, whether it was a duplicate.
    Duplicates(Vec<bool>),
    /// The returned messages, in order.
    Messages(Vec<MessageId>),
    /// For each id, whether a message was deleted.
    Deleted(Vec<bool>),
    /// The number of messages removed.
    Purged(u64),
}

/// A client operation that the search must place in a linear order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// When it was invoked.
    pub invoked_us: u64,
    /// When it returned; `u64::MAX` if its outcome is unknown, and then it may never take effect.
    pub returned_us: u64,
    /// The client's request.
    pub question: Question,
    /// The answer, if one arrived.
    pub told: Option<ObservedReply>,
}

/// The sequential model of the search: queues that hold only message ids.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IdQueues {
    known: BTreeSet<(String, MessageId)>,
    queues: BTreeMap<String, Vec<MessageId>>,
}

impl IdQueues {
    /// Returns whether the message is a duplicate.
    fn send(&mut self, queue: &str, id: MessageId) -> bool {
        let is_new = self.known.insert((queue.into(), id));
        self.queues.entry(queue.into()).or_default().extend(is_new.then_some(id));
        !is_new
    }

    fn apply(&mut self, question: &Question) -> ObservedReply {
        let empty = Vec::new();
        match question {
            Question::Send(messages) => {
                let sent = messages.iter().map(|(queue, id)| self.send(queue, *id));
                ObservedReply::Duplicates(sent.collect())
            }
            Question::Take { queue, max } => {
                let ids = self.queues.entry(queue.clone()).or_default();
                ObservedReply::Messages(ids.drain(..ids.len().min(*max)).collect())
            }
            Question::Browse { queue, max } => {
                let ids = self.queues.get(queue).unwrap_or(&empty);
                ObservedReply::Messages(ids.iter().take(*max).copied().collect())
            }
            Question::Delete { queue, ids } => {
                let waiting = self.queues.entry(queue.clone()).or_default();
                let delete = |id: &MessageId| {
                    let at = waiting.iter().position(|other| other == id);
                    at.map(|at| waiting.remove(at)).is_some()
                };
                ObservedReply::Deleted(ids.iter().map(delete).collect())
            }
            Question::Purge { queue } => {
                let ids = self.queues.entry(queue.clone()).or_default();
                let count = ids.len() as u64;
                ids.clear();
                ObservedReply::Purged(count)
            }
        }
    }
}

/// Converts a history for the search; `None` if it is too long or has unsupported operations, such as leases.
#[must_use]
pub fn events(history: &History) -> Option<Vec<Event>> {
    let events = history.operations.iter().map(|operation| {
        let question = question_from_action(&operation.action)?;
        let (told, returned_us) = match &operation.outcome {
            Outcome::Unknown | Outcome::Failed { .. } => (None, u64::MAX),
            Outcome::Replied { reply, messages, .. } => {
                (Some(observed_result(reply, messages)?), operation.returned_us)
            }
        };
        Some(Event { invoked_us: operation.invoked_us, returned_us, question, told })
    });
    let events: Vec<Event> = events.collect::<Option<_>>()?;
    let unanswered = events.iter().filter(|event| event.told.is_none()).count();
    (events.len() <= OPERATIONS_MAX && unanswered <= UNANSWERED_MAX).then_some(events)
}

fn question_from_action(action: &Action) -> Option<Question> {
    let command = match action {
        Action::Command(Request::Command(command)) => command,
        Action::Query(Request::Query(Query::Browse { queue, after: None, max })) => {
            return Some(Question::Browse { queue: queue.clone(), max: *max as usize });
        }
        Action::Command(_) | Action::Query(_) | Action::StaleQuery(_) => return None,
    };
    match command {
        Command::Send { messages } => Some(Question::Send(
            messages.iter().map(|message| (message.to.clone(), message.id)).collect(),
        )),
        Command::Receive { queue, max, mode: ReceiveMode::Take } => {
            Some(Question::Take { queue: queue.clone(), max: *max as usize })
        }
        Command::Delete { queue, ids } => {
            Some(Question::Delete { queue: queue.clone(), ids: ids.clone() })
        }
        Command::Purge { queue } => Some(Question::Purge { queue: queue.clone() }),
        Command::Receive { mode: ReceiveMode::Lease { .. }, .. }
        | Command::Acknowledge { .. }
        | Command::Nack { .. }
        | Command::Extend { .. }
        | Command::Configure { .. } => None,
    }
}

fn observed_result(reply: &Reply, messages: &[MessageId]) -> Option<ObservedReply> {
    match reply {
        Reply::SentOne(sent) => Some(ObservedReply::Duplicates(vec![sent.duplicate])),
        Reply::SentMany(sent) => {
            Some(ObservedReply::Duplicates(sent.iter().map(|sent| sent.duplicate).collect()))
        }
        Reply::Received { .. } | Reply::Browsed(_) => {
            Some(ObservedReply::Messages(messages.to_vec()))
        }
        Reply::Deleted(deleted) => Some(ObservedReply::Deleted(deleted.clone())),
        Reply::Purged(count) => Some(ObservedReply::Purged(*count)),
        Reply::Settled(_)
        | Reply::Got(_)
        | Reply::Queues(_)
        | Reply::Available(_)
        | Reply::Configured
        | Reply::Moved { .. }
        | Reply::Invalid(_) => None,
    }
}

/// Whether some order of the events respects real time and explains every answer.
///
/// # Panics
/// If there are more than [`OPERATIONS_MAX`] events.
#[must_use]
pub fn is_linearizable(events: &[Event]) -> bool {
    assert!(events.len() <= OPERATIONS_MAX, "{} events are too many to search", events.len());
    let answered = events.iter().enumerate().filter(|(_, event)| event.told.is_some());
    let goal = answered.fold(0_u64, |mask, (ordinal, _)| mask | 1 << ordinal);
    let mut seen: BTreeSet<(u64, IdQueues)> = BTreeSet::new();
    let mut open = vec![(0_u64, IdQueues::default())];
    while let Some((placed, ids)) = open.pop() {
        if placed & goal == goal {
            return true;
        }
        let is_open = |ordinal: usize| placed >> ordinal & 1 == 0;
        // To respect real time, the next event in the order must have been invoked before any remaining event returned.
        let unplaced = events.iter().enumerate().filter(|(ordinal, _)| is_open(*ordinal));
        let horizon = unplaced.clone().map(|(_, event)| event.returned_us).min();
        for (ordinal, event) in unplaced {
            if Some(event.invoked_us) > horizon {
                continue;
            }
            let mut next = ids.clone();
            let would_tell = next.apply(&event.question);
            if event.told.as_ref().is_some_and(|told| *told != would_tell) {
                continue;
            }
            let state = (placed | 1 << ordinal, next);
            if seen.insert(state.clone()) {
                open.push(state);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;
    use crate::support::streams::Stream;

    /// A history of overlapping operations that is linearizable by construction: the operations were applied one by
    /// one.
    fn good_history(seed: u64) -> Vec<Event> {
        let mut stream = Stream::new(seed, "history");
        let mut ids = IdQueues::default();
        let mut events = Vec::new();
        for at in 1..=stream.between(4, 14) {
            let queue = format!("q{}", stream.between(0, 1));
            let max = stream.between(1, 3) as usize;
            let question = match stream.between(0, 5) {
                0..=2 => Question::Send(vec![(queue, id(stream.between(1, 12)))]),
                3 => Question::Take { queue, max },
                4 => Question::Browse { queue, max },
                _ => Question::Delete { queue, ids: vec![id(stream.between(1, 12))] },
            };
            let is_lost = stream.one_in(8);
            let told = if is_lost && stream.one_in(2) { None } else { Some(ids.apply(&question)) };
            let event = Event {
                invoked_us: (at * 100).saturating_sub(stream.between(0, 250)),
                returned_us: if is_lost { u64::MAX } else { at * 100 + stream.between(0, 250) },
                question,
                told: told.filter(|_| !is_lost),
            };
            events.push(event);
        }
        events.sort_by_key(|event| event.invoked_us);
        events
    }

    fn event(invoked_us: u64, returned_us: u64, question: Question, told: ObservedReply) -> Event {
        Event { invoked_us, returned_us, question, told: Some(told) }
    }

    /// A send of message 1 whose reply reports it as new.
    fn sent(queue: &str) -> Event {
        event(
            0,
            10,
            Question::Send(vec![(queue.to_owned(), id(1))]),
            ObservedReply::Duplicates(vec![false]),
        )
    }

    #[test]
    fn histories_made_in_one_order_are_linearizable() {
        for seed in 0..300 {
            let events = good_history(seed);
            assert!(is_linearizable(&events), "seed {seed}: {events:#?}");
        }
    }

    #[test]
    fn a_message_from_nowhere_is_noticed_in_every_history() {
        for seed in 0..300 {
            let mut events = good_history(seed);
            let Some(event) = events
                .iter_mut()
                .find(|event| matches!(event.told, Some(ObservedReply::Messages(_))))
            else {
                continue;
            };
            event.told = Some(ObservedReply::Messages(vec![id(999)]));
            assert!(!is_linearizable(&events), "seed {seed}: {events:#?}");
        }
    }

    #[test]
    fn a_read_that_misses_an_acknowledged_send_is_noticed() {
        let browse = Question::Browse { queue: "q".to_owned(), max: 5 };
        let stale = event(11, 20, browse.clone(), ObservedReply::Messages(Vec::new()));
        let overlapping = event(9, 20, browse, ObservedReply::Messages(Vec::new()));
        assert!(!is_linearizable(&[sent("q"), stale]));
        assert!(is_linearizable(&[sent("q"), overlapping]));
    }

    #[test]
    fn two_queues_may_take_one_id_and_one_queue_may_not() {
        assert!(is_linearizable(&[sent("q"), sent("r")]));
        assert!(!is_linearizable(&[sent("q"), sent("q")]));
    }

    #[test]
    fn a_message_taken_twice_is_noticed() {
        let take = Question::Take { queue: "q".to_owned(), max: 1 };
        let taken = event(0, 10, take, ObservedReply::Messages(vec![id(1)]));
        assert!(is_linearizable(&[sent("q"), taken.clone()]));
        assert!(!is_linearizable(&[sent("q"), taken.clone(), taken]));
    }
}
