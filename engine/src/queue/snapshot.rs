//! Writes and restores snapshots of the queues.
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
//! Numbers without a size are bincode's varints. A queue has the count of messages that have left it, how many of those
//! were dropped and dead-lettered, and its limits (0 or an empty name for none). Queues are ordered and numbered by
//! name. Messages are in log order, so those with remembered ids come last.
//!
//! Index, term and stamp are deltas from the previous entry; an offset is a delta from the previous message of the same
//! entry. A hold's end, a dead letter's stamp and place index, and a moved body's index are deltas from the message's
//! own stamp and index. The flags show which fields are omitted, as unchanged or absent.

use super::command::Retention;
use super::entries::ENTRY_BYTES_MAX;
use super::id_expiry::Cursor;
use super::keys::{Key, PerQueue};
use super::leases::Hold;
use super::line::Line;
use super::machine::Queues;
use super::messages::{ATTEMPTS_MAX, At, Letter, NO_SLOT, SlotNo, State, Wait};
use super::reply::Receipt;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position, Term};
use crate::limits;
use crate::state_machine::{BodyChanges, CommandContext, RestoreError, SnapshotReader};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BinaryHeap};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;

/// The format while ids are global.
const VERSION: u8 = 4;
/// The format once ids are per queue.
const VERSION_PER_QUEUE: u8 = 5;
/// Greater numbers take more than a byte.
const VARINT_BYTE_MAX: u8 = 250;

/// No counter reaches this in a cluster's lifetime. A greater value means a damaged snapshot, so restored counters
/// cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;
/// No clock reaches this either; it leaves room for greater stamps after a restore.
const STAMP_MAX: u64 = 1 << 62;

/// The lowest two bits of the flags are the state, as [`State::bits`] has it.
const STATE_MASK: u8 = 0b11;
/// The id is within the dedup window.
const REMEMBERED: u8 = 1 << 2;
/// The entry differs from the previous message's; the offset is then absolute.
const ENTRY: u8 = 1 << 3;
/// The queue differs from the previous message's.
const QUEUE: u8 = 1 << 4;
/// The length differs from the previous message's.
const LEN: u8 = 1 << 5;
/// The attempts field is present: the message was delivered before, is a dead letter, or has a moved body.
const ATTEMPTS: u8 = 1 << 6;
/// Deadline or token differ from those of the previous held message.
const HOLD: u8 = 1 << 7;

/// The state carried from one message to the next: the base for deltas and omitted fields.
#[derive(Default)]
struct Last {
    receipt: Receipt,
    queue: u32,
    len: u32,
    hold: (Hlc, LeaseToken),
    is_remembered: bool,
    /// Dead letters read so far, with queue and place. They are linked after all other messages.
    letters: Vec<(u32, Position, SlotNo)>,
    /// The end offset of the previous queued message in its entry. Only the reader uses this field and the next.
    end: u32,
    /// The numbers of entries that bodies were moved to.
    moved_to: BTreeMap<LogIndex, u32>,
}

const NOT_PLACED: &str = "a message's state fits neither its attempts nor its place";

#[inline]
fn put(number: u64, out: &mut Vec<u8>) {
    // Most are small, and then a varint is the number itself.
    match u8::try_from(number) {
        Ok(byte) if byte <= VARINT_BYTE_MAX => out.push(byte),
        _ => encoding::encode_into(&number, out),
    }
}

/// Writes a value and sets its flag, unless it equals `last`.
fn put_new(flag: u8, value: u32, last: &mut u32, flags: &mut u8, out: &mut Vec<u8>) {
    if value != *last {
        *flags |= flag;
        put(u64::from(value), out);
        *last = value;
    }
}

/// A queue's header fields as of the start of the snapshot.
struct LineHead {
    first: SlotNo,
    has_letters: bool,
    gone: u64,
    dropped: u64,
    dead_lettered: u64,
    retention: Retention,
}

impl LineHead {
    fn write(&self, name: &str, out: &mut Vec<u8>) {
        encoding::encode_into(&name, out);
        [self.gone, self.dropped, self.dead_lettered].into_iter().for_each(|count| put(count, out));
        let Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter } =
            &self.retention;
        for max in [*max_age_millis, *max_bytes, *max_messages, max_deliveries.map(u64::from)] {
            put(max.unwrap_or(0), out);
        }
        encoding::encode_into(&dead_letter.as_deref().unwrap_or(""), out);
    }
}

/// Which part is next.
enum Stage {
    /// The counters.
    Head,
    /// The queues after this one, which has this ordinal.
    Names(Option<(Box<str>, u32)>),
    /// Collects the first message of each queue, starting at this queue number.
    Firsts(usize),
    /// Collects all messages of a queue with dead letters, starting at this slot.
    Letters(usize, SlotNo),
    /// Queued messages past the dedup window, in log order. Ids expire in that order, so these messages are at the
    /// front of their queues, except for dead letters.
    PastWindow,
    /// Messages within the dedup window.
    Remembered,
    /// Everything is written; the frozen copies can be freed.
    Done,
}

/// A snapshot that is being written.
///
/// It reads the messages as of its start, and queue headers copied at that time. Starting costs about 20 ns per queue
/// and nothing per message.
pub(super) struct SnapshotWriter {
    at: At,
    stage: Stage,
    per_queue: Option<PerQueue>,
    token_last: LeaseToken,
    sends_since_forgetting: u64,
    used: u64,
    lines: Vec<LineHead>,
    /// Each queue's rank by name: creation order is not part of the state.
    ordinals: Vec<u32>,
    /// Each queue's next message past the dedup window. A queue with dead letters is not in log order, so it
    /// contributes all such messages at once.
    heads: BinaryHeap<Reverse<(Position, SlotNo)>>,
    remembered: (Cursor, u64),
    last: Last,
}

impl core::fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SnapshotWriter").field("lines", &self.lines.len()).finish_non_exhaustive()
    }
}

/// Frozen chunks freed per piece: a few megabytes.
const THAWED_PER_PIECE: usize = 256;

/// The cost charged per step, so that steps that write nothing also use up the byte budget.
const BYTES_PER_STEP: usize = 4;
/// Messages restored between calls of the progress callback: a millisecond or two.
const MESSAGES_PER_PROGRESS_CALL: u64 = 4_096;

impl SnapshotWriter {
    fn new(queues: &Queues, at: At) -> Self {
        let head = |line: &Line| LineHead {
            first: line.first().unwrap_or(NO_SLOT),
            has_letters: line.has_letters,
            gone: line.sent_total - line.len(),
            dropped: line.dropped_total,
            dead_lettered: line.dead_lettered_total,
            retention: line.retention().clone(),
        };
        Self {
            at,
            stage: Stage::Head,
            per_queue: queues.keys.per_queue(),
            token_last: queues.token_last,
            sends_since_forgetting: queues.dedup.sends_since_forgetting,
            used: queues.messages.used(),
            lines: queues.lines.iter().map(head).collect(),
            ordinals: vec![0; queues.lines.len()],
            heads: BinaryHeap::new(),
            remembered: (queues.dedup.remembered.front(), queues.dedup.remembered.len()),
            last: Last::default(),
        }
    }

    /// Writes about `bytes_max` bytes, or does equivalent work. Returns whether the snapshot is complete.
    fn write(&mut self, queues: &Queues, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let (start, mut steps) = (out.len(), 0);
        let len_max = start.saturating_add(bytes_max);
        while out.len() - start + steps * BYTES_PER_STEP < bytes_max {
            steps += 1;
            self.stage = match core::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Head => self.write_head(out),
                Stage::Names(last) => self.write_names(queues, last, len_max, out),
                Stage::Firsts(line) => self.look_at_first(queues, line),
                Stage::Letters(line, NO_SLOT) => Stage::Firsts(line + 1),
                Stage::Letters(line, number) => {
                    self.heads.extend(self.head(queues, number));
                    Stage::Letters(line, self.next(queues, number))
                }
                Stage::PastWindow => self.write_past_window(queues, out),
                Stage::Remembered => self.write_remembered(queues, len_max, out),
                Stage::Done => return true,
            };
        }
        matches!(self.stage, Stage::Done)
    }

    fn write_head(&self, out: &mut Vec<u8>) -> Stage {
        match self.per_queue {
            None => out.push(VERSION),
            Some(PerQueue { secret, since }) => {
                out.push(VERSION_PER_QUEUE);
                put(secret, out);
                put(since.0, out);
            }
        }
        put(self.token_last.0, out);
        put(self.sends_since_forgetting, out);
        put(self.lines.len() as u64, out);
        Stage::Names(None)
    }

    /// Writes the queues after `last` until `out` is `len_max` bytes long.
    fn write_names(
        &mut self,
        queues: &Queues,
        last: Option<(Box<str>, u32)>,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Stage {
        let after = last.as_ref().map_or(Bound::Unbounded, |(name, _)| Bound::Excluded(&**name));
        let names = queues.lines_by_name.range::<str, _>((after, Bound::Unbounded));
        // Queues that are newer than the snapshot have greater numbers.
        let names = names.filter(|(_, number)| (**number as usize) < self.lines.len());
        let first = last.as_ref().map_or(0, |(_, ordinal)| ordinal + 1);
        for (ordinal, (name, number)) in (first..).zip(names) {
            self.ordinals[*number as usize] = ordinal;
            self.lines[*number as usize].write(name, out);
            if out.len() >= len_max {
                return Stage::Names(Some((name.clone(), ordinal)));
            }
        }
        put(self.used, out);
        Stage::Firsts(0)
    }

    fn look_at_first(&mut self, queues: &Queues, line: usize) -> Stage {
        match self.lines.get(line) {
            None => Stage::PastWindow,
            Some(head) if head.has_letters => Stage::Letters(line, head.first),
            Some(head) => {
                self.heads.extend(self.head(queues, head.first));
                Stage::Firsts(line + 1)
            }
        }
    }

    fn next(&self, queues: &Queues, number: SlotNo) -> SlotNo {
        queues.messages.wait_at(self.at, number).expect("the message is queued").next
    }

    /// The heap item for a message, if it is past the dedup window.
    fn head(&self, queues: &Queues, number: SlotNo) -> Option<Reverse<(Position, SlotNo)>> {
        if number == NO_SLOT {
            return None;
        }
        let wait = queues.messages.wait_at(self.at, number).expect("the message is queued");
        (!wait.is_remembered())
            .then(|| Reverse((queues.messages.position_at(self.at, number), number)))
    }

    fn write_past_window(&mut self, queues: &Queues, out: &mut Vec<u8>) -> Stage {
        let Some(Reverse((_, number))) = self.heads.pop() else { return Stage::Remembered };
        let wait = queues.messages.wait_at(self.at, number).expect("the message is queued");
        if !self.lines[wait.queue as usize].has_letters {
            self.heads.extend(self.head(queues, wait.next));
        }
        self.write_message(queues, number, out);
        Stage::PastWindow
    }

    /// Writes messages whose ids are remembered until `out` is `len_max` bytes long.
    fn write_remembered(&mut self, queues: &Queues, len_max: usize, out: &mut Vec<u8>) -> Stage {
        while self.remembered.1 > 0 {
            if out.len() >= len_max {
                return Stage::Remembered;
            }
            let (place, left) = &mut self.remembered;
            *left -= 1;
            let number = queues.dedup.remembered.next(place).expect("as many as were counted");
            self.write_message(queues, number, out);
        }
        Stage::Done
    }

    fn write_message(&mut self, queues: &Queues, number: SlotNo, out: &mut Vec<u8>) {
        let (key, receipt) = queues.messages.known_at(self.at, number);
        let wait = queues.messages.wait_at(self.at, number);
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
            let letter = queues.messages.letter_at(self.at, number);
            let body = queues.messages.moved_to_at(self.at, number);
            let what = u32::from(letter.is_some()) | u32::from(body.is_some()) << 1;
            put_new(ATTEMPTS, wait.attempts() << 2 | what, &mut 0, &mut flags, out);
            if let Some(letter) = letter {
                put(letter.place().index.0 - receipt.position.index.0, out);
                put(u64::from(letter.place().offset), out);
                put(letter.stamp.0 - receipt.stamp.0, out);
                put(u64::from(letter.deliveries), out);
                let sent_to = letter.sent_to().map(|line| self.ordinals[line as usize]);
                sent_to.into_iter().for_each(|ordinal| put(u64::from(ordinal), out));
            }
            if let Some(Position { index, offset }) = body {
                put(index.0 - receipt.position.index.0, out);
                put(u64::from(offset), out);
            }
        }
        let hold = match (state, self.at) {
            (State::Available | State::Gone, _) => None,
            (State::Leased | State::Delayed, At::Now) => queues.leases.find(receipt.position),
            (State::Leased | State::Delayed, At::Freeze) => queues.leases.frozen(receipt.position),
        };
        if let Some(hold) = hold
            && (hold.until, hold.token) != last.hold
        {
            flags |= HOLD;
            last.hold = (hold.until, hold.token);
            put(hold.until.0.wrapping_sub(receipt.stamp.0), out);
            put(hold.token.0, out);
        }
        out[flags_at] = flags;
    }
}

impl Queues {
    pub(super) fn write_snapshot(&self, out: &mut Vec<u8>) {
        let mut writer = SnapshotWriter::new(self, At::Now);
        while !writer.write(self, usize::MAX, out) {}
    }

    pub(super) fn open_snapshot(&mut self) {
        self.thaw(usize::MAX);
        self.snapshot = Some(Box::new(SnapshotWriter::new(self, At::Freeze)));
        self.messages.freeze();
        self.dedup.remembered.freeze();
        self.leases.freeze(self.token_last);
    }

    pub(super) fn write_snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        if let Some(mut writer) = self.snapshot.take() {
            // A budget of at least 1 guarantees progress.
            if !writer.write(self, bytes_max.max(1), out) {
                self.snapshot = Some(writer);
                return false;
            }
        }
        self.thaw(THAWED_PER_PIECE)
    }

    fn thaw(&mut self, mut chunks_max: usize) -> bool {
        self.dedup.remembered.thaw();
        self.leases.thaw();
        self.messages.thaw(&mut chunks_max)
    }

    /// Restores the state from a snapshot, calling `on_progress` with the number of bytes read.
    pub(super) fn read_snapshot(
        &mut self,
        bytes: &[u8],
        on_progress: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        // Drop the old state first, so that memory never holds both.
        *self = self.emptied(None);
        let is_per_queue = bytes.first() == Some(&VERSION_PER_QUEUE);
        let version = if is_per_queue { VERSION_PER_QUEUE } else { VERSION };
        let mut reader = SnapshotReader::new(bytes, version)?;
        if is_per_queue {
            let secret = reader.number(u64::MAX, "the secret of ids")?;
            let since = LogIndex(reader.number(COUNTER_MAX, "since when ids are of a queue")?);
            *self = self.emptied(Some(PerQueue { secret, since }));
        }
        self.token_last = LeaseToken(reader.number(COUNTER_MAX, "the last token")?);
        let sends_since_forgetting = reader.number(COUNTER_MAX, "the latest sends")?;
        let (mut name_last, mut dead_letters) = ("", Vec::new());
        for _ in 0..reader.number(u64::from(u32::MAX), "the number of queues")? {
            let name = reader.text("a queue's name")?;
            let is_fit = (1..=limits::NAME_BYTES_MAX).contains(&name.len());
            reader.check(is_fit, "a queue's name is empty or too long")?;
            reader.check(name > name_last, "queues are not in the order of their names")?;
            name_last = name;
            let line = self.find_or_create_line(name);
            let line = &mut self.lines[line as usize];
            // Queued messages are added to this total as they are restored.
            line.sent_total = reader.number(COUNTER_MAX, "a queue's total")?;
            line.dropped_total = reader.number(line.sent_total, "what a queue dropped")?;
            let left = line.sent_total - line.dropped_total;
            line.dead_lettered_total = reader.number(left, "a queue's dead letters")?;
            dead_letters.push(read_retention(&mut reader)?);
        }
        // Dead-letter queues can be resolved only after all queues are read.
        for (line, retention) in dead_letters.into_iter().enumerate() {
            let dead_letter = retention.dead_letter.as_deref().map(|name| self.find_line(name));
            reader.check(dead_letter != Some(None), "a dead-letter queue is not there")?;
            self.lines[line].set_retention(retention, dead_letter.flatten());
        }
        let mut last = Last::default();
        for at in 0..reader.number(u64::from(u32::MAX) - 1, "the number of messages")? {
            if at % MESSAGES_PER_PROGRESS_CALL == 0 {
                on_progress(reader.position());
            }
            self.read_message(&mut reader, &mut last)?;
        }
        reader.check(self.dedup.index_all(&self.messages), "two messages have one id")?;
        self.place_letters(&reader, last.letters)?;
        self.dedup.sends_since_forgetting = sends_since_forgetting;
        (0..self.lines.len() as u32).for_each(|line| self.schedule_drop(line));
        // Discard the changes: after a restore the caller asks for all live entries.
        self.messages.take_changes(&mut BodyChanges::default());
        reader.finish()
    }

    fn read_message(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        last: &mut Last,
    ) -> Result<(), RestoreError> {
        let [flags] = reader.array("a message's flags")?;
        let key = Key::from_bytes(reader.array("a message's id")?);
        let state = State::from_bits(u32::from(flags & STATE_MASK));
        let is_remembered = flags & REMEMBERED != 0;
        last.read_receipt(reader, flags & ENTRY != 0)?;
        reader.check(is_remembered >= last.is_remembered, "ids are not forgotten in log order")?;
        last.is_remembered = is_remembered;
        if state == State::Gone {
            reader.check(is_remembered, "a message is gone and forgotten")?;
            let known = STATE_MASK | REMEMBERED | ENTRY;
            reader.check(flags & !known == 0, "a message that is gone has more than a receipt")?;
            let number = self.restore_slot(key, 0, last);
            self.messages.on_gone(number);
            return Ok(());
        }
        if flags & QUEUE != 0 {
            last.queue = reader.number(u64::from(u32::MAX), "a message's queue")? as u32;
        }
        reader.check((last.queue as usize) < self.lines.len(), "a message is in no queue")?;
        if flags & LEN != 0 {
            last.len = reader.number(u64::from(u32::MAX), "a message's length")? as u32;
        }
        let attempts = match flags & ATTEMPTS {
            0 => 0,
            _ => reader.number(u64::from(ATTEMPTS_MAX) << 2 | 0b11, "a message's attempts")? as u32,
        };
        let letter = match attempts & 1 {
            0 => None,
            _ => Some(self.read_letter(reader, last)?),
        };
        last.take_span(reader)?;
        let number = self.restore_slot(key, last.len, last);
        if let Some(letter) = letter {
            self.messages.become_letter(number, last.queue, letter);
            self.index_letter(number);
            last.letters.push((last.queue, letter.place(), number));
        }
        if attempts & 0b10 != 0 {
            self.restore_body(reader, number, last)?;
        }
        self.messages[number].set_state(state);
        self.messages[number].set_attempts(attempts >> 2);
        if letter.is_none() {
            let line = &mut self.lines[last.queue as usize];
            let is_possible = line.push_restored(&mut self.messages, number);
            reader.check(is_possible, NOT_PLACED)?;
        }
        self.message_count += 1;
        if flags & HOLD != 0 {
            let until = Hlc(reader.number(u64::MAX, "the end of a hold")?);
            let until = Hlc(until.0.wrapping_add(last.receipt.stamp.0));
            last.hold = (until, LeaseToken(reader.number(self.token_last.0, "a lease's token")?));
        }
        let (until, token) = last.hold;
        match state {
            State::Leased => reader.check(token != LeaseToken::ZERO, "a lease has no token")?,
            State::Delayed => reader.check(token == LeaseToken::ZERO, "a delay has a token")?,
            State::Available | State::Gone => {
                return reader.check(flags & HOLD == 0, "an available message is held");
            }
        }
        self.leases.insert(Hold { position: last.receipt.position, until, token, slot: number });
        Ok(())
    }

    /// Merges dead letters into their queues, after all other messages are restored.
    fn place_letters(
        &mut self,
        reader: &SnapshotReader<'_>,
        mut letters: Vec<(u32, Position, SlotNo)>,
    ) -> Result<(), RestoreError> {
        letters.sort_unstable();
        for of_queue in letters.chunk_by(|one, other| one.0 == other.0) {
            let line = &mut self.lines[of_queue[0].0 as usize];
            let numbers = of_queue.iter().map(|(_, _, number)| *number);
            let is_possible = line.merge_restored(&mut self.messages, numbers);
            reader.check(is_possible, NOT_PLACED)?;
        }
        Ok(())
    }

    /// Allocates a message's slot. Its key enters the dedup table later.
    fn restore_slot(&mut self, key: Key, len: u32, last: &Last) -> SlotNo {
        let Receipt { position: Position { index, offset }, term, stamp: log_time } = last.receipt;
        let context = CommandContext { term, index, log_time, offset };
        let number = self.messages.insert(context, offset, len, key);
        self.keys.count_restored(index);
        self.messages.begin_waiting(number, Wait::sent(last.queue, len, NO_SLOT));
        if last.is_remembered {
            self.dedup.remember(number);
        } else {
            self.messages[number].set_remembered(false);
        }
        number
    }

    /// Restores the position of a relocated body.
    fn restore_body(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        number: SlotNo,
        last: &mut Last,
    ) -> Result<(), RestoreError> {
        let index = last.receipt.position.index;
        let step = reader.number(COUNTER_MAX - index.0, "a moved body's index")?;
        reader.check(step > 0, "a body was moved to where it was")?;
        let offset = reader.number(u64::from(u32::MAX), "a moved body's offset")? as u32;
        let position = Position { index: LogIndex(index.0 + step), offset };
        let mut entry = last.moved_to.get(&position.index).copied();
        let is_possible = self.messages.restore_body(number, position, &mut entry);
        reader.check(is_possible, "more bodies were moved to an entry than it can hold")?;
        last.moved_to.extend(entry.map(|entry| (position.index, entry)));
        Ok(())
    }

    /// Reads the extra fields of a dead letter whose receipt was just read.
    fn read_letter(
        &self,
        reader: &mut SnapshotReader<'_>,
        last: &Last,
    ) -> Result<Letter, RestoreError> {
        let Receipt { position, stamp, .. } = last.receipt;
        let what = "a dead letter's place";
        let index = position.index.0 + reader.number(COUNTER_MAX - position.index.0, what)?;
        let offset = reader.number(u64::from(u32::MAX), what)? as u32;
        let place = Position { index: LogIndex(index), offset };
        reader.check(place > position, "a dead letter is placed before it was sent")?;
        let stamp = Hlc(stamp.0 + reader.number(STAMP_MAX - stamp.0, "a dead letter's stamp")?);
        let deliveries = reader.number(u64::from(u32::MAX), "a dead letter's deliveries")? as u32;
        let mut sent_to = None;
        if !self.keys.is_plain(position.index) {
            let queue_last = self.lines.len() as u64 - 1;
            sent_to = Some(reader.number(queue_last, "where a dead letter was sent to")? as u32);
        }
        Ok(Letter::new(place, deliveries, stamp, sent_to))
    }

    fn emptied(&self, per_queue: Option<PerQueue>) -> Self {
        Self::empty(self.dedup.emptied(), per_queue, self.body_bytes_max)
    }
}

fn read_retention(reader: &mut SnapshotReader<'_>) -> Result<Retention, RestoreError> {
    let mut limit = |max| {
        let limit = reader.number(max, "a queue's limits")?;
        Ok((limit > 0).then_some(limit))
    };
    let max_age_millis = limit(limits::RETENTION_MILLIS_MAX)?;
    let (max_bytes, max_messages) = (limit(u64::MAX)?, limit(u64::MAX)?);
    let max_deliveries = limit(u64::from(u32::MAX))?.map(|max| max as u32);
    let dead_letter = reader.text("a dead-letter queue's name")?;
    let dead_letter = (!dead_letter.is_empty()).then(|| dead_letter.into());
    Ok(Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter })
}

impl Last {
    /// Reads the next message's receipt.
    fn read_receipt(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        is_new_entry: bool,
    ) -> Result<(), RestoreError> {
        let Receipt { position: Position { index, offset }, term, stamp } = &mut self.receipt;
        if is_new_entry {
            let step = reader.number(COUNTER_MAX - index.0, "an entry's index")?;
            reader.check(step > 0, "entries are not in log order")?;
            *index = LogIndex(index.0 + step);
            *term = Term(term.0 + reader.number(COUNTER_MAX - term.0, "an entry's term")?);
            *stamp = Hlc(stamp.0 + reader.number(STAMP_MAX - stamp.0, "an entry's stamp")?);
            *offset = reader.number(u64::from(u32::MAX), "a message's offset")? as u32;
            self.end = 0;
            return Ok(());
        }
        reader.check(*index != LogIndex::ZERO, "the first message has no entry")?;
        let step = reader.number(u64::from(u32::MAX - *offset), "a message's offset")? as u32;
        reader.check(step > 0, "messages of an entry are not in their order")?;
        *offset += step;
        Ok(())
    }

    /// Validates the byte range of a queued message and records its end.
    fn take_span(&mut self, reader: &SnapshotReader<'_>) -> Result<(), RestoreError> {
        let offset = self.receipt.position.offset;
        reader.check(self.len > 0, "a message is empty")?;
        reader.check(offset >= self.end, "messages of an entry overlap")?;
        let end = offset.checked_add(self.len).filter(|end| *end < ENTRY_BYTES_MAX);
        self.end = end.ok_or_else(|| reader.damaged("a message ends beyond its entry"))?;
        Ok(())
    }
}
