//! Reads the parts of a snapshot into the queues. Total: any bytes give an error, or a state that satisfies the
//! invariants. Next: `snapshot` for the format, `restoring` for the caller.

use super::entries::ENTRY_BYTES_MAX;
use super::expiring::{Expiring, Record};
use super::extras::Extras;
use super::holds::Hold;
use super::keys::{Key, PerQueue};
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
use crate::state_machine::{CommandContext, RestoreError, SnapshotReader};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::BorrowDecode;

/// No counter reaches this in a cluster's lifetime. A greater value means a damaged snapshot, so restored counters
/// cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;
/// No clock reaches this either; it leaves room for greater stamps after a restore.
const STAMP_MAX: u64 = 1 << 62;

pub(super) const NOT_PLACED: &str = "a message's state fits neither its attempts nor its place";

/// No message takes more in a snapshot.
pub(super) const MESSAGE_BYTES_MAX: usize = 512;

/// What the head of a snapshot says of the rest.
#[derive(Default, Debug)]
pub(super) struct Counts {
    pub(super) queues: u64,
    pub(super) keys: u64,
    pub(super) calls: u64,
    pub(super) receives: u64,
    pub(super) sends_since_forgetting: u64,
}

/// A queue without its messages.
pub(super) struct QueueHead<'a> {
    name: &'a str,
    /// Messages that have left it.
    gone: u64,
    dropped: u64,
    dead_lettered: u64,
    retention: Retention,
    life: Option<Life>,
    history: Option<History>,
}

/// The state carried from one message to the next: the base for deltas and omitted fields.
#[derive(Default, Debug)]
pub(super) struct Last {
    receipt: Receipt,
    queue: u32,
    len: u32,
    hold: (Hlc, LeaseToken),
    is_remembered: bool,
    /// Dead letters that are not in their queues yet, by queue and place.
    pub(super) letters: BTreeMap<(u32, Position), SlotNo>,
    /// For each queue, the first and the last of its other messages, which are chained by `next`.
    pub(super) chains: Vec<(SlotNo, SlotNo)>,
    /// The end offset of the previous queued message in its entry.
    end: u32,
    /// The numbers of entries that bodies were moved to.
    pub(super) moved_to: BTreeMap<LogIndex, u32>,
}

impl Queues {
    /// Begins anew with the head of a snapshot.
    pub(super) fn read_head(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Counts, RestoreError> {
        *self = self.emptied(None);
        let [version] = reader.array("its version")?;
        if !(VERSION..=VERSION_CALLS).contains(&version) {
            return Err(RestoreError::Version { version });
        }
        if version >= VERSION_PER_QUEUE {
            let secret = reader.number(u64::MAX, "the secret of ids")?;
            let since = LogIndex(reader.number(COUNTER_MAX, "since when ids are of a queue")?);
            *self = self.emptied(Some(PerQueue { secret, since }));
        }
        let mut counts = Counts::default();
        if version >= VERSION_OPERATIONS {
            self.has_operations = true;
            self.catalog.serial_last = reader.number(COUNTER_MAX, "the last serial number")?;
            self.turn_last = reader.number(COUNTER_MAX, "the last turn")?;
            self.key_scope_last = reader.number(COUNTER_MAX, "the last scope of keys")?;
            let keys_max = (limits::KEYS_MAX + limits::MESSAGES_PER_SEND_MAX) as u64;
            counts.keys = reader.number(keys_max, "the number of keys")?;
        }
        if version >= VERSION_CALLS {
            self.has_calls = true;
            self.deletions = reader.value("the last deletions")?;
            counts.calls = reader.number(limits::CALLS_MAX as u64, "the number of calls")?;
            counts.receives = reader.number(limits::CALLS_MAX as u64, "the number of receives")?;
        }
        self.token_last = LeaseToken(reader.number(COUNTER_MAX, "the last token")?);
        counts.sends_since_forgetting = reader.number(COUNTER_MAX, "the latest sends")?;
        counts.queues = reader.number(u64::from(u32::MAX), "the number of queues")?;
        Ok(counts)
    }

    pub(super) fn read_queue<'a>(
        &self,
        reader: &mut SnapshotReader<'a>,
    ) -> Result<QueueHead<'a>, RestoreError> {
        let name = reader.text("a queue's name")?;
        let is_fit = (1..=limits::NAME_BYTES_MAX).contains(&name.len());
        reader.check(is_fit, "a queue's name is empty or too long")?;
        let is_next = self.lines.last().is_none_or(|last| *last.name < *name);
        reader.check(is_next, "queues are not in the order of their names")?;
        let gone = reader.number(COUNTER_MAX, "a queue's total")?;
        let dropped = reader.number(gone, "what a queue dropped")?;
        let dead_lettered = reader.number(gone - dropped, "a queue's dead letters")?;
        let retention = read_retention(reader)?;
        let (mut life, mut history) = (None, None);
        if self.has_operations {
            let read: &Life = life.insert(reader.value("a queue's settings")?);
            reader.check(read.is_possible(name), "a queue's settings contradict each other")?;
            reader
                .check(read.settings.is_none() || !is_room(name), "a waiting room has settings")?;
        }
        if self.has_calls {
            let read: &History = history.insert(reader.value("a queue's history")?);
            let is_counted = read.skipped.iter().all(|it| it.count <= COUNTER_MAX);
            reader.check(is_counted, "a redrive has skipped too many messages")?;
            let is_deleted = life.as_ref().is_some_and(|life| life.is_deleted);
            reader.check(
                !is_deleted || *read == History::default(),
                "a deleted queue has a history",
            )?;
        }
        Ok(QueueHead { name, gone, dropped, dead_lettered, retention, life, history })
    }

    /// Adds a queue, and returns its limits: they may name a later one.
    pub(super) fn add_restored_queue(&mut self, head: QueueHead<'_>) -> Retention {
        let number = self.find_or_create_line(head.name);
        if let Some(read) = head.life {
            self.change_life(number, |life| *life = read);
        }
        let line = &mut self.lines[number as usize];
        // Queued messages are added to this total as they are restored.
        line.sent_total = head.gone;
        (line.dropped_total, line.dead_lettered_total) = (head.dropped, head.dead_lettered);
        line.history = head.history.unwrap_or_default();
        head.retention
    }

    pub(super) fn restore_limits(
        &mut self,
        reader: &SnapshotReader<'_>,
        line: u32,
        retention: Retention,
    ) -> Result<(), RestoreError> {
        let dead_letter = retention.dead_letter.as_deref().map(|name| self.find_line(name));
        reader.check(dead_letter != Some(None), "a dead-letter queue is not there")?;
        self.set_limits(line, retention, dead_letter.flatten());
        Ok(())
    }

    /// Derives what depends on all messages of a line.
    pub(super) fn finish_line(
        &mut self,
        reader: &SnapshotReader<'_>,
        line: u32,
    ) -> Result<(), RestoreError> {
        reader
            .check(self.lines[line as usize].fits_its_life(), "a deleted queue is still there")?;
        self.schedule_drop(line);
        self.adopt_line(reader, line)
    }

    /// Reads a message. It is linked into its queue later, once all dead letters are known.
    pub(super) fn read_message(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        last: &mut Last,
    ) -> Result<(), RestoreError> {
        let [flags] = reader.array("a message's flags")?;
        let key = Key::from_bytes(reader.array("a message's id")?);
        let state = State::from_bits(u32::from(flags & STATE_MASK));
        let is_remembered = flags & REMEMBERED != 0;
        last.read_receipt(reader, flags & ENTRY != 0)?;
        // Since level 8 some are never remembered.
        reader.check(
            self.has_calls || is_remembered >= last.is_remembered,
            "ids are not forgotten in log order",
        )?;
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
            let taken = last.letters.insert((last.queue, letter.place()), number);
            reader.check(taken.is_none(), NOT_PLACED)?;
        }
        if attempts & 0b10 != 0 {
            self.restore_body(reader, number, last)?;
        }
        self.messages[number].set_state(state);
        self.messages[number].set_attempts(attempts >> shift);
        reader.check(state != State::Leased || attempts >> shift > 0, NOT_PLACED)?;
        if self.has_operations && attempts & 0b100 != 0 {
            self.read_extras(reader, number)?;
        }
        if letter.is_none() {
            let (first, latest) = &mut last.chains[last.queue as usize];
            match core::mem::replace(latest, number) {
                NO_SLOT => *first = number,
                before => self.messages[before].next = number,
            }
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

    pub(super) fn emptied(&self, per_queue: Option<PerQueue>) -> Self {
        Self::empty(self.dedup.emptied(), per_queue, self.body_bytes_max)
    }
}

/// Changes nothing if it fails.
pub(super) fn read_record<'a, R: Record + BorrowDecode<'a, ()>>(
    reader: &mut SnapshotReader<'a>,
    table: &mut Expiring<R>,
) -> Result<(), RestoreError> {
    let is_new = table.insert(reader.value("a key")?);
    reader.check(is_new, "a key is there twice")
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
