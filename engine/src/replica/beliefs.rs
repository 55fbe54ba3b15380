//! What a replica believes about its disk, for the simulator to compare with the truth. No installed program has it.

use super::Replica;
use crate::ids::LogIndex;
use crate::state_machine::StateMachine;
use crate::storage::disk::FileName;
use crate::time::Micros;
use alloc::vec::Vec;
use core::ops::Range;

#[doc(hidden)]
impl<S: StateMachine> Replica<S> {
    /// Its segments, indices and snapshots with their sizes, unless it is writing.
    #[must_use]
    pub fn believed_files(&self) -> Option<Vec<(FileName, u64)>> {
        self.store.believed_files()
    }

    /// The entries that it would read from the disk, in the archive and in the log.
    pub fn believed_entries(&self) -> impl Iterator<Item = LogIndex> {
        self.store.believed_entries()
    }

    /// Where it would read an entry.
    #[must_use]
    pub fn believed_place(&self, index: LogIndex) -> Option<(FileName, Range<u64>)> {
        self.store.believed_place(index)
    }

    /// How long its oldest response has waited for the disk.
    #[must_use]
    pub fn longest_body_wait(&self, now: Micros) -> Micros {
        self.engine.longest_body_wait(now)
    }
}
