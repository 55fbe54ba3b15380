//! Scrubs the saved snapshots, piece by piece.
//!
//! Owns the read position and the running checksum. Next: `storage::snapshots` for the files.

use super::plan::{ScrubPlan, Scrubbed};
use crate::ids::LogIndex;
use crate::limits::bounds::SCRUB_PIECE_BYTES;
use crate::storage::disk::{Job, JobId};
use crate::storage::snapshots::Snapshots;
use alloc::boxed::Box;
use core::fmt;
use xxhash_rust::xxh3::Xxh3;

/// The progress of the snapshot scrub.
#[derive(Default)]
pub(super) struct SnapshotScrub {
    /// The snapshot that is being read, or was read last in this round; 0 if none was.
    snapshot: LogIndex,
    /// Bytes of it that have been read, and their checksum so far.
    read: u64,
    digest: Option<Box<Xxh3>>,
}

impl fmt::Debug for SnapshotScrub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotScrub").field(&self.snapshot).field(&self.read).finish()
    }
}

impl SnapshotScrub {
    /// Whether this round has read all snapshots.
    pub(super) fn is_done(&self, snapshots: &Snapshots) -> bool {
        self.digest.is_none() && snapshots.next_after(self.snapshot).is_none()
    }

    /// The next piece of a snapshot; none if all have been read.
    pub(super) fn plan(&mut self, snapshots: &Snapshots, id: JobId) -> Option<(Job, ScrubPlan)> {
        let done = if self.digest.is_some() { self.snapshot.previous() } else { self.snapshot };
        let (index, bytes) = snapshots.next_after(done)?;
        if self.digest.is_none() || index != self.snapshot {
            self.snapshot = index;
            self.read = 0;
            self.digest = Some(Box::new(Xxh3::new()));
        }
        let offset = self.read;
        let len = (bytes - offset).min(SCRUB_PIECE_BYTES.get() as u64);
        let head = if offset == 0 { snapshots.read_head(index) } else { None };
        let piece = snapshots.read(index, offset, SCRUB_PIECE_BYTES.get())?;
        let job = Job::read(id, head.into_iter().chain([piece]));
        Some((job, ScrubPlan::Snapshot { index, offset, len }))
    }

    /// Adds a piece of which `len` bytes were planned. After the last piece, compares the checksum.
    pub(super) fn take(&mut self, snapshots: &Snapshots, len: u64, piece: &[u8]) -> Scrubbed {
        let Some(saved) = snapshots.find(self.snapshot) else {
            // A newer snapshot has replaced this one meanwhile.
            self.digest = None;
            return Scrubbed::Whole;
        };
        let Some(digest) = &mut self.digest else { return Scrubbed::Whole };
        digest.update(piece);
        self.read += len;
        let is_short = (piece.len() as u64) < len;
        if self.read < saved.state_bytes && !is_short {
            return Scrubbed::Whole;
        }
        let is_whole = !is_short && saved.checksum == digest.digest();
        self.digest = None;
        if is_whole { Scrubbed::Whole } else { Scrubbed::Snapshot(saved.index) }
    }
}
