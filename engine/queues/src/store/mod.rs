//! The containers of message metadata. They refer to queues only by id, and contain no queueing logic.

pub(crate) mod deadlines;
pub(crate) mod entries;
pub(crate) mod expiring;
pub(crate) mod extension;
mod extras;
pub(crate) mod garbage;
pub(crate) mod holds;
pub(crate) mod id_expiry;
pub(crate) mod id_range;
pub(crate) mod job;
pub(crate) mod key;
pub(crate) mod message;
pub(crate) mod messages;
pub(crate) mod slab;
pub(crate) mod table;
pub(crate) mod tenancy;
