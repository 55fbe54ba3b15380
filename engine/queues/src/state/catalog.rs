//! All queues and topics, by id and by name, with their timers. Topics have names of their own.
//!
//! A deleted queue stays as an empty *tombstone* while another queue sends its dead letters there, or while another
//! queue contains a dead letter that was sent to it or failed in it, because both refer to its id. Clients never see a
//! tombstone.
//! Next: `queue` for a queue's messages, `verbs::manage` for its creation and deletion.

mod frozen;

pub(crate) use frozen::QueueHeader;

use super::meta::{Class, Namespace, QueueMeta, Timer};
use super::queue::{Queue, QueueKind, watch_key};
use crate::legacy::Legacy;
use crate::protocol::reorder;
use crate::protocol::settings::Retention;
use crate::protocol::topic::Target;
use crate::store::garbage::Garbage;
use crate::store::key::{IdScope, PerQueueIdParams};
use crate::store::message::QueueId;
use crate::store::table::Table;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Bound, Index, IndexMut};
use engine::hlc::Hlc;
use engine::limits;
use engine::limits::bounds::FREED_PER_STEP_MAX;
use engine::limits::work::WorkMeter;
use engine::timekeeping::Timeline;
use frozen::Frozen;

/// One waiting consumer keeps a queue alive; the others stand in if it has hung.
const WOKEN_FOR_KEEPALIVE: usize = 16;

/// Queues by id. They are boxed, so that growing the list does not copy hundreds of megabytes.
pub(crate) type QueueList = Vec<Box<Queue>>;

/// All queues, by id and by name. Apart from the queues themselves, only `scope` and `serial_last` are replicated
/// state; the other fields are derived.
#[derive(Default, Debug)]
pub(crate) struct Catalog {
    list: QueueList,
    frozen: Frozen,
    scope: IdScope,
    /// Queue ids by the hash of the queue's name.
    by_key: Table<QueueId>,
    /// All queue ids by name, including those of tombstones and reorder buffers.
    by_name: BTreeMap<Arc<str>, QueueId>,
    /// The ids of the queues that clients see, by name. Excludes tombstones and reorder buffers (see `buffers`), so
    /// that a listing need not skip them.
    listed: BTreeMap<Arc<str>, QueueId>,
    buffers: BTreeMap<Arc<str>, QueueId>,
    /// All topics by name, including tombstones.
    topics_by_name: BTreeMap<Arc<str>, QueueId>,
    /// The topics that exist.
    topics: BTreeMap<Arc<str>, QueueId>,
    /// The same two for dropped queues, by their class.
    dropped_by_name: [BTreeMap<Arc<str>, QueueId>; 2],
    dropped: [BTreeMap<Arc<str>, QueueId>; 2],
    /// The queue of the latest send, cached so that lookups can try it first. Never a deleted queue, nor a topic.
    last: QueueId,
    free: BTreeSet<QueueId>,
    /// Deleted queues (tombstones) that may have lost their last reference in this step, and so may be freed.
    unreferenced: Vec<QueueId>,
    /// Queues whose bytes of state have to be counted again; see `accounts`.
    changed: Vec<QueueId>,
    /// Queues whose watchers are due to be woken.
    woken: Vec<QueueId>,
    /// The keys of queues whose idle timeout was set or changed since their watchers were last woken.
    rearmed: Vec<u64>,
    /// The queues that get expired messages, each with the queue that names it.
    expiry_destinations: BTreeSet<(String, QueueId)>,
    /// The named destinations of running redrives, each with the queue that the messages come from.
    destinations: BTreeSet<(String, QueueId)>,
    /// The number of queues that have a memory quota, or reject sends at their size limit.
    shares: u64,
    /// The last serial number issued, as a settings revision or as a redrive id.
    pub(crate) serial_last: u64,
    endings: BTreeSet<Timer>,
    abandonments: BTreeSet<Timer>,
    redrives: BTreeSet<Timer>,
}

impl Index<QueueId> for Catalog {
    type Output = Queue;
    #[inline]
    fn index(&self, id: QueueId) -> &Queue {
        &self.list[id.index()]
    }
}

impl IndexMut<QueueId> for Catalog {
    #[inline]
    fn index_mut(&mut self, id: QueueId) -> &mut Queue {
        let queue = &mut *self.list[id.index()];
        self.frozen.save(id.index(), queue);
        queue
    }
}

/// A queue's timers: for its deletion when unused, and for its redrive.
fn timers(meta: &QueueMeta, id: QueueId) -> [Option<Timer>; 2] {
    let redrive = meta.redrive_at.zip(meta.redrives.first());
    [meta.ends_at.map(|at| (at, meta.revision, id)), redrive.map(|(at, it)| (at, it.id, id))]
}

pub(super) fn has_name<T: Ord + Default>(pairs: &BTreeSet<(String, T)>, name: &str) -> bool {
    pairs.range((String::from(name), T::default())..).next().is_some_and(|(it, _)| it == name)
}

fn name_range_after(after: Option<&str>) -> (Bound<&str>, Bound<&str>) {
    (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Lookups of queues by id and by name.
impl Catalog {
    pub(crate) fn new(scope: IdScope) -> Self {
        Self { scope, last: QueueId::NONE, ..Self::default() }
    }

    #[inline]
    pub(crate) fn id_scope(&self) -> IdScope {
        self.scope
    }

    /// The number of queue ids, including those of tombstones and free ones.
    pub(crate) fn id_count(&self) -> usize {
        self.list.len()
    }

    /// The number of queues that clients see.
    pub(crate) fn visible_queue_count(&self) -> u64 {
        self.listed.len() as u64
    }

    /// The queues by id, from the id `first` on.
    pub(crate) fn iter_from(&self, first: usize) -> impl Iterator<Item = (QueueId, &Queue)> {
        (first as u32..).map(QueueId).zip(self.list[first..].iter().map(|queue| &**queue))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (QueueId, &Queue)> {
        self.iter_from(0)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Queue> {
        self.list.iter_mut().enumerate().map(|(index, queue)| {
            self.frozen.save(index, queue);
            &mut **queue
        })
    }

    pub(crate) fn freeze(&mut self, legacy: Legacy) {
        self.frozen = Frozen::new(self.list.len(), legacy);
    }

    /// The header of the next id, as it was at [`freeze`](Self::freeze).
    pub(crate) fn take_frozen_header(&mut self) -> Option<QueueHeader> {
        self.frozen.take_next(|index| &self.list[index])
    }

    #[inline]
    pub(crate) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.list.get(id.index()).map(|queue| &**queue)
    }

    /// The queue of the latest send, if it has this name.
    #[inline]
    pub(crate) fn find_cached_queue(&self, name: &[u8]) -> Option<QueueId> {
        self.get(self.last).is_some_and(|queue| queue.name.as_bytes() == name).then_some(self.last)
    }

    pub(crate) fn cache_last_send_queue(&mut self, id: QueueId) {
        self.last = id;
    }

    /// The queue or tombstone of this name.
    #[inline(always)]
    pub(crate) fn find_including_deleted(&self, name: &str) -> Option<QueueId> {
        // Receives and acknowledgements usually name the queue of the latest send.
        self.find_cached_queue(name.as_bytes()).or_else(|| self.find_by_key(name))
    }

    #[inline(never)]
    fn find_by_key(&self, name: &str) -> Option<QueueId> {
        self.by_key.find(watch_key(name), |id| *self[*id].name == *name).copied()
    }

    /// The queue of this name, if it exists.
    #[inline(always)]
    pub(crate) fn find(&self, name: &str) -> Option<QueueId> {
        self.find_including_deleted(name).filter(|id| !self[*id].meta.is_deleted)
    }

    /// The reorder buffer whose name is derived from this queue's name, whether or not the queue is linked to it.
    pub(crate) fn find_buffer(&self, id: QueueId) -> Option<QueueId> {
        self.find(&reorder::buffer_name(&self[id].name))
    }

    /// A queue and its linked reorder buffer.
    pub(crate) fn queue_and_reorder_buffer(
        &self,
        id: QueueId,
    ) -> impl Iterator<Item = QueueId> + use<> {
        [id].into_iter().chain(self[id].buffer)
    }

    /// The reorder buffers that exist, in the order of their names.
    pub(crate) fn reorder_buffers(&self) -> impl Iterator<Item = QueueId> {
        self.buffers.values().copied()
    }

    /// The topic of this name, if it exists.
    pub(crate) fn find_topic(&self, name: &str) -> Option<QueueId> {
        self.topics.get(name).copied()
    }

    pub(crate) fn find_target(&self, target: &Target) -> Option<QueueId> {
        match target {
            Target::Queue(name) => self.find(name),
            Target::Topic(name) => self.find_topic(name),
        }
    }

    /// The existing topics whose names are greater than `after`, in the order of their names.
    pub(crate) fn topics_after(&self, after: Option<&str>) -> impl Iterator<Item = QueueId> {
        self.topics.range::<str, _>(name_range_after(after)).map(|(_, id)| *id)
    }

    pub(crate) fn topic_count(&self) -> u64 {
        self.topics.len() as u64
    }

    /// The queues, topics and tombstones that come after `after` in the order of [`Queue::sort_key`].
    pub(crate) fn ids_by_name_after(
        &self,
        after: Option<QueueId>,
    ) -> impl Iterator<Item = QueueId> {
        let after = after.map(|id| (self[id].namespace(), &*self[id].name));
        let all = [
            Namespace::Queues,
            Namespace::Topics,
            Namespace::DroppedQueues,
            Namespace::FinishedQueues,
        ]
        .into_iter();
        all.filter(move |it| after.is_none_or(|after| after.0 <= *it)).flat_map(move |namespace| {
            let name = after.filter(|after| after.0 == namespace).map(|after| after.1);
            self.names(namespace).range::<str, _>(name_range_after(name)).map(|(_, id)| *id)
        })
    }

    fn names(&self, namespace: Namespace) -> &BTreeMap<Arc<str>, QueueId> {
        match namespace {
            Namespace::Queues => &self.by_name,
            Namespace::Topics => &self.topics_by_name,
            Namespace::DroppedQueues => &self.dropped_by_name[Class::Dropped as usize],
            Namespace::FinishedQueues => &self.dropped_by_name[Class::Finished as usize],
        }
    }

    /// The hidden queue with what the queue of this name has dropped.
    pub(crate) fn find_dropped_queue(&self, name: &str) -> Option<QueueId> {
        self.find_of_class(Class::Dropped, name)
    }

    pub(crate) fn find_of_class(&self, class: Class, name: &str) -> Option<QueueId> {
        self.dropped[class as usize].get(name).copied()
    }

    /// The existing queues whose names are greater than `after`, in the order of their names.
    pub(crate) fn visible_queues_after(
        &self,
        after: Option<&str>,
        with_buffers: bool,
    ) -> impl Iterator<Item = QueueId> {
        let mut queues = self.listed.range::<str, _>(name_range_after(after)).peekable();
        let mut buffers = self
            .buffers
            .range::<str, _>(name_range_after(after))
            .take_while(move |_| with_buffers)
            .peekable();
        core::iter::from_fn(move || {
            let buffer = buffers.next_if(|buffer| queues.peek().is_none_or(|queue| buffer < queue));
            buffer.or_else(|| queues.next()).map(|(_, id)| *id)
        })
    }

    /// Whether a running redrive names this queue as its destination.
    pub(crate) fn is_redrive_destination(&self, id: QueueId) -> bool {
        has_name(&self.destinations, &self[id].name)
    }

    /// Whether another queue sends its expired messages to this one.
    pub(crate) fn is_expiry_destination(&self, id: QueueId) -> bool {
        has_name(&self.expiry_destinations, &self[id].name)
    }

    #[inline]
    pub(crate) fn has_queues_with_quota(&self) -> bool {
        self.shares > 0
    }
}

/// Methods that add, change and delete queues.
impl Catalog {
    /// Makes message ids unique per queue instead of globally.
    pub(crate) fn scope_ids_per_queue(&mut self, per_queue: PerQueueIdParams) {
        self.scope = IdScope(Some(per_queue));
        self.list.iter_mut().for_each(|queue| queue.mask = self.scope.mask_for_queue(&queue.name));
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial_last += 1;
        self.serial_last
    }

    /// Allocates an id for a name that is not in the catalog yet. The new queue is marked as deleted (a tombstone)
    /// until it is created.
    pub(crate) fn add(&mut self, name: &str) -> QueueId {
        let queue = Queue::tombstone(name.into(), self.scope.mask_for_queue(name));
        let (key, name, id) = (queue.key, queue.name.clone(), self.put(queue));
        self.by_key.insert(key, id, |other| self.list[other.index()].key);
        self.by_name.insert(name, id);
        id
    }

    /// The topic or tombstone of this name, which is added as a tombstone if need be.
    pub(crate) fn find_or_add_topic(&mut self, name: &str) -> QueueId {
        self.topics_by_name.get(name).copied().unwrap_or_else(|| {
            let id = self.put(Queue::topic_tombstone(name.into(), self.scope.mask_for_topic(name)));
            self.topics_by_name.insert(self[id].name.clone(), id);
            id
        })
    }

    /// Like [`find_or_add_topic`](Self::find_or_add_topic), for a dropped queue.
    pub(crate) fn find_or_add_dropped_queue(&mut self, class: Class, name: &str) -> QueueId {
        self.dropped_by_name[class as usize].get(name).copied().unwrap_or_else(|| {
            let mask = self.scope.mask_for_queue(name);
            let id = self.put(Queue::dropped_tombstone(class, name.into(), mask));
            let name = self[id].name.clone();
            self.dropped_by_name[class as usize].insert(name, id);
            id
        })
    }

    fn put(&mut self, queue: Queue) -> QueueId {
        let end = QueueId(u32::try_from(self.list.len()).expect("fewer than 2^32 queues"));
        let id = self.free.pop_first().unwrap_or(end);
        match self.list.get_mut(id.index()) {
            Some(free) => {
                self.frozen.save(id.index(), free);
                **free = queue;
            }
            None => self.list.push(queue.into()),
        }
        id
    }

    /// Changes a queue's metadata, and all that is derived from it.
    pub(crate) fn change_meta(&mut self, id: QueueId, change: impl FnOnce(&mut QueueMeta)) {
        self.mark_changed(id);
        let queue = &mut *self.list[id.index()];
        self.frozen.save(id.index(), queue);
        let listed = match queue.kind {
            QueueKind::Ordinary => &mut self.listed,
            QueueKind::ReorderBuffer => &mut self.buffers,
            QueueKind::Topic => &mut self.topics,
            QueueKind::Dropped(class) => &mut self.dropped[class as usize],
        };
        let Queue { name, kind, meta, groups, topic, .. } = queue;
        let destination = |meta: &QueueMeta| Some((meta.running_redrive()?.to.clone()?, id));
        let (before, was_deleted) = (timers(meta, id), meta.is_deleted);
        if let Some(destination) = destination(meta) {
            self.destinations.remove(&destination);
        }
        self.shares -= u64::from(meta.may_refuse());
        let expired_to = |meta: &QueueMeta| Some((String::from(meta.expired_to()?), id));
        if let Some(before) = expired_to(meta) {
            self.expiry_destinations.remove(&before);
        }
        change(meta);
        self.expiry_destinations.extend(expired_to(meta));
        self.shares += u64::from(meta.may_refuse());
        self.destinations.extend(destination(meta));
        if meta.is_deleted != was_deleted {
            match meta.is_deleted {
                true => listed.remove(name),
                false => listed.insert(name.clone(), id),
            };
            *topic = (*kind == QueueKind::Topic && !meta.is_deleted).then(Box::default);
        }
        let sets = [&mut self.endings, &mut self.redrives];
        for ((set, before), after) in sets.into_iter().zip(before).zip(timers(meta, id)) {
            if let Some(before) = before {
                set.remove(&before);
            }
            set.extend(after);
        }
        if meta.is_deleted {
            self.last = QueueId::NONE;
        }
        if meta.is_grouped() != groups.is_some() {
            *groups = meta.is_grouped().then(Box::default);
        }
    }

    /// Sets a queue's limits; `dead_letter` is the queue that `retention` names.
    pub(crate) fn set_retention(
        &mut self,
        id: QueueId,
        retention: Retention,
        dead_letter: Option<QueueId>,
    ) {
        dead_letter.into_iter().for_each(|queue| self.increment_ref_count(queue));
        self[id].dead_letter.into_iter().for_each(|before| self.release(before));
        self[id].set_retention(retention, dead_letter);
    }

    /// Marks a queue as deleted, leaving a tombstone. Its messages and limits must have been removed.
    pub(crate) fn delete(&mut self, id: QueueId) {
        self.set_abandon_timer(id, None);
        self.change_meta(id, |meta| *meta = QueueMeta::deleted());
        let queue = &mut *self.list[id.index()];
        self.frozen.save(id.index(), queue);
        if queue.woken > 0 {
            self.woken.retain(|woken| *woken != id);
        }
        let kept = (queue.references, queue.weak_references, queue.purged);
        let (name, mask) = (queue.name.clone(), queue.mask);
        *queue = match queue.kind {
            QueueKind::Ordinary | QueueKind::ReorderBuffer => Queue::tombstone(name, mask),
            QueueKind::Topic => Queue::topic_tombstone(name, mask),
            QueueKind::Dropped(class) => Queue::dropped_tombstone(class, name, mask),
        };
        (queue.references, queue.weak_references, queue.purged) = kept;
        self.unreferenced.push(id);
    }

    /// Notes that a queue's counters, settings or keys have changed.
    #[inline]
    pub(crate) fn mark_changed(&mut self, id: QueueId) {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
    }

    #[inline]
    pub(crate) fn pop_changed(&mut self) -> Option<QueueId> {
        self.changed.pop()
    }

    /// Clears the list of changed queues. Used by a restore, which counts each queue's bytes once it is complete.
    pub(crate) fn clear_changed_queues(&mut self) {
        self.changed = Vec::new();
    }

    /// Counts a newly available message, so that a watcher of the queue is woken for it.
    #[inline]
    pub(crate) fn wake(&mut self, id: QueueId) {
        if self[id].woken == 0 {
            self.woken.push(id);
        }
        self[id].woken += 1;
    }

    /// Like [`wake`](Self::wake), for up to `count` messages that have become eligible.
    pub(crate) fn wake_many(&mut self, id: QueueId, count: u64) {
        if let count @ 1.. = count.min(self[id].available) {
            self.wake(id);
            self[id].woken += count - 1;
        }
    }

    /// Wakes consumers that wait at a queue although it has no message, so that they learn of its new idle timeout.
    pub(crate) fn wake_for_keepalive(&mut self, id: QueueId) {
        self.rearmed.push(self[id].key);
    }

    /// Appends a queue's watch key once for each newly available message that can still be received, up to the limit on
    /// waiting requests.
    pub(crate) fn take_woken_keys(&mut self, keys: &mut Vec<u64>) {
        keys.extend(self.rearmed.drain(..).flat_map(|key| [key; WOKEN_FOR_KEEPALIVE]));
        for id in self.woken.drain(..) {
            let queue = &mut self.list[id.index()];
            let woken = core::mem::take(&mut queue.woken).min(queue.ready_count());
            let count = woken.min(limits::WAITING_REQUESTS_MAX as u64) as usize;
            keys.extend(core::iter::repeat_n(queue.key, count));
        }
    }
}

/// The timers that delete unused queues and continue redrives.
impl Catalog {
    /// When the next unused or abandoned queue is due for deletion, or the next redrive continues.
    #[inline]
    pub(crate) fn next_deadline(&self, timeline: &Timeline) -> Option<Hlc> {
        let endings = self.endings.first().into_iter().chain(self.abandonments.first());
        endings
            .filter(|timer| !timeline.holds_back(timer.0))
            .chain(self.redrives.first())
            .map(|timer| timer.0)
            .min()
    }

    /// The queues that are due for deletion as unused, each with its due time, the earliest first.
    pub(crate) fn unused_queues_due(&self, now: Hlc) -> impl Iterator<Item = (Hlc, QueueId)> {
        self.endings.iter().take_while(move |timer| timer.0 <= now).map(|timer| (timer.0, timer.2))
    }

    /// The queue whose redrive is most overdue, if any is due.
    pub(crate) fn most_overdue_redrive(&self, now: Hlc) -> Option<QueueId> {
        self.redrives.first().filter(|timer| timer.0 <= now).map(|timer| timer.2)
    }

    /// Restarts a queue's inactivity timer, if it has one.
    #[inline]
    pub(crate) fn touch(&mut self, id: QueueId, now: Hlc) {
        if self[id].meta.ends_at.is_some() {
            self.restart_unused_timer(id, now);
        }
    }

    /// Like [`touch`](Self::touch), for a use that shows that the queue is not abandoned.
    #[inline]
    pub(crate) fn touch_by_receiver(&mut self, id: QueueId, now: Hlc) {
        self.touch(id, now);
        if self[id].abandon_timer.is_some() {
            self[id].history.received_at = now;
        }
    }

    pub(crate) fn set_abandon_timer(&mut self, id: QueueId, at: Option<Hlc>) {
        let queue = &mut *self.list[id.index()];
        self.frozen.save(id.index(), queue);
        queue.history.abandoned_at = at;
        let timer = at.map(|at| (at, queue.meta.revision, id));
        if let Some(before) = core::mem::replace(&mut queue.abandon_timer, timer) {
            self.abandonments.remove(&before);
        }
        self.abandonments.extend(timer);
    }

    /// The queue that is next checked for having been abandoned, and when.
    pub(crate) fn first_abandon_timer(&self) -> Option<(Hlc, QueueId)> {
        self.abandonments.first().map(|timer| (timer.0, timer.2))
    }

    #[cold]
    pub(crate) fn restart_unused_timer(&mut self, id: QueueId, now: Hlc) {
        let ends_at = self[id].meta.unused_millis_max().map(|millis| now.after_millis(millis));
        if ends_at != self[id].meta.ends_at {
            self.change_meta(id, |meta| meta.ends_at = ends_at);
        }
    }
}

/// References to queues, and freeing tombstones.
impl Catalog {
    pub(crate) fn increment_ref_count(&mut self, id: QueueId) {
        self[id].references += 1;
    }

    pub(crate) fn release(&mut self, id: QueueId) {
        self[id].references -= 1;
        self.note_if_unreferenced(id);
    }

    /// Marks a queue to be freed if it is a tombstone that nothing refers to.
    pub(crate) fn note_if_unreferenced(&mut self, id: QueueId) {
        if self[id].meta.is_deleted && !self[id].is_referenced() {
            self.unreferenced.push(id);
        }
    }

    /// Frees the tombstones that nothing refers to. Deferred to the end of each step, because a dead letter that moves
    /// to another queue briefly releases its references.
    #[inline]
    pub(crate) fn free_tombstones(&mut self, work: &WorkMeter) {
        if !self.unreferenced.is_empty() {
            self.shrink(work);
        }
    }

    /// Whether the highest queue id is free, so that the list of queues can be shortened.
    #[inline]
    pub(crate) fn can_shrink(&self) -> bool {
        self.free.last().is_some_and(|last| last.index() + 1 == self.list.len())
    }

    /// Frees unreferenced tombstones, and a bounded number of the free ids at the end of the list.
    #[cold]
    pub(crate) fn shrink(&mut self, work: &WorkMeter) {
        for id in self.unreferenced.drain(..) {
            let queue = &mut *self.list[id.index()];
            self.frozen.save(id.index(), queue);
            if !queue.is_referenced() && queue.meta.is_deleted && self.free.insert(id) {
                if queue.is_topic() {
                    self.topics_by_name.remove(&queue.name);
                } else if queue.is_dropped_queue() {
                    self.dropped_by_name[queue.class() as usize].remove(&queue.name);
                } else {
                    self.by_name.remove(&queue.name);
                    let found = self.by_key.find_entry(queue.key, |other| *other == id);
                    found.expect("every queue is in the table").remove();
                }
                *queue = Queue::tombstone(Arc::default(), self.scope.mask_for_queue(""));
            }
        }
        // Shrink incrementally: freeing the highest id may expose a million free ids at the end of the list.
        let mut popped = 0;
        while popped < FREED_PER_STEP_MAX.get() && self.can_shrink() {
            self.free.pop_last();
            let queue = self.list.pop().expect("the last id is free");
            self.frozen.save(self.list.len(), &queue);
            popped += 1;
        }
        work.charge_with_limit(popped as u64, FREED_PER_STEP_MAX.get() as u64);
        if self.list.len() < self.list.capacity() / 4 {
            self.list.shrink_to_fit();
        }
    }

    /// Moves the large containers to `garbage`, to be freed incrementally. Returns the queues for the caller to free.
    pub(crate) fn discard(self, garbage: &mut Garbage) -> QueueList {
        self.by_key.discard(garbage);
        garbage.add(self.by_name);
        garbage.add(self.listed);
        garbage.add(self.buffers);
        garbage.add(self.topics_by_name);
        garbage.add(self.topics);
        self.dropped_by_name.into_iter().chain(self.dropped).for_each(|it| garbage.add(it));
        garbage.add(self.abandonments);
        garbage.add(self.destinations);
        garbage.add(self.expiry_destinations);
        garbage.add(self.free);
        garbage.add(self.endings);
        garbage.add(self.redrives);
        self.list
    }

    /// Checks the names, id masks, timers and references of all queues. `references` counts the dead letters that refer
    /// to each queue.
    pub(crate) fn check_invariants(&self, mut references: Vec<u64>) {
        let named = self.ids_by_name_after(None).count();
        assert!(self.list.len() == named + self.free.len(), "each_queue_has_one_name");
        let has_mask = |queue: &Queue| match queue.is_topic() {
            true => queue.mask == self.scope.mask_for_topic(&queue.name),
            false => queue.mask == self.scope.mask_for_queue(&queue.name),
        };
        assert!(self.iter().all(|(_, queue)| has_mask(queue)), "ids_count_in_each_queue");
        let targets = self.list.iter().filter_map(|queue| queue.dead_letter);
        targets.for_each(|id| references[id.index()] += 1);
        let (mut listed, mut timed) = (0, 0);
        for id in self.ids_by_name_after(None) {
            let queue = &self[id];
            let found = match queue.namespace() {
                Namespace::Queues => self.find_including_deleted(&queue.name),
                other => self.names(other).get(&queue.name).copied(),
            };
            assert!(found == Some(id), "each_queue_has_one_name");
            let timer = queue.history.abandoned_at.map(|at| (at, queue.meta.revision, id));
            assert!(
                timer.is_some() == queue.meta.abandon_after_millis().is_some(),
                "timers_are_set"
            );
            assert!(timer.is_none_or(|timer| self.abandonments.contains(&timer)), "timers_are_set");
            timed += usize::from(timer.is_some());
            assert!(queue.references == references[id.index()], "references_are_counted");
            assert!(queue.is_valid_tombstone(), "tombstones_are_empty_and_needed");
            listed += u64::from(!queue.meta.is_deleted && queue.kind == QueueKind::Ordinary);
            for (set, timer) in
                [&self.endings, &self.redrives].into_iter().zip(timers(&queue.meta, id))
            {
                assert!(timer.is_none_or(|timer| set.contains(&timer)), "timers_are_set");
                timed += usize::from(timer.is_some());
            }
        }
        assert!(self.free.iter().all(|id| references[id.index()] == 0), "references_are_counted");
        let timers = self.endings.len() + self.redrives.len() + self.abandonments.len();
        assert!(timed == timers, "timers_are_set");
        assert!(listed == self.visible_queue_count(), "counts_agree");
        let existing = self.ids_by_name_after(None).filter(|id| !self[*id].meta.is_deleted);
        let visible = self
            .visible_queues_after(None, true)
            .chain(self.topics_after(None))
            .chain(self.dropped.iter().flat_map(|it| it.values().copied()));
        assert!(existing.eq(visible), "each_queue_has_one_name");
    }
}
