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
        // These have a subject of their own, or are judged by the newest rules.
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
        if let Some((_, level, _)) = self.old_builds().find(|it| it.0 == node.0 && life <= it.2) {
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
    fn no_seed_has_a_build_below_the_last_release() {
        for scenario in (0..500).chain(UPGRADE_SEEDS.take(20)).map(Scenario::from_seed) {
            let levels = [1, 2, 3].map(|life| scenario.level(NodeId(1), life));
            assert!(levels.iter().all(|it| [PREVIOUS_LEVEL, LEVEL_MAX].contains(it)));
            assert!(levels[0] == PREVIOUS_LEVEL || !UPGRADE_SEEDS.contains(&scenario.seed));
        }
    }
}
