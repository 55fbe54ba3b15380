//! The order in which message ids expire from the dedup window.
//!
//! Owns a run-length encoded FIFO of slot numbers. Consecutive messages usually have consecutive numbers, so a thousand
//! of them take eight bytes. While a snapshot is being written, it keeps popped numbers for the snapshot that is
//! reading them.
//! Next: `dedup`, which fills it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;
use engine::limits::bounds::RUNS_PER_CHUNK_MAX;

#[derive(Clone, Copy, Default, Debug)]
struct SlotRun {
    first: u32,
    len: u32,
}

/// A position in the FIFO: the absolute index of a run, and an offset into that run.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Cursor {
    run: u64,
    offset: u32,
}

impl Cursor {
    /// Advances the cursor by `count` slot numbers within its current run.
    pub(crate) fn advance_cursor(&mut self, count: u32) {
        self.offset += count;
    }
}

/// A FIFO of message slots, in the order in which their ids leave the dedup window.
#[derive(Default, Debug)]
pub(crate) struct IdExpiryQueue {
    /// The completed runs of slot numbers, in fixed-size parts; all parts but the last are full.
    parts: VecDeque<Vec<SlotRun>>,
    /// The index of `parts[0]` among all parts ever allocated, including freed ones.
    part_first: u64,
    /// The number of completed runs (ranges of consecutive slot numbers), including those already freed.
    ended: u64,
    /// The newest range of consecutive slot numbers, which may still grow.
    last: SlotRun,
    front: Cursor,
    len: u64,
    is_frozen: bool,
}

impl IdExpiryQueue {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The cursor of the next [`pop`](Self::pop).
    pub(crate) fn front(&self) -> Cursor {
        self.front
    }

    #[inline]
    pub(crate) fn push(&mut self, number: u32) {
        self.len += 1;
        if self.last.first + self.last.len != number {
            self.end_run(number);
        }
        self.last.len += 1;
    }

    fn end_run(&mut self, next: u32) {
        let ended = core::mem::replace(&mut self.last, SlotRun { first: next, len: 0 });
        if ended.len == 0 {
            return;
        }
        if self.parts.back().is_none_or(|part| RUNS_PER_CHUNK_MAX.is_reached_by(part.len())) {
            self.parts.push_back(Vec::with_capacity(RUNS_PER_CHUNK_MAX.get()));
        }
        self.parts.back_mut().expect("a part with room exists").push(ended);
        self.ended += 1;
    }

    /// The oldest slot number.
    pub(crate) fn first(&self) -> Option<u32> {
        self.slot_at(&mut { self.front })
    }

    pub(crate) fn pop(&mut self) -> Option<u32> {
        let mut cursor = self.front;
        let number = self.next(&mut cursor)?;
        self.front = cursor;
        self.len -= 1;
        self.free_consumed_chunks();
        Some(number)
    }

    /// Keeps popped slot numbers readable for a snapshot until [`thaw`](Self::thaw).
    pub(crate) fn freeze(&mut self) {
        self.is_frozen = true;
    }

    pub(crate) fn thaw(&mut self) {
        self.is_frozen = false;
        self.free_consumed_chunks();
    }

    /// Returns the number at the cursor and advances the cursor.
    pub(crate) fn next(&self, cursor: &mut Cursor) -> Option<u32> {
        let number = self.slot_at(cursor)?;
        cursor.advance_cursor(1);
        Some(number)
    }

    /// The consecutive numbers that begin at the cursor. The caller [skips](Cursor::skip) those that it has used.
    pub(crate) fn consecutive_range_at(&self, cursor: &mut Cursor) -> Option<Range<u32>> {
        let number = self.slot_at(cursor)?;
        let SlotRun { first, len } = self.run_at(cursor.run);
        Some(number..first + len)
    }

    fn free_consumed_chunks(&mut self) {
        while !self.is_frozen && self.part_first < self.front.run / RUNS_PER_CHUNK_MAX.get() as u64
        {
            self.parts.pop_front();
            self.part_first += 1;
        }
    }

    fn run_at(&self, run: u64) -> SlotRun {
        if run == self.ended {
            return self.last;
        }
        let part = (run / RUNS_PER_CHUNK_MAX.get() as u64 - self.part_first) as usize;
        self.parts[part][run as usize % RUNS_PER_CHUNK_MAX.get()]
    }

    /// The number at the cursor. A cursor at the end of a finished run first moves to the next run.
    fn slot_at(&self, cursor: &mut Cursor) -> Option<u32> {
        loop {
            let run = self.run_at(cursor.run);
            if cursor.offset < run.len {
                return Some(run.first + cursor.offset);
            }
            if cursor.run == self.ended {
                return None;
            }
            *cursor = Cursor { run: cursor.run + 1, offset: 0 };
        }
    }
}
