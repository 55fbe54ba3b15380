//! Validation errors, which do not depend on the state, and the range checks for individual fields.

use alloc::format;
use alloc::string::{String, ToString};
use bincode::{Decode, Encode};
use core::ops::RangeInclusive;
use engine::ids::MessageId;
use engine::limits;

/// Why a command or a query is refused.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum Invalid {
    /// The bytes do not decode, or belong to a version that this build does not know.
    #[error("command cannot be decoded by this node; if the client is newer, upgrade the nodes")]
    Undecodable,
    /// A queue name that is empty or too long.
    #[error("queue name of {bytes} bytes; it must have 1 to 255 bytes of UTF-8")]
    QueueName {
        /// The length of the name.
        bytes: u64,
    },
    /// A sender's name that is too long.
    #[error("sender name of {bytes} bytes; it must have at most 255")]
    SenderName {
        /// The length of the name.
        bytes: u64,
    },
    /// A body that is too long.
    #[error(
        "body of message {id} has {bytes} bytes, the limit is {max}; split it or raise body_bytes_max"
    )]
    Body {
        /// The id of the offending message.
        id: MessageId,
        /// The length of the body.
        bytes: u64,
        /// The longest body allowed, in bytes.
        max: u64,
    },
    /// Too many headers, or one that is too long.
    #[error("message {id} has more than 32 headers, or a header larger than 1024 bytes")]
    Headers {
        /// The id of the offending message.
        id: MessageId,
    },
    /// A count outside its range.
    #[error("invalid number of items: {count}; it must be 1 to {max}")]
    Count {
        /// The requested count.
        count: u64,
        /// The greatest count allowed.
        max: u64,
    },
    /// A duration outside its range.
    #[error("{}", describe_out_of_range(*millis, *max))]
    Span {
        /// The requested duration.
        millis: u64,
        /// The longest duration allowed, in milliseconds.
        max: u64,
    },
    /// A retention limit of 0, which would keep nothing.
    #[error("a limit must be greater than 0; omit it for no limit, or purge the queue to empty it")]
    Retention,
    /// A queue that is its own dead-letter queue.
    #[error("a queue cannot be its own dead-letter queue; choose another queue")]
    OwnDeadLetters,
    /// A dead-letter queue is configured, but no delivery limit.
    #[error("a dead-letter queue requires a delivery limit; set max_deliveries too")]
    DeadLettersUnlimited,
}

/// A value of a transaction or of an operation on a topic is wrong, whatever the state.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
#[error("{place}: {problem}")]
#[non_exhaustive]
pub struct BadValue {
    /// Which value, such as "message 3, the subject".
    pub place: String,
    /// What is wrong with it, and what is allowed.
    pub problem: String,
}

impl BadValue {
    /// The error with these fields.
    #[must_use]
    pub fn new(place: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { place: place.into(), problem: problem.into() }
    }

    /// Puts `outer` in front of the place.
    #[must_use]
    pub fn within(self, outer: String) -> Self {
        let place = if self.place.is_empty() { outer } else { format!("{outer}, {}", self.place) };
        Self { place, ..self }
    }

    pub(crate) fn check_bytes(
        place: &str,
        bytes: usize,
        allowed: RangeInclusive<usize>,
    ) -> Result<(), Self> {
        if allowed.contains(&bytes) {
            return Ok(());
        }
        let (min, max) = allowed.into_inner();
        Err(Self::new(place, format!("invalid length of {bytes} bytes; it must be {min} to {max}")))
    }

    pub(crate) fn check_queue_name(place: &str, name: &str) -> Result<(), Self> {
        Self::check_bytes(place, name.len(), 1..=limits::NAME_BYTES_MAX)
    }
}

/// Without a place, which [`BadValue::within`] adds.
impl From<Invalid> for BadValue {
    fn from(invalid: Invalid) -> Self {
        Self::new("", invalid.to_string())
    }
}

pub(crate) fn check_queue_name(name: &[u8]) -> Result<(), Invalid> {
    match name.len() {
        1..=limits::NAME_BYTES_MAX => Ok(()),
        bytes => Err(Invalid::QueueName { bytes: bytes as u64 }),
    }
}

pub(crate) fn check_count(count: u64, max: usize) -> Result<(), Invalid> {
    let max = max as u64;
    if (1..=max).contains(&count) { Ok(()) } else { Err(Invalid::Count { count, max }) }
}

pub(crate) fn check_duration(millis: u64) -> Result<(), Invalid> {
    let max = limits::LEASE_MILLIS_MAX;
    if millis <= max { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}

fn describe_out_of_range(millis: u64, max: u64) -> String {
    let show = |millis: u64| {
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let unit = units.into_iter().find(|(size, _)| millis > 0 && millis.is_multiple_of(*size));
        let (size, name) = unit.unwrap_or((1, "ms"));
        format!("{}{name}", millis / size)
    };
    if millis > max {
        format!("a duration of {} is too long: the maximum is {}", show(millis), show(max))
    } else {
        format!(
            "a duration of {} is too short: give a longer one, up to {}",
            show(millis),
            show(max)
        )
    }
}

pub(crate) fn check_lease(millis: u64) -> Result<(), Invalid> {
    if millis == 0 {
        return Err(Invalid::Span { millis, max: limits::LEASE_MILLIS_MAX });
    }
    check_duration(millis)
}

pub(crate) fn check_at_most(count: usize, max: usize) -> Result<(), Invalid> {
    check_count(count.max(1) as u64, max)
}

pub(crate) fn check_millis(millis: u64, min: u64, max: u64) -> Result<(), Invalid> {
    if (min..=max).contains(&millis) { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}
