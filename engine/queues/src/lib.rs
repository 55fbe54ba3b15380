//! Posthaste's queues, a state machine on top of [`engine`]: it stores references to messages, grants leases with fencing tokens, and deduplicates by
//! message id.
//!
//! Owns metadata only: a message's bytes stay in the log entry that brought them, and a queue holds
//! positions. The only time is log time, the timestamps of log entries. Never reads a clock, never holds a body.
//!
//! Each layer imports only those below it:
//!
//! | module | job |
//! |---|---|
//! | `machine` | [`Queues`]: decodes, dispatches, encodes |
//! | `snapshot` | the state as a whole: snapshots, the digest, the invariants |
//! | `verbs` | the effects of requests and of advancing time |
//! | `state` | the parts of the state, each with its own invariants |
//! | `store` | the containers of message metadata |
//! | `protocol` | the model of requests and answers, and its bytes |
//! | `legacy` | the rules of older feature levels |
//!
//! [`backup`] and [`salvage`] read the queues' data without a running cluster. docs/internals/queues.md says how to add
//! a setting or a verb. Only the paths that the guides show are stable.
#![no_std]
#![doc(test(attr(deny(warnings))))]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod backup;
pub mod fixtures;
mod legacy;
mod machine;
mod protocol;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod purge_tests;
#[doc(hidden)]
pub mod salvage;
#[doc(hidden)]
pub mod sequence_id;
mod snapshot;
mod state;
mod store;
#[cfg(test)]
pub(crate) mod tests;
mod verbs;
pub mod wire;

pub use engine::limits::DROPS_PER_ENTRY_MAX;
pub use machine::Queues;
#[doc(hidden)]
pub use machine::leases::QueueLeases;
pub use protocol::accounting::{
    Loss, LossCause, MessageDetails, QueueFlow, RemovalCause, TopicRouting,
};
#[doc(hidden)]
pub use protocol::calendar::{TimeZoneData, bundled_time_zone, bundled_time_zone_version};
pub use protocol::command::{Command, Query, Reply};
#[doc(hidden)]
pub use protocol::definitions::{
    AppliedDefinitions, DefinitionsRecord, Part, PartHistory, PartOwner, PartsRecord,
};
#[doc(hidden)]
pub use protocol::failure::truncate_reason;
pub use protocol::failure::{Backoff, Failure, FailureCause};
pub use protocol::group_header::GROUP_HEADER;
pub use protocol::inquiry::Inquiry;
pub use protocol::invalid::{BadValue, Invalid};
#[doc(hidden)]
pub use protocol::job::RESULT_HEADER;
pub use protocol::job::{
    Attempt, AttemptOutcome, Cancellation, CompletedJobs, JobInfo, JobNote, JobPage, JobRef,
    JobState,
};
pub use protocol::message::{Browsed, Delivered, LeaseRef, Message, Receipt, ReceiveMode, Sent};
pub use protocol::operation::{
    Action, CallId, CallOptions, Operation, Precondition, SendOptions, Settlement,
};
pub use protocol::outcome::Published;
pub use protocol::outcome::{
    Accepted, DeliveryInfo, Description, Lease, Outcome, OutcomeDetail, QueueInfo, Redrive,
    RedriveSkippedMessages, RedriveState, Refusal, Settled,
};
pub use protocol::rate::Rate;
pub use protocol::reorder::{
    ORDER_WINDOW_MILLIS_MAX, ORDERED_NAME_BYTES_MAX, order_by_sent_at, queue_and_reorder_window,
    reorder_buffer_list_cursor,
};
#[doc(hidden)]
pub use protocol::schedule::ScheduleAction;
pub use protocol::schedule::{
    SCHEDULE_HEADER, ScheduleInfo, ScheduleSettings, TICK_HEADER, TickError,
};
pub use protocol::send_key::{SQS_DEDUPLICATION_HEADER, TASK_HEADER};
#[doc(hidden)]
pub use protocol::settings::Setting;
pub use protocol::settings::{QueueSettings, Retention};
pub use protocol::tenant::{HeldBack, HeldBy, TENANT_HEADER, TenantInfo, TenantLimits, TenantPage};
pub use protocol::topic::{
    Condition, Filter, FilterScope, Origin, SUBJECT_HEADER, SeekTo, Subscription,
    SubscriptionSettings, SubscriptionsOf, Target, TopicDescription, TopicInfo, TopicSettings,
};
#[doc(hidden)]
pub use protocol::topic::{TopicAction, TopicInquiry, TopicOperation, is_copy};
#[doc(hidden)]
pub use protocol::transaction::{FilterChoice, Put, Transaction};
pub use protocol::views::{HeadersView, MessageView};
pub use verbs::read::Summary;

pub use protocol::dropped::{
    DropCause, DroppedFilter, DroppedInfo, DroppedProgress, DroppedStatus, DroppedTotals,
};
#[doc(hidden)]
pub use protocol::dropped::{DroppedPage, KeepDropped, TrimDropped};

pub use protocol::consent::Consent;
pub use protocol::settings::Overflow;
#[doc(hidden)]
pub use store::holds::UNTIL_EXPIRY_RESUMES;

/// Compiles the code examples in the guide to the engine as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/state-machine.md")]
#[doc(test(attr(allow(dead_code))))]
struct EmbeddingGuideDoctests;
