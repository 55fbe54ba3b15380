//! Which state machine a cluster replicates, so that no other program opens its directories or sends it commands.

use super::StateMachine;
use alloc::string::String;
use bincode::{Decode, Encode};
use core::fmt;

/// The longest [name](StateMachine::NAME), in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The state machine that a cluster replicates.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum MachineName {
    /// Posthaste's queues.
    Queues,
    /// A custom state machine without a [name](StateMachine::NAME).
    Unnamed,
    /// A custom state machine with this name.
    Named(String),
}

impl MachineName {
    /// The name of the custom state machine `M`. Fails to compile if that is empty or too long.
    #[must_use]
    pub fn of<M: StateMachine>() -> Self {
        const {
            if let Some(name) = M::NAME {
                Self::assert_valid(name);
            }
        }
        M::NAME.map_or(Self::Unnamed, |name| Self::Named(name.into()))
    }

    #[doc(hidden)]
    pub const fn assert_valid(name: &str) {
        assert!(!name.is_empty() && name.len() <= NAME_BYTES_MAX, "NAME has 1 to 64 bytes");
    }

    /// Whether a program with this machine may use a directory or a node that has `found`. A newer build may have given
    /// an unnamed machine its name.
    #[must_use]
    pub fn accepts(&self, found: &Self) -> bool {
        self == found || matches!((self, found), (Self::Named(_), Self::Unnamed))
    }
}

impl fmt::Display for MachineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queues => f.write_str("Posthaste's queues"),
            Self::Unnamed => f.write_str("a custom state machine without a name"),
            Self::Named(name) => write!(f, "the state machine `{}`", name.escape_debug()),
        }
    }
}
