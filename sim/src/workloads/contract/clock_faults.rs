//! How far, and for how long, the faults of a scenario can put the cluster's clock off. Next: `checker::clocks`.

use super::checker::clocks::ClockError;
use super::{Restore, Span};
use crate::scenario::{Fault, LogTimeRemedy, Scenario};

/// How long a leader may serve without knowing the time, and the members need to forget a wrong one.
const SETTLING_MS: u64 = 30_000;
/// Slewing takes this many times as long as the error.
const SLEW_FACTOR: u64 = 8;

/// Until then log time runs without a break: no node has stopped or stalled, and the time sources are right.
pub(super) fn steady_until_ms(scenario: &Scenario) -> u64 {
    if !scenario.are_most_time_servers_right() {
        return 0;
    }
    scenario.first_machine_fault_ms().unwrap_or(u64::MAX)
}

/// Log time jumps, and the operator may let times to live begin anew.
pub(super) const fn error_of_restore(restore: Restore) -> ClockError {
    // The node needs a moment to elect itself, and to apply the decision.
    let span = Span { from: restore.at_ms, to: restore.resumed_ms + 1_000 };
    ClockError { span, early_ms: restore.late_ms, late_ms: u64::MAX, is_gradual: false }
}

pub(super) fn errors(scenario: &Scenario) -> Vec<ClockError> {
    let lag_ms = scenario.log_time_lag_ms();
    let both_ways = |from: u64, off_ms: u64, is_gradual| {
        // Log time may go from one side of true time to the other.
        let millis = off_ms.saturating_mul(2).saturating_add(lag_ms);
        let to =
            millis.saturating_mul(SLEW_FACTOR).saturating_add(scenario.faults_ms + SETTLING_MS);
        ClockError { span: Span { from, to }, early_ms: millis, late_ms: millis, is_gradual }
    };
    let injected = scenario.faults.iter().filter_map(|timed| {
        let (at_ms, left_ms) =
            (timed.at_ms, (scenario.end_us() / 1_000).saturating_sub(timed.at_ms));
        let span = Span { from: at_ms, to: scenario.faults_ms + SETTLING_MS };
        let one_way = |early_ms, late_ms| ClockError { span, early_ms, late_ms, is_gradual: false };
        match timed.fault {
            Fault::WrongTime { by_ms, .. }
            | Fault::TimeServer { by_ms, .. }
            | Fault::ClockJump { by_ms, .. } => {
                (by_ms != 0).then(|| both_ways(at_ms, by_ms.unsigned_abs(), false))
            }
            // The users' clocks skip this time.
            Fault::Outage { for_ms } => Some(one_way(for_ms, 0)),
            Fault::DecideOnTime { decision: LogTimeRemedy::Release }
            | Fault::ClockRepair { .. } => None,
            // Times to live begin anew.
            Fault::DecideOnTime { .. } => Some(one_way(0, u64::MAX)),
            Fault::ClockRate { ppm, .. } => {
                Some(both_ways(at_ms, ppm.unsigned_abs().saturating_mul(left_ms) / 1_000_000, true))
            }
            ref other => other.is_clock_fault().then(|| both_ways(at_ms, left_ms, true)),
        }
    });
    let can_mislead = scenario.has_misleading_time_servers();
    injected.chain(can_mislead.then(|| both_ways(0, u64::MAX, false))).collect()
}
