//! The black-box checker of the delivery contract. It imports nothing, so it cannot share a mistake with the engine.
//!
//! A finding reads `name: details`. Next: `facts` for the history, `loss`, `delivery`, `order` and `deadlines` for the rules.

pub(super) mod clocks;
mod deadlines;
mod delivery;
pub(super) mod facts;
mod loss;
mod order;
mod queue;
pub(super) mod tenants;
#[cfg(test)]
mod tests;

use facts::{Conditions, Event, Fact, Name, Scrutiny};
use queue::{Delivery, Queue, Send};
use std::collections::BTreeMap;

/// The name with which a finding begins.
pub(crate) fn name_of(finding: &str) -> Option<&str> {
    let (name, _) = finding.split_once(": ")?;
    name.bytes().all(|it| it.is_ascii_lowercase()).then_some(name)
}

/// Returns how much was judged, or else a finding.
pub(super) fn check(history: &[Event], conditions: Conditions<'_>) -> Result<Scrutiny, String> {
    let (mut served, mut fed_by) = (BTreeMap::new(), BTreeMap::new());
    for event in history {
        match event.fact {
            Fact::Serves(other) => served.extend([(event.queue, other)]),
            Fact::Feeds(next) => fed_by.extend([(next, event.queue)]),
            _ => {}
        }
    }
    let (mut queues, mut sends) = (BTreeMap::<Name, Queue<'_>>::new(), BTreeMap::new());
    for &Event { queue: from, span, ref fact } in history {
        let name = *served.get(from).unwrap_or(&from);
        let queue =
            queues.entry(name).or_insert_with(|| Queue { name, conditions, ..Queue::default() });
        match *fact {
            Fact::Sent { message, is_confirmed, repeats, repeated_until } => {
                sends.insert(
                    message.number,
                    Send { message, span, is_confirmed, repeats, repeated_until, is_shared: false },
                );
            }
            Fact::Broken(ref what) => return Err(format!("{what}, in `{from}`")),
            Fact::Tenants(ref it) => {
                it.check(&conditions).map_err(|it| format!("{it}, in `{from}`"))?
            }
            Fact::Handled { item, lease_ms, settled_ms, ended_ms, end } => {
                let delivery =
                    Delivery { from, receive: span, lease_ms, settled_ms, ended_ms, end };
                queue.deliveries.entry(item).or_default().push(delivery);
            }
            Fact::Balanced { entered, held, removed, .. } if entered != held + removed => {
                return Err(format!(
                    "unbalanced: {entered} messages entered `{from}`, {held} are held and {removed} left"
                ));
            }
            _ => queue.facts.push((from, span, fact)),
        }
    }
    for send in sends.values_mut().filter(|it| it.message.ttl_ms.is_some()) {
        send.is_shared = queues.values().filter(|it| it.arrival(*send).copies_max > 0).count() > 1;
    }
    let (mut findings, mut scrutiny) = (Vec::new(), Scrutiny::default());
    for &name in queues.keys() {
        let stages = std::iter::successors(Some(name), |it| fed_by.get(it).copied());
        let stages = Vec::from_iter(stages.map(|it| &queues[it]));
        let found = judge(&stages, &sends, &mut scrutiny);
        findings.extend(found.into_iter().map(|what| format!("{what}, in `{name}`")));
    }
    findings.into_iter().next().map_or(Ok(scrutiny), Err)
}

/// Judges the first of `stages`. The others are the earlier stages of its pipeline, back to where the messages were sent.
fn judge(
    stages: &[&Queue<'_>],
    sends: &BTreeMap<u64, Send>,
    scrutiny: &mut Scrutiny,
) -> Vec<String> {
    let (queue, source) = (stages[0], stages[stages.len() - 1]);
    let is_tick = |item: u64| queue.has(|it| matches!(*it, Fact::Scheduled(own) if own == item));
    let invented = queue.deliveries.keys().filter(|it| !sends.contains_key(it) && !is_tick(**it));
    let mut findings =
        Vec::from_iter(invented.map(|item| {
            format!("invented: delivered item {item}, which was refused or never sent")
        }));
    let mut arrivals = Vec::from_iter(sends.values().map(|send| source.arrival(*send)));
    arrivals.retain(|it| it.copies_max > 0 || !queue.deliveries_of(&it.send.message).is_empty());
    for arrival in &arrivals {
        let Send { message, span, .. } = arrival.send;
        let is_acknowledged = queue.is_acknowledged(&message);
        scrutiny.confirmed += u64::from(arrival.is_certain);
        scrutiny.acknowledged += u64::from(arrival.is_certain && is_acknowledged);
        scrutiny.may_be_lost += u64::from(arrival.is_certain && !queue.is_due(arrival, &arrivals));
        scrutiny.delivered += u64::from(!queue.deliveries_of(&message).is_empty());
        let loss = (!is_acknowledged && queue.is_owed(arrival, &arrivals))
            .then(|| queue.describe_loss(&message, &arrivals));
        let found = loss.into_iter().chain(queue.check_deliveries(arrival).err());
        findings.extend(found.map(|what| format!("{what}: {message:?}, sent at {} ms", span.from)));
    }
    let ordered = match stages.get(1) {
        Some(previous) => queue.check_order(&previous.passed_on(&arrivals)),
        None => queue.check_order(&arrivals),
    };
    let results = [
        ordered.map(|count| scrutiny.ordered += count),
        queue.check_dead_letters(&arrivals),
        queue.check_dropped(&arrivals),
        queue.check_dates(),
        queue.check_age_limit(&arrivals),
        queue.check_progress(&arrivals),
        if queue.may_be_abandoned(queue.name) { Ok(()) } else { queue.check_ticks() },
    ];
    findings.extend(results.into_iter().filter_map(Result::err));
    findings
}
