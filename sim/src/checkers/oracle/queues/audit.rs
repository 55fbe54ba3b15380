//! Compares with the reference model what a node tells of each message, and of where a queue's messages went.

use super::QueueModel;
use super::queue::{HoldState, Queue, QueuedMessage};
use crate::support::difference;
use core::fmt::Debug;
use engine::limits::FAILURES_PER_READ_MAX;
use queues::{Inquiry, Lease, MessageDetails, Outcome, RemovalCause, Target};
use std::collections::BTreeMap;

type Ask<'a> = &'a dyn Fn(Inquiry) -> Option<Outcome>;

pub(super) fn compare<T: PartialEq + Debug>(
    what: &str,
    name: &str,
    expected: T,
    actual: T,
) -> Result<(), String> {
    if expected == actual {
        Ok(())
    } else {
        Err(format!("the {what} of {name:?}: {}", difference::between(&expected, &actual)))
    }
}

impl QueueModel {
    pub(crate) fn audit(&self, ask: Ask<'_>) -> Result<(), String> {
        if !self.has_contract() {
            return Ok(());
        }
        for number in self.numbers.values().filter(|it| !self.queues[**it].is_room) {
            let queue = &self.queues[*number];
            self.audit_messages(queue, ask)?;
            self.audit_jobs(&queue.name, ask)?;
            self.audit_tenants(&queue.name, false, ask)?;
            let buffer = self.rooms.get(number).map(|it| &self.queues[*it]);
            audit_flow(Target::Queue(queue.name.clone()), queue, buffer, ask)?;
        }
        for (name, topic) in &self.topics.by_name {
            audit_flow(Target::Topic(name.clone()), &self.queues[topic.queue], None, ask)?;
            let Some(Outcome::Routing(found)) = ask(Inquiry::Routing { topic: name.clone() })
            else {
                return Err(format!("the topic {name:?} has no routing"));
            };
            compare("isolation", name, topic.isolates_subscribers, found.isolates_subscribers)?;
        }
        self.audit_dropped(ask)
    }

    fn audit_messages(&self, queue: &Queue, ask: Ask<'_>) -> Result<(), String> {
        let (name, all) = (&queue.name, || queue.messages.values().take(FAILURES_PER_READ_MAX));
        let check = |what, expected, inquiry| compare(what, name, Some(expected), ask(inquiry));
        let messages = Vec::from_iter(all().map(|it| (it.name.0, it.receipt.position)));
        let (mut ids, positions): (Vec<_>, Vec<_>) = messages.iter().copied().unzip();

        let leases = all().map(|it| match it.holder {
            HoldState::Receiver { token, until } => Some(Lease { token, until }),
            HoldState::Nobody | HoldState::Delay { .. } => None,
        });
        check(
            "leases",
            Outcome::Leases(leases.collect()),
            Inquiry::Leases { queue: name.clone(), positions },
        )?;

        // The model searches for an id, so a few have to do.
        ids.truncate(8);
        let failures = Outcome::Failures(ids.iter().map(|id| self.failure(name, id)).collect());
        check("failures", failures, Inquiry::Failures { queue: name.clone(), ids })?;

        let details = |message: &QueuedMessage| {
            let mut it = MessageDetails::default();
            (it.priority, it.expires_at) = (message.priority, message.ttl.map(|(end, _)| end));
            it.failure = self.failure_of(message);
            it.key = self.key_at(message.origin.map_or(message.receipt.position, |it| it.position));
            Some(it)
        };
        check(
            "details",
            Outcome::Details(all().map(details).collect()),
            Inquiry::Details { queue: name.clone(), messages },
        )
    }
}

fn audit_flow(
    target: Target,
    queue: &Queue,
    buffer: Option<&Queue>,
    ask: Ask<'_>,
) -> Result<(), String> {
    let name = &queue.name;
    let Some(Outcome::Flow(flow)) = ask(Inquiry::Flow(target)) else {
        return Err(format!("{name:?} has no flow"));
    };
    let held = buffer.into_iter().chain([queue]).flat_map(|it| it.messages.values());
    let held = held.fold((0, 0), |(count, bytes), it| (count + 1, bytes + u64::from(it.len)));
    compare("messages and bytes", name, held, (flow.held, flow.held_bytes))?;

    let mut removed = buffer.map(|it| it.removed.clone()).unwrap_or_default();
    // That is how a reorder buffer passes its messages on.
    removed.remove(RemovalCause::DeadLettered.name());
    queue.removed.iter().for_each(|(cause, count)| *removed.entry(cause).or_default() += count);
    compare("messages that entered", name, held.0 + removed.values().sum::<u64>(), flow.entered)?;
    let found = BTreeMap::from_iter(
        flow.removed.iter().filter(|it| it.1 > 0).map(|(cause, count)| (cause.name(), *count)),
    );
    if found.contains_key(RemovalCause::Unrecorded.name()) {
        Ok(())
    } else {
        compare("removals", name, removed, found)
    }
}
