//! Raft's outputs, of which the messages stay where Raft put them until they are polled.
//!
//! That saves a move of each into a queue. Next: `bare`, which handles the rest.

use crate::ids::{LogIndex, NodeId};
use crate::raft::{Message, Output};
use alloc::vec::Vec;

/// Stands in for a message that has been polled.
const POLLED: Output = Output::Truncated { from: LogIndex::ZERO };

#[derive(Default, Debug)]
pub(super) struct Outbox {
    /// Raft appends to this.
    pub(super) outputs: Vec<Output>,
    polled_count: usize,
    /// The outputs from `polled_count` up to here are messages.
    sorted_count: usize,
}

impl Outbox {
    /// Whether there is a new output that is not a message.
    #[inline]
    pub(super) fn has_other(&mut self) -> bool {
        while let Some(Output::Send { .. }) = self.outputs.get(self.sorted_count) {
            self.sorted_count += 1;
        }
        self.sorted_count < self.outputs.len()
    }

    /// Removes the oldest output that is not a message.
    pub(super) fn take_other(&mut self) -> Option<Output> {
        self.has_other().then(|| self.outputs.remove(self.sorted_count))
    }

    #[inline]
    pub(super) fn has_message(&self) -> bool {
        self.polled_count < self.sorted_count
    }

    /// Removes the oldest message, and returns it with its receiver.
    #[inline]
    pub(super) fn take_message(&mut self) -> (NodeId, Message) {
        let output = core::mem::replace(&mut self.outputs[self.polled_count], POLLED);
        self.polled_count += 1;
        if self.polled_count == self.outputs.len() {
            self.outputs.clear();
            (self.polled_count, self.sorted_count) = (0, 0);
        }
        let Output::Send { to, message } = output else { unreachable!("it was sorted") };
        (to, message)
    }
}
