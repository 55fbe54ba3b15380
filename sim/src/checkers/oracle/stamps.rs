//! Timestamps increase with the log index, both in applied entries and in the receipts that clients got.

use super::{Rule, Violation};
use crate::history::{History, Operation};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use queues::{Receipt, Sent};

/// Checks that the timestamps of receipts increase with their log index, and that all receipts from one entry have the
/// same timestamp and term.
///
/// # Errors
/// [`Rule::Stamps`] with both receipts.
pub fn check(history: &History) -> Result<(), Violation> {
    let told = history.operations.iter().flat_map(|operation| {
        operation.sent().iter().map(move |Sent { receipt, .. }| (receipt, operation))
    });
    let mut receipts: Vec<(&Receipt, &Operation)> = Vec::with_capacity(history.operations.len());
    receipts.extend(told);
    receipts.sort_by_key(|(receipt, _)| receipt.position.index);
    for pair in receipts.windows(2) {
        let ((first, before), (second, operation)) = (pair[0], pair[1]);
        let is_right = if first.position.index == second.position.index {
            (first.stamp, first.term) == (second.stamp, second.term)
        } else {
            first.stamp < second.stamp && first.term <= second.term
        };
        if is_right {
            continue;
        }
        let explanation = format!("{first:?} is followed by {second:?}");
        let violation = Violation::new(Rule::Stamps, operation.returned_us, explanation);
        return Err(violation.about(history, [before, operation]));
    }
    Ok(())
}

/// Checks that an entry's timestamp is later than that of the previous entry.
///
/// # Errors
/// [`Rule::Stamps`] with both stamps.
pub fn check_step(at_us: u64, index: LogIndex, before: Hlc, stamp: Hlc) -> Result<(), Violation> {
    if stamp > before {
        return Ok(());
    }
    let explanation = format!("entry {index} has stamp {stamp}, the entry before it {before}");
    Err(Violation::new(Rule::Stamps, at_us, explanation))
}
