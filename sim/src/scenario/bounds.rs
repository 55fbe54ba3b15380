//! Which limits of the code (sizes, work per turn) a scenario lowers, as FoundationDB's simulator varies its knobs.
//!
//! Each bound has its own random stream, so adding a bound does not change the others' values. Next: `engine::limits::bound`.

use super::topics::TOPIC_CAPACITY_BOUNDS;
use super::{Fault, Scenario, ScenarioError, TimedFault};
use crate::hardware::damage::Decay;
use crate::support::bounds;
use crate::support::streams::Stream;
use engine::limits::bound::BoundDeclaration;
use engine::limits::bound::lowered::LoweredBoundsGuard;

/// A lowered limit is at most this many times the limit's lowest allowed value.
const LOWERED_BOUND_FACTOR_MAX: u64 = 32;

impl Scenario {
    /// In a third of all scenarios, lowers each of the code's size and work limits with probability 1/4. Half of the
    /// lowered limits get their lowest allowed value.
    pub(super) fn draw_bounds(&mut self) {
        // Scenarios that check latency keep the default limits, because a cluster with a minimal limit may be too slow.
        if !Stream::new(self.seed, "bounds").one_in(3) || self.has_only_restart_faults() {
            return;
        }
        self.lower_some_bounds(self.seed, 4);
    }

    /// Lowers each limit with a probability of one in `odds`.
    pub(super) fn lower_some_bounds(&mut self, seed: u64, odds: u32) {
        for bound in bounds::all() {
            let stream = &mut Stream::new(seed, bound.name);
            let lowest = self.lowest_usable_value(bound);
            if lowest < bound.default && stream.one_in(odds) {
                let highest = (LOWERED_BOUND_FACTOR_MAX * lowest.max(1)).min(bound.default - 1);
                let value = if stream.one_in(2) { lowest } else { stream.skewed(lowest, highest) };
                self.lower_bound_to(bound.name, value);
            }
        }
        // The limit `SEGMENT_GAP_MAX` is hit only when a log segment is lost. That is rare, so lower the limit in every
        // scenario that may lose a file.
        if self.faults.iter().any(|it| matches!(it.fault, Fault::DiskRot { how: Decay::File, .. }))
        {
            self.lower_bound_to("SEGMENT_GAP_MAX", 1);
        }
    }

    /// Resets the capacity limits, at which the cluster rejects calls, for clients that expect every send to be stored.
    pub(crate) fn without_capacity_bounds(self) -> Self {
        self.without_bounds(&["STATE_BYTES_MAX", "REMEMBERED_IDS_MAX", "KEYS_MAX", "CALLS_MAX"])
            .without_bounds(&TOPIC_CAPACITY_BOUNDS)
    }

    /// Resets the named bounds to their defaults.
    pub(crate) fn without_bounds(mut self, names: &[&str]) -> Self {
        self.faults.retain(
            |timed| !matches!(&timed.fault, Fault::LowerBound { name, .. } if names.contains(&&**name)),
        );
        self
    }

    /// Lowers a bound for the whole run, unless it is lower already.
    pub(crate) fn lower_bound_to(&mut self, name: &str, value: u64) {
        for timed in &mut self.faults {
            if let Fault::LowerBound { name: other, value: old } = &mut timed.fault
                && other == name
            {
                *old = value.min(*old);
                return;
            }
        }
        let fault = Fault::LowerBound { name: name.to_owned(), value };
        let at = self.faults.partition_point(|timed| timed.at_ms == 0);
        self.faults.insert(at, TimedFault { at_ms: 0, fault });
    }

    /// Applies the scenario's lowered limits on this thread, until the returned guard is dropped.
    pub(crate) fn apply_lowered_bounds(&self) -> LoweredBoundsGuard {
        // Never go below what the workload needs, so that callers can change a generated scenario's workload without
        // adjusting its lowered limits.
        LoweredBoundsGuard::new(self.lowered_bounds().filter_map(|(name, value)| {
            bounds::find_by_name(name)
                .map(|bound| (bound.name, value.max(self.lowest_usable_value(bound))))
        }))
    }

    pub(crate) fn lowered_bounds(&self) -> impl Iterator<Item = (&str, u64)> {
        self.faults.iter().filter_map(|timed| match &timed.fault {
            Fault::LowerBound { name, value } => Some((name.as_str(), *value)),
            _ => None,
        })
    }

    /// The lowest value of a bound at which this scenario's workload can still be served.
    fn lowest_usable_value(&self, bound: &BoundDeclaration) -> u64 {
        let needed = match bound.name {
            "SESSION_WINDOW" => self.workload.window.max(self.workload.block_commands_max) as u64,
            "VOTERS_MAX" | "MEMBERS_MAX" => self.nodes,
            // An idle leader ticks three times in it, and followers have to learn of a commit between two ticks.
            "LEAP_MILLIS_MAX" => 6 * self.engine.heartbeat_interval_ms,
            "STATE_CHECK_MILLIS" => 2 * self.engine.heartbeat_interval_ms,
            // Each client has a connection to each node, as do the operator and the final probe client.
            "CLIENT_CONNECTIONS_MAX" => self.workload.clients + 2,
            // In some gateway runs, one client deliberately requests responses that are megabytes long.
            "CONNECTION_OUTBOUND_BYTES_MAX" if Self::has_overloading_client(self.seed) => {
                bound.default
            }
            _ => 0,
        };
        needed.clamp(bound.lowest, bound.default)
    }

    pub(super) fn check_bounds(&self) -> Result<(), ScenarioError> {
        for (name, value) in self.lowered_bounds() {
            let Some(&BoundDeclaration { lowest, default, .. }) = bounds::find_by_name(name) else {
                let advice = "`sim run SEED --coverage FILE` lists their names";
                return Err(ScenarioError::Bound(format!("no bound is named {name}; {advice}")));
            };
            if !(lowest..=default).contains(&value) {
                let what = format!("{name} is {value}; it must be {lowest} to {default}");
                return Err(ScenarioError::Bound(what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bound_that_is_no_setting_is_lowered_by_some_seed() {
        let scenarios: Vec<Scenario> = (0..300).map(Scenario::from_seed).collect();
        for bound in bounds::all().filter(|bound| bound.lowest < bound.default) {
            let lowers = |it: &Scenario| it.lowered_bounds().any(|(name, _)| name == bound.name);
            assert!(scenarios.iter().any(lowers), "{}", bound.name);
        }
    }

    #[test]
    fn a_bound_is_lowered_for_the_run_alone() {
        let bound = engine::limits::bounds::DROPS_PER_ENTRY_MAX;
        let mut scenario = Scenario::from_seed(0);
        scenario.lower_bound_to("DROPS_PER_ENTRY_MAX", 1);
        let lowered = scenario.apply_lowered_bounds();
        assert_eq!(bound.cap(5), 1);
        assert!(
            engine::limits::bound::lowered::reached_limit_names().contains("DROPS_PER_ENTRY_MAX")
        );
        drop(lowered);
        assert_eq!(bound.cap(5), 5);
    }

    #[test]
    fn a_file_with_an_unknown_bound_or_too_low_a_value_is_refused() {
        let parse = |name: &str, value: u64| {
            Scenario::parse(&format!(
                "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n\
                 [[faults]]\nat_ms = 0\nfault = \"lower_bound\"\nname = \"{name}\"\nvalue = {value}\n"
            ))
        };
        assert!(parse("DROPS_PER_ENTRY_MAX", 1).is_ok());
        assert!(parse("DROPS_PER_ENTRY_MAX", 0).is_err());
        assert!(parse("NO_SUCH_MAX", 1).is_err());
    }
}
