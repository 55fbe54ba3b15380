//! The metadata of each message, in a few columns; never its bytes.
//!
//! Owns the slot numbers of messages and their metadata. A number is in use while its message is queued or its id is
//! remembered, and is then reused. An entry's index and stamp are stored once for all its messages, a term once for all
//! its entries. Also tracks which entries have live bodies, and the positions of bodies relocated out of sparse
//! entries.
//! Next: `entries` for entry metadata, `line` links messages into queues, `dedup` finds them by id, `slab` has the
//! columns.
//!
//! ```text
//!          known: key, place   wait    table of ids    entry, shared by a batch's messages,
//!              24 bytes      20 bytes    6 to 12           or by a run of lone ones: 24 bytes
//!  waits   |<---------------- 50 to 56 ---------------->|
//!  gone    |<------------->|     +      |<------------->|  30 to 36
//! ```
//!
//! A relocated body costs 8 more bytes, allocated for its whole chunk of 1,024 messages.

use super::entries::Entry;
use super::extras::Extras;
use super::garbage::Garbage;
use super::keys::Key;
use super::protocol::reply::Receipt;
use super::slab::{CHUNK_LEN, Column, NONE, Numbers, chunk_of};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position, Term, term_in_runs};
use crate::state_machine::{BodyChanges, CommandContext};
use crate::work::Meter;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut, Range};

pub(super) use super::slab::At;

/// The number of a message; [`NO_SLOT`] is none.
pub(super) type SlotNo = u32;
/// No message.
pub(super) const NO_SLOT: SlotNo = NONE;
/// Sentinel for "no queue".
pub(super) const NO_LINE: u32 = u32::MAX;

/// Where a message is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// No longer in a queue; only its id is remembered.
    Gone,
    /// The next receive may get it.
    Available,
    /// A receiver has it.
    Leased,
    /// Postponed by its send or a nack, or in a waiting room.
    Delayed,
}

impl State {
    /// The two-bit encoding; part of the snapshot format.
    pub(super) fn bits(self) -> u32 {
        match self {
            Self::Gone => 0,
            Self::Available => 1,
            Self::Leased => 2,
            Self::Delayed => 3,
        }
    }

    /// From the lowest two bits.
    pub(super) fn from_bits(bits: u32) -> Self {
        match bits & STATE_MASK {
            0 => Self::Gone,
            1 => Self::Available,
            2 => Self::Leased,
            _ => Self::Delayed,
        }
    }
}

/// A message's key and log position, kept for as long as its id is known.
#[derive(Clone, Default, Debug)]
struct Known {
    /// Its id, under the mask of its queue; see `keys`.
    key: Key,
    /// The number of its entry or run.
    entry: u32,
    /// Its offset; in a run, the result of [`Entry::step_to`].
    offset: u32,
}

/// A message in a queue.
#[derive(Clone, Default, Debug)]
pub(super) struct Wait {
    /// Bytes of the encoded message.
    pub(super) len: u32,
    pub(super) queue: u32,
    /// Neighbours in the queue, whatever their states.
    pub(super) previous: SlotNo,
    /// See `previous`.
    pub(super) next: SlotNo,
    /// Deliveries times 64, then the flags: moved, dead letter, milestone, remembered, and two bits of state.
    /// Zero is the state of a message that is gone.
    packed: u32,
}

/// The position of a relocated body.
#[derive(Clone, Default, Debug)]
struct Moved {
    /// Number of its entry.
    entry: u32,
    offset: u32,
}

/// The extra metadata of a dead letter: how it reached its current queue.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Letter {
    /// Its place in the queue; see `dead_letters`.
    place_index: LogIndex,
    place_offset: u32,
    /// Deliveries by its previous queues.
    pub(super) deliveries: u32,
    /// The queue that it was sent to, or [`NO_LINE`] if its key is plain.
    sent_to: u32,
    /// The queue in which it last failed, or [`NO_LINE`]; noted since level 8.
    source: u32,
    /// Log time of the move.
    pub(super) stamp: Hlc,
}

impl Letter {
    pub(super) fn new(place: Position, deliveries: u32, stamp: Hlc, sent_to: Option<u32>) -> Self {
        let Position { index: place_index, offset: place_offset } = place;
        let sent_to = sent_to.unwrap_or(NO_LINE);
        Self { place_index, place_offset, deliveries, sent_to, source: NO_LINE, stamp }
    }

    pub(super) fn failed_in(self, source: Option<u32>) -> Self {
        Self { source: source.unwrap_or(NO_LINE), ..self }
    }

    pub(super) fn source(&self) -> Option<u32> {
        (self.source != NO_LINE).then_some(self.source)
    }

    pub(super) fn sent_to(&self) -> Option<u32> {
        (self.sent_to != NO_LINE).then_some(self.sent_to)
    }

    pub(super) fn place(&self) -> Position {
        Position { index: self.place_index, offset: self.place_offset }
    }
}

const _: () = assert!(size_of::<Known>() == 24 && size_of::<Wait>() == 20);
const _: () = assert!(size_of::<Letter>() == 32 && size_of::<Moved>() == 8);

const ATTEMPTS_SHIFT: u32 = 6;
/// The count of attempts saturates here.
pub(super) const ATTEMPTS_MAX: u32 = u32::MAX >> ATTEMPTS_SHIFT;
const MOVED: u32 = 0b10_0000;
const LETTER: u32 = 0b1_0000;
const MILESTONE: u32 = 0b1000;
const REMEMBERED: u32 = 0b100;
const STATE_MASK: u32 = 0b11;

impl Wait {
    /// The record of a message that was just sent: available, remembered and fresh.
    pub(super) fn sent(queue: u32, len: u32, previous: SlotNo) -> Self {
        let packed = REMEMBERED | State::Available.bits();
        Self { len, queue, previous, next: NO_SLOT, packed }
    }

    pub(super) fn state(&self) -> State {
        State::from_bits(self.packed)
    }

    pub(super) fn set_state(&mut self, state: State) {
        self.packed = self.packed & !STATE_MASK | state.bits();
    }

    /// Whether the id is within the dedup window.
    pub(super) fn is_remembered(&self) -> bool {
        self.packed & REMEMBERED != 0
    }

    pub(super) fn set_remembered(&mut self, remembered: bool) {
        self.packed = self.packed & !REMEMBERED | if remembered { REMEMBERED } else { 0 };
    }

    /// Whether a browse may start here; see `line`.
    pub(super) fn is_milestone(&self) -> bool {
        self.packed & MILESTONE != 0
    }

    pub(super) fn set_milestone(&mut self, milestone: bool) {
        self.packed = self.packed & !MILESTONE | if milestone { MILESTONE } else { 0 };
    }

    /// Whether the message came as a dead letter.
    pub(super) fn is_letter(&self) -> bool {
        self.packed & LETTER != 0
    }

    /// Whether the body was relocated to another entry.
    #[inline]
    pub(super) fn is_moved(&self) -> bool {
        self.packed & MOVED != 0
    }

    /// Deliveries by the current queue; saturates at 2^26 - 1.
    pub(super) fn attempts(&self) -> u32 {
        self.packed >> ATTEMPTS_SHIFT
    }

    pub(super) fn count_attempt(&mut self) {
        if self.attempts() < ATTEMPTS_MAX {
            self.packed += 1 << ATTEMPTS_SHIFT;
        }
    }

    /// Sets the count when restoring a snapshot, or undoing a delivery.
    pub(super) fn set_attempts(&mut self, attempts: u32) {
        assert!(attempts <= ATTEMPTS_MAX);
        self.packed = self.packed & !(u32::MAX << ATTEMPTS_SHIFT) | attempts << ATTEMPTS_SHIFT;
    }

    /// Whether this queue has never delivered the message.
    pub(super) fn is_fresh(&self) -> bool {
        self.attempts() == 0
    }
}

/// What the latest message refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Latest {
    /// The entry with this number.
    Entry(u32),
    /// A run: the message in this slot is so far the only one in its entry.
    Alone(SlotNo),
}

/// All messages that are in a queue or remembered.
#[derive(Default, Debug)]
pub(super) struct Messages {
    numbers: Numbers,
    known: Column<Known>,
    /// Only the latest chunk and chunks with queued messages are allocated.
    waits: Column<Wait>,
    /// A chunk is allocated for its first dead letter, and freed with the chunk of `known`.
    letters: Column<Letter>,
    /// The number of queued messages in each chunk.
    waiting: Vec<u16>,
    /// The chunk of the latest message. Kept even when empty: otherwise a mostly empty queue would allocate and free
    /// memory for each message.
    chunk_latest: usize,
    entry_numbers: Numbers,
    entries: Column<Entry>,
    /// The positions of relocated bodies.
    moved: Column<Moved>,
    pub(super) extras: Column<Extras>,
    /// The messages that may be settled late.
    pub(super) lapsed: BTreeMap<Position, SlotNo>,
    /// The entry that brought the latest message or body, while it is in use.
    latest: Option<(LogIndex, Latest)>,
    /// The run that the next lone message may join.
    run_latest: Option<u32>,
    /// The first entry of each term that brought messages; 16 bytes for each such term, until no message
    /// and no id is left.
    terms: Vec<(LogIndex, Term)>,
    is_frozen: bool,
    /// Changes to the set of live entries that have not been collected yet.
    changes: BodyChanges,
    /// Counts the work of the whole machine. It is here because every loop over messages has them at hand.
    pub(super) work: Meter,
}

impl Messages {
    pub(super) fn new() -> Self {
        Self { waiting: vec![0], ..Self::default() }
    }

    /// Allocates a slot for the message of `len` bytes at `offset` in `context`'s entry. The caller must enqueue it
    /// next.
    #[inline]
    pub(super) fn insert(
        &mut self,
        context: CommandContext,
        offset: u32,
        len: u32,
        key: Key,
    ) -> SlotNo {
        self.work.charge(1);
        let number = self.numbers.take();
        let is_first = self.latest.is_none_or(|(latest, _)| latest != context.index);
        let joined = if is_first { self.join_run(context, offset) } else { None };
        let (entry, offset) = joined.unwrap_or_else(|| {
            let entry = self.entry_of(context);
            assert!(self.refer_to(entry, len), "an entry is far shorter than 2 GiB");
            (entry, offset)
        });
        if joined.is_some() {
            self.latest = Some((context.index, Latest::Alone(number)));
        }
        self.known.put(number, Known { key, entry, offset });
        number
    }

    /// Marks a newly inserted message as queued.
    #[inline]
    pub(super) fn begin_waiting(&mut self, number: SlotNo, wait: Wait) {
        self.waits.put(number, wait);
        self.count_waiting(chunk_of(number));
    }

    #[inline]
    fn count_waiting(&mut self, chunk: usize) {
        if chunk != self.chunk_latest {
            self.change_chunk(chunk);
        }
        self.waiting[chunk] += 1;
    }

    fn change_chunk(&mut self, chunk: usize) {
        if chunk >= self.waiting.len() {
            self.waiting.resize(chunk + 1, 0);
        }
        let before = core::mem::replace(&mut self.chunk_latest, chunk);
        if self.waiting[before] == 0 {
            self.release_waits(before);
        }
    }

    fn release_waits(&mut self, chunk: usize) {
        self.waits.release(chunk);
        self.moved.release(chunk);
        self.extras.release(chunk);
    }

    /// Reassigns a message to `queue` as a dead letter. The caller links it there.
    pub(super) fn become_letter(&mut self, number: SlotNo, queue: u32, letter: Letter) {
        self.work.charge(1);
        self.letters.put(number, letter);
        let wait = &mut self[number];
        wait.queue = queue;
        let stays = REMEMBERED | MOVED;
        wait.packed = wait.packed & stays | LETTER | State::Available.bits();
    }

    /// The dead-letter metadata of a message, now or when the messages were frozen.
    pub(super) fn letter_at(&self, at: At, number: SlotNo) -> Option<Letter> {
        self.wait_at(at, number).filter(|wait| wait.is_letter())?;
        self.letters.at(at, number).copied()
    }

    /// The dedup key of a message.
    #[inline]
    pub(super) fn key(&self, number: SlotNo) -> Key {
        self.known[number].key
    }

    /// Like [`key`](Self::key), for a number that may be free.
    #[inline]
    pub(super) fn find_key(&self, number: SlotNo) -> Option<Key> {
        self.numbers.is_used(number).then(|| self.key(number))
    }

    /// The queue that a dead letter was sent to; `None` if its key is plain.
    pub(super) fn letter_sent_to(&self, number: SlotNo) -> Option<u32> {
        self.letters[number].sent_to()
    }

    /// The queue in which a dead letter last failed, if that was noted.
    pub(super) fn letter_source(&self, number: SlotNo) -> Option<u32> {
        self.letters[number].source()
    }

    pub(super) fn state(&self, number: SlotNo) -> State {
        self.waits.find(number).map_or(State::Gone, Wait::state)
    }

    /// Adds the first message of `context`'s entry to the latest run or a new one, if it fits the packed form.
    fn join_run(&mut self, context: CommandContext, offset: u32) -> Option<(u32, u32)> {
        self.note_term(context);
        let latest = self.run_latest.map(|run| (run, self.entries[run].step_to(context, offset)));
        let (run, step) = match latest {
            Some((run, Some(step))) => (run, step),
            Some((_, None)) | None => {
                let run = Entry::run(context, offset);
                let step = run.step_to(context, offset)?;
                let run = self.put_entry(run);
                self.run_latest = Some(run);
                (run, step)
            }
        };
        self.entries[run].known += 1;
        self.begin(context.index, true);
        Some((run, step))
    }

    /// Takes a message's entry out of its run, because the entry gets a second message or body.
    fn leave_run(&mut self, number: SlotNo) -> u32 {
        let Known { entry: run, offset: step, .. } = self.known[number];
        let (position, stamp) = (self.entries[run].position(step), self.entries[run].stamp(step));
        let here = self.wait_at(At::Now, number).filter(|wait| !wait.is_moved());
        let len = here.map_or(0, |wait| wait.len);
        let mut entry = Entry::new(position.index, stamp);
        assert!(entry.add(len), "one body fits an empty entry");
        let entry = self.put_entry(entry);
        let known = &mut self.known[number];
        (known.entry, known.offset) = (entry, position.offset);
        self.release_entry(run);
        entry
    }

    /// The entry of `context`, made when its second message comes, or a body is moved to it.
    #[inline]
    fn entry_of(&mut self, context: CommandContext) -> u32 {
        let entry = match self.latest {
            Some((index, Latest::Entry(entry))) if index == context.index => return entry,
            Some((index, Latest::Alone(number))) if index == context.index => {
                self.leave_run(number)
            }
            Some(_) | None => {
                self.note_term(context);
                self.put_entry(Entry::new(context.index, context.log_time))
            }
        };
        self.latest = Some((context.index, Latest::Entry(entry)));
        entry
    }

    fn note_term(&mut self, CommandContext { term, index, .. }: CommandContext) {
        if self.entry_numbers.used() == 0 && !self.is_frozen {
            self.terms.clear();
        }
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            self.terms.push((index, term));
        }
    }

    fn put_entry(&mut self, entry: Entry) -> u32 {
        let number = self.entry_numbers.take();
        self.entries.put(number, entry);
        number
    }

    /// Adds a reference and a live body of `len` bytes. Returns false if that exceeds the size of any entry.
    #[inline]
    fn refer_to(&mut self, entry_number: u32, len: u32) -> bool {
        let entry = &mut self.entries[entry_number];
        let is_first = entry.live_bytes() == 0;
        let is_possible = entry.add(len);
        if is_first && is_possible {
            let (index, is_new) = (entry.index, entry.known == 1);
            self.begin(index, is_new);
        }
        is_possible
    }

    /// Records that an entry has become live. An existing entry may just have been recorded as ended, if its messages
    /// were taken between two of its sends. The two changes must then cancel, because the lists are not ordered
    /// relative to each other. The search is cheap: it passes only entries that ended since.
    fn begin(&mut self, index: LogIndex, is_new: bool) {
        let ended = &mut self.changes.ended;
        let at = if is_new { None } else { ended.iter().rposition(|ended| *ended == index) };
        match at {
            Some(at) => drop(ended.swap_remove(at)),
            None => self.changes.begun.push(index),
        }
    }

    /// Marks a message as gone. Returns its position, and a copy of its record for unlinking, because the record's
    /// chunk may be freed here.
    // For the reason given at `Queues::remove_withheld`.
    #[inline(always)]
    pub(super) fn on_gone(&mut self, number: SlotNo) -> (Wait, Position) {
        self.work.charge(1);
        if self.extras.find(number).is_some() {
            self.clear_extras(number);
        }
        let wait = &mut self.waits[number];
        let before = wait.clone();
        wait.set_state(State::Gone);
        let Known { entry, offset, .. } = self.known[number];
        let position = if before.is_moved() {
            self.leave_moved(number, before.len);
            self.entries[entry].position(offset)
        } else {
            self.release_body(entry, offset, before.len)
        };
        let chunk = chunk_of(number);
        self.waiting[chunk] -= 1;
        if self.waiting[chunk] == 0 && chunk != self.chunk_latest {
            self.release_waits(chunk);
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
    fn leave_moved(&mut self, number: SlotNo, len: u32) {
        let Moved { entry, offset } = self.moved[number];
        self.release_body(entry, offset, len);
        self.release_entry(entry);
    }

    /// Records that the body of a queued message has moved to `context`'s entry.
    pub(super) fn relocate(&mut self, number: SlotNo, context: CommandContext) {
        let entry = self.entry_of(context);
        let is_possible = self.relocate_to(number, entry, context.offset);
        assert!(is_possible, "an entry is far shorter than 2 GiB");
    }

    /// Restores the position of a relocated body. `entry` caches the number of the target entry. Returns false if the
    /// bodies exceed the size of any entry.
    pub(super) fn restore_body(
        &mut self,
        number: SlotNo,
        position: Position,
        entry: &mut Option<u32>,
    ) -> bool {
        // Stamp and term of this entry are never read. The term is not noted: entries arrive in any order here.
        let entry =
            *entry.get_or_insert_with(|| self.put_entry(Entry::new(position.index, Hlc::ZERO)));
        self.relocate_to(number, entry, position.offset)
    }

    fn relocate_to(&mut self, number: SlotNo, entry_number: u32, offset: u32) -> bool {
        let Wait { len, .. } = self.waits[number];
        if !self.refer_to(entry_number, len) {
            return false;
        }
        if self.waits[number].is_moved() {
            self.leave_moved(number, len);
        } else {
            let Known { entry, offset, .. } = self.known[number];
            self.release_body(entry, offset, len);
        }
        self.moved.put(number, Moved { entry: entry_number, offset });
        self[number].packed |= MOVED;
        true
    }

    /// See [`StateMachine::take_body_changes`](crate::state_machine::StateMachine::take_body_changes).
    pub(super) fn take_changes(&mut self, changes: &mut BodyChanges) {
        changes.begun.append(&mut self.changes.begun);
        changes.ended.append(&mut self.changes.ended);
    }

    /// The entries of messages that are in a queue, in any order.
    pub(super) fn live_entries(&self) -> impl Iterator<Item = LogIndex> {
        (0..).map_while(|at| self.weigh(at)).flatten().map(|(index, _)| index)
    }

    /// The live entries of chunk `at`, each with the bytes of its live bodies. `None` past the last chunk.
    pub(super) fn weigh(&self, at: usize) -> Option<impl Iterator<Item = (LogIndex, u32)>> {
        let (entries, waits) = (self.entries.chunk(at), self.waits.chunk(at));
        if entries.is_none() && waits.is_none() {
            return None;
        }
        let shared = entries.into_iter().flatten().filter(|entry| !entry.is_run());
        let shared = shared.map(|entry| (entry.index, entry.live_bytes()));
        let known = self.known.chunk(at).into_iter().flatten();
        let here = |wait: &Wait| wait.state() != State::Gone && !wait.is_moved();
        let here = waits.into_iter().flatten().zip(known).filter(move |(wait, _)| here(wait));
        let alone = here.filter_map(|(wait, known)| {
            let entry = &self.entries[known.entry];
            entry.is_run().then(|| (entry.position(known.offset).index, wait.len))
        });
        Some(shared.filter(|(_, live_bytes)| *live_bytes > 0).chain(alone))
    }

    /// Frees the number of a message that is gone.
    pub(super) fn remove(&mut self, number: SlotNo) {
        self.release_entry(self.known[number].entry);
        self.latest.take_if(|(_, latest)| *latest == Latest::Alone(number));
        let chunk = chunk_of(number);
        if self.numbers.free(number) && chunk != self.chunk_latest {
            self.known.release(chunk);
            self.letters.release(chunk);
        }
    }

    /// Drops a reference to an entry, and frees the entry if it was the last.
    fn release_entry(&mut self, entry_number: u32) {
        let entry = &mut self.entries[entry_number];
        entry.known -= 1;
        if entry.known == 0 {
            assert!(entry.is_run() || entry.live_bytes() == 0, "a live entry is referenced");
            self.latest.take_if(|(_, latest)| *latest == Latest::Entry(entry_number));
            self.run_latest.take_if(|run| *run == entry_number);
            if self.entry_numbers.free(entry_number) {
                self.entries.release(chunk_of(entry_number));
            }
        }
    }

    pub(super) fn receipt(&self, number: SlotNo) -> Receipt {
        let known = &self.known[number];
        self.receipt_of(known, &self.entries[known.entry])
    }

    #[inline(always)]
    fn receipt_of(&self, known: &Known, entry: &Entry) -> Receipt {
        let position = entry.position(known.offset);
        Receipt { position, term: self.term_of(position.index), stamp: entry.stamp(known.offset) }
    }

    #[inline]
    fn term_of(&self, index: LogIndex) -> Term {
        // Usually the latest term.
        if let Some((first, term)) = self.terms.last()
            && *first <= index
        {
            return *term;
        }
        term_in_runs(&self.terms, index)
    }

    /// The log position at which a message was sent.
    pub(super) fn position(&self, number: SlotNo) -> Position {
        let Known { entry, offset, .. } = self.known[number];
        self.entries[entry].position(offset)
    }

    /// The position of a queued message's body, if it was relocated.
    #[inline]
    pub(super) fn moved_to(&self, number: SlotNo) -> Option<Position> {
        self.waits[number].is_moved().then(|| {
            let Moved { entry, offset } = self.moved[number];
            self.entries[entry].position(offset)
        })
    }

    /// The log time of a message's send.
    pub(super) fn stamp(&self, number: SlotNo) -> Hlc {
        let Known { entry, offset, .. } = self.known[number];
        self.entries[entry].stamp(offset)
    }

    /// Where a message stands in its queue: later ones have greater places. It is where the message is in
    /// the log, unless it is a dead letter.
    pub(super) fn place(&self, number: SlotNo) -> Position {
        self.place_of(number, &self[number])
    }

    /// Like [`place`](Self::place), for a message that may be gone; `wait` is its last record.
    pub(super) fn place_of(&self, number: SlotNo, wait: &Wait) -> Position {
        match wait.is_letter() {
            true => self.letters[number].place(),
            false => self.position(number),
        }
    }

    /// When a message entered its current queue; never decreases along the queue.
    pub(super) fn arrival(&self, number: SlotNo) -> Hlc {
        match self[number].is_letter() {
            true => self.letters[number].stamp,
            false => self.stamp(number),
        }
    }

    /// Deliveries of a message by all its queues.
    pub(super) fn deliveries(&self, number: SlotNo) -> u32 {
        self.deliveries_before(number).saturating_add(self[number].attempts())
    }

    /// Deliveries of a message by its previous queues.
    pub(super) fn deliveries_before(&self, number: SlotNo) -> u32 {
        if self[number].is_letter() { self.letters[number].deliveries } else { 0 }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.known.discard(garbage);
        self.waits.discard(garbage);
        self.letters.discard(garbage);
        self.entries.discard(garbage);
        self.moved.discard(garbage);
        self.extras.discard(garbage);
        garbage.add(self.lapsed);
    }

    /// The number of slots, used or free.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> u32 {
        self.numbers.capacity()
    }

    /// The number of allocated chunks of `waits`.
    #[cfg(test)]
    pub(super) fn waiting_chunks(&self) -> usize {
        (0..).map_while(|at| self.waits.chunk(at)).map(Iterator::count).sum::<usize>() / CHUNK_LEN
    }

    /// The number of messages that are queued or remembered.
    pub(super) fn used(&self) -> u64 {
        u64::from(self.numbers.used())
    }
}

/// What the columns hold about a message, without what only dead letters and moved bodies have.
pub(super) struct Row<'a> {
    pub(super) number: SlotNo,
    pub(super) key: Key,
    pub(super) receipt: Receipt,
    /// `None` if the message is gone.
    pub(super) wait: Option<&'a Wait>,
    pub(super) extras: Option<&'a Extras>,
}

/// The messages as a snapshot reads them: now, or as they were when it began.
impl Messages {
    /// Preserves the current state for reads with [`At::Freeze`].
    pub(super) fn freeze(&mut self) {
        self.is_frozen = true;
        self.known.freeze();
        self.waits.freeze();
        self.letters.freeze();
        self.entries.freeze();
        self.moved.freeze();
        self.extras.freeze();
    }

    /// Frees up to `budget` chunks of the frozen state. Returns whether all are freed.
    pub(super) fn thaw(&mut self, budget: &mut usize) -> bool {
        self.is_frozen = false;
        let (known, waits) = (self.known.thaw(budget), self.waits.thaw(budget));
        let (entries, letters) = (self.entries.thaw(budget), self.letters.thaw(budget));
        let (moved, extras) = (self.moved.thaw(budget), self.extras.thaw(budget));
        known && waits && entries && letters && moved && extras
    }

    /// A message that is in a queue.
    pub(super) fn wait_at(&self, at: At, number: SlotNo) -> Option<&Wait> {
        self.waits.at(at, number).filter(|wait| wait.state() != State::Gone)
    }

    /// The log position at which a message was sent.
    pub(super) fn position_at(&self, at: At, number: SlotNo) -> Position {
        let known = self.known.at(at, number).expect("the number was in use");
        self.entry_at(at, known.entry).position(known.offset)
    }

    /// The position of a queued message's body, if it was relocated.
    pub(super) fn moved_to_at(&self, at: At, number: SlotNo) -> Option<Position> {
        self.waits.at(at, number).filter(|wait| wait.is_moved())?;
        let moved = self.moved.at(at, number).expect("a moved body has a position");
        Some(self.entry_at(at, moved.entry).position(moved.offset))
    }

    /// The messages with these numbers, as far as they share the first one's chunk. Chunks are looked up once, and
    /// entries once for all their neighbouring messages.
    #[inline]
    pub(super) fn rows(&self, at: At, numbers: Range<SlotNo>) -> impl Iterator<Item = Row<'_>> {
        let (chunk, first) = (chunk_of(numbers.start), numbers.start as usize % CHUNK_LEN);
        let known = self.known.chunk_at(at, chunk).expect("the number was in use");
        let (waits, extras) = (self.waits.chunk_at(at, chunk), self.extras.chunk_at(at, chunk));
        let mut entry_number = known[first].entry;
        let mut entry = self.entry_at(at, entry_number);
        numbers.zip(first..CHUNK_LEN).map(move |(number, place)| {
            let known = &known[place];
            if known.entry != entry_number {
                (entry_number, entry) = (known.entry, self.entry_at(at, known.entry));
            }
            Row {
                number,
                key: known.key,
                receipt: self.receipt_of(known, entry),
                wait: waits.map(|waits| &waits[place]).filter(|wait| wait.state() != State::Gone),
                extras: extras.map(|extras| &extras[place]).filter(|it| **it != Extras::default()),
            }
        })
    }

    fn entry_at(&self, at: At, entry: u32) -> &Entry {
        self.entries.at(at, entry).expect("the entry was in use")
    }
}

impl Index<SlotNo> for Messages {
    type Output = Wait;
    #[inline]
    fn index(&self, number: SlotNo) -> &Wait {
        &self.waits[number]
    }
}

impl IndexMut<SlotNo> for Messages {
    #[inline]
    fn index_mut(&mut self, number: SlotNo) -> &mut Wait {
        &mut self.waits[number]
    }
}
