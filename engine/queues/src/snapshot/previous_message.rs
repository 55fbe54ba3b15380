//! What a restore carries from one message of a snapshot to the next. Next: `read`.

use super::format::{COUNTER_MAX, STAMP_MAX};
use crate::protocol::message::Receipt;
use crate::protocol::topic::is_copy;
use crate::store::entries::ENTRY_BYTES_MAX;
use crate::store::message::{QueueId, Slot};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position, Term};
use engine::state_machine::{RestoreError, SnapshotReader};

/// The state carried from one message to the next: the base for deltas and omitted fields.
#[derive(Default, Debug)]
pub(super) struct PreviousMessage {
    pub(super) receipt: Receipt,
    pub(super) queue: QueueId,
    pub(super) len: u32,
    pub(super) hold: (Hlc, LeaseToken),
    pub(super) is_remembered: bool,
    /// Dead letters that are not linked into their queues yet, by queue and position in it.
    pub(super) letters: BTreeMap<(QueueId, Position), Slot>,
    /// For each queue, the first and last slot of a linked list (through `next`) of its messages, excluding dead
    /// letters.
    pub(super) chains: Vec<(Slot, Slot)>,
    /// The end offset of the previous queued message in its entry.
    pub(super) end: u32,
    /// For each log entry that holds relocated bodies, the index of its record in `Messages`.
    pub(super) moved_to: BTreeMap<LogIndex, u32>,
    pub(super) publications: EntryPublications,
}

/// The publications of the entry that is being read.
#[derive(Default, Debug)]
pub(super) struct EntryPublications {
    /// Their offsets, ascending, and their slots.
    pub(super) slots: Vec<(u32, Slot)>,
    pub(super) without_copies: usize,
    pub(super) copies_of_entry: u32,
}

impl PreviousMessage {
    /// Reads the next message's receipt.
    pub(super) fn read_receipt(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        is_new_entry: bool,
    ) -> Result<(), RestoreError> {
        let Receipt { position: Position { index, offset }, term, stamp } = &mut self.receipt;
        if is_new_entry {
            let step = reader.number(COUNTER_MAX - index.0, "an entry's index")?;
            reader.check(step > 0, "entries are not in log order")?;
            *index = LogIndex(index.0 + step);
            *term = Term(term.0 + reader.number(COUNTER_MAX - term.0, "an entry's term")?);
            *stamp = Hlc(stamp.0 + reader.number(STAMP_MAX - stamp.0, "an entry's timestamp")?);
            *offset = reader.number(u64::from(u32::MAX), "a message's offset")? as u32;
            self.end = 0;
            return Ok(());
        }
        reader.check(*index != LogIndex::ZERO, "the first message has no entry")?;
        let step = reader.number(u64::from(u32::MAX - *offset), "a message's offset")? as u32;
        reader.check(step > 0, "messages of an entry are not in their order")?;
        *offset += step;
        Ok(())
    }

    /// Validates the byte range of a queued message and records its end.
    pub(super) fn check_message_range(
        &mut self,
        reader: &SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        self.check_is_before_copies(reader)?;
        let offset = self.receipt.position.offset;
        reader.check(self.len > 0, "a message is empty")?;
        reader.check(offset >= self.end, "messages of an entry overlap")?;
        let end = offset.checked_add(self.len).filter(|end| *end < ENTRY_BYTES_MAX);
        self.end = end.ok_or_else(|| reader.damaged("a message ends beyond its entry"))?;
        Ok(())
    }

    /// To be called after the last message of each entry.
    pub(super) fn finish_entry(&mut self, reader: &SnapshotReader<'_>) -> Result<(), RestoreError> {
        self.publications.slots.clear();
        reader.check(self.publications.without_copies == 0, "a publication has no copy")
    }

    /// In an entry with publications, only copies may have the offsets of copies.
    pub(super) fn check_is_before_copies(
        &self,
        reader: &SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let is_before = self.publications.slots.is_empty() || !is_copy(self.receipt.position);
        reader.check(is_before, "a message has the position of a copy")
    }
}
