//! Accounts for the bytes of replicated state, per queue and in total, and tracks the largest queue.
//!
//! All of this is derived state. Code that changes a queue's counters, settings or keys marks the queue in the catalog,
//! and marked queues are recounted at the end of the step. Only data that clients can see is counted, not data that
//! awaits freeing, so the figures are the same on every member. Next: `engine::limits::usage` for the weights, `verbs::admit`
//! for the bounds.

use super::catalog::Catalog;
use super::meta::SortKey;
use super::queue::Queue;
use super::quotas::keys_per_queue_max;
use super::send_keys::DeduplicationKeys;
use crate::protocol::reorder;
use crate::protocol::settings::QueueSettings;
use crate::store::garbage::Garbage;
use crate::store::message::QueueId;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::limits::usage::{Pool, PoolUse, QueueUsage, weight};

/// The maximum number of nearly full queues that a usage report lists.
const NEARLY_FULL_LISTED_MAX: usize = 16;

/// A queue's usage when it was last counted.
#[derive(Clone, Default, Debug)]
struct QueueAccounting {
    name: Option<SortKey>,
    /// The queue's bytes of state without its deduplication keys, which count towards the total until they are freed.
    bytes: u64,
    /// The part of `bytes` that is for leases and delays.
    lease_bytes: u64,
    key_bytes: u64,
    /// The settings for which `labels` (the size of the tags and attributes) was computed, kept so that thousands of
    /// unchanged ones need not be recounted.
    settings: Option<Arc<QueueSettings>>,
    labels: u64,
    is_nearly_full: bool,
}

impl QueueAccounting {
    fn bytes_including_keys(&self) -> u64 {
        self.bytes + self.key_bytes
    }
}

/// The state usage of all queues.
#[derive(Default, Debug)]
pub(crate) struct StateSizeAccounting {
    by_id: Vec<QueueAccounting>,
    /// The sum of [`QueueAccounting::bytes`].
    bytes: u64,
    /// The sum of [`QueueAccounting::lease_bytes`].
    lease_bytes: u64,
    /// The queues by [`size_class`] and name.
    by_size: BTreeMap<(u64, SortKey), QueueId>,
    /// The queues that are near their byte quota or their limit on deduplication keys.
    nearly_full: BTreeMap<SortKey, QueueId>,
    /// The bytes of state that client sessions used at the start of the current log entry.
    pub(crate) sessions_bytes: u64,
}

/// Rounds a size down to its four highest bits, so that a queue seldom moves in the ranking by size.
fn size_class(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(4);
    bytes >> dropped << dropped
}

pub(crate) fn tags_and_attributes_bytes(settings: &QueueSettings) -> u64 {
    let labels = settings.attributes.iter().chain(&settings.tags);
    labels
        .map(|(name, value)| weight::LABEL_OVERHEAD_BYTES + (name.len() + value.len()) as u64)
        .sum()
}

/// The bytes of state of an available message in this queue, without its extension.
#[inline]
pub(crate) fn message_bytes(queue: &Queue) -> u64 {
    weight::MESSAGE_BYTES + u64::from(queue.groups.is_some()) * weight::GROUPED_MESSAGE_EXTRA_BYTES
}

#[inline]
fn lease_bytes(queue: &Queue) -> u64 {
    (queue.leased + queue.delayed + queue.history.returned) * weight::LEASE_OR_DELAY_BYTES
}

/// The bytes of state that a queue uses, excluding its tags, attributes and deduplication keys.
#[inline]
fn base_state_bytes(queue: &Queue) -> u64 {
    if queue.meta.is_deleted || queue.is_dropped_queue() {
        return 0;
    }
    weight::QUEUE_OVERHEAD_BYTES
        + queue.name.len() as u64
        + queue.len() * message_bytes(queue)
        + lease_bytes(queue)
        + queue.urgency.extension_bytes
        + queue.tenants.as_ref().map_or(0, |tenants| tenants.bytes)
        + queue.overrides.bytes
        + queue.debts * weight::TENANT_DEBT_BYTES
        + queue.topic.as_ref().map_or(0, |topic| topic.bytes)
}

impl StateSizeAccounting {
    /// The bytes of state of all queues, without their deduplication keys.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Like [`bytes`](Self::bytes), without leases and delays.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.bytes - self.lease_bytes
    }

    /// The bytes of state that a queue and its reorder buffer use together.
    pub(crate) fn bytes_of(&self, queues: &Catalog, id: QueueId) -> u64 {
        queues
            .queue_and_reorder_buffer(id)
            .filter_map(|id| self.by_id.get(id.index()))
            .map(QueueAccounting::bytes_including_keys)
            .sum()
    }

    /// Like [`bytes_of`](Self::bytes_of), with the messages that came or left in the current step.
    pub(crate) fn current_bytes_of(&self, queues: &Catalog, id: QueueId) -> u64 {
        let rest = |it: &QueueAccounting| it.labels + it.key_bytes;
        let each = queues.queue_and_reorder_buffer(id);
        each.map(|id| base_state_bytes(&queues[id]) + self.by_id.get(id.index()).map_or(0, rest))
            .sum()
    }

    pub(crate) fn queue_usage(&self, queues: &Catalog, id: QueueId) -> QueueUsage {
        let (name, is_topic) = (&*queues[id].name, queues[id].is_topic());
        let name = if is_topic { name } else { reorder::public_name(name) };
        let mut usage = QueueUsage::new(name, self.bytes_of(queues, id));
        usage.is_topic = is_topic;
        usage
    }

    pub(crate) fn largest_queue_usage(&self, queues: &Catalog) -> Option<QueueUsage> {
        self.by_size.last_key_value().map(|(_, id)| self.queue_usage(queues, *id))
    }

    /// A queue's usage of its byte quota and of its limit on deduplication keys, where these apply.
    pub(crate) fn queue_limit_usage(
        &self,
        queues: &Catalog,
        keys: &DeduplicationKeys,
        id: QueueId,
    ) -> [Option<PoolUse>; 2] {
        let scope = queues[id].meta.key_scope;
        let share = |max| PoolUse::new(Pool::Share, self.bytes_of(queues, id), max);
        let keys = || PoolUse::new(Pool::QueueKeys, keys.count(scope), keys_per_queue_max());
        [queues[id].meta.quota_bytes().map(share), (scope != 0).then(keys)]
    }

    pub(crate) fn nearly_full_queues(
        &self,
        queues: &Catalog,
        keys: &DeduplicationKeys,
    ) -> Vec<(QueueUsage, PoolUse)> {
        let near = self.nearly_full.values().flat_map(|id| {
            let pools = self.queue_limit_usage(queues, keys, *id).into_iter().flatten();
            pools.filter(PoolUse::is_nearly_full).map(|pool| (self.queue_usage(queues, *id), pool))
        });
        near.take(NEARLY_FULL_LISTED_MAX).collect()
    }

    /// Recomputes the usage of the queues marked as changed. Called after each command and each advance of log time.
    #[inline]
    pub(crate) fn update(&mut self, queues: &mut Catalog, keys: &DeduplicationKeys) {
        while let Some(id) = queues.pop_changed() {
            self.recount(queues, keys, id);
        }
    }

    pub(crate) fn recount(&mut self, queues: &mut Catalog, keys: &DeduplicationKeys, id: QueueId) {
        if id.index() >= queues.id_count() {
            return;
        }
        let queue = &mut queues[id];
        // `returned` estimates how many available messages came back from a lease or delay. Only receives decrement it,
        // so cap it here to account for messages removed in other ways.
        queue.history.returned = queue.history.returned.min(queue.available);
        queue.cap_tolerated();
        if id.index() >= self.by_id.len() {
            self.by_id.resize_with(id.index() + 1, QueueAccounting::default);
        }
        let account = &mut self.by_id[id.index()];
        let class_before = size_class(account.bytes_including_keys());
        let settings = &queue.meta.settings;
        if account.settings.as_ref().map(Arc::as_ptr) != settings.as_ref().map(Arc::as_ptr) {
            account.labels = settings.as_deref().map_or(0, tags_and_attributes_bytes);
            account.settings.clone_from(settings);
        }
        self.bytes -= account.bytes;
        account.bytes = base_state_bytes(queue) + account.labels;
        self.bytes += account.bytes;
        self.lease_bytes = self.lease_bytes - account.lease_bytes + lease_bytes(queue);
        account.lease_bytes = lease_bytes(queue);
        account.key_bytes = keys.state_bytes_of(queue.meta.key_scope);
        let class = size_class(account.bytes_including_keys());
        let has_own_bound = queue.meta.quota_bytes().is_some() || account.key_bytes > 0;
        if class != class_before || account.is_nearly_full || has_own_bound {
            self.update_size_ranking(queues, keys, id, class_before, class);
        }
    }

    /// Updates the size ranking and the nearly full set for a queue that was just counted.
    #[inline(never)]
    fn update_size_ranking(
        &mut self,
        queues: &Catalog,
        keys: &DeduplicationKeys,
        id: QueueId,
        class_before: u64,
        class: u64,
    ) {
        let is_nearly_full =
            self.queue_limit_usage(queues, keys, id).iter().flatten().any(PoolUse::is_nearly_full);
        let account = &mut self.by_id[id.index()];
        if (class, is_nearly_full) == (class_before, account.is_nearly_full) {
            return;
        }
        if let Some(name) = account.name.take() {
            self.nearly_full.remove(&name);
            self.by_size.remove(&(class_before, name));
        }
        account.is_nearly_full = is_nearly_full;
        if class > 0 {
            let name = queues[id].sort_key();
            self.by_size.insert((class, name.clone()), id);
            self.nearly_full.extend(is_nearly_full.then(|| (name.clone(), id)));
            account.name = Some(name);
        }
        if self.by_size.is_empty() {
            self.by_id = Vec::new();
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_id);
        garbage.add(self.by_size);
        garbage.add(self.nearly_full);
    }

    /// Checks that each queue's cached usage equals a fresh count, so that no change was missed.
    pub(crate) fn check_invariants(&self, queues: &Catalog, keys: &DeduplicationKeys) {
        let (mut sum, mut ranked) = (0, 0);
        for id in queues.ids_by_name_after(None) {
            let queue = &queues[id];
            let bytes = base_state_bytes(queue)
                + queue.meta.settings.as_deref().map_or(0, tags_and_attributes_bytes);
            let account = self.by_id.get(id.index()).cloned().unwrap_or_default();
            assert!(
                (account.bytes, account.key_bytes)
                    == (bytes, keys.state_bytes_of(queue.meta.key_scope)),
                "state_is_counted"
            );
            let place = (size_class(account.bytes_including_keys()), queue.sort_key());
            let is_ranked = self.by_size.get(&place) == Some(&id);
            assert!(is_ranked == (bytes > 0), "the_largest_queue_is_known");
            sum += bytes;
            ranked += usize::from(is_ranked);
        }
        assert!(sum == self.bytes, "state_is_counted");
        assert!(ranked == self.by_size.len(), "the_largest_queue_is_known");
    }
}
