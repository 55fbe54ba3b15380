//! Measures on the node's loop what the replica does not keep: flushes, commits and waiting receivers.
//!
//! Only observes, and reads no clock: durations are differences between the times of turns, which the driver has from
//! the clock port. So a simulated run is the same with and without it.

use super::commits::{CommitTimer, LogProgress, LoopTime};
use super::histogram::Histogram;
use super::watches::Watches;
use engine::api::Token;
use engine::raft::Raft;
use engine::replica::driver::{Input, Output};
use engine::storage::disk::{DiskOp, Job, JobId, Lane};
use engine::time::{Micros, Now};
use engine::wire::evidence::Condition;

/// The measurements of one node. Its methods are those of [`Observer`](crate::Observer).
#[derive(Default, Debug)]
pub struct Recorder {
    pub(super) flushes: u64,
    pub(super) fsyncs: Histogram,
    pub(super) commits: CommitTimer,
    pub(super) loop_time: LoopTime,
    pub(super) watches: Watches,
    pub(crate) condition: Condition,
    /// The flush under way, and when it began. The store has one write at a time.
    flush: Option<(JobId, Micros)>,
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
            Input::Cancel { token } => self.watches.remove(*token),
            _ => {}
        }
    }

    /// Call when a request begins to wait for `query`.
    pub fn on_watch(&mut self, token: Token, query: &[u8]) {
        self.watches.insert(token, query);
    }

    /// Call before the driver performs an output.
    pub fn on_output<R>(&mut self, now: Now, output: &Output<R>) {
        match output {
            Output::Disk(job) if is_flush(job) => {
                self.flushes += 1;
                self.flush = Some((job.id, now.monotonic));
            }
            Output::Respond { token, .. } => self.watches.remove(*token),
            _ => {}
        }
    }

    /// Call at each change.
    #[doc(hidden)]
    pub fn on_condition(&mut self, condition: &Condition) {
        self.condition.clone_from(condition);
    }

    /// Call before each turn.
    #[doc(hidden)]
    pub fn on_loop_time(&mut self, loop_time: LoopTime) {
        self.loop_time = loop_time;
    }

    /// Call after each turn.
    pub fn on_turn(&mut self, now: Now, raft: &Raft) {
        let log = LogProgress {
            term: raft.term(),
            is_leader: raft.is_leader(),
            last: raft.last_index(),
            durable: raft.durable_index(),
            commit: raft.commit_index(),
        };
        self.commits.on_turn(now.monotonic, self.loop_time, log);
    }
}

fn is_flush(job: &Job) -> bool {
    job.lane == Lane::Write && job.ops.iter().any(|op| matches!(op, DiskOp::Sync { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::storage::disk::{FileName, JobDone};

    #[test]
    fn a_flush_is_timed_until_its_own_job_is_done() {
        let at = |micros| Now { monotonic: Micros(micros), wall: Micros(0), wall_error: Micros(0) };
        let done = |id| Input::Disk(JobDone { id: JobId(id), result: Ok(vec![]), rest: vec![] });
        let ops = vec![DiskOp::Sync { file: FileName::Vote }];
        let flush = Output::<()>::Disk(Job { id: JobId(7), lane: Lane::Write, ops });
        let mut recorder = Recorder::default();
        recorder.on_output(at(100), &flush);
        recorder.on_input(at(150), &done(8));
        recorder.on_input(at(400), &done(7));
        assert_eq!((recorder.flushes, recorder.fsyncs.totals()), (1, (1, 300)));
    }
}
