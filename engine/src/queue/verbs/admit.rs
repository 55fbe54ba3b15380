//! Admission control: refuses requests while a resource (state size, ids, keys or stored results) is at its limit.
//! Since level 8.
//!
//! The decision is made when the command is applied, so it is the same on every member, and a repeated send is still
//! recognised. A command is refused if it needs a resource that is already at its limit, so one command may exceed a
//! limit. Nothing that delivers, settles or removes is refused because the state is full. Next: `state::accounts` for
//! the figures, `state::quotas` for the bounds.

use crate::limits::bounds::{CALLS_MAX, KEYS_MAX, REMEMBERED_IDS_MAX, STATE_BYTES_MAX};
use crate::queue::protocol::operation::SendOptions;
use crate::queue::protocol::request::{MessageWithOptions, SendMessages};
use crate::queue::protocol::settings::QueueSettings;
use crate::queue::protocol::views::SentMessageView;
use crate::queue::state::State;
use crate::queue::state::accounts::tags_and_attributes_bytes;
use crate::queue::state::quotas::limit_minus_reserve;
use crate::queue::store::message::QueueId;
use crate::usage::{LimitReached, Pool, PoolUse, Usage, weight};
use alloc::boxed::Box;
use alloc::string::String;

/// The error is boxed to keep the result small, as every send returns one.
type AdmissionResult = Result<(), Box<LimitReached>>;

impl State {
    #[inline]
    fn state_size_usage(&self, sessions_bytes: u64) -> PoolUse {
        let calls = self.calls.done.weight() + self.calls.receives.weight();
        let records = self.retained_removed_id_count() * weight::DEDUP_ID_BYTES
            + self.send_keys.records.weight() * weight::DEDUP_KEY_BYTES
            + calls * weight::CALL_RECORD_BYTES;
        PoolUse::new(
            Pool::State,
            self.accounts.bytes() + records + sessions_bytes,
            self.quotas.state_bytes,
        )
    }

    #[inline]
    fn message_id_usage(&self) -> PoolUse {
        PoolUse::new(Pool::Ids, self.retained_removed_id_count(), self.quotas.ids)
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
            self.features.calls.then(|| [calls, self.stored_receive_usage()]).into_iter().flatten(),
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
        match self.features.calls && (is_full || has_keys || self.queues.has_queues_with_quota()) {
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
        messages
            .iter()
            .try_for_each(|(sent, options)| self.admit_message(&sent, options, is_transient))
    }

    pub(super) fn admit_message(
        &self,
        sent: &SentMessageView<'_>,
        options: Option<&SendOptions>,
        is_transient: bool,
    ) -> AdmissionResult {
        self.messages.work.charge_with_limit(1, 1);
        let queue = self.queues.find(sent.queue_name());
        let key = options.and_then(|options| options.key.as_ref()).map(|(key, _)| key);
        let share = queue.and_then(|queue| self.full_share(queue));
        let Some(full) = share.or_else(|| self.full_pool(queue, key.is_some(), is_transient))
        else {
            return Ok(());
        };
        let is_known = queue.is_some_and(|queue| self.is_key_known(queue, key));
        if is_known || self.is_duplicate(sent) { Ok(()) } else { Err(self.refusal(full, queue)) }
    }

    /// Like [`admit_message`](Self::admit_message), for a message to `topic` that `queues` get a copy of.
    pub(super) fn admit_publish(
        &self,
        topic: QueueId,
        MessageWithOptions { sent, options, .. }: &MessageWithOptions<'_>,
        queues: impl Iterator<Item = QueueId>,
    ) -> AdmissionResult {
        let key = options.key.as_ref().map(|(key, _)| key);
        let mut queues = queues.take_while(|_| self.queues.has_queues_with_quota());
        let share = queues.find_map(|queue| Some((self.full_share(queue)?, queue)));
        let other = || Some((self.full_pool(Some(topic), key.is_some(), false)?, topic));
        let Some((full, queue)) = share.or_else(other) else { return Ok(()) };
        let is_known =
            self.is_key_known(topic, key) || self.find_publication(topic, sent.id()).is_some();
        if is_known { Ok(()) } else { Err(self.refusal(full, Some(queue))) }
    }

    fn is_key_known(&self, queue: QueueId, key: Option<&String>) -> bool {
        key.is_some_and(|key| self.send_keys.contains(&self.queues, queue, key, self.now))
    }

    /// A queue's use of its share, if it has one and that is full.
    pub(super) fn full_share(&self, queue: QueueId) -> Option<PoolUse> {
        let [share, _] = self.accounts.queue_limit_usage(&self.queues, &self.send_keys, queue);
        share.filter(PoolUse::is_full)
    }

    /// The first pool, other than a share, that is full and that a new message to `queue` needs.
    fn full_pool(
        &self,
        queue: Option<QueueId>,
        has_key: bool,
        is_transient: bool,
    ) -> Option<PoolUse> {
        let own_keys = |it| self.accounts.queue_limit_usage(&self.queues, &self.send_keys, it)[1];
        let pools = [
            Some(self.state_size_usage(self.accounts.sessions_bytes)),
            (!is_transient).then(|| self.message_id_usage()),
            queue.filter(|_| has_key).and_then(own_keys),
            has_key.then(|| self.dedup_key_usage()),
        ];
        pools.into_iter().flatten().find(PoolUse::is_full)
    }

    /// For decisions at the start of an entry, when the size of the sessions is not known yet.
    pub(super) fn is_state_full_without_sessions(&self) -> bool {
        self.state_size_usage(0).is_full()
    }

    pub(super) fn is_state_full(&self) -> bool {
        self.state_size_usage(self.accounts.sessions_bytes).is_full()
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

    fn refuse_if_full(&self, pool: PoolUse) -> AdmissionResult {
        if self.features.calls && pool.is_full() { Err(self.refusal(pool, None)) } else { Ok(()) }
    }

    #[cold]
    fn refusal(&self, usage: PoolUse, queue: Option<QueueId>) -> Box<LimitReached> {
        STATE_BYTES_MAX.note_if(usage.pool == Pool::State);
        REMEMBERED_IDS_MAX.note_if(usage.pool == Pool::Ids);
        KEYS_MAX.note_if(matches!(usage.pool, Pool::Keys | Pool::QueueKeys));
        CALLS_MAX.note_if(matches!(usage.pool, Pool::Calls | Pool::Receives));
        let queue = match usage.pool {
            Pool::Share | Pool::QueueKeys => {
                queue.map(|queue| self.accounts.queue_usage(&self.queues, queue))
            }
            Pool::State | Pool::Keys => self.accounts.largest_queue_usage(&self.queues),
            Pool::Ids | Pool::Calls | Pool::Receives => None,
            Pool::Sessions | Pool::Watches | Pool::Requests => unreachable!("the engine's pools"),
        };
        Box::new(LimitReached::new(usage, queue))
    }
}
