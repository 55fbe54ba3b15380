//! The queue features that each cluster level enables. Other modules check these flags instead of comparing levels.

use crate::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS,
    LEVEL_LEFTOVER_REORDER_BUFFERS, LEVEL_OPERATIONS, LEVEL_SAFE_DEFAULTS,
    LEVEL_WITH_TIME_EXCHANGE,
};

/// The queue features that are enabled. Restoring a snapshot sets all but `reordering`, which is set only
/// when the agreed cluster level is applied.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Features {
    pub(crate) reordering: ReorderBufferLink,
    /// Level 7: delays, groups, deduplication keys, settling expired leases, settings, deletion and redrive.
    pub(crate) operations: bool,
    /// Level 8: idempotent calls, the limit on the state's size, and resetting a message's age.
    pub(crate) calls: bool,
    /// Level 9: the rules and counters of the delivery contract.
    pub(crate) contract: bool,
    /// Level 10: dropped messages are kept, and stored messages evict nothing.
    pub(crate) dropped: bool,
    /// Level 11: the rules of release 0.2.0.
    pub(crate) safe_defaults: bool,
}

/// When a queue is linked to its reorder buffer, the hidden queue that sorts its messages by send time.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum ReorderBufferLink {
    #[default]
    Never,
    WhileOrdered,
    /// Linked even after the queue has returned to log order, so that requests reach the messages that are left in the
    /// buffer.
    Always,
}

impl Features {
    /// The features that are enabled once the members have agreed on the cluster level `level`.
    pub(crate) fn after_agreeing_on_level(self, level: u16) -> Self {
        let reordering = match level {
            ..LEVEL_WITH_TIME_EXCHANGE => ReorderBufferLink::Never,
            LEVEL_WITH_TIME_EXCHANGE..LEVEL_LEFTOVER_REORDER_BUFFERS => {
                ReorderBufferLink::WhileOrdered
            }
            LEVEL_LEFTOVER_REORDER_BUFFERS.. => ReorderBufferLink::Always,
        };
        let operations = self.operations || level >= LEVEL_OPERATIONS;
        let calls = self.calls || level >= LEVEL_IDEMPOTENT_CALLS;
        let contract = self.contract || level >= LEVEL_DELIVERY_CONTRACT;
        let dropped = self.dropped || level >= LEVEL_DROPPED_MESSAGES;
        let safe_defaults = self.safe_defaults || level >= LEVEL_SAFE_DEFAULTS;
        Self { reordering, operations, calls, contract, dropped, safe_defaults }
    }

    /// Whether sequence ids are remembered in ranges.
    #[inline]
    pub(crate) fn has_id_ranges(self) -> bool {
        self.has_level(LEVEL_DROPPED_MESSAGES)
    }

    /// Whether a request that was introduced at `level` can be applied.
    #[inline]
    pub(crate) fn has_level(self, level: u16) -> bool {
        match level {
            ..LEVEL_OPERATIONS => true,
            LEVEL_OPERATIONS => self.operations,
            LEVEL_IDEMPOTENT_CALLS => self.calls,
            LEVEL_DELIVERY_CONTRACT => self.contract,
            LEVEL_DROPPED_MESSAGES => self.dropped,
            LEVEL_SAFE_DEFAULTS.. => self.safe_defaults,
        }
    }
}
