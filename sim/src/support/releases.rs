//! The releases. The data of each opens, and rolling upgrades begin at the last.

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

/// The feature level from which simulated clusters are upgraded. A release is modelled by its level alone.
pub const PREVIOUS_LEVEL: u16 = RELEASES[RELEASES.len() - 1].level;

/// The seeds whose clusters all start at [`PREVIOUS_LEVEL`], and are upgraded or rolled back.
pub const UPGRADE_SEEDS: Range<u64> = 3_001_000_000..3_011_000_000;

/// Whether a build with this highest level takes part in the repair of logs without a leader.
pub(crate) fn repairs_logs(level_max: u16) -> bool {
    level_max >= 10
}
