//! The reference model of dropped messages. They leave their queue as at level 9, and a copy goes into a plain list.

use super::QueueModel;
use super::queue::{HoldState, Queue, QueueNumber, QueuedMessage};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{DROPS_PER_ENTRY_MAX, MOVES_PER_ENTRY_MAX};
use engine::limits::usage::weight;
use queues::{
    DropCause, DroppedFilter, DroppedProgress, DroppedTotals, FailureCause, Inquiry, Outcome,
    QueueSettings, RemovalCause,
};
use std::collections::BTreeMap;

const KEEP_MILLIS_DEFAULT: u64 = 3 * 86_400_000;
const KEEP_FINISHED_MILLIS_DEFAULT: u64 = 86_400_000;
/// Begins the name of a list of completed jobs. Such lists sort first, and so are discarded first.
const FINISHED_PREFIX: &str = "\0";

pub(super) fn finished_name(queue: &str) -> String {
    format!("{FINISHED_PREFIX}{queue}")
}

fn is_finished(list: &str) -> bool {
    list.starts_with(FINISHED_PREFIX)
}

fn default_keep_millis(list: &str) -> u64 {
    if is_finished(list) { KEEP_FINISHED_MILLIS_DEFAULT } else { KEEP_MILLIS_DEFAULT }
}

pub(super) fn keep_finished_millis(it: &QueueSettings) -> Option<u64> {
    it.keep_finished_millis
        .or(it.keep_dropped_millis.map(|it| it.min(KEEP_FINISHED_MILLIS_DEFAULT)))
}

/// What one queue has dropped, by place. It is never empty.
#[derive(Clone, Default, Debug)]
struct List {
    messages: BTreeMap<Position, (DropCause, QueuedMessage)>,
    keep_millis: Option<u64>,
    ages_from: Hlc,
    /// Running sums, since each entry checks the budgets.
    memory_bytes: u64,
    disk_bytes: u64,
    evicted_jobs: u64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Dropped {
    lists: BTreeMap<String, List>,
    totals: DroppedTotals,
    place_last: Position,
    added: u64,
    disk_bytes_target: Option<u64>,
}

impl Dropped {
    pub(super) fn messages(&self) -> impl Iterator<Item = &QueuedMessage> {
        self.lists.values().flat_map(|it| it.messages.values()).map(|it| &it.1)
    }

    /// Each message, with its queue and its cause.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, DropCause, &QueuedMessage)> {
        self.lists.iter().flat_map(|(name, list)| {
            let name = name.strip_prefix(FINISHED_PREFIX).unwrap_or(name);
            list.messages.values().map(move |(cause, message)| (name, *cause, message))
        })
    }

    pub(super) fn evicted_from(&self, name: &str) -> u64 {
        self.lists.get(name).map_or(0, |it| it.evicted_jobs)
    }

    /// Changes the last message of a list, if that was sent at `position`.
    pub(super) fn change_last(
        &mut self,
        name: &str,
        position: Position,
        change: impl FnOnce(&mut QueuedMessage),
    ) -> bool {
        let Some(List { messages, memory_bytes, .. }) = self.lists.get_mut(name) else {
            return false;
        };
        let last = messages.values_mut().next_back().filter(|it| it.1.receipt.position == position);
        let Some((_, message)) = last else { return false };
        *memory_bytes -= message.extra_bytes();
        change(message);
        *memory_bytes += message.extra_bytes();
        true
    }

    /// Removes the completed job that was sent at `position`, and its result.
    pub(super) fn erase_job(&mut self, name: &str, position: Position) {
        let mut next = Some(position);
        while let Some(position) = next {
            next = self
                .take(name, self.place_of(name, position))
                .job
                .and_then(|it| Some(it.result?.0));
        }
    }

    pub(super) fn place_of(&self, name: &str, position: Position) -> Position {
        let mut all = self.lists[name].messages.iter();
        *all.find(|it| it.1.1.receipt.position == position).expect("it is kept").0
    }

    pub(super) fn messages_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.lists.values_mut().flat_map(|it| it.messages.values_mut()).map(|it| &mut it.1)
    }

    pub(super) fn of(&self, name: &str) -> impl Iterator<Item = &QueuedMessage> {
        self.lists.get(name).into_iter().flat_map(|it| it.messages.values()).map(|it| &it.1)
    }

    /// The log entry that dropped each message of a queue.
    pub(super) fn arrivals(&self, name: &str) -> impl Iterator<Item = LogIndex> {
        self.lists.get(name).into_iter().flat_map(|it| it.messages.keys()).map(|it| it.index)
    }

    /// With `inherits`, a queue without a retention of its own shortens none.
    pub(super) fn set_retention(&mut self, name: &str, own: Option<u64>, inherits: bool) {
        if let Some(list) = self.lists.get_mut(name) {
            list.keep_millis =
                own.or(list.keep_millis.filter(|it| inherits && *it > default_keep_millis(name)));
        }
    }

    /// Whether a change of a queue's own retention shortens that of its dropped messages.
    pub(super) fn is_shortened(&self, name: &str, old: Option<u64>, new: Option<u64>) -> bool {
        let millis = |it: Option<u64>| it.unwrap_or(KEEP_MILLIS_DEFAULT);
        let kept = self.lists.get(name).map_or(0, |it| millis(it.keep_millis));
        old.or(new).is_some() && millis(new) < kept
    }

    /// Whether a queue's oldest dropped message is at least this old.
    pub(super) fn has_aged(&self, name: &str, millis: u64, now: Hlc) -> bool {
        let oldest = self.lists.get(name).and_then(|it| it.messages.values().next());
        oldest.is_some_and(|it| it.1.arrival.after_millis(millis) <= now)
    }

    fn take(&mut self, name: &str, place: Position) -> QueuedMessage {
        let list = self.lists.get_mut(name).expect("the caller found the list");
        let (_, message) = list.messages.remove(&place).expect("the caller found the message");
        list.memory_bytes -= weight::DROPPED_MESSAGE_BYTES + message.extra_bytes();
        list.disk_bytes -= u64::from(message.len);
        self.lists.retain(|_, it| !it.messages.is_empty());
        self.trim(self.disk_bytes_target);
        message
    }

    fn trim(&mut self, target: Option<u64>) {
        self.disk_bytes_target =
            target.filter(|max| *max < self.lists.values().map(|it| it.disk_bytes).sum());
    }

    pub(super) fn purge(&mut self, name: &str, as_of: LogIndex) {
        // A reorder buffer has no list, and its name must not pass for one.
        for name in [name.to_owned(), finished_name(name)].iter().filter(|_| !is_finished(name)) {
            while let Some(&place) = self.lists.get(name).and_then(|it| it.messages.keys().next())
                && place.index <= as_of
            {
                self.take(name, place);
                self.totals.deleted += u64::from(!is_finished(name));
            }
        }
    }
}

impl QueueModel {
    pub(super) fn drop_message(
        &mut self,
        queue: QueueNumber,
        position: Position,
        cause: DropCause,
        failure: Option<FailureCause>,
    ) {
        let mut message = self.message_mut(queue, position).clone();
        let removal = match cause {
            DropCause::SizeLimit => RemovalCause::SizeLimit,
            DropCause::MaxAge => RemovalCause::MaxAge,
            DropCause::TimeToLive => RemovalCause::TimeToLive,
            DropCause::MaxDeliveries => RemovalCause::MaxDeliveries,
            DropCause::Rejected => RemovalCause::Rejected,
            DropCause::Cancelled => RemovalCause::Deleted,
            DropCause::Completed => RemovalCause::Acknowledged,
            _ => RemovalCause::Purged,
        };
        let is_loss =
            !matches!(cause, DropCause::IdleQueue | DropCause::Cancelled | DropCause::Completed);
        self.queues[queue].dropped_total += u64::from(is_loss);
        self.remove(queue, position, removal);
        let queue = &self.queues[queue];
        if !self.keeps_dropped() || queue.is_room || queue.is_topic {
            return;
        }
        let keeps_delay = message.is_scheduled() || self.has_safe_defaults() && message.is_early();
        message.dropped_due = message
            .holder
            .held_until()
            .filter(|due| keeps_delay && *due > self.now && message.holder != super::leaps::HIDDEN);
        (message.cause, message.is_snoozed) = (failure.or(message.cause), false);
        self.keep(&queue.name.clone(), cause, message);
    }

    /// Keeps the copy that a subscription could not make, as a dropped message of its queue. `copy` still has the receipt
    /// of the publish.
    pub(super) fn keep_missed(
        &mut self,
        mut copy: QueuedMessage,
        subscription: u64,
        due: Option<Hlc>,
    ) {
        let name = self.topics.subscriptions[&subscription].settings.target.name().to_owned();
        let delay = self.numbers.get(&name).map(|it| self.queues[*it].settings.copy_delay_millis);
        let due = due.or(delay.map(|millis| self.now.after_millis(millis)));
        let queue = self.queue_number(&name).unwrap_or_else(|| {
            self.queues.push(Queue::with_name(&name));
            self.queues.len() - 1
        });
        self.number_copy(&mut copy, subscription, queue);
        copy.dropped_due = due.filter(|due| *due > self.now);
        self.keep(&name, DropCause::Missed, copy);
    }

    pub(super) fn keep(&mut self, name: &str, cause: DropCause, mut message: QueuedMessage) {
        let is_completed = cause == DropCause::Completed;
        let own = match self.numbers.get(name) {
            Some(queue) if is_completed => keep_finished_millis(&self.queues[*queue].settings),
            None if cause == DropCause::Missed => {
                self.dropped.lists.get(name).and_then(|it| it.keep_millis)
            }
            queue => queue.and_then(|it| self.queues[*it].settings.keep_dropped_millis),
        };
        let (inherits, all) = (self.has_safe_defaults(), &mut self.dropped);
        if own == Some(0) {
            all.totals.expired += u64::from(!is_completed);
            return;
        }
        let name = &if is_completed { finished_name(name) } else { name.to_owned() };
        (message.ttl, message.pending_ttl, message.pending_cause) = (None, None, None);
        message.arrival = self.now;
        all.place_last.offset += 1;
        all.place_last = all.place_last.max(Position { index: self.index, offset: 1 << 30 });
        all.added += 1;
        let list = all.lists.entry(name.to_owned()).or_default();
        list.memory_bytes += weight::DROPPED_MESSAGE_BYTES + message.extra_bytes();
        list.disk_bytes += u64::from(message.len);
        list.messages.insert(all.place_last, (cause, message));
        all.set_retention(name, own, inherits);
    }

    pub(crate) fn trim_dropped(&mut self, disk_bytes_max: u64) {
        self.dropped.trim(Some(disk_bytes_max));
    }

    /// When a dropped message is next discarded, if no further command arrives.
    #[must_use]
    pub fn next_discard(&self) -> Option<Hlc> {
        self.next_to_evict().map(|_| Hlc::ZERO).or_else(|| Some(self.next_retention_end()?.0))
    }

    fn next_retention_end(&self) -> Option<(Hlc, &String)> {
        let ends = self.dropped.lists.iter().filter_map(|(name, it)| {
            let since = it.messages.values().next()?.1.arrival.max(it.ages_from);
            let millis = it.keep_millis.unwrap_or(default_keep_millis(name));
            Some((if millis == 0 { Hlc::ZERO } else { since.after_millis(millis) }, name))
        });
        ends.min()
    }

    fn next_to_evict(&self) -> Option<&String> {
        let lists =
            |finished| self.dropped.lists.iter().filter(move |it| is_finished(it.0) == finished);
        let used = |finished| {
            lists(finished).map(|it| weight::QUEUE_OVERHEAD_BYTES + it.1.memory_bytes).sum::<u64>()
        };
        let max = self.pools.state_bytes_max;
        for (finished, share, others) in [(true, 2, used(false)), (false, 8, 0)] {
            let used = used(finished);
            if used > max / share
                || used > max / 64 && used + others + self.state_bytes_without_sessions() > max
            {
                return lists(finished).max_by_key(|it| it.1.memory_bytes).map(|it| it.0);
            }
        }
        let largest = |finished| lists(finished).max_by_key(|it| it.1.disk_bytes);
        self.dropped.disk_bytes_target.and(largest(true).or(largest(false))).map(|it| it.0)
    }

    pub(super) fn discard_due_dropped(&mut self) {
        if self.dropped.lists.is_empty() {
            return;
        }
        for _ in 0..u64::from(DROPS_PER_ENTRY_MAX.get()) + std::mem::take(&mut self.dropped.added) {
            let expired = self.next_retention_end().filter(|it| it.0 <= self.now).map(|it| it.1);
            let is_expired = expired.is_some();
            let Some(name) = expired.or_else(|| self.next_to_evict()).cloned() else { return };
            let list = self.dropped.lists.get_mut(&name).expect("it was just found");
            if is_expired && list.ages_from < self.leaps.latest_end() {
                list.ages_from = self.leaps.latest_end();
                continue;
            }
            let first = *list.messages.keys().next().expect("no list is empty");
            if is_finished(&name) {
                list.evicted_jobs += u64::from(!is_expired);
                let position = list.messages[&first].1.receipt.position;
                self.dropped.erase_job(&name, position);
                continue;
            }
            self.dropped.take(&name, first);
            self.dropped.totals.expired += u64::from(is_expired);
            self.dropped.totals.evicted += u64::from(!is_expired);
        }
    }

    /// One step of a discard, or of a restore of at most so many messages to that queue.
    pub(super) fn take_dropped(
        &mut self,
        name: &str,
        mut filter: DroppedFilter,
        restore: Option<(QueueNumber, usize)>,
    ) -> Outcome {
        let all = self.dropped.lists.get(name).map(|it| it.messages.clone()).unwrap_or_default();
        let (mut progress, after) = (DroppedProgress::default(), filter.after);
        if let (None, None, None, None, None, Some(id)) =
            (restore, after, filter.cause, filter.since_millis, filter.until_millis, filter.id)
        {
            while progress.count < MOVES_PER_ENTRY_MAX.get().into()
                && self.erase_completed(name, id, filter.up_to)
            {
                progress.count += 1;
            }
        }
        let up_to = filter.up_to.or(all.keys().last().copied());
        filter.up_to = up_to;
        let selected = all.into_iter().filter(|it| after < Some(it.0) && Some(it.0) <= up_to);
        for (examined, (place, (cause, message))) in (0..).zip(selected) {
            let millis = message.arrival.millis().saturating_sub(self.leaps.ahead_millis);
            let times = filter.since_millis.unwrap_or(0)..filter.until_millis.unwrap_or(u64::MAX);
            let is_match = filter.cause.is_none_or(|it| it == cause)
                && filter.id.is_none_or(|it| it == message.name.0)
                && times.contains(&millis)
                && (cause != DropCause::Cancelled
                    || restore.is_none()
                    || filter.cause.is_some()
                    || filter.id.is_some());
            let restore = restore.filter(|_| is_match);
            let is_over = examined == MOVES_PER_ENTRY_MAX.get()
                || restore.is_some_and(|it| it.1 as u64 == progress.count);
            progress.is_blocked =
                !is_over && restore.is_some_and(|it| !self.has_room_for_replay(it.0, message.len));
            if is_over || progress.is_blocked {
                progress.rest = Some(filter);
                break;
            }
            filter.after = Some(place);
            if is_match {
                progress.count += 1;
                self.dropped.take(name, place);
                match restore {
                    Some((queue, _)) => self.restore(queue, message),
                    None => self.dropped.totals.deleted += 1,
                }
            }
        }
        Outcome::DroppedProgress(progress.into())
    }

    fn restore(&mut self, queue: QueueNumber, mut message: QueuedMessage) {
        self.dropped.totals.restored += 1;
        (message.attempts, message.first_delivered, message.holder) = (0, None, HoldState::Nobody);
        message.is_restored = true;
        message.cause = message.cause.filter(|_| message.source.is_some_and(|it| it != queue));
        let (position, due) = (message.receipt.position, message.dropped_due.take());
        let is_dead_letter = message.cause.is_some();
        self.letters.insert(position, self.place_next);
        self.append_moved(queue, message, true);
        if !is_dead_letter {
            self.adopt(queue, position);
        }
        if let Some(until) = due.filter(|due| *due > self.now) {
            self.set_holder(queue, position, HoldState::Delay { until });
        }
    }

    /// Compares the dropped messages of a node with those of the model.
    ///
    /// # Errors
    /// The first difference.
    pub fn audit_dropped(&self, ask: &dyn Fn(Inquiry) -> Option<Outcome>) -> Result<(), String> {
        use super::audit::compare;
        let found = match ask(Inquiry::DroppedStatus) {
            Some(Outcome::DroppedStatus(it)) => Some((it.kept, it.totals)),
            _ => None,
        };
        let kept = self.dropped.all().filter(|it| it.1 != DropCause::Completed).count();
        let expected = (kept as u64, self.dropped.totals);
        compare("dropped messages", "all queues", self.keeps_dropped().then_some(expected), found)?;
        for (name, list) in self.dropped.lists.iter().filter(|it| !is_finished(it.0)) {
            let (mut rest, mut found) = (Some(DroppedFilter::default()), Vec::new());
            while let Some(filter) = rest.map(Box::new)
                && let Some(Outcome::Dropped(page)) =
                    ask(Inquiry::Dropped { queue: name.clone(), filter, max: 7 })
            {
                rest = page.rest;
                found.extend(page.messages.into_iter().map(|it| {
                    (
                        it.place,
                        it.cause,
                        it.id,
                        it.receipt,
                        it.len,
                        it.attempts,
                        it.priority,
                        it.last_error,
                    )
                }));
            }
            let expected = list.messages.iter().map(|(place, (cause, it))| {
                (
                    *place,
                    *cause,
                    it.name.0,
                    it.receipt,
                    it.len,
                    it.attempts,
                    it.priority,
                    it.cause.clone(),
                )
            });
            compare("dropped messages", name, expected.collect(), found)?;
        }
        Ok(())
    }
}
