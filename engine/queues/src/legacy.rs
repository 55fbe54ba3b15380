//! The rules of older feature levels.
//!
//! The tail of a log must be replayed by the rules under which it was written: later commands name positions and tokens
//! that depend on earlier outcomes. So these rules are a data format. Each is false at the newest level, and a verb reads
//! as today's rule with a marked exception. The suite `recordings` replays logs of each level.

use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS,
    LEVEL_LEFTOVER_REORDER_BUFFERS, LEVEL_OPERATIONS, LEVEL_SAFE_DEFAULTS,
    LEVEL_WITH_TIME_EXCHANGE,
};

/// The feature level whose rules apply. Restoring a snapshot sets `level`; `reordering` follows with the agreement.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Legacy {
    pub(crate) level: u16,
    pub(crate) reordering: ReorderBufferLink,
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

impl Legacy {
    /// The rules once the members have agreed on `level`.
    pub(crate) fn after_agreeing_on_level(self, level: u16) -> Self {
        let reordering = match level {
            ..LEVEL_WITH_TIME_EXCHANGE => ReorderBufferLink::Never,
            LEVEL_WITH_TIME_EXCHANGE..LEVEL_LEFTOVER_REORDER_BUFFERS => {
                ReorderBufferLink::WhileOrdered
            }
            LEVEL_LEFTOVER_REORDER_BUFFERS.. => ReorderBufferLink::Always,
        };
        Self { level: self.level.max(level), reordering }
    }

    /// Whether the requests and snapshot fields that `level` introduced exist.
    #[inline]
    pub(crate) fn has_level(self, level: u16) -> bool {
        level < LEVEL_OPERATIONS || self.level >= level
    }
}

/// Defines a predicate for each rule, grouped by the level that ended it.
macro_rules! old_rules {
    ($($level:ident { $($(#[$doc:meta])* $rule:ident,)* })*) => {
        impl Legacy {
            $($(
                $(#[$doc])*
                #[inline(always)]
                pub(crate) fn $rule(self) -> bool {
                    self.level < $level
                }
            )*)*
        }
    };
}

old_rules! {
    LEVEL_OPERATIONS {
        /// Queues have no revision, no times of creation and change, and no idle timers.
        queues_have_no_revision,
        /// A lease that has expired cannot be settled.
        expired_leases_are_final,
    }
    LEVEL_IDEMPOTENT_CALLS {
        /// Deliveries, acknowledgements and expired leases are not counted.
        deliveries_are_uncounted,
        /// No send or call is refused for lack of memory.
        state_is_unbounded,
        /// At their bound, the oldest ids and deduplication keys are forgotten.
        ids_and_keys_are_evicted,
        /// The record of a deduplication key does not say which queue it belongs to.
        keys_have_no_scope,
        /// Ids and keys are forgotten only when some other entry is applied.
        forgetting_has_no_timer,
        /// A message ages from its arrival, also while it is delayed, leased or paused.
        age_never_restarts,
        /// A dead letter does not record the queue in which it failed.
        dead_letters_have_no_source,
        /// An empty queue ends at its idle timeout, even if something depends on it.
        empty_means_unused,
        /// A settlement does not restart the idle timers.
        settling_is_no_use,
        /// The log indices at which queues are created and deleted are not recorded.
        lifetimes_are_unrecorded,
        /// A redelivery does not keep the token of the lease before it.
        previous_lease_is_forgotten,
        /// A redrive fails at the first message that has no destination.
        redrive_never_skips,
    }
    LEVEL_DELIVERY_CONTRACT {
        /// Losses are counted for each queue, but not recorded by cause.
        losses_are_unreported,
        /// Dead letters and other stored messages enter a full queue without waiting.
        stored_messages_need_no_room,
        /// A full cluster refuses transactions and replays even for empty queues.
        full_cluster_has_no_reserve,
        /// A receive is not shortened to save memory.
        receives_ignore_memory,
        /// Dead letters keep a part of their reason however large the backlog is.
        reasons_ignore_the_backlog,
        /// A delivery limit without a dead-letter queue drops the message.
        delivery_limit_drops,
        /// A grouped queue's dead-letter queue is recreated without groups.
        dead_letters_lose_their_order,
        /// Being the destination of expired or missed messages does not keep an idle queue.
        destinations_can_be_idle,
        /// Waiting consumers are not woken when a queue's idle timeouts change.
        new_timeouts_wake_nobody,
        /// An outage counts against leases and deadlines like any other time.
        outages_excuse_nothing,
        /// After a clock jump, even messages that arrive later do not expire.
        suspension_stops_all_drops,
        /// A replay also delivers what is published meanwhile, instead of the copies that are owed.
        replay_has_no_bounds,
        /// A replay checks for room once for each step, not for each message.
        replay_ignores_size,
        /// The target of a seek is taken as it is given.
        seeks_are_unchecked,
        /// A topic drops messages without regard to its replays.
        expiry_overtakes_replay,
        /// A copy in a queue without groups forgets its group.
        copies_lose_their_group,
        /// A redrive by id takes the first message with that id, even if it is not available.
        redrive_stops_at_first_match,
        /// A redrive moves a message that its destination is too small for.
        redrive_ignores_size,
        /// A message that expires before it is due is accepted.
        accepts_undeliverable_sends,
        /// A backoff restarts a message's age, as a requested delay does.
        backoff_restarts_age,
        /// A transaction may acknowledge a message and send its duplicate, which loses both.
        output_may_duplicate_input,
        /// Only the hash of a deduplication key is kept.
        keys_have_no_text,
    }
    LEVEL_DROPPED_MESSAGES {
        /// What a limit drops is not kept.
        dropped_messages_are_destroyed,
        /// Dead letters, late ticks and messages that become available evict others at a size limit.
        stored_messages_evict,
        /// Stored messages wait for room that only messages for later occupy.
        scheduled_messages_block_room,
        /// A message beyond the size limit evicts all before it.
        oversized_message_evicts,
        /// An abandoned queue is deleted with its messages, even if others depend on it.
        abandoning_destroys,
        /// A running redrive does not keep its idle source.
        redrive_source_can_be_idle,
        /// Sequence ids are remembered one by one.
        ids_have_no_ranges,
        /// Leases that expire after a change of permissions count as deliveries.
        lockouts_count_as_failures,
        /// A copy does not record that its publish had no date.
        undated_copies_are_unmarked,
        /// Overdue ticks that a change or a deletion gives up are not counted.
        changes_hide_skipped_ticks,
        /// A blocked tick may back off beyond the time at which it is skipped.
        tick_backoff_ignores_limits,
        /// A transaction commits although a limit drops its output at once.
        transaction_may_lose_output,
    }
    LEVEL_SAFE_DEFAULTS {
        /// A recreated queue keeps the dropped messages of its predecessor only for the default time.
        recreation_shortens_retention,
        /// The log index at which the cluster's retention was set is not recorded.
        default_retention_is_unfenced,
        /// The final eviction of a dropped message is not recorded as a loss.
        evictions_are_unreported,
        /// A copy that is dropped during its queue's copy delay loses the rest of that.
        drop_ends_copy_delay,
        /// A change of a schedule gives its queue no new revision.
        schedules_keep_the_revision,
        /// A message that moves to another queue loses the protection of suspended expiry.
        moves_end_suspension,
        /// While expiry is suspended, expired messages are delivered.
        suspension_delivers_expired,
        /// Lease tokens count from 1, so two histories issue the same ones.
        lease_tokens_are_counted,
        /// Subscriptions and schedules do not record who created them.
        creators_are_unknown,
        /// A copy that an unevaluated filter of a later topic misses is not reported.
        forwarded_misses_are_unreported,
        /// A copy that misses its queue is not kept as a dropped message.
        missed_copies_are_destroyed,
        /// A topic that is forwarded to may have filter policies.
        allows_filter_behind_forwarding,
        /// A queue's own delay does not apply to sends.
        queues_have_no_delay,
        /// A delivery date is stored as a delay, and moves with a clock correction.
        dates_move_with_log_time,
        /// No timer advances the clock of deduplication keys.
        key_clock_has_no_timer,
        /// The calls of all tasks in a queue share their deduplication keys.
        tasks_share_keys,
        /// A dropped message stays a recent loss after it is restored or discarded.
        losses_are_never_resolved,
        /// The header that names a tenant is one like any other.
        tenants_are_ignored,
    }
}
