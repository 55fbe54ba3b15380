//! Dropped messages: whatever a rule removes from a queue is kept for a while, within a budget. Since level 10.
//!
//! They are invisible to everything that concerns live messages: they have places of their own, count towards no
//! limit, and release their ids as removed messages do. Next: `requests` for list, restore and discard;
//! `state::dropped` for the accounts.

mod requests;

use crate::protocol::accounting::{LossCause, RemovalCause};
use crate::protocol::dropped::DropCause;
use crate::protocol::failure::FailureCause;
use crate::protocol::outcome::Refusal;
use crate::protocol::response::RefusalCause;
use crate::protocol::settings::QueueSettings;
use crate::state::State;
use crate::state::meta::Class;
use crate::state::queue::QueueKind;
use crate::store::message::{DeadLetter, QueueId, Slot};
use crate::store::slab::StateVersion;
use alloc::sync::Arc;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::DROPS_PER_ENTRY_MAX;
use engine::probes::Probe;

/// Past any payload, and before the places of the next entry's dead letters.
const PLACE_OFFSET_FIRST: u32 = 1 << 30;
/// The budget of memory lies between these fractions of the state limit.
const MEMORY_DIVISORS: (u64, u64) = (64, 8);
/// Finished jobs may take more of what live and dropped messages leave free.
const MEMORY_DIVISORS_OF_FINISHED: (u64, u64) = (64, 2);

impl State {
    /// Moves a hidden message to its queue's dropped queue. Returns false if that keeps none.
    pub(super) fn keep_dropped(
        &mut self,
        slot: Slot,
        cause: DropCause,
        failure: Option<FailureCause>,
    ) -> bool {
        let from = &self.queues[self.messages[slot].queue];
        if self.legacy.dropped_messages_are_destroyed() || from.kind != QueueKind::Ordinary {
            return false;
        }
        let class = if cause == DropCause::Completed { Class::Finished } else { Class::Dropped };
        let (name, keep_millis) = (from.name.clone(), from.meta.keep_millis(class));
        let Some((to, place)) = self.take_dropped_place(class, &name, keep_millis) else {
            return false;
        };
        let before = self.messages.dead_letter_at(StateVersion::Now, slot);
        if let Some(copy) = self.messages.copy_of(slot)
            && self.messages.drop_cause(slot).is_none()
        {
            *self.dropped.copies.entry(copy.publication).or_default() += 1;
        }
        let mut letter = DeadLetter::new(
            place,
            self.messages.deliveries(slot),
            self.now,
            self.original_queue(slot),
        )
        .with_source_queue(before.and_then(|it| it.source()));
        letter.dropped = Some(cause);
        let failure = failure.or_else(|| self.messages.failure_cause(slot).cloned());
        self.relink_hidden_message(slot, to, letter, failure, cause.as_removal());
        self.message_count -= 1;
        self.dropped.unremembered += u64::from(!self.messages[slot].is_in_dedup_window());
        true
    }

    /// The dropped queue and the place for the next message that a queue with this retention drops. `None` if it keeps
    /// none, which counts the message as expired.
    pub(super) fn take_dropped_place(
        &mut self,
        class: Class,
        name: &str,
        keep_millis: Option<u64>,
    ) -> Option<(QueueId, Position)> {
        if keep_millis.unwrap_or(self.dropped.default_keep_millis_of(class)) == 0 {
            self.dropped.ledger.totals.expired += u64::from(class == Class::Dropped);
            return None;
        }
        let to = self.queues.find_or_add_dropped_queue(class, name);
        self.create_from_tombstone(to);
        self.set_dropped_retention(to, keep_millis.or(self.inherited_retention(to)));
        Some((to, self.next_dropped_place()))
    }

    pub(super) fn next_dropped_place(&mut self) -> Position {
        let ledger = &mut self.dropped.ledger;
        let next = Position { offset: ledger.place_last.offset + 1, ..ledger.place_last };
        let place = next.max(Position { index: self.index, offset: PLACE_OFFSET_FIRST });
        (ledger.place_last, ledger.added) = (place, ledger.added + 1);
        place
    }

    /// The retention of the dropped queue `id`, once its queue is given the retention `own`.
    pub(super) fn retention_after_update(&self, id: QueueId, own: Option<u64>) -> Option<u64> {
        let queue = self.queues.find(&self.queues[id].name);
        let class = self.queues[id].class();
        let is_unset = queue.is_some_and(|it| self.queues[it].meta.keep_millis(class).is_some());
        own.or(self.inherited_retention(id).filter(|_| !is_unset))
    }

    /// What a dropped queue keeps of the retention of an earlier queue with its name: that, if it exceeds the default.
    fn inherited_retention(&self, id: QueueId) -> Option<u64> {
        let millis = self.queues[id].meta.keep_dropped_millis()?;
        (!self.legacy.recreation_shortens_retention()
            && millis > self.dropped.default_keep_millis_of(self.queues[id].class()))
        .then_some(millis)
    }

    /// Sets the cluster's retention, unless another command has set it after the log entry `as_of`.
    pub(crate) fn set_default_retention(
        &mut self,
        millis: u64,
        as_of: Option<LogIndex>,
    ) -> Result<(), RefusalCause> {
        if as_of.is_some_and(|it| it < self.dropped.keep_set_in) {
            return Err(Refusal::Changed.into());
        }
        self.dropped.ledger.keep_millis = Some(millis);
        if !self.legacy.default_retention_is_unfenced() {
            self.dropped.keep_set_in = self.index;
        }
        Ok(())
    }

    /// A dropped queue has a copy of this setting, since it may outlive its queue.
    pub(super) fn set_dropped_retention(&mut self, id: QueueId, keep_dropped_millis: Option<u64>) {
        self.dropped.mark_changed(id);
        if self.queues[id].meta.keep_dropped_millis() != keep_dropped_millis {
            let settings = QueueSettings { keep_dropped_millis, ..QueueSettings::default() };
            self.queues.change_meta(id, |meta| meta.settings = Some(Arc::new(settings)));
        }
    }

    /// Counts a dropped message as live again, just before it is moved or removed as one.
    pub(super) fn uncount_dropped(&mut self, slot: Slot) {
        self.message_count += 1;
        self.dropped.unremembered -= u64::from(!self.messages[slot].is_in_dedup_window());
        self.dropped.mark_changed(self.messages[slot].queue);
    }

    /// Updates the accounts, and deletes the dropped queues that have become empty.
    #[cold]
    pub(super) fn recount_dropped(&mut self) {
        while let Some(id) = self.dropped.changed.pop() {
            self.dropped.recount(id, &self.queues[id], &self.messages);
            if self.queues[id].len() == 0 {
                self.queues.delete(id);
            }
        }
        self.dropped.ledger.disk_bytes_target.take_if(|target| self.dropped.disk_bytes <= *target);
    }

    pub(crate) fn trim_dropped(&mut self, disk_bytes_max: u64) {
        self.dropped.ledger.disk_bytes_target = Some(disk_bytes_max);
        self.recount_dropped();
    }

    fn dropped_memory_bytes_max(&self, class: Class) -> u64 {
        let live = self.state_size_usage(0);
        let (others, (most, least)) = match class {
            Class::Dropped => (0, MEMORY_DIVISORS),
            Class::Finished => {
                (self.dropped.accounts(Class::Dropped).memory_bytes, MEMORY_DIVISORS_OF_FINISHED)
            }
        };
        live.max.saturating_sub(live.used + others).clamp(live.max / most, live.max / least)
    }

    fn next_to_evict(&self) -> Option<QueueId> {
        self.dropped.next_to_evict(|class| self.dropped_memory_bytes_max(class))
    }

    #[inline(never)]
    pub(super) fn next_discard_deadline(&self) -> Option<Hlc> {
        self.next_to_evict().map(|_| Hlc::ZERO).or_else(|| Some(self.dropped.next_expiry()?.0))
    }

    /// Discards a bounded number of the messages that are past their retention or over a budget.
    #[inline(never)]
    pub(super) fn discard_due_dropped(&mut self) {
        // A clock jump restarts retention. Suspending it would hold up the expiry of live messages too.
        let jumped_to = self.timeline.leap().map_or(Hlc::ZERO, |it| it.to);
        let added = core::mem::take(&mut self.dropped.ledger.added);
        for _ in 0..u64::from(DROPS_PER_ENTRY_MAX.get()) + added {
            let expired =
                self.dropped.next_expiry().filter(|(at, _)| *at <= self.now).map(|it| it.1);
            let Some(id) = expired.or_else(|| self.next_to_evict()) else {
                break;
            };
            self.messages.work.charge_with_limit(1, 1);
            if expired.is_some() && self.queues[id].history.resumed.0 < jumped_to {
                self.queues[id].history.resumed.0 = jumped_to;
                self.dropped.mark_changed(id);
            } else if self.queues[id].is_finished_queue() {
                let count = u64::from(expired.is_none());
                self.queues[id].dropped_total += count;
                self.dropped.evicted_jobs = self.dropped.evicted_jobs.saturating_add(count);
                self.erase_completed_job(self.queues[id].first().expect("it is not empty"));
            } else {
                Probe("a dropped message is evicted for a budget").hit_if(expired.is_none());
                let totals = &mut self.dropped.ledger.totals;
                *if expired.is_some() { &mut totals.expired } else { &mut totals.evicted } += 1;
                let first = self.queues[id].first().expect("it is not empty");
                let is_wanted = self.messages.drop_cause(first) != Some(DropCause::Cancelled);
                if expired.is_none() && is_wanted && !self.legacy.evictions_are_unreported() {
                    self.record_loss(id, LossCause::Evicted, 1);
                }
                self.remove(first, RemovalCause::Deleted);
            }
            self.recount_dropped();
        }
        self.finish_step();
    }
}
