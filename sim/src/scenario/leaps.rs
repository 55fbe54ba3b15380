//! Scenarios with a large jump in time: all nodes restart while their time is wrong, or come back after a long time.
//!
//! Next: `oracle::true_spans` for the rules.

use super::exclusions::FaultClass;
use super::{Fault, LogTimeRemedy, Network, Scenario, TimedFault, Workload};
use crate::support::streams::Stream;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The shortest fault phase that fits all steps of a time-jump scenario, in milliseconds.
const FAULTS_MS_MIN: u64 = 9_000;
/// How long after the faults a hold may end by itself, before the operator ends it.
pub(crate) const HOLD_PATIENCE_US: u64 = 5_000_000;

impl Scenario {
    /// The time in which nodes may not have run. With wrong clocks, log time may fail to make up for it.
    pub(crate) fn log_time_lag_ms(&self) -> u64 {
        let lags = self.faults.iter().map(|timed| match (&timed.fault, timed.fault.class()) {
            (Fault::Outage { for_ms }, _) => for_ms + self.faults_ms,
            (_, None | Some(FaultClass::Clocks | FaultClass::Partitions)) => 0,
            _ => self.faults_ms.saturating_sub(timed.at_ms),
        });
        lags.fold(0, u64::saturating_add)
    }

    /// In one scenario in twelve, adds either a large time jump, or faults that make a log entry reach the next leader
    /// long after it was timestamped.
    pub(super) fn with_time_jump(self) -> Self {
        let stream = &mut Stream::new(self.seed, "leap of time");
        if stream.one_in(12) { self.into_time_jump(stream) } else { self }
    }

    pub(super) fn into_time_jump(mut self, stream: &mut Stream) -> Self {
        // Usually remove other clock faults, because the oracles tolerate timing errors under them.
        if !stream.one_in(4) {
            self.faults.retain(|timed| !timed.fault.is_clock_fault());
        }
        self.faults_ms = self.faults_ms.max(FAULTS_MS_MIN);
        if stream.one_in(2) {
            self.remove_other_faults();
        }
        let percent = self.workload.mix.operations_percent();
        self.workload.mix.configure = self.workload.mix.configure_weight().max(8);
        self.workload.mix.set_operations_percent(percent);
        let at_ms = stream.between(2_000, self.faults_ms / 3);
        let steps = match stream.weighted(&[3, 3, 3, 2]) {
            0 => self.draw_wrong_time(stream, 1, false),
            1 => {
                let servers = stream.pick(&[0, 0, 1, 3]);
                self.draw_wrong_time(stream, servers, true)
            }
            2 => self.draw_outage(stream),
            _ => self.draw_delayed_commit_faults(stream),
        };
        let timed = |(after_ms, fault)| TimedFault { at_ms: at_ms + after_ms, fault };
        self.faults.extend(steps.into_iter().map(timed));
        self.faults.sort_by_key(|timed| timed.at_ms);
        self
    }

    /// Adds an outage or a wrong time. It is often so short that the true time reaches ticks which were sent early, or so
    /// long that it spans both changes of daylight saving time.
    pub(super) fn add_outage_or_wrong_time(&mut self, stream: &mut Stream) {
        let (at_ms, servers) = (stream.between(2_000, 5_000), stream.pick(&[0, 3]));
        let length_ms = [
            Some(stream.between(2_000, 9_000)),
            Some(stream.between(300 * DAY_MS, 400 * DAY_MS)),
            None,
        ][stream.below(3)];
        let steps = if stream.one_in(2) {
            self.draw_outage(stream)
        } else {
            self.draw_wrong_time(stream, servers, true)
        };
        for (after_ms, mut fault) in steps {
            match (&mut fault, length_ms) {
                (Fault::Outage { for_ms }, Some(length)) => *for_ms = length,
                (Fault::WrongTime { by_ms: by_ms @ 1.., .. }, Some(length)) => {
                    *by_ms = length.cast_signed()
                }
                _ => {}
            }
            self.add(at_ms + after_ms, fault);
        }
        self.faults_ms = self.faults_ms.max(at_ms + 7_000);
    }

    /// Removes all other faults and configures queues often: a time jump has visible effects only in a working cluster
    /// whose messages have an age limit.
    fn remove_other_faults(&mut self) {
        self.faults.retain(|timed| timed.fault.is_whole_run_setting());
        (self.faults_ms, self.network) = (FAULTS_MS_MIN, Network::default());
        self.engine.election_timeout_ms = 150;
        self.engine.heartbeat_interval_ms = 30;
        (self.disk, self.admin) = Default::default();
        self.workload = Workload { pause_us: 20_000, ..Workload::default() };
        self.workload.mix.configure = 20;
        self.workload.mix.set_operations_percent(30);
        self.raise_limits_for_workload();
    }

    fn restarts(&self, stream: &mut Stream) -> Vec<(u64, Fault)> {
        (1..=self.machines()).map(|node| (stream.skewed(2, 800), Fault::Restart { node })).collect()
    }

    /// Restarts all nodes while the time is wrong, then corrects the time, after which the operator intervenes.
    fn draw_wrong_time(&self, stream: &mut Stream, servers: u64, walls: bool) -> Vec<(u64, Fault)> {
        let far_ms = stream.skewed(HOUR_MS, 400 * DAY_MS).cast_signed();
        let by_ms = if stream.one_in(5) { -far_ms } else { far_ms };
        let mut steps = vec![(0, Fault::CrashAll), (1, Fault::WrongTime { servers, walls, by_ms })];
        steps.extend(self.restarts(stream));
        let right_ms = stream.between(2_000, 3_500);
        steps.push((right_ms, Fault::WrongTime { servers, walls, by_ms: 0 }));
        let decision =
            stream.pick(&[LogTimeRemedy::Step, LogTimeRemedy::Step, LogTimeRemedy::Keep]);
        steps.push((right_ms + stream.between(0, 2_400), Fault::DecideOnTime { decision }));
        steps
    }

    fn draw_outage(&self, stream: &mut Stream) -> Vec<(u64, Fault)> {
        let mut steps = vec![(0, Fault::Outage { for_ms: stream.skewed(HOUR_MS, 400 * DAY_MS) })];
        steps.extend(self.restarts(stream));
        let decision =
            stream.pick(&[LogTimeRemedy::Release, LogTimeRemedy::Release, LogTimeRemedy::Keep]);
        steps.push((stream.between(1_500, 5_000), Fault::DecideOnTime { decision }));
        steps
    }

    /// Pauses all nodes but one while entries arrive. The remaining node, perhaps the leader, is killed before they
    /// resume.
    fn draw_delayed_commit_faults(&self, stream: &mut Stream) -> Vec<(u64, Fault)> {
        let (node, for_ms) = (stream.between(1, self.nodes), stream.between(1_500, 4_000));
        let mut steps = vec![(80, Fault::Kill { node }), (for_ms + 1_500, Fault::Restart { node })];
        for node in (1..=self.machines()).filter(|other| *other != node) {
            steps.extend([(0, Fault::Pause { node }), (for_ms, Fault::Resume { node })]);
        }
        steps
    }
}
