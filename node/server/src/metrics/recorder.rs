//! Measures on the node's loop what the replica does not keep: flushes, commits and waiting receivers.
//!
//! Only observes, and reads no clock: durations are differences between the times of turns, which the driver has from
//! the clock port. So a simulated run is the same with and without it.

use super::histogram::Histogram;
use super::watches::Watches;
use engine::api::Token;
use engine::ids::{LogIndex, Term};
use engine::raft::Raft;
use engine::replica::{Effect, Input};
use engine::storage::disk::{DiskOp, Job, JobId, Lane};
use engine::time::{Micros, Now};
use std::collections::VecDeque;

/// The most uncommitted batches that are timed. Further ones are left out of the histogram.
const TIMED_BATCHES_MAX: usize = 1_024;

/// The measurements of one node. Its methods are those of [`Observer`](crate::Observer).
#[derive(Default, Debug)]
pub struct Recorder {
    pub(super) flushes: u64,
    pub(super) fsyncs: Histogram,
    pub(super) commits: Histogram,
    pub(super) watches: Watches,
    /// The flush under way, and when it began. The store has one write at a time.
    flush: Option<(JobId, Micros)>,
    uncommitted: Option<UncommittedBatches>,
}

impl Recorder {
    /// Call before the replica gets an input.
    pub fn on_input(&mut self, now: Now, input: &Input) {
        match input {
            Input::Disk(done) => {
                if let Some((_, began_at)) = self.flush.take_if(|(id, _)| *id == done.id)
                    && done.result.is_ok()
                {
                    self.fsyncs.observe(now.monotonic.since(began_at));
                }
            }
            Input::Forget { token } => self.watches.remove(*token),
            Input::Peer { .. } | Input::Client { .. } | Input::Turn => {}
        }
    }

    /// Call before the replica gets a watch.
    pub fn on_watch(&mut self, token: Token, query: &[u8]) {
        self.watches.insert(token, query);
    }

    /// Call before the driver performs an effect.
    pub fn on_effect<R>(&mut self, now: Now, effect: &Effect<R>) {
        match effect {
            Effect::Disk(job) if is_flush(job) => {
                self.flushes += 1;
                self.flush = Some((job.id, now.monotonic));
            }
            Effect::Respond { token, .. } => self.watches.remove(*token),
            Effect::Disk(_) | Effect::Send { .. } | Effect::Event(_) => {}
        }
    }

    /// Call after each turn.
    pub fn on_turn(&mut self, now: Now, raft: &Raft) {
        let led_term = raft.is_leader().then(|| raft.term());
        self.time_commits(now.monotonic, led_term, raft.last_index(), raft.commit_index());
    }

    fn time_commits(&mut self, now: Micros, led: Option<Term>, last: LogIndex, commit: LogIndex) {
        // What a deposed leader has appended may be replaced, so a later commit of its indices says nothing about it.
        self.uncommitted.take_if(|batches| Some(batches.term) != led);
        let Some(term) = led else { return };
        let new = || UncommittedBatches { term, last_index: commit, appended: VecDeque::new() };
        let batches = self.uncommitted.get_or_insert_with(new);
        while let Some(&(index, at)) = batches.appended.front()
            && index <= commit
        {
            self.commits.observe(now.since(at));
            batches.appended.pop_front();
        }
        if last > batches.last_index && batches.appended.len() < TIMED_BATCHES_MAX {
            batches.appended.push_back((last, now));
        }
        batches.last_index = last;
    }
}

/// What a leader has appended in its term, and not yet committed. A batch is all that one turn appends.
#[derive(Debug)]
struct UncommittedBatches {
    term: Term,
    /// The end of the log after the last turn.
    last_index: LogIndex,
    /// The last entry of each batch, and when it was appended.
    appended: VecDeque<(LogIndex, Micros)>,
}

fn is_flush(job: &Job) -> bool {
    job.lane == Lane::Write && job.ops.iter().any(|op| matches!(op, DiskOp::Sync { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::storage::disk::{FileName, JobDone};

    /// The count and sum of commit times after turns, each a time, the term led, and the last and committed indices.
    fn commit_totals(turns: impl IntoIterator<Item = (u64, Option<u64>, u64, u64)>) -> (u64, u64) {
        let mut recorder = Recorder::default();
        for (now, led, last, commit) in turns {
            recorder.time_commits(Micros(now), led.map(Term), LogIndex(last), LogIndex(commit));
        }
        recorder.commits.totals()
    }

    #[test]
    fn each_batch_is_timed_once_from_its_append_to_its_commit() {
        let turns = [(10, 3, 0), (20, 3, 2), (30, 4, 2), (100, 4, 4), (500, 4, 4)];
        let turns = turns.map(|(now, last, commit)| (now, Some(1), last, commit));
        assert_eq!(commit_totals(turns), (2, 90 + 70));
    }

    #[test]
    fn the_batches_of_a_deposed_leader_are_not_timed() {
        let turns = [(10, Some(1), 1, 0), (20, None, 1, 1), (30, Some(3), 2, 1)];
        assert_eq!(commit_totals(turns.into_iter().chain([(35, Some(3), 2, 2)])), (1, 5));
    }

    #[test]
    fn a_leader_that_cannot_commit_times_a_bounded_number_of_batches() {
        let turns = (1..5_000).map(|last| (0, Some(1), last, 0));
        let (count, _) = commit_totals(turns.chain([(1, Some(1), 4_999, 4_999)]));
        assert_eq!(count, TIMED_BATCHES_MAX as u64);
    }

    #[test]
    fn a_flush_is_timed_until_its_own_job_is_done() {
        let at = |micros| Now { monotonic: Micros(micros), wall: Micros(0), wall_error: Micros(0) };
        let done = |id| Input::Disk(JobDone { id: JobId(id), result: Ok(vec![]), rest: vec![] });
        let ops = vec![DiskOp::Sync { file: FileName::Vote }];
        let flush = Effect::<()>::Disk(Job { id: JobId(7), lane: Lane::Write, ops });
        let mut recorder = Recorder::default();
        recorder.on_effect(at(100), &flush);
        recorder.on_input(at(150), &done(8));
        recorder.on_input(at(400), &done(7));
        assert_eq!((recorder.flushes, recorder.fsyncs.totals()), (1, (1, 300)));
    }
}
