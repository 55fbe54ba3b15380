//! Finds, lists and watches jobs. Changes nothing.

use crate::protocol::dropped::DropCause;
use crate::protocol::job::{
    Attempt, Cancellation, CompletedJobs, JobInfo, JobPage, JobRef, JobState,
};
use crate::protocol::response::RelocatedBodies;
use crate::state::State;
use crate::state::meta::Class;
use crate::store::job::{Home, Job, TaskHash};
use crate::store::message::{MessageState, NO_SLOT, Slot};
use alloc::string::String;
use alloc::vec::Vec;
use engine::ids::Position;
use engine::limits::bounds::MOVES_PER_ENTRY_MAX;
use engine::limits::{JOBS_PER_READ_MAX, LATEST_ATTEMPTS_MAX};
use engine::state_machine::{BodyRef, WatchOutcome};

impl State {
    fn home(&self, name: &str) -> Home {
        self.queues.id_scope().mask_for_queue(name).home()
    }

    /// The newest such job among those that were sent before a position.
    pub(super) fn find_job(
        &self,
        name: &str,
        wanted: &JobRef,
        before: Option<Position>,
    ) -> Option<Slot> {
        let home = self.home(name);
        let (hash, task) = match wanted {
            JobRef::Id(id) => (home.with_id(*id), None),
            JobRef::Key { key, task } => {
                let task = task.as_ref().map(|it| TaskHash::of(it.as_bytes()));
                (home.with_key(key, task), task)
            }
        };
        let is_wanted = |job: &Job| match wanted {
            JobRef::Id(id) => job.id == *id,
            JobRef::Key { key, .. } => {
                job.key.as_deref() == Some(key) && task.is_none_or(|it| job.task == Some(it))
            }
        };
        let mut all = self.messages.jobs_before(hash, before);
        Some(
            all.find(|(slot, job)| job.home == home && is_wanted(job) && !self.is_detached(*slot))?
                .0,
        )
    }

    pub(super) fn job_state(&self, slot: Slot) -> JobState {
        let message = &self.messages[slot];
        if self.queues[message.queue].is_dropped_queue() {
            return match self.messages.drop_cause(slot) {
                Some(DropCause::Completed) => JobState::Completed,
                Some(DropCause::Cancelled) => JobState::Cancelled,
                _ => JobState::Failed,
            };
        }
        match message.state() {
            _ if !self.is_job_at_home(slot) => JobState::Failed,
            MessageState::Available => JobState::Waiting,
            MessageState::Delayed => JobState::Delayed,
            MessageState::Leased => JobState::Running,
            MessageState::Gone => unreachable!("a job is in a queue"),
        }
    }

    /// A salvage may have removed a result, so its position is checked.
    pub(super) fn result_of(&self, slot: Slot) -> Option<Slot> {
        let offset = self.messages.job(slot)?.result_offset?;
        let position = Position { index: self.messages.queue_position(slot).index, offset };
        Some(self.messages[slot].next)
            .filter(|it| *it != NO_SLOT && self.messages.position(*it) == position)
    }

    pub(crate) fn read_job(&self, name: &str, job: &JobRef) -> (JobPage, RelocatedBodies) {
        self.describe_jobs(self.find_job(name, job, None).as_slice(), None)
    }

    pub(crate) fn list_jobs(
        &self,
        name: &str,
        state: Option<JobState>,
        mut before: Option<Position>,
        max: u32,
    ) -> (JobPage, RelocatedBodies) {
        let (home, mut found, mut bytes) = (self.home(name), Vec::new(), 0);
        let max = (max as usize).clamp(1, JOBS_PER_READ_MAX);
        for (examined, (slot, job)) in (0..).zip(self.messages.jobs_before(home.all(), before)) {
            let is_match = job.home == home
                && !self.is_detached(slot)
                && state.is_none_or(|it| it == self.job_state(slot));
            if is_match {
                let both = [slot].into_iter().chain(self.result_of(slot));
                bytes += both.map(|it| self.messages[it].len as usize).sum::<usize>();
            }
            let is_full = found.len() == max || !found.is_empty() && self.is_delivery_full(bytes);
            if is_match && is_full || MOVES_PER_ENTRY_MAX.is_reached_by(examined) {
                return self.describe_jobs(&found, before);
            }
            found.extend(is_match.then_some(slot));
            before = Some(self.messages.position(slot));
        }
        self.describe_jobs(&found, None)
    }

    fn describe_jobs(&self, slots: &[Slot], rest: Option<Position>) -> (JobPage, RelocatedBodies) {
        let bodies = slots.iter().flat_map(|slot| [*slot].into_iter().chain(self.result_of(*slot)));
        let relocated =
            bodies.enumerate().filter_map(|(at, it)| Some((at, self.messages.moved_to(it)?)));
        let jobs = slots.iter().map(|slot| self.describe_job(*slot)).collect();
        (JobPage { jobs, rest }, relocated.collect())
    }

    fn describe_job(&self, slot: Slot) -> JobInfo {
        let (job, state) = (self.messages.job(slot).expect("it is a job"), self.job_state(slot));
        let (holder, receipt) =
            (&self.queues[self.messages[slot].queue], self.messages.receipt(slot));
        let utc = |time| self.timeline.utc(time);
        let latest = job.attempts.len().saturating_sub(LATEST_ATTEMPTS_MAX);
        let shown = job.attempts.iter().enumerate().filter(|(at, _)| *at == 0 || *at >= latest);
        let attempts = shown.map(|(_, it)| Attempt {
            started: utc(it.started),
            end: it.end.map(|(at, outcome)| (utc(at), outcome)),
            ..it.clone()
        });
        let (has_failed, has_completed) = (state == JobState::Failed, state == JobState::Completed);
        let body =
            |it| BodyRef { position: self.messages.position(it), len: self.messages[it].len };
        JobInfo {
            id: job.id,
            receipt,
            len: self.messages[slot].len,
            state,
            key: job.key.clone(),
            created: utc(receipt.stamp),
            finished: state.is_finished().then(|| utc(self.messages.enqueued_at(slot))),
            attempts: attempts.collect(),
            progress: job.progress.clone(),
            is_cancelling: job.cancelled_by.is_some(),
            held_by: (has_failed && holder.mask.home() != job.home).then(|| (*holder.name).into()),
            drop_cause: (holder.is_dropped_queue() && !has_completed)
                .then(|| self.messages.drop_cause(slot))
                .flatten(),
            failure: self.messages.failure_cause(slot).filter(|_| has_failed).cloned(),
            result: self.result_of(slot).map(body),
            result_omitted: job.result_omitted.clone().filter(|_| has_completed),
        }
    }

    pub(crate) fn watch_job(&self, name: &str, job: &JobRef) -> WatchOutcome {
        let open = self.find_job(name, job, None).filter(|it| !self.job_state(*it).is_finished());
        open.and_then(|slot| self.messages.job(slot)).map_or(WatchOutcome::Ready, |job| {
            WatchOutcome::WaitForBroadcast(job.home.with_id(job.id))
        })
    }

    pub(crate) fn cancellations(
        &self,
        name: &str,
        after: Position,
    ) -> impl Iterator<Item = Cancellation> {
        let home = self.home(name);
        let found =
            self.messages.jobs_after(home.cancelling(), after).filter_map(move |(slot, job)| {
                let command =
                    job.cancelled_by.filter(|_| job.home == home && !self.is_detached(slot))?;
                Some(Cancellation { command, job: self.messages.position(slot) })
            });
        found.take(JOBS_PER_READ_MAX)
    }

    /// The largest queues are evicted from first.
    pub(crate) fn evicted_jobs(&self) -> Vec<(String, CompletedJobs)> {
        let largest = self.dropped.accounts(Class::Finished).largest_first().take(16);
        let names = largest.map(|it| &*self.queues[it].name);
        names.map(|it| (it.into(), self.completed_jobs(it))).filter(|it| it.1.evicted > 0).collect()
    }

    pub(crate) fn completed_jobs(&self, name: &str) -> CompletedJobs {
        let list = self.queues.find_of_class(Class::Finished, name).map(|it| &self.queues[it]);
        let own = match list {
            Some(list) => list.meta.keep_dropped_millis(),
            None => self
                .queues
                .find(name)
                .and_then(|it| self.queues[it].meta.keep_millis(Class::Finished)),
        };
        let first = list.and_then(|it| it.first());
        CompletedJobs {
            keep_millis: own.unwrap_or(self.dropped.default_keep_millis_of(Class::Finished)),
            kept: list.map_or(0, |it| it.urgency.jobs),
            oldest: first.map(|slot| self.timeline.utc(self.messages.enqueued_at(slot))),
            evicted: list.map_or(0, |it| it.dropped_total),
        }
    }
}
