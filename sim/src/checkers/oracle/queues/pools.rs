//! The reference model's capacity limits (pools): how much of each is used, and which requests are refused when one is
//! full.
//!
//! Recomputes all totals on every use. The keys and calls used for deduplication are stored elsewhere, for their whole
//! window; the tables here only count the records that are not freed yet.

use super::calls::CallKey;
use super::queue::{Queue, QueueNumber, REORDER_PREFIX};
use super::room::Credit;
use super::routing::Route;
use super::{IdRetention, QueueModel};
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::{
    CALLS_MAX, DELIVERY_BYTES_TARGET, FORGOTTEN_PER_ENTRY_MAX, KEYS_MAX, REMEMBERED_IDS_MAX,
};
use engine::limits::usage::{LimitReached, Pool, PoolUse, QueueUsage, weight};
use engine::limits::{LEASES_PER_QUEUE_GUARANTEED, SHORT_RECEIVE_MAX};
use queues::{
    Condition, Message, Put, QueueSettings, Receipt, ReceiveMode, SendOptions, SubscriptionSettings,
};
use std::collections::BTreeMap;

/// The minimum number of calls that can be remembered, however low the limit on the state's size is.
const REMEMBERED_CALLS_MIN: u64 = 1_024;

/// Deduplication records ordered by expiry time, each with its key and the amount that it counts towards a limit.
#[derive(Clone, Debug)]
pub(super) struct ExpiringRecords<N>(BTreeMap<(Hlc, Position), (N, u64)>);

impl<N> Default for ExpiringRecords<N> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<N: PartialEq> ExpiringRecords<N> {
    /// Adds a record. It replaces the record with the same name, or else the oldest expired one, if any.
    pub(super) fn add(&mut self, end: (Hlc, Position), name: N, weight: u64, now: Hlc) {
        let same = self.0.iter().find(|(_, (other, _))| *other == name).map(|(end, _)| end);
        if let Some(&end) = same.or(self.0.keys().next().filter(|end| end.0 <= now)) {
            self.0.remove(&end);
        }
        self.0.insert(end, (name, weight));
    }

    pub(super) fn contains(&self, name: &N) -> bool {
        self.0.values().any(|(other, _)| other == name)
    }

    fn free_expired(&mut self, now: Hlc) {
        let ended = self.0.keys().take_while(|end| end.0 <= now).count();
        for _ in 0..FORGOTTEN_PER_ENTRY_MAX.get().min(ended) {
            self.0.pop_first();
        }
    }

    fn total_weight(&self) -> u64 {
        self.0.values().map(|(_, weight)| weight).sum()
    }
}

/// The capacity limits, and the deduplication records that count against them.
#[derive(Clone, Default, Debug)]
pub(super) struct CapacityPools {
    /// The deduplication keys, each with its queue's scope (a generation number). A queue gets a new scope when it
    /// stores its first key, and loses the scope when it is purged or deleted.
    keys: ExpiringRecords<(u64, String)>,
    /// When each key was sent, by the position of its message.
    key_stamps: BTreeMap<Position, Hlc>,
    scope_last: u64,
    pub(super) calls: ExpiringRecords<CallKey>,
    pub(super) receives: ExpiringRecords<CallKey>,
    pub(super) state_bytes_max: u64,
    pub(super) ids_max: u64,
    sessions_bytes: u64,
}

fn label_bytes((name, value): (&String, &String)) -> u64 {
    weight::LABEL_OVERHEAD_BYTES + name.len() as u64 + value.len() as u64
}

pub(super) fn labels_bytes(settings: &QueueSettings) -> u64 {
    settings.tags.iter().chain(&settings.attributes).map(label_bytes).sum()
}

pub(super) fn subscription_bytes(it: &SubscriptionSettings) -> u64 {
    let conditions = it.conditions.iter().map(|condition| match condition {
        Condition::Equals(name, value) | Condition::Prefix(name, value) => name.len() + value.len(),
        Condition::Present(name) | Condition::Absent(name) => name.len(),
        other => panic!("the reference model does not know {other:?}"),
    });
    let texts =
        [it.fallback.as_ref(), it.pattern.as_ref(), it.filter.as_ref().map(|it| &it.policy)];
    let texts = texts.into_iter().flatten().map(String::len).chain(conditions).sum::<usize>();
    weight::SUBSCRIPTION_OVERHEAD_BYTES
        + (it.target.name().len() + texts) as u64
        + it.conditions.len() as u64 * weight::CONDITION_OVERHEAD_BYTES
        + it.attributes.iter().map(label_bytes).sum::<u64>()
}

fn queue_bytes(queue: &Queue) -> u64 {
    let count = queue.messages.len() as u64;
    let grouped = if queue.settings.grouped { count } else { 0 };
    let held = queue.counts.leased + queue.counts.delayed + queue.returned;
    let messages = count * weight::MESSAGE_BYTES
        + grouped * weight::GROUPED_MESSAGE_EXTRA_BYTES
        + held * weight::LEASE_OR_DELAY_BYTES;
    weight::QUEUE_OVERHEAD_BYTES
        + queue.name.len() as u64
        + labels_bytes(&queue.settings)
        + messages
        + queue.counts.extra_bytes
        + queue.tenants.state_bytes()
}

fn capacity_without_reserve(max: u64) -> u64 {
    max - max / 8
}

impl QueueModel {
    /// Records the number of sessions and of their stored replies at the start of an entry.
    pub fn note_sessions(&mut self, sessions: usize, replies: usize) {
        self.pools.sessions_bytes =
            sessions as u64 * weight::SESSION_BYTES + replies as u64 * weight::CACHED_REPLY_BYTES;
    }

    pub(crate) fn note_large_replies(&mut self, bytes: u64) {
        if self.has_contract() {
            self.pools.sessions_bytes += bytes.saturating_sub(weight::LARGE_REPLY_BYTES_FREE);
        }
    }

    pub(super) fn delivery_bytes_target(&self) -> usize {
        let share =
            if self.has_contract() { self.pools.state_bytes_max as usize / 32 } else { usize::MAX };
        DELIVERY_BYTES_TARGET.get().min(share.max(1 << 20))
    }

    /// The scope (generation number) of a queue's deduplication keys, assigned on first use.
    pub(super) fn key_scope(&mut self, queue: QueueNumber) -> u64 {
        if self.queues[queue].key_scope == 0 {
            self.pools.scope_last += 1;
            self.queues[queue].key_scope = self.pools.scope_last;
        }
        self.queues[queue].key_scope
    }

    pub(super) fn count_key(&mut self, queue: QueueNumber, key: &str, end: (Hlc, Position)) {
        let name = (self.key_scope(queue), key.to_owned());
        let text_bytes = u64::from(self.has_contract())
            * (weight::DEDUP_KEY_TEXT_OVERHEAD_BYTES + key.len() as u64);
        self.pools.keys.add(end, name, weight::DEDUP_KEY_BYTES + text_bytes, self.keys_over_by());
        self.pools.key_stamps.insert(end.1, self.now);
    }

    pub(super) fn is_key_in_effect(&self, until: Hlc, position: Position) -> bool {
        self.now < until
            || self.pools.keys.0.contains_key(&(until, position))
                && self.has_key_time_left(self.pools.key_stamps[&position], until)
    }

    /// Keys are freed in the order of their own windows' ends, so one that an outage has extended holds up the others.
    fn ended_key_count(&self) -> usize {
        self.pools.keys.0.keys().take_while(|end| !self.is_key_in_effect(end.0, end.1)).count()
    }

    fn keys_over_by(&self) -> Hlc {
        if self.ended_key_count() > 0 { self.now } else { Hlc::ZERO }
    }

    /// The key of the message that was sent at `position`, if it is in effect and its text was kept.
    pub(super) fn key_at(&self, position: Position) -> Option<(String, Hlc)> {
        let mut all = self.queues.iter().flat_map(|it| &it.keys);
        let (key, until, ..) = all.find(|it| it.3.position == position && self.now < it.1)?;
        (self.pools.keys.0.get(&(*until, position))?.1 > weight::DEDUP_KEY_BYTES)
            .then(|| (key.clone(), *until))
    }

    /// The deduplication keys that count against their queues' limits, each with its queue's generation number. Only
    /// keys stored since the cluster reached `LEVEL_IDEMPOTENT_CALLS` count.
    fn scoped_keys(&self) -> impl Iterator<Item = (u64, Position, Hlc)> {
        let all =
            self.pools.keys.0.iter().map(|((until, at), ((scope, _), _))| (*scope, *at, *until));
        all.filter(|(_, position, _)| {
            self.level_supports_idempotent_calls() && position.index > self.calls.since
        })
    }

    /// Frees the deduplication records that have expired or were purged, up to the limit per log entry for each kind.
    pub(super) fn free_expired_dedup_records(&mut self) {
        for _ in 0..FORGOTTEN_PER_ENTRY_MAX.get().min(self.ended_key_count()) {
            self.pools.keys.0.pop_first();
        }
        self.pools.calls.free_expired(self.dedup_expiry_time());
        self.pools.receives.free_expired(self.now);
        let is_purged = |(scope, position, _): &(u64, Position, Hlc)| {
            let owner = self.queues.iter().find(|queue| queue.key_scope == *scope);
            owner.is_none_or(|queue| position.index <= queue.keys_purged)
        };
        let mut purged: Vec<_> = self.scoped_keys().filter(is_purged).collect();
        purged.sort_unstable();
        for (_, position, until) in purged.into_iter().take(FORGOTTEN_PER_ENTRY_MAX.get()) {
            self.pools.keys.0.remove(&(until, position));
        }
    }

    /// Caps each queue's `returned` count (available messages that are still charged as leased or delayed) at its
    /// number of available messages. Runs after each command and each advance of time.
    pub(super) fn cap_requeued_message_counts(&mut self) {
        self.queues.iter_mut().for_each(|it| it.returned = it.returned.min(it.counts.available));
        self.queues.iter_mut().for_each(Queue::cap_tolerated);
    }

    fn key_count(&self, queue: QueueNumber) -> u64 {
        self.scoped_keys().filter(|(scope, ..)| *scope == self.queues[queue].key_scope).count()
            as u64
    }

    fn queues_and_topics(&self) -> impl Iterator<Item = &QueueNumber> {
        self.numbers.values().chain(self.topics.by_name.values().map(|it| &it.queue))
    }

    fn bytes_without_keys(&self, queue: QueueNumber) -> u64 {
        let queue = &self.queues[queue];
        let subscriptions =
            self.topics.subscriptions_of(&queue.name).take_while(|_| queue.is_topic);
        queue_bytes(queue)
            + self.debts.count_of(queue) * weight::TENANT_DEBT_BYTES
            + subscriptions.map(|it| subscription_bytes(&it.settings)).sum::<u64>()
    }

    fn bytes_with_keys(&self, queue: QueueNumber) -> u64 {
        let own = self.scoped_keys().filter(|(scope, ..)| *scope == self.queues[queue].key_scope);
        self.bytes_without_keys(queue)
            + own.map(|(_, at, until)| self.pools.keys.0[&(until, at)].1).sum::<u64>()
    }

    /// The bytes of state that a queue uses, including its reorder buffer.
    pub(super) fn queue_use(&self, queue: QueueNumber) -> QueueUsage {
        let room = self.rooms.get(&queue).map_or(0, |room| self.bytes_with_keys(*room));
        let name = &self.queues[queue].name;
        let name = name.strip_prefix(REORDER_PREFIX).unwrap_or(name);
        let mut usage = QueueUsage::new(name, self.bytes_with_keys(queue) + room);
        usage.is_topic = self.queues[queue].is_topic;
        usage
    }

    /// The largest queue or topic. Sizes are compared by their four most significant bits. A tie goes to a topic, and
    /// then to the last name.
    fn largest_queue(&self) -> Option<QueueUsage> {
        let rounded = |queue: &&QueueNumber| {
            let bytes = self.bytes_with_keys(**queue);
            bytes - bytes % (1 << (bytes.ilog2() - 3))
        };
        self.queues_and_topics().max_by_key(rounded).map(|queue| self.queue_use(*queue))
    }

    fn removed_id_count(&self) -> u64 {
        let copies: u64 = self.queues.iter().map(|queue| queue.counts.copies).sum();
        let with_restored = self
            .queues
            .iter()
            .filter(|it| it.counts.restored > 0)
            .flat_map(|it| it.messages.values());
        let forgotten = with_restored.filter(|it| {
            it.origin.is_none()
                && self.ids.get(&it.name).is_none_or(|known| known.receipt != it.receipt)
        });
        // The id of a published message counts for its window, whether or not a copy is left.
        (self.ids.len() + forgotten.count()) as u64
            - (self.message_count() - copies)
            - self.topics.ids_beyond_window
    }

    fn state_usage(&self) -> PoolUse {
        let CapacityPools { keys, calls, receives, sessions_bytes, state_bytes_max, .. } =
            &self.pools;
        let queues: u64 = self.queues_and_topics().map(|it| self.bytes_without_keys(*it)).sum();
        let records = keys.total_weight()
            + self.id_ranges.state_bytes
            + (calls.total_weight() + receives.total_weight()) * weight::CALL_RECORD_BYTES;
        let used =
            queues + self.removed_id_count() * weight::DEDUP_ID_BYTES + records + sessions_bytes;
        PoolUse::new(Pool::State, used, *state_bytes_max)
    }

    fn calls_max(&self) -> u64 {
        CALLS_MAX.get().min(
            REMEMBERED_CALLS_MIN.max(self.pools.state_bytes_max / 4 / weight::CALL_RECORD_BYTES),
        )
    }

    fn check(
        &self,
        usage: PoolUse,
        named: impl Fn() -> Option<QueueUsage>,
    ) -> Result<(), LimitReached> {
        let is_full = self.level_supports_idempotent_calls() && usage.used >= usage.max;
        if is_full { Err(LimitReached::new(usage, named())) } else { Ok(()) }
    }

    pub(super) fn check_state_size_limit(&self) -> Result<(), LimitReached> {
        self.check(self.state_usage(), || self.largest_queue())
    }

    /// Admission check for a new message: refuses it if a capacity limit that it counts against has been reached.
    pub(super) fn admit_message(
        &self,
        message: &Message,
        options: &SendOptions,
        ids: IdRetention,
        credit: &Credit,
    ) -> Result<(), LimitReached> {
        let queue = self.numbers.get(&message.to).copied();
        if self.find_earlier_send(message, options).is_some() {
            return Ok(());
        }
        queue
            .into_iter()
            .filter(|it| !credit.queues.contains(it))
            .try_for_each(|queue| self.check_share(queue))?;
        self.admit_new_id(queue, options, ids, credit)
    }

    /// The receipt of the message that a send would duplicate.
    pub(super) fn find_earlier_send(
        &self,
        message: &Message,
        options: &SendOptions,
    ) -> Option<Receipt> {
        let by_key = self.numbers.get(&message.to).and_then(|queue| self.find_key(*queue, options));
        let own = self.queue_number(&message.to).and_then(|to| self.receipt_of_id(message.id, to));
        let by_id = own.or_else(|| Some(self.find_duplicate_by_global_id(message)?.receipt));
        by_key.map(|it| it.sent.receipt).or(by_id)
    }

    /// Like [`admit_message`](Self::admit_message), for a publish, which needs room in every queue that it reaches.
    pub(super) fn admit_publish(
        &self,
        put: &Put,
        route: &Route,
        credit: &Credit,
    ) -> Result<(), LimitReached> {
        if self.find_earlier_publish(put).is_some() {
            return Ok(());
        }
        route
            .copies
            .iter()
            .filter(|it| !credit.queues.contains(&it.1))
            .try_for_each(|(_, queue)| self.check_share(*queue))?;
        let topic = self.topics.by_name[&put.message.to].queue;
        self.admit_new_id(Some(topic), &put.options, IdRetention::DedupWindow, credit)
    }

    pub(super) fn check_share(&self, queue: QueueNumber) -> Result<(), LimitReached> {
        let it = &self.queues[queue];
        let share = it
            .settings
            .share_bytes
            .map(|max| PoolUse::new(Pool::Share, self.queue_use(queue).bytes, max));
        let size = it.rejects().then(|| it.reached_size_limit()).flatten();
        share
            .into_iter()
            .chain(size)
            .try_for_each(|it| self.check(it, || Some(self.queue_use(queue))))
    }

    pub(super) fn is_state_full_without_sessions(&self) -> bool {
        self.state_bytes_without_sessions() >= self.pools.state_bytes_max
    }

    pub(super) fn state_bytes_without_sessions(&self) -> u64 {
        self.state_usage().used - self.pools.sessions_bytes
    }

    /// The bytes of state of the queues without their leases and delays, and those of ids, keys and calls.
    pub(super) fn backlog_and_expiring_bytes(&self) -> (u64, u64) {
        let queues: u64 = self.queues_and_topics().map(|it| self.bytes_without_keys(*it)).sum();
        let held: u64 =
            self.queues.iter().map(|it| it.counts.leased + it.counts.delayed + it.returned).sum();
        (
            queues - held * weight::LEASE_OR_DELAY_BYTES,
            self.state_usage().used - self.pools.sessions_bytes - queues,
        )
    }

    fn admit_new_id(
        &self,
        queue: Option<QueueNumber>,
        options: &SendOptions,
        ids: IdRetention,
        credit: &Credit,
    ) -> Result<(), LimitReached> {
        let own = || queue.map(|queue| self.queue_use(queue));
        if !credit.state {
            self.check_state_size_limit()?;
        }
        let ids_max = self.pools.ids_max.min(REMEMBERED_IDS_MAX.get());
        if ids == IdRetention::DedupWindow {
            let used = self.removed_id_count() + self.id_ranges.len();
            self.check(PoolUse::new(Pool::Ids, used, ids_max), || None)?;
        }
        if options.key.is_some() {
            let (used, max) = (queue.map_or(0, |queue| self.key_count(queue)), KEYS_MAX.get());
            self.check(PoolUse::new(Pool::QueueKeys, used, capacity_without_reserve(max)), own)?;
            self.check(PoolUse::new(Pool::Keys, self.pools.keys.0.len() as u64, max), || {
                self.largest_queue()
            })?;
        }
        Ok(())
    }

    /// Refuses an update that adds labels or a dead-letter queue while the state is at its size limit.
    pub(super) fn admit_update(
        &self,
        queue: QueueNumber,
        new: &QueueSettings,
    ) -> Result<(), LimitReached> {
        let old = &self.queues[queue].settings;
        let named = new.retention.dead_letter.as_ref();
        let creates = named != old.retention.dead_letter.as_ref()
            && named.is_some_and(|name| !self.numbers.contains_key(name));
        if creates || labels_bytes(new) > labels_bytes(old) {
            self.check_state_size_limit()
        } else {
            Ok(())
        }
    }

    /// Refuses an idempotency key for which there is no room. A call that `frees` state may use a reserve.
    pub(super) fn admit_call(&self, frees: bool) -> Result<(), LimitReached> {
        let max = if frees { self.calls_max() } else { capacity_without_reserve(self.calls_max()) };
        self.check(PoolUse::new(Pool::Calls, self.pools.calls.total_weight(), max), || None)
    }

    /// How many of `max` messages a receive may get.
    pub(super) fn admit_leases(
        &mut self,
        name: &str,
        max: u32,
        mode: ReceiveMode,
    ) -> Result<u32, LimitReached> {
        let is_short = self.has_contract()
            && self.pools.sessions_bytes
                >= (self.pools.state_bytes_max / 8).max(weight::LARGE_REPLY_BYTES_FREE);
        let max = if is_short { max.min(SHORT_RECEIVE_MAX) } else { max };
        let Some(&number) =
            self.numbers.get(name).filter(|_| mode != ReceiveMode::Take && self.has_contract())
        else {
            return Ok(max);
        };
        let (bound, Queue { counts, returned, .. }) =
            (self.pools.state_bytes_max, &self.queues[number]);
        let held: u64 =
            self.queues.iter().map(|it| it.counts.leased + it.counts.delayed + it.returned).sum();
        let leases = PoolUse::new(Pool::Leases, held * weight::LEASE_OR_DELAY_BYTES, bound / 2);
        if counts.available == 0
            || !leases.is_full()
            || self.state_usage().used - self.pools.sessions_bytes < bound * 3 / 2
        {
            return Ok(max);
        }
        let allowed = LEASES_PER_QUEUE_GUARANTEED
            .saturating_sub(counts.leased + counts.delayed - self.undrainable(number).0)
            .max(*returned);
        self.queues[number].touch_as_receiver(self.now);
        if allowed == 0 {
            Err(LimitReached::new(leases, None))
        } else {
            Ok(max.min(allowed as u32))
        }
    }

    pub(super) fn admit_receive(&self) -> Result<(), LimitReached> {
        let used = self.pools.receives.total_weight();
        self.check(PoolUse::new(Pool::Receives, used, self.calls_max()), || None)
    }
}
