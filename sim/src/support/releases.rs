//! The releases, from each of which the simulator tests rolling upgrades. Real processes are upgraded from the last.

use engine::agreement::LEVEL_MAX;
use std::ops::Range;

/// A released build.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Release {
    /// Its abbreviated commit.
    pub commit: &'static str,
    /// The highest cluster level that it supports.
    pub level: u16,
}

/// All releases, oldest first, as in docs/reference/releases.md.
pub const RELEASES: &[Release] = &[
    Release { commit: "f8d0925", level: 1 },
    Release { commit: "8162c28", level: 7 },
    Release { commit: "4555cf5e", level: 8 },
    Release { commit: "37e61c49", level: 9 },
    Release { commit: "c48f5725", level: 10 },
];

/// The releases from which an upgrade raises the feature level, oldest first.
pub(crate) fn below_newest_level() -> &'static [Release] {
    &RELEASES[..RELEASES.partition_point(|release| release.level < LEVEL_MAX)]
}

/// Whether a build with this highest level takes part in the repair of logs without a leader.
pub(crate) fn repairs_logs(level_max: u16) -> bool {
    level_max >= 10
}

const SEEDS_PER_LEVEL: u64 = 1_000_000;

impl Release {
    /// The seeds whose clusters start on this release and are upgraded: those from 3,007,000,000 for level 7.
    /// A release is modelled by its level alone, so for one with this build's level they are rolling restarts.
    #[must_use]
    pub fn upgrade_seeds(&self) -> Range<u64> {
        let start = 3_000_000_000 + SEEDS_PER_LEVEL * u64::from(self.level);
        start..start + SEEDS_PER_LEVEL
    }

    /// The release among whose [upgrade seeds](Self::upgrade_seeds) this one is.
    pub(crate) fn of_seed(seed: u64) -> Option<Self> {
        RELEASES.iter().copied().find(|release| release.upgrade_seeds().contains(&seed))
    }
}
