//! The queue state machine: messages by reference, leases with fencing tokens, dedup by message id.
//!
//! Owns metadata only: a message's bytes stay in the log entry that brought them, and a queue holds
//! positions. Time is log time. Never reads a clock, never holds a body.
//! Next: `protocol` for requests and replies, `execute` and `perform` for what each does, `machine` for the state,
//! `catalog` for the life of a queue, `retention` for its limits, `admit` for a full cluster.
//!
//! # Adding a command, or a setting of a queue
//!
//! Programs build and match [`Command`], [`Query`], [`Reply`], [`Invalid`], [`Retention`] and [`QueueInfo`], and their
//! encodings are in logs and old clients. So they get no new field or variant. Instead:
//!
//! - Add a level (see [`agreement`](crate::agreement)), and a last variant of [`Action`] or [`Inquiry`], and if need be
//!   of [`Outcome`] or [`Refusal`]. A new field would change encodings that are in logs: a new setting gets its own action.
//!   What qualifies an operation is a new field of [`CallOptions`] with a new tag, and what adds to an outcome is a new
//!   [`Detail`], sent only to clients that ask for it.
//! - Below that level, answer it in `Queues::execute` with [`Invalid::Undecodable`], as older builds do.
//! - Offer it in `client::Queue` and on the command line.
//! - Say in `rights` who may use it, and describe it for the audit in `server::service`.
//! - Put new state into a new version of `snapshot` and into the digest in `invariants`. Below the level both stay as
//!   they are. A restored machine has the first level until `agree` is called.
//! - If it changes what a receive gets, let watches agree (`Line::ready_count`, `first_ready`), and call `wake`
//!   wherever a message becomes deliverable.
//! - Teach it to the reference model (`sim::oracle::queues`), and let `sim::workload` draw it. Simulated clusters mix
//!   only the first and the newest level, so test the step from the previous level separately.

mod accounts;
mod admit;
mod age;
mod as_of;
mod calls;
mod catalog;
mod cursor;
mod dead_letters;
mod deadlines;
mod dedup;
mod entries;
mod execute;
mod expiring;
mod extras;
mod garbage;
mod groups;
mod holds;
mod id_expiry;
mod invariants;
mod keys;
mod leaps;
mod leases;
mod life;
mod line;
mod machine;
mod messages;
mod order;
mod perform;
mod protocol;
mod purge;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod purge_tests;
mod query;
mod redrive;
mod restore;
mod restoring;
mod retention;
mod rights;
mod send_keys;
mod settle;
mod slab;
mod snapshot;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::limits::DROPS_PER_ENTRY_MAX;
pub use machine::Queues;
pub use order::{
    ORDER_WINDOW_MILLIS_MAX, ORDERED_NAME_BYTES_MAX, before_waiting_rooms, order_by_sent_at,
    ordered_queue,
};
pub use protocol::codec::{HeadersView, MessageView};
pub use protocol::command::{Command, Held, Message, Query, ReceiveMode, Retention};
pub use protocol::operation::{
    Action, CallId, CallOptions, GROUP_HEADER, Inquiry, Operation, Precondition, QueueSettings,
    SendOptions, Settlement,
};
pub use protocol::outcome::{
    Accepted, Description, Detail, Handout, Lease, Outcome, Redrive, RedriveState, Refusal,
    Settled, Skipped,
};
pub use protocol::reply::{Browsed, Delivered, Invalid, QueueInfo, Receipt, Reply, Sent};
pub use query::Summary;
