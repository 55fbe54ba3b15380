//! The memory of a session's cached replies beyond their fixed weight.

use crate::ids::Sequence;
use alloc::collections::VecDeque;

#[derive(Default, Debug)]
pub(super) struct LargeReplies {
    /// The sequence numbers and bytes of the replies that weigh anything.
    each: VecDeque<(u64, u64)>,
    weighed_below: u64,
    pub(super) bytes: u64,
}

impl LargeReplies {
    /// Catches up with `replies`, which end before `expected`. Each reply is weighed once.
    pub(super) fn update<R>(
        &mut self,
        replies: &VecDeque<R>,
        expected: Sequence,
        weigh: fn(&R) -> u64,
    ) {
        let first = expected.0 - replies.len() as u64;
        while let Some((_, bytes)) = self.each.front().filter(|it| it.0 < first) {
            self.bytes -= bytes;
            self.each.pop_front();
        }
        for sequence in self.weighed_below.max(first)..expected.0 {
            if let bytes @ 1.. = weigh(&replies[(sequence - first) as usize]) {
                self.bytes += bytes;
                self.each.push_back((sequence, bytes));
            }
        }
        self.weighed_below = expected.0;
    }
}
