//! Filler: bytes written ahead of the log's end, so that the next small flushes need not grow the file.
//!
//! Syncing a file that has grown also writes its length and its map of blocks, which takes up to twice as long. Owns the
//! filler's bytes and its amount. Filler is no part of the log: it is cut off when its segment is closed, and by
//! recovery. Next: `log::writer`, which writes it, and `scan`, which recognises it.
//!
//! ```text
//!  0             32                                  63   64
//!  +-------------+-----------------------------------+----+---
//!  |    zero     | "Posthaste: nothing written yet." | ff | repeated, aligned like flushes
//!  +-------------+-----------------------------------+----+---
//! ```
//!
//! The text tells filler from flushes that damage has blanked. The zeros make a build that knows no filler take it for
//! what it is there: the unwritten part of a torn flush. A message may contain the same bytes, so they count as filler
//! only where no whole flush is.

use super::format::FLUSH_ALIGNMENT;
use crate::limits::bounds;
use bytes::Bytes;

/// The second half of each unit. Its last byte is rare at the end of a message: no UTF-8 has it.
const MARK: [u8; 32] = *b"Posthaste: nothing written yet.\xff";
/// Filler is written for this many more flushes of the same size.
const FLUSHES_AHEAD: u64 = 32;

static UNITS: [[[u8; 32]; 2]; 256] = [[[0; 32], MARK]; 256];

const _: () = assert!(2 * MARK.len() == FLUSH_ALIGNMENT);

/// Whether `bytes` are exactly one unit of filler.
pub(super) fn is_unit(bytes: &[u8]) -> bool {
    bytes == UNITS[0].as_flattened()
}

/// Whether filler may show through a bad flush: in a sector that was not written, or behind a write that stopped.
pub(super) fn is_left_in(flush: &[u8]) -> bool {
    flush.last() == MARK.last() || flush.chunks(MARK.len()).any(|chunk| chunk == MARK)
}

/// Bytes of filler for a flush that grows its file, if there is `room` for so many behind it.
pub(super) fn bytes_after(flush_bytes: u64, room: u64) -> u64 {
    if bounds::FILLED_FLUSH_BYTES_MAX.is_exceeded_by(flush_bytes) {
        return 0;
    }
    let bytes = bounds::FILLER_BYTES_MAX.cap(flush_bytes * FLUSHES_AHEAD).min(room);
    bytes - bytes % FLUSH_ALIGNMENT as u64
}

/// So many bytes of filler, as parts of a write.
pub(super) fn parts(bytes: u64) -> impl Iterator<Item = Bytes> {
    let (all, bytes) = (UNITS.as_flattened().as_flattened(), bytes as usize);
    let part = move |at| Bytes::from_static(&all[..all.len().min(bytes - at)]);
    (0..bytes).step_by(all.len()).map(part)
}
