//! The membership entries of a log. The newest is in effect, committed or not (§6).
//!
//! Owns their history as far back as a truncation may reach. Next: `membership` for their content.

use super::membership::Membership;
use super::persist::Recovered;
use super::snapshot::SnapshotMeta;
use crate::ids::LogIndex;
use crate::probes;
use alloc::vec::Vec;

/// Memberships with the indices of their entries, ascending; the founding one has index 0.
#[derive(Clone, Hash, Debug)]
pub(super) struct MembershipHistory {
    /// Never empty. The first one is from before the log's first entry.
    history: Vec<(LogIndex, Membership)>,
    /// Empty on a node that has joined.
    founding: Membership,
    /// Increases whenever the newest membership changes, so that callers can detect it.
    version: u64,
    /// Whether the newest membership is joint or has a joining learner.
    is_unsettled: bool,
}

impl MembershipHistory {
    pub(super) fn new(founding: Membership, recovered: &Recovered) -> Self {
        let first = first_membership(&founding, recovered.snapshot.as_ref().map(|it| &it.meta));
        let mut history = Vec::with_capacity(1 + recovered.memberships.len());
        let after = first.0;
        history.push(first);
        history.extend(recovered.memberships.iter().filter(|(index, _)| *index > after).cloned());
        let mut memberships = Self { history, founding, version: 0, is_unsettled: false };
        memberships.note_change();
        memberships
    }

    fn note_change(&mut self) {
        let newest = &self.newest().1;
        self.is_unsettled =
            newest.is_joint() || newest.members().iter().any(|member| member.is_joining);
        self.version += 1;
    }

    /// Whether the leader may have to follow the newest membership with another change.
    pub(super) fn is_unsettled(&self) -> bool {
        self.is_unsettled
    }

    /// The newest membership, with the index of its entry.
    pub(super) fn newest(&self) -> &(LogIndex, Membership) {
        self.history.last().expect("never empty")
    }

    /// The entry that set the current voters. Later entries changed something else, such as an address.
    pub(super) fn voters_since(&self) -> LogIndex {
        let newest = &self.newest().1;
        let mut same = self.history.iter().rev().take_while(|(_, it)| it.has_voters_of(newest));
        let first = same.by_ref().last().expect("the newest has its own voters");
        first.0
    }

    /// The membership in effect at `index`: the newest at or before it, or else the oldest known.
    pub(super) fn at(&self, index: LogIndex) -> &(LogIndex, Membership) {
        &self.history[self.position_at(index)]
    }

    /// The membership in effect at `index`, and all later ones.
    pub(super) fn since(&self, index: LogIndex) -> impl Iterator<Item = &Membership> {
        self.history[self.position_at(index)..].iter().map(|(_, membership)| membership)
    }

    fn position_at(&self, index: LogIndex) -> usize {
        self.history.partition_point(|(made_at, _)| *made_at <= index).saturating_sub(1)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn push(&mut self, index: LogIndex, membership: Membership) {
        // Entries that an installed snapshot covers arrive after it, and must not override its membership.
        if index > self.newest().0 {
            self.history.push((index, membership));
            self.note_change();
        }
    }

    pub(super) fn truncate_from(&mut self, from: LogIndex) {
        let kept = self.history.partition_point(|(index, _)| *index < from).max(1);
        if kept < self.history.len() {
            probes::MEMBERSHIP_ROLLED_BACK.hit();
            self.history.truncate(kept);
            self.note_change();
        }
    }

    /// Entries before `first` were purged; keeps only the newest membership among them.
    pub(super) fn purge(&mut self, first: LogIndex) {
        let gone = self.history.partition_point(|(index, _)| *index < first).saturating_sub(1);
        self.history.drain(..gone);
    }

    pub(super) fn reset(&mut self, snapshot: &SnapshotMeta) {
        self.history.clear();
        self.history.push(first_membership(&self.founding, Some(snapshot)));
        self.note_change();
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.history.is_sorted_by(|(a, _), (b, _)| a < b),
            "memberships_in_order_of_their_entries"
        );
    }
}

/// The membership with which a log begins. The founding one is in no entry, so a node that has joined does not know it if
/// corruption makes it replay the log from the start. Until the next change, its snapshots then name no members.
fn first_membership(
    founding: &Membership,
    snapshot: Option<&SnapshotMeta>,
) -> (LogIndex, Membership) {
    let named = snapshot.map(|it| &it.membership).filter(|(_, it)| !it.members().is_empty());
    named.cloned().unwrap_or_else(|| (LogIndex::ZERO, founding.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogPosition, NodeId, Term};
    use crate::raft::Snapshot;

    #[test]
    fn an_initial_member_keeps_its_membership_through_a_snapshot_that_names_none() {
        let founding = Membership::new((1..=3).map(NodeId).collect());
        let last = LogPosition { term: Term(1), index: LogIndex(2) };
        let meta = SnapshotMeta {
            last,
            stamp: Default::default(),
            base: last,
            term_runs: Vec::from([(LogIndex(1), Term(1))]),
            membership: Default::default(),
            bytes: 0,
            checksum: 0,
        };
        let mut installed = MembershipHistory::new(founding.clone(), &Recovered::default());
        installed.reset(&meta);
        assert_eq!(installed.newest().1, founding);
        let snapshot = Some(Snapshot { meta, bytes: Default::default() });
        let recovered = Recovered { snapshot, ..Recovered::default() };
        assert_eq!(MembershipHistory::new(founding.clone(), &recovered).newest().1, founding);
    }
}
