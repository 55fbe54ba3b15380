//! Clock accuracy of simulated clusters, for the summary of a sweep.
//!
//! Owns two histograms. Next: `oracle::true_time`, which fills the histograms and checks the clocks.

/// Histogram buckets per power of two, so that a reported value is off by at most an eighth.
const BUCKETS_PER_POWER_OF_TWO: u64 = 8;

/// A histogram of clock errors.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClockErrorHistogram {
    buckets: Vec<u64>,
}

impl ClockErrorHistogram {
    /// Records an error, in microseconds.
    pub fn add(&mut self, micros: u64) {
        let at = bucket(micros);
        self.buckets.resize(self.buckets.len().max(at + 1), 0);
        self.buckets[at] += 1;
    }

    /// Adds the samples of another histogram.
    pub fn merge(&mut self, others: &Self) {
        self.buckets.resize(self.buckets.len().max(others.buckets.len()), 0);
        self.buckets.iter_mut().zip(&others.buckets).for_each(|(mine, others)| *mine += others);
    }

    /// An upper bound on the given percentile, in microseconds; `None` without samples.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let all: u64 = self.buckets.iter().sum();
        let wanted = (all * percent).div_ceil(100).max(1);
        let mut seen = 0;
        let found = self.buckets.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        found.map(|at| bucket_max(at as u64))
    }
}

fn bucket(micros: u64) -> usize {
    let power = micros.max(BUCKETS_PER_POWER_OF_TWO).ilog2() - BUCKETS_PER_POWER_OF_TWO.ilog2();
    let at = u64::from(power) * BUCKETS_PER_POWER_OF_TWO + (micros >> power);
    usize::try_from(at).expect("there are a few hundred buckets")
}

/// The largest value in a bucket.
fn bucket_max(bucket: u64) -> u64 {
    let power = (bucket / BUCKETS_PER_POWER_OF_TWO).saturating_sub(1);
    let first = bucket - power * BUCKETS_PER_POWER_OF_TWO;
    ((first + 1) << power) - 1
}

/// Clock accuracy over one or more runs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Clocks {
    /// The error bounds that nodes reported for their estimate of the time, sampled after each event-loop turn.
    pub claims: ClockErrorHistogram,
    /// The differences between the timestamps of messages and true time.
    pub stamps: ClockErrorHistogram,
}

impl Clocks {
    /// Adds the samples of other runs.
    pub fn merge(&mut self, others: &Self) {
        self.claims.merge(&others.claims);
        self.stamps.merge(&others.stamps);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_no_less_than_what_it_stands_for_and_hardly_more() {
        let mut errors = ClockErrorHistogram::default();
        assert_eq!(errors.percentile(50), None);
        for micros in 0..100_000 {
            assert!(
                (micros..=micros + micros / 8).contains(&bucket_max(bucket(micros) as u64)),
                "{micros}"
            );
            errors.add(micros);
        }
        let mut twice = errors.clone();
        twice.merge(&errors);
        for percent in [1, 50, 99, 100] {
            let found = twice.percentile(percent).expect("there are some");
            assert!((1_000 * percent - 1..1_130 * percent).contains(&found), "{percent}: {found}");
        }
    }
}
