//! Checks that all nodes have the same state at the same log index, also across restarts.

use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId};
use std::collections::BTreeMap;

/// The first state digest seen at each log index, and the node that reported it.
#[derive(Clone, Default, Debug)]
pub struct Digests {
    seen: BTreeMap<LogIndex, (u64, NodeId)>,
}

/// Minimum number of log entries between two comparisons of state digests. A digest reads every message, so the
/// interval grows with the state, which limits the cost to about this many message reads per entry.
const DIGEST_INTERVAL: u64 = 16;

impl Digests {
    /// Whether to compare the digest of a node that is at `index` and holds this many messages. Intervals are powers of
    /// two, so nodes whose message counts differ are still compared at multiples of the longer interval. Skipping
    /// indices misses little: diverged states differ until the affected messages are removed, and all nodes are
    /// compared again when the cluster has converged.
    #[must_use]
    pub fn is_due(index: LogIndex, messages: u64) -> bool {
        index
            .0
            .is_multiple_of((messages / DIGEST_INTERVAL).next_power_of_two().max(DIGEST_INTERVAL))
    }

    /// Compares a node's state digest after entry `index` with the first digest seen at that index.
    ///
    /// # Errors
    /// [`Rule::EqualState`] naming the node whose digest differs.
    pub fn saw(
        &mut self,
        at_us: u64,
        node: NodeId,
        index: LogIndex,
        digest: u64,
    ) -> Result<(), Violation> {
        let (known, other) = *self.seen.entry(index).or_insert((digest, node));
        if known == digest {
            return Ok(());
        }
        let explanation = format!(
            "after entry {index} the state of node {node} is {digest:#018x}, that of node {other} \
             was {known:#018x}"
        );
        Err(Violation::new(Rule::EqualState, at_us, explanation))
    }

    /// The number of indices at which a digest was taken.
    #[must_use]
    pub fn compared(&self) -> usize {
        self.seen.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_states_are_compared_at_some_of_the_indices_of_small_ones() {
        let due = |messages| (1..=4_096).filter(move |it| Digests::is_due(LogIndex(*it), messages));
        assert_eq!(due(0).count(), 256);
        assert_eq!(due(10_000).count(), 4, "an entry costs at most sixteen messages");
        assert!(due(10_000).all(|index| Digests::is_due(LogIndex(index), 300)));
    }
}
