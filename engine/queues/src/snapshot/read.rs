//! Reads the parts of a snapshot into a state. Never panics: any bytes give an error, or a state that satisfies the
//! invariants.
//! Next: `format`, and `restore` for the caller.

use super::format::{
    COUNTER_MAX, FLAG_ENTRY_CHANGED, FLAG_HAS_ATTEMPTS, FLAG_IN_DEDUP_WINDOW,
    FLAG_LEASE_OR_DELAY_CHANGED, FLAG_LEN_CHANGED, FLAG_QUEUE_CHANGED, HAS_EXTENSION, STAMP_MAX,
    STATE_MASK, VERSION, VERSION_WITH_IDEMPOTENT_CALLS, VERSION_WITH_OPERATIONS,
    VERSION_WITH_PER_QUEUE_IDS, attempts_shift,
};
use super::previous_message::PreviousMessage;
use super::read_dropped::read_ledger;
use super::read_tenants::MISPLACED_TURN_ERROR;
use super::read_topics;
use crate::protocol::accounting::TopicRouting;
use crate::protocol::message::Receipt;
use crate::protocol::reorder::queue_of_buffer;
use crate::protocol::settings::{Retention, Setting};
use crate::snapshot::format::{
    VERSION_WITH_DELIVERY_CONTRACT, VERSION_WITH_DROPPED_MESSAGES, VERSION_WITH_SAFE_DEFAULTS,
};
use crate::state::State;
use crate::state::meta::{Class, Namespace, QueueHistory, QueueMeta};
use crate::state::pacing::Pace;
use crate::state::queue::Volume;
use crate::state::removals::Removals;
use crate::state::schedules::Schedule;
use crate::state::subscribers::TopicCounters;
use crate::store::expiring::{ExpiringRecord, ExpiringTable};
use crate::store::extension::{Extension, Pending, Role};
use crate::store::holds::LeaseOrDelay;
use crate::store::id_range::IdRange;
use crate::store::key::{IdScope, MessageKey, PerQueueIdParams};
use crate::store::message::{
    ATTEMPTS_MAX, DeadLetter, MessageState, NO_SLOT, OptionalMessageFields, QueueId, QueuedMessage,
    Slot,
};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::BorrowDecode;
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS,
    LEVEL_SAFE_DEFAULTS,
};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::limits;
use engine::state_machine::{CommandContext, RestoreError, SnapshotReader};

pub(super) const INCONSISTENT_MESSAGE_ERROR: &str =
    "a message's state is inconsistent with its delivery count or position";

/// The maximum size of one message's record in a snapshot.
pub(super) const MESSAGE_BYTES_MAX: usize = 8_192;

/// The item counts from a snapshot's header.
#[derive(Default, Debug)]
pub(super) struct HeaderCounts {
    pub(super) queues: u64,
    pub(super) keys: u64,
    pub(super) calls: u64,
    pub(super) receives: u64,
    pub(super) subscriptions: u64,
    pub(super) schedules: u64,
    pub(super) id_ranges: u64,
    pub(super) debts: u64,
    pub(super) overrides: u64,
    pub(super) sends_since_forgetting: u64,
}

/// A queue's header fields as read from a snapshot, without its messages.
pub(super) struct RestoredQueue<'a> {
    name: &'a str,
    namespace: Namespace,
    tolerated: Volume,
    pace: Pace,
    counters: Option<TopicCounters>,
    /// The number of messages that have left the queue.
    gone: u64,
    dropped: u64,
    dead_lettered: u64,
    retention: Retention,
    meta: Option<QueueMeta>,
    history: Option<QueueHistory>,
    removals: Removals,
    routing: TopicRouting,
}

impl State {
    /// Resets the state and reads the snapshot's header.
    pub(super) fn read_header(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<HeaderCounts, RestoreError> {
        *self = self.empty_with_same_limits(IdScope::default());
        let [version] = reader.array("its version")?;
        if !(VERSION..=VERSION_WITH_SAFE_DEFAULTS).contains(&version) {
            return Err(RestoreError::Version { version });
        }
        if version >= VERSION_WITH_PER_QUEUE_IDS {
            let secret = reader.number(u64::MAX, "the secret of ids")?;
            let since = LogIndex(reader.number(COUNTER_MAX, "since when ids are of a queue")?);
            *self = self.empty_with_same_limits(IdScope(Some(PerQueueIdParams { secret, since })));
        }
        let mut counts = HeaderCounts::default();
        if version >= VERSION_WITH_OPERATIONS {
            self.legacy.level = LEVEL_OPERATIONS;
            self.queues.serial_last = reader.number(COUNTER_MAX, "the last serial number")?;
            self.turn_last = reader.number(COUNTER_MAX, "the last turn")?;
            self.send_keys.scope_last = reader.number(COUNTER_MAX, "the last scope of keys")?;
            let keys_max = (limits::KEYS_MAX + limits::MESSAGES_PER_SEND_MAX) as u64;
            counts.keys = reader.number(keys_max, "the number of keys")?;
        }
        if version >= VERSION_WITH_IDEMPOTENT_CALLS {
            self.legacy.level = LEVEL_IDEMPOTENT_CALLS;
            self.calls.deletions = reader.value("the last deletions")?;
            counts.calls = reader.number(limits::CALLS_MAX as u64, "the number of calls")?;
            counts.receives = reader.number(limits::CALLS_MAX as u64, "the number of receives")?;
            self.subscriptions.replayed_last = reader.number(COUNTER_MAX, "the last replay")?;
            counts.subscriptions = reader.number(COUNTER_MAX, "the number of subscriptions")?;
        }
        if version >= VERSION_WITH_DELIVERY_CONTRACT {
            self.legacy.level = LEVEL_DELIVERY_CONTRACT;
            (self.outage, self.losses.by_cause, self.definitions) =
                reader.value("outages, losses and definitions")?;
            let latest = self.outage.jump.0.max(self.outage.ended.unwrap_or_default());
            reader.check(latest.0 <= STAMP_MAX, "an outage has an impossible time")?;
            self.schedules.counters.version_last =
                reader.number(COUNTER_MAX, "the last version of a schedule")?;
            self.schedules.counters.ahead_millis =
                reader.number(u64::MAX, "the clock offset of schedules")?;
            counts.schedules =
                reader.number(limits::SCHEDULES_MAX as u64, "the number of schedules")?;
        }
        if version >= VERSION_WITH_DROPPED_MESSAGES {
            self.legacy.level = LEVEL_DROPPED_MESSAGES;
            self.dropped.ledger = read_ledger(reader)?;
            counts.id_ranges = reader.number(u32::MAX.into(), "the number of id ranges")?;
        }
        if version >= VERSION_WITH_SAFE_DEFAULTS {
            self.legacy.level = LEVEL_SAFE_DEFAULTS;
            (self.losses.evicted, self.dropped.keep_set_in, self.dropped.evicted_jobs) =
                reader.value("the evictions")?;
            [counts.debts, counts.overrides] =
                reader.value("the numbers of debts and overrides")?;
        }
        self.token_last = LeaseToken(reader.number(COUNTER_MAX, "the last token")?);
        counts.sends_since_forgetting = reader.number(COUNTER_MAX, "the latest sends")?;
        counts.queues = reader.number(u64::from(u32::MAX), "the number of queues")?;
        Ok(counts)
    }

    pub(super) fn read_schedule(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let it = Schedule::read(self.legacy, reader)?;
        let is_valid = it.settings.check().is_ok()
            && it.version <= self.schedules.counters.version_last
            && [&it.key.0, &it.key.1]
                .iter()
                .all(|name| (1..=limits::NAME_BYTES_MAX).contains(&name.len()));
        reader.check(is_valid && self.schedules.insert(it), "a schedule is invalid or duplicated")
    }

    pub(super) fn read_id_range(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let range = IdRange::read(reader)?;
        let is_valid = range.stamp.0 <= STAMP_MAX && self.id_ranges.restore(range);
        reader.check(is_valid, "a range of ids is invalid, or overlaps another")
    }

    fn read_namespace(&self, reader: &mut SnapshotReader<'_>) -> Result<Namespace, RestoreError> {
        let max = 1
            + u64::from(self.legacy.has_level(LEVEL_DROPPED_MESSAGES))
            + u64::from(self.legacy.has_level(LEVEL_SAFE_DEFAULTS));
        let number = if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            reader.number(max, "whether it is a topic")?
        } else {
            0
        };
        Ok([
            Namespace::Queues,
            Namespace::Topics,
            Namespace::DroppedQueues,
            Namespace::FinishedQueues,
        ][number as usize])
    }

    pub(super) fn read_queue<'a>(
        &self,
        reader: &mut SnapshotReader<'a>,
    ) -> Result<RestoredQueue<'a>, RestoreError> {
        let namespace = self.read_namespace(reader)?;
        let is_topic = namespace == Namespace::Topics;
        let name = reader.text("a queue's name")?;
        let name_bytes_max =
            if is_topic { limits::TOPIC_NAME_BYTES_MAX } else { limits::NAME_BYTES_MAX };
        let is_fit = (1..=name_bytes_max).contains(&name.len());
        reader.check(is_fit, "a queue's name is empty or too long")?;
        let is_next = self
            .queues
            .id_count()
            .checked_sub(1)
            .map(|last| &self.queues[QueueId(last as u32)])
            .is_none_or(|last| (last.namespace(), &*last.name) < (namespace, name));
        reader.check(is_next, "queues are not sorted by name")?;
        let gone = reader.number(COUNTER_MAX, "a queue's total")?;
        let dropped = reader.number(gone, "what a queue dropped")?;
        let dead_lettered = reader.number(gone - dropped, "a queue's dead letters")?;
        let retention = read_retention(reader)?;
        let (mut meta, mut history) = (None, None);
        if self.legacy.has_level(LEVEL_OPERATIONS) {
            let read: &QueueMeta = meta.insert(reader.value("a queue's settings")?);
            reader.check(read.is_consistent(name), "a queue's settings contradict each other")?;
            reader.check(
                read.settings.is_none() || is_topic || queue_of_buffer(name).is_none(),
                "a reorder buffer has settings",
            )?;
        }
        if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            let read: &QueueHistory = history.insert(reader.value("a queue's history")?);
            let is_counted = read.skipped.iter().all(|it| it.count <= COUNTER_MAX);
            reader.check(is_counted, "a redrive has skipped too many messages")?;
            let greatest =
                read.delivered_total.max(read.acknowledged_total).max(read.expired_leases_total);
            reader.check(greatest <= COUNTER_MAX, "a queue counter is out of range")?;
            let is_deleted = meta.as_ref().is_some_and(|meta| meta.is_deleted);
            reader.check(
                !is_deleted || *read == QueueHistory::default(),
                "a deleted queue has a history",
            )?;
            read_tagged_settings(
                reader,
                name,
                meta.as_mut().expect("calls came after operations"),
            )?;
        }
        let abandoned_at = history.as_ref().and_then(|it| it.abandoned_at);
        let is_timed = abandoned_at.is_some()
            == meta.as_ref().and_then(QueueMeta::abandon_after_millis).is_some();
        reader.check(is_timed, "a queue's settings contradict each other")?;
        let counters = match meta.as_ref().filter(|_| is_topic) {
            Some(meta) => read_topics::read_counters(reader, meta, &retention)?,
            None => None,
        };
        let acknowledged = history.as_ref().map_or(0, |it| it.acknowledged_total);
        let (removals, routing) = match self.legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            true => read_accounting(reader, gone)?,
            false => {
                (Removals::from_totals(gone, dead_lettered, acknowledged), TopicRouting::default())
            }
        };
        let tolerated = if self.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
            reader.value("a queue's excess")?
        } else {
            Volume::default()
        };
        let may_deliver = namespace == Namespace::Queues && meta.iter().all(|it| !it.is_deleted);
        let pace = match self.legacy.has_level(LEVEL_SAFE_DEFAULTS) {
            true => self.read_pace(reader, may_deliver)?,
            false => Pace::default(),
        };
        Ok(RestoredQueue {
            pace,
            name,
            namespace,
            tolerated,
            counters,
            gone,
            dropped,
            dead_lettered,
            retention,
            meta,
            history,
            removals,
            routing,
        })
    }

    /// Adds a queue from the snapshot, and returns its retention limits for the caller to set later, because the
    /// dead-letter queue that they name may not be restored yet.
    pub(super) fn add_restored_queue(&mut self, head: RestoredQueue<'_>) -> Retention {
        let id = match head.namespace {
            Namespace::Topics => self.queues.find_or_add_topic(head.name),
            Namespace::DroppedQueues => {
                self.queues.find_or_add_dropped_queue(Class::Dropped, head.name)
            }
            Namespace::FinishedQueues => {
                self.queues.find_or_add_dropped_queue(Class::Finished, head.name)
            }
            Namespace::Queues => self.find_or_create(head.name),
        };
        if let Some(read) = head.meta {
            self.queues.change_meta(id, |meta| *meta = read);
        }
        let queue = &mut self.queues[id];
        // Queued messages are added to this total as they are restored.
        queue.sent_total = head.gone;
        (queue.dropped_total, queue.dead_lettered_total) = (head.dropped, head.dead_lettered);
        queue.history = head.history.unwrap_or_default();
        (queue.removals, queue.routing) = (head.removals, head.routing);
        (queue.tolerated, queue.pace) = (head.tolerated, head.pace);
        let ledgers = [head.pace.rate_version, head.pace.ledger];
        head.counters.into_iter().for_each(|counters| queue.topic_mut().counters = counters);
        let abandoned_at = queue.history.abandoned_at;
        self.queues.set_abandon_timer(id, abandoned_at);
        ledgers.into_iter().filter(|it| *it > 0).for_each(|it| self.open_ledger(id, it));
        head.retention
    }

    pub(super) fn restore_limits(
        &mut self,
        reader: &SnapshotReader<'_>,
        queue: QueueId,
        retention: Retention,
    ) -> Result<(), RestoreError> {
        let dead_letter =
            retention.dead_letter.as_deref().map(|name| self.queues.find_including_deleted(name));
        reader.check(dead_letter != Some(None), "a dead-letter queue is missing")?;
        self.set_limits(queue, retention, dead_letter.flatten());
        Ok(())
    }

    /// Validates a restored queue and rebuilds its derived state, once all its messages are linked.
    pub(super) fn finish_queue(
        &mut self,
        reader: &SnapshotReader<'_>,
        queue: QueueId,
    ) -> Result<(), RestoreError> {
        reader.check(self.queues[queue].is_valid_tombstone(), "a deleted queue still has state")?;
        if self.queues[queue].is_dropped_queue() {
            self.finish_dropped_queue(reader, queue)?;
        }
        self.schedule_drop(queue);
        let has_turns = self.queues[queue].tenants.iter().all(|it| it.is_restored());
        reader.check(has_turns, MISPLACED_TURN_ERROR)?;
        self.schedule_hold(queue);
        let is_own = self.send_keys.restore_scope(self.queues[queue].meta.key_scope, queue);
        reader.check(is_own, "two queues share a deduplication scope")?;
        let is_counted = self.queues[queue].history.returned <= self.queues[queue].available;
        reader.check(is_counted, "a queue's count of requeued messages exceeds its size")?;
        self.queues.clear_changed_queues();
        self.accounts.recount(&mut self.queues, &self.send_keys, queue);
        Ok(())
    }

    /// Reads one deduplication key. All queues must have been restored.
    pub(super) fn read_key(&mut self, reader: &mut SnapshotReader<'_>) -> Result<(), RestoreError> {
        if let Some(queue) = self.send_keys.restore_key(&self.queues, self.legacy, reader)? {
            self.accounts.recount(&mut self.queues, &self.send_keys, queue);
        }
        Ok(())
    }

    /// Reads a message. It is linked into its queue later, once all dead letters are known.
    pub(super) fn read_message(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        last: &mut PreviousMessage,
    ) -> Result<(), RestoreError> {
        let [flags] = reader.array("a message's flags")?;
        let key = MessageKey::from_bytes(reader.array("a message's id")?);
        let state = MessageState::from_bits(u32::from(flags & STATE_MASK));
        let is_remembered = flags & FLAG_IN_DEDUP_WINDOW != 0;
        if flags & FLAG_ENTRY_CHANGED != 0 {
            last.finish_entry(reader)?;
        }
        last.read_receipt(reader, flags & FLAG_ENTRY_CHANGED != 0)?;
        // Below cluster level 8, ids expire in log order, so no message outside the dedup window may follow one within
        // it. Later levels skip the check, because transient ids are never in the window.
        reader.check(
            self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) || is_remembered >= last.is_remembered,
            "remembered ids do not expire in log order",
        )?;
        last.is_remembered = is_remembered;
        if state == MessageState::Gone {
            reader.check(
                is_remembered,
                "a removed message is stored outside the deduplication window",
            )?;
            let known = STATE_MASK | FLAG_IN_DEDUP_WINDOW | FLAG_ENTRY_CHANGED;
            reader.check(flags & !known == 0, "a removed message has unexpected fields")?;
            last.check_is_before_copies(reader)?;
            let slot = self.restore_slot(key, 0, last);
            self.messages.mark_removed(slot);
            return Ok(());
        }
        if flags & FLAG_QUEUE_CHANGED != 0 {
            last.queue = QueueId(reader.number(u64::from(u32::MAX), "a message's queue")? as u32);
        }
        reader.check(last.queue.index() < self.queues.id_count(), "a message is in no queue")?;
        if flags & FLAG_LEN_CHANGED != 0 {
            last.len = reader.number(u64::from(u32::MAX), "a message's length")? as u32;
        }
        let shift = attempts_shift(self.legacy);
        let attempts = match flags & FLAG_HAS_ATTEMPTS {
            0 => 0,
            _ => reader
                .number(((u64::from(ATTEMPTS_MAX) + 1) << shift) - 1, "a message's attempts")?
                as u32,
        };
        let extension =
            match self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) && attempts & HAS_EXTENSION != 0 {
                true => read_topics::read_extension(self.legacy, reader)?,
                false => Extension::default(),
            };
        let letter = match attempts & 1 {
            0 => None,
            _ => Some(self.read_dead_letter(reader, last, extension.role)?),
        };
        let has_failed =
            letter.is_some_and(|letter| letter.source().is_some() || letter.dropped.is_some());
        reader
            .check(has_failed || extension.cause.is_none(), "a dead letter has no source queue")?;
        let slot = match extension.role {
            Role::Plain => {
                reader.check(
                    !self.queues[last.queue].is_topic(),
                    "a topic contains a message that was not published",
                )?;
                last.check_message_range(reader)?;
                self.restore_slot(key, last.len, last)
            }
            Role::Publication { copies_of_entry } => {
                let is_bare =
                    attempts & !0b10 == HAS_EXTENSION && flags & FLAG_LEASE_OR_DELAY_CHANGED == 0;
                reader.check(
                    is_bare && state == MessageState::Available,
                    "a publication has a delivery count",
                )?;
                let slot = self.restore_publication(reader, key, copies_of_entry, last)?;
                return if attempts & 0b10 != 0 {
                    self.restore_body(reader, slot, last)
                } else {
                    Ok(())
                };
            }
            Role::Copy { .. } => {
                let is_fresh = state == MessageState::Available && attempts >> shift == 0;
                reader.check(
                    is_fresh || !self.queues[last.queue].is_topic(),
                    "a retained message has a delivery count",
                )?;
                let letter = letter.filter(|_| attempts & 0b10 == 0 && !is_remembered);
                self.restore_copy(reader, key, &extension, letter, last)?
            }
        };
        self.messages.set_urgency(slot, extension.urgency);
        self.messages.set_failure_cause(slot, extension.cause);
        let fits = match extension.pending.as_deref() {
            Some(Pending::Copies { .. }) => self.queues[last.queue].is_topic(),
            Some(Pending::DeadLetter(..) | Pending::Snooze) => state == MessageState::Delayed,
            Some(Pending::Delay(_)) => self.queues[last.queue].is_dropped_queue(),
            None => true,
        };
        reader.check(fits, INCONSISTENT_MESSAGE_ERROR)?;
        self.messages.set_pending(slot, extension.pending);
        if let Some(job) = extension.job {
            self.restore_job(reader, slot, job, state)?;
        }
        if let Some(tenancy) = extension.tenancy {
            self.restore_tenancy(reader, slot, tenancy)?;
        }
        if let Some(letter) = letter {
            self.messages.become_dead_letter(slot, last.queue, letter);
            self.dead_letters.insert(&self.messages, &mut self.queues, slot);
            let taken = last.letters.insert((last.queue, letter.queue_position()), slot);
            reader.check(taken.is_none(), INCONSISTENT_MESSAGE_ERROR)?;
        }
        if attempts & 0b10 != 0 {
            self.restore_body(reader, slot, last)?;
        }
        self.messages[slot].set_state(state);
        self.messages[slot].set_attempts(attempts >> shift);
        reader.check(
            state != MessageState::Leased || attempts >> shift > 0,
            INCONSISTENT_MESSAGE_ERROR,
        )?;
        if self.legacy.has_level(LEVEL_OPERATIONS) && attempts & 0b100 != 0 {
            self.read_optional_message_fields(reader, slot)?;
        }
        if letter.is_none() {
            let (first, latest) = &mut last.chains[last.queue.index()];
            match core::mem::replace(latest, slot) {
                NO_SLOT => *first = slot,
                before => self.messages[before].next = slot,
            }
        }
        self.count_restored_message(reader, slot)?;
        self.read_lease_or_delay(reader, slot, flags, last)
    }

    fn read_optional_message_fields(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        slot: Slot,
    ) -> Result<(), RestoreError> {
        let read = OptionalMessageFields::read(self.legacy, reader)?;
        let message = &self.messages[slot];
        let turn_max = self.queues[message.queue].groups.as_ref().map_or(0, |_| self.turn_last);
        reader.check(read.turn <= turn_max, "a message's group sequence number is out of range")?;
        let is_back = message.state() != MessageState::Leased && !message.is_never_delivered();
        let token_max = if is_back { self.token_last } else { LeaseToken::ZERO };
        reader.check(
            read.lapsed <= token_max,
            "a message refers to a lease that was never granted",
        )?;
        let is_snoozed = self.messages.pending(slot) == Some(&Pending::Snooze);
        reader.check(
            !is_snoozed || read.lapsed == LeaseToken::ZERO,
            "a snoozed message has a lease",
        )?;
        let token_max = if message.attempts() > 1 { self.token_last } else { LeaseToken::ZERO };
        reader.check(read.previous <= token_max, "a message has more leases than deliveries")?;
        reader
            .check(read.age_restart.0 <= STAMP_MAX, "a message's age has an invalid start time")?;
        let is_counted = (u32::from(read.is_excused)..=message.attempts()).contains(&read.excused);
        reader.check(is_counted, "a message has more excused deliveries than deliveries")?;
        self.messages.set_lapsed_lease(slot, read.lapsed);
        self.messages.change_extras(slot, |extras| *extras = read);
        Ok(())
    }

    fn read_lease_or_delay(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        slot: Slot,
        flags: u8,
        last: &mut PreviousMessage,
    ) -> Result<(), RestoreError> {
        if flags & FLAG_LEASE_OR_DELAY_CHANGED != 0 {
            let until = Hlc(reader.number(u64::MAX, "the end of a hold")?);
            let until = Hlc(until.0.wrapping_add(last.receipt.stamp.0));
            last.hold = (until, LeaseToken(reader.number(self.token_last.0, "a lease's token")?));
        }
        let (until, token) = last.hold;
        match self.messages[slot].state() {
            MessageState::Leased => {
                reader.check(token != LeaseToken::ZERO, "a lease has no token")?
            }
            MessageState::Delayed => {
                reader.check(token == LeaseToken::ZERO, "a delay has a token")?
            }
            MessageState::Available | MessageState::Gone => {
                return reader.check(
                    flags & FLAG_LEASE_OR_DELAY_CHANGED == 0,
                    "an available message has a lease or delay",
                );
            }
        }
        self.leases.insert(LeaseOrDelay { position: last.receipt.position, until, token, slot });
        Ok(())
    }

    /// Allocates a message's slot. Its key enters the dedup table later.
    fn restore_slot(&mut self, key: MessageKey, len: u32, last: &PreviousMessage) -> Slot {
        let Receipt { position: Position { index, offset }, term, stamp: log_time } = last.receipt;
        let context = CommandContext { term, index, log_time, offset };
        let slot = self.messages.insert(context, offset, len, key);
        let scope = self.queues.id_scope();
        self.dedup.plain += u64::from(scope.is_per_queue() && scope.predates_per_queue_ids(index));
        self.messages.mark_queued(slot, QueuedMessage::newly_sent(last.queue, len, NO_SLOT));
        if last.is_remembered {
            self.dedup.add_to_window(slot);
        } else {
            self.messages[slot].set_in_dedup_window(false);
        }
        slot
    }

    /// Restores the position of a relocated body.
    fn restore_body(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        slot: Slot,
        last: &mut PreviousMessage,
    ) -> Result<(), RestoreError> {
        let index = last.receipt.position.index;
        let step = reader.number(COUNTER_MAX - index.0, "a moved body's index")?;
        reader.check(step > 0, "a compacted message body has an invalid location")?;
        let offset = reader.number(u64::from(u32::MAX), "a moved body's offset")? as u32;
        let position = Position { index: LogIndex(index.0 + step), offset };
        let mut entry = last.moved_to.get(&position.index).copied();
        let is_possible = self.messages.restore_body(slot, position, &mut entry);
        reader.check(is_possible, "more bodies were moved to an entry than it can hold")?;
        last.moved_to.extend(entry.map(|entry| (position.index, entry)));
        Ok(())
    }

    /// Reads the extra fields of a dead letter whose receipt was just read.
    fn read_dead_letter(
        &self,
        reader: &mut SnapshotReader<'_>,
        last: &PreviousMessage,
        role: Role,
    ) -> Result<DeadLetter, RestoreError> {
        let Receipt { position, stamp, .. } = last.receipt;
        let what = "a dead letter's queue position";
        let index = position.index.0 + reader.number(COUNTER_MAX - position.index.0, what)?;
        let offset = reader.number(u64::from(u32::MAX), what)? as u32;
        let place = Position { index: LogIndex(index), offset };
        let is_placed = match role {
            Role::Copy { publication_offset: offset, .. } => {
                place >= Position { offset, ..position }
            }
            Role::Plain | Role::Publication { .. } => place > position,
        };
        reader.check(is_placed, "a dead letter's position precedes its send")?;
        let stamp = Hlc(stamp.0 + reader.number(STAMP_MAX - stamp.0, "a dead letter's timestamp")?);
        let deliveries = reader.number(u64::from(u32::MAX), "a dead letter's deliveries")? as u32;
        let mut sent_to = None;
        if !self.queues.id_scope().predates_per_queue_ids(position.index) {
            let queue_last = self.queues.id_count() as u64 - 1;
            sent_to =
                Some(QueueId(reader.number(queue_last, "where a dead letter was sent to")? as u32));
        }
        let mut source = None;
        if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            let ordinal =
                reader.number(self.queues.id_count() as u64, "where a dead letter failed")?;
            source = (ordinal as u32).checked_sub(1).map(QueueId);
        }
        let mut letter =
            DeadLetter::new(place, deliveries, stamp, sent_to).with_source_queue(source);
        if self.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
            (letter.dropped, letter.is_undated_copy) = reader.value("why a message was dropped")?;
        }
        Ok(letter)
    }
}

/// Reads one record of an expiring table. Changes nothing if it fails.
pub(super) fn read_record<'a, R: ExpiringRecord + BorrowDecode<'a, ()>>(
    reader: &mut SnapshotReader<'a>,
    table: &mut ExpiringTable<R>,
) -> Result<(), RestoreError> {
    let is_new = table.insert(reader.value("a key")?);
    reader.check(is_new, "duplicate deduplication key")
}

fn read_accounting(
    reader: &mut SnapshotReader<'_>,
    gone: u64,
) -> Result<(Removals, TopicRouting), RestoreError> {
    let (removals, routing): (Removals, TopicRouting) = reader.value("a queue's removals")?;
    let greatest = routing.unroutable_total.max(routing.fallback_total);
    reader.check(
        removals.total() == gone && greatest <= COUNTER_MAX,
        "a queue's counters disagree",
    )?;
    Ok((removals, routing))
}

fn read_tagged_settings(
    reader: &mut SnapshotReader<'_>,
    name: &str,
    meta: &mut QueueMeta,
) -> Result<(), RestoreError> {
    let tagged: Vec<Setting> = reader.value("a queue's settings")?;
    if let Some(settings) = meta.settings.as_mut().map(Arc::make_mut) {
        tagged.iter().for_each(|setting| settings.set(setting.clone()));
    }
    let is_possible = meta.tagged_settings() == tagged && meta.is_consistent(name);
    reader.check(is_possible, "a queue's settings contradict each other")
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
