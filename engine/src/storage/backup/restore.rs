//! Restore: makes a new one-node cluster from a backup.
//!
//! The new log begins after the backup's snapshot, and the backup's records go into the archive (the retained entries
//! before the log's start). The sessions in the snapshot stay open, and session ids are never reused. No client
//! continues one: it stays with the cluster id that it has seen first. Next: `format` for the file, `storage::offline::new_cluster` for the writing.

use super::format::{FormatError, Header, ReadError, Reader, Section};
use crate::ids::{LogPosition, NodeId, Term};
use crate::raft::{SnapshotMeta, SnapshotWrite};
use crate::record::checksum::RunningChecksum;
use crate::storage::disk::Disk;
use crate::storage::{HardState, Identity, LogWriter, StorageError};
use alloc::vec;
use bytes::Bytes;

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
/// the only member. Run `queues::backup::check` first: this function verifies only framing and checksums.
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
    tell: impl FnMut(u64),
) -> Result<(), RestoreFileError<E>> {
    restore_after_term(target, identity, Term::ZERO, read, tell)
}

/// As [`restore`]; the new cluster's terms are also above `term`.
#[doc(hidden)]
pub fn restore_after_term<E: core::error::Error + 'static>(
    target: &mut impl Disk,
    identity: &Identity,
    term: Term,
    read: impl FnMut(usize) -> Result<Bytes, E>,
    mut tell: impl FnMut(u64),
) -> Result<(), RestoreFileError<E>> {
    let (mut reader, header) = Reader::open(read)?;
    assert_ne!(identity.cluster, header.cluster, "the cluster id must be new");
    let SnapshotMeta { last, stamp, .. } = header.meta;
    let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
    let mut copy = LogWriter::begin(target, identity, hard_state)?;
    // The new log starts right after the snapshot, so only the term of the snapshot's last entry is needed.
    let term_runs = vec![(last.index, last.term)];
    let meta = SnapshotMeta { base: last, term_runs, ..header.meta.clone() };
    copy.write_snapshot_step(SnapshotWrite::Begin(meta.into()))?;
    let (mut bytes, mut checksum) = (0, RunningChecksum::default());
    let mut next_section = || {
        tell(reader.at());
        reader.next_section().map(|section| (section, reader.at()))
    };
    let (mut section, mut at) = next_section()?;
    while let Some(Section::State(piece)) = section {
        bytes += piece.len() as u64;
        checksum.update(&piece);
        copy.write_snapshot_step(SnapshotWrite::Append(piece))?;
        (section, at) = next_section()?;
    }
    if (bytes, checksum.value()) != (header.meta.bytes, header.meta.checksum) {
        let what = "the snapshot does not match the header";
        return Err(ReadError::from(FormatError::Damaged { at, what }).into());
    }
    copy.write_snapshot_step(SnapshotWrite::Finish { checksum: checksum.value() })?;
    copy.reset(last.index, last)?;
    while let Some(found) = section {
        if let Section::Records(records) = found {
            copy.archive(&records)?;
        }
        (section, _) = next_section()?;
    }
    copy.finish(None, LogPosition { term: last.term.max(term), ..last }, stamp)?;
    Ok(())
}
