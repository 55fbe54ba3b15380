//! The containers of message metadata. They know nothing of queues beyond a number, and apply no rule.

pub(crate) mod deadlines;
pub(crate) mod entries;
pub(crate) mod expiring;
mod extras;
pub(crate) mod garbage;
pub(crate) mod holds;
pub(crate) mod id_expiry;
pub(crate) mod key;
pub(crate) mod message;
pub(crate) mod messages;
pub(crate) mod slab;
pub(crate) mod table;
