//! Checks that no message is lost: each acknowledged message is still queued, was deleted by a receiver, or was removed
//! by a configured limit or by a purge or queue deletion.
//!
//! The final drain shows which messages are still queued. A message with an age limit has expired by then, so its
//! earlier availability is checked against the queue counts and empty receives observed during the run.

use super::super::history::{Action, Call, QueueDescription, Reply, TestQueue};
use super::model::{Message, Model};
use super::sends::stored_copies_max;
use crate::checkers::oracle::{Rule, Violation};

/// Without faults, a long poll must not end empty if a message has been available for this many microseconds.
const LONG_POLL_WAKE_UP_US: u64 = 300_000;

pub(super) fn check(model: &Model<'_>) -> Result<(), Violation> {
    let end_us = model.effects.iter().map(|call| call.ended_us()).fold(0, u64::max);
    if let Some(message) = model.messages.values().find(|it| !model.may_be_removed(it, end_us)) {
        return Err(loss_violation(
            model,
            message,
            end_us,
            "nobody deleted it, and the queue is empty",
        ));
    }
    for call in model.effects.iter().map(|effect| effect.call()) {
        match (&call.action, &call.reply) {
            (_, Some(Reply::Described(description))) => check_counts(model, call, *description)?,
            (Action::Receive { .. }, Some(Reply::Received(got))) if got.is_empty() => {
                check_empty_receive(model, call)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn loss_violation(
    model: &Model<'_>,
    message: &Message<'_>,
    at_us: u64,
    witness: &str,
) -> Violation {
    let (stored_us, delay_us) = (message.latest_store_time_us(), message.delay_us);
    let what =
        format!("{message} was stored by {stored_us} us with a delay of {delay_us} us; {witness}");
    match model.possible_delayed_removal(message.queue, message.sent_us) {
        Some(late) => {
            let what =
                format!("{what}; {} had ended before the send, and may have run late", late.call());
            Violation::new(Rule::NoLateEffect, at_us, what)
        }
        None => Violation::new(Rule::Conservation, at_us, what),
    }
}

/// When the message was last delivered.
fn last_seen_us(message: &Message<'_>) -> u64 {
    message.seen.iter().map(|seen| seen.until_us).fold(0, u64::max)
}

fn check_counts(model: &Model<'_>, call: &Call, told: QueueDescription) -> Result<(), Violation> {
    let (from_us, until_us) = (call.last().began_us, call.ended_us());
    let messages = || model.messages.values().filter(|it| it.queue == call.queue);
    let fail = |rule, what| {
        Err(Violation::new(rule, until_us, format!("{call} is told {told:?}, {what}")))
    };

    let present =
        Vec::from_iter(messages().filter(|it| model.is_surely_present(it, from_us, until_us)));
    if told.total() < present.len() as u64 {
        let count = present.len();
        let Some(lost) = present.into_iter().rfind(|it| last_seen_us(it) < from_us) else {
            return fail(Rule::Counts, format!("and {count} messages are there"));
        };
        let witness =
            format!("it is one of {count} that must be there when {call} is told {told:?}");
        return Err(loss_violation(model, lost, until_us, &witness));
    }
    let available =
        present.iter().filter(|it| model.is_surely_available(it, from_us, until_us)).count();
    if told.available < available as u64 {
        return fail(Rule::Counts, format!("and {available} messages are available"));
    }

    let offers = model.offers.iter().filter(|(_, offer)| offer.queue == call.queue.source_queue());
    let stored: usize =
        offers.map(|(content, _)| stored_copies_max(model, *content, until_us)).sum();
    let all = model.messages.values().filter(|it| it.queue == call.queue.source_queue());
    let gone = all.filter(|it| model.removing_call(it, call.queue, from_us).is_some()).count();
    let max = stored.saturating_sub(gone) as u64;
    if told.total() > max {
        return fail(Rule::Counts, format!("and at most {max} messages can be there"));
    }
    Ok(())
}

fn check_empty_receive(model: &Model<'_>, call: &Call) -> Result<(), Violation> {
    let (attempt, conditions) = (call.last(), model.conditions);
    let until_us = attempt.ended_us;
    let mut stops = conditions
        .stops
        .iter()
        .filter(|it| it.asked_us <= until_us && attempt.began_us <= it.restarted_us);
    let is_calm = until_us < conditions.calm_until_us && stops.clone().next().is_none();
    // A stopping node gives empty answers to long polls, even if messages are available.
    if stops.any(|stop| stop.node == attempt.node) || call.queue == TestQueue::DeadLetters {
        return Ok(());
    }
    let from_us = if is_calm {
        attempt.began_us.max(until_us.saturating_sub(LONG_POLL_WAKE_UP_US))
    } else {
        attempt.began_us
    };
    let mut messages = model.messages.values().filter(|it| it.queue == call.queue);
    let Some(message) = messages.find(|it| model.is_surely_available(it, from_us, until_us)) else {
        return Ok(());
    };
    let witness = format!("it must be available when {call} gets nothing");
    let is_lost = last_seen_us(message) < from_us;
    Err(match is_lost {
        true => loss_violation(model, message, until_us, &witness),
        false => Violation::new(Rule::Visibility, until_us, format!("{message}: {witness}")),
    })
}
