//! The clock that stamps `sent_at`: cluster time, extrapolated from a node's last report.
//!
//! Senders thus agree within a few milliseconds, even if their own clocks are wrong. The time is requested with the
//! first call, then every 30 s while commands are sent. Until a node answers, or if the nodes' builds are too old, the
//! local wall clock is used. Next: `engine::timekeeping` for how nodes know the time.

use engine::hlc::{Clock, Hlc};
use engine::time::{Micros, Now};
use engine::timekeeping::{Claim, Rate};

const TIME_REFRESH_INTERVAL: Micros = Micros::from_secs(30);
/// Retry interval of the time request: a node that has just started does not know the time yet.
const TIME_RETRY_DELAY: Micros = Micros::from_secs(1);
/// The assumed maximum drift of the monotonic clock, which time daemons such as NTP may slew.
const MONOTONIC_CLOCK_DRIFT: Rate = Rate::unknown(1_000);
/// If the monotonic and wall clocks diverge by more than this, the machine was suspended or a clock was set.
const CLOCK_DIVERGENCE_MAX: Micros = Micros::from_secs(1);

/// A reported cluster time, and the local clocks when it arrived.
#[derive(Clone, Copy, Debug)]
struct ClusterTimeSample {
    claim: Claim,
    at: Now,
}

#[derive(Debug, Default)]
pub(crate) struct SendTimestampClock {
    own: Clock,
    told: Option<ClusterTimeSample>,
    /// The number of the latest time request, and when it was sent.
    asked: Option<(u64, Micros)>,
    ask_at: Micros,
    /// The last timestamp issued from cluster time.
    last: Hlc,
}

impl SendTimestampClock {
    /// Whether a new request for the cluster time is due.
    pub(crate) fn is_refresh_due(&self, now: Now) -> bool {
        now.monotonic >= self.ask_at
            || self.told.is_some() && self.estimated_time_range(now).is_none()
    }

    pub(crate) fn on_time_requested(&mut self, now: Now, request: u64) {
        self.asked = Some((request, now.monotonic));
        self.ask_at = now.monotonic + TIME_RETRY_DELAY;
        self.told = self.told.filter(|_| self.estimated_time_range(now).is_some());
    }

    /// Handles the answer to `request`. Returns false if that is not the latest time request.
    pub(crate) fn on_admin_response(
        &mut self,
        now: Now,
        request: u64,
        claim: Option<Claim>,
    ) -> bool {
        let Some((_, asked_at)) = self.asked.filter(|(asked, _)| *asked == request) else {
            return false;
        };
        if let Some(Claim { earliest, latest, .. }) = claim {
            let claim = Claim::between(earliest, latest + now.monotonic.since(asked_at));
            self.told = Some(ClusterTimeSample { claim, at: now });
            self.ask_at = now.monotonic + TIME_REFRESH_INTERVAL;
        }
        true
    }

    pub(crate) fn estimated_time_range(&self, now: Now) -> Option<Claim> {
        let ClusterTimeSample { claim, at } = self.told?;
        let (measured, by_wall) = (now.monotonic.since(at.monotonic), now.wall.since(at.wall));
        let is_sound = measured.0.abs_diff(by_wall.0) <= CLOCK_DIVERGENCE_MAX.0;
        is_sound.then(|| claim.aged(measured, &MONOTONIC_CLOCK_DRIFT))
    }

    /// The next `sent_at` timestamp, later than all earlier ones that came from cluster time. It may be lower than an
    /// earlier timestamp from a local clock that was ahead: enforcing monotonicity there would carry that clock's error
    /// into later timestamps.
    pub(crate) fn stamp(&mut self, now: Now) -> Hlc {
        self.last = self.last.next();
        let Some(claim) = self.estimated_time_range(now) else {
            return self.own.stamp(now).max(self.last);
        };
        self.last = self.last.max(Hlc::from_millis(claim.middle().as_millis()));
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The local clocks after `millis`; the wall clock is an hour ahead of cluster time.
    fn at(millis: u64) -> Now {
        let wall = Micros::from_millis(1_003_600_000 + millis);
        Now { monotonic: Micros::from_millis(millis), wall, wall_error: Micros::ZERO }
    }

    fn told() -> SendTimestampClock {
        let mut clock = SendTimestampClock::default();
        assert!(clock.is_refresh_due(at(0)));
        assert_eq!(clock.stamp(at(0)).millis(), 1_003_600_000);
        clock.on_time_requested(at(0), 7);
        assert!(!clock.is_refresh_due(at(1)));
        let claim = Claim::around(Micros::from_millis(1_000_000_000), Micros(2_000));
        assert!(!clock.on_admin_response(at(10), 8, Some(claim)));
        assert!(clock.on_admin_response(at(10), 7, Some(claim)));
        clock
    }

    #[test]
    fn messages_have_the_clusters_time_once_it_is_known() {
        let mut clock = told();
        let first = clock.stamp(at(10));
        assert!((1_000_000_000..=1_000_000_010).contains(&first.millis()), "{first}");
        assert!(clock.stamp(at(10)) > first);
        assert!(clock.stamp(at(1_010)).millis() >= 1_000_001_000);
        assert!(!clock.is_refresh_due(at(30_009)) && clock.is_refresh_due(at(30_010)));
    }

    #[test]
    fn a_node_that_does_not_know_the_time_is_asked_again_soon() {
        let mut clock = SendTimestampClock::default();
        clock.on_time_requested(at(0), 7);
        assert!(clock.on_admin_response(at(10), 7, None));
        assert!(!clock.is_refresh_due(at(999)) && clock.is_refresh_due(at(1_000)));
    }

    #[test]
    fn after_a_sleep_the_cluster_is_asked_again() {
        let clock = told();
        let woken = Now { wall: at(5_000_000).wall, ..at(20) };
        assert!(clock.is_refresh_due(woken) && clock.estimated_time_range(woken).is_none());
    }

    #[test]
    fn stamps_rise_though_the_local_clock_is_set_back() {
        let mut clock = SendTimestampClock { own: Clock::default(), ..told() };
        let set_back = Now { wall: Micros::from_secs(1), ..at(5_000) };
        let (first, second) = (clock.stamp(at(5_000)), clock.stamp(set_back));
        assert!(first < second, "{first}, {second}");
    }
}
