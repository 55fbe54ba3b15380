//! Tenants: whose message it is, their limits, and what holds messages back. Since level 11. Next: `verbs::tenants`.

use super::invalid::{Invalid, check_count};
use super::message::Message;
use super::rate::Rate;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::limits::TENANT_BYTES_MAX;

/// The header that names a message's tenant, in 1 to 128 bytes. Below level 11 it has no effect.
pub const TENANT_HEADER: &str = "posthaste:tenant";

impl Message {
    /// The value of [`TENANT_HEADER`].
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == TENANT_HEADER).map(|(_, value)| &**value)
    }
}

pub(crate) fn check_tenant(name: &str) -> Result<(), Invalid> {
    check_count(name.len() as u64, TENANT_BYTES_MAX)
}

/// One tenant's own limits. Where it has none, its queue's limit for tenants applies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TenantLimits {
    /// The most leases at once; 0 pauses the tenant.
    pub concurrency: Option<u32>,
    /// The most deliveries in a time.
    pub rate: Option<Rate>,
}

impl TenantLimits {
    /// Sets [`concurrency`](Self::concurrency).
    #[must_use]
    pub fn concurrency(self, leases: u32) -> Self {
        Self { concurrency: Some(leases), ..self }
    }

    /// Sets [`rate`](Self::rate).
    #[must_use]
    pub fn rate(self, rate: Rate) -> Self {
        Self { rate: Some(rate), ..self }
    }

    pub(crate) fn check(self) -> Result<(), Invalid> {
        self.rate.map_or(Ok(()), Rate::check)
    }
}

/// What keeps an available message from being delivered. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum HeldBy {
    /// A consumer has snoozed the whole queue, or the message that has expired.
    Snooze,
    /// The queue's limit on leases.
    Concurrency,
    /// The queue's rate.
    Rate,
    /// A consumer has snoozed the tenant.
    TenantSnooze,
    /// The tenant's limit on leases.
    TenantConcurrency,
    /// The tenant's rate.
    TenantRate,
    /// The tenant's own limit on leases is 0.
    TenantPause,
}

impl HeldBy {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.texts()[0]
    }

    /// What follows "held back by" in a sentence.
    #[doc(hidden)]
    #[must_use]
    pub fn description(self) -> &'static str {
        self.texts()[1]
    }

    pub(super) fn reason(self) -> &'static str {
        self.texts()[2]
    }

    fn texts(self) -> [&'static str; 3] {
        macro_rules! texts {
            ($name:literal, $text:literal) => {
                [$name, $text, concat!("it expired while held back by ", $text)]
            };
        }
        match self {
            Self::Snooze => texts!("snooze", "a snooze"),
            Self::Concurrency => texts!("concurrency", "the queue's concurrency limit"),
            Self::Rate => texts!("rate", "the queue's rate limit"),
            Self::TenantSnooze => texts!("tenant_snooze", "a snooze of the tenant"),
            Self::TenantConcurrency => {
                texts!("tenant_concurrency", "the tenant's concurrency limit")
            }
            Self::TenantRate => texts!("tenant_rate", "the tenant's rate limit"),
            Self::TenantPause => texts!("tenant_pause", "the tenant's pause"),
        }
    }
}

/// A limit or a snooze that holds messages back now. A rate counts while more than half of its burst is used up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct HeldBack {
    /// Which one it is.
    pub by: HeldBy,
    /// The available messages to which it applies.
    pub messages: u64,
    /// The earliest time at which a snooze or a rate lets the last of them through, in UTC.
    pub until: Option<Hlc>,
}

/// A tenant that has messages in a queue, or limits of its own.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TenantInfo {
    /// Its name.
    pub name: String,
    /// Its messages that are neither leased nor delayed.
    pub available: u64,
    /// Its messages under a lease.
    pub leased: u64,
    /// Its delayed and snoozed messages.
    pub delayed: u64,
    /// Its own limits.
    pub limits: TenantLimits,
    /// Its snooze, or else the limit that its available messages wait for.
    pub held_back: Option<HeldBack>,
}

/// Some of a queue's tenants, in the order of their names.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TenantPage {
    /// At most 1,024.
    pub tenants: Vec<TenantInfo>,
    /// Whether more follow.
    pub has_more: bool,
}
