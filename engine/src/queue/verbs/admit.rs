//! Admission control: refuses requests while a resource (state size, ids, keys or stored results) is at its limit.
//! Since level 8.
//!
//! The decision is made when the command is applied, so it is the same on every member, and a repeated send is still
//! recognised. A command is refused if it needs a resource that is already at its limit, so one command may exceed a
//! limit. Nothing that delivers, settles or removes is refused because the state is full. Next: `state::accounts` for
//! the figures, `state::quotas` for the bounds.

use crate::limits::bounds::{CALLS_MAX, KEYS_MAX, REMEMBERED_IDS_MAX, STATE_BYTES_MAX};
use crate::queue::protocol::request::{RequestKind, SendMessages};
use crate::queue::protocol::settings::QueueSettings;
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
        for (sent, options) in messages.iter() {
            self.messages.work.charge_with_limit(1, 1);
            let queue = self.queues.find(sent.queue_name());
            let key = options.and_then(|options| options.key.as_ref()).map(|(key, _)| key);
            let [share, own_keys] = queue.map_or([None; 2], |it| {
                self.accounts.queue_limit_usage(&self.queues, &self.send_keys, it)
            });
            let pools = [
                share,
                Some(self.state_size_usage(self.accounts.sessions_bytes)),
                (!is_transient).then(|| self.message_id_usage()),
                key.and(own_keys),
                key.map(|_| self.dedup_key_usage()),
            ];
            let Some(full) = pools.into_iter().flatten().find(PoolUse::is_full) else { continue };
            let is_known = |(queue, key): (_, &String)| {
                self.send_keys.contains(&self.queues, queue, key, self.now)
            };
            if !queue.zip(key).is_some_and(is_known) && !self.is_duplicate(&sent) {
                return Err(self.refusal(full, queue));
            }
        }
        Ok(())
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
    pub(super) fn admit_call(&self, verb: &RequestKind<'_>) -> AdmissionResult {
        let max = match verb {
            RequestKind::Purge | RequestKind::Delete => self.quotas.calls,
            _ => limit_minus_reserve(self.quotas.calls),
        };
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
