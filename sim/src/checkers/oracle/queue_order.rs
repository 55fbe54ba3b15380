//! Order within a queue: first deliveries follow the order of sending.
//!
//! A message's first delivery (attempt 1) must not come after the first delivery of a later message of the same queue:
//! it was available all the time. Within one reply, log positions increase, except for dead letters, which join the end
//! of a queue with their old position. Positions do not give the order of a queue that is ordered by `sent_at`: the
//! reference model checks each delivery from such a queue. Once a queue may have groups, delayed sends, priorities or
//! redriven messages, `group_order` takes over. The position of a copy does not give its place, so copies are left to the
//! model too.

use super::queues::REORDER_PREFIX;
use super::returns::InFlightOperations;
use super::seen::ClientObservations;
use super::{Rule, Violation, group_order};
use crate::history::{History, Operation, OperationId};
use engine::ids::{LogIndex, Position};
use queues as queue;
use queues::{Command, Delivered, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// Checks all deliveries.
///
/// # Errors
/// [`Rule::QueueOrder`] with both messages.
pub fn check(history: &History) -> Result<(), Violation> {
    let seen = ClientObservations::from_history(history);
    check_with_observations(seen.as_ref().map_or(history, |seen| &seen.plain), seen.as_ref())
}

/// Checks the order of deliveries in a history of plain commands. If queue operations were converted to such commands,
/// `seen` has the details that the conversion dropped.
pub(super) fn check_with_observations(
    history: &History,
    seen: Option<&ClientObservations>,
) -> Result<(), Violation> {
    let mut queues: BTreeMap<&str, FirstDeliveries> = BTreeMap::new();
    let updates = seen.iter().flat_map(|seen| &seen.changes).filter_map(|(_, it)| {
        Some((&*it.queue, requested_settings(it)?.retention.dead_letter.as_deref()?))
    });
    let routes = Vec::from_iter(history.operations.iter().filter_map(dead_letter).chain(updates));
    let (origins, dead_letters): (Vec<&str>, BTreeSet<&str>) = routes.iter().copied().unzip();
    let by_sent_at: BTreeSet<&str> =
        history.operations.iter().filter_map(queue_ordered_by_sent_at).collect();
    let mut exempt_us = BTreeMap::new();
    if let Some(seen) = seen {
        exempt_us = group_order::earliest_redrive_us(seen, origins);
        let removals = group_order::expired_to_removals(seen);
        group_order::check(seen, &by_sent_at, &exempt_us, &removals)?;
        let sends = seen
            .sendings
            .iter()
            .filter(|it| {
                it.options.delay_millis > 0
                    || it.options.deliver_at_millis.is_some()
                    || it.options.priority > 0
                    || seen.may_have_been_hidden(it)
            })
            .map(|it| (&*it.queue, it.span));
        let grouped = seen
            .changes
            .iter()
            .filter(|(_, it)| requested_settings(it).is_some_and(|it| it.grouped));
        // A dead letter from a grouped queue recreates its deleted destination as a grouped one.
        let recreated = seen.changes.iter().filter(|(_, it)| {
            may_delete(it)
                && grouped.clone().any(|(_, source)| routes.contains(&(&source.queue, &it.queue)))
        });
        let changes = grouped.clone().chain(recreated).map(|(span, it)| (&*it.queue, *span));
        for (queue, span) in sends.chain(changes).chain(removals) {
            let since_us = exempt_us.entry(queue).or_insert(u64::MAX);
            *since_us = span.invoked_us.min(*since_us);
        }
    }
    for (id, operation) in history.operations.iter().enumerate() {
        let Some(Command::Receive { queue, .. }) = operation.action.compact() else { continue };
        let Some((index, Reply::Received { deliveries, .. })) = operation.reply() else { continue };
        let is_exempt = exempt_us.get(&**queue).is_some_and(|us| *us <= operation.returned_us);
        if is_exempt || by_sent_at.contains(&**queue) {
            continue;
        }
        let violation =
            |explanation| Violation::new(Rule::QueueOrder, operation.returned_us, explanation);
        let sent = deliveries.iter().filter(|it| !queue::is_copy(it.position));
        let deliveries = &Vec::from_iter(sent.copied());
        let has_letters = dead_letters.contains(&**queue);
        if let Some((first, second)) = find_misordered_pair(deliveries, has_letters) {
            let explanation = format!("one receive from {queue} delivered {first} before {second}");
            return Err(violation(explanation).about(history, [operation]));
        }
        let first = queues.entry(queue).or_default();
        if let Some((low, (high, index, before))) =
            first.find_overtaken_message(id, operation, index, deliveries)
        {
            let explanation = format!(
                "queue {queue}: the message at {low} was first delivered after the one at {high} \
                 had been, by entry {index}"
            );
            let before = &history.operations[before];
            return Err(violation(explanation).about(history, [before, operation]));
        }
    }
    Ok(())
}

/// The queue that an operation orders by `sent_at`, if any.
fn queue_ordered_by_sent_at(operation: &Operation) -> Option<&str> {
    let Command::Configure { queue, .. } = operation.action.compact()? else { return None };
    queue.strip_prefix(REORDER_PREFIX)
}

fn requested_settings(operation: &queue::Operation) -> Option<&queue::QueueSettings> {
    let (queue::Action::Create(it) | queue::Action::Update(it)) = &operation.action else {
        return None;
    };
    Some(it)
}

fn may_delete(operation: &queue::Operation) -> bool {
    operation.action == queue::Action::Delete
        || requested_settings(operation).is_some_and(|it| it.abandon_after_millis.is_some())
}

/// The queue that an operation configures and its dead-letter queue, if it has one.
fn dead_letter(operation: &Operation) -> Option<(&str, &str)> {
    let Command::Configure { queue, retention } = operation.action.compact()? else { return None };
    Some((queue, retention.dead_letter.as_ref()?))
}

/// Two adjacent deliveries in one reply that are in the wrong order.
fn find_misordered_pair(
    deliveries: &[Delivered],
    has_letters: bool,
) -> Option<(Position, Position)> {
    let placed = deliveries.iter().filter(|delivered| delivered.attempt == 1 || !has_letters);
    let placed = placed.map(|delivered| delivered.position);
    placed.clone().zip(placed.skip(1)).find(|(first, second)| first >= second)
}

/// A message's first delivery: its log position, the log index in the reply, and the id of the receive operation.
type Delivery = (Position, LogIndex, OperationId);

/// Tracks the first-time deliveries from one queue, to check their order.
#[derive(Default)]
struct FirstDeliveries {
    /// For each receive in flight, its first-time delivery with the highest position.
    returns: InFlightOperations<Delivery>,
    /// The first-time delivery with the highest log position, among the receives that returned before the most recent
    /// receive was invoked.
    highest: Option<Delivery>,
}

impl FirstDeliveries {
    /// Records the next receive. If a receive that returned earlier skipped one of its messages, returns that message
    /// and the delivery that overtook it.
    fn find_overtaken_message(
        &mut self,
        id: OperationId,
        operation: &Operation,
        index: LogIndex,
        deliveries: &[Delivered],
    ) -> Option<(Position, Delivery)> {
        self.highest = self.highest.max(self.returns.drain_returned_before(operation).max());
        // Compare positions, not indices: a retried receive may have taken effect before the index in its reply.
        let mut fresh = deliveries.iter().filter(|delivered| delivered.attempt == 1);
        let low = fresh.next()?.position;
        let top = fresh.next_back().map_or(low, |delivered| delivered.position);
        self.returns.expect(operation, (top, index, id));
        // The skipped message was in the queue when the later one was delivered, because it is earlier in the log.
        Some((low, self.highest.filter(|(high, ..)| low < *high)?))
    }
}
