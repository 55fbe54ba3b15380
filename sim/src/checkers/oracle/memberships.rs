//! Each committed cluster membership follows from its predecessor by a legal step (Raft §6), node ids are never reused,
//! and the responses to membership changes match the log.
//!
//! Next: `quorums`, which counts majorities by these memberships.

use super::{Rule, Violation};
use crate::history::{ChangeAnswer, CommittedLog};
use engine::ids::{LogIndex, NodeId};
use engine::raft::{Leave, Membership};
use engine::record::EntryKind;
use std::collections::BTreeSet;

/// The committed memberships.
#[derive(Clone, Default, Debug)]
pub struct Memberships {
    founding: Membership,
    committed: Vec<(LogIndex, Membership)>,
    /// Former members.
    gone: BTreeSet<NodeId>,
}

impl Memberships {
    /// Starts with the founding membership.
    #[must_use]
    pub fn new(founding: Membership) -> Self {
        Self { founding, committed: Vec::new(), gone: BTreeSet::new() }
    }

    /// The newest committed membership, and the index of its log entry; index 0 for the founding membership.
    #[must_use]
    pub fn newest(&self) -> (LogIndex, &Membership) {
        self.at(LogIndex(u64::MAX))
    }

    /// The membership in force at `index`, and the index of the entry that introduced it.
    #[must_use]
    pub fn at(&self, index: LogIndex) -> (LogIndex, &Membership) {
        let count = self.committed.partition_point(|(made_at, _)| *made_at <= index);
        match count.checked_sub(1).map(|last| &self.committed[last]) {
            Some((made_at, membership)) => (*made_at, membership),
            None => (LogIndex::ZERO, &self.founding),
        }
    }

    /// Checks and records a committed membership entry.
    ///
    /// # Errors
    /// [`Rule::Membership`]: the new membership is not a legal successor of the previous one.
    pub fn committed(
        &mut self,
        at_us: u64,
        index: LogIndex,
        payload: &[u8],
    ) -> Result<(), Violation> {
        let violation = |what: String| Err(Violation::new(Rule::Membership, at_us, what));
        let next = match Membership::decode(payload) {
            Ok(next) => next,
            Err(error) => return violation(format!("entry {index}: {error}")),
        };
        let (_, before) = self.newest();
        if next.node_last() < before.node_last() {
            return violation(format!(
                "entry {index} forgets that node {} was given out: {next:?}",
                before.node_last()
            ));
        }
        for member in next.members() {
            let is_new = !before.contains(member.node);
            if is_new && before.was_given_out(member.node) || self.gone.contains(&member.node) {
                return violation(format!("entry {index} gives out id {} again", member.node));
            }
        }
        if !is_legal_transition(before, &next) {
            return violation(format!(
                "entry {index} leads from voters {:?} and {:?} to {:?} and {:?}",
                before.incoming(),
                before.outgoing(),
                next.incoming(),
                next.outgoing()
            ));
        }
        if before.is_joint()
            && next.outgoing() == before.incoming()
            && next.leave() == Leave::Explicit
        {
            return violation(format!(
                "entry {index} cancels a change, but still waits for the operator to end it"
            ));
        }
        let gone = before.members().iter().map(|member| member.node);
        let gone: Vec<NodeId> = gone.filter(|node| !next.contains(*node)).collect();
        self.gone.extend(gone);
        self.committed.push((index, next));
        Ok(())
    }

    /// Whether the membership is stable until the operator's next request: it is either not a joint configuration, or
    /// one that only the operator can end.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let (_, newest) = self.newest();
        !newest.is_joint() || newest.leave() == Leave::Explicit
    }

    /// Checks the responses to the operator's membership changes against the log, in order.
    ///
    /// # Errors
    /// [`Rule::Membership`] with the answer that contradicts the log.
    pub fn check_answers(
        &self,
        answers: &[ChangeAnswer],
        log: &CommittedLog,
    ) -> Result<(), Violation> {
        let mut last = LogIndex::ZERO;
        for answer in answers {
            let ChangeAnswer { asked_us: _, at_us, index, membership } = answer;
            let violation = |what: String| Err(Violation::new(Rule::Membership, *at_us, what));
            let is_made_there = match log.entry(*index) {
                Some(entry) => entry.kind == EntryKind::Membership,
                None => *index == LogIndex::ZERO,
            };
            if !is_made_there || self.at(*index).1 != membership {
                return violation(format!(
                    "the operator was told that entry {index} makes {membership:?}; the log says {:?}",
                    self.at(*index)
                ));
            }
            // Indices must not decrease, because the only operator sends one request at a time.
            if *index < last {
                return violation(format!(
                    "the operator was told of entry {index} after it had been told of {last}"
                ));
            }
            last = *index;
        }
        Ok(())
    }
}

/// Voters change only through a joint membership. A joint membership ends with the new voters, is reversed, or, while
/// uncommitted, is abandoned for the old voters.
fn is_legal_transition(before: &Membership, next: &Membership) -> bool {
    let (voters, outgoing) = (next.incoming(), next.outgoing());
    if before.is_joint() {
        let is_turned = voters == before.outgoing() && outgoing == before.incoming();
        let is_over =
            outgoing.is_empty() && (voters == before.incoming() || voters == before.outgoing());
        is_turned || is_over
    } else if next.is_joint() {
        outgoing == before.incoming() && voters != outgoing
    } else {
        voters == before.incoming()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn after(steps: &[Membership]) -> Result<Memberships, Violation> {
        let mut memberships = Memberships::new(Membership::new(nodes(&[1, 2, 3])));
        for (index, step) in (1..).zip(steps) {
            memberships.committed(0, LogIndex(index), &step.encode())?;
        }
        Ok(memberships)
    }

    #[test]
    fn voters_that_change_without_a_joint_phase_are_noticed() {
        let (old, new) = (nodes(&[1, 2, 3]), nodes(&[1, 2]));
        let joint = Membership::joint(new.clone(), old);
        let left = joint.left().expect("it is joint");
        assert!(after(&[joint, left.clone()]).is_ok());
        let violation = after(&[left]).expect_err("no joint phase");
        assert_eq!(violation.rule, Rule::Membership);
    }

    #[test]
    fn an_id_that_comes_back_is_noticed() {
        let with = Membership::new(nodes(&[1, 2, 3])).with_learners(nodes(&[4]));
        let without = with.changed(&engine::raft::Change {
            steps: vec![engine::raft::Step::Remove(NodeId(4))],
            leave: Leave::Automatic,
        });
        let without = without.expect("a learner can go");
        assert!(after(&[with.clone(), without.clone()]).is_ok());
        assert!(after(&[with.clone(), without, with]).is_err());
    }

    #[test]
    fn an_answer_that_the_log_does_not_bear_out_is_noticed() {
        let memberships = after(&[]).expect("nothing happened");
        let answer =
            |membership| ChangeAnswer { asked_us: 0, at_us: 1, index: LogIndex::ZERO, membership };
        let log = CommittedLog::default();
        let told = answer(Membership::new(nodes(&[1, 2, 3])));
        assert_eq!(memberships.check_answers(&[told], &log), Ok(()));
        let told = answer(Membership::new(nodes(&[1, 2])));
        assert!(memberships.check_answers(&[told], &log).is_err());
    }
}
