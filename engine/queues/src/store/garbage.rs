//! Containers that are no longer needed, and are dropped incrementally: dropping millions of items at once stalls the
//! node.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::{RefUnwindSafe, UnwindSafe};

/// Freeing this many bytes of a large block is charged like dropping one item, because returning pages to the operating
/// system takes time.
const FREED_BYTES_PER_WORK_UNIT: usize = 1_024;

/// The marker traits that a value needs to be kept as garbage.
pub(crate) trait Discardable: Send + Sync + UnwindSafe + RefUnwindSafe + 'static {}

impl<T: Send + Sync + UnwindSafe + RefUnwindSafe + 'static> Discardable for T {}

/// A container whose items can be dropped a few at a time. It needs the same auto traits as `Queues`, which stores it.
pub(crate) trait IncrementalDrop:
    Send + Sync + UnwindSafe + RefUnwindSafe + 'static
{
    /// Drops up to `max` items, and returns how many.
    fn drop_some(&mut self, max: usize) -> usize;
}

impl<I: Iterator + Send + Sync + UnwindSafe + RefUnwindSafe + 'static> IncrementalDrop for I {
    fn drop_some(&mut self, max: usize) -> usize {
        self.by_ref().take(max).map(drop).count()
    }
}

#[derive(Default)]
pub(crate) struct Garbage(Vec<Box<dyn IncrementalDrop>>);

impl core::fmt::Debug for Garbage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Garbage").field(&self.0.len()).finish()
    }
}

impl Garbage {
    pub(crate) fn add(&mut self, container: impl IntoIterator<IntoIter: IncrementalDrop>) {
        let items = container.into_iter();
        if items.size_hint().1 != Some(0) {
            self.0.push(Box::new(items));
        }
    }

    /// Adds a container of large blocks, each of which is charged to the freeing budget by its size.
    pub(crate) fn add_blocks<T: 'static>(
        &mut self,
        blocks: impl IntoIterator<Item = T, IntoIter: Discardable>,
        bytes_of: fn(&T) -> usize,
    ) {
        let items =
            move |block: T| core::iter::repeat_n((), bytes_of(&block) / FREED_BYTES_PER_WORK_UNIT);
        self.add(blocks.into_iter().flat_map(items));
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops up to `max` items, and returns how many.
    pub(crate) fn drop_some(&mut self, max: usize) -> usize {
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
