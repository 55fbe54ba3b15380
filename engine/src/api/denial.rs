//! How a denial travels in protocol 1: as the text of [`Rejection::Malformed`].

use super::Rejection;
use crate::access::Denied;
use alloc::format;
use alloc::string::String;

/// The prefix of a [`Denied`] that is carried as the text of another error.
const DENIAL_PREFIX: &str = "denied";

impl Denied {
    /// Encodes the denial as text, to be carried in another error.
    #[must_use]
    pub fn to_text(&self) -> String {
        let reason = &self.reason;
        match self.command {
            Some(command) => format!("{DENIAL_PREFIX} {command}: {reason}"),
            None => format!("{DENIAL_PREFIX}: {reason}"),
        }
    }

    /// Parses the output of [`to_text`](Self::to_text); `None` for any other text.
    #[must_use]
    pub fn of_text(text: &str) -> Option<Self> {
        let (command, reason) = text.strip_prefix(DENIAL_PREFIX)?.split_once(": ")?;
        let command = match command.strip_prefix(' ') {
            Some(command) => Some(command.parse().ok()?),
            None if command.is_empty() => None,
            None => return None,
        };
        Some(Self { command, reason: reason.into() })
    }
}

impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Self {
        Self::Malformed { reason: denied.to_text() }
    }
}

impl Rejection {
    /// The denial, if the caller lacks a right.
    #[must_use]
    pub fn as_denial(&self) -> Option<Denied> {
        let Self::Malformed { reason } = self else { return None };
        Denied::of_text(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_survives_as_the_text_of_another_error() {
        for command in [None, Some(0), Some(17)] {
            let denied = Denied { command, reason: "`shop` may not: never".into() };
            assert_eq!(Denied::of_text(&denied.to_text()), Some(denied));
        }
        for other in ["", "denied", "denied x: y", "deniedly: y", "block cut short"] {
            assert_eq!(Denied::of_text(other), None, "{other}");
        }
    }
}
