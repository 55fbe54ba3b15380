//! Order within a message group: messages are first delivered in the order of sending, and none is delivered while an
//! earlier message of its group is leased.
//!
//! Messages without group and delay keep their order too, within one priority, so this rule takes over from
//! `queue_order` where a queue has groups, delays or priorities.
//! It checks only messages whose send was answered, and stops once a redrive may have moved old
//! messages back. It leaves out the expired messages that may have come back late.

use super::seen::{
    ClientObservations, Delivery, EffectInterval, get_or_insert_list, violation_between,
};
use super::{Rule, Violation};
use queues::Action;
use std::collections::{BTreeMap, BTreeSet};

/// Checks all queues but those that are ordered `by_sent_at`. The earliest redrive into each queue comes from
/// [`earliest_redrive_us`], and `removals` from [`expired_to_removals`].
pub(super) fn check(
    seen: &ClientObservations,
    by_sent_at: &BTreeSet<&str>,
    redriven_us: &BTreeMap<&str, u64>,
    removals: &[(&str, EffectInterval)],
) -> Result<(), Violation> {
    let mut groups = Vec::<(_, BTreeMap<_, _>)>::new();
    for (ordinal, delivery) in seen.deliveries.iter().enumerate().filter(|it| it.1.attempt == 1) {
        let (queue, position) = (&*delivery.queue, delivery.held.position);
        if let Some(sending) = seen.sent_message_at(position)
            && (sending.options.group.is_some()
                || sending.options.delay_millis == 0 && sending.options.deliver_at_millis.is_none())
            && (sending.options.group.is_some() || !seen.may_have_been_hidden(sending))
            && !by_sent_at.contains(queue)
            && redriven_us.get(queue).is_none_or(|us| delivery.span.replied_us < *us)
        {
            let may_be_late = removals.iter().any(|&(from, removal)| {
                from == queue && !removal.precedes(sending.span) && !delivery.span.precedes(removal)
            });
            let key = (queue, &sending.options.group, sending.options.priority);
            let firsts = get_or_insert_list(&mut groups, key);
            if !may_be_late {
                firsts.insert(position, ordinal);
            }
            engine::probes::Probe("an expired message comes back after a later one was delivered")
                .hit_if(may_be_late && firsts.keys().next_back() > Some(&position));
        }
    }
    for ((queue, group, _), firsts) in groups {
        // Compare each message with only two later ones: its direct successor, and the one whose delivery was answered
        // first.
        let mut later: Option<[usize; 2]> = None;
        for (&position, &ordinal) in firsts.iter().rev() {
            for other in later.into_iter().flatten() {
                let Some(span) = proof_of_overtaking(seen, ordinal, other, group.is_some()) else {
                    continue;
                };
                let Delivery { held, span: other, .. } = seen.deliveries[other];
                let explanation = format!(
                    "order within a group: {queue} delivered {} of group {group:?} while {position} waited or was held",
                    held.position
                );
                return violation_between(Rule::QueueOrder, [other, span], explanation);
            }
            let replied_us = |ordinal: &usize| seen.deliveries[*ordinal].span.replied_us;
            let first = later.map_or(ordinal, |[_, first]| first);
            later = Some([ordinal, core::cmp::min_by_key(first, ordinal, replied_us)]);
        }
    }
    Ok(())
}

/// Finds a request whose timing proves that a later message (delivery `late`) overtook an earlier message (delivery
/// `early`); `None` if there is no such proof.
fn proof_of_overtaking(
    seen: &ClientObservations,
    early: usize,
    late: usize,
    is_grouped: bool,
) -> Option<EffectInterval> {
    let (Delivery { span, held, .. }, other) =
        (&seen.deliveries[early], seen.deliveries[late].span);
    if span.id == other.id {
        return (late < early).then_some(*span);
    }
    let settled = seen.settlements(*held).iter().filter(|_| is_grouped).map(|(span, _)| *span);
    settled.chain([*span]).find(|span| span.is_answered() && other.precedes(*span))
}

/// For each queue, the earliest time at which a redrive, restore or expiry may have moved messages into it. `origins` are the
/// queues that have dead-letter queues.
pub(super) fn earliest_redrive_us<'a>(
    seen: &'a ClientObservations,
    mut origins: Vec<&'a str>,
) -> BTreeMap<&'a str, u64> {
    let redrives = seen.changes.iter().filter_map(|(span, it)| match &it.action {
        Action::StartRedrive { to, .. } | Action::RedriveMessage { to, .. } => {
            Some((span.invoked_us, &*it.queue, to.as_deref()))
        }
        _ => None,
    });
    origins.extend(redrives.clone().filter_map(|(_, from, to)| to.and(Some(from))));
    let mut since_us = BTreeMap::new();
    let mut note = |queue: &'a str, at_us: u64| {
        since_us.entry(queue).and_modify(|us| *us = at_us.min(*us)).or_insert(at_us);
    };
    for (span, it) in &seen.changes {
        if let Action::Create(settings) | Action::Update(settings) = &it.action
            && let Some(to) = &settings.expired_to
        {
            origins.push(&it.queue);
            note(to, span.invoked_us);
        } else if let Action::RestoreDropped { .. } = it.action {
            note(&it.queue, span.invoked_us);
        }
    }
    for (at_us, from, to) in redrives {
        let targets = if to.is_some() { to.as_slice() } else { &origins };
        for to in targets.iter().filter(|to| **to != from) {
            note(to, at_us);
        }
    }
    since_us
}

/// The updates that may have removed a queue's `expired_to`. Expired messages that waited for room there come back.
pub(super) fn expired_to_removals(seen: &ClientObservations) -> Vec<(&str, EffectInterval)> {
    let has_had_one = |queue: &str, update: EffectInterval| {
        seen.changes.iter().any(|(span, it)| {
            matches!(&it.action, Action::Create(new) | Action::Update(new) if new.expired_to.is_some())
                && it.queue == queue
                && !update.precedes(*span)
        })
    };
    let removals = seen.changes.iter().filter(|(span, it)| {
        matches!(&it.action, Action::Update(new) if new.expired_to.is_none())
            && has_had_one(&it.queue, *span)
    });
    removals.map(|(span, it)| (&*it.queue, *span)).collect()
}
