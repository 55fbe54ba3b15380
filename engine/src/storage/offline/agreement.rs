//! Reads the members' newest agreement from a data directory.
//!
//! Never writes. Next: `crate::agreement` for the values.

use super::read_only::ReadOnly;
use crate::agreement::Agreement;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::raft::SnapshotMeta;
use crate::record::Record;
use crate::state_machine::snapshot_state::{LENGTH_BYTES, read_agreed};
use crate::storage::disk::{Disk, JobId};
use crate::storage::error::StorageError;
use crate::storage::recovery::Load;
use crate::storage::store::Store;

/// Bytes that are read at a time.
const PIECE_BYTES: usize = 4 * 1024 * 1024;

/// The newest agreement in a stopped node's snapshot and log. An entry at the end of the log may not be committed.
///
/// # Errors
/// The node would not start with this directory, or the disk failed.
pub fn read_agreement(disk: &mut impl Disk) -> Result<Agreement, StorageError> {
    let mut disk = ReadOnly(disk);
    let identity = Store::read_identity(&mut disk)?;
    let (store, recovered) = disk.open(&identity, Load::Description)?;
    let snapshot = recovered.snapshot.as_ref();
    let of_state =
        snapshot.map(|it| agreement_in(&mut disk, &store, &it.meta)).transpose()?.flatten();
    let mut newest = of_state.unwrap_or_else(|| Agreement::of_release(&Limits::default()));
    let mut next = snapshot.map_or(LogIndex(1), |snapshot| snapshot.meta.last.index.next());
    // The files also hold records that were replaced later; the store reads only those of the log.
    let end = recovered.last_index.next();
    while let Some((job, plan)) = store.plan_read(next, end, PIECE_BYTES, JobId(1)) {
        let records = plan.decode(store.record_seed(), &job.perform(&mut disk).result?)?;
        let read = |record: &Record| Agreement::read(record.kind(), record.payload()).ok()?;
        newest = records.iter().rev().find_map(read).unwrap_or(newest);
        next = plan.end();
    }
    Ok(newest)
}

/// The agreement in a snapshot, read without the state machine before it and without most of the sessions after it.
fn agreement_in(
    disk: &mut impl Disk,
    store: &Store,
    meta: &SnapshotMeta,
) -> Result<Option<Agreement>, StorageError> {
    let mut read = |offset, len| store.read_snapshot(disk, meta.last.index, offset, len);
    let end = meta.bytes.saturating_sub(LENGTH_BYTES as u64);
    let len = read(end, LENGTH_BYTES)?.first_chunk().copied().map(u64::from_le_bytes);
    let Some(start) = len.and_then(|len| end.checked_sub(len)) else { return Ok(None) };
    let section = read(start, crate::limits::FRAME_BYTES_MAX)?;
    Ok(read_agreed(&mut &section[..]).ok().and_then(|agreed| agreed.agreement))
}
