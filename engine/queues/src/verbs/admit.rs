//! Admission control: refuses requests while a resource (state size, ids, keys or stored results) is at its limit.
//! Since level 8.
//!
//! Every way into a queue asks here. A send, publish or transaction is refused; a message that is already stored (a dead
//! letter, a redrive, a replay) waits until [`State::has_room`].
//!
//! The decision is made when the command is applied, so it is the same on every member, and a repeated send is still
//! recognised. A command is refused if it needs a resource that is already at its limit, so one command may exceed a
//! limit. Nothing that settles or removes is refused because the state is full. Next: `state::accounts` for
//! the figures, `state::quotas` for the bounds.

mod credit;

pub(super) use credit::Credit;

use crate::protocol::request::SendMessages;
use crate::protocol::send_key::SendKey;
use crate::protocol::settings::{QueueSettings, Retention};
use crate::protocol::views::SentMessageView;
use crate::state::State;
use crate::state::accounts::{message_bytes, tags_and_attributes_bytes};
use crate::state::queue::Volume;
use crate::state::quotas::{RESERVE_FACTOR, limit_minus_reserve};
use crate::store::message::QueueId;
use crate::verbs::route::Route;
use alloc::boxed::Box;
use alloc::string::String;
use engine::limits::bounds::{
    CALLS_MAX, DELIVERY_BYTES_TARGET, KEYS_MAX, REMEMBERED_IDS_MAX, STATE_BYTES_MAX,
};
use engine::limits::usage::{LimitReached, Pool, PoolUse, Usage, weight};
use engine::limits::{LEASES_PER_QUEUE_GUARANTEED, REASON_BYTES_WHEN_FULL_MAX, SHORT_RECEIVE_MAX};

/// The error is boxed to keep the result small, as every send returns one.
type AdmissionResult = Result<(), Box<LimitReached>>;

/// The pause before a dead letter or a redrive looks for room again.
pub(super) const ROOM_RECHECK_MILLIS: u64 = 1_000;
/// The weight of a moved or replayed message in an ungrouped queue, at the most.
const MOVED_WEIGHT_BYTES: u64 =
    weight::MESSAGE_BYTES + weight::COPY_EXTRA_BYTES + weight::URGENCY_BYTES;

/// A full cluster lends only to queues with less than this fraction of its bound, so every stage of a pipeline gets some.
const RESERVE_QUEUE_DIVISOR: u64 = 16;

/// A stored message that is about to enter a queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum Arrival {
    /// It is admitted like a send, and since level 10 also waits at a size limit.
    DeadLetter,
    /// A part of a redrive or replay. It must neither push out another message nor get producers refused.
    Backlog { bytes: u32 },
}

impl State {
    #[inline]
    pub(super) fn state_size_usage(&self, sessions_bytes: u64) -> PoolUse {
        let calls = self.calls.done.weight() + self.calls.receives.weight();
        let records = self.retained_removed_id_count() * weight::DEDUP_ID_BYTES
            + self.id_ranges.state_bytes()
            + self.send_keys.state_bytes()
            + self.schedules.state_bytes()
            + calls * weight::CALL_RECORD_BYTES;
        PoolUse::new(
            Pool::State,
            self.accounts.bytes() + records + sessions_bytes,
            self.quotas.state_bytes,
        )
    }

    #[inline]
    fn message_id_usage(&self) -> PoolUse {
        let used = self.retained_removed_id_count() + self.id_ranges.len();
        PoolUse::new(Pool::Ids, used, self.quotas.ids)
    }

    fn dedup_key_usage(&self) -> PoolUse {
        PoolUse::new(Pool::Keys, self.send_keys.records.weight(), KEYS_MAX.get())
    }

    fn stored_receive_usage(&self) -> PoolUse {
        PoolUse::new(Pool::Receives, self.calls.receives.weight(), self.quotas.calls)
    }

    pub(crate) fn report_usage(&self, sessions_bytes: u64, usage: &mut Usage) {
        let calls = PoolUse::new(
            Pool::Calls,
            self.calls.done.weight(),
            limit_minus_reserve(self.quotas.calls),
        );
        usage.pools.extend([
            self.state_size_usage(sessions_bytes),
            self.message_id_usage(),
            self.dedup_key_usage(),
        ]);
        usage.pools.extend(
            (!self.legacy.state_is_unbounded())
                .then(|| [calls, self.stored_receive_usage()])
                .into_iter()
                .flatten(),
        );
        usage.largest = self.accounts.largest_queue_usage(&self.queues);
        usage.crowded = self.accounts.nearly_full_queues(&self.queues, &self.send_keys);
    }

    /// Admission check for a send: refuses it if a message that is not a duplicate needs a resource that is at its
    /// limit.
    #[inline]
    pub(super) fn admit_send(
        &self,
        messages: &SendMessages<'_>,
        is_transient: bool,
    ) -> AdmissionResult {
        let is_full = self.state_size_usage(self.accounts.sessions_bytes).is_full()
            || self.message_id_usage().is_full();
        let has_keys = messages.has_option(|options| options.key.is_some());
        match !self.legacy.state_is_unbounded()
            && (is_full || has_keys || self.queues.has_queues_with_quota())
        {
            true => self.admit_each_message(messages, is_transient),
            false => Ok(()),
        }
    }

    #[inline(never)]
    fn admit_each_message(
        &self,
        messages: &SendMessages<'_>,
        is_transient: bool,
    ) -> AdmissionResult {
        messages.iter().try_for_each(|(sent, sending)| {
            let key = sending.and_then(|it| it.key());
            self.admit_message(&sent, key, None, is_transient, &Credit::NONE)
        })
    }

    /// Refuses a new message if a queue that it reaches or a pool that it needs is full. A publish has a `route`.
    pub(super) fn admit_message(
        &self,
        sent: &SentMessageView<'_>,
        key: Option<SendKey<'_>>,
        route: Option<&Route>,
        is_transient: bool,
        credit: &Credit,
    ) -> AdmissionResult {
        self.messages.work.charge_with_limit(1, 1);
        let topic = route.map(|route| route.topic);
        let scope = topic.or_else(|| self.queues.find(sent.queue_name()));
        let reached = scope.into_iter().chain(route.into_iter().flat_map(Route::queues));
        let share = reached
            .take_while(|_| self.queues.has_queues_with_quota())
            .filter(|queue| !credit.queues.contains(queue))
            .find_map(|queue| Some((self.full_share(queue)?, Some(queue))));
        let has_key = key.is_some();
        let own_keys = |it| self.accounts.queue_limit_usage(&self.queues, &self.send_keys, it)[1];
        let pools = [
            (!credit.state).then(|| self.state_size_usage(self.accounts.sessions_bytes)),
            (!is_transient).then(|| self.message_id_usage()),
            scope.filter(|_| has_key).and_then(own_keys),
            has_key.then(|| self.dedup_key_usage()),
        ];
        let full =
            share.or_else(|| Some((pools.into_iter().flatten().find(PoolUse::is_full)?, scope)));
        let is_new = || self.find_duplicated(sent, key, topic).is_none();
        match full.filter(|_| !self.is_made_up && is_new()) {
            Some((pool, queue)) => Err(self.refusal(pool, queue)),
            None => Ok(()),
        }
    }

    /// Whether a stored message may enter a queue now. An empty queue always has room, so nothing waits for ever.
    pub(super) fn has_room(&self, id: QueueId, arrival: Arrival) -> bool {
        let queue = &self.queues[id];
        if self.legacy.stored_messages_need_no_room()
            || queue.len() == 0
            || self.is_stalled(id)
            || self.is_made_up
        {
            return true;
        }
        let stays_below_quota = |added| {
            queue
                .meta
                .quota_bytes()
                .is_none_or(|max| self.accounts.current_bytes_of(&self.queues, id) + added < max)
        };
        let Arrival::Backlog { bytes } = arrival else {
            return stays_below_quota(0)
                && (self.legacy.stored_messages_evict() || queue.reached_size_limit().is_none());
        };
        let ignored = self.undrainable(id);
        // Leased messages may come back, and available ones weigh more once they are leased.
        let Retention { max_messages, max_bytes, .. } = *queue.retention();
        max_messages.is_none_or(|max| queue.len() - ignored.count < max)
            && max_bytes
                .is_none_or(|max| queue.held_bytes - ignored.bytes + u64::from(bytes) <= max)
            && stays_below_quota(
                MOVED_WEIGHT_BYTES
                    + weight::GROUPED_MESSAGE_EXTRA_BYTES
                    + (queue.available + 1) * weight::LEASE_OR_DELAY_BYTES,
            )
    }

    /// The messages for whose room nothing waits, since no consumer can free it.
    pub(super) fn undrainable(&self, id: QueueId) -> Volume {
        if self.legacy.scheduled_messages_block_room() {
            Volume::default()
        } else {
            self.queues[id].awaiting_dates()
        }
    }

    /// Whether a queue has nothing for its consumers, and so takes a stored message from a reserve beyond its limits.
    pub(super) fn is_stalled(&self, id: QueueId) -> bool {
        let queue = &self.queues[id];
        !self.legacy.scheduled_messages_block_room()
            && queue.is_stalled()
            && queue
                .meta
                .quota_bytes()
                .is_none_or(|max| queue.len() * message_bytes(queue) / RESERVE_FACTOR < max)
    }

    /// Refuses a late tick at a size limit, since it must evict nothing.
    pub(super) fn admit_late_tick(&self, name: &str) -> AdmissionResult {
        let queue = self
            .queues
            .find(name)
            .filter(|it| !self.legacy.stored_messages_evict() && !self.is_stalled(*it));
        queue
            .and_then(|it| self.queues[it].reached_size_limit())
            .filter(|_| !self.is_made_up)
            .map_or(Ok(()), |limit| Err(self.refusal(limit, queue)))
    }

    /// Whether a full cluster still takes messages for these queues from a transaction or a replay.
    pub(super) fn has_reserve_for(&self, queues: impl IntoIterator<Item = QueueId>) -> bool {
        let bound = self.quotas.state_bytes;
        let is_short = |id| {
            let (queue, ignored) = (&self.queues[id], self.undrainable(id).count);
            let ignored_bytes = ignored * (message_bytes(queue) + weight::LEASE_OR_DELAY_BYTES);
            queue.len() == ignored
                || self.accounts.current_bytes_of(&self.queues, id) - ignored_bytes
                    < bound / RESERVE_QUEUE_DIVISOR
        };
        !self.legacy.full_cluster_has_no_reserve()
            && self.accounts.backlog_bytes() / RESERVE_FACTOR < bound
            && queues.into_iter().all(is_short)
    }

    /// A queue's use of its memory quota, or of a size limit that rejects sends, if that is full.
    pub(super) fn full_share(&self, queue: QueueId) -> Option<PoolUse> {
        let [share, _] = self.accounts.queue_limit_usage(&self.queues, &self.send_keys, queue);
        let queue = &self.queues[queue];
        share
            .filter(PoolUse::is_full)
            .or_else(|| queue.meta.rejects_overflow().then(|| queue.reached_size_limit())?)
            .filter(|_| !self.is_made_up)
    }

    /// For decisions at the start of an entry, when the size of the sessions is not known yet.
    pub(super) fn is_state_full_without_sessions(&self) -> bool {
        self.state_size_usage(0).is_full() && !self.is_made_up
    }

    pub(super) fn is_state_full(&self) -> bool {
        self.state_size_usage(self.accounts.sessions_bytes).is_full() && !self.is_made_up
    }

    /// Admission check for new settings: refuses them if the state is at its size limit and they add a queue, tags or
    /// attributes. Retention limits and quotas can always be set.
    pub(super) fn admit_settings(&self, name: &str, settings: &QueueSettings) -> AdmissionResult {
        let is_missing = |name: &String| self.queues.find(name).is_none();
        let grows = self.queues.find(name).is_none_or(|queue| {
            let (queue, dead_letter) = (&self.queues[queue], &settings.retention.dead_letter);
            tags_and_attributes_bytes(settings)
                > queue.meta.settings.as_deref().map_or(0, tags_and_attributes_bytes)
                || *dead_letter != queue.retention().dead_letter
                    && dead_letter.iter().any(is_missing)
        });
        if grows { self.admit_growth() } else { Ok(()) }
    }

    /// Refuses a request that would enlarge the state, if the state is at its size limit.
    pub(super) fn admit_growth(&self) -> AdmissionResult {
        self.refuse_if_full(self.state_size_usage(self.accounts.sessions_bytes))
    }

    /// Admission check for a call whose result is stored for retries. The last eighth of the space for such results is
    /// reserved for purges and deletions, which free state.
    pub(super) fn admit_call(&self, frees_state: bool) -> AdmissionResult {
        let max =
            if frees_state { self.quotas.calls } else { limit_minus_reserve(self.quotas.calls) };
        self.refuse_if_full(PoolUse::new(Pool::Calls, self.calls.done.weight(), max))
    }

    /// Admission check for a receive whose result is stored so that a retry gets the same messages.
    pub(super) fn admit_receive(&self) -> AdmissionResult {
        self.refuse_if_full(self.stored_receive_usage())
    }

    /// How many of `max` messages a receive may get, given that its session caches the reply.
    #[inline]
    pub(super) fn admit_reply_items(&self, max: u32) -> u32 {
        let share = (self.quotas.state_bytes / 8).max(weight::LARGE_REPLY_BYTES_FREE);
        if self.accounts.sessions_bytes >= share && !self.legacy.receives_ignore_memory() {
            max.min(SHORT_RECEIVE_MAX)
        } else {
            max
        }
    }

    /// Whether these are too many bytes of messages for one response. Small nodes get smaller ones, since the HTTP listener
    /// may need six times as much to escape them.
    #[inline]
    pub(super) fn is_delivery_full(&self, bytes: usize) -> bool {
        DELIVERY_BYTES_TARGET.is_exceeded_by(bytes)
            || bytes > 1 << 20
                && !self.legacy.receives_ignore_memory()
                && bytes as u64 > self.quotas.state_bytes / 32
    }

    /// How many of `max` messages a receive may lease. Once leases have taken the state half beyond its bound, a queue gets
    /// enough to be drained, and the messages that were leased before, which are still charged.
    #[inline]
    pub(super) fn admit_leases(&self, id: QueueId, max: u32) -> Result<u32, Box<LimitReached>> {
        let (bound, queue) = (self.quotas.state_bytes, &self.queues[id]);
        let leases = PoolUse::new(
            Pool::Leases,
            self.accounts.bytes() - self.accounts.backlog_bytes(),
            bound / 2,
        );
        if !leases.is_full()
            || self.legacy.receives_ignore_memory()
            || queue.available == 0
            || self.state_size_usage(0).used < bound + bound / 2
        {
            return Ok(max);
        }
        let scheduled = self.undrainable(id).count;
        match LEASES_PER_QUEUE_GUARANTEED
            .saturating_sub(queue.leased + queue.delayed - scheduled)
            .max(queue.history.returned)
        {
            0 => Err(self.refusal(leases, None)),
            allowed => Ok(allowed.min(max.into()) as u32),
        }
    }

    /// How much of its reason a dead letter may keep.
    pub(super) fn reason_bytes_max(&self) -> usize {
        if !self.legacy.reasons_ignore_the_backlog()
            && self.accounts.backlog_bytes() / 5 >= self.quotas.state_bytes / 4
        {
            return 0;
        }
        if self.is_state_full() { REASON_BYTES_WHEN_FULL_MAX } else { usize::MAX }
    }

    fn refuse_if_full(&self, pool: PoolUse) -> AdmissionResult {
        match !self.legacy.state_is_unbounded() && pool.is_full() && !self.is_made_up {
            true => Err(self.refusal(pool, None)),
            false => Ok(()),
        }
    }

    #[cold]
    fn refusal(&self, usage: PoolUse, queue: Option<QueueId>) -> Box<LimitReached> {
        STATE_BYTES_MAX.note_if(usage.pool == Pool::State);
        REMEMBERED_IDS_MAX.note_if(usage.pool == Pool::Ids);
        KEYS_MAX.note_if(matches!(usage.pool, Pool::Keys | Pool::QueueKeys));
        CALLS_MAX.note_if(matches!(usage.pool, Pool::Calls | Pool::Receives));
        let queue = match usage.pool {
            Pool::Share | Pool::QueueKeys | Pool::QueueMessages | Pool::QueueBytes => {
                queue.map(|queue| self.accounts.queue_usage(&self.queues, queue))
            }
            Pool::State | Pool::Keys => self.accounts.largest_queue_usage(&self.queues),
            Pool::Ids | Pool::Calls | Pool::Receives | Pool::Leases => None,
            _ => unreachable!("the engine's pools"),
        };
        Box::new(LimitReached::new(usage, queue))
    }
}
