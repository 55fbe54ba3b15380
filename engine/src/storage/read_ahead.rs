//! Detects sequential reads, and chooses the range that the kernel should prefetch.
//!
//! A receiver that works off a backlog reads the log in order, one delivery at a time, and each would wait
//! for the disk. The kernel reads ahead only while a file stays open, and a node's reader thread closes its files. Owns
//! the prediction, but no data: that is in the page cache. Never prefetches more than a reader has read in sequence, so
//! scattered reads stay small. Next: `server::disk`, which asks the kernel.

use super::disk::FileName;
use alloc::collections::VecDeque;
use core::ops::Range;

/// How far to prefetch past the last read at most: two deliveries.
const AHEAD_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// What a reader has read in sequence before anything is prefetched for it.
const STREAK_BYTES_MIN: u64 = 32 * 1024;
/// Receivers of different queues read at different places.
const CURSORS_MAX: usize = 16;

/// The position of one sequential reader.
#[derive(Debug)]
struct Cursor {
    file: FileName,
    /// Where the last read ended.
    end: u64,
    /// The end of the range already prefetched.
    asked_to: u64,
    /// Bytes that it has read, less those that it has skipped.
    streak_bytes: u64,
}

/// Recent read positions, oldest first.
#[derive(Debug, Default)]
pub struct ReadAhead {
    cursors: VecDeque<Cursor>,
}

impl ReadAhead {
    /// Records a read, and returns the range to prefetch, if any. The first read at a position prefetches nothing: most
    /// such reads fetch a single message.
    pub fn after(&mut self, file: FileName, read: Range<u64>) -> Option<Range<u64>> {
        // Gaps allow for headers and other receivers' messages.
        let goes_on = |cursor: &Cursor| {
            let reach = cursor.end + cursor.streak_bytes;
            cursor.file == file && (cursor.end..=reach).contains(&read.start)
        };
        let known = self.cursors.iter().position(goes_on).and_then(|at| self.cursors.remove(at));
        let asked_to = known.as_ref().map_or(read.end, |cursor| cursor.asked_to.max(read.end));
        let before = known.as_ref().map_or(0, |it| it.streak_bytes - (read.start - it.end));
        let streak_bytes = (before + read.end - read.start).min(AHEAD_BYTES_MAX);
        let wanted_to = read.end + streak_bytes;
        // Refill only once half is used, to save a system call on most reads.
        let asks = before >= STREAK_BYTES_MIN && asked_to < wanted_to - streak_bytes / 2;
        if self.cursors.len() == CURSORS_MAX {
            self.cursors.pop_front();
        }
        let cursor = Cursor {
            file,
            end: read.end,
            asked_to: if asks { wanted_to } else { asked_to },
            streak_bytes,
        };
        self.cursors.push_back(cursor);
        asks.then_some(asked_to..wanted_to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn whoever_reads_on_finds_it_read_and_single_reads_ask_for_nothing() {
        let mut ahead = ReadAhead::default();
        let mut after = |file, at, to| ahead.after(FileName::Segment(file), at * MIB..to * MIB);
        assert_eq!(after(1, 0, 4), None, "it may be the only one");
        assert_eq!(after(1, 4, 8), Some(8 * MIB..16 * MIB));
        assert_eq!(after(2, 8, 9), None, "another file");
        assert_eq!(after(1, 30, 31), None, "another place");
        assert_eq!(after(1, 8, 10), None, "enough is under way");
        assert_eq!(after(1, 10, 13), Some(16 * MIB..21 * MIB));
        assert_eq!(after(1, 31, 32), Some(32 * MIB..34 * MIB), "as much as that one has read");
    }

    #[test]
    fn a_reader_that_skips_more_than_it_reads_gets_nothing() {
        let mut ahead = ReadAhead::default();
        for at in (0..64 * MIB).step_by(5_000) {
            assert_eq!(ahead.after(FileName::Segment(1), at..at + 2_048), None);
        }
    }

    #[test]
    fn what_was_read_long_ago_is_forgotten() {
        let mut ahead = ReadAhead::default();
        for file in 0..=CURSORS_MAX as u64 {
            assert_eq!(ahead.after(FileName::Segment(file), 0..MIB), None);
        }
        assert_eq!(ahead.after(FileName::Segment(0), MIB..2 * MIB), None);
        assert_eq!(ahead.cursors.len(), CURSORS_MAX);
    }
}
