//! The metadata of each message, stored as parallel arrays (columns). Message bodies are not stored here.
//!
//! Owns the slot numbers of messages and their metadata. A number is in use while its message is queued or its id is
//! remembered, and is then reused. An entry's index and stamp are stored once for all its messages, a term once for all
//! its entries. Also tracks which entries have live bodies, and the positions of bodies relocated out of sparse
//! entries.
//! Next: `entries` for entry metadata, `state::queue` links messages into queues, `state::dedup` finds them by id,
//! `slab` has the columns.
//!
//! ```text
//!          known: key, place  queued   table of ids    entry, shared by a batch's messages,
//!              24 bytes      20 bytes    6 to 12           or by single-message entries: 24 bytes
//!  queued  |<---------------- 50 to 56 ---------------->|
//!  gone    |<------------->|     +      |<------------->|  30 to 36
//! ```
//!
//! A relocated body costs 8 more bytes, allocated for its whole chunk of 1,024 messages.

mod copies;
mod frozen;
mod jobs;
mod tenants;

pub(crate) use frozen::MessageMetadata;

use super::entries::LogEntryInfo;
use super::extension::{Sharing, Urgency};
use super::garbage::Garbage;
use super::job::Job;
use super::key::MessageKey;
use super::message::{
    DeadLetter, MessageState, NO_SLOT, OptionalMessageFields, QueueId, QueuedMessage, Slot,
};
use super::slab::sparse::SparseColumn;
use super::slab::{Column, SlotAllocator, StateVersion, chunk_of};
use super::tenancy::Tenancy;
use crate::protocol::dropped::DropCause;
use crate::protocol::failure::FailureCause;
use crate::protocol::message::Receipt;
use crate::store::extension::Pending;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position, Term, term_in_runs};
use engine::limits::bounds::SPARSE_LEN_MAX;
use engine::limits::work::WorkMeter;
use engine::state_machine::{BodyChanges, CommandContext};

/// A message's key and log position, kept for as long as its id is known.
#[derive(Clone, Default, Debug)]
struct KeyAndPosition {
    /// The message's id, XORed with the mask of its queue; see `key`.
    key: MessageKey,
    /// The index in `entries` of the record for the message's log entry, or run of entries.
    entry: u32,
    /// The message's offset in its log entry; in a run of entries, the result of [`Entry::packed_delta`].
    offset: u32,
}

/// The position of a relocated body.
#[derive(Clone, Default, Debug)]
struct RelocatedBody {
    /// The index in `entries` of the log entry that now holds the body.
    entry: u32,
    offset: u32,
}

const _: () = assert!(size_of::<KeyAndPosition>() == 24 && size_of::<RelocatedBody>() == 8);

/// Where the entry metadata of the latest message is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LatestEntryLocation {
    /// In the record at this index of `entries`.
    Entry(u32),
    /// In a record shared by single-message entries: the message in this slot is so far the only one in its log entry.
    Alone(Slot),
}

/// The metadata of all messages that are queued, or whose ids are still within the dedup window.
#[derive(Default, Debug)]
pub(crate) struct Messages {
    numbers: SlotAllocator,
    known: Column<KeyAndPosition>,
    /// The records of queued messages. Only the latest chunk and chunks with queued messages are allocated.
    queued: Column<QueuedMessage>,
    /// The metadata of dead letters. It can still be read just after the message was marked as removed.
    dead_letters: SparseColumn<DeadLetter>,
    /// The number of queued messages in each chunk.
    queued_counts: Vec<u16>,
    /// The chunk of the latest message. Kept even when empty: otherwise a mostly empty queue would allocate and free
    /// memory for each message.
    chunk_latest: usize,
    entry_numbers: SlotAllocator,
    entries: Column<LogEntryInfo>,
    /// The positions of relocated bodies.
    moved: Column<RelocatedBody>,
    pub(crate) extras: SparseColumn<OptionalMessageFields>,
    sharing: SparseColumn<Sharing>,
    subjects: Column<Option<Arc<str>>>,
    urgencies: SparseColumn<Urgency>,
    causes: SparseColumn<Option<FailureCause>>,
    pending: SparseColumn<Option<Arc<Pending>>>,
    jobs: SparseColumn<Option<Arc<Job>>>,
    tenancies: SparseColumn<Option<Tenancy>>,
    job_index: BTreeMap<(u64, Position), Slot>,
    /// The watch keys of jobs that have finished, gone or been cancelled since they were last taken.
    pub(crate) job_wake_ups: Vec<u64>,
    /// For each record in `entries`: how many copies of its publications were ever made.
    copies_of_entry: Column<u32>,
    /// That count for the latest entry, if its record was freed. The entry may still publish more, under a new record.
    copies_of_freed_entry: (LogIndex, u32),
    /// The messages whose last lease has ended but can still be settled, by log position.
    pub(crate) lapsed: BTreeMap<Position, Slot>,
    /// The log entry that holds the latest message or relocated body; `None` once its record is freed.
    latest: Option<(LogIndex, LatestEntryLocation)>,
    /// The shared record of consecutive one-message entries, which the next such entry may join.
    run_latest: Option<u32>,
    /// For each Raft term with messages, the first log entry that has any. Costs 16 bytes per term, and is cleared only
    /// when no message or id is left.
    terms: Vec<(LogIndex, Term)>,
    is_frozen: bool,
    /// Changes to the set of live entries that have not been collected yet.
    changes: BodyChanges,
    /// The entry that last became live. Outlives the entry's record, which is freed with its last transient id.
    live_latest: LogIndex,
    /// Measures the work done by the whole state machine. It is here because every loop over messages has access to
    /// `Messages`.
    pub(crate) work: WorkMeter,
}

impl Messages {
    pub(crate) fn new() -> Self {
        Self { queued_counts: vec![0], ..Self::default() }
    }

    /// A restore numbers its messages from 0 on, without gaps.
    pub(crate) fn set_restoring(&mut self, is_restoring: bool) {
        self.numbers.is_restoring = is_restoring;
    }

    /// Allocates a slot for the message of `len` bytes at `offset` in `context`'s entry. The caller must enqueue it
    /// next.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        context: CommandContext,
        offset: u32,
        len: u32,
        key: MessageKey,
    ) -> Slot {
        self.work.charge(1);
        let slot = self.numbers.take();
        let is_first = self.latest.is_none_or(|(latest, _)| latest != context.index);
        let joined = if is_first { self.add_to_entry_run(context, offset) } else { None };
        let (entry, offset) = joined.unwrap_or_else(|| {
            let entry = self.entry_record_index(context);
            assert!(self.add_entry_reference(entry, len), "an entry is far shorter than 2 GiB");
            (entry, offset)
        });
        if joined.is_some() {
            self.latest = Some((context.index, LatestEntryLocation::Alone(slot)));
        }
        self.known.put(slot, KeyAndPosition { key, entry, offset });
        slot
    }

    /// Marks a newly inserted message as queued.
    #[inline(always)]
    pub(crate) fn mark_queued(&mut self, slot: Slot, message: QueuedMessage) {
        self.queued.put(slot, message);
        self.increment_queued_count(chunk_of(slot));
    }

    #[inline]
    fn increment_queued_count(&mut self, chunk: usize) {
        if chunk != self.chunk_latest {
            self.switch_latest_chunk(chunk);
        }
        self.queued_counts[chunk] += 1;
    }

    fn switch_latest_chunk(&mut self, chunk: usize) {
        if chunk >= self.queued_counts.len() {
            self.queued_counts.resize(chunk + 1, 0);
        }
        let before = core::mem::replace(&mut self.chunk_latest, chunk);
        if usize::from(self.queued_counts[before]) < SPARSE_LEN_MAX.get() {
            self.shrink_chunk(before, NO_SLOT);
        }
    }

    /// Frees what a chunk with few queued messages does not need. `leaving` is gone, but not unlinked yet.
    #[cold]
    fn shrink_chunk(&mut self, chunk: usize, leaving: Slot) {
        if self.queued_counts[chunk] == 0 {
            self.queued.release(chunk);
            self.moved.release(chunk);
        }
        let is_used = |slot| {
            slot == leaving
                || self.queued.find(slot).is_some_and(|it| it.state() != MessageState::Gone)
        };
        self.dead_letters.shrink(chunk, &is_used);
        self.extras.shrink(chunk, &is_used);
        self.sharing.shrink(chunk, &is_used);
        self.urgencies.shrink(chunk, &is_used);
        self.causes.shrink(chunk, &is_used);
        self.pending.shrink(chunk, &is_used);
        self.jobs.shrink(chunk, &is_used);
        self.tenancies.shrink(chunk, &is_used);
    }

    /// Reassigns a message to `queue` as a dead letter. The caller links it there.
    pub(crate) fn become_dead_letter(&mut self, slot: Slot, queue: QueueId, letter: DeadLetter) {
        self.work.charge(1);
        self.dead_letters.put(slot, letter);
        self[slot].become_dead_letter(queue);
    }

    /// The dead-letter metadata of a message, now or when the snapshot began.
    pub(crate) fn dead_letter_at(&self, at: StateVersion, slot: Slot) -> Option<DeadLetter> {
        self.queued_at(at, slot).filter(|message| message.is_dead_letter())?;
        self.dead_letters.get_at_version(at, slot).copied()
    }

    /// The dedup key of a message.
    #[inline]
    pub(crate) fn key(&self, slot: Slot) -> MessageKey {
        self.known[slot].key
    }

    /// Like [`key`](Self::key), but returns `None` for a free slot, and for a copy, whose id is never a duplicate.
    #[inline(always)]
    pub(crate) fn find_key(&self, slot: Slot) -> Option<MessageKey> {
        (self.numbers.is_used(slot) && self.copy_of(slot).is_none()).then(|| self.key(slot))
    }

    /// The queue that a dead letter was sent to; `None` if it was sent before message ids were scoped per queue.
    pub(crate) fn dead_letter_original_queue(&self, slot: Slot) -> Option<QueueId> {
        self.dead_letters[slot].sent_to()
    }

    /// Whether a message waits for the date or delay that its producer has set. `message` is its record, or a copy of
    /// that from before its removal.
    #[inline]
    pub(crate) fn is_scheduled(&self, slot: Slot, message: &QueuedMessage) -> bool {
        message.state() == MessageState::Delayed
            && message.is_never_delivered()
            && !(message.is_dead_letter() && self.dead_letters[slot].is_undated_copy)
    }

    /// Why a dead letter was last dropped, if it ever was.
    pub(crate) fn drop_cause(&self, slot: Slot) -> Option<DropCause> {
        self.dead_letters[slot].dropped
    }

    /// The queue from which a message was last dead-lettered, if that was recorded.
    pub(crate) fn dead_letter_source(&self, slot: Slot) -> Option<QueueId> {
        self.dead_letters[slot].source()
    }

    pub(crate) fn state(&self, slot: Slot) -> MessageState {
        self.queued.find(slot).map_or(MessageState::Gone, QueuedMessage::state)
    }

    /// Adds the first message of `context`'s entry to the latest run of single-message entries, or to a new run. `None`
    /// if it does not fit the packed encoding.
    fn add_to_entry_run(&mut self, context: CommandContext, offset: u32) -> Option<(u32, u32)> {
        self.note_term(context);
        let latest =
            self.run_latest.map(|run| (run, self.entries[run].packed_delta(context, offset)));
        let (run, step) = match latest {
            Some((run, Some(step))) => (run, step),
            Some((_, None)) | None => {
                let run = LogEntryInfo::start_run(context, offset);
                let step = run.packed_delta(context, offset)?;
                let run = self.put_entry(run);
                self.run_latest = Some(run);
                (run, step)
            }
        };
        self.entries[run].known += 1;
        self.mark_entry_live(context.index, true);
        Some((run, step))
    }

    /// Gives a message's log entry its own record instead of the one shared by consecutive single-message entries,
    /// because the entry gets a second message or body.
    fn split_from_entry_run(&mut self, slot: Slot) -> u32 {
        let KeyAndPosition { entry: run, offset: step, .. } = self.known[slot];
        let (position, stamp) = (self.entries[run].position(step), self.entries[run].stamp(step));
        let here =
            self.queued_at(StateVersion::Now, slot).filter(|message| !message.is_body_relocated());
        let len = here.map_or(0, |message| message.len);
        let mut entry = LogEntryInfo::new(position.index, stamp);
        assert!(entry.try_add_body(len), "one body fits an empty entry");
        let entry = self.put_entry(entry);
        let known = &mut self.known[slot];
        (known.entry, known.offset) = (entry, position.offset);
        self.release_entry(run);
        entry
    }

    /// The index in `entries` of the record for `context`'s log entry. The record is created when the entry gets its
    /// second message or a relocated body.
    #[inline]
    fn entry_record_index(&mut self, context: CommandContext) -> u32 {
        let entry = match self.latest {
            Some((index, LatestEntryLocation::Entry(entry))) if index == context.index => {
                return entry;
            }
            Some((index, LatestEntryLocation::Alone(slot))) if index == context.index => {
                self.split_from_entry_run(slot)
            }
            Some(_) | None => {
                self.note_term(context);
                self.put_entry(LogEntryInfo::new(context.index, context.log_time))
            }
        };
        self.latest = Some((context.index, LatestEntryLocation::Entry(entry)));
        entry
    }

    fn note_term(&mut self, CommandContext { term, index, .. }: CommandContext) {
        if self.entry_numbers.used_slot_count() == 0 && !self.is_frozen {
            self.terms.clear();
        }
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            self.terms.push((index, term));
        }
    }

    fn put_entry(&mut self, entry: LogEntryInfo) -> u32 {
        let slot = self.entry_numbers.take();
        self.entries.put(slot, entry);
        slot
    }

    /// Adds a reference and a live body of `len` bytes. Returns false if the total would exceed the maximum entry size.
    #[inline]
    fn add_entry_reference(&mut self, entry_number: u32, len: u32) -> bool {
        let entry = &mut self.entries[entry_number];
        let is_first = entry.live_bytes() == 0;
        let is_possible = entry.try_add_body(len);
        if is_first && is_possible {
            let (index, is_new) = (entry.index, entry.known == 1);
            self.mark_entry_live(index, is_new);
        }
        is_possible
    }

    /// Records that a log entry now has live bodies. If its earlier messages were taken between two of its sends, the
    /// entry is already in the `ended` list; it is then removed from that list instead, because the `begun` and `ended`
    /// lists have no relative order. The search is cheap: it scans only the entries that ended since.
    fn mark_entry_live(&mut self, index: LogIndex, is_new_record: bool) {
        let is_new = core::mem::replace(&mut self.live_latest, index) != index && is_new_record;
        let ended = &mut self.changes.ended;
        let at = if is_new { None } else { ended.iter().rposition(|ended| *ended == index) };
        engine::probes::Probe("an entry's record is freed between two of its sends")
            .hit_if(is_new_record && at.is_some());
        match at {
            Some(at) => drop(ended.swap_remove(at)),
            None => self.changes.begun.push(index),
        }
    }

    /// Marks a message as gone. Returns its position, and a copy of its record for unlinking, because the record's
    /// chunk may be freed here.
    // Inlined for speed; see `State::remove_hidden`.
    #[inline(always)]
    pub(crate) fn mark_removed(&mut self, slot: Slot) -> (QueuedMessage, Position) {
        self.work.charge(1);
        if self.extras.find(slot).is_some() {
            self.clear_extras(slot);
        }
        self.set_urgency(slot, Urgency::default());
        self.set_pending(slot, None);
        if self.job(slot).is_some() {
            self.set_job(slot, None);
        }
        if self.tenancy(slot).is_some() {
            self.tenancies.put(slot, None);
        }
        let message = &mut self.queued[slot];
        let before = message.clone();
        message.set_state(MessageState::Gone);
        if before.is_dead_letter() {
            self.set_failure_cause(slot, None);
        }
        let KeyAndPosition { entry, offset, .. } = self.known[slot];
        let position = if before.is_body_relocated() {
            self.release_relocated_body(slot, before.len);
            self.entries[entry].position(offset)
        } else if before.is_dead_letter() && self.copy_of(slot).is_some() {
            self.entries[entry].position(offset)
        } else {
            self.release_body(entry, offset, before.len)
        };
        let chunk = chunk_of(slot);
        self.queued_counts[chunk] -= 1;
        if [0, SPARSE_LEN_MAX.get() - 1].contains(&self.queued_counts[chunk].into())
            && chunk != self.chunk_latest
        {
            self.shrink_chunk(chunk, slot);
        }
        (before, position)
    }

    /// Subtracts a body of `len` bytes from its entry's live bytes, and returns the body's position.
    #[inline]
    fn release_body(&mut self, entry_number: u32, offset: u32, len: u32) -> Position {
        let entry = &mut self.entries[entry_number];
        let position = entry.position(offset);
        if entry.release_body(len) {
            self.changes.ended.push(position.index);
        }
        position
    }

    /// Releases a relocated body and its reference to the entry that holds it.
    fn release_relocated_body(&mut self, slot: Slot, len: u32) {
        let RelocatedBody { entry, offset } = self.moved[slot];
        self.release_body(entry, offset, len);
        self.release_entry(entry);
    }

    /// Records that the body of a queued message has moved to `context`'s entry.
    pub(crate) fn relocate(&mut self, slot: Slot, context: CommandContext) {
        let entry = self.entry_record_index(context);
        let is_possible = self.relocate_to(slot, entry, context.offset);
        assert!(is_possible, "an entry is far shorter than 2 GiB");
    }

    /// Restores the position of a relocated body. `entry` caches the number of the target entry. Returns false if the
    /// bodies exceed the maximum entry size.
    pub(crate) fn restore_body(
        &mut self,
        slot: Slot,
        position: Position,
        entry: &mut Option<u32>,
    ) -> bool {
        // This entry's timestamp and term are never read. The term is not added to `terms`, because entries are
        // restored in any order here.
        let entry = *entry
            .get_or_insert_with(|| self.put_entry(LogEntryInfo::new(position.index, Hlc::ZERO)));
        self.relocate_to(slot, entry, position.offset)
    }

    fn relocate_to(&mut self, slot: Slot, entry_number: u32, offset: u32) -> bool {
        let QueuedMessage { len, .. } = self.queued[slot];
        if !self.add_entry_reference(entry_number, len) {
            return false;
        }
        if self.queued[slot].is_body_relocated() {
            self.release_relocated_body(slot, len);
        } else {
            let KeyAndPosition { entry, offset, .. } = self.known[slot];
            self.release_body(entry, offset, len);
        }
        self.moved.put(slot, RelocatedBody { entry: entry_number, offset });
        self[slot].mark_body_relocated();
        true
    }

    /// See [`StateMachine::take_body_changes`](engine::state_machine::StateMachine::take_body_changes).
    pub(crate) fn take_body_changes(&mut self, changes: &mut BodyChanges) {
        changes.begun.append(&mut self.changes.begun);
        changes.ended.append(&mut self.changes.ended);
    }

    /// The log entries that hold the bodies of queued messages, in any order.
    pub(crate) fn live_entries(&self) -> impl Iterator<Item = LogIndex> {
        (0..).map_while(|at| self.live_bytes_by_entry(at)).flatten().map(|(index, _)| index)
    }

    /// The live entries of chunk `at`, each with the bytes of its live bodies. `None` past the last chunk.
    pub(crate) fn live_bytes_by_entry(
        &self,
        at: usize,
    ) -> Option<impl Iterator<Item = (LogIndex, u32)>> {
        let (entries, queued) = (self.entries.chunk(at), self.queued.chunk(at));
        if entries.is_none() && queued.is_none() {
            return None;
        }
        let shared = entries.into_iter().flatten().filter(|entry| !entry.is_entry_run());
        let shared = shared.map(|entry| (entry.index, entry.live_bytes()));
        let known = self.known.chunk(at).into_iter().flatten();
        let here = |message: &QueuedMessage| {
            message.state() != MessageState::Gone && !message.is_body_relocated()
        };
        let here =
            queued.into_iter().flatten().zip(known).filter(move |(message, _)| here(message));
        let alone = here.filter_map(|(message, known)| {
            let entry = &self.entries[known.entry];
            entry.is_entry_run().then(|| (entry.position(known.offset).index, message.len))
        });
        Some(shared.filter(|(_, live_bytes)| *live_bytes > 0).chain(alone))
    }

    /// Frees the slot of a message that has left the queues.
    pub(crate) fn remove(&mut self, slot: Slot) {
        self.release_entry(self.known[slot].entry);
        self.latest.take_if(|(_, latest)| *latest == LatestEntryLocation::Alone(slot));
        let chunk = chunk_of(slot);
        if self.numbers.free(slot) && chunk != self.chunk_latest {
            self.known.release(chunk);
            self.dead_letters.release(chunk);
            self.sharing.release(chunk);
            self.subjects.release(chunk);
        }
    }

    /// Drops a reference to an entry, and frees the entry if it was the last.
    fn release_entry(&mut self, entry_number: u32) {
        let entry = &mut self.entries[entry_number];
        entry.known -= 1;
        if entry.known == 0 {
            assert!(entry.is_entry_run() || entry.live_bytes() == 0, "a live entry is referenced");
            let latest = self.latest.take_if(|it| it.1 == LatestEntryLocation::Entry(entry_number));
            self.run_latest.take_if(|run| *run == entry_number);
            if let Some(count @ 1..) = self.copies_of_entry.find(entry_number).copied() {
                if let Some((index, _)) = latest {
                    self.copies_of_freed_entry = (index, count);
                }
                self.copies_of_entry.put(entry_number, 0);
            }
            if self.entry_numbers.free(entry_number) {
                self.entries.release(chunk_of(entry_number));
                self.copies_of_entry.release(chunk_of(entry_number));
            }
        }
    }

    pub(crate) fn receipt(&self, slot: Slot) -> Receipt {
        let known = &self.known[slot];
        self.receipt_of(known, &self.entries[known.entry])
    }

    #[inline(always)]
    fn receipt_of(&self, known: &KeyAndPosition, entry: &LogEntryInfo) -> Receipt {
        let position = entry.position(known.offset);
        Receipt { position, term: self.term_of(position.index), stamp: entry.stamp(known.offset) }
    }

    #[inline]
    fn term_of(&self, index: LogIndex) -> Term {
        // Fast path: the entry usually belongs to the latest term.
        if let Some((first, term)) = self.terms.last()
            && *first <= index
        {
            return *term;
        }
        term_in_runs(&self.terms, index)
    }

    /// The log position at which a message was sent.
    pub(crate) fn position(&self, slot: Slot) -> Position {
        let KeyAndPosition { entry, offset, .. } = self.known[slot];
        self.entries[entry].position(offset)
    }

    /// The position of a queued message's body, if that is not the message's own: it was relocated, or is shared.
    #[inline]
    pub(crate) fn moved_to(&self, slot: Slot) -> Option<Position> {
        let message = &self.queued[slot];
        if message.is_body_relocated() {
            let RelocatedBody { entry, offset } = self.moved[slot];
            return Some(self.entries[entry].position(offset));
        }
        message.is_dead_letter().then(|| self.shared_body_position(slot))?
    }

    /// The log time of a message's send.
    pub(crate) fn stamp(&self, slot: Slot) -> Hlc {
        let KeyAndPosition { entry, offset, .. } = self.known[slot];
        self.entries[entry].stamp(offset)
    }

    /// A message's sort key in its queue; later arrivals have greater keys. Equals its log position, unless it is a
    /// dead letter.
    pub(crate) fn queue_position(&self, slot: Slot) -> Position {
        self.queue_position_of(slot, &self[slot])
    }

    /// Like [`queue_position`](Self::queue_position), for a message that may be gone; `message` is a copy of its record
    /// from before the removal.
    pub(crate) fn queue_position_of(&self, slot: Slot, message: &QueuedMessage) -> Position {
        match message.is_dead_letter() {
            true => self.dead_letters[slot].queue_position(),
            false => self.position(slot),
        }
    }

    /// When a message entered its current queue; never decreases along the queue.
    pub(crate) fn enqueued_at(&self, slot: Slot) -> Hlc {
        match self[slot].is_dead_letter() {
            true => self.dead_letters[slot].stamp,
            false => self.stamp(slot),
        }
    }

    /// The number of times a message was delivered, from its current and all previous queues.
    pub(crate) fn deliveries(&self, slot: Slot) -> u32 {
        self.deliveries_in_previous_queues(slot).saturating_add(self[slot].attempts())
    }

    /// The number of times a message was delivered from its previous queues.
    pub(crate) fn deliveries_in_previous_queues(&self, slot: Slot) -> u32 {
        if self[slot].is_dead_letter() { self.dead_letters[slot].deliveries } else { 0 }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.known.discard::<24>(garbage);
        self.queued.discard::<20>(garbage);
        self.dead_letters.discard::<40>(garbage);
        self.entries.discard::<24>(garbage);
        self.moved.discard::<8>(garbage);
        self.extras.discard::<56>(garbage);
        self.sharing.discard::<16>(garbage);
        self.subjects.discard::<16>(garbage);
        self.urgencies.discard::<24>(garbage);
        self.causes.discard::<24>(garbage);
        self.pending.discard::<8>(garbage);
        self.jobs.discard::<8>(garbage);
        self.tenancies.discard::<40>(garbage);
        garbage.add(self.job_index);
        self.copies_of_entry.discard::<4>(garbage);
        garbage.add(self.lapsed);
    }

    /// The number of slots, used or free.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> u32 {
        self.numbers.capacity()
    }

    /// The number of allocated chunks of `queued`.
    #[cfg(test)]
    pub(crate) fn allocated_chunk_count(&self) -> usize {
        (0..).map_while(|at| self.queued.chunk(at)).map(Iterator::count).sum::<usize>()
            / super::slab::CHUNK_LEN
    }

    /// The number of messages that are queued, or whose ids are still within the dedup window.
    pub(crate) fn used_slot_count(&self) -> u64 {
        u64::from(self.numbers.used_slot_count())
    }
}

impl Index<Slot> for Messages {
    type Output = QueuedMessage;
    #[inline]
    fn index(&self, slot: Slot) -> &QueuedMessage {
        &self.queued[slot]
    }
}

impl IndexMut<Slot> for Messages {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut QueuedMessage {
        &mut self.queued[slot]
    }
}
