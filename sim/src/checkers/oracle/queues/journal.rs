//! A journal of the state changes of each message in the reference model. Next: `oracle::conservation`, which checks
//! them.

use super::QueueModel;
use super::queue::{HoldState, MessageCounts, QueueNumber};
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use queues::{QueueSettings, Retention};

/// A state change of a message.
#[derive(Clone, Debug)]
pub(crate) enum MessageChange {
    /// The message was sent, or moved to the end of a queue.
    Arrived {
        queue: QueueNumber,
        group: Option<String>,
        /// For a copy in a queue, the position in the receipt of its publish.
        published: Option<Position>,
    },
    /// A replaying subscription is to copy the published message later.
    Owed {
        queue: QueueNumber,
    },
    Leased,
    Delayed,
    /// It waits for its queue's back-off, during which it ages.
    BackedOff,
    /// The message's lease or delay has ended.
    Freed,
    Departed(Box<RemovedMessage>),
}

/// A message that is removed for good, and the state of its queue just before the removal.
#[derive(Clone, Debug)]
pub(crate) struct RemovedMessage {
    pub(crate) id: MessageId,
    pub(crate) queue: String,
    pub(crate) limits: Retention,
    pub(crate) is_grouped: bool,
    /// The number and the size of the available messages.
    pub(crate) available: u64,
    pub(crate) bytes: u64,
    /// Whether it is larger than the byte limit.
    pub(crate) is_oversized: bool,
    /// How often this queue has delivered the message.
    pub(crate) deliveries: u32,
    /// Whether `queue` names a topic, which retained the message.
    pub(crate) is_retained: bool,
    /// The message's stamp plus its time to live.
    pub(crate) expires: Option<Hlc>,
    /// The queue's `abandon_after` and its number; for a reorder buffer those of the queue that it feeds.
    pub(crate) abandon_after_millis: Option<(u64, QueueNumber)>,
}

impl QueueModel {
    /// Returns the changes since the last call. The first call starts the recording.
    pub(crate) fn take_journal(&mut self) -> Vec<(Position, MessageChange)> {
        self.journal.replace(Vec::new()).unwrap_or_default()
    }

    pub(crate) fn settings(&self, queue: QueueNumber) -> &QueueSettings {
        &self.queues[queue].settings
    }

    pub(super) fn journal_change(
        &mut self,
        position: Position,
        fact: impl FnOnce(&Self) -> MessageChange,
    ) {
        if let Some(mut journal) = self.journal.take() {
            journal.push((position, fact(self)));
            self.journal = Some(journal);
        }
    }

    pub(super) fn journal_arrival(&mut self, queue: QueueNumber, position: Position) {
        self.journal_change(position, |model| {
            let message = model.message(queue, position).expect("the caller found the message");
            let origin = message.origin.filter(|_| !model.queues[queue].is_topic);
            let published = origin.map(|origin| origin.position);
            MessageChange::Arrived { queue, group: message.group.clone(), published }
        });
    }

    pub(super) fn journal_availability_change(&mut self, position: Position, holder: HoldState) {
        self.journal_change(position, |_| match holder {
            HoldState::Nobody => MessageChange::Freed,
            HoldState::Receiver { .. } => MessageChange::Leased,
            HoldState::Delay { .. } => MessageChange::Delayed,
        });
    }

    /// Says that the delay which has just begun is a back-off.
    pub(super) fn journal_backoff(&mut self) {
        if let Some((_, last)) = self.journal.as_mut().and_then(|all| all.last_mut()) {
            *last = MessageChange::BackedOff;
        }
    }

    pub(super) fn journal_removal(&mut self, queue: QueueNumber, position: Position) {
        self.journal_change(position, |model| {
            let message = model.message(queue, position).expect("the caller found the message");
            let owner =
                model.rooms.iter().find(|(_, room)| **room == queue).map_or(queue, |it| *it.0);
            let abandon_after_millis = model.queues[owner].settings.abandon_after_millis;
            let queue = &model.queues[queue];
            let MessageCounts { available, bytes, .. } = queue.counts;
            MessageChange::Departed(Box::new(RemovedMessage {
                id: message.name.0,
                queue: queue.name.clone(),
                limits: queue.settings.retention.clone(),
                is_grouped: queue.settings.grouped,
                available,
                bytes,
                is_oversized: queue
                    .settings
                    .retention
                    .max_bytes
                    .is_some_and(|max| max < message.len.into()),
                deliveries: message.counted_deliveries(),
                is_retained: queue.is_topic,
                expires: message.ttl.map(|(_, millis)| message.receipt.stamp.after_millis(millis)),
                abandon_after_millis: abandon_after_millis.map(|millis| (millis, owner)),
            }))
        });
    }
}
