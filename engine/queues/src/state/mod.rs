//! The replicated state, as parts that each keep their own invariants. No part changes another's fields.
//!
//! A message is in exactly one state of one queue. Next: `verbs` for the changes that span parts.

pub(crate) mod accounts;
pub(crate) mod calls;
pub(crate) mod catalog;
mod cursor;
pub(crate) mod dead_letters;
pub(crate) mod dedup;
pub(crate) mod definitions;
pub(crate) mod detached;
pub(crate) mod dropped;
pub(crate) mod drops;
pub(crate) mod gaps;
pub(crate) mod groups;
pub(crate) mod id_ranges;
pub(crate) mod leases;
pub(crate) mod losses;
pub(crate) mod meta;
pub(crate) mod outage;
pub(crate) mod pacing;
pub(crate) mod queue;
pub(crate) mod quotas;
pub(crate) mod removals;
pub(crate) mod schedules;
pub(crate) mod send_keys;
pub(crate) mod subscribers;
pub(crate) mod subscriptions;
pub(crate) mod tenants;
mod urgency;
mod volume;

use super::legacy::Legacy;
use super::store::extension::Sharing;
use super::store::garbage::Garbage;
use super::store::key::{IdScope, MessageIdMask};
use super::store::message::{QueueId, QueuedMessage, Slot};
use super::store::messages::Messages;
use super::store::slab::StateVersion;
use crate::state::definitions::DefinitionsHistory;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position, UserId};
use engine::timekeeping::Timeline;

/// The whole state of the queue machine.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) queues: catalog::Catalog,
    pub(crate) messages: Messages,
    pub(crate) dedup: dedup::Dedup,
    pub(crate) id_ranges: id_ranges::IdRanges,
    pub(crate) dead_letters: dead_letters::DeadLetterIndex,
    pub(crate) leases: leases::Leases,
    pub(crate) send_keys: send_keys::DeduplicationKeys,
    pub(crate) calls: calls::IdempotencyRecords,
    pub(crate) subscriptions: subscriptions::Subscriptions,
    pub(crate) schedules: schedules::Schedules,
    pub(crate) drops: drops::DropSchedule,
    pub(crate) dropped: dropped::Dropped,
    pub(crate) accounts: accounts::StateSizeAccounting,
    pub(crate) quotas: quotas::Quotas,
    pub(crate) outage: outage::Outage,
    pub(crate) pacing: pacing::Pacing,
    pub(crate) losses: losses::Losses,
    pub(crate) definitions: DefinitionsHistory,
    pub(crate) detached: detached::DetachedMessages,
    pub(crate) garbage: Garbage,
    pub(crate) legacy: Legacy,
    /// The record of jumps in log time. The engine replicates it separately, so it is not in the queues' snapshot or
    /// digest.
    pub(crate) timeline: Timeline,
    /// The index of the entry that is being applied.
    pub(crate) index: LogIndex,
    /// The log time of the entry that is being applied.
    pub(crate) now: Hlc,
    /// The user whose command is being applied.
    pub(crate) author: UserId,
    /// The name that the consumer has given, while its receive is applied.
    pub(crate) worker: Option<Arc<str>>,
    /// The queue position to assign to the next dead letter. Set before any step that can produce one.
    pub(crate) place_next: Position,
    pub(crate) pausing: CommandPauseState,
    /// The number of messages that an unfinished purge has removed so far.
    pub(crate) purged_so_far: u64,
    /// The last rank given to a message group or a tenant that became ready for delivery; see `groups` and `tenants`.
    pub(crate) turn_last: u64,
    pub(crate) token_last: LeaseToken,
    /// The messages in queues and topics, without dropped ones.
    pub(crate) message_count: u64,
    /// The number of publications whose ids are outside the dedup window. It may differ between members, as some may have
    /// only purged copies.
    pub(crate) unremembered_publications: u64,
    /// The work of the transactions in the entry that is being applied.
    pub(crate) entry_work: u64,
    /// A salvage has passed over lost entries, so no cluster ever had this state. No limit or timer acts on it.
    pub(crate) is_made_up: bool,
}

/// Whether the command that is being applied may pause before it is complete, and whether it has paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CommandPauseState {
    Forbidden,
    Allowed,
    /// The command is unfinished: its reply is ignored, and it is applied again to continue.
    Paused,
}

impl State {
    pub(crate) fn new(dedup: dedup::Dedup, scope: IdScope) -> Self {
        Self {
            queues: catalog::Catalog::new(scope),
            messages: Messages::new(),
            dedup,
            id_ranges: id_ranges::IdRanges::default(),
            dead_letters: dead_letters::DeadLetterIndex::default(),
            leases: leases::Leases::new(),
            send_keys: send_keys::DeduplicationKeys::new(),
            calls: calls::IdempotencyRecords::new(),
            subscriptions: subscriptions::Subscriptions::default(),
            schedules: schedules::Schedules::default(),
            drops: drops::DropSchedule::new(),
            dropped: dropped::Dropped::default(),
            accounts: accounts::StateSizeAccounting::default(),
            quotas: quotas::Quotas::NONE,
            outage: outage::Outage::default(),
            pacing: pacing::Pacing::new(),
            losses: losses::Losses::default(),
            definitions: DefinitionsHistory::default(),
            detached: detached::DetachedMessages::default(),
            garbage: Garbage::default(),
            legacy: Legacy::default(),
            timeline: Timeline::default(),
            index: LogIndex::ZERO,
            now: Hlc::ZERO,
            author: UserId::ZERO,
            worker: None,
            place_next: Position::default(),
            pausing: CommandPauseState::Forbidden,
            purged_so_far: 0,
            turn_last: 0,
            token_last: LeaseToken::ZERO,
            message_count: 0,
            unremembered_publications: 0,
            entry_work: 0,
            is_made_up: false,
        }
    }

    /// An empty state with the same dedup window and limit on remembered ids.
    pub(crate) fn empty_with_same_limits(&self, scope: IdScope) -> Self {
        Self::new(self.dedup.empty_with_same_limits(), scope)
    }

    /// Moves the large containers to `garbage`, to be freed incrementally. Returns the queues for the caller to free.
    pub(crate) fn discard(self, garbage: &mut Garbage) -> catalog::QueueList {
        self.messages.discard(garbage);
        self.dedup.discard(garbage);
        self.id_ranges.discard(garbage);
        self.dead_letters.discard(garbage);
        self.leases.discard(garbage);
        self.send_keys.discard(garbage);
        self.calls.done.discard(garbage);
        self.calls.receives.discard(garbage);
        self.accounts.discard(garbage);
        self.subscriptions.discard(garbage);
        self.schedules.discard(garbage);
        self.drops.discard(garbage);
        self.dropped.discard(garbage);
        self.pacing.discard(garbage);
        garbage.append(self.garbage);
        self.queues.discard(garbage)
    }

    /// The number of remembered ids whose messages are in no queue: removed and dropped messages, and publications.
    #[inline]
    pub(crate) fn retained_removed_id_count(&self) -> u64 {
        let unremembered =
            self.detached.unremembered + self.dropped.unremembered + self.unremembered_publications;
        self.messages.used_slot_count() - self.message_count - unremembered
    }

    /// Whether a message was purged but is not freed yet. Its state must not be `Gone`.
    #[inline]
    pub(crate) fn is_detached(&self, slot: Slot) -> bool {
        !self.detached.is_empty()
            && self
                .queues
                .get(self.messages[slot].queue)
                .is_some_and(|it| it.is_message_purged(&self.messages, slot))
    }

    /// The record of a message that is in a queue.
    #[inline]
    pub(crate) fn queued_message(&self, slot: Slot) -> Option<&QueuedMessage> {
        let message = self.messages.queued_at(StateVersion::Now, slot);
        message.filter(|it| it.queue != QueueId::NONE && !self.is_detached(slot))
    }

    /// The publications that exist only because some of their purged copies are not freed yet. Slow.
    pub(crate) fn publications_of_purged_copies(&self) -> BTreeSet<Slot> {
        let mut counts = BTreeMap::new();
        for copy in self.detached.iter(&self.messages).filter_map(|it| self.messages.copy_of(it)) {
            *counts.entry(copy.publication).or_insert(0) += 1;
        }
        counts.retain(|slot, copies| {
            self.messages.sharing(*slot) == Sharing::Publication { copies: *copies }
        });
        counts.into_keys().collect()
    }

    /// Whether a message is in `queue` and not purged. Its state must not be `Gone`.
    #[inline]
    pub(crate) fn is_in_queue(&self, slot: Slot, queue: Option<QueueId>) -> bool {
        Some(self.messages[slot].queue) == queue && !self.is_detached(slot)
    }

    /// The id of a message that has moved from another queue.
    pub(crate) fn id_of_dead_letter(&self, slot: Slot) -> MessageId {
        let sent_to = self.messages.dead_letter_original_queue(slot);
        sent_to
            .map_or(MessageIdMask::IDENTITY, |it| self.queues[it].mask)
            .id(self.messages.key(slot))
    }

    /// The queue that a message was originally sent to; `None` if it was sent before message ids were scoped per queue.
    pub(crate) fn original_queue(&self, slot: Slot) -> Option<QueueId> {
        let message = &self.messages[slot];
        if message.is_dead_letter() {
            return self.messages.dead_letter_original_queue(slot);
        }
        (!self.queues.id_scope().predates_per_queue_ids(self.messages.position(slot).index))
            .then_some(message.queue)
    }
}
