//! The life of a job: its attempts, its result and its cancellation. Since level 11.
//!
//! A job belongs to one queue, its *home*, and its state is where its message is. A completed job moves to the finished
//! queue, as a dropped message does to the dropped queue. A dead letter keeps its home, and only a redrive or restore
//! gives it another. Next: `reads` for the records, `store::job` for what is stored.

mod reads;

use crate::protocol::accounting::RemovalCause;
use crate::protocol::dropped::DropCause;
use crate::protocol::failure::{FailureCause, truncate_reason};
use crate::protocol::job::{Attempt, AttemptOutcome, JobNote, JobRef, JobState};
use crate::protocol::message::LeaseRef;
use crate::protocol::operation::Settlement;
use crate::protocol::outcome::{Refusal, Settled};
use crate::protocol::response::Response;
use crate::protocol::send_key::SendKey;
use crate::protocol::views::SentMessageView;
use crate::state::State;
use crate::store::job::{ATTEMPTS_STORED_MAX, Job, TaskHash};
use crate::store::message::{DeadLetter, NO_SLOT, QueueId, QueuedMessage, Slot};
use alloc::sync::Arc;
use engine::ids::{LogIndex, MessageId, Position};
use engine::limits::REASON_BYTES_WHEN_FULL_MAX;
use engine::state_machine::CommandContext;

impl State {
    /// Makes a message that is about to enter `queue` a job.
    #[inline(never)]
    pub(super) fn track(&mut self, slot: Slot, queue: QueueId, id: MessageId) {
        self.messages.set_job(slot, Some(Job::new(self.queues[queue].mask.home(), id).into()));
    }

    /// Adds its key to the message that was just stored at `position`, if that is a job.
    pub(super) fn add_key_to_job(
        &mut self,
        queue: QueueId,
        (id, position): (MessageId, Position),
        key: SendKey<'_>,
    ) {
        let hash = self.queues[queue].mask.home().with_id(id);
        let newest = self.messages.jobs_before(hash, None).next();
        if let Some((slot, _)) = newest.filter(|it| self.messages.position(it.0) == position) {
            self.reindex_job(slot, |job| {
                (job.key, job.task) = (Some(key.text.into()), key.task.map(TaskHash::of));
            });
        }
    }

    /// After a redrive or restore, a job belongs to the queue that it has reached.
    pub(super) fn adopt_job(&mut self, slot: Slot) {
        let queue = self.messages[slot].queue;
        let home = self.queues[queue].mask.home();
        if self.messages.job(slot).is_some() {
            self.reindex_job(slot, |job| job.home = home);
        } else if self.queues[queue].meta.tracks_all() {
            let job = Job::new(home, self.id_of_dead_letter(slot));
            self.change_extension(slot, |all| all.set_job(slot, Some(job.into())));
        }
    }

    /// Whether a live message is a job of the queue that holds it, and so records its attempts.
    #[inline]
    pub(super) fn is_job_at_home(&self, slot: Slot) -> bool {
        self.messages.job(slot).is_some_and(|job| {
            let queue = &self.queues[self.messages[slot].queue];
            queue.is_reorder_buffer() || queue.mask.home() == job.home
        })
    }

    pub(super) fn is_cancelling(&self, slot: Slot) -> bool {
        self.messages.job(slot).is_some_and(|it| it.cancelled_by.is_some())
    }

    /// Whether, when the command began, the queues had used a third of the state limit, or a job's queue its quota. No
    /// admission bounds the histories of retries, so they stop growing well before they could displace anything.
    fn is_crowded(&self, slot: Slot) -> bool {
        let queue = self.messages[slot].queue;
        let quota = self.queues[queue].meta.quota_bytes();
        !self.is_made_up
            && (self.accounts.bytes() >= self.quotas.state_bytes / 3
                || quota.is_some_and(|max| self.accounts.bytes_of(&self.queues, queue) >= max))
    }

    /// While memory is short the new attempt replaces the last but one. The last stays, as the new one may be undone.
    #[inline(never)]
    pub(super) fn begin_attempt(&mut self, slot: Slot) {
        let is_full = self.is_crowded(slot) || self.is_state_full();
        let (started, worker) = (self.now, self.worker.clone().filter(|_| !is_full));
        self.change_job(slot, |job| {
            let number = job.attempts.last().map_or(0, |it| it.number).saturating_add(1);
            if is_full && job.attempts.len() >= 2 {
                job.attempts.remove(job.attempts.len() - 2);
            } else if job.attempts.len() == ATTEMPTS_STORED_MAX {
                job.attempts.remove(1);
            }
            job.attempts.reserve_exact(1);
            job.attempts.push(Attempt { number, started, end: None, worker, error: None });
            (job.progress, job.result_omitted) = (None, None);
        });
    }

    /// Records how a lease of a job has ended, and returns whether that has finished the job. A late settlement corrects
    /// what was recorded.
    #[inline(never)]
    pub(super) fn end_attempt(
        &mut self,
        slot: Slot,
        outcome: AttemptOutcome,
        error: Option<&Arc<str>>,
    ) -> bool {
        let end = Some((self.now, outcome));
        let error = error.map(|it| match self.is_crowded(slot) {
            true => truncate_reason(it, REASON_BYTES_WHEN_FULL_MAX).into(),
            false => Arc::clone(it),
        });
        self.change_job(slot, |job| {
            if let Some(it) = job.attempts.last_mut() {
                (it.end, it.error) = (end, error);
            }
        });
        self.finish_job(slot, outcome == AttemptOutcome::Completed)
    }

    /// Like [`end_attempt`](Self::end_attempt), for any settlement.
    #[inline(never)]
    pub(super) fn settle_job(
        &mut self,
        slot: Slot,
        settlement: Settlement,
        reason: Option<&Arc<str>>,
    ) -> bool {
        let outcome = match settlement {
            Settlement::Acknowledge | Settlement::Remove => AttemptOutcome::Completed,
            Settlement::Release { .. } | Settlement::Hide { millis: 0 } => AttemptOutcome::Nacked,
            Settlement::Reject => AttemptOutcome::Rejected,
            Settlement::Extend { .. } | Settlement::Hide { .. } => {
                self.change_job(slot, |job| {
                    job.attempts
                        .last_mut()
                        .into_iter()
                        .for_each(|it| (it.end, it.error) = (None, None));
                });
                return false;
            }
            Settlement::Return | Settlement::Defer { .. } | Settlement::Snooze { .. } => {
                self.change_job(slot, |job| drop(job.attempts.pop()));
                return self.finish_job(slot, false);
            }
        };
        self.end_attempt(slot, outcome, reason)
    }

    /// The work of a completed job is done, so it counts even after a cancellation.
    fn finish_job(&mut self, slot: Slot, is_completed: bool) -> bool {
        let is_cancelled = self.is_cancelling(slot);
        if is_cancelled {
            self.reindex_job(slot, |job| job.cancelled_by = None);
        }
        let cause = if is_completed { DropCause::Completed } else { DropCause::Cancelled };
        if is_completed || is_cancelled {
            self.drop_hidden(slot, cause, None);
        }
        is_completed || is_cancelled
    }

    pub(super) fn add_note(
        &mut self,
        queue: Option<QueueId>,
        lease: LeaseRef,
        note: &JobNote,
    ) -> Settled {
        self.messages.work.charge_with_limit(1, 1);
        let slot = match self.find_settled(queue, lease, Settlement::Acknowledge) {
            Ok((slot, _)) => slot,
            Err(refused) => return refused,
        };
        let (JobNote::Progress(text) | JobNote::ResultOmitted(text)) = note;
        let text = (!text.is_empty()).then(|| Arc::from(&**text));
        match note {
            _ if !self.is_job_at_home(slot) => {}
            JobNote::Progress(_) if self.is_state_full() => {}
            JobNote::Progress(_) => self.change_job(slot, |it| it.progress = text),
            JobNote::ResultOmitted(_) => self.change_job(slot, |it| it.result_omitted = text),
        }
        Settled::Done
    }

    /// Places a result behind the message in `job` that was just acknowledged in `queue`, if that is a job and was kept.
    pub(super) fn store_result(
        &mut self,
        context: CommandContext,
        (queue, job): (QueueId, Slot),
        result: &SentMessageView<'_>,
    ) {
        self.messages.work.add_allowance(2);
        if self.messages.job(job).is_none() {
            return;
        }
        let (list, offset) = (self.messages[job].queue, context.offset + result.offset);
        self.change_job(job, |it| (it.result_offset, it.result_omitted) = (Some(offset), None));
        let key = self.queues[queue].mask.key_for_id(result.id());
        let slot = self.messages.insert(context, offset, result.len, key);
        let mut message = QueuedMessage::newly_sent(list, result.len, NO_SLOT);
        message.set_in_dedup_window(false);
        self.messages.mark_queued(slot, message);
        let mut letter = DeadLetter::new(self.next_dropped_place(), 0, self.now, Some(queue));
        letter.dropped = Some(DropCause::Completed);
        self.messages.become_dead_letter(slot, list, letter);
        self.dedup.insert_released(&self.messages, slot);
        self.dropped.unremembered += 1;
        self.dead_letters.insert(&self.messages, &mut self.queues, slot);
        self.queues[list].push_dead_letter(&mut self.messages, slot);
    }

    /// Removes a message of a finished queue, and its result.
    pub(super) fn erase_completed_job(&mut self, slot: Slot) {
        self.messages.work.add_allowance(1);
        self.result_of(slot).into_iter().for_each(|it| self.remove(it, RemovalCause::Deleted));
        self.remove(slot, RemovalCause::Deleted);
    }

    /// Erases the newest job with this id, if that has completed by the place `up_to`.
    pub(super) fn erase_job_by_id(
        &mut self,
        name: &str,
        id: MessageId,
        up_to: Option<Position>,
    ) -> bool {
        self.messages.work.charge_with_limit(1, 1);
        let found = self.find_job(name, &JobRef::Id(id), None).filter(|slot| {
            self.job_state(*slot) == JobState::Completed
                && up_to.is_none_or(|it| self.messages.queue_position(*slot) <= it)
        });
        found.inspect(|slot| self.erase_completed_job(*slot)).is_some()
    }

    /// A request that arrives late cancels nothing that came after `as_of`.
    pub(super) fn cancel_job(
        &mut self,
        name: &str,
        job: &JobRef,
        as_of: Option<LogIndex>,
    ) -> Result<Response, Refusal> {
        let end = as_of.map(|it| Position { index: it.next(), offset: 0 });
        let slot = self.find_job(name, job, end).ok_or(Refusal::NoJob)?;
        let id = self.messages.job(slot).expect("it was found").id;
        let state = self.job_state(slot);
        if state.is_finished() || self.is_cancelling(slot) {
            return Ok(Response::Cancelled(id, state));
        }
        if end.is_some_and(|end| self.messages.queue_position(slot) >= end) {
            return Err(Refusal::Changed);
        }
        self.messages.work.add_allowance(2);
        if state == JobState::Running {
            let command = self.place_next;
            self.reindex_job(slot, |job| job.cancelled_by = Some(command));
            return Ok(Response::Cancelled(id, state));
        }
        // A reorder buffer has no dropped queue, so the message first moves on as at the end of its window.
        if self.queues[self.messages[slot].queue].is_reorder_buffer() {
            self.prepare_state_change(slot);
            self.dead_letter(slot, FailureCause::LimitLowered);
        }
        if self.messages.job(slot).is_some() {
            self.drop_message(slot, DropCause::Cancelled);
        }
        Ok(Response::Cancelled(id, JobState::Cancelled))
    }

    /// For a change that keeps the job's entries in the index.
    fn change_job(&mut self, slot: Slot, change: impl FnOnce(&mut Job)) {
        let job = self.reweigh_job(slot, change);
        self.messages.replace_job(slot, job);
    }

    fn reindex_job(&mut self, slot: Slot, change: impl FnOnce(&mut Job)) {
        let job = self.reweigh_job(slot, change);
        self.messages.set_job(slot, Some(job.into()));
    }

    /// Returns a changed copy of a job, which its queue already accounts for.
    fn reweigh_job(&mut self, slot: Slot, change: impl FnOnce(&mut Job)) -> Job {
        let mut job = self.messages.job(slot).expect("it is a job").clone();
        let (queue, before) = (self.messages[slot].queue, job.state_bytes());
        change(&mut job);
        let bytes = &mut self.queues[queue].urgency.extension_bytes;
        *bytes = *bytes - before + job.state_bytes();
        self.queues.mark_changed(queue);
        job
    }
}
