//! Posthaste for applications: queues, topics, transactions and workers. [`admin`] has the rest.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use posthaste::{Client, ReceiveMode};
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
//! The package also has the programs: `posthaste`, the command line, whose code is beside this file in `cli`, and
//! `posthasted`, the server, whose code is in the crate `node`. Without its default features only
//! the library is built. The feature `machine` adds the module `machine`, which replicates a state machine of your own,
//! and `simulator` tests it.
#![warn(unnameable_types)]

#[doc(inline)]
pub use client::admin;
pub use client::{
    Accepted, Attempt, AttemptOutcome, Backoff, BadValue, Bytes, CallEffect, CallError, Client,
    ClusterId, CompletedJobs, Condition, ConnectError, Delivery, Description, DropCause,
    DroppedFilter, DroppedInfo, DroppedList, DroppedMessage, DroppedProgress, DroppedStatus,
    DroppedTotals, ErrorKind, Failure, FailureCause, Filter, FilterScope, GROUP_HEADER, Handle,
    HandleError, HeldBack, HeldBy, Hlc, Invalid, Job, JobEnd, JobInfo, JobList, JobRecord, JobRef,
    JobState, Jobs, Lease, LeaseRef, LeaseToken, LimitReached, LogIndex, MachineAnswer,
    MachineClient, MachineError, MachineName, Message, MessageDetails, MessageId, Micros,
    NewMessage, NodeId, OperateError, Options, Order, Origin, Overflow, Pass, PassError, Pool,
    PoolUse, Position, Precondition, Published, Queue, QueueError, QueueFlow, QueueInfo,
    QueueSettings, Rate, Read, ReadFrom, Reader, Receipt, Receive, ReceiveMode, Received, Redrive,
    RedriveSkippedMessages, RedriveState, Refusal, Rejected, RemovalCause, Retention, Rights,
    SCHEDULE_HEADER, SUBJECT_HEADER, Schedule, ScheduleInfo, ScheduleSettings, SeekTo, SendOptions,
    Sent, Settle, Settled, Settlement, Stored, Subscribed, Subscription, SubscriptionSettings,
    SubscriptionsOf, TENANT_HEADER, TICK_HEADER, Target, TenantInfo, TenantLimits, TickError,
    Topic, TopicDescription, TopicInfo, TopicRouting, TopicSettings, Transaction, Unknown,
    VerifiedSenders, WireError, WorkError, WorkEvent, WorkOptions, Zeroizing,
};
#[cfg(feature = "machine")]
#[doc(inline)]
pub use embed as machine;

/// Compiles the examples of the page on the Rust client as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/rust.md")]
#[doc(test(attr(allow(dead_code))))]
struct Guide;

/// Likewise for the page on topics.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/topics.md")]
#[doc(test(attr(allow(dead_code))))]
struct TopicsGuide;

/// Likewise for the page on workers.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/workers.md")]
#[doc(test(attr(allow(dead_code))))]
struct WorkersGuide;

/// Likewise for the page on jobs.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/jobs.md")]
#[doc(test(attr(allow(dead_code))))]
struct JobsGuide;

/// Likewise for the page on tenants.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/tenants.md")]
#[doc(test(attr(allow(dead_code))))]
struct TenantsGuide;

/// Likewise for the page on schedules.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/schedules.md")]
#[doc(test(attr(allow(dead_code))))]
struct SchedulesGuide;
