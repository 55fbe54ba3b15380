//! Judges the digests that members take of their states at the same entry.
//!
//! A member has *diverged* if a majority of the voters has one digest, and it has another. Builds of different versions
//! may serialise equal states differently, so only those of one version are compared. Never takes a digest. Next:
//! `engine::state_checks`, which does.

use crate::ids::{LogIndex, NodeId};
use crate::raft::Membership;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// How many of each member's latest digests are kept, for members that take theirs later.
const DIGESTS_KEPT: usize = 4;

/// The checksum of a member's state after an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct StateDigest {
    /// The last entry that the state had applied.
    pub index: LogIndex,
    /// The [version](crate::state_machine::StateMachine::VERSION) of the member's build of the machine.
    pub version: u8,
    /// XXH3-64 of the machine's snapshot, or a typed machine's fingerprint.
    pub checksum: u64,
}

/// What a member knows from comparing states.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct StateChecks {
    /// The last entry after which this member's state was that of a majority; 0 if none since it started.
    pub confirmed_at: LogIndex,
    /// The members whose state differs from that of a majority, each with the entry after which that was seen.
    pub diverged: Vec<(NodeId, LogIndex)>,
    /// An entry after which the voters' states differed without any majority, unless they have agreed since.
    pub disputed_at: Option<LogIndex>,
}

/// The latest digests of all members, and the verdicts on them.
#[derive(Default, Debug)]
pub(crate) struct Judge {
    digests: BTreeMap<NodeId, VecDeque<StateDigest>>,
    /// For each member: the last entry at which it was judged, and whether it agreed with the majority.
    verdicts: BTreeMap<NodeId, (LogIndex, bool)>,
    /// The latest digests that a majority has had. They are final: a member that restarts may send another.
    majorities: VecDeque<StateDigest>,
    /// The last entries with and without a majority.
    agreed_at: LogIndex,
    disputed_at: LogIndex,
    /// The members' checksums at `disputed_at`.
    disputed: BTreeMap<NodeId, u64>,
}

impl Judge {
    /// Records a member's digest, and judges all digests of that entry.
    pub(crate) fn record(&mut self, node: NodeId, digest: StateDigest, membership: &Membership) {
        let kept = self.digests.entry(node).or_default();
        kept.retain(|other| other.index != digest.index);
        kept.push_front(digest);
        kept.truncate(DIGESTS_KEPT);
        self.digests.retain(|node, _| membership.contains(*node));
        self.verdicts.retain(|node, _| membership.contains(*node));

        let StateDigest { index, version, .. } = digest;
        let comparable = self.digests.iter().filter_map(|(node, kept)| {
            let digest = kept.iter().find(|it| (it.index, it.version) == (index, version))?;
            Some((*node, digest.checksum))
        });
        let checksums: BTreeMap<NodeId, u64> = comparable.collect();
        let voters = membership.incoming();
        let votes: Vec<u64> =
            voters.iter().filter_map(|node| checksums.get(node).copied()).collect();
        let is_majority =
            |sum: &&u64| 2 * votes.iter().filter(|other| other == sum).count() > voters.len();
        let known = self.majorities.iter().find(|it| (it.index, it.version) == (index, version));
        let known = known.map(|it| it.checksum);
        let Some(majority) = known.or_else(|| votes.iter().find(is_majority).copied()) else {
            // A node that has just joined knows no voters yet.
            if votes.len() == voters.len() && !voters.is_empty() && index >= self.disputed_at {
                (self.disputed_at, self.disputed) = (index, checksums);
            }
            return;
        };
        if known.is_none() {
            self.majorities.push_front(StateDigest { checksum: majority, ..digest });
            self.majorities.truncate(DIGESTS_KEPT);
        }
        self.agreed_at = self.agreed_at.max(index);
        for (node, checksum) in checksums {
            let verdict = self.verdicts.entry(node).or_insert((index, true));
            if verdict.0 <= index {
                *verdict = (index, checksum == majority);
            }
        }
    }

    /// The verdicts, as the member `own` reports them.
    pub(crate) fn report(&self, own: NodeId, membership: &Membership) -> StateChecks {
        let diverged = self
            .verdicts
            .iter()
            .filter(|(node, (_, agrees))| !agrees && membership.contains(**node));
        let confirmed = self.verdicts.get(&own).filter(|(_, agrees)| *agrees);
        // The operator ends a dispute by removing all but one side.
        let mut sides = membership.incoming().iter().filter_map(|node| self.disputed.get(node));
        let has_sides = sides.next().is_some_and(|first| sides.any(|other| other != first));
        StateChecks {
            confirmed_at: confirmed.map_or(LogIndex::ZERO, |(index, _)| *index),
            diverged: diverged.map(|(node, (index, _))| (*node, *index)).collect(),
            disputed_at: (has_sides && self.disputed_at > self.agreed_at)
                .then_some(self.disputed_at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    /// What node 1 of `voters` reports after these digests, each a node, an entry, a version and a checksum.
    fn judged(voters: u64, digests: &[(u64, u64, u8, u64)]) -> StateChecks {
        let founders = (1..=voters).map(|node| (NodeId(node), node.to_string()));
        let (membership, mut judge) =
            (Membership::founding(founders.collect::<Vec<_>>()), Judge::default());
        for &(node, index, version, checksum) in digests {
            judge.record(
                NodeId(node),
                StateDigest { index: LogIndex(index), version, checksum },
                &membership,
            );
        }
        judge.report(NodeId(1), &membership)
    }

    #[test]
    fn a_member_is_named_against_a_majority_until_it_agrees_again() {
        let first = [(3, 9, 1, 0xbad), (1, 9, 1, 7), (2, 9, 1, 7)];
        assert_eq!(judged(3, &first[..2]), StateChecks::default());
        let named = judged(3, &first);
        assert_eq!(
            (named.confirmed_at, &named.diverged[..]),
            (LogIndex(9), &[(NodeId(3), LogIndex(9))][..])
        );
        let silent = [&first[..], &[(1, 20, 1, 8), (2, 20, 1, 8)]].concat();
        assert_eq!(judged(3, &silent).diverged, named.diverged);
        assert_eq!(judged(3, &[&silent[..], &[(3, 20, 1, 8), first[0]]].concat()).diverged, []);
    }

    #[test]
    fn a_member_that_changes_its_digest_overturns_no_verdict() {
        let report = judged(3, &[(1, 9, 1, 7), (2, 9, 1, 7), (3, 9, 1, 0xbad), (2, 9, 1, 0xbad)]);
        assert_eq!(report.confirmed_at, LogIndex(9));
        assert_eq!(report.diverged, [(NodeId(2), LogIndex(9)), (NodeId(3), LogIndex(9))]);
    }

    #[test]
    fn other_entries_other_versions_and_strangers_accuse_nobody() {
        for others in [
            [(2, 8, 1, 7), (3, 8, 1, 7)],
            [(2, 9, 2, 7), (3, 9, 2, 7)],
            [(2, 9, 1, 7), (4, 9, 1, 7)],
        ] {
            assert_eq!(
                judged(3, &[(1, 9, 1, 0xbad), others[0], others[1]]),
                StateChecks::default()
            );
        }
    }

    #[test]
    fn without_a_majority_states_are_only_disputed() {
        let split = [(1, 9, 1, 7), (2, 9, 1, 8)];
        assert_eq!(judged(0, &split), StateChecks::default());
        assert_eq!(
            judged(2, &split),
            StateChecks { disputed_at: Some(LogIndex(9)), ..StateChecks::default() }
        );
        assert_eq!(
            judged(2, &[split[0], split[1], (1, 20, 1, 5), (2, 20, 1, 5)]).disputed_at,
            None
        );
    }
}
