//! The hybrid logical clock: timestamps increase, and advance at the monotonic clock's rate whatever the wall clock
//! reads.

use engine::hlc::{Clock, Hlc, SlewTarget};
use engine::time::{Micros, Now};
use engine::timekeeping::Claim;
use proptest::prelude::*;

/// One reading of the clock, some time after the previous one.
#[derive(Clone, Debug)]
struct Use {
    /// Monotonic microseconds since the last use.
    elapsed: u64,
    /// An arbitrary wall clock reading, in milliseconds.
    wall_millis: u64,
    /// A timestamp that the clock observes before this reading, if any, as an offset from its last timestamp.
    observed: Option<u64>,
}

fn uses() -> impl Strategy<Value = Vec<Use>> {
    let wall =
        prop_oneof![0..2_000_000_u64, Just(0), Just(u64::MAX / 1_000), 999_000..1_001_000_u64];
    let one = (0..5_000_000_u64, wall, prop::option::weighted(0.2, 0..1_000_000_u64));
    let one =
        one.prop_map(|(elapsed, wall_millis, observed)| Use { elapsed, wall_millis, observed });
    prop::collection::vec(one, 1..200)
}

fn now(monotonic: u64, wall_millis: u64) -> Now {
    Now {
        monotonic: Micros(monotonic),
        wall: Micros::from_millis(wall_millis),
        wall_error: Micros::ZERO,
    }
}

proptest! {
    #[test]
    fn every_stamp_exceeds_all_that_were_minted_or_seen(uses in uses()) {
        let mut clock = Clock::default();
        let (mut monotonic, mut greatest) = (0, Hlc::ZERO);
        for Use { elapsed, wall_millis, observed } in uses {
            monotonic += elapsed;
            if let Some(distance) = observed {
                let stamp = Hlc(greatest.0 + distance);
                clock.observe(stamp, now(monotonic, wall_millis));
                greatest = greatest.max(stamp);
            }
            let stamp = clock.stamp(now(monotonic, wall_millis));
            prop_assert!(stamp > greatest, "{stamp} after {greatest}");
            greatest = stamp;
        }
    }

    /// The durations of leases and dedup windows are off by at most an eighth, however a leader's wall clock jumps. The
    /// rounding error is at most 1 ms, however many timestamps are issued.
    #[test]
    fn log_time_keeps_the_monotonic_pace_however_the_wall_clock_jumps(uses in uses()) {
        let mut clock = Clock::default();
        let start = clock.stamp(now(0, 1_000_000)).millis();
        let mut monotonic = 0;
        for Use { elapsed, wall_millis, .. } in uses {
            monotonic += elapsed;
            let passed = clock.stamp(now(monotonic, wall_millis)).millis() - start;
            let elapsed_millis = monotonic / 1_000;
            prop_assert!(passed >= elapsed_millis, "{passed} ms of {elapsed_millis}");
            prop_assert!(passed <= elapsed_millis * 9 / 8 + 1, "{passed} ms of {elapsed_millis}");
        }
    }

    /// The same holds between any two timestamps when the correction changes its direction, as it does when the
    /// cluster's time is revised.
    #[test]
    fn log_time_keeps_the_monotonic_pace_when_its_correction_is_reversed(
        steps in prop::collection::vec((0..20_000_u64, any::<bool>()), 1..200),
    ) {
        let mut clock = Clock::default();
        let _ = clock.stamp(now(0, 1_000_000));
        let (mut monotonic, mut last) = (Micros::ZERO, Micros::from_millis(1_000_000));
        for (elapsed, is_ahead) in steps {
            monotonic = monotonic + Micros(elapsed);
            let time = Micros::from_secs(if is_ahead { 500 } else { 2_000 });
            let guide = SlewTarget::Time(Claim::around(time, Micros(1_000)));
            let log = clock.log_time(monotonic, &guide);
            let _ = clock.stamp_led(monotonic, &guide);
            let error = log.0.abs_diff(last.0 + elapsed);
            prop_assert!(error <= elapsed / 8 + 1_000, "{error} us in {elapsed} us");
            last = log;
        }
    }

    /// A restarted leader does not know the cluster's time yet. It must not advance log timestamps to its own wall
    /// clock, since such a jump could never be undone.
    #[test]
    fn no_wall_clock_sets_log_time_ahead_once_members_talk_of_time(uses in uses()) {
        let start = 1_000_000;
        let mut clock = Clock::recovered(Hlc::from_millis(start));
        let mut elapsed_micros = 0;
        for Use { elapsed, wall_millis, .. } in uses {
            elapsed_micros += elapsed;
            let guide = SlewTarget::Pace(Micros::from_millis(wall_millis));
            let stamp = clock.stamp_led(Micros(elapsed_micros), &guide);
            prop_assert!(stamp.millis() - start <= elapsed_micros / 1_000, "{stamp}");
        }
    }

    #[test]
    fn a_stamp_reads_back_and_orders_by_time_first(a in 0..1_u64 << 48, b in 0..1_u64 << 48, n in 0..u16::MAX) {
        let stamp = Hlc(Hlc::from_millis(a).0 | u64::from(n));
        prop_assert_eq!((stamp.millis(), stamp.counter()), (a, n));
        prop_assert_eq!(stamp < Hlc::from_millis(b), a < b);
    }
}
