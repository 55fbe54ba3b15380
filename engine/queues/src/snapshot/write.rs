//! Writes a snapshot, at once or in pieces while the state changes. Next: `format`.

use super::format::{
    FLAG_ENTRY_CHANGED, FLAG_HAS_ATTEMPTS, FLAG_IN_DEDUP_WINDOW, FLAG_LEASE_OR_DELAY_CHANGED,
    FLAG_LEN_CHANGED, FLAG_QUEUE_CHANGED, HAS_EXTENSION, VERSION, VERSION_WITH_IDEMPOTENT_CALLS,
    VERSION_WITH_OPERATIONS, VERSION_WITH_PER_QUEUE_IDS, attempts_shift,
};
use super::runs::{RunSearch, Walk, next_in_run};
use crate::legacy::Legacy;
use crate::protocol::message::Receipt;
use crate::protocol::settings::Retention;
use crate::snapshot::format::{
    VERSION_WITH_DELIVERY_CONTRACT, VERSION_WITH_DROPPED_MESSAGES, VERSION_WITH_SAFE_DEFAULTS,
};
use crate::state::State;
use crate::state::calls::QueueDeletionTable;
use crate::state::catalog::QueueHeader;
use crate::state::id_ranges::RangeNumber;
use crate::state::meta::SortKey;
use crate::state::schedules::Schedule;
use crate::store::expiring::{ExpiringRecord, ExpiringTable, Expiry};
use crate::store::extension::CopyOf;
use crate::store::garbage::Garbage;
use crate::store::id_expiry::Cursor;
use crate::store::key::PerQueueIdParams;
use crate::store::message::{
    MessageState, NO_SLOT, OptionalMessageFields, QueueId, QueuedMessage, Slot,
};
use crate::store::messages::MessageMetadata;
use crate::store::slab::StateVersion;
use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::{Bound, Range};
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS,
    LEVEL_SAFE_DEFAULTS,
};
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};

/// The largest number that a varint encodes in one byte.
const VARINT_BYTE_MAX: u8 = 250;

/// The state carried from one message to the next: the base for deltas and omitted fields.
#[derive(Default)]
struct PreviousMessage {
    receipt: Receipt,
    queue: u32,
    len: u32,
    hold: (Hlc, LeaseToken),
}

/// Writes one of bincode's varints; the two shortest forms are encoded inline.
#[inline(always)]
fn put_varint(number: u64, out: &mut Vec<u8>) {
    match u16::try_from(number).map(u16::to_le_bytes) {
        Ok([byte @ ..=VARINT_BYTE_MAX, 0]) => out.push(byte),
        Ok([low, high]) => out.extend_from_slice(&[VARINT_BYTE_MAX + 1, low, high]),
        Err(_) => encoding::encode_into(&number, out),
    }
}

/// Writes a value and sets its flag, unless it equals `last`.
#[inline(always)]
fn put_if_changed(flag: u8, value: u32, last: &mut u32, flags: &mut u8, out: &mut Vec<u8>) {
    if value != *last {
        *flags |= flag;
        put_varint(u64::from(value), out);
        *last = value;
    }
}

impl QueueHeader {
    fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        if legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            out.push(self.namespace as u8);
        }
        encoding::encode_into(&&*self.name, out);
        [self.gone, self.dropped, self.dead_lettered]
            .into_iter()
            .for_each(|count| put_varint(count, out));
        let Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter } =
            &self.retention;
        for max in [*max_age_millis, *max_bytes, *max_messages, max_deliveries.map(u64::from)] {
            put_varint(max.unwrap_or(0), out);
        }
        encoding::encode_into(&dead_letter.as_deref().unwrap_or(""), out);
        if legacy.has_level(LEVEL_OPERATIONS) {
            encoding::encode_into(&self.meta, out);
        }
        if let Some(history) = &self.history {
            encoding::encode_into(&(history, self.meta.tagged_settings()), out);
        }
        self.topic.iter().for_each(|(counters, _)| encoding::encode_into(counters, out));
        if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            encoding::encode_into(&(self.removals, self.routing), out);
        }
        if legacy.has_level(LEVEL_DROPPED_MESSAGES) {
            encoding::encode_into(&self.tolerated, out);
        }
        if legacy.has_level(LEVEL_SAFE_DEFAULTS) {
            encoding::encode_into(&self.pace, out);
        }
    }
}

/// The part of the snapshot that is written next.
enum Stage {
    /// The snapshot's header: its version and counters.
    Head,
    /// The queue headers in name order, starting at this index.
    Names(usize),
    /// Collects the first message of each queue, starting at this id.
    Firsts(usize),
    /// Collects the starts of the runs in a queue with dead letters.
    Runs(RunSearch),
    /// The messages in log order, merging those within the dedup window with the other queued ones.
    Messages,
    /// The deduplication keys, continuing after this expiry.
    Keys(Option<Expiry>),
    /// The records of idempotent calls, continuing after this expiry.
    Calls(Option<Expiry>),
    /// The records of idempotent receives, continuing after this expiry.
    Receives(Option<Expiry>),
    /// The subscriptions, continuing in the topic with this index in name order after this id.
    Subscriptions(usize, u64),
    Schedules,
    IdRanges,
    /// The tenants' debts, continuing after this expiry.
    Debts(Option<Expiry>),
    /// The tenants' own limits, continuing in the queue with this index in name order after this tenant.
    Overrides(usize, Arc<str>),
    /// Everything is written; the copy-on-write data kept for the snapshot can be freed.
    Done,
}

/// A snapshot that is being written.
///
/// It reads the messages as of its start, and the queue headers likewise.
pub(crate) struct SnapshotWriter {
    at: StateVersion,
    stage: Stage,
    per_queue: Option<PerQueueIdParams>,
    legacy: Legacy,
    token_last: LeaseToken,
    sends_since_forgetting: u64,
    used: u64,
    /// The counters from `State::operation_counters`; `None` below cluster level 7.
    counters: Option<[u64; 4]>,
    /// The log indexes of recent queue deletions; `None` below cluster level 8.
    deletions: Option<QueueDeletionTable>,
    /// The numbers of deduplication key, call, receive and debt records that are still to be written.
    records_left: [u64; 4],
    overrides_left: u64,
    replayed_last: u64,
    subscriptions: u64,
    /// The schedules that are still to be written.
    schedules: Vec<Arc<Schedule>>,
    /// The next range of ids to write, and how many are left.
    id_ranges: (RangeNumber, u64),
    /// The encoded fields that levels 9 and 10 add to the header.
    contract_fields: Option<Vec<u8>>,
    /// The publications that are written as gone; see `State::publications_of_purged_copies`.
    purged_publications: BTreeSet<Slot>,
    headers: Vec<QueueHeader>,
    /// The queues, and then the topics, that are not in `by_name` yet.
    sorting: BTreeMap<SortKey, QueueId>,
    /// The ids of the queues in the order of their names.
    by_name: Vec<QueueId>,
    /// Each queue's index in name order. The snapshot uses it instead of the queue id, which may differ between
    /// members.
    ordinals: Vec<u32>,
    /// The heap for merging queues into log order: each queue's next message to visit, while it has messages whose ids
    /// are outside the dedup window. A queue with dead letters is not in log order, so it has an element for each of its
    /// [runs](super::runs).
    heads: BinaryHeap<Reverse<(Position, Slot, Walk)>>,
    /// The steps of the current piece, in bytes; see [`COST_BYTES_PER_STEP`].
    cost_bytes: usize,
    remembered: (Cursor, u64),
    last: PreviousMessage,
}

impl core::fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SnapshotWriter")
            .field("headers", &self.headers.len())
            .finish_non_exhaustive()
    }
}

/// Greater than the position of any message.
const POSITION_MAX: Position = Position { index: LogIndex(u64::MAX), offset: u32::MAX };

/// Copying a queue's header is charged like writing this many snapshot bytes.
const COST_BYTES_PER_QUEUE_HEADER: usize = 128;

/// The cost charged per step, so that steps that write nothing also use up the byte budget.
const COST_BYTES_PER_STEP: usize = 4;

/// The added cost of a step along a run, whose next message is seldom in the processor's cache.
const COST_BYTES_PER_RUN_STEP: usize = 28;

impl SnapshotWriter {
    pub(crate) fn new(state: &State, at: StateVersion) -> Self {
        let ([.., keys], [calls, receives]) =
            (state.operation_counters(), state.calls.call_and_receive_counts());
        let purged_publications = state.publications_of_purged_copies();
        let purged =
            purged_publications.iter().filter(|it| !state.messages[**it].is_in_dedup_window());
        let publications = state.unremembered_publications - purged.count() as u64;
        Self {
            at,
            stage: Stage::Head,
            per_queue: state.queues.id_scope().0,
            legacy: state.legacy,
            token_last: state.token_last,
            sends_since_forgetting: state.dedup.sends_since_forgetting,
            used: state.message_count
                + state.dropped.unremembered
                + state.retained_removed_id_count()
                + publications,
            headers: Vec::with_capacity(state.queues.id_count()),
            sorting: BTreeMap::new(),
            by_name: Vec::new(),
            counters: state.legacy.has_level(LEVEL_OPERATIONS).then(|| state.operation_counters()),
            deletions: state
                .legacy
                .has_level(LEVEL_IDEMPOTENT_CALLS)
                .then(|| state.calls.deletions.clone()),
            records_left: [keys, calls, receives, state.pacing.debts.weight()],
            overrides_left: state.pacing.overrides,
            replayed_last: state.subscriptions.replayed_last,
            subscriptions: state.subscriptions.topic_of.len() as u64,
            schedules: state.schedules.iter().cloned().collect(),
            id_ranges: (state.id_ranges.first_number(), state.id_ranges.len()),
            contract_fields: state.legacy.has_level(LEVEL_DELIVERY_CONTRACT).then(|| {
                let schedules = (state.schedules.counters, state.schedules.iter().len() as u64);
                let mut fields = encoding::encode(&(
                    state.outage,
                    &state.losses.by_cause,
                    &state.definitions,
                    schedules,
                ));
                if state.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
                    let ranges = state.id_ranges.len();
                    encoding::encode_into(&(state.dropped.ledger, ranges), &mut fields);
                }
                if state.legacy.has_level(LEVEL_SAFE_DEFAULTS) {
                    let added = (
                        &state.losses.evicted,
                        state.dropped.keep_set_in,
                        state.dropped.evicted_jobs,
                        state.pacing.counts(),
                    );
                    encoding::encode_into(&added, &mut fields);
                }
                fields
            }),
            purged_publications,
            ordinals: vec![0; state.queues.id_count()],
            heads: BinaryHeap::new(),
            cost_bytes: 0,
            remembered: (state.dedup.remembered.front(), state.dedup.remembered.len()),
            last: PreviousMessage::default(),
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.headers);
        garbage.add(self.sorting);
    }

    /// Copies the headers of a state that does not change while it is written.
    pub(crate) fn copy_all_headers(&mut self, state: &State) {
        self.headers
            .extend(state.queues.iter().map(|(_, it)| QueueHeader::from_queue(it, state.legacy)));
        self.by_name = state.queues_in_snapshot();
    }

    /// Takes and sorts the next frozen headers. Returns what is left of `bytes_max` once all are done.
    pub(crate) fn take_frozen_headers(
        &mut self,
        state: &mut State,
        mut bytes_max: usize,
    ) -> Option<usize> {
        while bytes_max > 0 {
            let cost = if let Some(header) = state.queues.take_frozen_header() {
                // A free id has no name.
                if !header.name.is_empty() {
                    self.sorting.insert(
                        (header.namespace, header.name.clone()),
                        QueueId(self.headers.len() as u32),
                    );
                }
                self.headers.push(header);
                COST_BYTES_PER_QUEUE_HEADER
            } else if let Some((_, id)) = self.sorting.pop_first() {
                self.by_name.push(id);
                COST_BYTES_PER_STEP
            } else {
                return Some(bytes_max);
            };
            bytes_max = bytes_max.saturating_sub(cost);
        }
        None
    }

    /// Writes about `bytes_max` bytes, or does equivalent work. Returns whether the snapshot is complete.
    pub(crate) fn write(&mut self, state: &State, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let (start, len_max) = (out.len(), out.len().saturating_add(bytes_max));
        self.cost_bytes = 0;
        while out.len() - start + self.cost_bytes < bytes_max {
            self.cost_bytes += COST_BYTES_PER_STEP;
            self.stage = match core::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Head => self.write_header(out),
                Stage::Names(ordinal) => self.write_queue(ordinal, out),
                Stage::Firsts(queue) => self.collect_first_message(state, queue),
                Stage::Runs(search) => self.collect_run(state, search),
                Stage::Messages => self.write_consecutive_messages(state, len_max, out),
                Stage::Keys(last) => self
                    .write_record(0, &state.send_keys.records, last, out)
                    .map_or(Stage::Calls(None), |end| Stage::Keys(Some(end))),
                Stage::Calls(last) => self
                    .write_record(1, &state.calls.done, last, out)
                    .map_or(Stage::Receives(None), |end| Stage::Calls(Some(end))),
                Stage::Receives(last) => self
                    .write_record(2, &state.calls.receives, last, out)
                    .map_or(Stage::Subscriptions(0, 0), |end| Stage::Receives(Some(end))),
                Stage::Subscriptions(ordinal, after) => {
                    self.write_subscription(ordinal, after, out)
                }
                Stage::Schedules => self.write_schedule(out),
                Stage::IdRanges => self.write_id_range(state, out),
                Stage::Debts(last) => self.write_debt(state, last, out),
                Stage::Overrides(ordinal, after) => self.write_override(ordinal, &after, out),
                Stage::Done => return true,
            };
        }
        matches!(self.stage, Stage::Done)
    }

    fn write_header(&self, out: &mut Vec<u8>) -> Stage {
        match self.per_queue {
            None => out.push(VERSION),
            Some(PerQueueIdParams { secret, since }) => {
                out.push(match self.legacy.level {
                    LEVEL_SAFE_DEFAULTS.. => VERSION_WITH_SAFE_DEFAULTS,
                    LEVEL_DROPPED_MESSAGES.. => VERSION_WITH_DROPPED_MESSAGES,
                    LEVEL_DELIVERY_CONTRACT.. => VERSION_WITH_DELIVERY_CONTRACT,
                    LEVEL_IDEMPOTENT_CALLS.. => VERSION_WITH_IDEMPOTENT_CALLS,
                    LEVEL_OPERATIONS.. => VERSION_WITH_OPERATIONS,
                    _ => VERSION_WITH_PER_QUEUE_IDS,
                });
                put_varint(secret, out);
                put_varint(since.0, out);
                self.counters.into_iter().flatten().for_each(|counter| put_varint(counter, out));
                if let Some(deletions) = &self.deletions {
                    let [_, calls, receives, _] = self.records_left;
                    encoding::encode_into(&(deletions, calls, receives), out);
                    encoding::encode_into(&(self.replayed_last, self.subscriptions), out);
                }
                out.extend(self.contract_fields.iter().flatten());
            }
        }
        put_varint(self.token_last.0, out);
        put_varint(self.sends_since_forgetting, out);
        put_varint(self.by_name.len() as u64, out);
        Stage::Names(0)
    }

    fn write_queue(&mut self, ordinal: usize, out: &mut Vec<u8>) -> Stage {
        let Some(&id) = self.by_name.get(ordinal) else {
            put_varint(self.used, out);
            return Stage::Firsts(0);
        };
        self.ordinals[id.index()] = ordinal as u32;
        self.headers[id.index()].write(self.legacy, out);
        Stage::Names(ordinal + 1)
    }

    /// Advances to the record after `last`, and writes it if it belongs to the snapshot. Returns `None` once
    /// `records_left[counter]` is 0.
    fn write_record<R: ExpiringRecord>(
        &mut self,
        counter: usize,
        table: &ExpiringTable<R>,
        last: Option<Expiry>,
        out: &mut Vec<u8>,
    ) -> Option<Expiry> {
        // Stop by count: records added since the snapshot began could otherwise prolong the walk for ever.
        let left = Some(&mut self.records_left[counter]).filter(|left| **left > 0)?;
        let next = table.first_expiring_after(last, self.at == StateVersion::Freeze);
        let (record, belongs) = next.expect("as many as were counted");
        if belongs {
            *left -= 1;
            record.write(self.legacy, out);
        }
        Some(record.end())
    }

    fn write_subscription(&mut self, ordinal: usize, after: u64, out: &mut Vec<u8>) -> Stage {
        if self.subscriptions == 0 {
            return self.write_schedule(out);
        }
        let topic = self.headers[self.by_name[ordinal].index()].topic.as_ref();
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let Some((id, subscriber)) = topic.and_then(|(_, all)| all.range(later).next()) else {
            return Stage::Subscriptions(ordinal + 1, 0);
        };
        encoding::encode_into(&(ordinal as u32, id), out);
        subscriber.write(self.legacy, out);
        self.subscriptions -= 1;
        Stage::Subscriptions(ordinal, *id)
    }

    fn write_schedule(&mut self, out: &mut Vec<u8>) -> Stage {
        let Some(schedule) = self.schedules.pop() else { return Stage::IdRanges };
        schedule.write(self.legacy, out);
        Stage::Schedules
    }

    fn write_id_range(&mut self, state: &State, out: &mut Vec<u8>) -> Stage {
        let (number, left @ 1..) = self.id_ranges else { return self.write_debt(state, None, out) };
        state.id_ranges.get(number).write(out);
        self.id_ranges = (number.wrapping_add(1), left - 1);
        Stage::IdRanges
    }

    fn write_debt(&mut self, state: &State, last: Option<Expiry>, out: &mut Vec<u8>) -> Stage {
        match self.write_record(3, &state.pacing.debts, last, out) {
            Some(end) => Stage::Debts(Some(end)),
            None => self.write_override(0, "", out),
        }
    }

    fn write_override(&mut self, ordinal: usize, after: &str, out: &mut Vec<u8>) -> Stage {
        if self.overrides_left == 0 {
            return Stage::Done;
        }
        let all = self.headers[self.by_name[ordinal].index()].overrides.all();
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let Some((tenant, own)) = all.range::<str, _>(later).next() else {
            return Stage::Overrides(ordinal + 1, Arc::default());
        };
        encoding::encode_into(&(ordinal as u32, tenant, own), out);
        self.overrides_left -= 1;
        Stage::Overrides(ordinal, tenant.clone())
    }

    fn collect_first_message(&mut self, state: &State, queue: usize) -> Stage {
        match self.headers.get(queue) {
            None => return Stage::Messages,
            Some(head) if head.unremembered == 0 => {}
            Some(head) if head.has_dead_letters => {
                return Stage::Runs(RunSearch::new(queue, head.first));
            }
            Some(head) => self.push_merge_candidate(state, head.first),
        }
        Stage::Firsts(queue + 1)
    }

    fn push_merge_candidate(&mut self, state: &State, slot: Slot) {
        self.heads.push(Reverse((state.messages.position_at(self.at, slot), slot, Walk::Messages)));
    }

    fn push_walk(&mut self, state: &State, slot: Slot, walk: Walk) {
        self.heads.push(Reverse((walk.position(&state.messages, self.at, slot), slot, walk)));
    }

    fn collect_run(&mut self, state: &State, mut search: RunSearch) -> Stage {
        self.cost_bytes += COST_BYTES_PER_RUN_STEP;
        let Some((slot, walks)) = search.step(&state.messages, self.at) else {
            return Stage::Firsts(search.queue + 1);
        };
        walks.for_each(|walk| self.push_walk(state, slot, walk));
        Stage::Runs(search)
    }

    fn continue_run(&mut self, state: &State, slot: Slot, walk: Walk) {
        self.cost_bytes += COST_BYTES_PER_RUN_STEP;
        if let Some(next) = next_in_run(&state.messages, self.at, slot) {
            self.push_walk(state, next, walk);
        }
    }

    /// Writes the publication of the message in `slot`, unless it has none or that is written elsewhere.
    fn write_publication_of(&mut self, state: &State, slot: Slot, out: &mut Vec<u8>) {
        let Some(CopyOf { publication, .. }) = state.messages.copy_of_at(self.at, slot) else {
            return;
        };
        let mut rows = state.messages.metadata_in_chunk(self.at, publication..NO_SLOT);
        let row = rows.next().expect("the range is not empty");
        let is_remembered = row.message.expect("it has a copy").is_in_dedup_window();
        if !is_remembered && row.receipt.position != self.last.receipt.position {
            self.write_message(state, &row, out);
        }
    }

    fn next_position_past_dedup_window(&self) -> Position {
        self.heads.peek().map_or(POSITION_MAX, |Reverse((position, ..))| *position)
    }

    /// Handles the next message in log order, and its successors in consecutive slots, until `out` is `len_max` bytes
    /// long.
    fn write_consecutive_messages(
        &mut self,
        state: &State,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Stage {
        let (cursor, left) = &mut self.remembered;
        let slots = (*left > 0).then(|| {
            let Range { start, end } = state
                .dedup
                .remembered
                .consecutive_range_at(cursor)
                .expect("as many as were counted");
            // The last range of slots may have grown since the snapshot began.
            start..start + u32::try_from(*left).unwrap_or(u32::MAX).min(end - start)
        });
        let position = |it: &Range<Slot>| state.messages.position_at(self.at, it.start);
        let remembered = slots.as_ref().map_or(POSITION_MAX, position);
        if let Some(slots) = slots.filter(|_| remembered < self.next_position_past_dedup_window()) {
            self.write_messages_in_dedup_window(state, slots, len_max, out);
        } else if let Some(Reverse((_, slot, walk))) = self.heads.pop() {
            match walk {
                Walk::Messages => {
                    self.write_messages_past_dedup_window(state, slot, remembered, len_max, out)
                }
                Walk::Publications => {
                    self.write_publication_of(state, slot, out);
                    self.continue_run(state, slot, walk);
                }
            }
        } else {
            return Stage::Keys(None);
        }
        Stage::Messages
    }

    fn write_messages_in_dedup_window(
        &mut self,
        state: &State,
        slots: Range<Slot>,
        len_max: usize,
        out: &mut Vec<u8>,
    ) {
        let (end, mut written) = (self.next_position_past_dedup_window(), 0);
        for row in state
            .messages
            .metadata_in_chunk(self.at, slots)
            .take_while(|it| it.receipt.position < end)
        {
            self.write_message(state, &row, out);
            written += 1;
            if out.len() >= len_max {
                break;
            }
        }
        self.remembered.0.advance_cursor(written);
        self.remembered.1 -= u64::from(written);
    }

    /// Writes a queue's messages whose ids are outside the dedup window, starting at `first`. Stops before
    /// `remembered`, the position of the next message within that window.
    fn write_messages_past_dedup_window(
        &mut self,
        state: &State,
        first: Slot,
        remembered: Position,
        len_max: usize,
        out: &mut Vec<u8>,
    ) {
        let (end, mut next) = (self.next_position_past_dedup_window().min(remembered), first);
        for row in state.messages.metadata_in_chunk(self.at, first..NO_SLOT) {
            if next != first && row.receipt.position >= end {
                break;
            }
            let message = row.message.expect("the message is queued");
            if !message.is_in_dedup_window() {
                self.write_message(state, &row, out);
            }
            let queue = &mut self.headers[message.queue.index()];
            queue.unremembered -= u64::from(!message.is_in_dedup_window());
            if queue.unremembered == 0 {
                return;
            }
            if queue.has_dead_letters {
                return self.continue_run(state, row.slot, Walk::Messages);
            }
            next = message.next;
            if next != row.slot + 1 || out.len() >= len_max {
                break;
            }
        }
        self.push_merge_candidate(state, next);
    }

    #[inline(always)]
    fn write_message(&mut self, state: &State, row: &MessageMetadata<'_>, out: &mut Vec<u8>) {
        let MessageMetadata { slot, key, receipt, message, extras, may_be_extended } = *row;
        // All purged messages were freed before the state was frozen, so only a snapshot of the live state must skip
        // them.
        let is_purged = self.at == StateVersion::Now
            && message.is_some()
            && (state.is_detached(slot) || self.purged_publications.contains(&slot));
        let message = if is_purged { None } else { message };
        let message_state = message.map_or(MessageState::Gone, QueuedMessage::state);
        let last = &mut self.last;
        let flags_at = out.len();
        let mut flags = message_state.bits() as u8;
        flags |= if message.is_none_or(QueuedMessage::is_in_dedup_window) {
            FLAG_IN_DEDUP_WINDOW
        } else {
            0
        };
        out.push(flags);
        out.extend_from_slice(&key.to_bytes());

        let Receipt { position: Position { index, offset }, term, stamp } = last.receipt;
        if receipt.position.index == index {
            put_varint(u64::from(receipt.position.offset - offset), out);
        } else {
            flags |= FLAG_ENTRY_CHANGED;
            put_varint(receipt.position.index.0 - index.0, out);
            put_varint(receipt.term.0 - term.0, out);
            put_varint(receipt.stamp.0 - stamp.0, out);
            put_varint(u64::from(receipt.position.offset), out);
        }
        last.receipt = receipt;

        if let Some(message) = message {
            let ordinal = self.ordinals.get(message.queue.index()).copied().unwrap_or(last.queue);
            put_if_changed(FLAG_QUEUE_CHANGED, ordinal, &mut last.queue, &mut flags, out);
            put_if_changed(FLAG_LEN_CHANGED, message.len, &mut last.len, &mut flags, out);
            let what =
                u32::from(message.is_dead_letter()) | u32::from(message.is_body_relocated()) << 1;
            let extension =
                if may_be_extended { state.messages.extension_at(self.at, slot) } else { None };
            let what = what | u32::from(extras.is_some()) << 2;
            let what = what | if extension.is_some() { HAS_EXTENSION } else { 0 };
            let attempts = message.attempts() << attempts_shift(self.legacy);
            put_if_changed(FLAG_HAS_ATTEMPTS, attempts | what, &mut 0, &mut flags, out);
            if what != 0 {
                extension.iter().for_each(|extension| extension.write(self.legacy, out));
                self.write_optional_fields(state, slot, extras, out);
            }
            if message_state != MessageState::Available {
                flags |= self.write_lease_or_delay(state, out);
            }
        }
        out[flags_at] = flags;
    }

    /// Writes the current message's optional fields: dead-letter metadata, the position of a relocated body, and
    /// extras.
    fn write_optional_fields(
        &self,
        state: &State,
        slot: Slot,
        extras: Option<&OptionalMessageFields>,
        out: &mut Vec<u8>,
    ) {
        let receipt = self.last.receipt;
        if let Some(letter) = state.messages.dead_letter_at(self.at, slot) {
            put_varint(letter.queue_position().index.0 - receipt.position.index.0, out);
            put_varint(u64::from(letter.queue_position().offset), out);
            put_varint(letter.stamp.0 - receipt.stamp.0, out);
            put_varint(u64::from(letter.deliveries), out);
            let sent_to = letter.sent_to().map(|queue| self.ordinals[queue.index()]);
            sent_to.into_iter().for_each(|ordinal| put_varint(u64::from(ordinal), out));
            if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
                put_varint(
                    letter.source().map_or(0, |it| u64::from(self.ordinals[it.index()]) + 1),
                    out,
                );
            }
            if self.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
                encoding::encode_into(&(letter.dropped, letter.is_undated_copy), out);
            }
        }
        if let Some(Position { index, offset }) =
            state.messages.relocated_position_at(self.at, slot)
        {
            put_varint(index.0 - receipt.position.index.0, out);
            put_varint(u64::from(offset), out);
        }
        extras.into_iter().for_each(|extras| extras.write(self.legacy, out));
    }

    /// Writes the current message's deadline and lease token, unless they equal the last ones written. Returns
    /// `FLAG_LEASE_OR_DELAY_CHANGED` if it wrote them, else 0.
    fn write_lease_or_delay(&mut self, state: &State, out: &mut Vec<u8>) -> u8 {
        let Receipt { position, stamp, .. } = self.last.receipt;
        let hold = match self.at {
            StateVersion::Now => state.leases.find(position),
            StateVersion::Freeze => state.leases.find_at_snapshot_start(position),
        };
        let Some(hold) = hold.filter(|hold| (hold.until, hold.token) != self.last.hold) else {
            return 0;
        };
        self.last.hold = (hold.until, hold.token);
        put_varint(hold.until.0.wrapping_sub(stamp.0), out);
        put_varint(hold.token.0, out);
        FLAG_LEASE_OR_DELAY_CHANGED
    }
}

impl State {
    /// The last serial number (of a revision or redrive), the last rank given to a ready group, the last namespace of
    /// deduplication keys, and the number of those keys.
    pub(super) fn operation_counters(&self) -> [u64; 4] {
        let keys = self.send_keys.records.records().len() as u64;
        [self.queues.serial_last, self.turn_last, self.send_keys.scope_last, keys]
    }

    /// The queues in name order, excluding deleted queues that are kept only because purged messages that await freeing
    /// refer to them. Slow.
    pub(super) fn queues_in_snapshot(&self) -> Vec<QueueId> {
        let mut references: Vec<u64> =
            self.queues.iter().map(|(_, queue)| queue.references).collect();
        let detached = self.detached.iter(&self.messages);
        for letter in
            detached.filter_map(|slot| self.messages.dead_letter_at(StateVersion::Now, slot))
        {
            letter
                .source()
                .into_iter()
                .chain(letter.sent_to())
                .for_each(|id| references[id.index()] -= 1);
        }
        let is_needed =
            |id: &QueueId| references[id.index()] > 0 || !self.queues[*id].meta.is_deleted;
        self.queues.ids_by_name_after(None).filter(is_needed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_bincode_writes_them() {
        for number in (0..70_000).chain([u32::MAX.into(), u64::MAX]) {
            let mut written = Vec::new();
            put_varint(number, &mut written);
            assert_eq!(written, encoding::encode(&number), "{number}");
        }
    }
}
