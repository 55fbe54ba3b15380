//! Stale reads: each shows the state after one committed entry, with that entry's stamp, and a client that asks the
//! same node again never sees an older state.
//!
//! `replay` checks the contents of the answers.

use super::{Rule, Violation};
use crate::history::{CommittedLog, History};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId};
use std::collections::BTreeMap;

/// Checks all stale reads. A restarted node may have applied less than before, so answers are compared only within one
/// incarnation of its process.
///
/// # Errors
/// [`Rule::StaleReads`].
pub fn check(history: &History, log: &CommittedLog) -> Result<(), Violation> {
    // For each client and incarnation of a node: the return times and log indices of the reads, in order of return.
    let mut told: BTreeMap<(u64, NodeId, u64), Vec<(u64, LogIndex)>> = BTreeMap::new();
    for read in &history.stale_reads {
        let operation = &history.operations[read.operation];
        let Some((index, _)) = operation.reply() else { continue };
        let at_us = operation.returned_us;
        let violation = |what: String| {
            Err(Violation::new(Rule::StaleReads, at_us, what).about(history, [operation]))
        };
        let (node, life) = read.by;
        let stamp = log.entry(index).map_or(Hlc::ZERO, |entry| entry.stamp);
        if read.log_time != stamp {
            return violation(format!(
                "node {node} told stamp {} for entry {index}, which has {stamp}",
                read.log_time
            ));
        }
        let earlier = told.entry((operation.client, node, life)).or_default();
        let before =
            earlier.partition_point(|(returned_us, _)| *returned_us < operation.invoked_us);
        let floor = earlier[..before].iter().map(|(_, index)| *index).max();
        if floor.is_some_and(|floor| floor > index) {
            return violation(format!(
                "client {} was told the state after entry {index} by node {node}, and before by \
                 the same node that after {floor:?}",
                operation.client
            ));
        }
        earlier.push((at_us, index));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, StaleRead};

    fn history(reads: &[(u64, u64, u64)]) -> History {
        let mut history = crate::fixtures::reads(Action::StaleQuery, reads);
        for operation in 0..reads.len() {
            let by = (NodeId(1), 1);
            history.stale_reads.push(StaleRead { operation, by, log_time: Hlc::ZERO });
        }
        history
    }

    #[test]
    fn reads_that_go_back_are_noticed_unless_they_overlap() {
        let log = CommittedLog::default();
        assert!(check(&history(&[(0, 10, 5), (11, 20, 4)]), &log).is_err());
        assert_eq!(check(&history(&[(0, 10, 5), (9, 20, 4)]), &log), Ok(()));
    }
}
