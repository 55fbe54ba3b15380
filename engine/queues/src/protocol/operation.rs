//! Operations: the commands that [`LEVEL_OPERATIONS`](engine::agreement::LEVEL_OPERATIONS) added, each on one queue.
//!
//! Unlike [`Command`](crate::Command) and [`Reply`](crate::Reply), these types can grow. This module
//! defines the requests. Next: `outcome` for the replies, `operation_codec` for the bytes, `verbs` for what each does.

use super::consent::Consent;
use super::dropped::DroppedFilter;
use super::job::{JobNote, JobRef};
use super::message::{LeaseRef, Message, ReceiveMode};
use super::schedule::ScheduleAction;
use super::settings::QueueSettings;
use super::tenant::TenantLimits;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::time::Duration;
use engine::ids::{LogIndex, MessageId, Position};
use engine::limits::{HEADER_BYTES_MAX, HEADERS_MAX};

/// An action on one queue. It is replicated through the Raft log, and is answered with an
/// [`Outcome`](crate::Outcome).
///
/// If the cluster's level is too low for it, an operation has no effect and gets
/// [`Invalid::Undecodable`](crate::Invalid::Undecodable), from new and old builds alike.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Operation {
    /// The action to perform on the queue.
    pub action: Action,
    /// The queue's name, 1 to 255 bytes.
    pub queue: String,
    /// Checked when the operation is applied, before any other check of the queue.
    pub precondition: Precondition,
    /// Options of the call; a send cannot have any.
    #[doc(hidden)]
    pub options: CallOptions,
}

/// An idempotency key: all attempts of a call with this id take effect once. Call ids are scoped to a queue.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct CallId(pub [u8; 16]);

/// Optional modifiers of an operation. Each needs [`LEVEL_IDEMPOTENT_CALLS`](engine::agreement::LEVEL_IDEMPOTENT_CALLS).
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct CallOptions {
    /// The idempotency key. If an operation with this id has changed the queue within the dedup window, the outcome is
    /// [`Refusal::Repeated`](crate::Refusal::Repeated); that is checked first.
    ///
    /// The ids of receives are kept separately. Repeating a receive within five minutes returns the same messages,
    /// provided that all are still leased under its token: their leases start anew, and no delivery is counted.
    pub once: Option<CallId>,
    /// The last log entry that the caller knew of, so that a delayed request cannot affect newer data. A purge keeps
    /// the messages and deduplication keys that were added later. These are refused with
    /// [`Refusal::Changed`](crate::Refusal::Changed): a deletion, if the queue was created later; a creation,
    /// update or redrive, if the queue may have been created or deleted later; a redrive, if another began later; a
    /// cancellation, if its job came to the queue later. A cancellation also passes over jobs that were sent later. Other
    /// actions ignore it.
    pub as_of: Option<LogIndex>,
    /// Whether the outcome may be followed by [`OutcomeDetail`](crate::OutcomeDetail)s, which older clients
    /// cannot read.
    pub is_detailed: bool,
    /// A bit mask of the tagged settings (see [`Setting`](crate::Setting)) that an update resets to their
    /// defaults, with bits as in [`QueueSettings::non_default_settings_mask`]. Other tagged settings that the update
    /// omits keep their values.
    pub resets: u32,
    /// What a deletion, a purge or a shorter retention of dropped messages may destroy; `None` for anything. Since level 11.
    pub consent: Option<Consent>,
}

impl Operation {
    /// An operation without a precondition.
    #[must_use]
    pub fn new(queue: impl Into<String>, action: Action) -> Self {
        let (precondition, options) = (Precondition::None, CallOptions::default());
        Self { action, queue: queue.into(), precondition, options }
    }

    /// Sets the precondition.
    #[must_use]
    pub fn provided(self, precondition: Precondition) -> Self {
        Self { precondition, ..self }
    }

    /// Sets the options.
    #[doc(hidden)]
    #[must_use]
    pub fn with(self, options: CallOptions) -> Self {
        Self { options, ..self }
    }
}

/// What must hold for an operation to take effect.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Precondition {
    /// No precondition. A send creates its queue; a receive, settlement or purge treats an unknown queue as empty.
    #[default]
    None,
    /// The queue exists.
    Exists,
    /// The queue exists and has this [`Description::revision`](crate::Description::revision). This lets a caller
    /// rely on settings that it has cached.
    Revision(u64),
}

/// What an [`Operation`] does.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Action {
    /// Appends 1 to 4,096 messages, all or none. Each must name the operation's queue, and may have 64 headers of 2 MiB
    /// together. Gives [`Outcome::Sent`](crate::Outcome::Sent).
    Send(Vec<(Message, SendOptions)>),
    /// Like [`Command::Receive`](crate::Command::Receive), but also records the time of each message's first
    /// delivery. Gives [`Outcome::Received`](crate::Outcome::Received).
    Receive {
        /// The maximum number of messages to receive, 1 to 4,096.
        max: u32,
        /// Whether the messages are taken or leased.
        mode: ReceiveMode,
    },
    /// Settles (acknowledges, releases or extends) 1 to 4,096 deliveries, in order. Except in a grouped queue, an
    /// expired or released lease can still be settled until its message is delivered again or leaves the queue. Gives
    /// [`Outcome::Settled`](crate::Outcome::Settled).
    Settle(Vec<(LeaseRef, Settlement)>),
    /// Removes all messages and invalidates all deduplication keys. Gives
    /// [`Outcome::Removed`](crate::Outcome::Removed).
    Purge,
    /// Creates the queue, and its dead-letter queue if that does not exist. Gives
    /// [`Outcome::Done`](crate::Outcome::Done).
    Create(Box<QueueSettings>),
    /// Replaces the settings of an existing queue. A newly named dead-letter queue is created if it does not exist.
    /// Gives [`Outcome::Done`](crate::Outcome::Done).
    Update(Box<QueueSettings>),
    /// Deletes an existing queue with its messages, settings, counters, keys, schedules and reorder buffer. Message ids
    /// stay known for the dedup window. A later send or dead letter to the queue recreates it. Gives
    /// [`Outcome::Removed`](crate::Outcome::Removed).
    Delete,
    /// Starts to move as many messages as are available now out of an existing queue; see
    /// [`Redrive`](crate::Redrive). Gives [`Outcome::Redrive`](crate::Outcome::Redrive).
    StartRedrive {
        /// The destination, which must be another existing queue. `None` moves each dead letter to the queue in which
        /// it failed.
        to: Option<String>,
        /// At most this many messages a second, 1 to 4,096.
        per_second: Option<u32>,
    },
    /// Stops a running redrive. Gives [`Outcome::Redrive`](crate::Outcome::Redrive).
    CancelRedrive {
        /// The [`Redrive::id`](crate::Redrive::id) of the redrive to stop.
        id: u64,
    },
    /// Restarts the inactivity timer of an existing queue; see [`QueueSettings::unused_millis_max`]. Gives
    /// [`Outcome::Done`](crate::Outcome::Done). Since level 8.
    #[doc(hidden)]
    Touch,
    /// Like `Settle` with [`Settlement::Release`] for each lease, and with a reason that a dead letter keeps. Since
    /// level 8, like all below.
    #[doc(hidden)]
    Nack {
        leases: Vec<LeaseRef>,
        delay_millis: u64,
        /// 1 to 512 bytes.
        reason: String,
    },
    /// Moves one available message as a redrive would. Gives [`Outcome::Done`](crate::Outcome::Done).
    #[doc(hidden)]
    RedriveMessage { id: MessageId, to: Option<String> },
    /// Like `RedriveMessage`, for the message with this position in its receipt. Since level 9, like all below.
    #[doc(hidden)]
    RedriveAt { id: MessageId, position: Position, to: Option<String> },
    /// Removes the message with this id and this position in its receipt. Gives `Outcome::Done`.
    #[doc(hidden)]
    RemoveAt { id: MessageId, position: Position },
    /// Like `Settle` with [`Settlement::Reject`] for each lease, and with a reason of 1 to 512 bytes.
    #[doc(hidden)]
    Reject { leases: Vec<LeaseRef>, reason: String },
    /// Changes the queue's schedule of this name. Gives `Outcome::Done`.
    #[doc(hidden)]
    Schedule { name: String, action: ScheduleAction },
    /// Moves a bounded number of dropped messages back to an existing queue. Gives `Outcome::DroppedProgress`. Since
    /// level 10, like all below.
    #[doc(hidden)]
    RestoreDropped {
        filter: Box<DroppedFilter>,
        /// One byte of any value for each message to restore, 1 to 4,096. A message's place in its queue is a position
        /// within the command that brought it.
        places: Vec<u8>,
    },
    /// Like `RestoreDropped`, but destroys them. The queue need not exist.
    #[doc(hidden)]
    DiscardDropped(Box<DroppedFilter>),
    /// Like `Receive`, and names the consumer in the attempts of jobs. Since level 11, like all below.
    ReceiveAs {
        /// As for `Receive`.
        max: u32,
        /// As for `Receive`.
        mode: ReceiveMode,
        /// 1 to 64 bytes.
        worker: String,
    },
    /// Adds a note to the record of a job, with a lease that could acknowledge it. Gives
    /// [`Outcome::Settled`](crate::Outcome::Settled).
    Note(LeaseRef, JobNote),
    /// Drops a waiting or delayed job, or marks a running one: it is not delivered again, its lease cannot be extended,
    /// and any end but an acknowledgement drops it. Gives [`Outcome::Cancelled`](crate::Outcome::Cancelled).
    Cancel(JobRef),
    /// Replaces the own limits of a tenant of an existing queue; the default removes them. Gives
    /// [`Outcome::Done`](crate::Outcome::Done).
    LimitTenant(String, TenantLimits),
    /// Ends the snooze of a tenant of an existing queue, or with `None` that of the whole queue. Snoozed messages stay
    /// delayed. Gives [`Outcome::Done`](crate::Outcome::Done).
    EndSnooze(Option<String>),
}

impl Action {
    /// Whether [`Command::Send`](crate::Command::Send), which is more compact, does the same for these messages.
    #[doc(hidden)]
    #[must_use]
    pub fn is_plain_send(messages: &[(Message, SendOptions)]) -> bool {
        let is_plain = |(Message { to, headers, .. }, options): &(Message, SendOptions)| {
            *options == SendOptions::default()
                // Only an operation is refused for a reserved name.
                && !to.starts_with('\0')
                && headers.len() <= HEADERS_MAX
                && headers.iter().all(|(name, value)| name.len() + value.len() <= HEADER_BYTES_MAX)
        };
        !messages.is_empty() && messages.iter().all(is_plain)
    }
}

/// How one message is sent.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct SendOptions {
    /// The message becomes available after this long, at most 14 days. It is queued in send order, but its age counts
    /// from the end of the delay. It skips the reorder buffer of a queue that is ordered by send time.
    pub delay_millis: u64,
    /// The message's group, 1 to 512 bytes; only for a [grouped](QueueSettings::grouped) queue.
    pub group: Option<String>,
    /// A deduplication key of 1 to 512 bytes, and its window of 1 ms to 14 days. The window begins when a message with
    /// the key is stored. Within it, a send with the same key stores nothing and gets that message's id and receipt.
    /// Unlike an id, a key expires even while its message is queued.
    pub key: Option<(String, u64)>,
    /// Available messages are delivered by priority, the highest first, and then in order. A grouped queue refuses any
    /// but 0. Since level 8.
    pub priority: u8,
    /// The time to live, 1 ms to 100 years from the message's stamp. From then on no receive gets the message, and it
    /// is dropped or moved to [`QueueSettings::expired_to`] unless it is leased. Since level 8.
    pub ttl_millis: Option<u64>,
    /// The message is delayed until this time, in milliseconds since 1970-01-01 UTC by the cluster's clock, and at most
    /// 366 days ahead. With a delay too, the later one counts. Since level 9.
    pub deliver_at_millis: Option<u64>,
    /// Whether the message is a job, whose record can be read, awaited and cancelled. Not for a publish. Since level 11.
    pub track: bool,
}

impl SendOptions {
    /// Sets [`delay_millis`](Self::delay_millis). It replaces the queue's own delay, so zero becomes a date in the past.
    #[must_use]
    pub fn delayed(self, delay_millis: u64) -> Self {
        let deliver_at_millis = self.deliver_at_millis.or((delay_millis == 0).then_some(0));
        Self { delay_millis, deliver_at_millis, ..self }
    }

    /// Sets [`deliver_at_millis`](Self::deliver_at_millis).
    #[must_use]
    pub fn deliver_at(self, unix_millis: u64) -> Self {
        Self { deliver_at_millis: Some(unix_millis), ..self }
    }

    /// Sets [`group`](Self::group).
    #[must_use]
    pub fn in_group(self, group: impl Into<String>) -> Self {
        Self { group: Some(group.into()), ..self }
    }

    /// Sets [`key`](Self::key).
    #[must_use]
    pub fn keyed(self, key: impl Into<String>, window_millis: u64) -> Self {
        Self { key: Some((key.into(), window_millis)), ..self }
    }

    /// Sets [`priority`](Self::priority).
    #[must_use]
    pub fn priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    /// Sets [`ttl_millis`](Self::ttl_millis).
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl_millis: Some(ttl.as_millis().try_into().unwrap_or(u64::MAX)), ..self }
    }

    /// Sets [`track`](Self::track).
    #[must_use]
    pub fn tracked(self) -> Self {
        Self { track: true, ..self }
    }

    pub(crate) fn expires_before_due(&self) -> bool {
        self.ttl_millis.is_some_and(|ttl| ttl <= self.delay_millis)
    }
}

/// What a receiver does with a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Settlement {
    /// Removes the message.
    Acknowledge,
    /// Returns the message to its queue, as [`Command::Nack`](crate::Command::Nack) does.
    Release {
        /// The redelivery delay, at most 12 h; 0 for the queue's [back-off](QueueSettings::backoff), or none.
        delay_millis: u64,
    },
    /// Extends the lease, keeping its token.
    Extend {
        /// The new lease duration, counted from now: 1 ms to 12 h.
        lease_millis: u64,
    },
    /// Undoes a delivery that never reached the application: the message is available at once, the delivery does not
    /// count, and the previous delivery's handle is valid again. Refused as expired if a retry of the receive delivered
    /// the message again. Since level 8, like all below.
    Return,
    /// Like `Acknowledge`, but accepts the handle of any delivery of the message. A grouped queue accepts only the
    /// current handle.
    #[doc(hidden)]
    Remove,
    /// Hides the message from receives for `millis`, as if its latest lease were extended; 0 acts like `Release`. Like
    /// `Remove`, accepts the handle of any delivery, or in a grouped queue only the current one.
    #[doc(hidden)]
    Hide {
        /// How long to hide the message, counted from now; at most 12 h.
        millis: u64,
    },
    /// Fails the message without a retry: it moves to the dead-letter queue, or is dropped if there is none. Since
    /// level 9.
    Reject,
    /// Like `Return`, but the message is delayed, so that those behind it are delivered. Since level 11.
    Defer {
        /// The delay, 1 ms to 12 h.
        delay_millis: u64,
    },
    /// Delays the message, and does not count the delivery: the next one has the same attempt. The message keeps its age.
    Snooze {
        /// The delay, 1 ms to 12 h.
        delay_millis: u64,
        /// Whether all messages of its tenant are held back as long. Without a tenant, those of its queue are.
        holds_tenant: bool,
    },
}

impl Settlement {
    #[inline]
    pub(crate) fn is_extension(self) -> bool {
        matches!(self, Self::Extend { .. } | Self::Hide { millis: 1.. })
    }

    pub(crate) fn needs_level_11(self) -> bool {
        matches!(self, Self::Defer { .. } | Self::Snooze { .. })
    }

    pub(crate) fn is_acknowledgement(self) -> bool {
        matches!(self, Self::Acknowledge | Self::Remove)
    }
}
