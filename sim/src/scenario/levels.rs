//! Which build each node runs. A build is modelled only by the highest cluster level (protocol version) it supports.
//!
//! Owns the random choice of builds: all old, all new, a rolling upgrade, or occasional downgrades. The old
//! build is the last release. See `engine::agreement`.
//! Next: `plan` for the restarts.

use super::topics::TOPIC_SEEDS;
use super::{Fault, Scenario, TimedFault};
use crate::support::releases::{PREVIOUS_LEVEL, UPGRADE_SEEDS};
use crate::support::streams::Stream;
use engine::agreement::LEVEL_MAX;
use engine::ids::NodeId;

/// A node starts with the old build at most this many times before it is upgraded.
const OLD_BUILD_STARTS_MAX: u64 = 2;
/// The most starts of a [`Fault::OldBuild`].
pub(super) const EXPLICIT_STARTS_MAX: u64 = 100;

/// Which nodes run the old software version and which the new one, and when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum VersionMix {
    New,
    Old,
    /// Each node runs the old build for its first few starts, and then the new one.
    Rising,
    /// One node runs the old build to the end. The others may go back to it whenever they start.
    HeldBack,
}

impl Scenario {
    fn version_mix(&self) -> VersionMix {
        // These have a subject of their own, or name their builds.
        if self.performance_model().is_enabled()
            || TOPIC_SEEDS.contains(&self.seed)
            || !self.runs(super::WorkloadKind::Operations)
            || self.is_dense()
            || super::corruption::CORRUPTION_SEEDS.contains(&self.seed)
            || self.old_builds().next().is_some()
        {
            return VersionMix::New;
        }
        let weights = if UPGRADE_SEEDS.contains(&self.seed) { [0, 0, 5, 2] } else { [10, 3, 5, 2] };
        match Stream::new(self.seed, "builds").weighted(&weights) {
            0 => VersionMix::New,
            1 => VersionMix::Old,
            2 => VersionMix::Rising,
            // With membership changes, no node can be relied on to keep the cluster at the old feature level: the
            // operator might remove it.
            _ if self.admin.pause_ms > 0 => VersionMix::Rising,
            _ => VersionMix::HeldBack,
        }
    }

    /// The highest cluster level (protocol version) that a node supports in an incarnation, counted from 1.
    #[must_use]
    pub fn level(&self, node: NodeId, life: u64) -> u16 {
        if let Some(level) = self.explicit_level(node.0, life) {
            return level;
        }
        let is_new = match self.version_mix() {
            VersionMix::New => true,
            VersionMix::Old => false,
            VersionMix::Rising if UPGRADE_SEEDS.contains(&self.seed) => life > 1,
            VersionMix::Rising => {
                let mut stream = Stream::decision(self.seed, "old lives", [node.0]);
                life > stream.between(0, OLD_BUILD_STARTS_MAX)
            }
            // A script may remove node 1. The level then rises, and the node is restarted until it is upgraded.
            VersionMix::HeldBack if life > EXPLICIT_STARTS_MAX => true,
            VersionMix::HeldBack => {
                node != NodeId(1) && Stream::decision(self.seed, "build", [node.0, life]).one_in(2)
            }
        };
        if is_new { LEVEL_MAX } else { PREVIOUS_LEVEL }
    }

    /// A rollback is left out unless a member certainly holds the cluster at its level.
    fn explicit_level(&self, node: u64, life: u64) -> Option<u16> {
        let builds_of = |node| self.old_builds().filter(move |it| it.0 == node);
        let (_, level, starts) = builds_of(node).filter(|it| life <= it.2).min_by_key(|it| it.2)?;
        let holds = |node| builds_of(node).eq([(node, level, EXPLICIT_STARTS_MAX)]);
        if self.admin.pause_ms == 0 && (1..=self.nodes).any(holds) {
            return Some(level);
        }
        builds_of(node).filter(|it| it.2 <= starts).map(|it| it.1).max()
    }

    /// Begins with the last release, and upgrades one node after another. In a third of the cases one node is left
    /// out, and the others are rolled back.
    pub(super) fn add_rolling_upgrade(&mut self, stream: &mut Stream) {
        let rolls_back = self.admin.pause_ms == 0 && stream.one_in(3);
        let held = rolls_back.then(|| stream.between(1, self.nodes));
        let (rounds, nodes) = (if rolls_back { 2 } else { 1 }, self.nodes);
        let old_starts = if rolls_back { 1 } else { stream.pick(&[1, 1, 2]) };
        for node in 1..=nodes {
            let builds: &[_] = match held {
                None => &[(PREVIOUS_LEVEL, old_starts)],
                Some(held) if held == node => &[(PREVIOUS_LEVEL, EXPLICIT_STARTS_MAX)],
                Some(_) => &[(PREVIOUS_LEVEL, 1), (LEVEL_MAX, 2), (PREVIOUS_LEVEL, 3)],
            };
            for &(level, starts) in builds {
                self.add(0, Fault::OldBuild { node, level, starts });
            }
        }
        let restarts = rounds * old_starts * nodes;
        let step_ms = self.faults_ms * 3 / 4 / (restarts + 1);
        for restart in 0..restarts {
            let at_ms = (restart + 1) * step_ms + stream.between(0, step_ms);
            self.add_restart(restart % nodes + 1, at_ms, at_ms + stream.skewed(1, 500));
        }
    }

    /// The node, level and starts of each [`Fault::OldBuild`].
    pub(super) fn old_builds(&self) -> impl Iterator<Item = (u64, u16, u64)> {
        self.faults.iter().filter_map(|it| match it.fault {
            Fault::OldBuild { node, level, starts } => Some((node, level, starts)),
            _ => None,
        })
    }

    /// Writes out the old builds that the seed gives to the first starts of each node. Rollbacks are lost.
    pub(crate) fn with_explicit_builds(&self) -> Self {
        let mut explicit = self.clone();
        for node in (1..=self.machines()).filter(|_| self.version_mix() != VersionMix::New) {
            let level = |life| self.level(NodeId(node), life);
            if let Some(starts) =
                (1..=EXPLICIT_STARTS_MAX).take_while(|life| level(*life) < LEVEL_MAX).last()
            {
                explicit.add(0, Fault::OldBuild { node, level: level(1), starts });
            }
        }
        explicit.faults.sort_by_key(|it| it.at_ms);
        explicit
    }

    /// If the cluster mixes builds, adds a few restarts of each node, as in a rolling upgrade.
    pub(super) fn with_upgrades(mut self) -> Self {
        if matches!(self.version_mix(), VersionMix::New | VersionMix::Old) {
            return self;
        }
        let mut stream = Stream::new(self.seed, "upgrades");
        for node in 1..=self.machines() {
            for _ in 0..stream.between(1, 3) {
                let at_ms = stream.between(0, self.faults_ms.saturating_sub(2));
                let back_ms = at_ms + stream.skewed(1, 1_000);
                self.add_restart(node, at_ms, back_ms);
            }
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// One scenario in five has restarts that are faster than some messages, so a process receives messages and
    /// responses meant for its previous incarnation.
    pub(super) fn with_quick_restarts(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "quick restarts");
        if !stream.one_in(5) {
            return self;
        }
        for _ in 0..stream.between(1, 6) {
            let node = stream.between(1, self.machines());
            let at_ms = stream.between(0, self.faults_ms.saturating_sub(2));
            let (for_ms, by_ms) = (stream.between(1, 4), stream.between(5, 200));
            let lag = Fault::Lag { node, by_ms, for_ms: 2 * by_ms };
            self.faults.push(TimedFault { at_ms: at_ms.saturating_sub(by_ms), fault: lag });
            self.add_restart(node, at_ms, at_ms + for_ms);
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    pub(crate) fn add_restart(&mut self, node: u64, at_ms: u64, back_ms: u64) {
        let restart = [(at_ms, Fault::Kill { node }), (back_ms, Fault::Restart { node })];
        let restart = restart.into_iter().filter(|(at_ms, _)| *at_ms < self.faults_ms);
        self.faults.extend(restart.map(|(at_ms, fault)| TimedFault { at_ms, fault }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_clusters_are_of_one_build_and_others_change_while_they_run() {
        let scenarios: Vec<Scenario> = (0..500).map(Scenario::from_seed).collect();
        let count = |builds| scenarios.iter().filter(|it| it.version_mix() == builds).count();
        let counts =
            [VersionMix::New, VersionMix::Old, VersionMix::Rising, VersionMix::HeldBack].map(count);
        assert!(counts[0] > 200 && counts[1..].iter().all(|count| *count > 15), "{counts:?}");
        for scenario in scenarios.iter().filter(|it| it.version_mix() == VersionMix::HeldBack) {
            assert_eq!(scenario.level(NodeId(1), EXPLICIT_STARTS_MAX + 1), LEVEL_MAX);
        }
        for scenario in scenarios.iter().filter(|it| it.version_mix() == VersionMix::Rising) {
            let levels = |node| (1..=5).map(move |life| scenario.level(NodeId(node), life));
            assert!((1..=scenario.machines()).all(|node| levels(node).is_sorted()));
        }
    }

    #[test]
    fn a_node_is_rolled_back_only_beside_one_that_holds_the_level() {
        for (starts, expected) in [(100, [10, 11, 10, 11]), (99, [10, 11, 11, 11])] {
            let builds = [(1, 10, 3), (1, 10, 1), (1, 11, 2), (2, 10, starts)];
            let builds = builds.map(|(node, level, starts)| {
                format!("{{ at_ms = 0, fault = 'old_build', node = {node}, level = {level}, starts = {starts} }}")
            });
            let text = format!(
                "seed = 1\nnodes = 3\nfaults_ms = 1\nhealing_ms = 1\nfaults = [{}]",
                builds.join(",")
            );
            let scenario = Scenario::parse(&text).expect("a scenario");
            assert_eq!([1, 2, 3, 4].map(|life| scenario.level(NodeId(1), life)), expected);
        }
    }

    #[test]
    fn no_seed_has_a_build_below_the_last_release() {
        for scenario in (0..500).chain(UPGRADE_SEEDS.take(20)).map(Scenario::from_seed) {
            let levels = [1, 2, 3].map(|life| scenario.level(NodeId(1), life));
            assert!(levels.iter().all(|it| [PREVIOUS_LEVEL, LEVEL_MAX].contains(it)));
            assert!(levels[0] == PREVIOUS_LEVEL || !UPGRADE_SEEDS.contains(&scenario.seed));
        }
    }
}
