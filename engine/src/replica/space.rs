//! Free disk space: polls it, and retries writes that failed because the disk was full.
//!
//! Runs the periodic poll, and keeps the operations that failed on a full disk. Such failures are not fatal: the
//! operations stay at the head of the write queue and are retried, starting with the one that failed, until there is
//! space. Only that operation is ever repeated, which is harmless: a write puts the same bytes at the same offset, over
//! any partial result, and a refused truncation, deletion or rename has not happened. A sync is never retried: its
//! failure stops the node, whatever the cause. Next: `engine::space` for how the numbers are used.

use super::Replica;
use super::driver::Output;

use crate::engine::Space;
use crate::limits::{self, Limits};
use crate::state_machine::StateMachine;
use crate::storage::disk::{DiskOp, FileName, Job, JobDone, JobId, Lane, free_bytes_in};
use crate::time::{Micros, Now};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The last polled free disk space, and any write job that failed on a full disk and waits for a retry.
#[derive(Debug, Default)]
pub(super) struct SpaceMonitor {
    /// When to poll next.
    ask_at: Micros,
    asked: Option<JobId>,
    /// The result of the last poll; `None` if unknown.
    free_bytes: Option<u64>,
    refused: Option<DiskFullRetry>,
    /// The bytes of all write jobs so far, and how many of them were complete when the running poll began, and when the
    /// last answered one did.
    written_bytes: u64,
    written_at_poll: u64,
    written_at_answer: u64,
    /// The bytes of the last write job.
    job_bytes: u64,
    /// Others may write to the same file system, so polls also follow the bytes written.
    poll_every_bytes: u64,
}

/// The remaining operations of a write job that failed because the disk was full.
#[derive(Debug)]
struct DiskFullRetry {
    ops: Vec<DiskOp>,
    again_at: Micros,
    /// Whether a retry is in flight.
    is_under_way: bool,
}

impl SpaceMonitor {
    pub(super) fn new(limits: &Limits) -> Self {
        let poll_every_bytes =
            Some(limits.reserve_bytes / 16).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        Self { poll_every_bytes, ..Self::default() }
    }

    /// Whether writes are blocked, because a job failed on a full disk and has not been retried successfully.
    pub(super) fn is_blocked_by_full_disk(&self) -> bool {
        self.refused.is_some()
    }

    /// When the next free-space poll or write retry is due.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        let waiting = self.refused.as_ref().filter(|refused| !refused.is_under_way);
        let ask_at = self.asked.is_none().then_some(self.ask_at);
        [waiting.map(|refused| refused.again_at), ask_at].into_iter().flatten().min()
    }
}

impl<S: StateMachine> Replica<S> {
    /// Polls the free disk space and retries a write that failed on a full disk, when they are due.
    pub(super) fn poll_free_space(&mut self, now: Now, effects: &mut Vec<Output<S::Reply>>) {
        let completed = self.room.written_bytes - self.write.map_or(0, |_| self.room.job_bytes);
        let is_outdated =
            completed >= self.room.written_at_poll.saturating_add(self.room.poll_every_bytes);
        if self.room.asked.is_none() && (is_outdated || self.room.ask_at <= now.monotonic) {
            self.room.written_at_poll = completed;
            let id = self.next_job();
            self.room.asked = Some(id);
            self.room.ask_at = now.monotonic + limits::SPACE_CHECK_INTERVAL;
            effects.push(Output::Disk(Job { id, lane: Lane::Read, ops: vec![DiskOp::Space] }));
            self.engine
                .reclaim_space(now.monotonic, |index| self.store.archived_entry_bytes(index));
        }
        let is_due =
            |refused: &DiskFullRetry| !refused.is_under_way && refused.again_at <= now.monotonic;
        if !self.room.refused.as_ref().is_some_and(is_due) {
            return;
        }
        let id = self.next_job();
        let refused = self.room.refused.as_mut().expect("checked above");
        refused.is_under_way = true;
        // Delete obsolete files first to make room, unless the job itself still has segments to delete: segments must
        // be deleted in order, or a gap could remain.
        let is_deletion = |op: &DiskOp| matches!(op, DiskOp::Delete { file: FileName::Segment(_) });
        let mut ops = Vec::new();
        if !refused.ops.iter().any(is_deletion) {
            self.store.delete_all_that_may_go(&mut ops);
        }
        ops.append(&mut refused.ops);
        self.write = Some(id);
        effects.push(Output::Disk(Job { id, lane: Lane::Write, ops }));
    }

    /// If `done` is the result of the free-space poll, records it and returns true.
    pub(super) fn on_free_space(&mut self, done: &JobDone) -> bool {
        if self.room.asked != Some(done.id) {
            return false;
        }
        self.room.asked = None;
        self.room.written_at_answer = self.room.written_at_poll;
        let answer = done.result.as_ref().ok().and_then(|answers| answers.first());
        // If the poll failed, the free space is unknown: the node neither stops nor assumes that the disk is full.
        self.room.free_bytes = answer.and_then(|answer: &Bytes| free_bytes_in(answer));
        self.report_space();
        self.store.set_slack(self.engine.slack_bytes());
        true
    }

    /// Deducts a new write job from the free space, without waiting for a poll.
    pub(super) fn charge_write(&mut self, job: &Job) {
        let bytes_of = |op: &DiskOp| {
            if let DiskOp::Write { parts, .. } = op {
                parts.iter().map(Bytes::len).sum()
            } else {
                0
            }
        };
        self.room.job_bytes = job.ops.iter().map(bytes_of).sum::<usize>() as u64;
        self.room.written_bytes += self.room.job_bytes;
        if self.room.free_bytes.is_some() {
            self.report_space();
        }
    }

    /// A write job failed because the disk is full: keeps its remaining operations for a retry.
    pub(super) fn on_disk_full(&mut self, now: Now, ops: Vec<DiskOp>) {
        let again_at = now.monotonic + limits::SPACE_CHECK_INTERVAL;
        self.write = None;
        self.room.refused = Some(DiskFullRetry { ops, again_at, is_under_way: false });
        self.room.ask_at = now.monotonic;
        self.report_space();
    }

    /// Called when a write job succeeds: clears the disk-full state, if it was set.
    pub(super) fn on_write_succeeded(&mut self) {
        if self.room.refused.take().is_some() {
            self.report_space();
        }
    }

    fn report_space(&mut self) {
        let free_bytes = self.room.free_bytes.map_or(u64::MAX, |polled| {
            polled.saturating_sub(self.room.written_bytes - self.room.written_at_answer)
        });
        let quota_left = self.data_bytes_max.saturating_sub(self.store.disk_bytes());
        let is_refusing = self.room.is_blocked_by_full_disk();
        let free_bytes = free_bytes.min(quota_left);
        self.store.fill_ahead(free_bytes >= limits::SEGMENT_BYTES_MAX);
        self.engine.set_space(Space { free_bytes, is_refusing });
    }
}
