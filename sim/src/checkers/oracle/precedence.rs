//! Real-time precedence: an operation that returned before another was invoked precedes it in the log.
//!
//! Together with `replay`, which checks that the replies fit the order, this is linearizability in linear time: the
//! order need not be searched for, because every reply reveals its log index. For soundness, see Herlihy and Wing,
//! 1990, and Gibbons and Korach, 1997 (the case with a known order).

use super::returns::InFlightOperations;
use super::{Rule, Violation};
use crate::history::{Action, History, OperationId};
use engine::ids::LogIndex;

/// Checks that log order respects real time. An answer's entry was committed when the answer arrived, so a command
/// invoked later must take effect strictly after that entry; a read may see the same entry.
///
/// `took_effect` returns the index at which a command took effect, if known: its answer may come from a later entry.
/// Otherwise the index in the answer is used.
///
/// # Errors
/// [`Rule::Linearizability`] with the two operations that contradict each other.
pub fn check(
    history: &History,
    took_effect: impl Fn(OperationId) -> Option<LogIndex>,
) -> Result<(), Violation> {
    let operations = &history.operations;
    let mut returns = InFlightOperations::default();
    // The highest log index in any reply that arrived strictly before the current operation was invoked.
    let mut floor: Option<(LogIndex, OperationId)> = None;
    for (ordinal, operation) in operations.iter().enumerate() {
        floor = floor.max(returns.drain_returned_before(operation).max());
        let revealed = operation.revealed_index();
        if let Some(revealed) = revealed {
            returns.expect(operation, (revealed, ordinal));
        }
        let Some(index) = took_effect(ordinal).or(revealed) else { continue };
        let Some((floor, earlier)) = floor else { continue };
        let is_after = match operation.action {
            Action::Command(_) => index > floor,
            Action::Query(_) => index >= floor,
            // A stale read shows a committed state, not necessarily the latest; see `stale_reads`.
            Action::StaleQuery(_) => true,
        };
        if !is_after {
            let first = &operations[earlier];
            return Err(Violation::new(
                Rule::Linearizability,
                operation.returned_us.min(operation.invoked_us + 1),
                format!(
                    "operation {earlier} of client {} returned at {} us from entry {floor}, and \
                     operation {ordinal} of client {}, invoked at {} us after that, was placed at \
                     entry {index}: {:?} then {:?}",
                    first.client,
                    first.returned_us,
                    operation.client,
                    operation.invoked_us,
                    first.action,
                    operation.action
                ),
            )
            .about(history, [first, operation]));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{reads, replied};
    use queues::{Command, Reply};

    #[test]
    fn a_read_that_is_older_than_one_that_had_returned_is_stale() {
        let history = reads(Action::Query, &[(0, 10, 5), (11, 20, 4)]);
        let violation = check(&history, |_| None).expect_err("stale");
        assert_eq!(violation.rule, Rule::Linearizability);
        assert_eq!(violation.about, [0, 1]);
    }

    #[test]
    fn a_command_takes_effect_after_what_was_told_before_it_was_invoked() {
        let mut history = reads(Action::Query, &[(0, 10, 5)]);
        let purge = Command::Purge { queue: "q".to_owned() };
        let id = history.invoke(1, 11, None, Action::Command(purge.into()));
        // The reply reports entry 7, so only the index at which the command really took effect can reveal a violation.
        history.conclude(id, 20, replied(7, Reply::Purged(0)));
        assert_eq!(check(&history, |_| None), Ok(()));
        let at = |index| move |asked| (asked == id).then_some(LogIndex(index));
        assert_eq!(check(&history, at(6)), Ok(()));
        let violation = check(&history, at(5)).expect_err("entry 5 was told of before");
        assert_eq!(violation.about, [0, 1]);
    }

    #[test]
    fn overlapping_reads_may_come_in_any_order() {
        let history = reads(Action::Query, &[(0, 10, 5), (10, 20, 4), (11, 30, 5)]);
        assert_eq!(check(&history, |_| None), Ok(()));
    }
}
