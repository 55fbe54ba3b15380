//! Exactly once: no queue accepts an id twice within its deduplication window, and no message is consumed twice.
//!
//! Reads only replies, so it also works where the log is not accessible.

use super::{Rule, Violation};
use crate::history::{History, Operation};
use crate::support::fixed_hash::DeterministicHash;
use engine::ids::{MessageId, Position};
use queues::{Command, Delivered, LeaseRef, Message, Receipt, ReceiveMode, Reply, Sent};
use std::collections::{BTreeSet, HashMap};

/// Checks the receipts of sends, and the takes and acknowledgements that remove messages.
///
/// # Errors
/// [`Rule::ExactlyOnce`] with both receipts or both deliveries.
pub fn check(history: &History, dedup_window_millis: u64) -> Result<(), Violation> {
    let mut by_position = map_sized_for(history);
    check_sends(history, dedup_window_millis, &mut by_position)?;
    by_position.clear();
    check_removed_once(history, &mut by_position)
}

/// Checks that for each log position at most one send was reported as not a duplicate, and that each message id has
/// only one receipt.
fn check_sends<'h>(
    history: &'h History,
    window_millis: u64,
    firsts: &mut DeterministicMap<Position, &'h Operation>,
) -> Result<(), Violation> {
    let mut receipts = map_sized_for::<MessageId, &Receipt>(history);
    let mut repeated: BTreeSet<MessageId> = BTreeSet::new();
    for (operation, Message { id, .. }, Sent { receipt, duplicate }) in sends(history) {
        if receipts.insert(*id, receipt).is_some_and(|other| other != receipt) {
            repeated.insert(*id);
        }
        let other = if *duplicate { None } else { firsts.insert(receipt.position, operation) };
        if let Some(other) = other {
            let explanation = format!(
                "two sends were told that they put the message at {}: {:?} and {:?}",
                receipt.position, other.command, operation.command
            );
            let violation = Violation::new(Rule::ExactlyOnce, operation.returned_us, explanation);
            return Err(violation.about(history, [other, operation]));
        }
    }
    // Usually every id has only one receipt, and then the check that sorts the sends can be skipped.
    if repeated.is_empty() { Ok(()) } else { check_repeated_ids(history, window_millis, &repeated) }
}

/// Receipts of one id from one queue must be equal unless they are further apart than the deduplication window.
fn check_repeated_ids(
    history: &History,
    window_millis: u64,
    repeated: &BTreeSet<MessageId>,
) -> Result<(), Violation> {
    let mut sends: Vec<Send<'_>> =
        sends(history).filter(|(_, message, _)| repeated.contains(&message.id)).collect();
    // Among sends with the same receipt, sort the duplicates first and the original send (if it was answered) last.
    sends.sort_by_key(|(_, message, Sent { receipt, duplicate })| {
        (message.id, &message.to, receipt.stamp, receipt.position, !duplicate)
    });
    for pair in sends.windows(2) {
        let ((before, message, first), (operation, other, second)) = (pair[0], pair[1]);
        let id = message.id;
        let is_repeated =
            (id, &message.to) != (other.id, &other.to) || first.receipt == second.receipt;
        if !is_repeated && first.receipt.stamp.after_millis(window_millis) >= second.receipt.stamp {
            let explanation = format!(
                "message {id} has two receipts within the window of {window_millis} ms: {:?} and {:?}",
                first.receipt, second.receipt
            );
            let violation = Violation::new(Rule::ExactlyOnce, operation.returned_us, explanation);
            return Err(violation.about(history, [before, operation]));
        }
    }
    Ok(())
}

type DeterministicMap<K, V> = HashMap<K, V, DeterministicHash>;

/// An empty hash map with capacity for one item per operation of `history`.
fn map_sized_for<K, V>(history: &History) -> DeterministicMap<K, V> {
    HashMap::with_capacity_and_hasher(history.operations.len(), DeterministicHash::default())
}

/// One message of a send, with its result.
type Send<'a> = (&'a Operation, &'a Message, &'a Sent);

fn messages(operation: &Operation) -> &[Message] {
    match operation.action.compact() {
        Some(Command::Send { messages }) => messages,
        Some(_) | None => &[],
    }
}

fn sends(history: &History) -> impl Iterator<Item = Send<'_>> {
    history.operations.iter().flat_map(|operation| {
        let told = messages(operation).iter().zip(operation.sent());
        told.map(move |(message, sent)| (operation, message, sent))
    })
}

/// A message that was taken, or whose acknowledgement was confirmed, has left its queue: no other command may take or
/// acknowledge it, or receive it later.
fn check_removed_once<'h>(
    history: &'h History,
    left: &mut DeterministicMap<Position, &'h Operation>,
) -> Result<(), Violation> {
    for operation in history.operations.iter().filter(|operation| operation.command.is_some()) {
        for position in removed_positions(operation) {
            match left.insert(position, operation) {
                Some(before) if before.command != operation.command => {
                    let explanation = format!(
                        "the message at {position} left its queue twice: by {:?} of {:?}, and by {:?} \
                         of {:?}",
                        before.action, before.command, operation.action, operation.command
                    );
                    let violation =
                        Violation::new(Rule::ExactlyOnce, operation.returned_us, explanation);
                    return Err(violation.about(history, [before, operation]));
                }
                Some(_) | None => {}
            }
        }
    }
    for operation in &history.operations {
        let Some((_, Reply::Received { deliveries, .. })) = operation.reply() else { continue };
        for delivered in deliveries {
            let Some(before) = left.get(&delivered.position) else { continue };
            // This is a violation only if the request that removed the message returned before this receive was
            // invoked.
            if operation.command != before.command && before.returned_us < operation.invoked_us {
                let explanation = format!(
                    "the message at {} was delivered to {:?}, after {:?} had removed it by {:?}",
                    delivered.position, operation.command, before.command, before.action
                );
                let violation =
                    Violation::new(Rule::ExactlyOnce, operation.returned_us, explanation);
                return Err(violation.about(history, [*before, operation]));
            }
        }
    }
    Ok(())
}

/// The messages that an operation is known to have removed from their queues.
fn removed_positions(operation: &Operation) -> impl Iterator<Item = Position> {
    let (taken, held, settled): (&[Delivered], &[LeaseRef], &[bool]) =
        match (operation.action.compact(), operation.reply()) {
            (
                Some(Command::Receive { mode: ReceiveMode::Take, .. }),
                Some((_, Reply::Received { deliveries, .. })),
            ) => (deliveries, &[], &[]),
            (Some(Command::Acknowledge { held, .. }), Some((_, Reply::Settled(settled)))) => {
                (&[], held, settled)
            }
            _ => (&[], &[], &[]),
        };
    let settled = held.iter().zip(settled).filter(|(_, settled)| **settled);
    let taken = taken.iter().map(|delivered| delivered.position);
    taken.chain(settled.map(|(held, _)| held.position))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{message, replied};
    use crate::history::Action;
    use engine::hlc::Hlc;
    use engine::ids::{LogIndex, Sequence, SessionId, Term};

    /// Checks sends of one id, each given as (queue, index in the receipt, reported as duplicate).
    fn check_sends_of_one_id(sends: &[(&str, u64, bool)]) -> Result<(), Violation> {
        let mut history = History::default();
        for (ordinal, (queue, index, duplicate)) in (1..).zip(sends) {
            let command =
                Action::Command(Command::Send { messages: vec![message(1, queue)] }.into());
            let name = (SessionId(1), Sequence(ordinal));
            let operation = history.invoke(0, ordinal, Some(name), command);
            let position = Position { index: LogIndex(*index), offset: 0 };
            let receipt = Receipt { position, term: Term(1), stamp: Hlc::from_millis(*index) };
            let reply = Reply::SentOne(Sent { receipt, duplicate: *duplicate });
            history.conclude(operation, ordinal, replied(ordinal, reply));
        }
        check(&history, 100)
    }

    #[test]
    fn a_queue_takes_an_id_once_within_the_window() {
        assert!(check_sends_of_one_id(&[("a", 1, false), ("a", 2, false)]).is_err());
        assert!(check_sends_of_one_id(&[("a", 1, true), ("a", 2, false)]).is_err());
        assert_eq!(check_sends_of_one_id(&[("a", 1, false), ("a", 1, true)]), Ok(()));
        assert_eq!(check_sends_of_one_id(&[("a", 1, false), ("a", 102, false)]), Ok(()));
    }

    #[test]
    fn another_queue_may_take_the_same_id() {
        let one_each = [("a", 1, false), ("b", 2, false)];
        assert_eq!(check_sends_of_one_id(&one_each), Ok(()));
        let borrowed = [("a", 1, false), ("b", 1, true), ("b", 2, false)];
        assert!(check_sends_of_one_id(&borrowed).is_err(), "`b` has told the receipt of `a`");
        let twice = [("a", 1, false), ("b", 2, false), ("b", 3, false)];
        assert!(check_sends_of_one_id(&twice).is_err());
    }
}
