//! Checks sends: each delivered message was sent, a call stores its messages once, and distinct calls are not merged.

use super::super::history::{Action, Call, Content, Reply};
use super::model::Model;
use crate::checkers::oracle::{Rule, Violation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(model: &Model<'_>) -> Result<(), Violation> {
    check_distinct_ids(model)?;
    check_deliveries_were_sent(model)?;
    check_copies(model)
}

/// Checks that two sends get the same message id only if one can be a retry of the other, or if they share a FIFO
/// deduplication id.
fn check_distinct_ids(model: &Model<'_>) -> Result<(), Violation> {
    let mut told: BTreeMap<&str, Vec<(&Call, Content)>> = BTreeMap::new();
    for call in model.effects.iter().map(|effect| effect.call()) {
        let (Action::Send(entries), Some(Reply::Sent(ids))) = (&call.action, &call.reply) else {
            continue;
        };
        for (content, id) in entries.iter().map(|entry| entry.content).zip(ids) {
            let others = told.entry(id).or_default();
            let is_same = |(other, its): &&(&Call, Content)| {
                *its == content && (content.group.is_some() || call.may_merge_with(other))
            };
            if let Some((other, _)) = others.iter().find(|other| !is_same(other)) {
                let what = format!(
                    "{other} and {call} are different sends, and both are told the id {id}"
                );
                return Err(Violation::new(Rule::DistinctCalls, call.ended_us(), what));
            }
            others.push((call, content));
        }
    }
    Ok(())
}

fn check_deliveries_were_sent(model: &Model<'_>) -> Result<(), Violation> {
    for call in &model.effects {
        let (Action::Receive { max, .. }, Some(Reply::Received(deliveries))) =
            (&call.action, &call.reply)
        else {
            continue;
        };
        let fail = |what| Err(Violation::new(Rule::Integrity, call.ended_us(), what));
        if deliveries.len() as u64 > *max {
            return fail(format!("{} gets {} messages", call.call(), deliveries.len()));
        }
        for delivery in deliveries {
            let offer = model.offers.get(&delivery.content);
            let sends =
                offer.filter(|it| it.queue == call.queue.source_queue()).map(|it| &it.sends);
            if !sends.into_iter().flatten().any(|send| send.began_us() <= call.ended_us()) {
                return fail(format!(
                    "{} gets {delivery}, which nobody has sent there",
                    call.call()
                ));
            }
        }
    }
    Ok(())
}

fn check_copies(model: &Model<'_>) -> Result<(), Violation> {
    let mut copies: BTreeMap<Content, (BTreeSet<&str>, u64)> = BTreeMap::new();
    for message in model.messages.values() {
        let (ids, at_us) = copies.entry(message.key.0).or_default();
        ids.extend(message.key.1.into_iter().chain(message.seen.iter().map(|it| &*it.delivery.id)));
        *at_us = message.latest_store_time_us().max(*at_us);
    }
    for (content, (ids, at_us)) in copies {
        let max = stored_copies_max(model, content, u64::MAX);
        if ids.len() > max {
            let send = model.offers[&content].sends[0].call();
            let what = format!("{send} may store {content} {max} times, and there are {ids:?}");
            return Err(Violation::new(Rule::ExactlyOnce, at_us, what));
        }
    }
    Ok(())
}

/// The most copies of a message payload that may have been stored by `until_us`.
pub(super) fn stored_copies_max(model: &Model<'_>, content: Content, until_us: u64) -> usize {
    let sends = model.offers[&content].sends.iter().filter(|send| send.began_us() <= until_us);
    let copies: usize = sends.map(|send| send.effects_max()).sum();
    if content.group.is_some() { copies.min(1) } else { copies }
}
