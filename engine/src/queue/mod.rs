//! The queue state machine: messages by reference, leases with fencing tokens, dedup by message id.
//!
//! Owns metadata only: a message's bytes stay in the log entry that brought them, and a queue holds
//! positions. Time is log time. Never reads a clock, never holds a body.
//! Next: `command` for requests, `reply` for replies, `execute` for what each does, `machine` for the state,
//! `retention` for the limits of a queue.
//!
//! # Adding a command, or a setting of a queue
//!
//! Programs build and match [`Command`], [`Query`], [`Reply`], [`Invalid`], [`Retention`] and [`QueueInfo`], and their
//! encodings are in logs and old clients. So they get no new field or variant. Instead:
//!
//! - Add a level (see [`agreement`](crate::agreement)), and a `#[non_exhaustive]` type that encodes and decodes itself
//!   under a new tag. Only the private `CommandView` in `codec` gets a variant; [`Command::decode`] refuses the tag.
//! - Below that level, refuse it in `Queues::parse` with [`Invalid::Undecodable`], as older builds do.
//! - Answer with an existing reply. What no reply can hold is read by a call of `wire::operator`, which
//!   needs an entry in `Question::protocol`. Offer both in `client` and on the command line.
//! - Say in `rights` who may use it, and describe it for the audit in `node::service`.
//! - Put new state into a new version of `snapshot` and into the digest in `invariants`. Below the level both stay as
//!   they are. A restored machine has the first level until `agree` is called.
//! - If it changes what a receive gets, let watches agree (`watch`, `first_ready`, `take_woken`), and call `wake`
//!   wherever a message becomes deliverable.
//! - Teach it to the reference model (`sim::oracle::queues`), and let `sim::workload` draw it. Simulated clusters mix
//!   only the first and the newest level, so test the step from the previous level separately. Callers of
//!   [`Command::decode`] in `sim` and in tests take a refused tag for an error, and have to learn the new one.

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
