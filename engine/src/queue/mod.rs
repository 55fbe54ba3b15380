//! The queue state machine: messages by reference, leases with fencing tokens, dedup by message id.
//!
//! Owns metadata only: a message's bytes stay in the log entry that brought them, and a queue holds
//! positions. Time is log time. Never reads a clock, never holds a body.
//! Next: `command` for requests, `reply` for replies, `execute` for what each does, `machine` for the state,
//! `retention` for the limits of a queue.
//!
//! # Adding a command, or a setting of a queue
//!
//! Programs build and match [`Command`], [`Query`], [`Reply`], [`Retention`] and [`QueueInfo`], and their encodings are
//! in logs and old clients. So they get no new field or variant. Instead:
//!
//! - Add a level (see [`agreement`](crate::agreement)), and a `#[non_exhaustive]` type that encodes under a new tag.
//!   Only the private `CommandView` in `codec` gets a variant.
//! - Below that level, refuse it in `validate` and in `execute` with [`Invalid::Undecodable`], as older builds do.
//! - Say in `rights` who may use it.
//! - Put new state into a new version of `snapshot`, written only from that level on, and into the digest in
//!   `invariants`.
//! - Teach it to the reference model (`sim::oracle::queues`), and let `sim::workload` draw it.

mod codec;
mod command;
mod dead_letters;
mod deadlines;
mod dedup;
mod entries;
mod execute;
mod id_expiry;
mod invariants;
mod keys;
mod leases;
mod line;
mod machine;
mod messages;
mod order;
mod query;
mod reply;
mod retention;
mod rights;
mod slab;
mod snapshot;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use codec::{HeadersView, MessageView};
pub use command::{Command, Held, Message, Query, ReceiveMode, Retention};
pub use machine::Queues;
pub use order::{
    ORDER_WINDOW_MILLIS_MAX, ORDERED_NAME_BYTES_MAX, before_waiting_rooms, order_by_sent_at,
    ordered_queue,
};
pub use reply::{Browsed, Delivered, Invalid, QueueInfo, Receipt, Reply, Sent};
pub use retention::DROPS_PER_ENTRY_MAX;
