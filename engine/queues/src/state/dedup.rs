//! Deduplication by id: a message that is sent twice arrives once.
//!
//! Owns the table from keys to messages, and the expiry of ids. An id is known while its message is in a queue, and for
//! at least the dedup window after its send unless it is transient. Below level 8, if too many ids of removed messages
//! are remembered, the oldest are forgotten early. Never iterates the table; its hash is the same on every node.
//! A dropped message stays in the table, through which compaction finds it, but holds its id only for the window.
//! Next: `id_ranges` for the window of sequence ids, `store::key` for how keys are derived, `verbs::send` for the caller.

use super::dropped::Dropped;
use crate::legacy::Legacy;
use crate::store::expiring::CLEANUP_DELAY_MILLIS;
use crate::store::garbage::Garbage;
use crate::store::id_expiry::IdExpiryQueue;
use crate::store::key::{IdScope, MessageKey};
use crate::store::message::{MessageState, Slot};
use crate::store::messages::Messages;
use crate::store::table::LazyTable;
use core::ops::Range;
use engine::agreement::ReplicatedSettings;
use engine::hlc::Hlc;
use engine::limits::PREFETCH_MAX;
use engine::limits::bounds::FORGET_PER_ADVANCE_MIN;
use hashbrown::hash_table::Entry;

/// The message ids against which sends are deduplicated.
#[derive(Debug)]
pub(crate) struct Dedup {
    table: LazyTable,
    /// The messages whose ids are within the window, in the order of sending.
    pub(crate) remembered: IdExpiryQueue,
    window_millis: u64,
    /// The maximum number of remembered ids of removed messages; a single log entry may exceed it temporarily.
    gone_max: u64,
    /// The number of sends since ids were last expired. It is replicated state, because it determines how many ids the
    /// next step may forget.
    pub(crate) sends_since_forgetting: u64,
    /// The number of known ids that date from before ids were scoped per queue; 0 while ids are still global.
    pub(crate) plain: u64,
    /// No id expires until this time, so most steps need not check the oldest id.
    none_is_over_until: Hlc,
}

fn hasher(messages: &Messages) -> impl Fn(&Slot) -> Option<u64> + Copy {
    // Inlined, the cache misses of a table's rebuilding overlap.
    #[inline(always)]
    |slot| Some(messages.find_key(*slot)?.hash())
}

impl Dedup {
    pub(crate) fn new(window_millis: u64, gone_max: u64) -> Self {
        Self {
            table: LazyTable::new(),
            remembered: IdExpiryQueue::default(),
            window_millis,
            gone_max,
            sends_since_forgetting: 0,
            plain: 0,
            none_is_over_until: Hlc::ZERO,
        }
    }

    /// Applies new limits. Ids that are already forgotten stay forgotten.
    pub(crate) fn apply_limits(&mut self, settings: &ReplicatedSettings, legacy: Legacy) {
        self.window_millis = settings.dedup_window_millis;
        // From level 8 on no id is forgotten early: `verbs::admit` refuses sends at the limit instead.
        self.gone_max =
            if legacy.ids_and_keys_are_evicted() { settings.remembered_ids_max } else { u64::MAX };
        self.none_is_over_until = Hlc::ZERO;
    }

    pub(crate) fn window_millis(&self) -> u64 {
        self.window_millis
    }

    /// An empty table with the same limits.
    pub(crate) fn empty_with_same_limits(&self) -> Self {
        Self::new(self.window_millis, self.gone_max)
    }

    /// The messages with this key, queued or only remembered. All but at most one have released it in a drop.
    pub(crate) fn find_all<'a>(
        &'a self,
        messages: &'a Messages,
        key: MessageKey,
    ) -> impl Iterator<Item = Slot> {
        self.table
            .candidates(key.hash())
            .copied()
            .filter(move |it| messages.find_key(*it) == Some(key))
    }

    /// The message that holds this key.
    pub(crate) fn find(
        &self,
        messages: &Messages,
        dropped: &Dropped,
        key: MessageKey,
    ) -> Option<Slot> {
        self.find_all(messages, key).find(|it| !dropped.has_released_id(messages, *it))
    }

    /// Prefetches into the CPU cache what the lookups of up to [`PREFETCH_MAX`] hashes will read: their buckets, and
    /// the keys of other messages whose hash tag collides with theirs. About one lookup in ten has such a collision.
    pub(crate) fn prefetch(&self, messages: &Messages, hashes: &[u64]) {
        self.table.prefetch(hashes);
        let (mut alike, mut count) = ([&0; PREFETCH_MAX], 0);
        for slot in hashes.iter().filter_map(|hash| self.table.candidates(*hash).next()) {
            alike[count] = slot;
            count += 1;
        }
        for slot in &alike[..count] {
            core::hint::black_box(messages.find_key(**slot).map(|key| key.low));
        }
    }

    /// The table entry for a key. A caller that inserts must either [`add_to_window`](Self::add_to_window) the key or
    /// [`remove`](Self::remove) it later.
    #[inline]
    pub(crate) fn entry(
        &mut self,
        messages: &Messages,
        dropped: &Dropped,
        key: MessageKey,
    ) -> Entry<'_, Slot> {
        let is_it = |slot: &Slot| {
            messages.find_key(*slot) == Some(key) && !dropped.has_released_id(messages, *slot)
        };
        self.table.entry(key.hash(), is_it, hasher(messages))
    }

    /// Indexes a message that never holds its id, so that compaction finds it.
    pub(crate) fn insert_released(&mut self, messages: &Messages, slot: Slot) {
        self.table.entry(messages.key(slot).hash(), |_| false, hasher(messages)).insert(slot);
    }

    /// Replaces the table, which must be empty.
    pub(crate) fn set_table(&mut self, table: LazyTable) {
        self.table = table;
    }

    /// Indexes up to [`PREFETCH_MAX`] restored messages. Returns whether all their keys are new.
    pub(crate) fn insert_restored_ids(
        &mut self,
        messages: &Messages,
        dropped: &Dropped,
        numbers: Range<Slot>,
    ) -> bool {
        let key = |slot| messages.key(slot);
        let mut hashes = [0; PREFETCH_MAX];
        hashes.iter_mut().zip(numbers.clone()).for_each(|(hash, slot)| *hash = key(slot).hash());
        self.prefetch(messages, &hashes[..numbers.len()]);
        numbers.into_iter().filter(|slot| messages.copy_of(*slot).is_none()).all(|slot| {
            let Entry::Vacant(vacant) = self.entry(messages, dropped, key(slot)) else {
                self.insert_released(messages, slot);
                return dropped.has_released_id(messages, slot);
            };
            vacant.insert(slot);
            true
        })
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.table.discard(garbage);
    }

    /// Adds the id of a message that was just sent to the dedup window.
    #[inline(always)]
    pub(crate) fn add_to_window(&mut self, slot: Slot) {
        self.sends_since_forgetting += 1;
        self.remembered.push(slot);
    }

    /// Frees a message that has left the queues and whose id is outside the dedup window.
    #[inline]
    pub(crate) fn remove(&mut self, messages: &mut Messages, slot: Slot, scope: IdScope) {
        if self.plain > 0 && scope.predates_per_queue_ids(messages.position(slot).index) {
            self.plain -= 1;
        }
        let hash = messages.key(slot).hash();
        messages.remove(slot);
        self.table.remove(hash, slot, hasher(messages));
    }

    /// When an extra log entry must be appended to expire ids. `None` while there are so few that the next command's
    /// entry can expire them all.
    #[inline]
    pub(crate) fn deadline(&self, messages: &Messages) -> Option<Hlc> {
        let is_large = self.remembered.len() > FORGET_PER_ADVANCE_MIN.get();
        let oldest = is_large.then(|| self.remembered.first())??;
        Some(messages.stamp(oldest).after_millis(self.window_millis + CLEANUP_DELAY_MILLIS))
    }

    /// The maximum number of ids to forget in this step. `gone` counts remembered ids of removed messages.
    #[inline]
    pub(crate) fn id_expiry_budget(&mut self, now: Hlc, gone: u64) -> u64 {
        let sends = core::mem::take(&mut self.sends_since_forgetting);
        let is_any_due = now > self.none_is_over_until || gone > self.gone_max;
        if is_any_due { FORGET_PER_ADVANCE_MIN.get() + 2 * sends } else { 0 }
    }

    /// Forgets the oldest id if its window is over or `gone` exceeds the limit. Returns its message, which may still be
    /// in a queue.
    pub(crate) fn expire_oldest_id(
        &mut self,
        messages: &mut Messages,
        now: Hlc,
        gone: u64,
    ) -> Option<Slot> {
        let slot = self.remembered.first()?;
        let over_after = messages.stamp(slot).after_millis(self.window_millis);
        if now <= over_after && gone <= self.gone_max {
            self.none_is_over_until = over_after;
            return None;
        }
        self.remembered.pop();
        if messages.state(slot) != MessageState::Gone {
            messages[slot].set_in_dedup_window(false);
        }
        Some(slot)
    }

    /// The slots of the messages whose ids are within the dedup window, in send order.
    pub(crate) fn slots_in_window(&self) -> impl Iterator<Item = Slot> {
        let mut cursor = self.remembered.front();
        core::iter::from_fn(move || self.remembered.next(&mut cursor))
    }

    /// The number of ids in the table.
    pub(crate) fn len(&self) -> u64 {
        self.table.len() as u64
    }
}
