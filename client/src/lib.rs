//! Posthaste's client: sessions, fail-over and streaming over one cheap handle.
//!
//! [`Client`] is the entry point. One background task (`driver`) owns every connection, the session and the deadlines,
//! so that calls share system calls and wake-ups and need no locks. The task never reorders or renumbers commands: a
//! command keeps its session and sequence number through every retry, so it takes effect once (Ongaro's thesis, §6.3).
//!
//! Every call ends in one of three ways before its deadline: acknowledged (`Ok`), rejected
//! ([`CallError::Rejected`]: no effect, now or later) or unknown ([`CallError::Unknown`]).
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use client::{Client, ReceiveMode};
//!
//! let client = Client::connect(&["127.0.0.1:7400".into()], Default::default()).await?;
//! let orders = client.queue("orders");
//! orders.send("one pair of boots".into(), Default::default()).await?;
//! for order in orders.receive(10, ReceiveMode::Lease { millis: 30_000 }).await? {
//!     orders.settle(&[order.acknowledgement()]).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! For throughput use [`Queue::enqueue`]: it returns as soon as the message is queued, and thousands may be in
//! flight at once. [`Queue::work`] runs a handler for each message. [`Queue`] also has delays, groups, deduplication
//! keys and settings.
//! Next: `queue` and `api` for the calls, `session` for the window.
#![warn(unnameable_types)]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;
#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`: build inside the workspace, whose .cargo/config.toml sets it"
);

mod accounting;
pub mod admin;
pub mod ambiguity;
mod api;
mod attempts;
mod backup;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod beliefs;
mod connection;
mod driver;
mod entropy;
mod error;
mod error_kinds;
#[doc(hidden)]
pub mod filter;
mod freshness;
mod handover;
mod keepalive;
mod leadership;
mod leases;
mod machine;
mod members;
mod message;
mod operate;
mod options;
mod pass;
mod peers;
mod protocol;
mod queue;
mod reader;
#[doc(hidden)]
pub mod resolver;
mod sending_clock;
mod session;
#[doc(hidden)]
pub mod tls;
mod topic;
mod transaction;
mod typed;
mod unfinished;
mod users;
mod wait;
mod wake_filter;
mod withdrawal;
mod worker;

pub use api::Client;
pub use bytes::Bytes;
pub use engine::access::{Rights, VerifiedSenders};
pub use engine::hlc::Hlc;
pub use engine::ids::{ClusterId, LeaseToken, LogIndex, MessageId, NodeId, Position};
pub use engine::limits::usage::{LimitReached, Pool, PoolUse};
pub use engine::state_machine::MachineName;
pub use engine::time::Micros;
pub use engine::wire::WireError;
pub use error::{CallEffect, CallError, ConnectError, ErrorKind, Rejected, Unknown};
pub use freshness::{Read, ReadFrom};
pub use machine::{MachineAnswer, MachineClient, MachineError};
pub use message::{Delivery, Handle, HandleError, NewMessage, Order, Stored};
pub use operate::OperateError;
pub use options::Options;
pub use pass::{Pass, PassError};
#[doc(hidden)]
pub use queue::compact;
pub use queue::{DroppedList, DroppedMessage, JobList, JobRecord};
pub use queue::{Queue, QueueError, Receive, Received, Schedule, Settle};
pub use queues::{
    Accepted, Description, GROUP_HEADER, Invalid, Lease, LeaseRef, Message, Precondition,
    QueueInfo, QueueSettings, Receipt, ReceiveMode, Redrive, RedriveSkippedMessages, RedriveState,
    Refusal, Retention, SendOptions, Sent, Settled, Settlement,
};
pub use queues::{Attempt, AttemptOutcome, CompletedJobs, JobInfo, JobRef, JobState};
pub use queues::{Backoff, Failure, FailureCause};
pub use queues::{
    BadValue, Condition, Filter, FilterScope, Origin, Published, SUBJECT_HEADER, SeekTo,
    Subscription, SubscriptionSettings, SubscriptionsOf, Target, TopicDescription, TopicInfo,
    TopicSettings,
};
#[doc(hidden)]
pub use queues::{CallId, DroppedPage, TASK_HEADER, TenantPage};
pub use queues::{
    DropCause, DroppedFilter, DroppedInfo, DroppedProgress, DroppedStatus, DroppedTotals, Overflow,
};
pub use queues::{HeldBack, HeldBy, Rate, TENANT_HEADER, TenantInfo, TenantLimits};
pub use queues::{MessageDetails, QueueFlow, RemovalCause, TopicRouting};
pub use queues::{SCHEDULE_HEADER, ScheduleInfo, ScheduleSettings, TICK_HEADER, TickError};
pub use reader::Reader;
pub use topic::{Subscribed, Topic};
pub use transaction::Transaction;
#[doc(hidden)]
pub use typed::CancelOnDrop;
#[doc(hidden)]
pub use wake_filter::poll_when_woken;
#[doc(hidden)]
pub use withdrawal::Withdrawal;
pub use worker::{Job, JobEnd, Jobs, WorkError, WorkEvent, WorkOptions};
#[doc(hidden)]
pub use worker::{commit_outputs, is_valid_traceparent, tasks};
pub use zeroize::Zeroizing;
