//! Creates, updates and deletes queues. Next: `state::catalog` for tombstones, `redrive` for the redrive timer.

use crate::agreement::{Agreement, LEVEL_SETTINGS};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position};
use crate::limits::bounds::ENDINGS_PER_ENTRY_MAX;
use crate::queue::protocol::accounting::LossCause;
use crate::queue::protocol::outcome::Refusal;
use crate::queue::protocol::response::{RefusalCause, Response};
use crate::queue::protocol::settings::{QueueSettings, Retention};
use crate::queue::protocol::topic::Target;
use crate::queue::state::State;
use crate::queue::state::calls::QueueDeletionTable;
use crate::queue::state::meta::QueueMeta;
use crate::queue::state::quotas::Quotas;
use crate::queue::state::removals::Removals;
use crate::queue::store::key::PerQueueIdParams;
use crate::queue::store::message::QueueId;
use alloc::sync::Arc;

/// The minimum interval between checks of an unused queue that still has messages; each check costs a log entry.
const UNUSED_QUEUE_RECHECK_MILLIS_MIN: u64 = 1_000;

impl State {
    /// Applies the level and settings that the members agreed on in the entry at `index`.
    pub(crate) fn apply_agreement(&mut self, index: LogIndex, agreement: &Agreement) {
        let before = self.features;
        self.features = before.after_agreeing_on_level(agreement.level);
        self.dedup.apply_limits(&agreement.settings, self.features);
        self.quotas = Quotas::of(agreement);
        if agreement.level >= LEVEL_SETTINGS && !self.queues.id_scope().is_per_queue() {
            self.queues.scope_ids_per_queue(PerQueueIdParams {
                secret: agreement.id_secret,
                since: index,
            });
            self.dedup.plain = self.messages.used_slot_count();
        }
        if self.features.calls && !before.calls {
            // Earlier creations and deletions of queues were not recorded, so assume that they all happened in this
            // entry.
            self.calls.deletions = QueueDeletionTable::all_deleted_at(index);
            let queues = self.queues.iter_mut().filter(|queue| !queue.meta.is_deleted);
            queues.for_each(|queue| queue.history.created = index);
        }
        if self.features.contract && !before.contract {
            self.begin_contract(Position { index, offset: 0 });
        }
        self.relink_buffers(before.reordering);
    }

    /// Derives the state that level 9 adds from what all members have in common.
    fn begin_contract(&mut self, here: Position) {
        for queue in self.queues.iter_mut() {
            queue.removals = Removals::from_totals(
                queue.sent_total - queue.len(),
                queue.dead_lettered_total,
                queue.history.acknowledged_total,
            );
        }
        for id in &self.subscriptions.replaying {
            let replay = self.queues[self.subscriptions.topic_of[id]].topic_mut().replay_mut(*id);
            (replay.history.1, replay.owed_after) = (here, here);
        }
        // The upgrade has restarted every member.
        self.outage.token_before_contract = self.token_last;
        self.note_outage(here.index, self.now);
    }

    pub(crate) fn find_or_create(&mut self, name: &str) -> QueueId {
        let queue =
            self.queues.find_including_deleted(name).unwrap_or_else(|| self.queues.add(name));
        self.create_from_tombstone(queue);
        queue
    }

    /// Recreates a deleted queue from its tombstone. Does nothing if the queue exists.
    pub(super) fn create_from_tombstone(&mut self, queue: QueueId) {
        if self.queues[queue].meta.is_deleted {
            let created = if self.features.operations { self.now } else { Hlc::ZERO };
            self.queues.change_meta(queue, |meta| {
                *meta = QueueMeta { created, modified: created, ..QueueMeta::default() }
            });
            if self.features.calls {
                self.queues[queue].history.created = self.index;
            }
        }
    }

    /// Sets a queue's limits, creating the queue if needed.
    pub(super) fn configure(
        &mut self,
        name: &str,
        retention: &Retention,
    ) -> Result<Response, RefusalCause> {
        let is_missing = |name: &str| self.queues.find(name).is_none();
        if is_missing(name) || retention.dead_letter.as_deref().is_some_and(is_missing) {
            self.admit_growth()?;
        }
        let queue = self.find_or_create(name);
        let dead_letter = retention.dead_letter.as_deref().map(|name| self.find_or_create(name));
        self.set_limits(queue, retention.clone(), dead_letter);
        self.bump_revision(queue);
        self.link_buffer(queue);
        Ok(Response::Done)
    }

    /// Replaces a queue's settings. A setting added after cluster level 7 (a tagged setting) keeps its value, unless
    /// the new settings set it or its bit is set in `resets`.
    pub(super) fn update(
        &mut self,
        id: QueueId,
        settings: &QueueSettings,
        resets: u32,
    ) -> Result<Response, Refusal> {
        let (queue, mut settings) = (&self.queues[id], settings.clone());
        if settings.grouped != queue.meta.is_grouped() && !self.is_empty(id) {
            return Err(Refusal::NotEmpty);
        }
        let (was_paused, available) = (queue.meta.is_paused(), queue.available);
        let retention = core::mem::take(&mut settings.retention);
        // Changing an unrelated setting must not recreate a deleted dead-letter queue.
        let dead_letter = match retention.dead_letter == queue.retention().dead_letter {
            true => queue.dead_letter,
            false => retention.dead_letter.as_deref().map(|name| self.find_or_create(name)),
        };
        if self.features.calls && was_paused && !settings.paused {
            self.queues[id].history.resumed = (self.now, self.place_next);
        }
        self.queues[id]
            .meta
            .settings
            .iter()
            .for_each(|old| settings.inherit_omitted_settings(old, resets));
        let (before, timeouts) =
            (&self.queues[id].meta, [settings.unused_millis_max, settings.abandon_after_millis]);
        if self.features.contract
            && timeouts != [None; 2]
            && timeouts != [before.unused_millis_max(), before.abandon_after_millis()]
        {
            self.queues.wake_for_keepalive(id);
        }
        self.set_limits(id, retention, dead_letter);
        self.queues.change_meta(id, |meta| meta.settings = Some(Arc::new(settings)));
        self.bump_revision(id);
        self.schedule_drop(id);
        if was_paused && available > 0 {
            self.queues.wake(id);
            self.queues[id].woken = available;
        }
        Ok(Response::Done)
    }

    /// After a change of settings: gives the queue a new revision and modification time, and restarts its inactivity
    /// timers.
    pub(super) fn bump_revision(&mut self, queue: QueueId) {
        if self.features.operations {
            let (revision, now) = (self.queues.next_serial(), self.now);
            self.queues.change_meta(queue, |meta| (meta.revision, meta.modified) = (revision, now));
            self.queues.restart_unused_timer(queue, now);
            let abandon_after = self.queues[queue].meta.abandon_after_millis();
            self.queues
                .set_abandon_timer(queue, abandon_after.map(|millis| now.after_millis(millis)));
        }
    }

    /// Turns a queue and its reorder buffer into tombstones. Returns the number of messages that they had.
    pub(super) fn delete_queue(&mut self, queue: QueueId) -> u64 {
        let buffer = self.queues.find_buffer(queue);
        let count =
            self.detach_messages(queue, &[]) + buffer.map_or(0, |buffer| self.delete_queue(buffer));
        self.set_limits(queue, Retention::default(), None);
        self.send_keys.invalidate_queue_keys(&mut self.queues, queue);
        if self.features.calls {
            self.calls.deletions.record_deletion(&self.queues[queue].name, self.index);
        }
        self.unsubscribe_all_leading_to(queue);
        self.queues.delete(queue);
        count
    }

    /// Deletes the queues whose inactivity timeout has passed, if they are empty and not needed.
    pub(super) fn delete_unused_queues(&mut self) {
        let subscriptions = self.subscriptions.topic_of.len();
        for checked in 0.. {
            let count = checked + subscriptions - self.subscriptions.topic_of.len();
            let first = self.queues.unused_queues_due(self.now).next();
            let Some((_, queue)) = first.filter(|(due, _)| !self.timeline.holds_back(*due)) else {
                return;
            };
            if ENDINGS_PER_ENTRY_MAX.is_reached_by(count) {
                return;
            }
            self.messages.work.charge_with_limit(1, u64::from(count < ENDINGS_PER_ENTRY_MAX.get()));
            let millis = self.queues[queue].meta.unused_millis_max().unwrap_or(0);
            let earliest = self.idle_timeout_end(Hlc::ZERO, millis);
            if earliest > self.now {
                self.queues.change_meta(queue, |meta| meta.ends_at = Some(earliest));
            } else if self.is_empty(queue)
                && !(self.features.calls && self.must_keep_unused_queue(queue))
            {
                self.delete_idle_queue(queue);
            } else {
                let ends_at = self.now.after_millis(millis.max(UNUSED_QUEUE_RECHECK_MILLIS_MIN));
                self.queues.change_meta(queue, |meta| meta.ends_at = Some(ends_at));
            }
        }
    }

    /// Deletes the queues that no receiver has used for their `abandon_after`, whatever they hold.
    pub(super) fn delete_abandoned_queues(&mut self) {
        let subscriptions = self.subscriptions.topic_of.len();
        for checked in 0.. {
            let is_due =
                |(at, _): &(Hlc, QueueId)| *at <= self.now && !self.timeline.holds_back(*at);
            let Some((_, id)) = self.queues.first_abandon_timer().filter(is_due) else { return };
            if ENDINGS_PER_ENTRY_MAX
                .is_reached_by(checked + subscriptions - self.subscriptions.topic_of.len())
            {
                return;
            }
            self.messages.work.charge_with_limit(1, 1);
            let queue = &self.queues[id];
            let millis = queue.meta.abandon_after_millis().expect("it has a timer");
            let earliest = self.idle_timeout_end(queue.history.received_at, millis);
            if earliest > self.now {
                self.queues.set_abandon_timer(id, Some(earliest));
            } else if queue.meta.is_paused() || queue.leased > 0 || self.has_schedule(&queue.name) {
                let at = self.now.after_millis(millis.max(UNUSED_QUEUE_RECHECK_MILLIS_MIN));
                self.queues.set_abandon_timer(id, Some(at));
            } else {
                self.delete_idle_queue(id);
            }
        }
    }

    /// The earliest end of an idle timeout, given the last use (zero if unknown), jumps of log time and outages.
    fn idle_timeout_end(&self, used: Hlc, millis: u64) -> Hlc {
        let from = Some(used.max(self.timeline.ages_from())).filter(|from| *from != Hlc::ZERO);
        from.map_or(Hlc::ZERO, |from| from.after_millis(millis)).max(self.outage.grace_end(millis))
    }

    fn delete_idle_queue(&mut self, id: QueueId) {
        let is_subscribed =
            self.subscriptions.leading_to(&Target::Queue((*self.queues[id].name).into())).is_some();
        let count = self.delete_queue(id);
        if count > 0 || is_subscribed {
            self.record_loss(id, LossCause::IdleQueue, count);
        }
    }

    /// Whether an unused queue must be kept: it is paused, or may get ticks, dead letters, redriven messages or fallback
    /// copies. If it were deleted, those would have no destination, or would recreate it without its settings.
    fn must_keep_unused_queue(&self, id: QueueId) -> bool {
        let buffer = self.queues.find_buffer(id);
        let by_its_buffer =
            u64::from(buffer.is_some_and(|it| self.queues[it].dead_letter == Some(id)));
        let queue = &self.queues[id];
        queue.meta.is_paused()
            || queue.references > by_its_buffer
            || self.queues.is_redrive_destination(id)
            || self.has_schedule(&queue.name)
            || self.features.contract
                && (self.queues.is_expiry_destination(id)
                    || self.subscriptions.is_fallback(&queue.name))
    }

    /// Whether neither a queue nor its reorder buffer has a message.
    fn is_empty(&self, queue: QueueId) -> bool {
        self.queues.queue_and_reorder_buffer(queue).all(|queue| self.queues[queue].len() == 0)
    }
}
