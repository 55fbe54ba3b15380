//! A histogram of durations with fixed buckets. It has no lock, since only the node's loop writes it.

use engine::time::Micros;
use prometheus_client::encoding::{MetricEncoder, NoLabelSet};
use std::fmt;

/// The inclusive upper bounds of the buckets, from a fast SSD to a disk that stalls.
const BOUNDS_MICROS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Histogram {
    /// Not cumulative. The last bucket has no upper bound.
    counts: [u64; BOUNDS_MICROS.len() + 1],
    sum_micros: u64,
}

impl Histogram {
    pub(super) fn observe(&mut self, duration: Micros) {
        self.counts[BOUNDS_MICROS.partition_point(|bound| *bound < duration.0)] += 1;
        self.sum_micros = self.sum_micros.saturating_add(duration.0);
    }

    /// Writes the histogram in seconds.
    pub(super) fn encode(&self, metric: &mut MetricEncoder<'_>) -> fmt::Result {
        let seconds = |micros: u64| micros as f64 / 1e6;
        let bounds = BOUNDS_MICROS.into_iter().map(seconds).chain([f64::INFINITY]);
        let buckets = Vec::from_iter(bounds.zip(self.counts));
        let (sum, count) = (seconds(self.sum_micros), self.counts.iter().sum());
        metric.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    /// The number of observations and their sum in microseconds.
    #[cfg(test)]
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.counts.iter().sum(), self.sum_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound_and_the_last_has_none() {
        let mut histogram = Histogram::default();
        for micros in [0, 100, 101, 10_000_000, 10_000_001, u64::MAX] {
            histogram.observe(Micros(micros));
        }
        assert_eq!(histogram.counts, [2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
    }
}
