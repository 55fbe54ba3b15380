//! Checks deliveries: no hidden or removed message is delivered, each delivery counts once, and FIFO groups keep order.

use super::super::history::{Action, Reply, TestQueue};
use super::model::{Message, Model, ObservedDelivery, PossibleSettlement};
use crate::checkers::oracle::{Rule, Violation};

pub(super) fn check(model: &Model<'_>) -> Result<(), Violation> {
    for message in model.messages.values() {
        for seen in &message.seen {
            let found = check_not_removed(model, message, seen)
                .or_else(|| check_receive_count(model, message, seen))
                .or_else(|| check_visibility(model, message, seen))
                .or_else(|| check_group_order(model, message, seen));
            if let Some((rule, what)) = found {
                let what = format!("{} gets {}, {what}", seen.receive.call(), seen.delivery);
                return Err(Violation::new(rule, seen.until_us, what));
            }
        }
    }
    Ok(())
}

/// The rule that a delivery breaks, and how.
type BrokenRule = Option<(Rule, String)>;

fn check_not_removed<'a>(
    model: &Model<'a>,
    message: &Message<'a>,
    seen: &ObservedDelivery<'_>,
) -> BrokenRule {
    if let Some(remover) = model.removing_call(message, seen.receive.queue, seen.from_us) {
        return Some((Rule::Linearizability, format!("after {} has succeeded", remover.call())));
    }
    let mut dead = message.deliveries_from(TestQueue::DeadLetters);
    (seen.receive.queue == TestQueue::Redriven && dead.any(|dead| dead.until_us <= seen.from_us))
        .then(|| (Rule::Linearizability, "which is a dead letter by now".to_owned()))
}

fn check_receive_count(
    model: &Model<'_>,
    message: &Message<'_>,
    seen: &ObservedDelivery<'_>,
) -> BrokenRule {
    let (queue, count) = (seen.receive.queue, seen.delivery.receive_count);
    let (max, limit) = (model.deliveries_max(message, seen.until_us), model.limits.receives_max);
    let is_other = |other: &&ObservedDelivery<'_>| !std::ptr::eq(other.delivery, seen.delivery);
    let is_not_lower = |other: &&ObservedDelivery<'_>| {
        let theirs = other.delivery.receive_count;
        theirs == count || theirs > count && other.until_us <= seen.from_us
    };
    // By the delivery contract, a lease that began before an outage and runs out does not count towards the limit.
    let outages = model.conditions.outages_us.iter().filter(|at_us| **at_us <= seen.until_us);
    let excused = outages.filter(|at_us| model.deliveries_max(message, **at_us) > 0).count() as u64;
    engine::probes::Probe("an outage excuses a delivery beyond the limit")
        .hit_if(queue == TestQueue::Redriven && count > limit && count <= limit + excused);
    let what = if let Some(other) =
        message.deliveries_from(queue).filter(is_other).find(is_not_lower)
    {
        format!("and {} got {}", other.receive.call(), other.delivery)
    } else if queue == TestQueue::DeadLetters {
        (max < limit).then(|| format!("a dead letter after at most {max} of {limit} deliveries"))?
    } else if queue == TestQueue::Redriven && count > limit + excused {
        format!("beyond the limit of {limit} deliveries")
    } else {
        (count == 0 || count > max).then(|| format!("after at most {max} deliveries"))?
    };
    Some((Rule::Counts, what))
}

fn check_visibility(
    model: &Model<'_>,
    message: &Message<'_>,
    seen: &ObservedDelivery<'_>,
) -> BrokenRule {
    let due_us = message.sent_us + message.delay_us;
    if model.is_timer_surely_running(seen.until_us, due_us) {
        return Some((Rule::Visibility, format!("which is delayed until {due_us} us")));
    }
    let is_earlier =
        |other: &&ObservedDelivery<'_>| other.delivery.receive_count < seen.delivery.receive_count;
    message.deliveries_from(seen.receive.queue).filter(is_earlier).find_map(|earlier| {
        let until_us = hidden_until_us(model, message, earlier, seen.until_us);
        let holder = earlier.receive.call();
        let what = || format!("which is hidden for {holder} until {until_us} us");
        model.is_timer_surely_running(seen.until_us, until_us).then(|| (Rule::Visibility, what()))
    })
}

/// The earliest end of a delivery's visibility timeout, given the visibility changes requested before `at_us`.
fn hidden_until_us(
    model: &Model<'_>,
    message: &Message<'_>,
    seen: &ObservedDelivery<'_>,
    at_us: u64,
) -> u64 {
    let changes = message.settlements.iter().filter(|it| it.effect.began_us() <= at_us);
    let changes = Vec::from_iter(changes.filter_map(|it| Some((it, it.hides_us?))));
    let earliest_us = |from_us: u64, span_us: u64| {
        let later = changes.iter().filter(|(it, _)| it.effect.latest_effect_us() >= from_us);
        let ends = later.map(|(it, hides_us)| it.effect.began_us().max(from_us) + hides_us);
        ends.fold(from_us + span_us, u64::min)
    };
    let until_us = earliest_us(seen.from_us, seen.visibility_us);
    let is_in_time = |it: &PossibleSettlement<'_>| {
        it.is_sure
            && it.effect.queue == seen.receive.queue
            && seen.until_us <= it.effect.began_us()
            && model.is_timer_surely_running(it.effect.ended_us(), until_us)
    };
    let extensions = changes.iter().filter(|(it, _)| is_in_time(it));
    extensions
        .map(|(it, hides_us)| earliest_us(it.effect.began_us(), *hides_us))
        .fold(until_us, u64::max)
}

/// Checks FIFO order: each earlier message of the group must be deleted, or come earlier in the same answer.
fn check_group_order(
    model: &Model<'_>,
    message: &Message<'_>,
    seen: &ObservedDelivery<'_>,
) -> BrokenRule {
    let group = message.key.0.group?;
    let Some(Reply::Received(answer)) = &seen.receive.reply else { return None };
    let ahead = answer.iter().take_while(|it| !std::ptr::eq(*it, seen.delivery));
    let ahead = Vec::from_iter(ahead.map(|it| it.content));
    let batch = match &model.offers[&message.key.0].sends[..] {
        [send] => Some(&send.call().action),
        _ => None,
    };
    let batch = if let Some(Action::Send(entries)) = batch { &entries[..] } else { &[] };
    let batch = batch.iter().map(|it| it.content).take_while(|it| *it != message.key.0);
    let batch = Vec::from_iter(batch);
    let is_overtaken = |other: &&Message<'_>| {
        let content = other.key.0;
        content.group == Some(group)
            && (other.latest_store_time_us() < message.sent_us || batch.contains(&content))
            && !ahead.contains(&content)
            && !model.may_be_removed(other, seen.until_us)
    };
    let other = model.messages.values().find(is_overtaken)?;
    Some((Rule::QueueOrder, format!("while the earlier {other} is still there")))
}
