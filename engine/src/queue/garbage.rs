//! Containers that are no longer needed, and are dropped a slice at a time: dropping millions of items stalls the node.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::{RefUnwindSafe, UnwindSafe};

/// What is left of a container. The marker traits are those that `Queues` has.
pub(super) trait Rest: Send + Sync + UnwindSafe + RefUnwindSafe + 'static {
    /// Drops up to `max` items, and returns how many.
    fn drop_some(&mut self, max: usize) -> usize;
}

impl<I: Iterator + Send + Sync + UnwindSafe + RefUnwindSafe + 'static> Rest for I {
    fn drop_some(&mut self, max: usize) -> usize {
        self.by_ref().take(max).map(drop).count()
    }
}

#[derive(Default)]
pub(super) struct Garbage(Vec<Box<dyn Rest>>);

impl core::fmt::Debug for Garbage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Garbage").field(&self.0.len()).finish()
    }
}

impl Garbage {
    pub(super) fn add(&mut self, container: impl IntoIterator<IntoIter: Rest>) {
        let items = container.into_iter();
        if items.size_hint().1 != Some(0) {
            self.0.push(Box::new(items));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops up to `max` items, and returns how many.
    pub(super) fn drop_some(&mut self, max: usize) -> usize {
        let mut left = max;
        while left > 0
            && let Some(rest) = self.0.last_mut()
        {
            left -= rest.drop_some(left);
            if left > 0 {
                self.0.pop();
            }
        }
        max - left
    }
}
