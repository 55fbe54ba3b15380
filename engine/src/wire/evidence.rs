//! What members know of acknowledged data that their cluster lacks. Since protocol 11.
//!
//! It concerns the log itself, so it is not in the log. Members send each other all of it, and merge it: facts and their
//! dismissals are only ever added. Next: `server::driver::evidence`, which stores and sends it.

use crate::ids::{ClusterId, LogIndex, LogPosition, NodeId};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// Beyond this, a dismissed fact makes room for a new one.
const FACTS_MAX: usize = 64;

/// Something that a member has seen.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Fact {
    /// The cluster, or the first one of those that it was restored from, began empty.
    Bootstrapped,
    /// The cluster was restored from the log of `cluster`, up to `last`. `terms` has an early entry of its last terms.
    Restored { cluster: ClusterId, last: LogPosition, terms: Vec<LogPosition> },
    /// A member has joined with a copy of the log of `cluster` in `folder`.
    Copy {
        cluster: ClusterId,
        last: LogPosition,
        committed: LogPosition,
        node: NodeId,
        folder: String,
    },
    /// A member has committed entries that the leader's log contradicts.
    Conflict { node: NodeId, committed: LogIndex },
}

/// A proven loss that nobody has dismissed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct DataLoss {
    /// What proves it.
    pub fact: Fact,
    /// A sentence for people.
    pub what: String,
}

/// The known facts, each with whether it is dismissed.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub struct Evidence(BTreeMap<Fact, bool>);

impl Evidence {
    #[must_use]
    pub fn of(facts: impl IntoIterator<Item = Fact>) -> Self {
        Self(facts.into_iter().map(|fact| (fact, false)).collect())
    }

    /// The dismissal of these facts.
    #[must_use]
    pub fn dismissing(facts: impl IntoIterator<Item = Fact>) -> Self {
        Self(facts.into_iter().map(|fact| (fact, true)).collect())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a copy of `cluster` that ends with `last` is known.
    #[must_use]
    pub fn has_copy(&self, of: ClusterId, end: LogPosition) -> bool {
        self.0.keys().any(
            |it| matches!(it, Fact::Copy { cluster, last, .. } if (*cluster, *last) == (of, end)),
        )
    }

    /// Returns whether anything was new.
    pub fn merge(&mut self, other: Self) -> bool {
        let before = self.clone();
        for (fact, is_dismissed) in other.0 {
            *self.0.entry(fact).or_default() |= is_dismissed;
        }
        while self.0.len() > FACTS_MAX {
            let least = self.0.iter().max_by_key(|(fact, is_dismissed)| (**is_dismissed, *fact));
            let least = least.expect("there are many").0.clone();
            self.0.remove(&least);
        }
        *self != before
    }

    #[must_use]
    pub fn losses(&self) -> Vec<DataLoss> {
        let open = self.0.iter().filter(|(_, is_dismissed)| !**is_dismissed);
        open.filter_map(|(fact, _)| {
            Some(DataLoss { what: self.loss_by(fact)?, fact: fact.clone() })
        })
        .collect()
    }

    fn loss_by(&self, fact: &Fact) -> Option<String> {
        match fact {
            Fact::Bootstrapped | Fact::Restored { .. } => None,
            Fact::Conflict { node, committed } => Some(format!(
                "the cluster has lost acknowledged data: node {node} has committed up to entry {committed}, and the \
                 other nodes have other entries"
            )),
            Fact::Copy { cluster, last, committed, node, folder } => {
                let copy = format!("the copy in {folder} on node {node}");
                let restored = self.0.keys().find_map(|it| match it {
                    Fact::Restored { cluster: from, last, terms } if from == cluster => {
                        Some((last, terms))
                    }
                    _ => None,
                });
                let Some((restored, terms)) = restored else {
                    let what = format!(
                        "{copy} is from cluster {cluster}, which was never restored: this cluster began empty"
                    );
                    return self.0.contains_key(&Fact::Bootstrapped).then_some(what);
                };
                if restored < last {
                    return Some(format!(
                        "{copy} is newer than what was restored: it ends with entry {} of term {}, and the restore with \
                         entry {} of term {}",
                        last.index, last.term, restored.index, restored.term
                    ));
                }
                // A later term overwrites committed entries only if old snapshots of the volumes were started.
                let fork = terms
                    .iter()
                    .find(|it| it.term > committed.term && it.index <= committed.index)?;
                Some(format!(
                    "{copy} has acknowledged entries that the restore lacks: it has committed up to entry {}, and what \
                     was restored had been rolled back to before entry {}",
                    committed.index, fork.index
                ))
            }
        }
    }
}

/// How a node is doing, beyond what its replica knows.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub struct Condition {
    /// Whether it has stored and applied what its leader had committed a moment ago.
    pub is_caught_up: bool,
    pub losses: Vec<DataLoss>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;

    const OLD: ClusterId = ClusterId([1; 16]);

    fn copy(cluster: ClusterId, index: u64) -> Fact {
        let last = LogPosition { term: Term(2), index: LogIndex(index) };
        Fact::Copy { cluster, last, committed: last, node: NodeId(5), folder: "copy".into() }
    }

    #[test]
    fn only_a_newer_copy_of_the_restored_cluster_is_a_loss_until_it_is_dismissed() {
        let last = LogPosition { term: Term(2), index: LogIndex(50) };
        let all = Evidence::of([copy(OLD, 50), copy(OLD, 51), copy(ClusterId([2; 16]), 90)]);
        let mut known = all.clone();
        assert_eq!(known.losses(), []);
        assert!(known.merge(Evidence::of([Fact::Restored {
            cluster: OLD,
            last,
            terms: Vec::new()
        }])));
        assert_eq!(Vec::from_iter(known.losses().into_iter().map(|it| it.fact)), [copy(OLD, 51)]);
        assert!(known.merge(Evidence::dismissing([copy(OLD, 51)])));
        assert!(!known.merge(all), "a member that was down revives nothing");
        assert_eq!(known.losses(), []);
    }

    #[test]
    fn a_copy_is_a_loss_if_a_later_term_has_replaced_what_it_had_committed_or_it_was_never_restored()
     {
        let at = |index| LogPosition { term: Term(3), index: LogIndex(index) };
        let losses = |fact| Evidence::of([copy(OLD, 50), fact]).losses().len();
        let restored =
            |first| Fact::Restored { cluster: OLD, last: at(90), terms: alloc::vec![at(first)] };
        assert_eq!([restored(50), restored(51), Fact::Bootstrapped].map(losses), [1, 0, 1]);
    }

    #[test]
    fn members_settle_on_the_same_facts_beyond_the_limit() {
        let mut one = Evidence::dismissing((0..60).map(|index| copy(OLD, index)));
        let mut other = Evidence::of((100..160).map(|index| copy(OLD, index)));
        assert!(one.merge(other.clone()) && other.merge(one.clone()));
        assert!(!one.merge(other.clone()));
        assert_eq!(one.0.values().filter(|is_dismissed| !**is_dismissed).count(), 60);
    }
}
