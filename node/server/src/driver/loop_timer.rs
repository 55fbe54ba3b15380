//! Measures how the event loop spends its time, for the metrics. Next: `metrics::commits`.

use crate::metrics::LoopTime;
use crate::ports::ClockPort;
use engine::time::Micros;

/// Reading the scheduler's delay is a system call, so it is done at most this often.
const SAMPLE_INTERVAL: Micros = Micros::from_millis(1);

/// Divides time into phases: turns, and the waits between them.
#[derive(Default, Debug)]
pub(super) struct LoopTimer {
    total: LoopTime,
    phase_began_at: Micros,
    sampled_at: Micros,
}

impl LoopTimer {
    /// Returns the totals up to `now`.
    pub(super) fn begin_turn(&mut self, now: Micros, port: &mut impl ClockPort) -> LoopTime {
        self.end_phase(now, port);
        self.total
    }

    pub(super) fn end_turn(&mut self, now: Micros, port: &mut impl ClockPort) {
        let busy = self.end_phase(now, port);
        self.total.busy = self.total.busy + busy;
    }

    /// Returns the length of the phase, without the time in which its thread waited for a processor.
    fn end_phase(&mut self, now: Micros, port: &mut impl ClockPort) -> Micros {
        let length = now.since(std::mem::replace(&mut self.phase_began_at, now));
        if now.since(self.sampled_at) < SAMPLE_INTERVAL {
            return length;
        }
        self.sampled_at = now;
        // The delay may include short earlier phases, or other tasks if the loop has moved to another thread.
        let delay = port.take_scheduler_delay().min(length);
        self.total.descheduled = self.total.descheduled + delay;
        length.since(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::WallClockReading;

    struct Delayed(u64);

    impl ClockPort for Delayed {
        fn wall(&mut self) -> WallClockReading {
            unreachable!("no wall clock is read")
        }

        fn take_scheduler_delay(&mut self) -> Micros {
            Micros(std::mem::take(&mut self.0))
        }
    }

    #[test]
    fn a_wait_for_a_processor_is_not_counted_as_work() {
        let mut timer = LoopTimer::default();
        timer.begin_turn(Micros(20_000), &mut Delayed(3_000));
        timer.end_turn(Micros(30_000), &mut Delayed(8_000));
        timer.begin_turn(Micros(30_100), &mut Delayed(50));
        timer.end_turn(Micros(30_200), &mut Delayed(50));
        let total = timer.begin_turn(Micros(32_200), &mut Delayed(90_000));
        assert_eq!((total.busy, total.descheduled), (Micros(2_100), Micros(13_000)));
    }
}
