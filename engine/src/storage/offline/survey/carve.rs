//! Finds intact records in bytes whose flush headers cannot be trusted. Each record has its own checksum and index.

use crate::record::{ChecksumSeed, Record, RecordHead};
use crate::storage::format::FLUSH_ALIGNMENT;
use alloc::vec::Vec;

/// The intact records in `bytes`, with their offsets. `bytes` begin at a multiple of [`FLUSH_ALIGNMENT`].
pub(super) fn carve(seed: ChecksumSeed, bytes: &[u8]) -> Vec<(usize, RecordHead)> {
    let is_boundary = |at: usize| {
        let padding = bytes.get(at..at.next_multiple_of(FLUSH_ALIGNMENT));
        padding.is_some_and(|it| it.iter().all(|byte| *byte == 0))
            || Record::plausible_len(&bytes[at..]).is_some()
    };
    let (mut found, mut at) = (Vec::new(), 0);
    while at < bytes.len() {
        let Some(len) = Record::plausible_len(&bytes[at..]) else {
            at += 1;
            continue;
        };
        let head = Record::verify(seed, &bytes[at..]).ok();
        found.extend(head.map(|head| (at, head)));
        // A message may look like a record, so a corrupt record is searched only if its length is in doubt.
        at += if head.is_some() || is_boundary(at + len) { len } else { 1 };
    }
    found
}
