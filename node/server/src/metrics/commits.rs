//! Times each batch of log entries, and attributes a slow one to the cause that took most of its time.
//!
//! A batch is all that one turn appends. A leader times it until its commit, and a follower until it is durable.

use super::histogram::Histogram;
use engine::ids::{LogIndex, Term};
use engine::time::Micros;
use std::collections::VecDeque;

/// The most pending batches that are timed. Further ones are left out of the histograms.
const TIMED_BATCHES_MAX: usize = 1_024;
/// A batch that takes longer is slow.
const SLOW: Micros = Micros::from_millis(10);

/// The values of the label `cause`.
pub(super) const CAUSES: [&str; 4] = ["loop", "scheduling", "disk", "network"];

/// How a node's event loop has spent its time since it started. For the rest of that time it has waited for input.
#[doc(hidden)]
#[derive(Clone, Copy, Default, Debug)]
pub struct LoopTime {
    /// In turns, without the time in `descheduled`.
    pub(crate) busy: Micros,
    /// Ready to run, but without a processor.
    pub(crate) descheduled: Micros,
}

/// The state of the log after a turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogProgress {
    pub(super) term: Term,
    pub(super) is_leader: bool,
    pub(super) last: LogIndex,
    pub(super) durable: LogIndex,
    pub(super) commit: LogIndex,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct CommitTimes {
    /// Only on a leader.
    pub(super) all: Histogram,
    /// In the order of [`CAUSES`].
    pub(super) slow: [Histogram; CAUSES.len()],
}

#[derive(Default, Debug)]
pub(super) struct CommitTimer {
    pub(super) times: CommitTimes,
    /// The term and the role in which `pending` were appended.
    role: Option<(Term, bool)>,
    /// The end of the log after the last turn.
    last: LogIndex,
    pending: VecDeque<Batch>,
    /// How many of `pending` are durable.
    durable_count: usize,
}

#[derive(Debug)]
struct Batch {
    last: LogIndex,
    appended_at: Micros,
    loop_time_before: LoopTime,
    /// How long the idle loop waited until the batch was durable on this node.
    disk_wait: Option<Micros>,
}

impl Batch {
    /// The time since the append, divided among the [`CAUSES`].
    fn shares(&self, now: Micros, loop_time: LoopTime) -> [Micros; 4] {
        let busy = loop_time.busy.since(self.loop_time_before.busy);
        let descheduled = loop_time.descheduled.since(self.loop_time_before.descheduled);
        let idle = now.since(self.appended_at).since(busy + descheduled);
        let disk = self.disk_wait.unwrap_or(idle);
        [busy, descheduled, disk, idle.since(disk)]
    }
}

impl CommitTimer {
    /// `now` and `loop_time` are as of the beginning of the turn.
    pub(super) fn on_turn(&mut self, now: Micros, loop_time: LoopTime, log: LogProgress) {
        let done = if log.is_leader { log.commit } else { log.durable };
        // What was appended before may be replaced, so the later progress of its indices says nothing about it.
        let role = Some((log.term, log.is_leader));
        if self.role != role || log.last < self.last {
            self.pending.clear();
            (self.role, self.last, self.durable_count) = (role, done, 0);
        }
        while let Some(batch) = self.pending.get_mut(self.durable_count)
            && batch.last <= log.durable
        {
            let [_, _, disk, _] = batch.shares(now, loop_time);
            batch.disk_wait = Some(disk);
            self.durable_count += 1;
        }
        while let Some(batch) = self.pending.front().filter(|it| it.last <= done) {
            let duration = now.since(batch.appended_at);
            if log.is_leader {
                self.times.all.observe(duration);
            }
            if duration > SLOW {
                let shares = self.times.slow.iter_mut().zip(batch.shares(now, loop_time));
                shares.max_by_key(|it| it.1).into_iter().for_each(|it| it.0.observe(duration));
            }
            self.pending.pop_front();
            self.durable_count = self.durable_count.saturating_sub(1);
        }
        if log.last > self.last.max(done) && self.pending.len() < TIMED_BATCHES_MAX {
            let (last, appended_at, loop_time_before) = (log.last, now, loop_time);
            self.pending.push_back(Batch { last, appended_at, loop_time_before, disk_wait: None });
        }
        self.last = log.last;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time, the busy and the descheduled time, in milliseconds; and the last, durable and committed index.
    type Turn = ([u64; 3], [u64; 3]);

    fn run(timer: &mut CommitTimer, term: u64, is_leader: bool, turns: &[Turn]) {
        for (times, indices) in turns {
            let [now, busy, descheduled] = times.map(Micros::from_millis);
            let [last, durable, commit] = indices.map(LogIndex);
            let log = LogProgress { term: Term(term), is_leader, last, durable, commit };
            timer.on_turn(now, LoopTime { busy, descheduled }, log);
        }
    }

    fn causes(is_leader: bool, turns: &[Turn]) -> Vec<&'static str> {
        let mut timer = CommitTimer::default();
        run(&mut timer, 1, is_leader, &[([100, 50, 40], [1, 0, 0])]);
        run(&mut timer, 1, is_leader, turns);
        let counted = CAUSES.into_iter().zip(timer.times.slow).filter(|it| it.1.totals().0 > 0);
        counted.map(|it| it.0).collect()
    }

    #[test]
    fn each_batch_is_timed_once_from_its_append_to_its_commit() {
        let mut timer = CommitTimer::default();
        let turns = [(10, 3, 0), (20, 3, 2), (30, 4, 2), (100, 4, 4), (500, 4, 4)];
        run(
            &mut timer,
            1,
            true,
            &turns.map(|(now, last, commit)| ([now, 0, 0], [last, 0, commit])),
        );
        assert_eq!(timer.times.all.totals(), (2, 90_000 + 70_000));
    }

    #[test]
    fn the_batches_of_a_deposed_leader_are_not_timed() {
        let mut timer = CommitTimer::default();
        run(&mut timer, 1, true, &[([10, 0, 0], [1, 0, 0])]);
        run(&mut timer, 2, false, &[([20, 0, 0], [1, 1, 1])]);
        run(&mut timer, 3, true, &[([30, 0, 0], [2, 1, 1]), ([35, 0, 0], [2, 2, 2])]);
        assert_eq!(timer.times.all.totals(), (1, 5_000));
    }

    #[test]
    fn a_leader_that_cannot_commit_times_a_bounded_number_of_batches() {
        let mut timer = CommitTimer::default();
        run(&mut timer, 1, true, &Vec::from_iter((1..5_000).map(|last| ([0; 3], [last, 0, 0]))));
        run(&mut timer, 1, true, &[([1, 0, 0], [4_999; 3])]);
        assert_eq!(timer.times.all.totals().0, TIMED_BATCHES_MAX as u64);
    }

    #[test]
    fn a_slow_commit_is_attributed_to_its_largest_share() {
        let committed = [1, 1, 1];
        assert_eq!(causes(true, &[([110, 50, 40], committed)]), [""; 0]);
        assert_eq!(causes(true, &[([130, 70, 41], committed)]), ["loop"]);
        assert_eq!(causes(true, &[([130, 51, 60], committed)]), ["scheduling"]);
        let durable_at = |now| [([now, 51, 41], [1, 1, 0]), ([130, 52, 42], committed)];
        assert_eq!(causes(true, &durable_at(125)), ["disk"]);
        assert_eq!(causes(true, &durable_at(105)), ["network"]);
    }

    #[test]
    fn a_follower_attributes_only_its_own_write() {
        assert_eq!(causes(false, &[([130, 51, 41], [1, 1, 0])]), ["disk"]);
        assert_eq!(
            causes(false, &[([103, 50, 40], [1, 1, 0]), ([200, 50, 40], [1, 1, 1])]),
            [""; 0]
        );
    }
}
