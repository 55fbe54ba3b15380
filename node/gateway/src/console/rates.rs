//! The inflow and outflow rates of queues, computed from consecutive samples of their counters.
//!
//! Keeps 16 bytes per queue, and a rate history only for the busiest. Nothing is counted per message: the outflow is
//! the inflow minus the growth of the queue.

use super::census::QueueStatsSample;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

const STEP_MILLIS: u64 = 5_000;
const RATE_HISTORY_STEPS: usize = 60;
/// The maximum number of queues with a rate history, about a megabyte in all. Further queues have only a current rate.
const RATE_HISTORIES_MAX: usize = 2_048;

/// A queue's counters in the last sample.
struct QueueCounters {
    name_hash: u64,
    sent: u32,
    messages: u32,
}

/// The numbers of messages that came in and went out, per time step. The last step is still in progress.
#[derive(Clone)]
pub(super) struct RateHistory([[f32; RATE_HISTORY_STEPS]; 2]);

impl Default for RateHistory {
    fn default() -> Self {
        Self([[0.0; RATE_HISTORY_STEPS]; 2])
    }
}

impl RateHistory {
    fn shift(&mut self, steps: usize) {
        for counts in &mut self.0 {
            counts.copy_within(steps.., 0);
            counts[RATE_HISTORY_STEPS - steps..].fill(0.0);
        }
    }

    fn add_rates(&mut self, rates: [f32; 2], seconds: &[f32; RATE_HISTORY_STEPS]) {
        for (counts, rate) in self.0.iter_mut().zip(rates) {
            counts.iter_mut().zip(seconds).for_each(|(count, seconds)| *count += rate * seconds);
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        let pairs = self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened());
        pairs.for_each(|(count, other)| *count += other);
    }

    fn total(&self) -> f32 {
        self.0.as_flattened().iter().sum()
    }

    /// The rates over the last whole step and the current one; the current step alone would be too noisy.
    fn current_rates(&self, at_millis: u64) -> [f32; 2] {
        let seconds = seconds(STEP_MILLIS + at_millis % STEP_MILLIS);
        self.0.each_ref().map(|counts| {
            (counts[RATE_HISTORY_STEPS - 2] + counts[RATE_HISTORY_STEPS - 1]) / seconds
        })
    }
}

fn seconds(millis: u64) -> f32 {
    millis as f32 / 1_000.0
}

#[derive(Default)]
pub(super) struct Rates {
    /// The time of the last sample, on a monotonic clock.
    at_millis: Option<u64>,
    marks: Vec<QueueCounters>,
    pub(super) curves: BTreeMap<String, RateHistory>,
    pub(super) of_all: RateHistory,
}

impl Rates {
    /// Records a sample of the queues' counters, and sets the rates in its rows. Returns the rows that have changed,
    /// with the numbers of messages in and out.
    pub(super) fn record_sample(
        &mut self,
        census: &mut QueueStatsSample,
        at_millis: u64,
    ) -> Vec<(usize, [u32; 2])> {
        let marks = census.rows.iter().map(|row| QueueCounters {
            name_hash: xxh3_64(census.name(row).as_bytes()),
            sent: row.sent,
            messages: row.message_count(),
        });
        let before = std::mem::replace(&mut self.marks, marks.collect());
        let Some(from_millis) = self.at_millis.replace(at_millis) else { return Vec::new() };
        let mut moved = counter_deltas(&before, &self.marks);
        let (elapsed, mut sum) = (seconds((at_millis - from_millis).max(1)), [0.0; 2]);
        for (at, counts) in &moved {
            let rates = counts.map(|count| count as f32 / elapsed);
            (census.rows[*at].rates, sum) = (rates, [sum[0] + rates[0], sum[1] + rates[1]]);
        }
        let covered = self.advance(from_millis, at_millis);
        self.of_all.add_rates(sum, &covered);
        if moved.len() > RATE_HISTORIES_MAX {
            moved.select_nth_unstable_by_key(RATE_HISTORIES_MAX, |(_, [came, went])| {
                !came.max(went)
            });
        }
        for (at, _) in moved.iter().take(RATE_HISTORIES_MAX) {
            self.curves.entry(census.name(&census.rows[*at]).to_owned()).or_default();
        }
        self.curves.retain(|name, curve| {
            let Some(at) = census.find(name) else { return false };
            curve.add_rates(census.rows[at].rates, &covered);
            census.rows[at].rates = curve.current_rates(at_millis);
            curve.0.as_flattened().iter().any(|count| *count > 0.0)
        });
        self.keep_busiest_histories();
        moved
    }

    /// Shifts all rate histories forward in time, and returns how many seconds of each step lie between the two times.
    fn advance(&mut self, from_millis: u64, to_millis: u64) -> [f32; RATE_HISTORY_STEPS] {
        let (first, last) = (from_millis / STEP_MILLIS, to_millis / STEP_MILLIS);
        for curve in self.curves.values_mut().chain([&mut self.of_all]) {
            curve.shift(RATE_HISTORY_STEPS.min((last - first) as usize));
        }
        let mut covered = [0.0; RATE_HISTORY_STEPS];
        for (covered, step) in covered.iter_mut().rev().zip((first..=last).rev()) {
            let start = step * STEP_MILLIS;
            *covered = seconds(to_millis.min(start + STEP_MILLIS) - from_millis.max(start));
        }
        covered
    }

    fn keep_busiest_histories(&mut self) {
        if self.curves.len() > RATE_HISTORIES_MAX {
            let mut totals = Vec::from_iter(self.curves.values().map(RateHistory::total).zip(0..));
            totals.select_nth_unstable_by(RATE_HISTORIES_MAX, |a, b| b.0.total_cmp(&a.0));
            let mut stays = vec![false; totals.len()];
            totals[..RATE_HISTORIES_MAX].iter().for_each(|(_, at)| stays[*at] = true);
            let mut stays = stays.into_iter();
            self.curves.retain(|_, _| stays.next() == Some(true));
        }
    }

    /// Converts a history to its series of inflow and outflow rates, oldest first.
    pub(super) fn rate_series(&self, curve: &RateHistory) -> [Vec<f32>; 2] {
        let latest = curve.current_rates(self.at_millis.unwrap_or_default());
        [0, 1].map(|way| {
            let whole =
                curve.0[way][..RATE_HISTORY_STEPS - 1].iter().map(|it| it / seconds(STEP_MILLIS));
            whole.chain([latest[way]]).map(|rate| (rate * 100.0).round() / 100.0).collect()
        })
    }
}

/// The rows whose counters have changed, with the numbers of messages in and out.
fn counter_deltas(before: &[QueueCounters], now: &[QueueCounters]) -> Vec<(usize, [u32; 2])> {
    // Both lists have the same order, so the index is needed only where queues were created or deleted.
    let index = LazyCell::new(|| {
        let mut index = Vec::from_iter(before.iter().map(|it| it.name_hash).zip(0_usize..));
        index.sort_unstable_by_key(|(hash, _)| *hash);
        index
    });
    let (mut moved, mut next) = (Vec::new(), 0);
    for (at, mark) in now.iter().enumerate() {
        let found = if before.get(next).is_some_and(|it| it.name_hash == mark.name_hash) {
            Some(next)
        } else {
            index.binary_search_by_key(&mark.name_hash, |it| it.0).ok().map(|at| index[at].1)
        };
        next = found.map_or(next, |found| found + 1);
        let (sent, had) = found.map_or((0, 0), |at| (before[at].sent, before[at].messages));
        // If the total of sent messages has decreased, the queue was deleted and created again.
        let came = u32::try_from(mark.sent.wrapping_sub(sent).cast_signed()).unwrap_or(mark.sent);
        let went = came.saturating_add(had).saturating_sub(mark.messages);
        if came > 0 || went > 0 {
            moved.push((at, [came, went]));
        }
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a sample of queues given as (name, total sent, current messages), and returns their rates.
    fn record_sample(rates: &mut Rates, second: u64, queues: &[(&str, u32, u32)]) -> Vec<[f32; 2]> {
        let mut census = QueueStatsSample::default();
        for (name, sent, available) in queues {
            let row = census.push(name, "");
            (row.sent, row.available) = (*sent, *available);
        }
        rates.record_sample(&mut census, second * 1_000);
        census.rows.iter().map(|row| row.rates).collect()
    }

    #[test]
    fn rates_hold_through_creation_deletion_and_a_total_that_wraps() {
        let rates = &mut Rates::default();
        record_sample(
            rates,
            0,
            &[("again", 900, 0), ("gone", 5, 5), ("idle", 7, 7), ("wraps", u32::MAX, 10)],
        );
        let now = [("again", 10, 10), ("born", 20, 0), ("idle", 7, 7), ("wraps", 49, 30)];
        assert_eq!(
            record_sample(rates, 10, &now),
            [[1.0, 0.0], [2.0, 2.0], [0.0, 0.0], [5.0, 3.0]]
        );
        assert_eq!(
            rates.rate_series(&rates.of_all)[0][RATE_HISTORY_STEPS - 4..],
            [0.0, 8.0, 8.0, 8.0]
        );
        assert_eq!(Vec::from_iter(rates.curves.keys()), ["again", "born", "wraps"]);
        record_sample(rates, 400, &now);
        assert!(rates.curves.is_empty());
    }

    #[test]
    fn only_the_busiest_queues_have_curves_and_all_have_rates() {
        let rates = &mut Rates::default();
        let names = Vec::from_iter((0..5_000).map(|at| format!("{at:04}")));
        let mut queues = Vec::from_iter(names.iter().zip(1..).map(|(it, at)| (&**it, 5 * at, 0)));
        record_sample(rates, 0, &[]);
        assert_eq!(record_sample(rates, 5, &queues)[0], [1.0, 1.0]);
        queues[0].1 = 1_000_000;
        record_sample(rates, 10, &queues);
        assert_eq!(rates.curves.len(), RATE_HISTORIES_MAX);
        assert_eq!(
            ["0000", "0001", "4999"].map(|it| rates.curves.contains_key(it)),
            [true, false, true]
        );
    }
}
