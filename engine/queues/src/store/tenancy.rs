//! What a message stores of its tenant. Part of the snapshot format, since level 11. Next: `state::tenants`.

use alloc::sync::Arc;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Tenancy {
    pub(crate) name: Arc<str>,
    /// Set on the tenant's *head*, which is its next message to deliver. So a tenant needs no record of its own.
    pub(crate) turn: Option<Turn>,
}

/// When a tenant with available messages is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum Turn {
    /// Before those of equal priority and leases that have a greater number.
    Ready(u64),
    /// Not before `until`, for its rate or a snooze. Once the queue's `rate_version` is another, it is reconsidered.
    Held { rate_version: u64, until: Hlc },
}
