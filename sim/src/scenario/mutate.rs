//! Mutates a scenario to get a similar run.
//!
//! Makes only changes that a correct cluster can still survive. Next: [`corpus`](crate::corpus), whose scenarios are
//! changed.

use super::draw::convergence_timeout_ms;
use super::{Fault, Scenario, TimedFault};
use crate::support::streams::Stream;

impl Scenario {
    /// A copy with another seed, and with some settings and faults redrawn.
    #[must_use]
    pub fn vary(&self, seed: u64) -> Self {
        // Other workloads depend on their settings.
        if !self.runs(super::WorkloadKind::Operations) {
            return Self { seed, ..self.clone() };
        }
        let mut stream = Stream::new(seed, "variation");
        let drawn = Self::without_performance_model(seed);
        let mut varied = Self { seed, ..self.clone() };
        // Link rates and processing times suit only the workload for which they were drawn.
        varied.faults.retain(|timed| !timed.fault.is_performance_setting());
        if stream.one_in(4) {
            varied.engine = drawn.engine;
        }
        if stream.one_in(4) {
            varied.workload = drawn.workload;
        }
        if stream.one_in(4) {
            varied.network = drawn.network;
        }
        if stream.one_in(4) {
            varied.disk = drawn.disk;
        }
        if stream.one_in(3) {
            varied.turns = drawn.turns;
        }
        match stream.weighted(&[2, 1, 1]) {
            0 => {}
            1 => varied.faults = varied.plan(stream).draw(),
            _ => varied.shift_faults(&mut stream),
        }
        varied.raise_limits_for_workload();
        varied.healing_ms = convergence_timeout_ms(&varied.engine);
        // Read leases are unsafe if clocks drift beyond the bound.
        let has_wild_clock = |timed: &TimedFault| match &timed.fault {
            Fault::ClockRate { ppm, .. } => ppm.unsigned_abs() > 20_000,
            Fault::TimeServer { slew_ppm, .. } => *slew_ppm > 20_000,
            _ => false,
        };
        if varied.faults.iter().any(has_wild_clock) {
            varied.engine.lease_drift_ppm = None;
        }
        varied
    }

    /// Adds random faults from `from_ms` on.
    pub(crate) fn add_faults_from(&mut self, from_ms: u64, stream: &mut Stream) {
        let drawn = self
            .plan(Stream::new(stream.next_u64(), "faults"))
            .draw_with_mean_pause(self.faults_ms / 8 + 1);
        self.faults.extend(drawn.into_iter().filter(|it| it.at_ms >= from_ms));
        self.faults.sort_by_key(|it| it.at_ms);
    }

    /// Drops some faults and moves the others a little earlier or later.
    pub(super) fn shift_faults(&mut self, stream: &mut Stream) {
        let by_ms_max = 2 * self.engine.election_timeout_ms;
        let last_ms = self.faults_ms - 1;
        self.faults.retain(|_| !stream.one_in(8));
        for timed in &mut self.faults {
            let shifted_ms = (timed.at_ms + stream.between(0, 2 * by_ms_max)).max(by_ms_max);
            timed.at_ms = (shifted_ms - by_ms_max).min(last_ms);
        }
        self.faults.sort_by_key(|timed| timed.at_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variation_is_a_scenario_of_the_same_size_and_other_chances() {
        for seed in 0..200 {
            let scenario = Scenario::from_seed(seed);
            let varied = scenario.vary(seed + 1_000);
            assert_eq!(varied.machines(), scenario.machines());
            assert_eq!(varied.seed, seed + 1_000);
            assert_eq!(varied, scenario.vary(seed + 1_000), "the same seed gives the same");
            let read = Scenario::parse(&varied.to_text());
            assert_eq!(read.expect("a scenario that can be run"), varied);
            assert!(varied.faults.is_sorted_by_key(|timed| timed.at_ms));
        }
    }
}
