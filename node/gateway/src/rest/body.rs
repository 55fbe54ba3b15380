//! What each route takes as its body, and how much of it.

use engine::limits::{MESSAGES_PER_RECEIVE_MAX, QUEUE_LABELS_BYTES_MAX};

/// The kind of a route's body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Body {
    None,
    Message,
    Batch,
    Handles,
    Settings,
}

impl Body {
    pub(super) fn bytes_max(self) -> usize {
        match self {
            // Enough to tell whoever sends options there where they belong.
            Self::None => 4 << 10,
            // Holds a message of 1 MiB however it is escaped.
            Self::Message | Self::Batch => 8 << 20,
            // A handle has at most 52 characters; the rest is for quotes and indentation.
            Self::Handles => 128 * MESSAGES_PER_RECEIVE_MAX,
            // An escape has six characters.
            Self::Settings => 8 * QUEUE_LABELS_BYTES_MAX,
        }
    }
}
