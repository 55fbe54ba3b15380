//! One queue of the reference model: its messages in order, their leases and delays, and which of them a receive gets.

use super::job::Job;
use super::tenancy::{Pace, Tenants};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use engine::limits::usage::weight;
use queues::{
    FailureCause, Origin, QueueSettings, Receipt, Redrive, RedriveSkippedMessages, SendOptions,
};
use std::collections::{BTreeMap, BTreeSet};

/// Name prefix of an ordered queue's reorder buffer. A listing shows reorder buffers only if it starts at or after
/// `REORDER_BUFFER_LIST_CURSOR`.
pub(crate) const REORDER_PREFIX: &str = "\0sent at\0";
pub(super) const REORDER_BUFFER_LIST_CURSOR: &str = "\0sent at";

/// What makes a message unavailable, if anything: a receiver's lease or a delay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HoldState {
    Nobody,
    Receiver { token: LeaseToken, until: Hlc },
    Delay { until: Hlc },
}

impl HoldState {
    pub(super) fn held_until(self) -> Option<Hlc> {
        match self {
            Self::Nobody => None,
            Self::Receiver { until, .. } | Self::Delay { until } => Some(until),
        }
    }
}

/// A message's dedup key: its id and, if ids are per queue, the queue or topic that it was sent to.
pub(super) type DedupKey = (MessageId, Option<QueueNumber>);

#[derive(Clone, Debug)]
pub(super) struct QueuedMessage {
    pub(super) name: DedupKey,
    pub(super) receipt: Receipt,
    pub(super) len: u32,
    pub(super) attempts: u32,
    /// How many of the delivery `attempts` were made before the message was moved to this queue.
    pub(super) attempts_before: u32,
    /// When the message arrived in this queue.
    pub(super) arrival: Hlc,
    pub(super) arrived_in: LogIndex,
    pub(super) holder: HoldState,
    pub(super) group: Option<String>,
    pub(super) first_delivered: Option<Hlc>,
    /// The token of the message's last lease in this queue, once that lease has ended. Recorded only at feature levels
    /// that support `Operation`s.
    pub(super) lapsed: Option<LeaseToken>,
    /// The token of the message's second-to-last lease.
    pub(super) previous: Option<LeaseToken>,
    /// Whether a receiver may have seen the message's last delivery, so that `Settlement::Return` must not undo it.
    pub(super) is_seen: bool,
    /// The queue that last dead-lettered the message.
    pub(super) source: Option<QueueNumber>,
    /// Why, if the message came to its queue as a dead letter.
    pub(super) cause: Option<FailureCause>,
    /// When the message's age was last reset; zero if it never was.
    pub(super) age_from: Hlc,
    /// The queue that had the message first, if ids were per queue then.
    pub(super) sent_to: Option<QueueNumber>,
    pub(super) priority: u8,
    /// When the time to live ends, and its length in milliseconds.
    pub(super) ttl: Option<(Hlc, u64)>,
    /// Where the message comes from, if it is a copy.
    pub(super) origin: Option<Origin>,
    /// The subject of a message that a topic retains; empty otherwise.
    pub(super) subject: String,
    /// For a retained message: the end of its delay, and how many replays were owed a copy when it was published.
    pub(super) due: Option<Hlc>,
    pub(super) owed_count: u64,
    /// The deliveries in this queue that do not count, and whether the last is one.
    pub(super) excused: u32,
    pub(super) is_excused: bool,
    pub(super) is_backing_off: bool,
    /// Its failure, while it waits for room in a dead-letter queue.
    pub(super) pending_cause: Option<FailureCause>,
    /// Its time to live meanwhile.
    pub(super) pending_ttl: Option<(Hlc, u64)>,
    /// Whether it was once dropped, and so does not hold its id.
    pub(super) is_restored: bool,
    /// Whether it came as a copy without a delay of its own.
    pub(super) is_undated_copy: bool,
    /// For a dropped message: the end of its producer's delay.
    pub(super) dropped_due: Option<Hlc>,
    /// The UTC time at which that delay ends, if a date has set it.
    pub(super) date: Option<Hlc>,
    pub(super) job: Option<Box<Job>>,
    pub(super) tenant: Option<String>,
    /// Whether its delay is a snooze.
    pub(super) is_snoozed: bool,
}

impl QueuedMessage {
    /// An available message that has just been sent.
    pub(super) fn new(name: DedupKey, receipt: Receipt, len: u32, options: &SendOptions) -> Self {
        Self {
            name,
            receipt,
            len,
            attempts: 0,
            attempts_before: 0,
            arrival: receipt.stamp,
            arrived_in: receipt.position.index,
            holder: HoldState::Nobody,
            group: options.group.clone(),
            first_delivered: None,
            lapsed: None,
            previous: None,
            is_seen: false,
            source: None,
            cause: None,
            age_from: Hlc::ZERO,
            sent_to: name.1,
            priority: options.priority,
            ttl: options.ttl_millis.map(|millis| (receipt.stamp.after_millis(millis), millis)),
            origin: None,
            subject: String::new(),
            due: None,
            owed_count: 0,
            excused: 0,
            is_excused: false,
            is_backing_off: false,
            pending_cause: None,
            pending_ttl: None,
            is_restored: false,
            is_undated_copy: false,
            dropped_due: None,
            date: None,
            job: None,
            tenant: None,
            is_snoozed: false,
        }
    }

    /// Whether it waits for its producer's delay.
    pub(super) fn is_scheduled(&self) -> bool {
        self.is_early() && !self.is_undated_copy && !self.is_snoozed
    }

    /// Whether it waits for that, or for its queue's copy delay.
    pub(super) fn is_early(&self) -> bool {
        matches!(self.holder, HoldState::Delay { .. }) && self.attempts == self.attempts_before
    }

    pub(super) fn counted_deliveries(&self) -> u32 {
        self.attempts - self.attempts_before - self.excused
    }

    pub(super) fn excuse(&mut self) {
        self.excused += u32::from(!self.is_excused && self.counted_deliveries() > 0);
        self.is_excused = true;
    }

    /// The bytes of state that the message takes beyond those of a plain one.
    pub(super) fn extra_bytes(&self) -> u64 {
        let subject = weight::SUBJECT_OVERHEAD_BYTES + self.subject.len() as u64;
        let reasons = self
            .cause
            .iter()
            .chain(&self.pending_cause)
            .map(|cause| cause.reason().unwrap_or_default());
        u64::from(self.origin.is_some()) * weight::COPY_EXTRA_BYTES
            + u64::from(!self.subject.is_empty()) * subject
            + u64::from(self.priority > 0 || self.ttl.is_some()) * weight::URGENCY_BYTES
            + reasons
                .map(|reason| weight::FAILURE_OVERHEAD_BYTES + reason.len() as u64)
                .sum::<u64>()
            + u64::from(self.due.is_some() || self.owed_count > 0)
                * weight::PENDING_COPIES_OVERHEAD_BYTES
            + self.owed_count * weight::PENDING_COPY_BYTES
            + u64::from(self.dropped_due.is_some() || self.is_snoozed) * weight::DROPPED_DELAY_BYTES
            + self.job.as_ref().map_or(0, |it| it.bytes())
            + self.tenant.as_ref().map_or(0, |it| weight::TENANCY_BYTES + it.len() as u64)
    }
}

/// An index into the model's queues.
pub(super) type QueueNumber = usize;

/// How many of a queue's messages are available, leased and delayed.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct MessageCounts {
    pub(super) available: u64,
    /// Total size of the available messages.
    pub(super) bytes: u64,
    pub(super) leased: u64,
    pub(super) delayed: u64,
    /// How many of all these are copies, and how many have a priority.
    pub(super) copies: u64,
    pub(super) prioritised: u64,
    pub(super) restored: u64,
    /// The number and size of those that wait for their producer's delay.
    pub(super) scheduled: (u64, u64),
    /// The bytes of state that copies, subjects, priorities, times to live and failures add.
    pub(super) extra_bytes: u64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Queue {
    pub(super) name: String,
    /// The messages by sort key (place): a message's log position or, for a dead letter, the key assigned when it was
    /// moved.
    pub(super) messages: BTreeMap<Position, QueuedMessage>,
    pub(super) counts: MessageCounts,
    /// The number and size of stored messages by which the queue may exceed its size limits.
    pub(super) tolerated: (u64, u64),
    pub(super) sent_total: u64,
    pub(super) dropped_total: u64,
    pub(super) dead_lettered_total: u64,
    /// The messages that have left, by the name of their cause.
    pub(super) removed: BTreeMap<&'static str, u64>,
    pub(super) settings: QueueSettings,
    pub(super) revision: u64,
    pub(super) created: Hlc,
    pub(super) modified: Hlc,
    /// The log entries that created the queue and that started its last redrive.
    pub(super) created_in: LogIndex,
    pub(super) redriven_in: LogIndex,
    /// The log time and the log position at which the queue was last resumed after a pause.
    pub(super) resumed: (Hlc, Position),
    /// When the queue expires unless it is used before then.
    pub(super) ends_at: Option<Hlc>,
    /// The groups whose first message is available, in delivery order, each with that message's sort key.
    pub(super) ready: Vec<(Option<String>, Position)>,
    /// Each deduplication key, with its expiry time and the id and receipt of the message that was stored under it.
    pub(super) keys: Vec<(String, Hlc, MessageId, Receipt)>,
    /// The generation number of the deduplication keys stored since the queue's last purge; 0 if there are none.
    pub(super) key_scope: u64,
    /// Deduplication keys stored up to this log index have been purged.
    pub(super) keys_purged: LogIndex,
    /// How many available messages are still charged to the state's size as if leased or delayed. Each delivery
    /// decrements the count.
    pub(super) returned: u64,
    /// The queue's redrives, newest first.
    pub(super) redrives: Vec<Redrive>,
    /// The messages that redrives skipped. `skipped_last` is the sort key of the last one that the newest redrive
    /// skipped.
    pub(super) skipped: Vec<RedriveSkippedMessages>,
    pub(super) skipped_last: Option<Position>,
    /// When the running redrive moves its next messages.
    pub(super) redrive_at: Option<Hlc>,
    /// Whether this is another queue's reorder buffer.
    pub(super) is_room: bool,
    /// Whether this holds what the topic of this name retains.
    pub(super) is_topic: bool,
    /// The available and delayed messages that have a time to live, by its end and their sort key.
    pub(super) expiring: BTreeSet<(Hlc, Position)>,
    /// When a receiver last used the queue, and when that is next checked against `abandon_after`.
    pub(super) received_at: Hlc,
    pub(super) abandon_at: Option<Hlc>,
    pub(super) tenants: Tenants,
    pub(super) pace: Pace,
}

impl Queue {
    pub(super) fn with_name(name: &str) -> Self {
        Self { name: name.to_owned(), is_room: name.starts_with(REORDER_PREFIX), ..Self::default() }
    }

    pub(super) fn of_topic(name: &str) -> Self {
        Self { name: name.to_owned(), is_topic: true, ..Self::default() }
    }

    pub(super) fn available(&self) -> impl Iterator<Item = &QueuedMessage> {
        self.messages.values().filter(|message| message.holder == HoldState::Nobody)
    }

    /// The messages that a receive without limits or tenants would get, in order.
    pub(super) fn deliverable(&self) -> Box<dyn Iterator<Item = &QueuedMessage> + '_> {
        match self.settings {
            QueueSettings { paused: true, .. } => Box::new(core::iter::empty()),
            QueueSettings { grouped: false, .. } if self.counts.prioritised > 0 => {
                let mut all: Vec<_> = self.available().collect();
                all.sort_by_key(|message| core::cmp::Reverse(message.priority));
                Box::new(all.into_iter())
            }
            QueueSettings { grouped: false, .. } => Box::new(self.available()),
            _ => Box::new(self.ready.iter().flat_map(|(group, _)| {
                let members = self.messages.values().filter(move |it| it.group == *group);
                members.take_while(|message| message.holder == HoldState::Nobody)
            })),
        }
    }

    /// Updates `ready` after a change in `group`: if its first message has changed, the group moves to the end, or is
    /// removed if that message is not available.
    fn update_ready_groups(&mut self, group: Option<String>) {
        if !self.settings.grouped {
            return;
        }
        let first = self.messages.iter().find(|(_, message)| message.group == group);
        let first = first.filter(|(_, it)| it.holder == HoldState::Nobody).map(|(place, _)| *place);
        if !self.ready.iter().any(|(_, place)| Some(*place) == first) {
            self.ready.retain(|(other, _)| *other != group);
            self.ready.extend(first.map(|place| (group, place)));
        }
    }

    /// Records a use of the queue, which postpones its expiry.
    pub(super) fn touch(&mut self, now: Hlc) {
        self.ends_at = self.settings.unused_millis_max.map(|millis| now.after_millis(millis));
    }

    /// Records a use of the queue by a receiver, which also keeps it from being abandoned.
    pub(super) fn touch_as_receiver(&mut self, now: Hlc) {
        self.touch(now);
        self.received_at = now;
    }

    /// Adds the message at `place` to the counts and to `expiring` if `change` is 1, or takes it out if that is -1.
    fn adjust_counts(&mut self, place: Position, change: i64) {
        let message = &self.messages[&place];
        if let Some(tenant) = self.tenant_of(message) {
            self.tenants.count(tenant, message.holder, change);
        }
        let counts = &mut self.counts;
        let add = |count: &mut u64, amount: u64| {
            *count = count.wrapping_add_signed(change * amount.cast_signed());
        };
        match message.holder {
            HoldState::Nobody => {
                add(&mut counts.available, 1);
                add(&mut counts.bytes, message.len.into());
            }
            HoldState::Receiver { .. } => add(&mut counts.leased, 1),
            HoldState::Delay { .. } => add(&mut counts.delayed, 1),
        }
        if message.is_scheduled() {
            add(&mut counts.scheduled.0, 1);
            add(&mut counts.scheduled.1, message.len.into());
        }
        add(&mut counts.restored, message.is_restored.into());
        add(&mut counts.copies, message.origin.is_some().into());
        add(&mut counts.prioritised, (message.priority > 0).into());
        add(&mut counts.extra_bytes, message.extra_bytes());
        let Some((end, _)) = message.ttl else { return };
        if change > 0 && !self.is_room && !matches!(message.holder, HoldState::Receiver { .. }) {
            self.expiring.insert((end, place));
        } else {
            self.expiring.remove(&(end, place));
        }
    }

    /// Changes a message, and keeps the counts right.
    pub(super) fn change_message(
        &mut self,
        place: Position,
        change: impl FnOnce(&mut QueuedMessage),
    ) {
        self.adjust_counts(place, -1);
        change(self.messages.get_mut(&place).expect("the caller found the message"));
        self.adjust_counts(place, 1);
    }

    pub(super) fn insert(&mut self, place: Position, message: QueuedMessage) {
        let group = message.group.clone();
        self.messages.insert(place, message);
        self.adjust_counts(place, 1);
        self.update_ready_groups(group);
    }

    pub(super) fn remove(&mut self, place: Position) -> QueuedMessage {
        self.adjust_counts(place, -1);
        let message = self.messages.remove(&place).expect("the caller found the message");
        self.update_ready_groups(message.group.clone());
        message
    }

    /// Makes a message leased, delayed or available, and returns its previous state.
    pub(super) fn set_lease_state(&mut self, place: Position, holder: HoldState) -> HoldState {
        let (before, group) = (self.messages[&place].holder, self.messages[&place].group.clone());
        self.change_message(place, |message| {
            message.holder = holder;
            message.is_snoozed &= holder != HoldState::Nobody;
        });
        self.update_ready_groups(group);
        before
    }
}
