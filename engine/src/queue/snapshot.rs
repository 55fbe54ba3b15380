//! Writes snapshots of the queues; `restore` reads them.
//!
//! Owns the format. It holds all state that later replies depend on, but nothing derived: slots, tables, cursors and
//! milestones are rebuilt. A removed message has only its id and receipt. Next: `state_machine` for the caller,
//! `invariants` for what a restored machine satisfies.
//!
//! ```text
//!  +-----+------------+----------------+--------+-----------------+----------+---------+
//!  | ver | last token | sends since    | queues | count x         | messages | count x |
//!  | u8  |            | the last entry |        | queue           |          | message |
//!  +-----+------------+----------------+--------+-----------------+----------+---------+
//!
//!  between version and last token, in version 5
//!  +--------+-------+
//!  | secret | since |
//!  +--------+-------+
//!
//!  queue
//!  +------+------+---------+---------------+-----+-------+-----+------------+-------------------+
//!  | name | gone | dropped | dead-lettered | age | bytes | max | deliveries | dead-letter queue |
//!  +------+------+---------+---------------+-----+-------+-----+------------+-------------------+
//!
//!  message
//!  +-----+----------+-------+------+-------+------+-------+-----+--------+-------+-------+
//!  |flags|    key   | index | term | stamp |offset| queue | len |attempts| until | token |
//!  | u8  | 16 bytes |  if another entry    |      |       |     |x4+2m+d |  if held      |
//!  +-----+----------+-------+------+-------+------+-------+-----+--------+-------+-------+
//!
//!  behind the attempts, of a dead letter, of which d is 1, and of a moved body, of which m is 1
//!  +-------------+--------------+-------+-------------------+---------+   +------------+-------------+
//!  | place index | place offset | stamp | deliveries before | sent to |   | body index | body offset |
//!  +-------------+--------------+-------+-------------------+---------+   +------------+-------------+
//! ```
//!
//! Version 5 is written from level 2 on, where ids are per queue. It begins with the secret and the entry that define
//! the keys (see `keys`), and records the original queue of each dead letter sent after that entry. In version 4 a key
//! is an id.
//!
//! Version 6 is written from level 7 on. After `since` it has the last serial number, turn and scope of keys, and the
//! number of keys. Each queue ends with its `Life`; tombstones count as queues. The attempts are x8+4e+2m+d, and a
//! message with e has its `Extras` before its hold. The `KeyRecord`s follow the messages, in the order of their ends.
//!
//! Version 7 is written from level 8 on. After the number of keys it has the `Deletions`, and the numbers of calls and
//! of receives, whose records follow the keys. Each queue ends with its `History`, and each dead letter with the queue
//! in which it failed, counted from 1. `Extras` are longer, and each key ends with its scope.
//!
//! Numbers without a size are bincode's varints. A queue has the count of messages that have left it, how many of those
//! were dropped and dead-lettered, and its limits (0 or an empty name for none). Queues are ordered and numbered by
//! name. Messages are in log order. Below level 8 those with remembered ids therefore come last.
//!
//! Index, term and stamp are deltas from the previous entry; an offset is a delta from the previous message of the same
//! entry. A hold's end, a dead letter's stamp and place index, and a moved body's index are deltas from the message's
//! own stamp and index. The flags show which fields are omitted, as unchanged or absent.

use super::as_of::Deletions;
use super::expiring::{End, Expiring, Record};
use super::extras::Extras;
use super::garbage::Garbage;
use super::id_expiry::Cursor;
use super::keys::PerQueue;
use super::life::{History, Life};
use super::line::Line;
use super::machine::Queues;
use super::messages::{At, NO_SLOT, Row, SlotNo, State, Wait};
use super::protocol::command::Retention;
use super::protocol::reply::Receipt;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position};
use crate::limits::bounds::{SNAPSHOT_BYTES_PER_TURN, THAWED_PER_PIECE};
use alloc::boxed::Box;
use alloc::collections::BinaryHeap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::{Bound, Range};

/// The format while ids are global.
pub(super) const VERSION: u8 = 4;
/// The format once ids are per queue.
pub(super) const VERSION_PER_QUEUE: u8 = 5;
/// The format with the state of operations.
pub(super) const VERSION_OPERATIONS: u8 = 6;
/// The format with the state of calls.
pub(super) const VERSION_CALLS: u8 = 7;
/// Greater numbers take more than a byte.
const VARINT_BYTE_MAX: u8 = 250;

/// The lowest two bits of the flags are the state, as [`State::bits`] has it.
pub(super) const STATE_MASK: u8 = 0b11;
/// The id is within the dedup window.
pub(super) const REMEMBERED: u8 = 1 << 2;
/// The entry differs from the previous message's; the offset is then absolute.
pub(super) const ENTRY: u8 = 1 << 3;
/// The queue differs from the previous message's.
pub(super) const QUEUE: u8 = 1 << 4;
/// The length differs from the previous message's.
pub(super) const LEN: u8 = 1 << 5;
/// The attempts field is present: the message was delivered before, is a dead letter, or has a moved body or extras.
pub(super) const ATTEMPTS: u8 = 1 << 6;
/// Deadline or token differ from those of the previous held message.
pub(super) const HOLD: u8 = 1 << 7;

/// The bits below the count in the attempts field.
pub(super) fn attempts_shift(has_operations: bool) -> u32 {
    2 + u32::from(has_operations)
}

/// The state carried from one message to the next: the base for deltas and omitted fields.
#[derive(Default)]
struct Last {
    receipt: Receipt,
    queue: u32,
    len: u32,
    hold: (Hlc, LeaseToken),
}

/// Writes one of bincode's varints; the two short forms without a call.
#[inline(always)]
fn put(number: u64, out: &mut Vec<u8>) {
    match u16::try_from(number).map(u16::to_le_bytes) {
        Ok([byte @ ..=VARINT_BYTE_MAX, 0]) => out.push(byte),
        Ok([low, high]) => out.extend_from_slice(&[VARINT_BYTE_MAX + 1, low, high]),
        Err(_) => encoding::encode_into(&number, out),
    }
}

/// Writes a value and sets its flag, unless it equals `last`.
#[inline(always)]
fn put_new(flag: u8, value: u32, last: &mut u32, flags: &mut u8, out: &mut Vec<u8>) {
    if value != *last {
        *flags |= flag;
        put(u64::from(value), out);
        *last = value;
    }
}

/// A queue's header fields as of the start of the snapshot.
#[derive(Debug)]
struct LineHead {
    name: Arc<str>,
    life: Life,
    /// `None` before its level.
    history: Option<History>,
    first: SlotNo,
    has_letters: bool,
    /// Its messages whose ids are not remembered, and which are still to be written.
    past_window: u64,
    gone: u64,
    dropped: u64,
    dead_lettered: u64,
    retention: Retention,
}

/// The heads of all queues by their numbers, and the numbers in the order of their names.
#[derive(Default, Debug)]
pub(super) struct LineHeads {
    /// The entry after which they are copied in slices.
    of_entry: Option<LogIndex>,
    lines: Vec<LineHead>,
    by_name: Vec<u32>,
}

impl LineHeads {
    fn at_once(queues: &Queues) -> Self {
        let lines = queues.lines.iter().map(|line| LineHead::of(line, queues.has_calls)).collect();
        Self { of_entry: None, lines, by_name: queues.needed_lines() }
    }
}

impl LineHead {
    fn of(line: &Line, has_calls: bool) -> Self {
        Self {
            name: line.name.clone(),
            life: line.life.clone(),
            history: has_calls.then(|| line.history.clone()),
            first: line.first().unwrap_or(NO_SLOT),
            has_letters: line.has_letters,
            past_window: line.past_window,
            gone: line.sent_total - line.len(),
            dropped: line.dropped_total,
            dead_lettered: line.dead_lettered_total,
            retention: line.retention().clone(),
        }
    }

    fn write(&self, has_operations: bool, out: &mut Vec<u8>) {
        encoding::encode_into(&&*self.name, out);
        [self.gone, self.dropped, self.dead_lettered].into_iter().for_each(|count| put(count, out));
        let Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter } =
            &self.retention;
        for max in [*max_age_millis, *max_bytes, *max_messages, max_deliveries.map(u64::from)] {
            put(max.unwrap_or(0), out);
        }
        encoding::encode_into(&dead_letter.as_deref().unwrap_or(""), out);
        if has_operations {
            encoding::encode_into(&self.life, out);
        }
        self.history.iter().for_each(|history| encoding::encode_into(history, out));
    }
}

/// Which part is next.
enum Stage {
    /// The counters.
    Head,
    /// The queues from this ordinal on.
    Names(usize),
    /// Collects the first message of each queue, starting at this queue number.
    Firsts(usize),
    /// Collects all messages of a queue with dead letters, starting at this slot.
    Letters(usize, SlotNo),
    /// Merges the messages whose ids are remembered with the other queued ones, in log order.
    Messages,
    /// The keys that end after this one.
    Keys(Option<End>),
    /// Likewise the calls.
    Calls(Option<End>),
    /// Likewise the receives.
    Receives(Option<End>),
    /// Everything is written; the frozen copies can be freed.
    Done,
}

/// A snapshot that is being written.
///
/// It reads the messages as of its start, and queue headers that were copied just before.
pub(super) struct SnapshotWriter {
    at: At,
    stage: Stage,
    per_queue: Option<PerQueue>,
    token_last: LeaseToken,
    sends_since_forgetting: u64,
    used: u64,
    /// See `Queues::counters_of_operations`; `None` before their level.
    counters: Option<[u64; 4]>,
    /// `None` before the level of calls.
    deletions: Option<Deletions>,
    /// The keys, calls and receives that are still to be written.
    records_left: [u64; 3],
    lines: Vec<LineHead>,
    /// The numbers of the lines in the order of their names.
    by_name: Vec<u32>,
    /// Each queue's rank by name: creation order is not part of the state.
    ordinals: Vec<u32>,
    /// The next message of each queue that has some whose ids are not remembered. A queue with dead letters is not in log
    /// order, so it contributes all such messages at once.
    heads: BinaryHeap<Reverse<(Position, SlotNo)>>,
    remembered: (Cursor, u64),
    last: Last,
}

impl core::fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SnapshotWriter").field("lines", &self.lines.len()).finish_non_exhaustive()
    }
}

/// Greater than the position of any message.
const AFTER_ALL: Position = Position { index: LogIndex(u64::MAX), offset: u32::MAX };

/// Bytes of a snapshot that take as long to write as one unit of work, and as copying a queue's head.
const BYTES_PER_UNIT: usize = 32;
const BYTES_PER_HEAD: usize = 128;

/// The cost charged per step, so that steps that write nothing also use up the byte budget.
const BYTES_PER_STEP: usize = 4;

impl SnapshotWriter {
    fn new(queues: &Queues, at: At, heads: LineHeads) -> Self {
        let ([.., keys], [calls, receives]) =
            (queues.counters_of_operations(), queues.counts_of_calls());
        Self {
            at,
            stage: Stage::Head,
            per_queue: queues.keys.per_queue(),
            token_last: queues.token_last,
            sends_since_forgetting: queues.dedup.sends_since_forgetting,
            used: queues.message_count + queues.gone(),
            lines: heads.lines,
            by_name: heads.by_name,
            counters: queues.has_operations.then(|| queues.counters_of_operations()),
            deletions: queues.has_calls.then(|| queues.deletions.clone()),
            records_left: [keys, calls, receives],
            ordinals: vec![0; queues.lines.len()],
            heads: BinaryHeap::new(),
            remembered: (queues.dedup.remembered.front(), queues.dedup.remembered.len()),
            last: Last::default(),
        }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.lines);
    }

    /// Writes about `bytes_max` bytes, or does equivalent work. Returns whether the snapshot is complete.
    fn write(&mut self, queues: &Queues, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let (start, mut steps) = (out.len(), 0);
        let len_max = start.saturating_add(bytes_max);
        while out.len() - start + steps * BYTES_PER_STEP < bytes_max {
            steps += 1;
            self.stage = match core::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Head => self.write_head(out),
                Stage::Names(ordinal) => self.write_queue(ordinal, out),
                Stage::Firsts(line) => self.look_at_first(queues, line),
                Stage::Letters(line, NO_SLOT) => Stage::Firsts(line + 1),
                Stage::Letters(line, number) => {
                    let wait = queues.messages.wait_at(self.at, number).expect("it is queued");
                    if !wait.is_remembered() {
                        self.push_head(queues, number);
                    }
                    Stage::Letters(line, wait.next)
                }
                Stage::Messages => self.write_run(queues, len_max, out),
                Stage::Keys(last) => self
                    .write_record(0, &queues.send_keys, last, out)
                    .map_or(Stage::Calls(None), |end| Stage::Keys(Some(end))),
                Stage::Calls(last) => self
                    .write_record(1, &queues.calls.done, last, out)
                    .map_or(Stage::Receives(None), |end| Stage::Calls(Some(end))),
                Stage::Receives(last) => self
                    .write_record(2, &queues.calls.receives, last, out)
                    .map_or(Stage::Done, |end| Stage::Receives(Some(end))),
                Stage::Done => return true,
            };
        }
        matches!(self.stage, Stage::Done)
    }

    fn write_head(&self, out: &mut Vec<u8>) -> Stage {
        match self.per_queue {
            None => out.push(VERSION),
            Some(PerQueue { secret, since }) => {
                let version = self.counters.map_or(VERSION_PER_QUEUE, |_| VERSION_OPERATIONS);
                out.push(self.deletions.as_ref().map_or(version, |_| VERSION_CALLS));
                put(secret, out);
                put(since.0, out);
                self.counters.into_iter().flatten().for_each(|counter| put(counter, out));
                if let Some(deletions) = &self.deletions {
                    let [_, calls, receives] = self.records_left;
                    encoding::encode_into(&(deletions, calls, receives), out);
                }
            }
        }
        put(self.token_last.0, out);
        put(self.sends_since_forgetting, out);
        put(self.by_name.len() as u64, out);
        Stage::Names(0)
    }

    fn write_queue(&mut self, ordinal: usize, out: &mut Vec<u8>) -> Stage {
        let Some(&number) = self.by_name.get(ordinal) else {
            put(self.used, out);
            return Stage::Firsts(0);
        };
        self.ordinals[number as usize] = ordinal as u32;
        self.lines[number as usize].write(self.counters.is_some(), out);
        Stage::Names(ordinal + 1)
    }

    /// Goes to the record after `last` in the table that `records_left[counter]` counts. `None` at the table's end.
    fn write_record<R: Record>(
        &mut self,
        counter: usize,
        table: &Expiring<R>,
        last: Option<End>,
        out: &mut Vec<u8>,
    ) -> Option<End> {
        // Counting ends the walk, which newer records could prolong for ever.
        let left = Some(&mut self.records_left[counter]).filter(|left| **left > 0)?;
        let next = table.after(last, self.at == At::Freeze);
        let (record, belongs) = next.expect("as many as were counted");
        if belongs {
            *left -= 1;
            record.write(self.deletions.is_some(), out);
        }
        Some(record.end())
    }

    fn look_at_first(&mut self, queues: &Queues, line: usize) -> Stage {
        match self.lines.get(line) {
            None => return Stage::Messages,
            Some(head) if head.past_window == 0 => {}
            Some(head) if head.has_letters => return Stage::Letters(line, head.first),
            Some(head) => self.push_head(queues, head.first),
        }
        Stage::Firsts(line + 1)
    }

    fn push_head(&mut self, queues: &Queues, number: SlotNo) {
        self.heads.push(Reverse((queues.messages.position_at(self.at, number), number)));
    }

    fn first_head(&self) -> Position {
        self.heads.peek().map_or(AFTER_ALL, |Reverse((position, _))| *position)
    }

    /// Handles the next message in log order, and those that follow it in the slots too, until `out` is `len_max` bytes
    /// long.
    fn write_run(&mut self, queues: &Queues, len_max: usize, out: &mut Vec<u8>) -> Stage {
        let (cursor, left) = &mut self.remembered;
        let numbers = (*left > 0).then(|| {
            let Range { start, end } =
                queues.dedup.remembered.consecutive(cursor).expect("as many as were counted");
            // The last run may have grown since the snapshot began.
            start..start + u32::try_from(*left).unwrap_or(u32::MAX).min(end - start)
        });
        let position = |it: &Range<SlotNo>| queues.messages.position_at(self.at, it.start);
        let remembered = numbers.as_ref().map_or(AFTER_ALL, position);
        if let Some(numbers) = numbers.filter(|_| remembered < self.first_head()) {
            self.write_remembered(queues, numbers, len_max, out);
        } else if let Some(Reverse((_, number))) = self.heads.pop() {
            self.write_unremembered(queues, number, remembered, len_max, out);
        } else {
            return Stage::Keys(None);
        }
        Stage::Messages
    }

    fn write_remembered(
        &mut self,
        queues: &Queues,
        numbers: Range<SlotNo>,
        len_max: usize,
        out: &mut Vec<u8>,
    ) {
        let (end, mut written) = (self.first_head(), 0);
        for row in queues.messages.rows(self.at, numbers).take_while(|it| it.receipt.position < end)
        {
            self.write_message(queues, &row, out);
            written += 1;
            if out.len() >= len_max {
                break;
            }
        }
        self.remembered.0.skip(written);
        self.remembered.1 -= u64::from(written);
    }

    /// Walks a queue from its head `first`, at most up to the next message that is `remembered`.
    fn write_unremembered(
        &mut self,
        queues: &Queues,
        first: SlotNo,
        remembered: Position,
        len_max: usize,
        out: &mut Vec<u8>,
    ) {
        let (end, mut next) = (self.first_head().min(remembered), first);
        for row in queues.messages.rows(self.at, first..NO_SLOT) {
            if next != first && row.receipt.position >= end {
                break;
            }
            let wait = row.wait.expect("the message is queued");
            if !wait.is_remembered() {
                self.write_message(queues, &row, out);
            }
            let line = &mut self.lines[wait.queue as usize];
            line.past_window -= u64::from(!wait.is_remembered());
            if line.past_window == 0 || line.has_letters {
                return;
            }
            next = wait.next;
            if next != row.number + 1 || out.len() >= len_max {
                break;
            }
        }
        self.push_head(queues, next);
    }

    #[inline(always)]
    fn write_message(&mut self, queues: &Queues, row: &Row<'_>, out: &mut Vec<u8>) {
        let Row { number, key, receipt, wait, extras } = *row;
        // An open snapshot began without detached messages.
        let wait = wait.filter(|_| self.at == At::Freeze || !queues.is_detached(number));
        let state = wait.map_or(State::Gone, Wait::state);
        let last = &mut self.last;
        let flags_at = out.len();
        let mut flags = state.bits() as u8;
        flags |= if wait.is_none_or(Wait::is_remembered) { REMEMBERED } else { 0 };
        out.push(flags);
        out.extend_from_slice(&key.to_bytes());

        let Receipt { position: Position { index, offset }, term, stamp } = last.receipt;
        if receipt.position.index == index {
            put(u64::from(receipt.position.offset - offset), out);
        } else {
            flags |= ENTRY;
            put(receipt.position.index.0 - index.0, out);
            put(receipt.term.0 - term.0, out);
            put(receipt.stamp.0 - stamp.0, out);
            put(u64::from(receipt.position.offset), out);
        }
        last.receipt = receipt;

        if let Some(wait) = wait {
            let ordinal = self.ordinals[wait.queue as usize];
            put_new(QUEUE, ordinal, &mut last.queue, &mut flags, out);
            put_new(LEN, wait.len, &mut last.len, &mut flags, out);
            let what = u32::from(wait.is_letter()) | u32::from(wait.is_moved()) << 1;
            let what = what | u32::from(extras.is_some()) << 2;
            let attempts = wait.attempts() << attempts_shift(self.counters.is_some());
            put_new(ATTEMPTS, attempts | what, &mut 0, &mut flags, out);
            if what != 0 {
                self.write_optional(queues, number, extras, out);
            }
            if state != State::Available {
                flags |= self.write_hold(queues, out);
            }
        }
        out[flags_at] = flags;
    }

    /// Writes what follows the attempts of the last message: its part as a dead letter, its moved body, its extras.
    fn write_optional(
        &self,
        queues: &Queues,
        number: SlotNo,
        extras: Option<&Extras>,
        out: &mut Vec<u8>,
    ) {
        let receipt = self.last.receipt;
        if let Some(letter) = queues.messages.letter_at(self.at, number) {
            put(letter.place().index.0 - receipt.position.index.0, out);
            put(u64::from(letter.place().offset), out);
            put(letter.stamp.0 - receipt.stamp.0, out);
            put(u64::from(letter.deliveries), out);
            let sent_to = letter.sent_to().map(|line| self.ordinals[line as usize]);
            sent_to.into_iter().for_each(|ordinal| put(u64::from(ordinal), out));
            if self.deletions.is_some() {
                put(letter.source().map_or(0, |it| u64::from(self.ordinals[it as usize]) + 1), out);
            }
        }
        if let Some(Position { index, offset }) = queues.messages.moved_to_at(self.at, number) {
            put(index.0 - receipt.position.index.0, out);
            put(u64::from(offset), out);
        }
        extras.into_iter().for_each(|extras| extras.write(self.deletions.is_some(), out));
    }

    /// Writes the hold of the last message, unless it equals the previous hold. Returns the flag that says so.
    fn write_hold(&mut self, queues: &Queues, out: &mut Vec<u8>) -> u8 {
        let Receipt { position, stamp, .. } = self.last.receipt;
        let hold = match self.at {
            At::Now => queues.leases.find(position),
            At::Freeze => queues.leases.frozen(position),
        };
        let Some(hold) = hold.filter(|hold| (hold.until, hold.token) != self.last.hold) else {
            return 0;
        };
        self.last.hold = (hold.until, hold.token);
        put(hold.until.0.wrapping_sub(stamp.0), out);
        put(hold.token.0, out);
        HOLD
    }
}

impl Queues {
    /// The last serial number, turn and scope of keys, and the number of keys.
    pub(super) fn counters_of_operations(&self) -> [u64; 4] {
        let keys = self.send_keys.records().len() as u64;
        [self.catalog.serial_last, self.turn_last, self.key_scope_last, keys]
    }

    /// The numbers of remembered calls and receives.
    pub(super) fn counts_of_calls(&self) -> [u64; 2] {
        [self.calls.done.records().len() as u64, self.calls.receives.records().len() as u64]
    }

    pub(super) fn write_snapshot(&self, out: &mut Vec<u8>) {
        let mut writer = SnapshotWriter::new(self, At::Now, LineHeads::at_once(self));
        while !writer.write(self, usize::MAX, out) {}
    }

    /// Copies the next heads of queues for a snapshot of this entry; nothing is detached. Returns whether all are copied.
    pub(super) fn copy_line_heads(&mut self, bytes_max: usize) -> bool {
        if self.line_heads.of_entry != Some(self.index) {
            let (lines, by_name) = (Vec::with_capacity(self.lines.len()), Vec::new());
            let fresh = LineHeads { of_entry: Some(self.index), lines, by_name };
            self.garbage.add(core::mem::replace(&mut self.line_heads, fresh).lines);
        }
        let Self { line_heads: LineHeads { lines: heads, by_name, .. }, lines, has_calls, .. } =
            self;
        let (count, before) = (bytes_max.div_ceil(BYTES_PER_HEAD), heads.len());
        heads.extend(lines[before..].iter().take(count).map(|line| LineHead::of(line, *has_calls)));
        let last = by_name.last().map(|line| &*lines[*line as usize].name);
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        by_name
            .extend(self.lines_by_name.range::<str, _>(later).take(count).map(|(_, line)| *line));
        let ration = SNAPSHOT_BYTES_PER_TURN.get().div_ceil(BYTES_PER_HEAD);
        self.messages.work.charge_rationed((heads.len() - before) as u64, ration as u64);
        // There are no more names than lines.
        heads.len() == lines.len()
    }

    pub(super) fn open_snapshot(&mut self) {
        self.thaw(usize::MAX);
        self.free_detached(usize::MAX);
        self.free_tombstones();
        let mut heads = core::mem::take(&mut self.line_heads);
        if heads.of_entry != Some(self.index) || heads.lines.len() != self.lines.len() {
            self.messages.work.charge(self.lines.len() as u64);
            heads = LineHeads::at_once(self);
        }
        self.snapshot = Some(Box::new(SnapshotWriter::new(self, At::Freeze, heads)));
        self.messages.freeze();
        self.send_keys.freeze();
        self.calls.done.freeze();
        self.calls.receives.freeze();
        self.dedup.remembered.freeze();
        self.leases.freeze(self.token_last);
    }

    pub(super) fn write_snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        if let Some(mut writer) = self.snapshot.take() {
            let start = out.len();
            // A budget of at least 1 guarantees progress.
            let is_whole = writer.write(self, bytes_max.max(1), out);
            let units = |bytes: usize| (bytes / BYTES_PER_UNIT) as u64;
            let done = if is_whole { bytes_max.min(out.len() - start) } else { bytes_max };
            self.messages.work.charge_rationed(units(done), units(SNAPSHOT_BYTES_PER_TURN.get()));
            if !is_whole {
                self.snapshot = Some(writer);
                return false;
            }
            writer.discard(&mut self.garbage);
        }
        !THAWED_PER_PIECE.note_if(!self.thaw(THAWED_PER_PIECE.get()))
    }

    fn thaw(&mut self, mut chunks_max: usize) -> bool {
        self.dedup.remembered.thaw();
        self.leases.thaw(&mut self.garbage);
        self.send_keys.thaw(&mut self.garbage);
        self.calls.done.thaw(&mut self.garbage);
        self.calls.receives.thaw(&mut self.garbage);
        self.messages.thaw(&mut chunks_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_bincode_writes_them() {
        for number in (0..70_000).chain([u32::MAX.into(), u64::MAX]) {
            let mut written = Vec::new();
            put(number, &mut written);
            assert_eq!(written, encoding::encode(&number), "{number}");
        }
    }
}
