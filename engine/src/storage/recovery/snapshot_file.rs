//! Reads and verifies one snapshot's file, a piece at a time.
//!
//! Never trusts the file: header, name, description and state are all checked. Next: `choose_snapshot`, the caller.

use crate::ids::LogIndex;
use crate::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use crate::raft::{Snapshot, SnapshotMeta};
use crate::record::checksum::RunningChecksum;
use crate::record::damage::SnapshotDamage;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{self, Owner, SNAPSHOT_HEADER_BYTES, SnapshotHeader};
use crate::storage::prefix::if_intact;
use crate::storage::snapshots::Saved;
use alloc::vec::Vec;
use bytes::Bytes;

/// How much of a verified snapshot stays in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Load {
    /// Description and state.
    Whole,
    /// The state is left out, and read through the store.
    Description,
}

/// Reads and verifies a snapshot. The inner error is damage, after which the caller can try another snapshot.
pub(crate) fn read_snapshot(
    disk: &mut impl Disk,
    owner: &Owner,
    index: LogIndex,
    len: u64,
    load: Load,
) -> Result<Result<(Snapshot, Saved), SnapshotDamage>, StorageError> {
    let file = FileName::Snapshot(index);
    let header_bytes = SNAPSHOT_HEADER_BYTES as u64;
    let header = read(disk, file, 0, header_bytes)?;
    let Some(header) = if_intact(SnapshotHeader::decode(&header), file, 0)? else {
        return Ok(Err(SnapshotDamage::Header));
    };
    owner.require_own(file, header.whose())?;
    if header.last_index != index {
        return Ok(Err(SnapshotDamage::Name { found: header.last_index }));
    }
    let state_offset = header.state_offset();
    let Some(found) = len.checked_sub(state_offset) else {
        return Ok(Err(SnapshotDamage::Description));
    };
    let description = read(disk, file, header_bytes, state_offset - header_bytes)?;
    let meta = match format::decode_description(&header, &description) {
        Ok(meta) if meta.last.index == index => meta,
        Ok(_) | Err(_) => return Ok(Err(SnapshotDamage::Description)),
    };
    if meta.bytes != found {
        return Ok(Err(SnapshotDamage::Length { expected: meta.bytes, found }));
    }
    let saved = Saved::of(&meta, state_offset);
    let state = read_state(disk, &meta, state_offset, load)?.ok_or(SnapshotDamage::State);
    Ok(state.map(|bytes| (Snapshot { meta, bytes }, saved)))
}

/// What `load` keeps of the state; `None` if it is damaged.
fn read_state(
    disk: &mut impl Disk,
    meta: &SnapshotMeta,
    state_offset: u64,
    load: Load,
) -> Result<Option<Bytes>, StorageError> {
    let file = FileName::Snapshot(meta.last.index);
    let (mut checksum, mut kept) = (RunningChecksum::default(), Vec::new());
    for offset in (0..meta.bytes).step_by(SNAPSHOT_CHUNK_BYTES_MAX) {
        let len = (meta.bytes - offset).min(SNAPSHOT_CHUNK_BYTES_MAX as u64);
        let piece = read(disk, file, state_offset + offset, len)?;
        if piece.len() as u64 != len {
            return Ok(None);
        }
        checksum.update(&piece);
        if load == Load::Whole {
            kept.extend_from_slice(&piece);
        }
    }
    Ok((checksum.value() == meta.checksum).then(|| kept.into()))
}

/// A medium error yields no bytes, and so counts as damage.
fn read(
    disk: &mut impl Disk,
    file: FileName,
    offset: u64,
    len: u64,
) -> Result<Bytes, StorageError> {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    match disk.perform(&DiskOp::Read { file, offset, len }) {
        Err(error) if error.is_damage() => Ok(Bytes::new()),
        read => Ok(read?),
    }
}
