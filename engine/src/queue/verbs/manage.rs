//! Creates, updates and deletes queues. Next: `state::catalog` for tombstones, `idle` for idle timeouts.

use crate::agreement::{Agreement, LEVEL_SETTINGS};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position};
use crate::queue::protocol::outcome::Refusal;
use crate::queue::protocol::response::{RefusalCause, Response};
use crate::queue::protocol::settings::{QueueSettings, Retention};
use crate::queue::state::State;
use crate::queue::state::calls::QueueDeletionTable;
use crate::queue::state::meta::QueueMeta;
use crate::queue::state::quotas::Quotas;
use crate::queue::state::removals::Removals;
use crate::queue::store::key::PerQueueIdParams;
use crate::queue::store::message::QueueId;
use alloc::sync::Arc;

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
        if self.features.safe_defaults && !before.safe_defaults {
            self.begin_hiding_expired();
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
        if let Some(dropped) = self.queues.find_dropped_queue(&self.queues[id].name) {
            let millis = self.retention_after_update(dropped, settings.keep_dropped_millis);
            self.set_dropped_retention(dropped, millis);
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

    /// Whether neither a queue nor its reorder buffer has a message.
    pub(super) fn is_empty(&self, queue: QueueId) -> bool {
        self.queues.queue_and_reorder_buffer(queue).all(|queue| self.queues[queue].len() == 0)
    }
}
