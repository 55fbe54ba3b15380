//! Queue-level operations of the reference model: settings, deletion and redrives.

use super::QueueModel;
use super::dropped::{finished_name, keep_finished_millis};
use super::queue::{Queue, QueueNumber, REORDER_PREFIX};
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::{ENDINGS_PER_ENTRY_MAX, MOVES_PER_ENTRY_MAX, REDRIVES_MAX};
use queues::{
    DropCause, Outcome, QueueSettings, Redrive, RedriveSkippedMessages, RedriveState, Refusal,
    Retention, Target,
};

/// The minimum delay before an unused queue that still has messages is checked for expiry again.
const EXPIRY_RECHECK_MILLIS_MIN: u64 = 1_000;

pub(super) fn check_tenant_limits(it: &QueueSettings) -> Result<(), Refusal> {
    let has_limits = it.tenant_concurrency.is_some() || it.tenant_rate.is_some();
    if it.grouped && has_limits { Err(Refusal::TenantInGroups) } else { Ok(()) }
}

impl QueueModel {
    /// The earliest time at which a redrive moves more messages, an unused queue expires or a hold ends.
    #[must_use]
    pub fn next_timer(&self) -> Option<Hlc> {
        self.queues
            .iter()
            .flat_map(|queue| {
                [
                    queue.redrive_at,
                    queue.ends_at,
                    queue.abandon_at,
                    queue.first_hold().map(|it| it.0),
                ]
            })
            .flatten()
            .min()
    }

    pub(super) fn update(
        &mut self,
        queue: QueueNumber,
        settings: &QueueSettings,
    ) -> Result<Outcome, Refusal> {
        let before = &self.queues[queue].settings;
        if settings.grouped != before.grouped && !self.is_empty(queue) {
            return Err(Refusal::NotEmpty);
        }
        check_tenant_limits(settings)?;
        if settings.grouped && !self.queues[queue].tenants.overrides.is_empty() {
            return Err(Refusal::TenantInGroups);
        }
        if let Some(dead_letter) = &settings.retention.dead_letter
            && Some(dead_letter) != before.retention.dead_letter.as_ref()
        {
            self.find_or_create(dead_letter);
        }
        if self.level_supports_idempotent_calls()
            && self.queues[queue].settings.paused
            && !settings.paused
        {
            self.queues[queue].resumed = (self.now, self.place_next);
        }
        let Queue { name, settings: old, .. } = &self.queues[queue];
        let inherits = self.has_safe_defaults() && old.keep_dropped_millis.is_none();
        self.dropped.set_retention(name, settings.keep_dropped_millis, inherits);
        let inherits = keep_finished_millis(old).is_none();
        self.dropped.set_retention(&finished_name(name), keep_finished_millis(settings), inherits);
        self.queues[queue].set_retention(&settings.retention);
        let old = core::mem::replace(&mut self.queues[queue].settings, settings.clone());
        self.apply_new_limits(queue, &old);
        self.register_timer(queue);
        self.note_settings_changed(queue);
        Ok(Outcome::Done)
    }

    /// Notes that a queue's settings have changed.
    pub(super) fn note_settings_changed(&mut self, number: QueueNumber) {
        self.limited.retain(|limited| *limited != number);
        let queue = &self.queues[number];
        if queue.settings.retention != Retention::default() || queue.counts.extra_bytes > 0 {
            self.limited.push(number);
        }
        self.find_reorder_buffers();
        if self.level_supports_operations() {
            self.serial_last += 1;
            let queue = &mut self.queues[number];
            (queue.revision, queue.modified) = (self.serial_last, self.now);
            queue.touch_as_receiver(self.now);
            queue.abandon_at =
                queue.settings.abandon_after_millis.map(|it| self.now.after_millis(it));
        }
    }

    fn register_timer(&mut self, queue: QueueNumber) {
        if !self.timed.contains(&queue) {
            self.timed.push(queue);
        }
    }

    fn is_empty(&self, queue: QueueNumber) -> bool {
        let mut both = self.rooms.get(&queue).into_iter().chain([&queue]);
        both.all(|queue| self.queues[*queue].messages.is_empty())
    }

    /// Whether a queue must be kept even if unused: it is paused, or is a target for dead letters or redriven messages.
    fn is_exempt_from_expiry(&self, queue: QueueNumber) -> bool {
        let (name, queue) = (Some(&self.queues[queue].name), Some(queue));
        let needs_it = |other: &Queue| {
            let is_its_room = other.name.strip_prefix(REORDER_PREFIX) == name.map(String::as_str);
            (other.settings.paused && Some(&other.name) == name)
                || (other.settings.retention.dead_letter.as_ref() == name && !is_its_room)
                || (other.redrive_at.is_some() && other.redrives[0].to.as_ref() == name)
                || (self.has_contract() && other.settings.expired_to.as_ref() == name)
                || if Some(&other.name) == name && !other.is_topic {
                    self.keeps_dropped() && other.redrive_at.is_some()
                } else {
                    !is_its_room
                        && other
                            .messages
                            .values()
                            .any(|it| it.sent_to == queue || it.source == queue)
                }
        };
        let is_fallback =
            self.topics.subscriptions.values().any(|it| it.settings.fallback.as_ref() == name);
        self.queues.iter().any(needs_it) || is_fallback && self.has_contract()
    }

    /// Counts the settling of a lease (such as an acknowledgement) as a use of this queue, which postpones its expiry.
    pub(super) fn record_settlement_as_use(&mut self, queue: QueueNumber) {
        if self.level_supports_idempotent_calls() {
            self.queues[queue].touch_as_receiver(self.now);
        }
    }

    /// Deletes a queue and its reorder buffer. Returns the numbers of their messages and of the subscriptions that end.
    pub(super) fn delete(&mut self, queue: QueueNumber) -> (u64, usize) {
        let (name, mut count) = (self.queues[queue].name.clone(), 0);
        let subscriptions = self.unsubscribe_sources(&Target::Queue(name.clone()));
        for name in [format!("{REORDER_PREFIX}{name}"), name] {
            count += self.purge_live(&name);
            if let Some(number) = self.numbers.remove(&name) {
                self.queues[number] = Queue::with_name(&name);
                self.note_deletion(&name);
            }
        }
        self.find_reorder_buffers();
        (count, subscriptions)
    }

    pub(super) fn delete_unused_queues(&mut self) {
        let mut timed = self.timed.clone();
        timed.sort_by_key(|queue| (self.queues[*queue].ends_at, self.queues[*queue].revision));
        timed.dedup();
        timed.retain(|queue| self.queues[*queue].ends_at.is_some());
        let mut spent = 0;
        for queue in timed {
            if spent >= ENDINGS_PER_ENTRY_MAX.get() {
                return;
            }
            spent += 1;
            let is_due = |at: &Hlc| *at <= self.now && !self.leaps.postpones_expiry(*at);
            if let Some(at) = self.queues[queue].ends_at.filter(is_due) {
                let (it, ages_from) = (&mut self.queues[queue], self.leaps.ages_from);
                let millis = it.settings.unused_millis_max.unwrap_or(0);
                let kept =
                    if ages_from == Hlc::ZERO { Hlc::ZERO } else { ages_from.after_millis(millis) };
                let earliest =
                    kept.max(self.leaps.grace_end(self.now.after_millis(millis), millis));
                if self.now < earliest {
                    it.ends_at = Some(earliest);
                    continue;
                }
                it.touch(self.now);
                it.ends_at = it.ends_at.max(Some(self.now.after_millis(EXPIRY_RECHECK_MILLIS_MIN)));
                if self.is_empty(queue)
                    && !(self.level_supports_idempotent_calls()
                        && self.is_exempt_from_expiry(queue))
                {
                    self.note_expiry(queue, at, millis);
                    spent += self.delete(queue).1;
                }
            }
        }
    }

    pub(super) fn delete_abandoned_queues(&mut self) {
        let mut budget = MOVES_PER_ENTRY_MAX.get();
        let mut spent = 0;
        while spent < ENDINGS_PER_ENTRY_MAX.get() {
            let timers = self.timed.iter().filter_map(|number| {
                let queue = &self.queues[*number];
                Some((queue.abandon_at?, queue.revision, *number))
            });
            let is_due = |at: Hlc| at <= self.now && !self.leaps.postpones_expiry(at);
            let Some((_, _, queue)) = timers.min().filter(|timer| is_due(timer.0)) else { return };
            spent += 1;
            let it = &mut self.queues[queue];
            let millis = it.settings.abandon_after_millis.expect("it has a timer");
            let end = it.received_at.max(self.leaps.ages_from).after_millis(millis);
            let earliest =
                end.max(self.leaps.grace_end(end.max(it.modified.after_millis(millis)), millis));
            if self.now < earliest {
                it.abandon_at = Some(earliest);
                continue;
            }
            let (is_busy, has_scheduled) =
                (it.settings.paused || it.counts.leased > 0, it.counts.scheduled.0 > 0);
            let is_in_use = is_busy || self.keeps_dropped() && self.is_exempt_from_expiry(queue);
            while self.keeps_dropped()
                && !is_in_use
                && let Some(next) = self.queues[queue]
                    .messages
                    .values()
                    .find(|it| !has_scheduled || it.holder.held_until().is_none())
            {
                if budget == 0 {
                    return;
                }
                budget -= 1;
                self.drop_message(queue, next.receipt.position, DropCause::IdleQueue, None);
            }
            if is_in_use || self.keeps_dropped() && !self.is_empty(queue) {
                self.queues[queue].abandon_at =
                    Some(self.now.after_millis(millis.max(EXPIRY_RECHECK_MILLIS_MIN)));
            } else {
                self.note_expiry(queue, end, millis);
                spent += self.delete(queue).1;
            }
        }
    }

    pub(super) fn start_redrive(
        &mut self,
        from: QueueNumber,
        to: Option<String>,
        per_second: Option<u32>,
    ) -> Result<Outcome, Refusal> {
        if self.queues[from].redrive_at.is_some() {
            return Err(Refusal::RedriveRunning);
        }
        if to.as_ref().is_some_and(|to| self.destination(from, to).is_none()) {
            return Err(Refusal::NoDestination);
        }
        self.serial_last += 1;
        self.register_timer(from);
        let (queue, id, started) = (&mut self.queues[from], self.serial_last, self.now);
        let (total, state) = (queue.counts.available, RedriveState::Running);
        queue.redrives.insert(0, Redrive { id, to, per_second, started, total, moved: 0, state });
        queue.redrives.truncate(REDRIVES_MAX.get());
        queue.skipped.retain(|it| queue.redrives.iter().any(|kept| kept.id == it.redrive));
        (queue.redrive_at, queue.skipped_last) = (Some(started), None);
        queue.redriven_in = self.index;
        Ok(Outcome::Redrive(queue.redrives[0].clone()))
    }

    pub(super) fn cancel_redrive(
        &mut self,
        from: QueueNumber,
        id: u64,
    ) -> Result<Outcome, Refusal> {
        let queue = &self.queues[from];
        if queue.redrive_at.is_none() || queue.redrives[0].id != id {
            return Err(Refusal::NoRedrive);
        }
        self.end_redrive(from, RedriveState::Cancelled);
        Ok(Outcome::Redrive(self.queues[from].redrives[0].clone()))
    }

    fn end_redrive(&mut self, from: QueueNumber, state: RedriveState) {
        let queue = &mut self.queues[from];
        (queue.redrives[0].state, queue.redrive_at) = (state, None);
    }

    /// The queue `to`, if it exists and is neither `from` nor a reorder buffer.
    pub(super) fn destination(&self, from: QueueNumber, to: &str) -> Option<QueueNumber> {
        self.numbers.get(to).copied().filter(|to| *to != from && !self.queues[*to].is_room)
    }

    /// Moves the next messages of the most overdue redrive.
    pub(super) fn continue_redrive(&mut self) {
        let due = self.timed.iter().filter_map(|from| {
            let queue = &self.queues[*from];
            Some((queue.redrive_at.filter(|at| *at <= self.now)?, queue.redrives[0].id, *from))
        });
        let Some((.., from)) = due.min() else { return };
        let queue = &self.queues[from];
        let Redrive { id, to, per_second, total, moved, .. } = queue.redrives[0].clone();
        let skipped = queue.skipped.iter().find(|it| it.redrive == id).map_or(0, |it| it.count);
        let later = queue
            .available()
            .filter(|it| Some(self.sort_key(it.receipt.position)) > queue.skipped_last);
        let left = later.take((total - moved - skipped) as usize);
        let left: Vec<_> =
            left.map(|it| (it.receipt.position, it.len, it.source.or(it.sent_to))).collect();
        let count =
            left.len().min(per_second.unwrap_or(u32::MAX).min(MOVES_PER_ENTRY_MAX.get()) as usize);
        for &(position, len, source) in &left[..count] {
            let name = to.clone().or_else(|| source.map(|queue| self.queues[queue].name.clone()));
            let found = name.as_ref().and_then(|name| self.destination(from, name));
            if found.is_some_and(|to| self.is_too_large(to, len)) {
                self.skip_in_redrive(from, position, None);
            } else if found.is_some_and(|to| !self.has_room_for_backlog(to, len)) {
                let is_flowing =
                    per_second.is_none() && self.queues[from].redrives[0].moved > moved;
                self.queues[from].redrive_at =
                    Some(self.now.after_millis(if is_flowing { 50 } else { 1_000 }));
                return;
            } else if let Some(to) = found {
                self.move_to_be_tried_anew(from, position, to);
                self.queues[from].redrives[0].moved += 1;
            } else if to.is_none() && self.level_supports_idempotent_calls() {
                self.skip_in_redrive(
                    from,
                    position,
                    name.filter(|name| !self.numbers.contains_key(name)),
                );
            } else {
                return self.end_redrive(from, RedriveState::Failed);
            }
        }
        let pause_millis = if per_second.is_some() { 1_000 } else { 0 };
        self.queues[from].redrive_at = Some(self.now.after_millis(pause_millis));
        if count == left.len() {
            let is_whole = self.queues[from].skipped_last.is_none();
            self.end_redrive(
                from,
                if is_whole { RedriveState::Completed } else { RedriveState::Failed },
            );
        }
    }

    /// Records that the running redrive skips a message. `gone` names its source queue if that was deleted.
    fn skip_in_redrive(&mut self, from: QueueNumber, position: Position, gone: Option<String>) {
        let place = self.sort_key(position);
        let queue = &mut self.queues[from];
        if queue.skipped_last.replace(place).is_none() {
            queue.skipped.insert(0, RedriveSkippedMessages::new(queue.redrives[0].id));
        }
        let skipped = &mut queue.skipped[0];
        (skipped.count, skipped.source) = (skipped.count + 1, skipped.source.take().or(gone));
    }
}
