//! When the faults of a run can make log time jump, by the conditions in the manual of locks.

use crate::scenario::{Fault, LogTimeRemedy};
use crate::worlds::madsim::cluster::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The manual allows a node's clock to run this much faster than a holder's.
const DRIFT_PPM_MAX: i64 = 100_000;
/// How long the members remember a wrong time, or a request of the operator takes.
const SETTLING_US: u64 = 12_000_000;

impl Cluster {
    /// Whether a fault explains a jump of log time from `since` until now, in a cluster of at least `voters_min` voters.
    #[doc(hidden)]
    #[must_use]
    pub fn can_time_have_jumped(&self, since: Duration, voters_min: u64) -> bool {
        let world = self.shared.lock();
        let since_us = (since.as_micros() as u64).saturating_sub(SETTLING_US);
        // The servers that a seed draws are never repaired.
        world.scenario.has_wrong_time_servers()
            || since_us <= world.scenario.healed_us()
                && was_time_wrong(&world.injected, since_us, voters_min)
    }
}

fn was_time_wrong(injected: &[(u64, Fault)], since_us: u64, voters_min: u64) -> bool {
    let (mut walls, mut rates, mut are_all_wrong) = (BTreeSet::new(), BTreeMap::new(), false);
    let mut is_wrong = false;
    for (at_us, fault) in injected {
        let is_jump = matches!(
            fault,
            Fault::Outage { .. } | Fault::DecideOnTime { decision: LogTimeRemedy::Step }
        );
        if *at_us >= since_us && (is_wrong || is_jump) {
            return true;
        }
        if let Fault::ClockJump { node, .. } | Fault::ClockFreeze { node } = *fault {
            walls.insert(node);
        } else if let Fault::ClockRepair { node } = *fault {
            walls.remove(&node);
        } else if let Fault::ClockRate { node, ppm } = *fault {
            // The wall clock keeps what it has gained at the former rate.
            walls.extend(rates.insert(node, ppm).filter(|it| *it != 0).map(|_| node));
        } else if let Fault::WrongTime { by_ms, .. } = *fault {
            are_all_wrong = by_ms != 0;
        }
        let drifting = rates.iter().filter(|(node, ppm)| **ppm != 0 && !walls.contains(node));
        is_wrong = are_all_wrong
            || 2 * (walls.len() + drifting.count()) as u64 >= voters_min
            || rates.values().any(|ppm| *ppm > DRIFT_PPM_MAX);
    }
    is_wrong
}
