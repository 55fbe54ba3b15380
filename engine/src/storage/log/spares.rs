//! Spare segments: the files of deleted segments, kept so that new segments overwrite them.
//!
//! A sync of bytes that a file already has writes nothing but those bytes, and a deletion stalls a disk that discards.
//! Owns the spares, and the order in which one becomes a segment. A spare is never read, and may be missing: it is then
//! created anew. Recovery deletes all. Next: `writer`, which marks the flushes that lie over old bytes, and `scan`,
//! which distrusts them.

use crate::limits::bounds;
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::format::SegmentHeader;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The names and lengths of the spare files, oldest first.
#[derive(Debug, Default)]
pub(super) struct Spares(VecDeque<(FileName, u64)>);

impl Spares {
    /// Makes a spare of a segment in place of deleting it; `None` if there are enough.
    pub(super) fn keep(&mut self, segment: u64, bytes: u64) -> Option<DiskOp> {
        if bounds::SPARE_SEGMENTS_MAX.is_reached_by(self.0.len()) {
            return None;
        }
        let to = FileName::spare(segment);
        self.0.push_back((to, bytes));
        Some(DiskOp::Rename { from: FileName::Segment(segment), to })
    }

    /// Creates a segment, from a spare if there is one. Returns how many of its bytes are old.
    ///
    /// The header is durable before the file gets its name: a long segment without one would look destroyed.
    pub(super) fn create(&mut self, header: &SegmentHeader, ops: &mut Vec<DiskOp>) -> u64 {
        let (to, spare) = (FileName::Segment(header.segment), self.0.pop_front());
        let (from, old_bytes) = spare.unwrap_or((to, 0));
        ops.extend(DiskOp::write_synced(from, 0, header.encode()));
        ops.extend(spare.map(|_| DiskOp::Rename { from, to }));
        ops.push(DiskOp::SyncDirectory);
        old_bytes
    }

    pub(super) fn delete_all(&mut self, ops: &mut Vec<DiskOp>) {
        if !self.0.is_empty() {
            ops.extend(self.0.drain(..).map(|(file, _)| DiskOp::Delete { file }));
            ops.push(DiskOp::SyncDirectory);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|(_, bytes)| bytes).sum()
    }
}
