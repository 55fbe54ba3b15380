//! Creates, updates and deletes queues. Next: `state::catalog` for tombstones, `idle` for idle timeouts.

use crate::protocol::outcome::Refusal;
use crate::protocol::response::{RefusalCause, Response};
use crate::protocol::settings::{QueueSettings, Retention};
use crate::state::State;
use crate::state::meta::{Class, QueueMeta};
use crate::state::quotas::Quotas;
use crate::store::message::QueueId;
use alloc::sync::Arc;
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::LogIndex;

impl State {
    /// Applies the level and settings that the members agreed on in the entry at `index`.
    pub(crate) fn apply_agreement(&mut self, index: LogIndex, agreement: &Agreement) {
        let before = self.legacy;
        self.legacy = before.after_agreeing_on_level(agreement.level);
        self.dedup.apply_limits(&agreement.settings, self.legacy);
        self.quotas = Quotas::of(agreement);
        self.migrate(before, index, agreement);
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
            let created = if self.legacy.queues_have_no_revision() { Hlc::ZERO } else { self.now };
            self.queues.change_meta(queue, |meta| {
                *meta = QueueMeta { created, modified: created, ..QueueMeta::default() }
            });
            if !self.legacy.lifetimes_are_unrecorded() {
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
        let old = queue.meta.settings.clone().unwrap_or_default();
        settings.inherit_omitted_settings(&old, resets);
        if settings.limits_tenants_of_groups()
            || settings.grouped && !queue.overrides.all().is_empty()
        {
            return Err(Refusal::TenantInGroups);
        }
        let was_paused = old.paused;
        let retention = core::mem::take(&mut settings.retention);
        // Changing an unrelated setting must not recreate a deleted dead-letter queue.
        let dead_letter = match retention.dead_letter == queue.retention().dead_letter {
            true => queue.dead_letter,
            false => retention.dead_letter.as_deref().map(|name| self.find_or_create(name)),
        };
        if !self.legacy.age_never_restarts() && was_paused && !settings.paused {
            self.queues[id].history.resumed = (self.now, self.place_next);
        }
        let (before, timeouts) =
            (&self.queues[id].meta, [settings.unused_millis_max, settings.abandon_after_millis]);
        if !self.legacy.new_timeouts_wake_nobody()
            && timeouts != [None; 2]
            && timeouts != [before.unused_millis_max(), before.abandon_after_millis()]
        {
            self.queues.wake_for_keepalive(id);
        }
        for class in [Class::Dropped, Class::Finished] {
            if let Some(dropped) = self.queues.find_of_class(class, &self.queues[id].name) {
                let millis = self.retention_after_update(dropped, class.keep_millis(&settings));
                self.set_dropped_retention(dropped, millis);
            }
        }
        self.set_limits(id, retention, dead_letter);
        self.queues.change_meta(id, |meta| meta.settings = Some(Arc::new(settings)));
        self.bump_revision(id);
        self.schedule_drop(id);
        self.apply_new_limits(id, &old);
        if was_paused {
            self.queues.wake_many(id, u64::MAX);
        }
        Ok(Response::Done)
    }

    /// After a change of settings: gives the queue a new revision and modification time, and restarts its inactivity
    /// timers.
    pub(super) fn bump_revision(&mut self, queue: QueueId) {
        if !self.legacy.queues_have_no_revision() {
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
        if !self.legacy.lifetimes_are_unrecorded() {
            self.calls.deletions.record_deletion(&self.queues[queue].name, self.index);
        }
        self.unsubscribe_all_leading_to(queue);
        self.forget_limits(queue);
        self.queues.delete(queue);
        count
    }

    /// Whether neither a queue nor its reorder buffer has a message.
    pub(super) fn is_empty(&self, queue: QueueId) -> bool {
        self.queues.queue_and_reorder_buffer(queue).all(|queue| self.queues[queue].len() == 0)
    }
}
