//! At most one leader per term (Raft §5.2), and every leader has all entries that were committed in earlier terms
//! (§5.4).

use super::committed::CommitTracker;
use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId, Term};
use std::collections::BTreeMap;

/// The leader of each term.
#[derive(Clone, Default, Debug)]
pub struct Leaders {
    by_term: BTreeMap<Term, (NodeId, u64)>,
}

impl Leaders {
    /// Checks a newly elected leader; `life` is the incarnation number of its process. `term_at` reads its log, and
    /// returns `None` for an absent entry. The log must hold the committed entries from `first_index` on.
    ///
    /// # Errors
    /// [`Rule::OneLeader`] or [`Rule::LeaderCompleteness`].
    pub fn elected(
        &mut self,
        at_us: u64,
        (node, life): (NodeId, u64),
        term: Term,
        committed: &CommitTracker,
        first_index: LogIndex,
        term_at: impl Fn(LogIndex) -> Option<Term>,
    ) -> Result<(), Violation> {
        let leader = *self.by_term.entry(term).or_insert((node, life));
        if leader != (node, life) {
            let (other, other_life) = leader;
            let explanation = format!(
                "term {term} was led by node {other} (incarnation {other_life}) and is led by node \
                 {node} (incarnation {life})"
            );
            return Err(Violation::new(Rule::OneLeader, at_us, explanation));
        }
        // A leader need not have entries that were committed in later terms.
        let due = committed.committed_before(term);
        for entry in due.filter(|entry| entry.index >= first_index) {
            let found = term_at(entry.index);
            if found != Some(entry.term) {
                let found =
                    found.map_or("nothing".to_owned(), |term| format!("one of term {term}"));
                let explanation = format!(
                    "node {node} leads term {term} and has {found} as entry {}, which is committed \
                     with term {}",
                    entry.index, entry.term
                );
                return Err(Violation::new(Rule::LeaderCompleteness, at_us, explanation));
            }
        }
        Ok(())
    }

    /// The node that leads or has led a term.
    #[must_use]
    pub fn of_term(&self, term: Term) -> Option<NodeId> {
        self.by_term.get(&term).map(|(node, _)| *node)
    }

    /// The number of terms that had a leader.
    #[must_use]
    pub fn count(&self) -> usize {
        self.by_term.len()
    }
}
