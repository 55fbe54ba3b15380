//! Scenarios of timekeeping alone: clusters restart again and again, with hardly any other work.
//!
//! Each restart makes every node set its log time, which `oracle::true_spans` checks at once. An outage costs no events,
//! and the nodes run only until they have agreed, so a run is many times cheaper than a dense one.

use super::{Fault, LogTimeRemedy, Scenario};
use crate::support::streams::Stream;
use core::ops::Range;

pub(crate) const TIMEKEEPING_SEEDS: Range<u64> = 8_000_000_000..9_000_000_000;
const HOUR_MS: i64 = 3_600_000;

impl Scenario {
    pub(super) fn for_timekeeping(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "timekeeping scenario");
        let mut it = Self::without_faults(seed, stream, 0);
        it.nodes = stream.pick(&[1, 2, 2, 3, 3, 3, 4]);
        (it.engine.election_timeout_ms, it.engine.heartbeat_interval_ms) = (400, 130);
        (it.workload.clients, it.workload.pause_us) = (stream.pick(&[0, 1]), 400_000);
        (it.workload.send_messages_max, it.workload.request_timeout_ms) = (1, 1_000);
        it.network.latency_us_max = stream.pick(&[500, 500, 30_000]);
        let has_lone_server = stream.one_in(4);
        let mut at_ms = stream.between(1_000, 1_500);
        for _ in 0..stream.between(1, 3) {
            it.add(at_ms, Fault::CrashAll);
            if has_lone_server {
                let by_ms = stream.pick(&[0, HOUR_MS, 48 * HOUR_MS, -48 * HOUR_MS]);
                it.add(at_ms, Fault::WrongTime { servers: 1, walls: false, by_ms });
            }
            // The leap second, if there is one, falls into the first or the second round.
            at_ms = it.add_restarts(at_ms + stream.between(1_000, 8_000), stream);
        }
        if has_lone_server {
            it.add(at_ms, Fault::WrongTime { servers: 1, walls: false, by_ms: 0 });
            it.add(at_ms + 1_500, Fault::DecideOnTime { decision: LogTimeRemedy::Step });
            at_ms += 1_500;
        }
        it.faults_ms = at_ms + 1;
        it.faults.sort_by_key(|it| it.at_ms);
        it
    }

    /// Starts the nodes, some of them late, stalled, or with a clock that is a little off. Returns when the round ends.
    fn add_restarts(&mut self, at_ms: u64, stream: &mut Stream) -> u64 {
        let end_ms = at_ms + stream.pick(&[1_200, 3_500]);
        let (jump_odds, spread_ms) = (stream.pick(&[1, 4, 4]), stream.pick(&[1, 1_000, 1_000]));
        for node in 1..=self.nodes {
            // So little exceeds the clock's error bound, and excuses nothing.
            if stream.one_in(jump_odds) {
                self.add(at_ms, Fault::ClockRepair { node });
                self.add(at_ms, Fault::ClockJump { node, by_ms: stream.skewed_signed(20, 140) });
            }
            let start_ms = at_ms + stream.skewed(1, spread_ms);
            if !stream.one_in(8) {
                self.add(start_ms, Fault::Restart { node });
            }
            let (stall_ms, for_ms) = (start_ms + stream.skewed(1, 150), end_ms - start_ms);
            match stream.below(8) {
                0 => {
                    self.add(stall_ms, Fault::Pause { node });
                    self.add(stream.between(stall_ms, end_ms), Fault::Resume { node });
                }
                1 => self
                    .add(start_ms, Fault::Lag { node, by_ms: stream.between(1, for_ms), for_ms }),
                _ => {}
            }
        }
        end_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_of_timekeeping_are_valid_and_restart_all_nodes() {
        for scenario in TIMEKEEPING_SEEDS.take(200).map(Scenario::from_seed) {
            assert_eq!(Scenario::parse(&scenario.to_short_text()).expect("it is valid"), scenario);
            assert!(scenario.faults.iter().any(|it| it.fault == Fault::CrashAll));
        }
    }
}
