//! The accounts of dropped messages: their sizes and deadlines by queue.
//!
//! A queue's dropped messages are the dead letters of a hidden queue with the same name, its *dropped queue*, which
//! exists while it has any. Its completed jobs are kept alike, in a dropped queue of a second [`Class`], its *finished queue*.
//! Only the [`Ledger`], `keep_set_in` and `evicted_jobs` are replicated; the rest is derived. Next: `verbs::dropped`.

use super::meta::Class;
use super::queue::Queue;
use crate::protocol::dropped::{DroppedTotals, KeepDropped};
use crate::protocol::job::CompletedJobs;
use crate::store::extension::Sharing;
use crate::store::garbage::Garbage;
use crate::store::message::{QueueId, Slot};
use crate::store::messages::Messages;
use crate::store::slab::StateVersion;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::usage::weight;

/// Part of the snapshot format, since level 10.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub(crate) struct Ledger {
    /// The cluster's retention, if an operator has set it.
    pub(crate) keep_millis: Option<u64>,
    pub(crate) totals: DroppedTotals,
    pub(crate) place_last: Position,
    /// The messages kept since the last round of discards, which has to keep up with them.
    pub(crate) added: u64,
    /// The size on disk that a leader has asked for, until it is reached.
    pub(crate) disk_bytes_target: Option<u64>,
}

/// Dropped queues by a figure and their name.
type Ranking<K> = BTreeMap<(K, Arc<str>), QueueId>;

/// A dropped queue when it was last counted.
#[derive(PartialEq, Debug)]
struct Account {
    name: Arc<str>,
    count: u64,
    memory_bytes: u64,
    disk_bytes: u64,
    /// When the retention of the oldest message began.
    since: Hlc,
    keep_millis: Option<u64>,
}

impl Account {
    fn of(queue: &Queue, messages: &Messages) -> Option<Self> {
        Some(Self {
            since: messages.enqueued_at(queue.first()?).max(queue.history.resumed.0),
            name: queue.name.clone(),
            count: queue.len(),
            memory_bytes: weight::QUEUE_OVERHEAD_BYTES
                + queue.len() * weight::DROPPED_MESSAGE_BYTES
                + queue.urgency.extension_bytes,
            disk_bytes: queue.held_bytes,
            keep_millis: queue.meta.keep_dropped_millis(),
        })
    }
}

/// A retention of zero has always ended.
fn retention_end(since: Hlc, millis: u64) -> Hlc {
    if millis == 0 { Hlc::ZERO } else { since.after_millis(millis) }
}

/// The accounts of one class of dropped queues.
#[derive(Default, Debug)]
pub(crate) struct Accounts {
    pub(crate) count: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
    by_id: BTreeMap<QueueId, Account>,
    by_memory: Ranking<u64>,
    by_disk: Ranking<u64>,
    /// The queues with the cluster's retention, so that a change of that moves none.
    by_age: Ranking<Hlc>,
    /// The queues with a retention of their own.
    by_deadline: Ranking<Hlc>,
}

impl Accounts {
    fn recount(&mut self, id: QueueId, queue: &Queue, messages: &Messages) {
        if let Some(it) = self.by_id.remove(&id) {
            self.count -= it.count;
            self.memory_bytes -= it.memory_bytes;
            self.disk_bytes -= it.disk_bytes;
            self.by_memory.remove(&(it.memory_bytes, it.name.clone()));
            self.by_disk.remove(&(it.disk_bytes, it.name.clone()));
            let (timers, at) = self.timers_for(&it);
            timers.remove(&(at, it.name));
        }
        if let Some(it) = Account::of(queue, messages) {
            self.count += it.count;
            self.memory_bytes += it.memory_bytes;
            self.disk_bytes += it.disk_bytes;
            self.by_memory.insert((it.memory_bytes, it.name.clone()), id);
            self.by_disk.insert((it.disk_bytes, it.name.clone()), id);
            let (timers, at) = self.timers_for(&it);
            timers.insert((at, it.name.clone()), id);
            self.by_id.insert(id, it);
        }
    }

    fn timers_for(&mut self, account: &Account) -> (&mut Ranking<Hlc>, Hlc) {
        match account.keep_millis {
            Some(millis) => (&mut self.by_deadline, retention_end(account.since, millis)),
            None => (&mut self.by_age, account.since),
        }
    }

    fn next_expiry(&self, default_keep_millis: u64) -> Option<(Hlc, QueueId)> {
        let own = self.by_deadline.first_key_value().map(|((at, name), id)| (*at, name, *id));
        let default = self.by_age.first_key_value();
        let default = default
            .map(|((since, name), id)| (retention_end(*since, default_keep_millis), name, *id));
        own.into_iter().chain(default).min().map(|(at, _, id)| (at, id))
    }

    pub(crate) fn largest_first(&self) -> impl Iterator<Item = QueueId> {
        self.by_memory.values().rev().copied()
    }

    fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_id);
        garbage.add(self.by_memory);
        garbage.add(self.by_disk);
        garbage.add(self.by_age);
        garbage.add(self.by_deadline);
    }
}

/// Finished jobs yield first.
const ORDER_OF_DISCARDS: [Class; 2] = [Class::Finished, Class::Dropped];

#[derive(Default, Debug)]
pub(crate) struct Dropped {
    pub(crate) ledger: Ledger,
    /// The log entry that last set the cluster's retention. Since level 11.
    pub(crate) keep_set_in: LogIndex,
    /// How many completed jobs were discarded for a budget. Since level 11.
    pub(crate) evicted_jobs: u64,
    /// The number of dropped messages whose ids are outside the dedup window.
    pub(crate) unremembered: u64,
    /// For each publication with copies that were ever dropped: their number.
    pub(crate) copies: BTreeMap<Slot, u32>,
    /// The dropped queues that have to be counted again.
    pub(crate) changed: Vec<QueueId>,
    /// The sums over both classes.
    pub(crate) count: u64,
    pub(crate) disk_bytes: u64,
    by_class: [Accounts; 2],
}

impl Dropped {
    pub(crate) fn default_keep_millis(&self) -> u64 {
        self.ledger.keep_millis.unwrap_or(KeepDropped::DEFAULT.0)
    }

    pub(crate) fn default_keep_millis_of(&self, class: Class) -> u64 {
        match class {
            Class::Dropped => self.default_keep_millis(),
            Class::Finished => self.default_keep_millis().min(CompletedJobs::KEEP_MILLIS_DEFAULT),
        }
    }

    pub(crate) fn accounts(&self, class: Class) -> &Accounts {
        &self.by_class[class as usize]
    }

    pub(crate) fn mark_changed(&mut self, id: QueueId) {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
    }

    pub(crate) fn recount(&mut self, id: QueueId, queue: &Queue, messages: &Messages) {
        self.by_class[queue.class() as usize].recount(id, queue, messages);
        self.count = self.by_class.iter().map(|it| it.count).sum();
        self.disk_bytes = self.by_class.iter().map(|it| it.disk_bytes).sum();
    }

    /// The queue whose oldest message is the next to reach the end of its retention, and when.
    pub(crate) fn next_expiry(&self) -> Option<(Hlc, QueueId)> {
        let of = |class| self.accounts(class).next_expiry(self.default_keep_millis_of(class));
        ORDER_OF_DISCARDS.into_iter().filter_map(of).min_by_key(|it| it.0)
    }

    /// The queue that has to give up a message for a budget.
    pub(crate) fn next_to_evict(&self, memory_bytes_max: impl Fn(Class) -> u64) -> Option<QueueId> {
        let is_over = |class: &Class| self.accounts(*class).memory_bytes > memory_bytes_max(*class);
        if let Some(class) = ORDER_OF_DISCARDS.into_iter().find(is_over) {
            return self.accounts(class).largest_first().next();
        }
        self.ledger.disk_bytes_target?;
        let largest = |class| self.accounts(class).by_disk.values().next_back().copied();
        ORDER_OF_DISCARDS.into_iter().find_map(largest)
    }

    /// Whether a slot would have been freed, had dropped messages not been kept. Its id is then free for a new message.
    #[cold]
    pub(crate) fn has_released_id(&self, messages: &Messages, slot: Slot) -> bool {
        let message =
            messages.queued_at(StateVersion::Now, slot).filter(|it| !it.is_in_dedup_window());
        message.is_some_and(|message| match messages.sharing(slot) {
            Sharing::Publication { copies } => self.copies.get(&slot) == Some(&copies),
            Sharing::None | Sharing::Copy(_) => {
                message.is_dead_letter() && messages.drop_cause(slot).is_some()
            }
        })
    }

    /// Notes that a copy which was once dropped is freed.
    pub(crate) fn forget_copy(&mut self, publication: Slot) {
        let count = self.copies.remove(&publication).expect("dropped copies are counted");
        self.copies.extend((count > 1).then_some((publication, count - 1)));
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.copies);
        self.by_class.into_iter().for_each(|it| it.discard(garbage));
    }

    pub(crate) fn check_invariants<'a>(
        &self,
        queues: impl Iterator<Item = (QueueId, &'a Queue)>,
        messages: &Messages,
    ) {
        let (mut fresh, mut unremembered) = ([BTreeMap::new(), BTreeMap::new()], 0);
        for (id, queue) in queues.filter(|(_, it)| it.is_dropped_queue() && !it.meta.is_deleted) {
            fresh[queue.class() as usize]
                .insert(id, Account::of(queue, messages).expect("dropped_queues_are_not_empty"));
            unremembered += queue.unremembered;
        }
        assert!(
            fresh.iter().eq(self.by_class.iter().map(|it| &it.by_id)),
            "dropped_messages_are_counted"
        );
        assert!(unremembered == self.unremembered, "dropped_messages_are_counted");
    }
}
