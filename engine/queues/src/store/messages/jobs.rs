//! The column of jobs, and their index. A purged job stays in the index until its message is freed.

use super::Messages;
use crate::store::job::Job;
use crate::store::message::Slot;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use engine::ids::{LogIndex, Position};

const POSITION_MAX: Position = Position { index: LogIndex(u64::MAX), offset: u32::MAX };

impl Messages {
    #[inline]
    pub(crate) fn job(&self, slot: Slot) -> Option<&Job> {
        self.jobs.find(slot)?.as_deref()
    }

    /// Sets the job of a message that is in no index of its queue.
    #[inline(never)]
    pub(crate) fn set_job(&mut self, slot: Slot, job: Option<Arc<Job>>) {
        let position = self.position(slot);
        let entries =
            |it: Option<&Job>| it.map(|it| it.index_entries(position)).unwrap_or_default();
        let (old, new) = (entries(self.job(slot)), entries(job.as_deref()));
        if old[0] != new[0] {
            self.wake_watchers_of_job(slot);
        }
        for (old, new) in old.into_iter().zip(new).filter(|it| it.0 != it.1) {
            old.into_iter().for_each(|it| _ = self.job_index.remove(&it));
            self.job_index.extend(new.map(|it| (it, slot)));
        }
        self.jobs.put(slot, job);
    }

    /// Like [`set_job`](Self::set_job), for a change that keeps its entries in the index.
    pub(crate) fn replace_job(&mut self, slot: Slot, job: Job) {
        self.jobs.put(slot, Some(Arc::new(job)));
    }

    /// The jobs with this hash that were sent before a position, the newest first.
    pub(crate) fn jobs_before(
        &self,
        hash: u64,
        before: Option<Position>,
    ) -> impl Iterator<Item = (Slot, &Job)> {
        let range = (hash, Position::default())..(hash, before.unwrap_or(POSITION_MAX));
        self.job_index.range(range).rev().map(|(_, slot)| self.indexed_job(*slot))
    }

    /// The jobs with this hash after a position, the oldest first.
    pub(crate) fn jobs_after(
        &self,
        hash: u64,
        after: Position,
    ) -> impl Iterator<Item = (Slot, &Job)> {
        let range = (Bound::Excluded((hash, after)), Bound::Included((hash, POSITION_MAX)));
        self.job_index.range(range).map(|(_, slot)| self.indexed_job(*slot))
    }

    fn indexed_job(&self, slot: Slot) -> (Slot, &Job) {
        self.work.charge_with_limit(1, 1);
        (slot, self.job(slot).expect("only jobs are indexed"))
    }

    #[inline]
    pub(crate) fn wake_watchers_of_job(&mut self, slot: Slot) {
        if let Some(job) = self.job(slot) {
            self.job_wake_ups.push(job.home.with_id(job.id));
        }
    }

    pub(crate) fn take_job_wake_ups(&mut self, keys: &mut Vec<u64>) {
        keys.append(&mut self.job_wake_ups);
    }

    /// Checks that the index has exactly the jobs among these messages.
    pub(crate) fn check_job_index(&self, slots: impl Iterator<Item = Slot>) {
        let mut count = 0;
        for (slot, job) in slots.filter_map(|slot| Some((slot, self.job(slot)?))) {
            for entry in job.index_entries(self.position(slot)).iter().flatten() {
                assert!(self.job_index.get(entry) == Some(&slot), "jobs_are_indexed");
                count += 1;
            }
        }
        assert!(count == self.job_index.len(), "jobs_are_indexed");
    }
}
