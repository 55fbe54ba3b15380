//! The metadata structs that describe one queued message. Next: `messages`, which stores an array of each.

use super::slab::NONE;
use crate::legacy::Legacy;
use crate::protocol::dropped::DropCause;
use alloc::vec::Vec;
use engine::agreement::{LEVEL_DELIVERY_CONTRACT, LEVEL_IDEMPOTENT_CALLS};
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::state_machine::{RestoreError, SnapshotReader};

/// A message's index in the metadata arrays of `messages`. Local to a node: it may differ between members.
pub(crate) type Slot = u32;
/// The sentinel slot that means "no message".
pub(crate) const NO_SLOT: Slot = NONE;

/// The number of a queue in the catalog. Differs between members, and is reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct QueueId(pub(crate) u32);

impl QueueId {
    pub(crate) const NONE: Self = Self(u32::MAX);

    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// Whether a message can be received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MessageState {
    /// No longer in a queue; only its id is remembered.
    Gone,
    /// The message can be delivered by the next receive.
    Available,
    /// The message is leased to a receiver.
    Leased,
    /// Postponed by its send or a nack, or in a reorder buffer.
    Delayed,
}

impl MessageState {
    /// The two-bit encoding; part of the snapshot format.
    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Gone => 0,
            Self::Available => 1,
            Self::Leased => 2,
            Self::Delayed => 3,
        }
    }

    /// Decodes a state from the lowest two bits.
    pub(crate) fn from_bits(bits: u32) -> Self {
        match bits & STATE_MASK {
            0 => Self::Gone,
            1 => Self::Available,
            2 => Self::Leased,
            _ => Self::Delayed,
        }
    }
}

/// A message in a queue.
#[derive(Clone, Default, Debug)]
pub(crate) struct QueuedMessage {
    /// The size of the encoded message, in bytes.
    pub(crate) len: u32,
    pub(crate) queue: QueueId,
    /// The previous message in the queue's linked list, whatever its state.
    pub(crate) previous: Slot,
    /// The next message in the queue's linked list, whatever its state.
    pub(crate) next: Slot,
    /// The delivery count, packed above six low bits: four flags (body relocated, dead letter, in the browse index, id
    /// within the dedup window) and two bits of state. State 0 is `Gone`.
    packed: u32,
}

/// How a message reached its current queue, if not by its own send: as a dead letter, by a redrive, out of a reorder
/// buffer, or as a copy from a topic.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(crate) struct DeadLetter {
    /// With `place_offset`, the dead letter's position in its current queue; see `verbs::settle`.
    place_index: LogIndex,
    place_offset: u32,
    /// The number of times the message was delivered from its previous queues.
    pub(crate) deliveries: u32,
    /// The queue that the message was originally sent to, or [`QueueId::NONE`] if that was before message ids were
    /// scoped per queue.
    sent_to: QueueId,
    /// The queue from which the message was last dead-lettered, or [`QueueId::NONE`]; recorded since cluster level 8.
    source: QueueId,
    /// The log time at which the message moved to its current queue.
    pub(crate) stamp: Hlc,
    /// Why the message was last dropped. It stays set after a restore, since the id stays released.
    pub(crate) dropped: Option<DropCause>,
    /// Whether it is a copy without a delay of its own, so that only its queue can have delayed it. Since level 10.
    pub(crate) is_undated_copy: bool,
}

impl DeadLetter {
    pub(crate) fn new(
        place: Position,
        deliveries: u32,
        stamp: Hlc,
        sent_to: Option<QueueId>,
    ) -> Self {
        let Position { index: place_index, offset: place_offset } = place;
        let sent_to = sent_to.unwrap_or(QueueId::NONE);
        Self {
            place_index,
            place_offset,
            deliveries,
            sent_to,
            source: QueueId::NONE,
            stamp,
            dropped: None,
            is_undated_copy: false,
        }
    }

    pub(crate) fn with_source_queue(self, source: Option<QueueId>) -> Self {
        Self { source: source.unwrap_or(QueueId::NONE), ..self }
    }

    pub(crate) fn source(&self) -> Option<QueueId> {
        (self.source != QueueId::NONE).then_some(self.source)
    }

    pub(crate) fn sent_to(&self) -> Option<QueueId> {
        (self.sent_to != QueueId::NONE).then_some(self.sent_to)
    }

    pub(crate) fn queue_position(&self) -> Position {
        Position { index: self.place_index, offset: self.place_offset }
    }
}

const _: () = assert!(size_of::<QueuedMessage>() == 20 && size_of::<DeadLetter>() == 40);

const ATTEMPTS_SHIFT: u32 = 6;
/// The count of attempts saturates here.
pub(crate) const ATTEMPTS_MAX: u32 = u32::MAX >> ATTEMPTS_SHIFT;
const FLAG_BODY_RELOCATED: u32 = 0b10_0000;
const FLAG_DEAD_LETTER: u32 = 0b1_0000;
const FLAG_IN_BROWSE_INDEX: u32 = 0b1000;
const FLAG_IN_DEDUP_WINDOW: u32 = 0b100;
const STATE_MASK: u32 = 0b11;

impl QueuedMessage {
    /// The record of a message that was just sent: available, within the dedup window, and never delivered.
    pub(crate) fn newly_sent(queue: QueueId, len: u32, previous: Slot) -> Self {
        let packed = FLAG_IN_DEDUP_WINDOW | MessageState::Available.bits();
        Self { len, queue, previous, next: NO_SLOT, packed }
    }

    pub(crate) fn state(&self) -> MessageState {
        MessageState::from_bits(self.packed)
    }

    pub(crate) fn set_state(&mut self, state: MessageState) {
        self.packed = self.packed & !STATE_MASK | state.bits();
    }

    /// Whether the id is within the dedup window.
    pub(crate) fn is_in_dedup_window(&self) -> bool {
        self.packed & FLAG_IN_DEDUP_WINDOW != 0
    }

    pub(crate) fn set_in_dedup_window(&mut self, remembered: bool) {
        self.packed =
            self.packed & !FLAG_IN_DEDUP_WINDOW | if remembered { FLAG_IN_DEDUP_WINDOW } else { 0 };
    }

    /// Whether the message is in its queue's browse index.
    pub(crate) fn is_indexed(&self) -> bool {
        self.packed & FLAG_IN_BROWSE_INDEX != 0
    }

    pub(crate) fn set_indexed(&mut self, is_indexed: bool) {
        self.packed =
            self.packed & !FLAG_IN_BROWSE_INDEX | if is_indexed { FLAG_IN_BROWSE_INDEX } else { 0 };
    }

    /// Whether the message came as a dead letter.
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.packed & FLAG_DEAD_LETTER != 0
    }

    /// Whether the body was relocated to another entry.
    #[inline]
    pub(crate) fn is_body_relocated(&self) -> bool {
        self.packed & FLAG_BODY_RELOCATED != 0
    }

    pub(crate) fn mark_body_relocated(&mut self) {
        self.packed |= FLAG_BODY_RELOCATED;
    }

    /// Turns the message into an available dead letter of `queue`, with a delivery count of 0.
    pub(crate) fn become_dead_letter(&mut self, queue: QueueId) {
        self.queue = queue;
        self.packed = self.packed & (FLAG_IN_DEDUP_WINDOW | FLAG_BODY_RELOCATED)
            | FLAG_DEAD_LETTER
            | MessageState::Available.bits();
    }

    /// The number of deliveries from the message's current queue; saturates at 2^26 - 1.
    pub(crate) fn attempts(&self) -> u32 {
        self.packed >> ATTEMPTS_SHIFT
    }

    pub(crate) fn count_attempt(&mut self) {
        if self.attempts() < ATTEMPTS_MAX {
            self.packed += 1 << ATTEMPTS_SHIFT;
        }
    }

    /// Sets the delivery count when restoring a snapshot or undoing a delivery.
    pub(crate) fn set_attempts(&mut self, attempts: u32) {
        assert!(attempts <= ATTEMPTS_MAX);
        self.packed = self.packed & !(u32::MAX << ATTEMPTS_SHIFT) | attempts << ATTEMPTS_SHIFT;
    }

    /// Whether this queue has never delivered the message.
    pub(crate) fn is_never_delivered(&self) -> bool {
        self.attempts() == 0
    }
}

/// Optional fields of a message; zero means unset. They take 56 bytes, in a sparse column.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct OptionalMessageFields {
    pub(crate) group: u64,
    /// For the first message of a group that can be received from: the group's rank in delivery order.
    pub(crate) turn: u64,
    pub(crate) first_delivered: Hlc,
    /// The token of the message's last lease, once that has ended. Changed only by `Messages::set_lapsed_lease`.
    pub(crate) lapsed: LeaseToken,
    /// The token of the previous lease, which is valid again if the last delivery is undone. Since level 8, like the
    /// fields below.
    pub(crate) previous: LeaseToken,
    /// Whether the last delivery may have been returned twice, because its receive was retried. If so, it cannot be
    /// undone.
    pub(crate) is_seen: bool,
    /// When the message's age was last reset to zero; see `verbs::age`.
    pub(crate) age_restart: Hlc,
    /// How many deliveries in this queue do not count towards its limit. Since level 9, like the fields below.
    pub(crate) excused: u32,
    /// Whether the last delivery is one of them.
    pub(crate) is_excused: bool,
    /// Whether the message's last delay is its queue's back-off.
    pub(crate) is_backing_off: bool,
}

impl OptionalMessageFields {
    /// Appends the fields that exist at the current cluster level, for snapshots and digests.
    pub(crate) fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        let Self { group, turn, first_delivered, lapsed, previous, is_seen, age_restart, .. } =
            self;
        encoding::encode_into(&(group, turn, first_delivered, lapsed), out);
        if legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            encoding::encode_into(&(previous, is_seen, age_restart), out);
        }
        if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            encoding::encode_into(&(self.excused, self.is_excused, self.is_backing_off), out);
        }
    }

    pub(crate) fn read(
        legacy: Legacy,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Self, RestoreError> {
        let what = "a message's extras";
        let (group, turn, first_delivered, lapsed) = reader.value(what)?;
        let (previous, is_seen, age_restart) = if legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            reader.value(what)?
        } else {
            Default::default()
        };
        let (excused, is_excused, is_backing_off) = if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            reader.value(what)?
        } else {
            Default::default()
        };
        Ok(Self {
            group,
            turn,
            first_delivered,
            lapsed,
            previous,
            is_seen,
            age_restart,
            excused,
            is_excused,
            is_backing_off,
        })
    }
}
