//! The queues of the reference model, as simple as possible.
//!
//! Owns the expected reply to every command and read. Written from the documented behaviour, independently of
//! `queues`, with which it shares only types: messages are in ordered maps by position, and nothing is linked or
//! cached. Optimised only where it stays simple: deadlines are sorted, queues have numbers and running counts, and ids
//! are in a hash table.
//! Next: `queue` for one queue; `commands`, `operations`, `calls`, `lifecycle` and `reads` for the requests; `topics`,
//! `transactions` and `replays` for copies; `pools` for what a full cluster refuses; `model` adds the sessions.

mod age;
mod audit;
mod calls;
mod commands;
mod consent;
mod dates;
mod dropped;
mod expiry;
mod failures;
mod id_ranges;
mod job;
mod jobs;
mod journal;
mod leaps;
mod lifecycle;
mod limits;
mod operations;
mod pools;
mod queue;
mod reads;
mod replays;
mod room;
mod routing;
mod situations;
mod size_limit;
mod tenancy;
mod tenants;
mod topic_reads;
mod topics;
mod transactions;
mod transitions;

pub(crate) use journal::{MessageChange, RemovedMessage};
pub(crate) use leaps::Expiry;
pub(crate) use queue::REORDER_PREFIX;

use crate::checkers::coverage::pairs::FeaturePairs;
use crate::checkers::coverage::probes::HOLD_AT_DEADLINE;
use crate::history::request::Request;
use crate::support::fixed_hash::DeterministicHash;
use calls::CallScope;
use engine::agreement::{
    Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS,
    LEVEL_LEFTOVER_REORDER_BUFFERS, LEVEL_MIN, LEVEL_OPERATIONS, LEVEL_SAFE_DEFAULTS,
    LEVEL_SETTINGS, LEVEL_WITH_TIME_EXCHANGE, ReplicatedSettings,
};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::limits::bounds::{
    DROPS_PER_ENTRY_MAX, EXPIRIES_PER_ADVANCE_MAX, FORGET_PER_ADVANCE_MIN,
};
use engine::state_machine::CommandContext;
use queue::{DedupKey, HoldState, Queue, QueueNumber, QueuedMessage};
use queues::{
    DropCause, FailureCause, Invalid, Receipt, RemovalCause, Reply, Retention, Settlement,
    TopicAction,
};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// The first byte of an encoded send with transient ids.
const TAG_SEND_TRANSIENT_IDS: u8 = 10;

/// How long the ids of a send are remembered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum IdRetention {
    /// Until the message is removed and the deduplication window has passed.
    DedupWindow,
    /// Until the message is removed; for transient ids.
    WhileQueued,
}

#[derive(Clone, Copy, Debug)]
struct RememberedMessageId {
    receipt: Receipt,
    /// The queue that holds the message, or held it last.
    queue: QueueNumber,
    is_waiting: bool,
    is_in_window: bool,
}

/// The reference model of all queues.
#[derive(Clone, Debug)]
pub struct QueueModel {
    /// All queues, including deleted ones: one element for each name that was ever used.
    queues: Vec<Queue>,
    /// The index in `queues` of each existing queue, by name.
    numbers: BTreeMap<String, QueueNumber>,
    /// The queues that may need a timer: those with a running redrive, and those that expire when unused.
    timed: Vec<QueueNumber>,
    /// The last number assigned to a settings revision or a redrive; they share one counter.
    serial_last: u64,
    /// The log time of the latest entry.
    now: Hlc,
    /// The queues that have retention limits, or have had a message with a time to live.
    limited: Vec<QueueNumber>,
    /// How many more messages retention limits may drop while the current log entry is applied.
    drops_left: u32,
    /// How many ids the deduplication window held before the last log entry's commands were applied.
    window_len_before: usize,
    /// Whether ids are scoped per queue, so that one id in two queues means two messages.
    are_ids_per_queue: bool,
    /// The feature level that the members have agreed on.
    level: u16,
    /// The reorder buffer of each ordered queue.
    rooms: BTreeMap<QueueNumber, QueueNumber>,
    ids: HashMap<DedupKey, RememberedMessageId, DeterministicHash>,
    window: VecDeque<(Hlc, DedupKey)>,
    id_ranges: id_ranges::IdRanges,
    /// Limit on remembered ids of messages that have left their queues.
    gone_max: u64,
    deadlines: BTreeSet<(Hlc, Position, QueueNumber)>,
    /// Maps each dead-lettered message's original log position to its sort key in its current queue.
    letters: BTreeMap<Position, Position>,
    /// The sort key to assign to the next dead-lettered message.
    place_next: Position,
    token_last: LeaseToken,
    window_millis: u64,
    /// The index of the latest log entry.
    index: LogIndex,
    topics: topics::Topics,
    calls: calls::Calls,
    dropped: dropped::Dropped,
    debts: limits::Debts,
    /// The new messages of the current command that are too large for their queues.
    oversized: Vec<(QueueNumber, Position)>,
    pools: pools::CapacityPools,
    leaps: leaps::LogTimeJumps,
    /// The name that the consumer has given, during its receive.
    worker: Option<std::sync::Arc<str>>,
    pub(crate) pairs: FeaturePairs,
    /// The changes to messages since the last `take_journal`; `None` until its first call.
    journal: Option<Vec<(Position, MessageChange)>>,
    /// The length of the journal after the last command itself. Limits act after any command, and have made the rest.
    pub(super) journal_len_after_command: usize,
}

impl QueueModel {
    /// An empty model with this dedup window.
    #[must_use]
    pub fn new(window_millis: u64) -> Self {
        Self {
            queues: Vec::new(),
            numbers: BTreeMap::new(),
            timed: Vec::new(),
            serial_last: 0,
            now: Hlc::ZERO,
            limited: Vec::new(),
            window_len_before: 0,
            drops_left: DROPS_PER_ENTRY_MAX.get(),
            are_ids_per_queue: false,
            level: LEVEL_MIN,
            rooms: BTreeMap::new(),
            ids: HashMap::default(),
            window: VecDeque::new(),
            id_ranges: id_ranges::IdRanges::default(),
            gone_max: u64::MAX,
            deadlines: BTreeSet::new(),
            letters: BTreeMap::new(),
            place_next: Position::default(),
            token_last: LeaseToken::ZERO,
            window_millis,
            index: LogIndex::ZERO,
            topics: topics::Topics::default(),
            calls: calls::Calls::default(),
            dropped: dropped::Dropped::default(),
            debts: limits::Debts::default(),
            oversized: Vec::new(),
            pools: pools::CapacityPools::default(),
            leaps: leaps::LogTimeJumps::default(),
            worker: None,
            pairs: FeaturePairs::default(),
            journal: None,
            journal_len_after_command: 0,
        }
    }

    /// Advances log time to `now` for the entry at `index`: expired leases and delays end, a redrive continues, unused
    /// queues are deleted, limits drop messages, a replay continues, and ids leave the deduplication window.
    pub fn advance(&mut self, index: LogIndex, now: Hlc) {
        (self.index, self.now) = (index, now);
        // Messages that are dead-lettered now sort after all messages that the previous log entry sent.
        self.place_next = Position { index: LogIndex(index.0 - 1), offset: 1 << 31 };
        for _ in 0..EXPIRIES_PER_ADVANCE_MAX.get() {
            let due = self.deadlines.first().copied().filter(|(until, ..)| *until <= now);
            let Some((until, position, queue)) = due else { break };
            HOLD_AT_DEADLINE.hit_if(until == now);
            let holder = self.message_mut(queue, position).holder;
            if matches!(holder, HoldState::Receiver { token, .. } if self.leaps.token_before_contract < token && token <= self.leaps.token_before_outage)
            {
                self.message_mut(queue, position).excuse();
            }
            let would_drop = self.queues[queue].settings.retention.dead_letter.is_none();
            match holder {
                HoldState::Receiver { .. } if self.end_attempt(queue, position, None, None) => {}
                HoldState::Receiver { token, .. }
                    if would_drop && self.leaps.is_lease_ended_by_time_jump(until) =>
                {
                    self.message_mut(queue, position).lapsed = Some(token);
                    self.set_holder(queue, position, HoldState::Nobody);
                    self.note_return(queue, position);
                }
                HoldState::Receiver { .. } => {
                    self.fail(queue, position, 0, FailureCause::LeaseExpired)
                }
                _ => self.end_delay(queue, position),
            }
        }
        self.continue_redrive();
        self.delete_unused_queues();
        self.delete_abandoned_queues();
        (self.drops_left, self.topics.entry_work) = (DROPS_PER_ENTRY_MAX.get(), 0);
        self.drop_messages_over_limits(true);
        self.end_due_holds();
        self.continue_replay();
        self.free_expired_dedup_records();
        self.cap_requeued_message_counts();
        let sends = self.window.len() - self.window_len_before;
        for _ in 0..FORGET_PER_ADVANCE_MIN.get() + 2 * sends as u64 {
            let Some((stamp, name)) = self.window.front().copied() else { break };
            if stamp.after_millis(self.window_millis) >= self.dedup_expiry_time()
                && !self.has_too_many_removed_ids()
            {
                break;
            }
            self.window.pop_front();
            self.leave_window(name);
        }
        self.window_len_before = self.window.len();
        self.free_expired_id_ranges();
        self.discard_due_dropped();
    }

    /// From now on `ids` has this id only while its message is queued.
    fn leave_window(&mut self, name: DedupKey) {
        let known = self.ids.get_mut(&name).expect("ids in the window are known");
        known.is_in_window = false;
        self.topics.ids_beyond_window +=
            u64::from(known.is_waiting && self.queues[known.queue].is_topic);
        if !known.is_waiting {
            self.ids.remove(&name);
        }
    }

    fn has_too_many_removed_ids(&self) -> bool {
        let known = self.ids.len() as u64;
        known > self.gone_max && known - self.message_count() > self.gone_max
    }

    /// The total number of messages in all queues.
    pub(crate) fn message_count(&self) -> u64 {
        self.queues.iter().map(|queue| queue.messages.len() as u64).sum()
    }

    /// Applies the feature level and the settings that the members have agreed on. They take effect with the next
    /// command.
    pub fn agree(&mut self, agreement: &Agreement) {
        let ReplicatedSettings { dedup_window_millis, remembered_ids_max, .. } = agreement.settings;
        self.window_millis = dedup_window_millis;
        self.gone_max =
            if agreement.level >= LEVEL_IDEMPOTENT_CALLS { u64::MAX } else { remembered_ids_max };
        self.pools.ids_max = remembered_ids_max;
        self.pools.state_bytes_max = agreement.state.bytes_max;
        self.are_ids_per_queue = agreement.level >= LEVEL_SETTINGS;
        if !self.level_supports_idempotent_calls() && agreement.level >= LEVEL_IDEMPOTENT_CALLS {
            self.calls.since = self.index;
        }
        let had_contract = self.has_contract();
        self.level = agreement.level;
        if self.has_contract() && !had_contract {
            self.leaps.token_before_contract = self.token_last;
            self.note_outage(self.now);
            self.adopt_running_replays();
        }
        self.find_reorder_buffers();
    }

    /// Rebuilds `rooms`: a queue with the prefix `REORDER_PREFIX` is the reorder buffer of its dead-letter queue.
    fn find_reorder_buffers(&mut self) {
        let rooms = self.numbers.iter().filter_map(|(name, room)| {
            let Retention { max_age_millis, dead_letter, .. } =
                &self.queues[*room].settings.retention;
            let (named, queue) = (name.strip_prefix(REORDER_PREFIX)?, dead_letter.as_ref()?);
            let counts = match self.level {
                ..LEVEL_WITH_TIME_EXCHANGE => false,
                LEVEL_WITH_TIME_EXCHANGE..LEVEL_LEFTOVER_REORDER_BUFFERS => {
                    max_age_millis.is_some()
                }
                LEVEL_LEFTOVER_REORDER_BUFFERS.. => named == queue,
            };
            counts.then_some((*self.numbers.get(queue)?, *room))
        });
        self.rooms = rooms.collect();
    }

    fn find_or_create(&mut self, name: &str) -> QueueNumber {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.queue_number(name).unwrap_or_else(|| {
            self.queues.push(Queue::with_name(name));
            self.queues.len() - 1
        });
        self.numbers.insert(name.to_owned(), number);
        if self.level_supports_operations() {
            let queue = &mut self.queues[number];
            (queue.created, queue.modified) = (self.now, self.now);
            queue.created_in = self.index;
        }
        number
    }

    /// The index of the queue with this name, even if it was deleted.
    fn queue_number(&self, name: &str) -> Option<QueueNumber> {
        let deleted = || self.queues.iter().position(|queue| queue.name == name && !queue.is_topic);
        self.numbers.get(name).copied().or_else(deleted)
    }

    fn level_supports_operations(&self) -> bool {
        self.level >= LEVEL_OPERATIONS
    }

    fn keeps_dropped(&self) -> bool {
        self.level >= LEVEL_DROPPED_MESSAGES
    }

    pub(super) fn has_safe_defaults(&self) -> bool {
        self.level >= LEVEL_SAFE_DEFAULTS
    }

    fn has_contract(&self) -> bool {
        self.level >= LEVEL_DELIVERY_CONTRACT
    }

    pub(crate) fn level_supports_idempotent_calls(&self) -> bool {
        self.level >= LEVEL_IDEMPOTENT_CALLS
    }

    /// The key by which a message is sorted in its queue: its log `position`, unless it was moved from another queue.
    fn sort_key(&self, position: Position) -> Position {
        *self.letters.get(&position).unwrap_or(&position)
    }

    fn message(&self, queue: QueueNumber, position: Position) -> Option<&QueuedMessage> {
        let message = self.queues[queue].messages.get(&self.sort_key(position))?;
        (message.receipt.position == position).then_some(message)
    }

    fn message_mut(&mut self, queue: QueueNumber, position: Position) -> &mut QueuedMessage {
        let place = self.sort_key(position);
        self.queues[queue].messages.get_mut(&place).expect("the caller found the message")
    }

    /// Whether a message has reached its queue's delivery limit.
    fn is_at_delivery_limit(&self, queue: QueueNumber, position: Position) -> bool {
        let Some(max) = self.queues[queue].settings.retention.max_deliveries else { return false };
        let message = self.message(queue, position).expect("the caller found the message");
        message.counted_deliveries() >= max
    }

    /// Ends a lease or delay: the message becomes available after `delay_millis`, or at its delivery limit is
    /// dead-lettered or dropped.
    fn release(
        &mut self,
        queue: QueueNumber,
        position: Position,
        delay_millis: u64,
        cause: FailureCause,
    ) {
        let level_supports_operations = self.level_supports_operations();
        let message = self.message_mut(queue, position);
        if let HoldState::Receiver { token, .. } = message.holder {
            message.lapsed = level_supports_operations.then_some(token);
        }
        let is_rejected = matches!(cause, FailureCause::Rejected { .. });
        let is_spent = is_rejected || self.is_at_delivery_limit(queue, position);
        let dead_letter = self.queues[queue].settings.retention.dead_letter.clone();
        if is_spent && self.must_dead_letter_wait(queue, dead_letter.as_deref()) {
            return self.wait_for_room(queue, position, cause);
        }
        let is_delayed = delay_millis > 0 && !is_spent;
        let until = self.now.after_millis(delay_millis);
        self.set_holder(
            queue,
            position,
            if is_delayed { HoldState::Delay { until } } else { HoldState::Nobody },
        );
        if !is_spent {
            if !is_delayed && self.level_supports_idempotent_calls() {
                self.note_return(queue, position);
            }
            return;
        }
        match dead_letter {
            Some(to) => self.dead_letter(queue, position, &to, cause),
            None if is_rejected => {
                self.drop_message(queue, position, DropCause::Rejected, Some(cause))
            }
            None => self.drop_message(queue, position, DropCause::MaxDeliveries, Some(cause)),
        }
    }

    fn dead_letter(
        &mut self,
        queue: QueueNumber,
        position: Position,
        dead_letter: &str,
        cause: FailureCause,
    ) {
        if self.must_dead_letter_wait(queue, Some(dead_letter)) {
            return self.wait_for_room(queue, position, cause);
        }
        self.count_removal(queue, position, RemovalCause::DeadLettered);
        self.queues[queue].dead_lettered_total += 1;
        if self.level_supports_idempotent_calls() {
            self.message_mut(queue, position).source = Some(queue);
        }
        let is_recreated = !self.numbers.contains_key(dead_letter) && !failures::is_expiry(&cause);
        let to = self.find_or_create(dead_letter);
        if is_recreated && self.has_contract() && !self.queues[to].is_room {
            self.queues[to].settings.grouped = self.queues[queue].settings.grouped;
        }
        self.move_to_end(
            queue,
            position,
            to,
            self.level_supports_idempotent_calls().then_some(cause),
        );
    }

    /// Moves an available or delayed message to the end of the queue `to`.
    fn move_to_end(
        &mut self,
        queue: QueueNumber,
        position: Position,
        to: QueueNumber,
        cause: Option<FailureCause>,
    ) {
        self.restart_age_of_next_in_group(queue, position);
        let place = self.letters.insert(position, self.place_next).unwrap_or(position);
        let mut message = self.take_out(queue, place);
        if self.queues[queue].is_room {
            // Leaving a reorder buffer does not count as a delivery.
            message.attempts = 0;
            message.source = None;
        } else {
            (message.ttl, message.cause) = (None, cause);
        }
        if let Some(until) = message.holder.held_until() {
            self.deadlines.remove(&(until, position, queue));
            message.holder = HoldState::Nobody;
        }
        let is_stored = !self.queues[queue].is_room || self.is_too_large(to, message.len);
        self.append_moved(to, message, is_stored);
    }

    /// A message that `is_stored`, rather than new, evicts nothing.
    fn append_moved(&mut self, to: QueueNumber, mut message: QueuedMessage, is_stored: bool) {
        let len = message.len;
        message.is_undated_copy = false;
        (message.previous, message.is_seen, message.age_from) = (None, false, Hlc::ZERO);
        message.attempts_before = message.attempts;
        (message.excused, message.is_excused, message.is_backing_off) = (0, false, false);
        (message.arrival, message.arrived_in, message.lapsed) = (self.now, self.index, None);
        if message.origin.is_none() && !message.is_restored {
            self.ids.get_mut(&message.name).expect("waiting messages' ids are known").queue = to;
        }
        self.insert(to, self.place_next, message);
        if is_stored {
            self.tolerate(to, len);
        }
        self.place_next.offset += 1;
    }

    fn insert(&mut self, queue: QueueNumber, place: Position, mut message: QueuedMessage) {
        self.restart_age_during_hold(&mut message);
        let position = message.receipt.position;
        if message.ttl.is_some() && !self.limited.contains(&queue) {
            self.limited.push(queue);
        }
        self.queues[queue].sent_total += 1;
        let tenant = self.queues[queue].tenant_of(&message).map(String::from);
        self.queues[queue].insert(place, message);
        self.update_turn(queue, tenant.as_deref());
        self.journal_arrival(queue, position);
    }

    fn take_out(&mut self, queue: QueueNumber, place: Position) -> QueuedMessage {
        let message = QueuedMessage { is_snoozed: false, ..self.queues[queue].remove(place) };
        self.update_turn(queue, self.queues[queue].tenant_of(&message));
        message
    }

    /// Applies a write, and returns the expected reply.
    pub fn apply(&mut self, context: CommandContext, command: &Request) -> Reply {
        self.apply_with(context, command, IdRetention::DedupWindow)
    }

    /// Like [`apply`](Self::apply), for a command that the log holds as `bytes`. Only these show transient ids.
    pub(crate) fn apply_logged(
        &mut self,
        context: CommandContext,
        command: &Request,
        bytes: &[u8],
    ) -> Reply {
        let is_transient = bytes.first() == Some(&TAG_SEND_TRANSIENT_IDS);
        let ids = if is_transient { IdRetention::WhileQueued } else { IdRetention::DedupWindow };
        self.apply_with(context, command, ids)
    }

    fn apply_with(
        &mut self,
        context: CommandContext,
        command: &Request,
        ids: IdRetention,
    ) -> Reply {
        (self.index, self.now) = (context.index, context.log_time);
        self.place_next = Position { index: context.index, offset: context.offset };
        let reply = match command {
            Request::Operation(operation) => self.perform(context, operation),
            Request::Transaction(_) | Request::Topic(_)
                if !self.level_supports_idempotent_calls() =>
            {
                Reply::Invalid(Invalid::Undecodable)
            }
            Request::Topic(it)
                if matches!(it.action, TopicAction::Isolate(_)) && !self.has_contract()
                    || it.consent.is_some() && !self.has_safe_defaults() =>
            {
                Reply::Invalid(Invalid::Undecodable)
            }
            Request::Transaction(it)
                if !self.has_contract()
                    && it.settle.iter().any(|it| it.2 == Settlement::Reject)
                    || !self.has_safe_defaults() && transactions::needs_level_11(it)
                    || !self.keeps_dropped()
                        && it
                            .put
                            .iter()
                            .flat_map(|it| &it.publish)
                            .any(|it| it.is_body_unreadable) =>
            {
                Reply::Invalid(Invalid::Undecodable)
            }
            Request::Transaction(it) => {
                let call = it.once.map(|call| (CallScope::Cluster, call));
                self.once(call, |model| model.transact(context, it)).to_reply()
            }
            Request::Topic(it) => {
                let call = it.once.map(|call| (CallScope::Topic(it.topic.clone()), call));
                self.once(call, |model| model.perform_on_topic(it)).to_reply()
            }
            Request::Command(it) => self.apply_plain_command(context, it, ids),
            Request::Query(_) | Request::Inquiry(_) => unreachable!("{command:?} is a read"),
        };
        self.journal_len_after_command = self.journal.as_ref().map_or(0, Vec::len);
        for (queue, position) in std::mem::take(&mut self.oversized) {
            self.drop_message(queue, position, DropCause::SizeLimit, None);
        }
        self.drop_messages_over_limits(false);
        self.cap_requeued_message_counts();
        reply
    }

    fn set_holder(&mut self, queue: QueueNumber, position: Position, holder: HoldState) {
        self.journal_availability_change(position, holder);
        self.update_ages_on_availability_change(queue, position, holder);
        let place = self.sort_key(position);
        let before = self.queues[queue].set_lease_state(place, holder);
        self.update_turn(queue, self.tenant_at(queue, position).as_deref());
        if let Some(until) = before.held_until() {
            self.deadlines.remove(&(until, position, queue));
        }
        if let Some(until) = holder.held_until() {
            self.deadlines.insert((until, position, queue));
        }
    }

    /// Removes all messages of a queue, and returns their number.
    fn remove_all(&mut self, queue: QueueNumber) -> u64 {
        let count = self.queues[queue].messages.len() as u64;
        while let Some(first) = self.queues[queue].messages.values().next() {
            self.remove(queue, first.receipt.position, RemovalCause::Purged);
        }
        count
    }

    fn remove(&mut self, queue: QueueNumber, position: Position, cause: RemovalCause) {
        self.count_removal(queue, position, cause);
        self.journal_removal(queue, position);
        self.restart_age_of_next_in_group(queue, position);
        let place = self.letters.remove(&position).unwrap_or(position);
        let message = self.take_out(queue, place);
        if let Some(until) = message.holder.held_until() {
            self.deadlines.remove(&(until, position, queue));
        }
        if message.is_restored || message.origin.is_some_and(|origin| !self.forget_copy(origin)) {
            return;
        }
        let known = self.ids.get_mut(&message.name).expect("waiting messages' ids are known");
        known.is_waiting = false;
        if !known.is_in_window {
            self.topics.ids_beyond_window -= u64::from(message.origin.is_some());
            self.ids.remove(&message.name);
        }
    }
}

#[cfg(test)]
mod tests;
