//! Why a message became a dead letter, and how long a failed message waits for its next delivery.

use super::invalid::{Invalid, check_millis};
use super::tenant::HeldBy;
use alloc::string::String;
use alloc::sync::Arc;
use bincode::{Decode, Encode};
use core::fmt;
use engine::hlc::Hlc;
use engine::limits;

/// Why, when and where a dead letter failed.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Failure {
    /// The queue in which it failed.
    pub queue: String,
    /// When it left that queue, in log time.
    pub at: Hlc,
    /// How often it had been delivered by then.
    pub deliveries: u32,
    /// What ended its stay in that queue.
    pub cause: FailureCause,
}

impl Failure {
    /// The failure with these fields.
    #[doc(hidden)]
    #[must_use]
    pub fn new(queue: String, at: Hlc, deliveries: u32, cause: FailureCause) -> Self {
        Self { queue, at, deliveries, cause }
    }
}

/// What made a message a dead letter. Part of the snapshot format.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum FailureCause {
    /// The receiver of its last delivery gave it back.
    Nacked {
        /// What that receiver said, if anything: 1 to 512 bytes.
        reason: Option<Arc<str>>,
    },
    /// The lease of its last delivery ran out.
    LeaseExpired,
    /// Its time to live or the queue's age limit ended.
    Expired,
    /// The limit of deliveries was set or lowered while it was delayed.
    LimitLowered,
    /// A receiver rejected it, so it was not retried. Since level 9.
    Rejected {
        /// What that receiver said, if anything: 1 to 512 bytes.
        reason: Option<Arc<str>>,
    },
    /// Like `Expired`, while a limit or a snooze held it back. Since level 11.
    HeldBack(HeldBy),
}

impl FailureCause {
    /// The cause's name in JSON: `nacked`, `rejected`, `lease_expired`, `expired` or `limit_lowered`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Nacked { .. } => "nacked",
            Self::Rejected { .. } => "rejected",
            Self::LeaseExpired => "lease_expired",
            Self::Expired | Self::HeldBack(_) => "expired",
            Self::LimitLowered => "limit_lowered",
        }
    }

    /// The reason that a receiver gave with its nack or rejection, or a text that names what held it back.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Nacked { reason } | Self::Rejected { reason } => reason.as_deref(),
            Self::HeldBack(by) => Some(by.reason()),
            Self::LeaseExpired | Self::Expired | Self::LimitLowered => None,
        }
    }

    pub(crate) fn is_expiry(&self) -> bool {
        matches!(self, Self::Expired | Self::HeldBack(_))
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nacked { reason: Some(reason) } | Self::Rejected { reason: Some(reason) } => {
                reason
            }
            Self::Rejected { reason: None } => "it was rejected without a reason",
            Self::Nacked { reason: None } => "it was nacked without a reason",
            Self::LeaseExpired => "its lease expired",
            Self::Expired => "its time to live or its queue's maximum age ended",
            Self::HeldBack(by) => by.reason(),
            Self::LimitLowered => "the limit of deliveries was lowered while it was delayed",
        })
    }
}

/// The longest beginning of `reason` that has at most `bytes_max` bytes.
#[doc(hidden)]
#[must_use]
pub fn truncate_reason(reason: &str, bytes_max: usize) -> &str {
    (0..=bytes_max.min(reason.len())).rev().find_map(|end| reason.get(..end)).unwrap_or_default()
}

/// An exponential back-off: a delay that doubles with each failed delivery, up to a maximum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Backoff {
    /// The delay after the first delivery, from 1 ms to `max_millis`.
    pub first_millis: u64,
    /// The longest delay, at most 12 h.
    pub max_millis: u64,
}

impl Backoff {
    /// A back-off from `first_millis` to `max_millis`; equal values give a constant delay.
    #[must_use]
    pub fn new(first_millis: u64, max_millis: u64) -> Self {
        Self { first_millis, max_millis }
    }

    /// The delay after `deliveries` failed deliveries.
    #[must_use]
    pub fn millis_after(self, deliveries: u32) -> u64 {
        let factor = 2_u64.saturating_pow(deliveries.saturating_sub(1));
        self.first_millis.saturating_mul(factor).min(self.max_millis)
    }

    pub(super) fn check(self) -> Result<(), Invalid> {
        check_millis(self.max_millis, 1, limits::LEASE_MILLIS_MAX)?;
        check_millis(self.first_millis, 1, self.max_millis)
    }
}
