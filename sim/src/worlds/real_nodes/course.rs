//! The two phases of a run: inject the scheduled faults, then repair everything and wait for convergence.
//!
//! Owns the schedule and the polling. Each runner injects and repairs faults itself. Next: `verdict`.

use crate::checkers::oracle::Violation;
use crate::checkers::oracle::progress::no_progress_violation;
use crate::scenario::{Fault, Scenario};
use crate::support::runtime::time::sleep;
use crate::worlds::injector::Steps;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Interval between checks of the cluster, in microseconds.
pub(crate) const POLL_INTERVAL_US: u64 = 20_000;

/// A running cluster, which the madsim or real-process runner takes through the phases of a run.
pub(crate) trait RunPhases {
    /// Why a run ends early.
    type AbortReason: From<Violation>;

    fn scenario(&self) -> &Scenario;

    /// Time since the run began, in microseconds.
    fn now_us(&self) -> u64;

    /// The first violation so far.
    fn violation(&mut self) -> Option<Violation>;

    /// Injects a fault or its repair. Follow-ups are numbered after the scenario's own faults.
    async fn inject(&mut self, number: usize, fault: &Fault) -> Result<Steps, Self::AbortReason>;

    /// Runs the fault phase: injects each fault at its scheduled time.
    async fn run_faults(&mut self) -> Result<(), Self::AbortReason> {
        let timed = self.scenario().faults.iter().enumerate();
        let mut next_number = timed.len();
        let timed = timed.filter(|(_, timed)| !timed.fault.is_whole_run_setting());
        let timed = timed.map(|(number, timed)| ((timed.at_ms, number), timed.fault.clone()));
        let mut due: BTreeMap<(u64, usize), Fault> = timed.collect();
        while let Some(((at_ms, number), fault)) = due.pop_first()
            && at_ms < self.scenario().faults_ms
        {
            self.wait_until(at_ms * 1_000).await?;
            let mut now = VecDeque::from([(number, fault)]);
            while let Some((number, fault)) = now.pop_front() {
                for (after_ms, step) in self.inject(number, &fault).await? {
                    match after_ms {
                        0 => now.push_back((next_number, step)),
                        _ => drop(due.insert((at_ms + after_ms, next_number), step)),
                    }
                    next_number += 1;
                }
            }
        }
        Ok(self.wait_until(self.scenario().healed_us()).await?)
    }

    /// After the fault phase: polls until `obstacles` reports nothing that prevents convergence. Anything that remains
    /// at the deadline is a liveness violation.
    async fn converge(
        &mut self,
        deadline_us: u64,
        mut obstacles: impl AsyncFnMut(&mut Self) -> Result<Vec<String>, Violation>,
    ) -> Result<(), Violation> {
        loop {
            self.wait_until(self.now_us() + POLL_INTERVAL_US).await?;
            let found = obstacles(self).await?;
            if found.is_empty() {
                return Ok(());
            }
            if self.now_us() >= deadline_us {
                return Err(no_progress_violation(
                    self.now_us(),
                    self.scenario().healed_us(),
                    &found,
                ));
            }
        }
    }

    /// Waits until `until_us`, polling for violations.
    async fn wait_until(&mut self, until_us: u64) -> Result<(), Violation> {
        loop {
            self.violation().map_or(Ok(()), Err)?;
            match until_us.saturating_sub(self.now_us()) {
                0 => return Ok(()),
                left_us => sleep(Duration::from_micros(left_us.min(POLL_INTERVAL_US))).await,
            }
        }
    }
}
