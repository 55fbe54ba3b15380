//! Creates, changes, purges and deletes a queue. Each command states what it has seen; see `crate::attempts`.

use super::{Queue, QueueError, check_bounds};
use crate::attempts::Attempts;
use crate::error::{client_closed_error, unexpected};
use crate::handover::{Payload, ReplySize};
use engine::ids::LogIndex;
use engine::limits;
use queues::{
    Action, CallOptions, Command, Description, Outcome, Overflow, Precondition, QueueSettings,
    Refusal, Retention,
};

/// A queue as of one log entry.
struct Seen {
    at: LogIndex,
    queue: Option<Description>,
    /// Whether its size limit drops messages although no command has said so. That ends with the limit.
    has_implied_overflow: bool,
}

impl Queue {
    /// Makes this handle's calls fail with [`Refusal::HoldsMessages`] if they would destroy a message: by a deletion, a
    /// purge, a shorter retention of those that are dropped already, or a limit that a queue which keeps no dropped
    /// messages already exceeds. `remove` and `discard_dropped` work as usual.
    #[must_use]
    pub fn non_destructive(self) -> Self {
        Self { may_destroy: false, ..self }
    }

    /// Creates the queue; refused if it exists. A size limit rejects sends, unless `settings` names another [`Overflow`].
    pub async fn create(&self, settings: QueueSettings) -> Result<(), QueueError> {
        let create = Action::Create(with_default_overflow(settings).into());
        self.change(|_| Ok(create.clone())).await.map(drop)
    }

    /// Replaces all settings; refused if the queue does not exist, or would lose its dead-letter queue. A setting
    /// introduced at feature level 8 or later, such as the queue's memory quota, is left unchanged if `settings` has its
    /// default value. [`update`](Self::update) removes either.
    pub async fn set(&self, settings: QueueSettings) -> Result<(), QueueError> {
        let replace = |old: Option<&QueueSettings>| {
            let Some(old) = old else { return Ok(Action::Update(settings.clone().into())) };
            self.check_keeps_dead_letter_queue(old, &settings.retention)?;
            let mut new = settings.clone();
            new.inherit_omitted_settings(old, 0);
            Ok(Action::Update(with_default_overflow(new).into()))
        };
        self.change(replace).await.map(drop)
    }

    /// Changes some settings and returns the complete new settings. If another client changes them meanwhile, `change`
    /// is called again.
    pub async fn update(
        &self,
        mut change: impl FnMut(&mut QueueSettings),
    ) -> Result<QueueSettings, QueueError> {
        let mut new = QueueSettings::default();
        self.change(|old| {
            let mut changed = old.ok_or_else(|| self.refusal_error(Refusal::NoQueue))?.clone();
            change(&mut changed);
            new = with_default_overflow(changed);
            Ok(Action::Update(new.clone().into()))
        })
        .await?;
        Ok(new)
    }

    /// Replaces the queue's retention limits, and leaves its other settings unchanged. The queue and its dead-letter
    /// queue are created if they do not exist. Refused if the queue would lose its dead-letter queue, which
    /// [`update`](Self::update) removes. A limit of 0, an age beyond 100 years, a queue that would be its own dead-letter
    /// queue, and a dead-letter queue without a limit of deliveries are rejected as invalid.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), QueueError> {
        let replace = |old: Option<&QueueSettings>| {
            old.map_or(Ok(()), |old| self.check_keeps_dead_letter_queue(old, &retention))?;
            let mut new = old.cloned().unwrap_or_default();
            new.retention = retention.clone();
            let new = with_default_overflow(new).into();
            Ok(if old.is_some() { Action::Update(new) } else { Action::Create(new) })
        };
        match self.change(replace).await {
            // Another client has created the queue meanwhile.
            Err(error) if error.refusal() == Some(Refusal::Exists) => self.change(replace).await,
            done => done,
        }
        .map(drop)
    }

    /// Deletes the queue with its dropped messages, and returns the number of the others; refused if it does not exist.
    /// If the request is delayed until after this call has ended, it destroys no newer message.
    pub async fn delete(&self) -> Result<u64, QueueError> {
        count_removed(self.change(|_| Ok(Action::Delete)).await?)
    }

    /// Removes all messages, including leased and dropped ones, and returns the number of those that were not dropped.
    /// If the request is delayed until after this call has ended, it destroys no newer message.
    pub async fn purge(&self) -> Result<u64, QueueError> {
        if self.options.as_of.is_none() {
            self.wait_for_earlier_commands().await?;
        }
        count_removed(self.change(|_| Ok(Action::Purge)).await?)
    }

    /// A read may overtake the sends that this client has enqueued, but a command does not.
    async fn wait_for_earlier_commands(&self) -> Result<(), QueueError> {
        let noop = Payload::Fresh(Command::noop(self.client.mint_id()));
        let answer =
            self.client.submit_payload(noop, super::OPERATION_USUAL_BYTES, ReplySize::Items(1));
        answer.await?.await.map_err(client_closed_error)??;
        Ok(())
    }

    fn check_keeps_dead_letter_queue(
        &self,
        old: &QueueSettings,
        new: &Retention,
    ) -> Result<(), QueueError> {
        // Who names the revision has seen the dead-letter queue.
        let is_seen = matches!(self.precondition, Precondition::Revision(_));
        match old.retention.dead_letter.is_some() && new.dead_letter.is_none() && !is_seen {
            true => Err(self.refusal_error(Refusal::OmitsDeadLetterQueue)),
            false => Ok(()),
        }
    }

    /// Performs the action that `plan` chooses for the queue's settings, provided that they are still the same.
    pub(super) async fn change(
        &self,
        mut plan: impl FnMut(Option<&QueueSettings>) -> Result<Action, QueueError>,
    ) -> Result<Outcome, QueueError> {
        let mut attempts = Attempts::new(&self.client, self.may_destroy);
        let mut seen = match self.look().await {
            Err(QueueError::Call(denial)) if denial.denied().is_some() => {
                // The command's own denial names the permission to ask for. No queue has this revision.
                let never = self.clone().provided(Precondition::Revision(u64::MAX));
                return match never.perform(plan(Some(&QueueSettings::default()))?).await {
                    Err(own @ QueueError::Call(_)) => Err(own),
                    _ => Err(denial.into()),
                };
            }
            seen => seen?,
        };
        loop {
            let mut action = plan(seen.queue.as_ref().map(|it| &it.settings))?;
            let (precondition, options) = self.conditions(&mut action, &seen, &attempts)?;
            let needs_level_11 = options.consent.is_some()
                || matches!(&action, Action::Create(it) | Action::Update(it) if it.overflow == Overflow::DropOldest);
            let error =
                match self.clone().provided(precondition).perform_with(action, options).await {
                    Ok((outcome, _)) => return Ok(outcome),
                    Err(error) => error,
                };
            if !attempts.should_repeat(&error, needs_level_11) {
                return Err(error);
            }
            let refused = std::mem::replace(&mut seen, self.look().await?);
            let is_own_condition = matches!(self.precondition, Precondition::Revision(_))
                || self.options.as_of.is_some() && refused.revision() == seen.revision();
            if is_own_condition && error.refusal() == Some(Refusal::Changed) {
                return Err(error);
            }
        }
    }

    /// What an attempt states. Adapts its action to a cluster below feature level 11.
    fn conditions(
        &self,
        action: &mut Action,
        seen: &Seen,
        attempts: &Attempts,
    ) -> Result<(Precondition, CallOptions), QueueError> {
        let (mut options, old) = (self.options, seen.queue.as_ref().map(|it| &it.settings));
        let as_of = options.as_of.unwrap_or(seen.at);
        options.as_of = Some(as_of);
        let mut destroys = matches!(action, Action::Delete | Action::Purge);
        let has_messages = seen
            .queue
            .as_ref()
            .is_some_and(|it| it.info.available + it.info.leased + it.info.delayed > 0);
        if destroys && has_messages && !self.may_destroy && !attempts.has_level_11 {
            return Err(self.refusal_error(Refusal::HoldsMessages { at: Default::default() }));
        }
        if let Action::Create(new) | Action::Update(new) = action {
            new.check_delivery_limits()?;
            let bytes =
                new.attributes.iter().chain(&new.tags).map(|(name, it)| name.len() + it.len());
            let what = "bytes of a queue's attributes and tags";
            check_bounds(what, bytes.sum::<usize>().max(1), limits::QUEUE_LABELS_BYTES_MAX)?;
            if new.overflow == Overflow::DropOldest
                && (seen.has_implied_overflow || !attempts.has_level_11)
            {
                new.overflow = Overflow::Unset;
            }
            let changes_limits =
                old.is_some_and(|it| it.dropping_limits() != new.dropping_limits());
            destroys = new.keep_dropped_millis != old.and_then(|it| it.keep_dropped_millis)
                || changes_limits && !self.may_destroy;
        }
        if let (Action::Update(new), Some(old)) = (&*action, old) {
            options.resets = old.non_default_settings_mask() & !new.non_default_settings_mask();
        }
        // A caller's `as_of` makes a purge pass over newer messages, so it needs no consent.
        let is_partial = *action == Action::Purge && self.options.as_of.is_some();
        options.consent =
            attempts.consent(as_of).filter(|_| destroys && !(is_partial && self.may_destroy));
        if *action == Action::Purge && options.consent.is_some() {
            // It would also pass over older messages that have moved since, as out of a reorder buffer.
            options.as_of = self.options.as_of;
        }
        let precondition = match (self.precondition, &*action, seen.revision()) {
            (own @ Precondition::Revision(_), ..)
            | (own, Action::Purge | Action::Create(_), _)
            | (own, _, None) => own,
            (.., Some(revision)) => Precondition::Revision(revision),
        };
        Ok((precondition, options))
    }

    async fn look(&self) -> Result<Seen, QueueError> {
        let (at, mut queue) = self.read_description().await?;
        let has_implied_overflow =
            queue.as_mut().is_some_and(|it| name_implied_overflow(&mut it.settings));
        Ok(Seen { at, queue, has_implied_overflow })
    }
}

impl Seen {
    fn revision(&self) -> Option<u64> {
        self.queue.as_ref().map(|it| it.revision)
    }
}

/// A stored size limit without a policy drops the oldest messages. Returns whether it is such a limit.
pub(super) fn name_implied_overflow(stored: &mut QueueSettings) -> bool {
    let is_implied = stored.overflow == Overflow::Unset && stored.retention.has_size_limit();
    if is_implied {
        stored.overflow = Overflow::DropOldest;
    }
    is_implied
}

/// A description names the policy of every size limit, so a limit without one is new.
fn with_default_overflow(mut settings: QueueSettings) -> QueueSettings {
    if settings.overflow == Overflow::Unset && settings.retention.has_size_limit() {
        settings.overflow = Overflow::Reject;
    }
    settings
}

fn count_removed(outcome: Outcome) -> Result<u64, QueueError> {
    match outcome {
        Outcome::Removed(count) => Ok(count),
        other => Err(unexpected(&other).into()),
    }
}
