//! Tells whether a node keeps up with its leader.
//!
//! The lag is a time, since a follower knows neither the size nor the cost of the entries that it lacks: how long it
//! takes to store and apply what was committed at some moment. Next: `monitor`, for readiness.

use engine::ids::LogIndex;
use engine::raft::{Body, Message};
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::time::Micros;

/// A node has caught up once its lag is this short, plus the allowances for far links and slow disks.
const CAUGHT_UP_LAG: Micros = Micros::from_secs(1);
/// It stays so up to this lag, so that a burst makes no node unready.
const BEHIND_LAG: Micros = Micros::from_secs(5);

#[derive(Default, Debug)]
pub(super) struct CatchUp {
    /// The highest commit index that any leader has sent.
    leader_commit: LogIndex,
    /// The entry that the node has yet to reach, and when it was the last committed one.
    target: Option<(LogIndex, Micros)>,
    turned_at: Micros,
    is_caught_up: bool,
}

impl CatchUp {
    pub(super) fn on_message(&mut self, message: &Message) {
        let commit = match &message.body {
            Body::Append { commit, .. } => *commit,
            Body::Snapshot { meta, .. } => meta.last.index,
            _ => return,
        };
        self.leader_commit = self.leader_commit.max(commit);
    }

    /// Returns whether the node has caught up.
    pub(super) fn on_turn(&mut self, now: Micros, replica: &Replica<impl StateMachine>) -> bool {
        let raft = replica.raft();
        let reached = replica.applied_index().min(raft.durable_index());
        // Until a leader has committed an entry of its term, its commit index may be far too low.
        let is_led = raft.leader().is_some() && raft.term_at(reached) == Some(raft.term());
        let allowance = || raft.distance_allowance() + raft.disk_allowance();
        self.advance(now, is_led.then_some(reached), raft.commit_index(), allowance)
    }

    fn advance(
        &mut self,
        now: Micros,
        reached: Option<LogIndex>,
        commit: LogIndex,
        allowance: impl FnOnce() -> Micros,
    ) -> bool {
        let commit = commit.max(self.leader_commit);
        let was_frozen = now.since(std::mem::replace(&mut self.turned_at, now)) > BEHIND_LAG;
        let Some(reached) = reached.filter(|it| *it < commit) else {
            (self.target, self.is_caught_up) = (None, reached.is_some());
            return self.is_caught_up;
        };
        let (target, since) = *self.target.get_or_insert((commit, now));
        let lag_max = if self.is_caught_up { BEHIND_LAG } else { CAUGHT_UP_LAG };
        let lag = now.since(since);
        let is_in_time = !was_frozen && (lag <= lag_max || lag <= lag_max + allowance());
        self.is_caught_up = is_in_time && (self.is_caught_up || reached >= target);
        if reached >= target {
            self.target = Some((commit, now));
        }
        self.is_caught_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(all: &[(u64, u64, u64)]) -> Vec<bool> {
        let mut node = CatchUp::default();
        Vec::from_iter(all.iter().map(|&(millis, reached, commit)| {
            let (now, reached) = (Micros::from_millis(millis), Some(LogIndex(reached)));
            node.advance(now, reached, LogIndex(commit), || Micros::ZERO)
        }))
    }

    #[test]
    fn a_node_has_caught_up_only_once_it_reaches_a_recent_commit_index() {
        let few_large_entries = [(0, 1, 3), (2_000, 2, 4), (4_000, 3, 5), (4_500, 5, 6)];
        assert_eq!(turns(&few_large_entries), [false, false, false, true]);
    }

    #[test]
    fn a_burst_changes_nothing_but_a_lasting_lag_and_a_freeze_do() {
        let lasting = [(0, 1, 1), (10, 1, 90), (4_000, 40, 99), (6_000, 60, 99), (7_000, 99, 99)];
        assert_eq!(turns(&lasting), [true, true, true, false, true]);
        assert_eq!(turns(&[(0, 1, 1), (60_000, 1, 90)]), [true, false]);
    }
}
