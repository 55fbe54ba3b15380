//! Reads the members' newest agreement from a data directory.
//!
//! Never writes. Next: `crate::agreement` for the values, `listing` for the records.

use super::listing::{ListedRecord, Standing, list_records};
use super::read_only::ReadOnly;
use crate::agreement::Agreement;
use crate::engine::split_state;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::record::{EntryKind, Record};
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::store::Store;

/// The newest agreement in a stopped node's snapshot and log. An entry at the end of the log may not be committed.
///
/// # Errors
/// The node would not start with this directory, or the disk failed.
pub fn read_agreement(disk: &mut impl Disk) -> Result<Agreement, StorageError> {
    let mut disk = ReadOnly(disk);
    let identity = Store::read_identity(&mut disk)?;
    let (store, recovered) = disk.open(&identity)?;
    let snapshot = recovered.snapshot.as_ref();
    let of_state = snapshot.and_then(|snapshot| split_state(&snapshot.bytes).ok()?.agreement);
    let mut newest = of_state.unwrap_or_else(|| Agreement::of_release(&Limits::default()));
    let mut known = snapshot.map_or(LogIndex::ZERO, |snapshot| snapshot.meta.last.index);
    let mut places = alloc::vec::Vec::new();
    list_records(&mut disk, None, |record| {
        places.extend(place_of(&record));
        Ok::<(), StorageError>(())
    })?;
    for (index, segment, offset, len) in places {
        if index <= known || index > recovered.last_index {
            continue;
        }
        let file = FileName::Segment(segment);
        let mut bytes = disk.perform(&DiskOp::Read { file, offset, len })?;
        let record = Record::take(store.record_seed(), &mut bytes).ok();
        if let Some(agreement) =
            record.and_then(|it| Agreement::read(it.kind(), it.payload()).ok()?)
        {
            (newest, known) = (agreement, index);
        }
    }
    Ok(newest)
}

/// Index, segment, offset and length of the record, if it may hold an agreement.
fn place_of(record: &ListedRecord) -> Option<(LogIndex, u64, u64, usize)> {
    let (head, standing) = record.content.ok()?;
    let is_one = head.kind == EntryKind::Space && standing == Standing::Appended;
    is_one.then_some((head.index, record.segment, record.offset, head.len))
}
