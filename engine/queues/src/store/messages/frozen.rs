//! Read access for snapshots, to the current state or to the state when the snapshot began.

use super::Messages;
use crate::protocol::message::Receipt;
use crate::store::entries::LogEntryInfo;
use crate::store::key::MessageKey;
use crate::store::message::{MessageState, OptionalMessageFields, QueuedMessage, Slot};
use crate::store::slab::{CHUNK_LEN, StateVersion, chunk_of};
use core::ops::Range;
use engine::ids::Position;

/// A message's metadata, except the fields specific to dead letters and relocated bodies.
pub(crate) struct MessageMetadata<'a> {
    pub(crate) slot: Slot,
    pub(crate) key: MessageKey,
    pub(crate) receipt: Receipt,
    /// The message's queue record; `None` if it has left the queues.
    pub(crate) message: Option<&'a QueuedMessage>,
    pub(crate) extras: Option<&'a OptionalMessageFields>,
    /// False if no message of the chunk has an extension.
    pub(crate) may_be_extended: bool,
}

impl Messages {
    /// Preserves the current state for reads with [`StateVersion::Freeze`].
    pub(crate) fn freeze(&mut self) {
        self.is_frozen = true;
        self.known.freeze();
        self.queued.freeze();
        self.dead_letters.freeze();
        self.entries.freeze();
        self.moved.freeze();
        self.extras.freeze();
        self.sharing.freeze();
        self.subjects.freeze();
        self.urgencies.freeze();
        self.causes.freeze();
        self.pending.freeze();
        self.jobs.freeze();
        self.tenancies.freeze();
        self.copies_of_entry.freeze();
    }

    /// Frees up to `budget` chunks of the frozen state. Returns whether all are freed.
    pub(crate) fn thaw(&mut self, budget: &mut usize) -> bool {
        self.is_frozen = false;
        self.known.unfreeze_incrementally(budget)
            & self.queued.unfreeze_incrementally(budget)
            & self.entries.unfreeze_incrementally(budget)
            & self.dead_letters.unfreeze_incrementally(budget)
            & self.moved.unfreeze_incrementally(budget)
            & self.extras.unfreeze_incrementally(budget)
            & self.sharing.unfreeze_incrementally(budget)
            & self.subjects.unfreeze_incrementally(budget)
            & self.urgencies.unfreeze_incrementally(budget)
            & self.causes.unfreeze_incrementally(budget)
            & self.pending.unfreeze_incrementally(budget)
            & self.jobs.unfreeze_incrementally(budget)
            & self.tenancies.unfreeze_incrementally(budget)
            & self.copies_of_entry.unfreeze_incrementally(budget)
    }

    /// The record of a queued message in the state version `at`; `None` if it is not in a queue.
    pub(crate) fn queued_at(&self, at: StateVersion, slot: Slot) -> Option<&QueuedMessage> {
        self.queued.get_at_version(at, slot).filter(|message| message.state() != MessageState::Gone)
    }

    /// The log position at which a message was sent.
    pub(crate) fn position_at(&self, at: StateVersion, slot: Slot) -> Position {
        let known = self.known.get_at_version(at, slot).expect("the number was in use");
        self.entry_at(at, known.entry).position(known.offset)
    }

    /// The position of a queued message's body, if it was relocated.
    pub(crate) fn relocated_position_at(&self, at: StateVersion, slot: Slot) -> Option<Position> {
        self.queued.get_at_version(at, slot).filter(|message| message.is_body_relocated())?;
        let moved = self.moved.get_at_version(at, slot).expect("a moved body has a position");
        Some(self.entry_at(at, moved.entry).position(moved.offset))
    }

    /// The messages in these slots, stopping at the end of the first slot's chunk. Chunks are looked up once, and
    /// entries once for all their neighbouring messages.
    #[inline]
    pub(crate) fn metadata_in_chunk(
        &self,
        at: StateVersion,
        numbers: Range<Slot>,
    ) -> impl Iterator<Item = MessageMetadata<'_>> {
        let (chunk, first) = (chunk_of(numbers.start), numbers.start as usize % CHUNK_LEN);
        let known = self.known.chunk_at(at, chunk).expect("the number was in use");
        let (queued, extras) = (
            self.queued.chunk_at(at, chunk),
            self.extras.has_chunk_at(at, chunk).then_some(&self.extras),
        );
        let may_be_extended = self.sharing.has_chunk_at(at, chunk)
            || self.urgencies.has_chunk_at(at, chunk)
            || self.causes.has_chunk_at(at, chunk)
            || self.pending.has_chunk_at(at, chunk)
            || self.jobs.has_chunk_at(at, chunk)
            || self.tenancies.has_chunk_at(at, chunk);
        let mut entry_number = known[first].entry;
        let mut entry = self.entry_at(at, entry_number);
        numbers.zip(first..CHUNK_LEN).map(
            #[inline(always)]
            move |(slot, place)| {
                let known = &known[place];
                if known.entry != entry_number {
                    (entry_number, entry) = (known.entry, self.entry_at(at, known.entry));
                }
                MessageMetadata {
                    slot,
                    key: known.key,
                    receipt: self.receipt_of(known, entry),
                    message: queued
                        .map(|queued| &queued[place])
                        .filter(|message| message.state() != MessageState::Gone),
                    extras: extras
                        .and_then(|extras| extras.get_at_version(at, slot))
                        .filter(|it| **it != OptionalMessageFields::default()),
                    may_be_extended,
                }
            },
        )
    }

    fn entry_at(&self, at: StateVersion, entry: u32) -> &LogEntryInfo {
        self.entries.get_at_version(at, entry).expect("the entry was in use")
    }
}
