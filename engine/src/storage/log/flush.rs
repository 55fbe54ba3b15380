//! Builds one flush: its records, and the header that covers them.
//!
//! Owns offsets, digest and padding. Never decides what goes into a flush: `log` does. Next:
//! `format` for the bytes.

use super::entries::Slot;
use crate::record::Record;
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::filler;
use crate::storage::format::{self, FLUSH_HEADER_BYTES, FlushHeader, Owner, Place};
use alloc::vec::Vec;
use bytes::Bytes;

/// Padding is cut from this.
static ZEROS: [u8; format::FLUSH_ALIGNMENT] = [0; format::FLUSH_ALIGNMENT];

/// A flush whose records are being gathered.
pub(crate) struct Draft {
    place: Place,
    offset: u64,
    record_count: u32,
    archived_count: u32,
    digest: u64,
    /// A placeholder for the header, then the records.
    parts: Vec<Bytes>,
}

impl Draft {
    /// An empty flush at `place`, with capacity for `records` records.
    #[inline]
    pub(super) fn at(place: Place, records: usize) -> Self {
        // Two more parts: the header and the padding.
        let mut parts = Vec::with_capacity(records + 2);
        parts.push(Bytes::new());
        let offset = place.offset + FLUSH_HEADER_BYTES as u64;
        Self { place, offset, record_count: 0, archived_count: 0, digest: 0, parts }
    }

    /// Adds a record and returns its slot.
    #[inline]
    pub(super) fn push(&mut self, record: Record, is_archived: bool) -> Slot {
        let len = record.bytes().len();
        let slot = Slot::new(self.place.segment, self.offset, len);
        self.record_count += 1;
        self.archived_count += u32::from(is_archived);
        self.digest = format::chain_digest(self.digest, record.checksum());
        self.parts.push(record.into_bytes());
        self.offset += len as u64;
        slot
    }

    /// A header with only the size, counts and digest of the records filled in.
    #[inline]
    pub(super) fn header(&self) -> FlushHeader {
        let records_bytes = self.offset - self.place.offset - FLUSH_HEADER_BYTES as u64;
        FlushHeader {
            records_bytes: u32::try_from(records_bytes).expect("a segment is below 4 GiB"),
            record_count: self.record_count,
            archived_count: self.archived_count,
            record_digest: self.digest,
            ..FlushHeader::default()
        }
    }

    /// Adds the flush's write and sync to `ops`. The same write puts `filler_bytes` behind the flush.
    #[inline]
    pub(super) fn finish(
        mut self,
        owner: &Owner,
        header: &FlushHeader,
        filler_bytes: u64,
        ops: &mut Vec<DiskOp>,
    ) {
        let place = self.place;
        let header_bytes = Bytes::copy_from_slice(&header.encode(owner, place));
        // The placeholder owns no memory, and dropping it would cost a call.
        core::mem::forget(core::mem::replace(&mut self.parts[0], header_bytes));
        let padding = place.offset + header.flush_bytes() - self.offset;
        if padding > 0 {
            self.parts.push(Bytes::from_static(&ZEROS[..padding as usize]));
        }
        self.parts.extend(filler::parts(filler_bytes));
        let file = FileName::Segment(place.segment);
        ops.push(DiskOp::Write { file, offset: place.offset, parts: self.parts });
        ops.push(DiskOp::Sync { file });
    }
}
