//! What a *stall* is: work has waited without progress for its [patience](Work::patience).
//!
//! | work | progress | a stall makes the member |
//! |---|---|---|
//! | [`Write`](Work::Write) | the oldest persist becomes durable | unfit to lead |
//! | [`Read`](Work::Read) | any read completes | unfit to lead |
//! | [`Apply`](Work::Apply) | the applied index moves | unfit to lead |
//! | [a leader's service](SERVICE_PATIENCE) | it takes a turn, applies a command, reads a response, or hears a quorum | mark an outage |
//!
//! Two guarantees follow, which the simulator checks (`sim::oracle::stalls`). No stall is reported before the work has
//! waited for its patience on a fast disk. One that lasts for its patience is reported by the next health check.
//!
//! All times are readings of the monotonic clock. Next: `engine::stalls` and `engine::outages`, which observe the waits.

use crate::time::Micros;

/// A leader that serves nobody for this long has stalled, whatever its disk usually takes: its clients are waiting.
pub(crate) const SERVICE_PATIENCE: Micros = Micros::from_secs(1);
/// One read may be of several megabytes, so it gets at least this long.
const READ_PATIENCE_MIN: Micros = Micros::from_secs(1);
/// The throughput of a disk that is slow, but not stalled.
const SLOW_READ_BYTES_PER_MILLI: u64 = 1_000;
/// The usual latency is the least of this many samples, so that a single stall does not count.
const SAMPLES_KEPT: usize = 3;
/// A write may wait behind a job with half a dozen fsyncs, such as the start of a segment, and need several itself.
const ALLOWANCE_FACTOR: u64 = 10;
/// Latencies count in whole steps, so that a fast disk adds nothing.
const LATENCY_STEP: Micros = Micros::from_millis(10);
/// The longest latency that timers adapt to.
const LATENCY_MAX: Micros = Micros::from_secs(5);

/// Work whose patience follows the election timeout and the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Write,
    Read,
    /// Applying committed entries, of which this many bytes are being read.
    Apply {
        awaited_bytes: u64,
    },
}

impl Work {
    /// How long it may wait. `latency` is that of writes for a write, and otherwise that of reads.
    #[inline]
    pub(crate) fn patience(self, election_timeout: Micros, latency: &DiskLatency) -> Micros {
        let base = election_timeout + election_timeout;
        let of_read = base.max(READ_PATIENCE_MIN);
        let on_fast_disk = match self {
            Self::Write => base,
            Self::Read => of_read,
            Self::Apply { awaited_bytes } => {
                of_read.min(base + Micros::from_millis(awaited_bytes / SLOW_READ_BYTES_PER_MILLI))
            }
        };
        on_fast_disk + latency.allowance()
    }
}

/// Since when work has waited at one point of progress, such as a log index.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Wait<P>(Option<(P, Micros)>);

impl<P: PartialEq> Wait<P> {
    /// Notes the point at which work waits now, or `None` if none does.
    pub(crate) fn observe(&mut self, point: Option<P>, now: Micros) {
        if self.0.as_ref().map(|(old, _)| old) != point.as_ref() {
            self.0 = point.map(|point| (point, now));
        }
    }

    /// Ends the wait, and returns how long it took.
    pub(crate) fn end(&mut self, now: Micros) -> Option<Micros> {
        self.0.take().map(|(_, since)| now.since(since))
    }

    /// Does not count `span`, in which the work could not have advanced.
    pub(crate) fn excuse(&mut self, span: Micros) {
        self.0.iter_mut().for_each(|(_, since)| *since = *since + span);
    }

    /// How long work has waited, if it does.
    pub(crate) fn length(&self, now: Micros) -> Option<Micros> {
        self.0.as_ref().map(|(_, since)| now.since(*since))
    }

    pub(crate) fn has_lasted(&self, patience: Micros, now: Micros) -> bool {
        self.length(now).is_some_and(|it| it >= patience)
    }
}

/// The latest latencies of one kind of disk job, which tell a slow disk from a stalled one.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DiskLatency {
    samples: [Option<Micros>; SAMPLES_KEPT],
    allowance: Micros,
}

impl DiskLatency {
    pub(crate) fn record(&mut self, latency: Micros) {
        let [newer, older, _] = self.samples;
        self.samples = [Some(latency), newer, older];
        let usual =
            self.samples.iter().fold(LATENCY_MAX, |least, it| least.min(it.unwrap_or(least)));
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
    fn work_stalls_only_while_it_waits_at_one_point() {
        let mut wait = Wait::default();
        let mut has_stalled = |millis, point| {
            let now = Micros::from_millis(millis);
            wait.observe(point, now);
            wait.has_lasted(Micros::from_millis(300), now)
        };
        assert!(!has_stalled(0, None));
        assert!(!has_stalled(1_000, Some(5)), "the time without work does not count");
        assert!(!has_stalled(1_299, Some(5)));
        assert!(has_stalled(1_300, Some(5)));
        assert!(!has_stalled(1_500, Some(6)));
    }

    #[test]
    fn applying_gets_time_for_its_bytes_but_no_more_than_a_read() {
        let apply = |awaited_bytes| Work::Apply { awaited_bytes };
        let patience = [Work::Write, Work::Read, apply(0), apply(200_000), apply(9_000_000)]
            .map(|it| it.patience(Micros::from_millis(150), &DiskLatency::default()).as_millis());
        assert_eq!(patience, [300, 1_000, 300, 500, 1_000]);
    }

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
