//! Deduplication by id: a message that is sent twice arrives once.
//!
//! Owns the table from keys to messages, and the expiry of ids. An id is known while its message is in a queue, and for
//! at least the dedup window after its send unless it is transient. The exception, below level 8: if too many ids of removed messages are
//! remembered, the oldest are forgotten early. Never iterates the table; its hash is the same on every node.
//! Next: `keys` for how keys are derived, `execute` for the caller.

use super::expiring::PATIENCE_MILLIS;
use super::garbage::Garbage;
use super::id_expiry::IdExpiry;
use super::keys::Key;
use super::messages::{Messages, SlotNo, State};
use super::table::{LazyTable, fold};
use crate::agreement::{Agreement, LEVEL_CALLS};
use crate::hlc::Hlc;
use crate::limits::PREFETCH_MAX;
use crate::limits::bounds::FORGET_PER_ADVANCE_MIN;
use core::ops::Range;
use hashbrown::hash_table::Entry;

/// The known ids.
#[derive(Debug)]
pub(super) struct Dedup {
    table: LazyTable,
    /// The messages whose ids are within the window, in the order of sending.
    pub(super) remembered: IdExpiry,
    window_millis: u64,
    /// The maximum number of remembered ids of removed messages; one entry may exceed it temporarily.
    gone_max: u64,
    /// Replicated state like the rest: it bounds what the next step forgets.
    pub(super) sends_since_forgetting: u64,
    /// No id expires until this time, so most steps need not look at the oldest.
    none_is_over_until: Hlc,
}

/// A key with its hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct HashedKey {
    key: Key,
    hash: u64,
}

impl HashedKey {
    pub(super) fn new(key: Key) -> Self {
        Self { key, hash: fold(key.low, key.high) }
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }
}

fn hasher(messages: &Messages) -> impl Fn(&SlotNo) -> Option<u64> + Copy {
    |number| Some(HashedKey::new(messages.find_key(*number)?).hash)
}

impl Dedup {
    pub(super) fn new(window_millis: u64, gone_max: u64) -> Self {
        Self {
            table: LazyTable::new(),
            remembered: IdExpiry::default(),
            window_millis,
            gone_max,
            sends_since_forgetting: 0,
            none_is_over_until: Hlc::ZERO,
        }
    }

    /// Applies new limits. Ids that are already forgotten stay forgotten.
    pub(super) fn limit(&mut self, Agreement { level, settings, .. }: &Agreement) {
        self.window_millis = settings.dedup_window_millis;
        // From this level on, `admit` refuses sends instead.
        self.gone_max = if *level >= LEVEL_CALLS { u64::MAX } else { settings.remembered_ids_max };
        self.none_is_over_until = Hlc::ZERO;
    }

    pub(super) fn window_millis(&self) -> u64 {
        self.window_millis
    }

    /// An empty table with the same limits.
    pub(super) fn emptied(&self) -> Self {
        Self::new(self.window_millis, self.gone_max)
    }

    /// The message with this key, in a queue or only remembered.
    pub(super) fn find(&self, messages: &Messages, key: HashedKey) -> Option<SlotNo> {
        self.table.candidates(key.hash).copied().find(|it| messages.find_key(*it) == Some(key.key))
    }

    /// Loads what the lookups of up to [`PREFETCH_MAX`] hashes will read into the CPU cache: their buckets, and the keys
    /// of other messages that have the same tag there. About one lookup in ten meets such a key.
    pub(super) fn prefetch(&self, messages: &Messages, hashes: &[u64]) {
        self.table.prefetch(hashes);
        let (mut alike, mut count) = ([&0; PREFETCH_MAX], 0);
        for number in hashes.iter().filter_map(|hash| self.table.candidates(*hash).next()) {
            alike[count] = number;
            count += 1;
        }
        for number in &alike[..count] {
            core::hint::black_box(messages.find_key(**number).map(|key| key.low));
        }
    }

    /// The table entry for a key. A caller that inserts must either [`remember`](Self::remember) the key or
    /// [`remove`](Self::remove) it later.
    #[inline]
    pub(super) fn entry(&mut self, messages: &Messages, key: HashedKey) -> Entry<'_, SlotNo> {
        let is_it = |number: &SlotNo| messages.find_key(*number) == Some(key.key);
        self.table.entry(key.hash, is_it, hasher(messages))
    }

    /// Indexes up to [`PREFETCH_MAX`] restored messages. Returns whether all their keys are new.
    pub(super) fn index(&mut self, messages: &Messages, numbers: Range<SlotNo>) -> bool {
        let key = |number| HashedKey::new(messages.key(number));
        let mut hashes = [0; PREFETCH_MAX];
        hashes.iter_mut().zip(numbers.clone()).for_each(|(hash, number)| *hash = key(number).hash);
        self.table.prefetch(&hashes[..numbers.len()]);
        numbers.into_iter().all(|number| {
            let Entry::Vacant(vacant) = self.entry(messages, key(number)) else { return false };
            vacant.insert(number);
            true
        })
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.table.discard(garbage);
    }

    /// Remembers the id of a message that was just sent.
    #[inline]
    pub(super) fn remember(&mut self, number: SlotNo) {
        self.sends_since_forgetting += 1;
        self.remembered.push(number);
    }

    /// Frees a message that is neither in a queue nor remembered.
    #[inline]
    pub(super) fn remove(&mut self, messages: &mut Messages, number: SlotNo) {
        let hash = HashedKey::new(messages.key(number)).hash;
        messages.remove(number);
        self.table.remove(hash, number, hasher(messages));
    }

    /// When an entry is needed to forget ids; never while the next command's entry can forget them all.
    #[inline]
    pub(super) fn deadline(&self, messages: &Messages) -> Option<Hlc> {
        let is_large = self.remembered.len() > FORGET_PER_ADVANCE_MIN.get();
        let oldest = is_large.then(|| self.remembered.first())??;
        Some(messages.stamp(oldest).after_millis(self.window_millis + PATIENCE_MILLIS))
    }

    /// The maximum number of ids to forget in this step. `gone` counts remembered ids of removed messages.
    #[inline]
    pub(super) fn forget_budget(&mut self, now: Hlc, gone: u64) -> u64 {
        let sends = core::mem::take(&mut self.sends_since_forgetting);
        let is_any_due = now > self.none_is_over_until || gone > self.gone_max;
        if is_any_due { FORGET_PER_ADVANCE_MIN.get() + 2 * sends } else { 0 }
    }

    /// Forgets the oldest id if its window is over or `gone` exceeds the limit. Returns its message, which may still be
    /// in a queue.
    pub(super) fn forget_next(
        &mut self,
        messages: &mut Messages,
        now: Hlc,
        gone: u64,
    ) -> Option<SlotNo> {
        let number = self.remembered.first()?;
        let over_after = messages.stamp(number).after_millis(self.window_millis);
        if now <= over_after && gone <= self.gone_max {
            self.none_is_over_until = over_after;
            return None;
        }
        self.remembered.pop();
        if messages.state(number) != State::Gone {
            messages[number].set_remembered(false);
        }
        Some(number)
    }

    /// The remembered ids' messages in the order of sending.
    pub(super) fn remembered(&self) -> impl Iterator<Item = SlotNo> {
        let mut cursor = self.remembered.front();
        core::iter::from_fn(move || self.remembered.next(&mut cursor))
    }

    /// Ids in the table.
    pub(super) fn len(&self) -> u64 {
        self.table.len() as u64
    }
}
