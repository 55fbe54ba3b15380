//! The index and timestamp of the log entries that contain messages, shared among those messages.
//!
//! Compresses this metadata into *runs*: one record for consecutive single-message entries. Independent senders may
//! send one message per entry, and metadata for each such entry would cost as much as the message's own. But these
//! entries are alike: their messages have the same offset, and they are close in index and time. So a run stores its
//! first entry, and each message stores its deltas from that entry.
//!
//! ```text
//!  what a message keeps      31       24 23             8 7       0
//!  in the place of its      +-----------+----------------+---------+
//!  offset, if its entry     |   index   |  milliseconds  | counter |
//!  is one of a run          +-----------+----------------+---------+
//! ```
//!
//! Next: `messages`, which stores both the entry records and the per-message values.

use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::state_machine::CommandContext;

/// The bit in `live_bytes` that marks a run of single-message entries.
const ENTRY_RUN_FLAG: u32 = 1 << 31;

/// An exclusive upper bound on the size of an entry.
pub(crate) const ENTRY_BYTES_MAX: u32 = ENTRY_RUN_FLAG;

/// An entry that contains messages or relocated bodies, or a run of single-message entries.
#[derive(Clone, Default, Debug)]
pub(crate) struct LogEntryInfo {
    /// The entry's log index; for a run of entries, that of the first.
    pub(crate) index: LogIndex,
    /// The entry's timestamp; for a run of entries, that of the first, rounded down to the millisecond.
    stamp: Hlc,
    /// The reference count: the number of messages and relocated bodies that refer to this record.
    pub(crate) known: u32,
    /// The total size of the entry's live bodies, i.e. of messages still in a queue. It is 0 only if there are none, as
    /// no encoded message is empty. For a run of entries it instead holds the [`ENTRY_RUN_FLAG`] bit and the offset
    /// that the run's messages share.
    live_bytes: u32,
}

const _: () = assert!(size_of::<LogEntryInfo>() == 24);

impl LogEntryInfo {
    pub(crate) fn new(index: LogIndex, stamp: Hlc) -> Self {
        Self { index, stamp, known: 0, live_bytes: 0 }
    }

    /// Starts a record shared by consecutive single-message entries (a run). The first is `context`'s entry, whose
    /// message is at `offset`.
    pub(crate) fn start_run(context: CommandContext, offset: u32) -> Self {
        let stamp = Hlc::from_millis(context.log_time.millis());
        Self { index: context.index, stamp, known: 0, live_bytes: ENTRY_RUN_FLAG | offset }
    }

    pub(crate) fn is_entry_run(&self) -> bool {
        self.live_bytes & ENTRY_RUN_FLAG != 0
    }

    /// Packs the index and timestamp of `context`'s entry as deltas from the start of this run. `None` if they do not
    /// fit, or if `offset` differs from the run's message offset.
    #[inline]
    pub(crate) fn packed_delta(&self, context: CommandContext, offset: u32) -> Option<u32> {
        let ahead = u8::try_from(context.index.0.checked_sub(self.index.0)?).ok()?;
        let millis = context.log_time.millis().checked_sub(self.stamp.millis())?;
        let (millis, counter) = (u16::try_from(millis).ok()?, context.log_time.counter());
        let counter = u8::try_from(counter).ok()?;
        let step = u32::from(ahead) << 24 | u32::from(millis) << 8 | u32::from(counter);
        (offset < ENTRY_RUN_FLAG && self.live_bytes == ENTRY_RUN_FLAG | offset).then_some(step)
    }

    /// The position of a message, from its stored `offset`.
    #[inline]
    pub(crate) fn position(&self, offset: u32) -> Position {
        match self.is_entry_run() {
            true => Position {
                index: LogIndex(self.index.0 + u64::from(offset >> 24)),
                offset: self.live_bytes & !ENTRY_RUN_FLAG,
            },
            false => Position { index: self.index, offset },
        }
    }

    /// The stamp of a message, from its stored `offset`.
    #[inline]
    pub(crate) fn stamp(&self, offset: u32) -> Hlc {
        match self.is_entry_run() {
            true => {
                let (millis, counter) = (offset >> 8 & 0xffff, offset & 0xff);
                Hlc(self.stamp.after_millis(u64::from(millis)).0 + u64::from(counter))
            }
            false => self.stamp,
        }
    }

    /// The total size of the entry's messages that are still queued. Panics for a run of entries.
    pub(crate) fn live_bytes(&self) -> u32 {
        assert!(!self.is_entry_run());
        self.live_bytes
    }

    /// Adds a reference and a live body of `len` bytes. Returns false if the total would exceed the maximum entry size.
    #[inline]
    pub(crate) fn try_add_body(&mut self, len: u32) -> bool {
        let live_bytes = self.live_bytes().checked_add(len);
        let Some(live_bytes) = live_bytes.filter(|bytes| *bytes < ENTRY_BYTES_MAX) else {
            return false;
        };
        (self.known, self.live_bytes) = (self.known + 1, live_bytes);
        true
    }

    /// Subtracts a body of `len` bytes. Returns whether it was the last live body of its entry.
    #[inline]
    pub(crate) fn release_body(&mut self, len: u32) -> bool {
        if !self.is_entry_run() {
            self.live_bytes -= len;
        }
        self.is_entry_run() || self.live_bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::Term;

    fn context(index: u64, log_time: Hlc) -> CommandContext {
        CommandContext { term: Term(1), index: LogIndex(index), log_time, offset: 0 }
    }

    #[test]
    fn a_message_of_a_run_knows_where_it_is_and_when_it_came() {
        let first = Hlc(Hlc::from_millis(1_000).0 + 9);
        let run = LogEntryInfo::start_run(context(70, first), 34);
        let latest = Hlc(Hlc::from_millis(1_000 + 0xffff).0 + 0xff);
        for (index, stamp) in [(70, first), (71, first.next()), (72, latest), (70 + 0xff, latest)] {
            let step = run.packed_delta(context(index, stamp), 34).expect("it is near enough");
            assert_eq!(run.position(step), Position { index: LogIndex(index), offset: 34 });
            assert_eq!(run.stamp(step), stamp);
        }
    }

    #[test]
    fn an_entry_that_is_too_far_away_or_unlike_is_not_one_of_a_run() {
        let first = Hlc::from_millis(1_000);
        let run = LogEntryInfo::start_run(context(70, first), 34);
        assert_eq!(run.packed_delta(context(70 + 0x100, first), 34), None);
        assert_eq!(run.packed_delta(context(71, Hlc::from_millis(1_000 + 0x1_0000)), 34), None);
        assert_eq!(run.packed_delta(context(71, Hlc(first.0 + 0x100)), 34), None);
        assert_eq!(run.packed_delta(context(71, first), 35), None);
        assert_eq!(run.packed_delta(context(71, first), ENTRY_RUN_FLAG | 34), None);
        assert_eq!(run.packed_delta(context(69, first), 34), None);
        assert_eq!(
            LogEntryInfo::new(LogIndex(70), first).packed_delta(context(71, first), 0),
            None
        );
    }
}
