//! Tells a disk that is slow from one that has stalled, by what it usually takes.

use crate::time::Micros;

/// The usual latency is the least of this many samples, so that a single stall does not count.
const SAMPLES_KEPT: usize = 3;
/// A write may wait behind a job with half a dozen fsyncs, such as the start of a segment, and need several itself.
const ALLOWANCE_FACTOR: u64 = 10;
/// Latencies count in whole steps, so that a fast disk adds nothing.
const LATENCY_STEP: Micros = Micros::from_millis(10);
/// The longest latency that timers adapt to.
const LATENCY_MAX: Micros = Micros::from_secs(5);

/// The latest latencies of one kind of disk job.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DiskLatency {
    samples: [Option<Micros>; SAMPLES_KEPT],
    allowance: Micros,
}

impl DiskLatency {
    pub(crate) fn record(&mut self, latency: Micros) {
        self.samples.rotate_right(1);
        self.samples[0] = Some(latency);
        let usual = self.samples.into_iter().flatten().fold(LATENCY_MAX, Micros::min);
        self.allowance = Micros(usual.0 / LATENCY_STEP.0 * LATENCY_STEP.0 * ALLOWANCE_FACTOR);
    }

    /// The usual latency, rounded down.
    pub(crate) fn usual(&self) -> Micros {
        Micros(self.allowance.0 / ALLOWANCE_FACTOR)
    }

    /// What a timer that waits for such jobs adds to its timeout.
    pub(crate) fn allowance(&self) -> Micros {
        self.allowance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_rises_with_three_slow_jobs_and_falls_with_one_fast_job() {
        let mut latency = DiskLatency::default();
        let allowances = [9, 20_000, 105, 300, 9_000, 9_000, 9_000, 1].map(|millis| {
            latency.record(Micros::from_millis(millis));
            latency.allowance().as_millis()
        });
        assert_eq!(allowances, [0, 0, 0, 1_000, 1_000, 3_000, 50_000, 0]);
    }
}
