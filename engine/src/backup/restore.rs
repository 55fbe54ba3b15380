//! Restore: makes a new one-node cluster from a backup.
//!
//! Owns the copying: the new log begins after the backup's snapshot, and the backup's records are archived. The
//! sessions in the snapshot stay open, and session ids are never reused. If an old client retries a command from before
//! the backup, it gets the original reply; a later command is refused or applied for the first time. Next: `format` for
//! the file, `storage::offline::new_cluster` for the writing.

use super::format::{FormatError, Header, ReadError, Reader, Section};
use crate::ids::NodeId;
use crate::raft::{Snapshot, SnapshotMeta};
use crate::storage::disk::Disk;
use crate::storage::{HardState, Identity, LogWriter, StorageError};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Why a backup cannot be restored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreFileError<E: core::error::Error + 'static> {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] ReadError<E>),
    /// The directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The id of the new cluster's only member: higher than every id that was used before the backup.
#[must_use]
pub fn restored_node(header: &Header) -> NodeId {
    header.meta.membership.1.node_last().max(header.node).next()
}

/// Writes a backup's contents to an empty directory under a new identity, and appends an entry that makes the new node
/// the only member. Run [`check`](crate::backup::check) first: this function verifies only framing and checksums.
/// `read` and the progress callback `tell` work as they do there.
///
/// # Errors
/// The backup cannot be read, [`StorageError::NotEmpty`], or a disk failed. No node starts from a partial restore.
///
/// # Panics
/// If the new identity has the old cluster's id.
pub fn restore<E: core::error::Error + 'static>(
    target: &mut impl Disk,
    identity: &Identity,
    read: impl FnMut(usize) -> Result<Bytes, E>,
    mut tell: impl FnMut(u64),
) -> Result<(), RestoreFileError<E>> {
    let (mut reader, header) = Reader::open(read)?;
    assert_ne!(identity.cluster, header.cluster, "the cluster id must be new");
    let SnapshotMeta { last, stamp, .. } = header.meta;
    let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
    let mut copy = LogWriter::begin(target, identity, hard_state)?;
    let (mut state, mut is_begun) = (Vec::new(), false);
    loop {
        tell(reader.at());
        match reader.next_section()? {
            Some(Section::State(piece)) => state.extend_from_slice(&piece),
            Some(Section::Records(records)) => {
                if !is_begun {
                    copy.write_snapshot(snapshot_of(&header, &mut state, reader.at())?, last)?;
                    is_begun = true;
                }
                copy.archive(&records)?;
            }
            None => break,
        }
    }
    if !is_begun {
        copy.write_snapshot(snapshot_of(&header, &mut state, reader.at())?, last)?;
    }
    copy.finish(None, last, stamp)?;
    Ok(())
}

/// The snapshot with which the new log begins; nothing of the old log comes after it.
fn snapshot_of<E: core::error::Error + 'static>(
    header: &Header,
    state: &mut Vec<u8>,
    at: u64,
) -> Result<Snapshot, ReadError<E>> {
    let bytes = Bytes::from(core::mem::take(state));
    let SnapshotMeta { last, .. } = header.meta;
    if bytes.len() as u64 != header.meta.bytes || xxh3_64(&bytes) != header.meta.checksum {
        let what = "the state before it is not what the header says";
        return Err(FormatError::Damaged { at, what }.into());
    }
    let term_runs = vec![(last.index, last.term)];
    let meta = SnapshotMeta { base: last, term_runs, ..header.meta.clone() };
    Ok(Snapshot { meta, bytes })
}
