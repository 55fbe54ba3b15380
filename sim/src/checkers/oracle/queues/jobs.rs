//! The reference model of jobs. A job is a part of its message, and a lookup searches all messages.

use super::QueueModel;
use super::audit::compare;
use super::dropped::finished_name;
use super::job::{Attempt, Job};
use super::queue::{HoldState, QueueNumber, QueuedMessage};
use engine::ids::{LogIndex, MessageId, Position};
use queues::{
    AttemptOutcome, DropCause, FailureCause, Inquiry, JobNote, JobRef, JobState, LeaseRef, Outcome,
    Refusal, Settled, Settlement,
};
use std::sync::Arc;

/// A job, and where its message is.
struct Found<'a> {
    job: &'a Job,
    message: &'a QueuedMessage,
    state: JobState,
    /// `None` for a dropped or completed one.
    queue: Option<QueueNumber>,
    holder: &'a str,
    drop_cause: Option<DropCause>,
}

impl QueueModel {
    pub(super) fn tracks_all(&self, queue: QueueNumber) -> bool {
        self.queues[queue].settings.keep_finished_millis.is_some_and(|it| it > 0)
    }

    /// A redrive or restore has put this message into `queue`.
    pub(super) fn adopt(&mut self, queue: QueueNumber, position: Position) {
        let (place, tracks_all) = (self.sort_key(position), self.tracks_all(queue));
        let home = self.queues[queue].name.clone();
        self.queues[queue].change_message(place, |it| {
            let job = it.job.take().or_else(|| tracks_all.then(Box::default));
            it.job = job.map(|job| Box::new(Job { home, ..*job }));
        });
    }

    fn is_at_home(&self, queue: QueueNumber, job: &Job) -> bool {
        self.queues[queue].is_room || self.queues[queue].name == job.home
    }

    /// Does nothing to other messages, nor to a dead letter.
    pub(super) fn change_job(
        &mut self,
        queue: QueueNumber,
        position: Position,
        change: impl FnOnce(&mut Job),
    ) -> bool {
        let job = self.message(queue, position).and_then(|it| it.job.as_deref());
        let is_at_home = job.is_some_and(|it| self.is_at_home(queue, it));
        if is_at_home {
            let place = self.sort_key(position);
            self.queues[queue]
                .change_message(place, |it| change(it.job.as_mut().expect("checked")));
        }
        is_at_home
    }

    pub(super) fn is_cancelling(&self, queue: QueueNumber, position: Position) -> bool {
        let job = self.message(queue, position).and_then(|it| it.job.as_deref());
        job.is_some_and(|it| it.cancelled_by.is_some())
    }

    pub(super) fn is_crowded(&self, queue: QueueNumber) -> bool {
        let in_queues = self.state_bytes_without_sessions() - self.backlog_and_expiring_bytes().1;
        let quota = self.queues[queue].settings.share_bytes;
        in_queues >= self.pools.state_bytes_max / 3
            || quota.is_some_and(|max| self.queue_use(queue).bytes >= max)
    }

    pub(super) fn begin_attempt(&mut self, queue: QueueNumber, position: Position, is_full: bool) {
        let worker = self.worker.clone().filter(|_| !is_full);
        self.change_job(queue, position, |job| {
            let number = 1 + job.attempts.last().map_or(0, |it| it.number);
            match job.attempts.len() {
                count @ 2.. if is_full => drop(job.attempts.remove(count - 2)),
                6 => drop(job.attempts.remove(1)),
                _ => {}
            }
            job.attempts.push(Attempt { number, outcome: None, worker, error: None });
            (job.progress, job.result_omitted) = (None, None);
        });
    }

    /// Records a settlement, or with `None` an expiry. Returns whether that has taken the job out of its queue.
    pub(super) fn end_attempt(
        &mut self,
        queue: QueueNumber,
        position: Position,
        how: Option<Settlement>,
        error: Option<Arc<str>>,
    ) -> bool {
        let outcome = match how {
            None => Some(AttemptOutcome::LeaseExpired),
            Some(Settlement::Acknowledge | Settlement::Remove) => Some(AttemptOutcome::Completed),
            Some(Settlement::Release { .. } | Settlement::Hide { millis: 0 }) => {
                Some(AttemptOutcome::Nacked)
            }
            Some(Settlement::Reject) => Some(AttemptOutcome::Rejected),
            Some(_) => None,
        };
        let mut was_cancelled = false;
        let is_job = self.change_job(queue, position, |job| {
            was_cancelled = job.cancelled_by.take().is_some();
            if matches!(
                how,
                Some(Settlement::Return | Settlement::Defer { .. } | Settlement::Snooze { .. })
            ) {
                job.attempts.pop();
            } else if let Some(last) = job.attempts.last_mut() {
                (last.outcome, last.error) = (outcome, error);
            }
        });
        let cause = match outcome {
            Some(AttemptOutcome::Completed) if is_job => DropCause::Completed,
            _ if was_cancelled => DropCause::Cancelled,
            _ => return false,
        };
        self.drop_message(queue, position, cause, None);
        true
    }

    pub(super) fn add_note(
        &mut self,
        queue: QueueNumber,
        held: LeaseRef,
        note: &JobNote,
    ) -> Settled {
        if let Err(refused) = self.lease_to_settle(queue, held, Settlement::Acknowledge) {
            return refused;
        }
        let has_room = self.check_state_size_limit().is_ok();
        let stored = |text: &str| (!text.is_empty()).then(|| text.into());
        self.change_job(queue, held.position, |job| match note {
            JobNote::Progress(text) if has_room => job.progress = stored(text),
            JobNote::ResultOmitted(text) => job.result_omitted = stored(text),
            _ => {}
        });
        Settled::Done
    }

    /// Keeps the result of the job at this position, if that was just completed and kept.
    pub(super) fn store_result(&mut self, queue: &str, job: Position, result: QueuedMessage) {
        let is_kept = self.dropped.change_last(&finished_name(queue), job, |it| {
            let job = it.job.as_mut().expect("only jobs complete");
            (job.result, job.result_omitted) = (Some((result.receipt.position, result.len)), None);
        });
        if is_kept {
            self.keep(queue, DropCause::Completed, result);
        }
    }

    /// A queue's jobs, the newest first.
    fn jobs(&self, name: &str) -> Vec<Found<'_>> {
        let live = self.queues.iter().enumerate().flat_map(|(number, queue)| {
            queue.messages.values().map(move |it| (it, Some(number), &*queue.name, None))
        });
        let kept = self.dropped.all().map(|(holder, cause, it)| (it, None, holder, Some(cause)));
        let mut all =
            Vec::from_iter(live.chain(kept).filter_map(|(message, queue, holder, cause)| {
                let job = message.job.as_deref().filter(|it| it.home == name)?;
                let state = match (cause, message.holder) {
                    (Some(DropCause::Completed), _) => JobState::Completed,
                    (Some(DropCause::Cancelled), _) => JobState::Cancelled,
                    _ if queue.is_none_or(|it| !self.is_at_home(it, job)) => JobState::Failed,
                    (_, HoldState::Nobody) => JobState::Waiting,
                    (_, HoldState::Delay { .. }) => JobState::Delayed,
                    (_, HoldState::Receiver { .. }) => JobState::Running,
                };
                let drop_cause = cause.filter(|it| *it != DropCause::Completed);
                Some(Found { job, message, state, queue, holder, drop_cause })
            }));
        all.sort_by_key(|it| std::cmp::Reverse(it.message.receipt.position));
        all
    }

    fn find_job(&self, name: &str, wanted: &JobRef, as_of: Option<LogIndex>) -> Option<Found<'_>> {
        let is_wanted = |it: &Found<'_>| match wanted {
            JobRef::Key { key, task } => {
                it.job.key.as_deref() == Some(key) && (task.is_none() || *task == it.job.task)
            }
            other => *other == JobRef::Id(it.message.name.0),
        };
        let is_early =
            |it: &Found<'_>| as_of.is_none_or(|at| it.message.receipt.position.index <= at);
        self.jobs(name).into_iter().filter(is_early).find(is_wanted)
    }

    pub(super) fn erase_completed(
        &mut self,
        name: &str,
        id: MessageId,
        up_to: Option<Position>,
    ) -> bool {
        let found =
            self.find_job(name, &id.into(), None).filter(|it| it.state == JobState::Completed);
        let (list, position) = (finished_name(name), found.map(|it| it.message.receipt.position));
        let position =
            position.filter(|it| up_to.is_none_or(|end| self.dropped.place_of(&list, *it) <= end));
        position.inspect(|it| self.dropped.erase_job(&list, *it)).is_some()
    }

    pub(super) fn cancel(
        &mut self,
        name: &str,
        job: &JobRef,
        as_of: Option<LogIndex>,
    ) -> Result<Outcome, Refusal> {
        let Found { job, message, state, queue, .. } =
            self.find_job(name, job, as_of).ok_or(Refusal::NoJob)?;
        let (id, position) = (message.name.0, message.receipt.position);
        let Some(mut queue) = queue.filter(|_| !state.is_finished() && job.cancelled_by.is_none())
        else {
            return Ok(Outcome::Cancelled(id, state));
        };
        if as_of.is_some_and(|it| it < self.sort_key(position).index) {
            return Err(Refusal::Changed);
        }
        if state == JobState::Running {
            let command = self.place_next;
            self.change_job(queue, position, |it| it.cancelled_by = Some(command));
            return Ok(Outcome::Cancelled(id, state));
        }
        if self.queues[queue].is_room {
            self.release(queue, position, 0, FailureCause::LimitLowered);
            queue = self.numbers[name];
        }
        self.drop_message(queue, position, DropCause::Cancelled, None);
        Ok(Outcome::Cancelled(id, JobState::Cancelled))
    }

    /// The positions of a queue's jobs that are not finished, each with its id.
    #[must_use]
    pub fn open_jobs(&self, name: &str) -> Vec<(Position, MessageId)> {
        let open = self.jobs(name).into_iter().filter(|it| !it.state.is_finished());
        open.map(|it| (it.message.receipt.position, it.message.name.0)).collect()
    }

    /// Compares the records of a node with those of the model.
    ///
    /// # Errors
    /// The first difference.
    pub fn audit_jobs(
        &self,
        name: &str,
        ask: &dyn Fn(Inquiry) -> Option<Outcome>,
    ) -> Result<(), String> {
        let (expected, queue) = (self.jobs(name), String::from(name));
        let (mut rest, mut found) = (Some(None), Vec::new());
        while let Some(before) = rest
            && let Some(Outcome::Jobs(page)) =
                ask(Inquiry::Jobs { queue: queue.clone(), state: None, before, max: 7 })
        {
            rest = page.rest.map(Some);
            found.extend(page.jobs);
        }
        let states = expected.iter().map(|it| (it.message.receipt, it.message.name.0, it.state));
        compare(
            "jobs",
            name,
            Vec::from_iter(states),
            found.iter().map(|it| (it.receipt, it.id, it.state)).collect(),
        )?;
        for (expected, found) in expected.iter().zip(&found) {
            self.audit_record(name, expected, found)?;
            let by_key = expected.job.key.iter().flat_map(|key| {
                [None, expected.job.task.clone()]
                    .map(|task| JobRef::Key { key: (**key).into(), task })
            });
            for job in by_key.chain([found.id.into()]) {
                let newest = self.find_job(name, &job, None).map(|it| it.message.receipt);
                let Some(Outcome::Jobs(page)) = ask(Inquiry::Job { queue: queue.clone(), job })
                else {
                    return Err(format!("{name:?} finds no job"));
                };
                compare("newest job", name, newest, page.jobs.first().map(|it| it.receipt))?;
            }
        }
        if !self.has_safe_defaults() {
            return Ok(());
        }
        let marked = expected
            .iter()
            .filter_map(|it| Some((it.job.cancelled_by?, it.message.receipt.position)));
        let mut marked = Vec::from_iter(marked);
        marked.sort_unstable();
        let completed = expected.iter().filter(|it| it.state == JobState::Completed).count() as u64;
        let found = (
            ask(Inquiry::Cancellations { queue: queue.clone(), after: Position::default() }),
            ask(Inquiry::CompletedJobs { queue }),
        );
        let (Some(Outcome::Cancellations(all)), Some(Outcome::CompletedJobs(kept))) = found else {
            return Err(format!("{name:?} tells nothing of its jobs"));
        };
        compare(
            "cancellations",
            name,
            marked,
            all.iter().map(|it| (it.command, it.job)).collect(),
        )?;
        let evicted = self.dropped.evicted_from(&finished_name(name));
        compare("completed jobs", name, (completed, evicted), (kept.kept, kept.evicted))
    }

    fn audit_record(
        &self,
        name: &str,
        expected: &Found<'_>,
        found: &queues::JobInfo,
    ) -> Result<(), String> {
        let &Found { job, message, state, holder, drop_cause, .. } = expected;
        let mut attempts = job.attempts.clone();
        while attempts.len() > 5 {
            attempts.remove(1);
        }
        let shown = found.attempts.iter().cloned().map(|it| Attempt {
            number: it.number,
            outcome: it.end.map(|it| it.1),
            worker: it.worker,
            error: it.error,
        });
        compare("attempts", name, attempts, shown.collect())?;
        let has_failed = state == JobState::Failed;
        let result_omitted = job.result_omitted.clone().filter(|_| state == JobState::Completed);
        compare(
            "record",
            name,
            (&job.key, &job.progress, job.cancelled_by.is_some(), job.result, &result_omitted),
            (
                &found.key,
                &found.progress,
                found.is_cancelling,
                found.result.map(|it| (it.position, it.len)),
                &found.result_omitted,
            ),
        )?;
        compare(
            "failure",
            name,
            (
                (has_failed && holder != name).then_some(holder),
                drop_cause,
                message.cause.as_ref().filter(|_| has_failed),
            ),
            (found.held_by.as_deref(), found.drop_cause, found.failure.as_ref()),
        )
    }
}
