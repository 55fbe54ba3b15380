//! A count of messages with their size.

use bincode::{Decode, Encode};

/// A number of messages, and their encoded size.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(crate) struct Volume {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Volume {
    pub(crate) fn add(&mut self, len: u32) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + u64::from(len));
    }

    pub(crate) fn subtract(&mut self, len: u32) {
        (self.count, self.bytes) =
            (self.count.saturating_sub(1), self.bytes.saturating_sub(len.into()));
    }
}
