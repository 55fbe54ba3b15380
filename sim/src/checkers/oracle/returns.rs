//! Finds the operations that returned before another was invoked, for rules about real time.
//!
//! Walks a history in order, and so holds only the operations in flight.

use crate::history::Operation;
use core::cmp::Reverse;
use std::collections::BinaryHeap;

/// A value for each operation in flight, ordered by return time.
#[derive(Debug)]
pub(super) struct InFlightOperations<T>(BinaryHeap<Reverse<(u64, T)>>);

impl<T: Ord> Default for InFlightOperations<T> {
    fn default() -> Self {
        Self(BinaryHeap::new())
    }
}

impl<T: Ord> InFlightOperations<T> {
    /// Stores a value for an operation, unless it never returns.
    pub(super) fn expect(&mut self, operation: &Operation, known: T) {
        if operation.returned_us != u64::MAX {
            self.0.push(Reverse((operation.returned_us, known)));
        }
    }

    /// Removes and yields the values of the operations that returned strictly before `operation` was invoked.
    pub(super) fn drain_returned_before(
        &mut self,
        operation: &Operation,
    ) -> impl Iterator<Item = T> {
        core::iter::from_fn(|| {
            let is_before = self.0.peek()?.0.0 < operation.invoked_us;
            if is_before { self.0.pop().map(|Reverse((_, known))| known) } else { None }
        })
    }
}
