//! Restores the queues from a snapshot. Total: any bytes give an error, or a state that satisfies the invariants.

use super::entries::ENTRY_BYTES_MAX;
use super::expiring::{Expiring, Record};
use super::extras::Extras;
use super::keys::{Key, PerQueue};
use super::leases::Hold;
use super::life::{History, Life};
use super::machine::Queues;
use super::messages::{ATTEMPTS_MAX, Letter, NO_SLOT, SlotNo, State, Wait};
use super::order::is_room;
use super::protocol::command::Retention;
use super::protocol::reply::Receipt;
use super::snapshot::{
    ATTEMPTS, ENTRY, HOLD, LEN, QUEUE, REMEMBERED, STATE_MASK, VERSION, VERSION_CALLS,
    VERSION_OPERATIONS, VERSION_PER_QUEUE, attempts_shift,
};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position, Term};
use crate::limits;
use crate::state_machine::{BodyChanges, CommandContext, RestoreError, SnapshotReader};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::BorrowDecode;

/// No counter reaches this in a cluster's lifetime. A greater value means a damaged snapshot, so restored counters
/// cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;
/// No clock reaches this either; it leaves room for greater stamps after a restore.
const STAMP_MAX: u64 = 1 << 62;

const NOT_PLACED: &str = "a message's state fits neither its attempts nor its place";

/// Messages restored between calls of the progress callback: a millisecond or two.
const MESSAGES_PER_PROGRESS_CALL: u64 = 4_096;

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
    /// The end offset of the previous queued message in its entry.
    end: u32,
    /// The numbers of entries that bodies were moved to.
    moved_to: BTreeMap<LogIndex, u32>,
}

impl Queues {
    /// Restores the state from a snapshot, calling `on_progress` with the number of bytes read.
    pub(super) fn read_snapshot(
        &mut self,
        bytes: &[u8],
        on_progress: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        // Drop the old state first, so that memory never holds both.
        *self = self.emptied(None);
        let version = bytes.first().map_or(VERSION, |it| *it.clamp(&VERSION, &VERSION_CALLS));
        let mut reader = SnapshotReader::new(bytes, version)?;
        if version >= VERSION_PER_QUEUE {
            let secret = reader.number(u64::MAX, "the secret of ids")?;
            let since = LogIndex(reader.number(COUNTER_MAX, "since when ids are of a queue")?);
            *self = self.emptied(Some(PerQueue { secret, since }));
        }
        let mut key_count = 0;
        if version >= VERSION_OPERATIONS {
            self.has_operations = true;
            self.catalog.serial_last = reader.number(COUNTER_MAX, "the last serial number")?;
            self.turn_last = reader.number(COUNTER_MAX, "the last turn")?;
            self.key_scope_last = reader.number(COUNTER_MAX, "the last scope of keys")?;
            key_count = reader.number(
                (limits::KEYS_MAX + limits::MESSAGES_PER_SEND_MAX) as u64,
                "the number of keys",
            )?;
        }
        let (mut call_count, mut receive_count) = (0, 0);
        if version >= VERSION_CALLS {
            self.has_calls = true;
            self.deletions = reader.value("the last deletions")?;
            call_count = reader.number(limits::CALLS_MAX as u64, "the number of calls")?;
            receive_count = reader.number(limits::CALLS_MAX as u64, "the number of receives")?;
        }
        self.token_last = LeaseToken(reader.number(COUNTER_MAX, "the last token")?);
        let sends_since_forgetting = reader.number(COUNTER_MAX, "the latest sends")?;
        self.read_queues(&mut reader)?;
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
        (0..self.lines.len() as u32).try_for_each(|line| self.finish_line(&reader, line))?;
        for at in 0..key_count {
            if at % MESSAGES_PER_PROGRESS_CALL == 0 {
                on_progress(reader.position());
            }
            self.read_key(&mut reader)?;
        }
        read_records(&mut reader, &mut self.calls.done, call_count, on_progress)?;
        read_records(&mut reader, &mut self.calls.receives, receive_count, on_progress)?;
        // Discard the changes: after a restore the caller asks for all live entries.
        self.messages.take_changes(&mut BodyChanges::default());
        reader.finish()
    }

    fn read_queues(&mut self, reader: &mut SnapshotReader<'_>) -> Result<(), RestoreError> {
        let (mut name_last, mut dead_letters) = ("", Vec::new());
        for _ in 0..reader.number(u64::from(u32::MAX), "the number of queues")? {
            let name = reader.text("a queue's name")?;
            let is_fit = (1..=limits::NAME_BYTES_MAX).contains(&name.len());
            reader.check(is_fit, "a queue's name is empty or too long")?;
            reader.check(name > name_last, "queues are not in the order of their names")?;
            name_last = name;
            let number = self.find_or_create_line(name);
            let line = &mut self.lines[number as usize];
            // Queued messages are added to this total as they are restored.
            line.sent_total = reader.number(COUNTER_MAX, "a queue's total")?;
            line.dropped_total = reader.number(line.sent_total, "what a queue dropped")?;
            let left = line.sent_total - line.dropped_total;
            line.dead_lettered_total = reader.number(left, "a queue's dead letters")?;
            dead_letters.push(read_retention(reader)?);
            if self.has_operations {
                let read: Life = reader.value("a queue's settings")?;
                reader.check(read.is_possible(name), "a queue's settings contradict each other")?;
                reader.check(
                    read.settings.is_none() || !is_room(name),
                    "a waiting room has settings",
                )?;
                self.change_life(number, |life| *life = read);
            }
            if self.has_calls {
                let read: History = reader.value("a queue's history")?;
                let is_counted = read.skipped.iter().all(|it| it.count <= COUNTER_MAX);
                reader.check(is_counted, "a redrive has skipped too many messages")?;
                let line = &mut self.lines[number as usize];
                let is_fit = !line.life.is_deleted || read == History::default();
                reader.check(is_fit, "a deleted queue has a history")?;
                line.history = read;
            }
        }
        // Dead-letter queues can be resolved only after all queues are read.
        for (line, retention) in (0..).zip(dead_letters) {
            let dead_letter = retention.dead_letter.as_deref().map(|name| self.find_line(name));
            reader.check(dead_letter != Some(None), "a dead-letter queue is not there")?;
            self.set_limits(line, retention, dead_letter.flatten());
        }
        Ok(())
    }

    /// Derives what depends on all messages of a line.
    fn finish_line(&mut self, reader: &SnapshotReader<'_>, line: u32) -> Result<(), RestoreError> {
        reader
            .check(self.lines[line as usize].fits_its_life(), "a deleted queue is still there")?;
        let is_placed =
            self.has_operations || self.lines[line as usize].ends_with_the_fresh(&self.messages);
        reader.check(is_placed, NOT_PLACED)?;
        if self.lines[line as usize].groups.is_some() {
            let groups = self.derive_groups(line);
            let groups = groups
                .ok_or_else(|| reader.damaged("other groups than the ready ones have turns"))?;
            let line = &mut self.lines[line as usize];
            line.aging = groups.firsts().map(|first| (self.messages.birth(first), first)).collect();
            line.groups = Some(Box::new(groups));
        }
        self.schedule_drop(line);
        self.adopt_line(reader, line)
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
        let shift = attempts_shift(self.has_operations);
        let attempts = match flags & ATTEMPTS {
            0 => 0,
            _ => reader
                .number(((u64::from(ATTEMPTS_MAX) + 1) << shift) - 1, "a message's attempts")?
                as u32,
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
        self.messages[number].set_attempts(attempts >> shift);
        if self.has_operations && attempts & 0b100 != 0 {
            self.read_extras(reader, number)?;
        }
        if letter.is_none() {
            let line = &mut self.lines[last.queue as usize];
            let is_possible = line.push_restored(&mut self.messages, number);
            reader.check(is_possible, NOT_PLACED)?;
        }
        self.message_count += 1;
        self.read_hold(reader, number, flags, last)
    }

    fn read_extras(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        number: SlotNo,
    ) -> Result<(), RestoreError> {
        let read = Extras::read(self.has_calls, reader)?;
        let wait = &self.messages[number];
        let turn_max =
            self.lines[wait.queue as usize].groups.as_ref().map_or(0, |_| self.turn_last);
        reader.check(read.turn <= turn_max, "a message has a turn that was never given")?;
        let is_back = wait.state() != State::Leased && !wait.is_fresh();
        let token_max = if is_back { self.token_last } else { LeaseToken::ZERO };
        reader
            .check(read.lapsed <= token_max, "a message is back from a lease that it never had")?;
        let token_max = if wait.attempts() > 1 { self.token_last } else { LeaseToken::ZERO };
        reader.check(read.previous <= token_max, "a message has more leases than deliveries")?;
        reader.check(read.reborn.0 <= STAMP_MAX, "a message's age begins at no possible time")?;
        self.messages.set_lapsed(number, read.lapsed);
        self.messages.change_extras(number, |extras| *extras = read);
        Ok(())
    }

    fn read_hold(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        number: SlotNo,
        flags: u8,
        last: &mut Last,
    ) -> Result<(), RestoreError> {
        if flags & HOLD != 0 {
            let until = Hlc(reader.number(u64::MAX, "the end of a hold")?);
            let until = Hlc(until.0.wrapping_add(last.receipt.stamp.0));
            last.hold = (until, LeaseToken(reader.number(self.token_last.0, "a lease's token")?));
        }
        let (until, token) = last.hold;
        match self.messages[number].state() {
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
        let mut source = None;
        if self.has_calls {
            let ordinal = reader.number(self.lines.len() as u64, "where a dead letter failed")?;
            source = (ordinal as u32).checked_sub(1);
        }
        Ok(Letter::new(place, deliveries, stamp, sent_to).failed_in(source))
    }

    fn emptied(&self, per_queue: Option<PerQueue>) -> Self {
        Self::empty(self.dedup.emptied(), per_queue, self.body_bytes_max)
    }
}

fn read_records<'a, R: Record + BorrowDecode<'a, ()>>(
    reader: &mut SnapshotReader<'a>,
    table: &mut Expiring<R>,
    count: u64,
    on_progress: &mut dyn FnMut(usize),
) -> Result<(), RestoreError> {
    for at in 0..count {
        if at % MESSAGES_PER_PROGRESS_CALL == 0 {
            on_progress(reader.position());
        }
        let is_new = table.insert(reader.value("a key")?);
        reader.check(is_new, "a key is there twice")?;
    }
    Ok(())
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
