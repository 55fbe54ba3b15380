//! Lists the records in a data directory, including damaged ones.
//!
//! Owns the iteration. Never writes, and never holds more than one read buffer in memory. Next: `inspect` for the
//! directory as a whole, `scan` for the checks.

use super::read_only::{ReadOnly, find_owner};
use crate::record::damage::Damage;
use crate::record::{Record, RecordHead};
use crate::storage::directory::Files;
use crate::storage::disk::{Disk, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{FLUSH_HEADER_BYTES, Owner, RESET_HEADER_BYTES, SEGMENT_FIRST};
use crate::storage::scan::{Expected, Found, Scan, ScannedFlush};
use crate::storage::store::Store;

/// The role of an intact record in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// An entry, as it was appended; a later one may have replaced it.
    Appended,
    /// A copy of an older entry.
    Archived,
    /// The record's flush is damaged, so its role is unknown and it is not used.
    Doubtful,
}

/// A record, or damage where a record was expected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedRecord {
    /// The segment's number.
    pub segment: u64,
    /// Bytes from the segment's start.
    pub offset: u64,
    /// Bytes, header included. For a damaged record, the length in its unverified header, if it has one.
    pub len: Option<usize>,
    /// The record's header and role, or the damage.
    pub content: Result<(RecordHead, Standing), Damage>,
}

impl ListedRecord {
    fn damaged(segment: u64, offset: u64, damage: Damage) -> Self {
        Self { segment, offset, len: None, content: Err(damage) }
    }
}

/// Calls `tell` for each record and each piece of damage, in file order, in all segments or in `only`. A torn tail is
/// skipped.
///
/// # Errors
/// The segment does not exist, the directory's owner is unknown, a file is foreign or of an unknown version, or the
/// disk failed. An error from `tell` ends the listing and is returned.
pub fn list_records<E: From<StorageError>>(
    disk: &mut impl Disk,
    only: Option<u64>,
    mut tell: impl FnMut(ListedRecord) -> Result<(), E>,
) -> Result<(), E> {
    let mut disk = ReadOnly(disk);
    let files = Files::list(&mut disk)?;
    let identity = Store::read_identity(&mut disk);
    let Some(owner) = find_owner(&mut disk, &identity, &files)? else {
        return Ok(identity.map(drop)?);
    };
    if let Some(file) = only.map(FileName::Segment).filter(|file| files.bytes(*file).is_none()) {
        return Err(StorageError::MissingSegment { file }.into());
    }
    let last = files.segments().next_back();
    for (segment, bytes) in files.segments().filter(|(it, _)| only.is_none_or(|only| only == *it)) {
        let is_last = Some((segment, bytes)) == last;
        if is_last && bytes <= RESET_HEADER_BYTES as u64 {
            // The segment was just created and has no flush.
            continue;
        }
        let sequence = (segment == SEGMENT_FIRST).then_some(1);
        let expected = Expected { segment, sequence, is_last, may_be_lost: false };
        list_segment(&mut disk, &owner, expected, bytes, &mut tell)?;
    }
    Ok(())
}

fn list_segment<E: From<StorageError>>(
    disk: &mut impl Disk,
    owner: &Owner,
    expected: Expected,
    bytes: u64,
    tell: &mut impl FnMut(ListedRecord) -> Result<(), E>,
) -> Result<(), E> {
    let segment = expected.segment;
    let mut scan = match Scan::begin(disk, owner, expected, bytes) {
        Err(StorageError::Damaged { offset, damage, .. }) => {
            return tell(ListedRecord::damaged(segment, offset, damage));
        }
        scan => scan?,
    };
    while let Some(found) = scan.next_found()? {
        match found {
            Found::Gap { offset, damage } => {
                tell(ListedRecord::damaged(segment, offset, damage))?;
            }
            Found::Flush(_) => {
                let (flush, bytes) = scan.last_flush()?;
                list_flush(owner, segment, flush, bytes, tell)?;
            }
        }
    }
    Ok(())
}

fn list_flush<E>(
    owner: &Owner,
    segment: u64,
    flush: &ScannedFlush,
    bytes: &[u8],
    tell: &mut impl FnMut(ListedRecord) -> Result<(), E>,
) -> Result<(), E> {
    // The loop below reports every damaged record; the scan names only the first.
    let of_flush = flush.damage.filter(|(_, damage)| !matches!(damage, Damage::Record { .. }));
    if let Some((offset, damage)) = of_flush {
        tell(ListedRecord::damaged(segment, offset, damage))?;
    }
    let sequence = flush.header.sequence;
    let mut certain = flush.records.iter().peekable();
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let offset = flush.offset + (FLUSH_HEADER_BYTES + at) as u64;
        let len = Record::peek_len(rest).ok().flatten();
        let content = match Record::verify(owner.record_seed(), rest) {
            Ok(head) => {
                let standing = match certain.next_if(|record| record.offset == offset) {
                    Some(record) if record.is_archived => Standing::Archived,
                    Some(_) => Standing::Appended,
                    None => Standing::Doubtful,
                };
                Ok((head, standing))
            }
            Err(error) => Err(Damage::Record { sequence, error }),
        };
        tell(ListedRecord { segment, offset, len, content })?;
        // Only the length can locate the next record.
        let Some(len) = len else { break };
        at += len;
    }
    Ok(())
}
