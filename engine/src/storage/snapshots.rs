//! Snapshots on disk: how one is written beside the log, and which are kept.
//!
//! Owns the saved snapshots and the one being written. Never decides when a snapshot is made. A snapshot is written to
//! a temporary file in pieces, each synced, so that no commit waits for more than one piece. The file is renamed once
//! all persists queued before it are durable, so the log is never shorter than a snapshot made from it. Two generations
//! are kept, in case the newer one is damaged. Next: `recovery::choose_snapshot`.

use super::disk::{DiskOp, FileName};
use super::format::{self, Owner};
use crate::ids::{LogIndex, Term};
use crate::raft::{IoId, LogPosition, Snapshot, SnapshotMeta};
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// A snapshot that is durable under its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Saved {
    /// The last entry in it.
    pub(super) index: LogIndex,
    /// The term of that entry.
    pub(super) term: Term,
    /// Where its state begins, bytes from the file's start.
    pub(super) state_offset: u64,
    /// Bytes of the state.
    pub(super) state_bytes: u64,
    /// XXH3-64 of the state.
    pub(super) checksum: u64,
}

impl Saved {
    pub(super) fn of(meta: &SnapshotMeta, state_offset: u64) -> Self {
        let LogPosition { index, term } = meta.last;
        Self { index, term, state_offset, state_bytes: meta.bytes, checksum: meta.checksum }
    }
}

/// A snapshot that waits to be written.
#[derive(Debug)]
struct Waiting {
    snapshot: Snapshot,
    /// It becomes durable after this persist.
    after: IoId,
}

/// The snapshot that is being written.
#[derive(Debug)]
struct Writing {
    saved: Saved,
    after: IoId,
    /// What is not written yet: header and description, then the state.
    head: Bytes,
    state: Bytes,
    written: u64,
}

/// The snapshots of a log.
#[derive(Debug)]
pub(super) struct Snapshots {
    piece_bytes_max: usize,
    /// Oldest first; at most two.
    saved: Vec<Saved>,
    /// Damaged snapshots and leftovers of a crash. They are deleted when the next snapshot is saved.
    others: Vec<LogIndex>,
    waiting: VecDeque<Waiting>,
    writing: Option<Writing>,
}

impl Snapshots {
    pub(super) fn new(piece_bytes_max: usize, saved: Option<Saved>, others: Vec<LogIndex>) -> Self {
        Self {
            piece_bytes_max: piece_bytes_max.max(1),
            saved: saved.into_iter().collect(),
            others,
            waiting: VecDeque::new(),
            writing: None,
        }
    }

    /// Queues a snapshot, to become durable after the persist `after`. It replaces the last queued snapshot, unless
    /// `is_counted_on` returns true for that one.
    pub(super) fn save(
        &mut self,
        snapshot: Snapshot,
        after: IoId,
        is_counted_on: impl Fn(LogIndex) -> bool,
    ) {
        let meta = &snapshot.meta;
        assert_eq!(meta.bytes, snapshot.bytes.len() as u64, "a snapshot is handed over whole");
        assert!(Some(meta.last.index) >= self.newest(), "snapshots come in order");
        if self.waiting.back().is_some_and(|last| !is_counted_on(last.snapshot.meta.last.index)) {
            self.waiting.pop_back();
        }
        self.waiting.push_back(Waiting { snapshot, after });
    }

    /// The last index of the newest snapshot, durable or not.
    fn newest(&self) -> Option<LogIndex> {
        let waiting = self.waiting.back().map(|waiting| waiting.snapshot.meta.last.index);
        let writing = self.writing.as_ref().map(|writing| writing.saved.index);
        waiting.or(writing).or(self.saved.last().map(|saved| saved.index))
    }

    /// Whether the snapshot up to `index` is durable, being written or queued.
    pub(super) fn is_known(&self, index: LogIndex) -> bool {
        let is_waiting = |waiting: &Waiting| waiting.snapshot.meta.last.index == index;
        self.is_saved(index)
            || self.writing.as_ref().is_some_and(|writing| writing.saved.index == index)
            || self.waiting.iter().any(is_waiting)
    }

    /// Whether the snapshot up to `index` is durable.
    pub(super) fn is_saved(&self, index: LogIndex) -> bool {
        self.find(index).is_some()
    }

    /// The snapshot up to `index`, if it is durable.
    pub(super) fn find(&self, index: LogIndex) -> Option<&Saved> {
        self.saved.iter().find(|saved| saved.index == index)
    }

    /// The position of the last entry in a durable snapshot.
    pub(super) fn position(&self, index: LogIndex) -> Option<LogPosition> {
        let saved = self.find(index)?;
        Some(LogPosition { term: saved.term, index })
    }

    /// The last entry that all saved snapshots cover.
    pub(super) fn covered(&self) -> LogIndex {
        self.saved.first().map_or(LogIndex::ZERO, |saved| saved.index)
    }

    /// The last entry in the newest snapshot that is durable.
    pub(super) fn newest_saved(&self) -> LogIndex {
        self.saved.last().map_or(LogIndex::ZERO, |saved| saved.index)
    }

    /// Adds the next piece to a job. `durable` is the last persist that is durable when the piece is written. Returns
    /// the snapshot that the job makes durable, if any.
    #[inline]
    pub(super) fn next_piece(
        &mut self,
        owner: &Owner,
        durable: IoId,
        ops: &mut Vec<DiskOp>,
    ) -> Option<LogIndex> {
        if self.writing.is_none() && self.waiting.is_empty() {
            return None;
        }
        self.write_next_piece(owner, durable, ops)
    }

    #[inline(never)]
    fn write_next_piece(
        &mut self,
        owner: &Owner,
        durable: IoId,
        ops: &mut Vec<DiskOp>,
    ) -> Option<LogIndex> {
        if self.writing.is_none() {
            let waiting = self.waiting.pop_front()?;
            self.writing = Some(Writing::begin(owner, waiting));
        }
        let writing = self.writing.as_mut()?;
        writing.write_piece(self.piece_bytes_max, ops);
        if !writing.is_whole() || durable < writing.after {
            return None;
        }
        let index = writing.saved.index;
        let (from, to) = (FileName::SnapshotTemporary, FileName::Snapshot(index));
        ops.push(DiskOp::Rename { from, to });
        ops.push(DiskOp::SyncDirectory);
        self.delete_outdated(index, ops);
        Some(index)
    }

    /// Deletes all snapshots except `newest` and the last one saved before it. A file that reappears after a power
    /// failure does no harm, and is deleted with the next generation.
    fn delete_outdated(&mut self, newest: LogIndex, ops: &mut Vec<DiskOp>) {
        // A snapshot that is saved again replaces its own file.
        self.saved.retain(|saved| saved.index != newest);
        let kept = self.saved.len().saturating_sub(1);
        self.others.extend(self.saved.drain(..kept).map(|saved| saved.index));
        for index in self.others.drain(..).filter(|index| *index != newest) {
            ops.push(DiskOp::Delete { file: FileName::Snapshot(index) });
        }
    }

    /// Marks the snapshot that [`next_piece`](Self::next_piece) returned as durable, after its job is done.
    pub(super) fn saved(&mut self) {
        let writing = self.writing.take().expect("a snapshot was being written");
        self.saved.push(writing.saved);
    }

    /// The last index and state size of the oldest durable snapshot that ends after `index`.
    pub(super) fn next_after(&self, index: LogIndex) -> Option<(LogIndex, u64)> {
        let next = self.saved.iter().find(|saved| saved.index > index)?;
        Some((next.index, next.state_bytes))
    }

    /// A read of `len` bytes of a snapshot's state at `offset`, fewer at its end; none if it is gone.
    pub(super) fn read(&self, index: LogIndex, offset: u64, len: usize) -> Option<DiskOp> {
        let saved = self.find(index)?;
        let offset = offset.min(saved.state_bytes);
        let rest = usize::try_from(saved.state_bytes - offset).unwrap_or(usize::MAX);
        let file = FileName::Snapshot(index);
        Some(DiskOp::Read { file, offset: saved.state_offset + offset, len: len.min(rest) })
    }

    /// A read of a snapshot's header and description; `None` if the snapshot was deleted.
    pub(super) fn read_head(&self, index: LogIndex) -> Option<DiskOp> {
        let saved = self.find(index)?;
        let len = usize::try_from(saved.state_offset).expect("it was in memory");
        Some(DiskOp::Read { file: FileName::Snapshot(index), offset: 0, len })
    }

    /// Bytes of the saved snapshots and of the temporary file.
    pub(super) fn bytes(&self) -> u64 {
        let saved = self.saved.iter().map(|saved| saved.state_offset + saved.state_bytes);
        saved.sum::<u64>() + self.writing.as_ref().map_or(0, |writing| writing.written)
    }

    /// Whether any snapshot is durable, or will be before anything depends on it.
    pub(super) fn has_any(&self) -> bool {
        self.newest().is_some()
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.saved.len() <= 2, "two_generations_are_kept");
        assert!(self.saved.is_sorted_by(|a, b| a.index < b.index), "snapshots_in_order");
    }
}

impl Writing {
    fn begin(owner: &Owner, Waiting { snapshot, after }: Waiting) -> Self {
        let head = Bytes::from(format::encode_snapshot_head(owner, &snapshot.meta));
        let saved = Saved::of(&snapshot.meta, head.len() as u64);
        Self { saved, after, head, state: snapshot.bytes, written: 0 }
    }

    fn is_whole(&self) -> bool {
        self.head.is_empty() && self.state.is_empty()
    }

    fn write_piece(&mut self, bytes_max: usize, ops: &mut Vec<DiskOp>) {
        if self.is_whole() {
            return;
        }
        let file = FileName::SnapshotTemporary;
        let head = self.head.split_to(self.head.len().min(bytes_max));
        let state = self.state.split_to(self.state.len().min(bytes_max - head.len()));
        let offset = self.written;
        self.written += (head.len() + state.len()) as u64;
        ops.push(DiskOp::Write { file, offset, parts: vec![head, state] });
        ops.push(DiskOp::Sync { file });
    }
}
