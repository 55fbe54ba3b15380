//! Snapshots on disk: how one is written beside the log, and which are kept.
//!
//! Owns the saved snapshots and the one being written. Never decides when a snapshot is made. A snapshot is written to
//! a temporary file in pieces, each synced, so that no commit waits for more than one piece. The file is renamed once
//! all persists queued before it are durable, so the log is never shorter than a snapshot made from it. Two generations
//! are kept, in case the newer one is damaged, and an older one while a follower is getting it.
//!
//! The state is written as it comes, so a large one is never whole in memory. Next: `recovery::choose_snapshot`.

use super::disk::{DiskOp, FileName};
use super::format::{self, Owner};
use crate::ids::{LogIndex, Term};
use crate::raft::{IoId, LogPosition, SnapshotMeta, SnapshotWrite};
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

/// A snapshot that is not durable yet.
#[derive(Debug)]
struct Unsaved {
    /// Its size is that of the state so far.
    meta: SnapshotMeta,
    /// What is not written yet.
    pieces: VecDeque<Bytes>,
    /// Once the state is complete: it becomes durable after this persist.
    after: Option<IoId>,
    /// Bytes of header and description; 0 until the file is begun.
    head_bytes: u64,
    /// Whether the file begins with room for its head, because size and checksum were not known.
    lacks_head: bool,
    written: u64,
}

/// The snapshots of a log.
#[derive(Debug)]
pub(super) struct Snapshots {
    piece_bytes_max: usize,
    /// Oldest first; at most two.
    saved: Vec<Saved>,
    /// The snapshots that followers are getting, and the outdated ones that stay for that reason.
    pinned: Vec<LogIndex>,
    retained: Vec<Saved>,
    /// Damaged snapshots and leftovers of a crash. They are deleted when the next snapshot is saved.
    others: Vec<LogIndex>,
    /// The first has the temporary file; only the last may be incomplete.
    unsaved: VecDeque<Unsaved>,
    /// Whether the temporary file holds an abandoned snapshot.
    has_leftover: bool,
}

impl Snapshots {
    pub(super) fn new(piece_bytes_max: usize, saved: Option<Saved>, others: Vec<LogIndex>) -> Self {
        Self {
            piece_bytes_max: piece_bytes_max.max(1),
            saved: saved.into_iter().collect(),
            pinned: Vec::new(),
            retained: Vec::new(),
            others,
            unsaved: VecDeque::new(),
            has_leftover: false,
        }
    }

    /// Queues a step. A finished snapshot becomes durable after the persist `after`. It replaces the snapshot that
    /// waits before it, unless `is_counted_on` returns true for that one.
    pub(super) fn write(
        &mut self,
        write: SnapshotWrite,
        after: IoId,
        is_counted_on: impl Fn(LogIndex) -> bool,
    ) {
        let is_open = self.unsaved.back().is_some_and(|last| last.after.is_none());
        match (write, if is_open { self.unsaved.pop_back() } else { None }) {
            (SnapshotWrite::Begin(meta), None) => self.unsaved.push_back(Unsaved::new(*meta)),
            (SnapshotWrite::Append(piece), Some(mut open)) => {
                open.meta.bytes += piece.len() as u64;
                open.pieces.push_back(piece);
                self.unsaved.push_back(open);
            }
            (SnapshotWrite::Finish { checksum }, Some(mut open)) => {
                assert!(Some(open.meta.last.index) >= self.newest(), "snapshots come in order");
                (open.meta.checksum, open.after) = (checksum, Some(after));
                let is_replaced =
                    |last: &Unsaved| last.written == 0 && !is_counted_on(last.meta.last.index);
                if self.unsaved.back().is_some_and(is_replaced) {
                    self.unsaved.pop_back();
                }
                self.unsaved.push_back(open);
            }
            (SnapshotWrite::Abandon, Some(open)) => self.has_leftover |= open.written > 0,
            (SnapshotWrite::Begin(_), Some(_)) | (_, None) => {
                unreachable!("one snapshot is written at a time")
            }
        }
    }

    /// Bytes that wait in memory for a job.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.unsaved.iter().map(|it| it.head_bytes + it.meta.bytes - it.written).sum()
    }

    /// Keeps these snapshots readable even when they are outdated, and no others.
    pub(super) fn pin(&mut self, indices: impl Iterator<Item = LogIndex>) {
        self.pinned.clear();
        self.pinned.extend(indices);
    }

    /// The last indices of the snapshots that are complete but not durable, oldest first.
    fn finished(&self) -> impl Iterator<Item = LogIndex> {
        self.unsaved.iter().filter(|it| it.after.is_some()).map(|it| it.meta.last.index)
    }

    /// The last index of the newest complete snapshot, durable or not.
    fn newest(&self) -> Option<LogIndex> {
        self.finished().last().or(self.saved.last().map(|saved| saved.index))
    }

    /// Whether the snapshot up to `index` is complete, durable or not.
    pub(super) fn is_known(&self, index: LogIndex) -> bool {
        self.is_saved(index) || self.finished().any(|finished| finished == index)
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
        if self.unsaved.is_empty() && self.retained.is_empty() && !self.has_leftover {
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
        // Deletions go first in the job: on a full disk they free the space that its writes need.
        let released = self.retained.extract_if(.., |it| !self.pinned.contains(&it.index));
        let leftover =
            core::mem::take(&mut self.has_leftover).then_some(FileName::SnapshotTemporary);
        let files = released.map(|saved| FileName::Snapshot(saved.index)).chain(leftover);
        ops.splice(..0, files.map(|file| DiskOp::Delete { file }));
        let first = self.unsaved.front_mut()?;
        first.write_piece(owner, self.piece_bytes_max, ops);
        if !first.pieces.is_empty() || first.after.is_none_or(|after| durable < after) {
            return None;
        }
        let index = first.meta.last.index;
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
        for outdated in self.saved.drain(..kept) {
            if self.pinned.contains(&outdated.index) {
                self.retained.push(outdated);
            } else {
                self.others.push(outdated.index);
            }
        }
        for index in self.others.drain(..).filter(|index| *index != newest) {
            ops.push(DiskOp::Delete { file: FileName::Snapshot(index) });
        }
    }

    /// Marks the snapshot that [`next_piece`](Self::next_piece) returned as durable, after its job is done.
    pub(super) fn saved(&mut self) {
        let written = self.unsaved.pop_front().expect("a snapshot was being written");
        self.saved.push(Saved::of(&written.meta, written.head_bytes));
    }

    /// The last index and state size of the oldest durable snapshot that ends after `index`.
    pub(super) fn next_after(&self, index: LogIndex) -> Option<(LogIndex, u64)> {
        let next = self.saved.iter().find(|saved| saved.index > index)?;
        Some((next.index, next.state_bytes))
    }

    /// A read of `len` bytes of a snapshot's state at `offset`, fewer at its end; none if it is gone.
    pub(super) fn read(&self, index: LogIndex, offset: u64, len: usize) -> Option<DiskOp> {
        let saved = self.saved.iter().chain(&self.retained).find(|saved| saved.index == index)?;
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
        let saved = self.saved.iter().chain(&self.retained);
        saved.map(|saved| saved.state_offset + saved.state_bytes).sum::<u64>()
            + self.unsaved.front().map_or(0, |first| first.written)
    }

    /// The saved snapshots with their sizes, and with 0 the files that it has no use for.
    #[cfg(feature = "lowered-bounds")]
    pub(super) fn files(&self) -> impl Iterator<Item = (FileName, u64)> {
        let saved = self.saved.iter().chain(&self.retained);
        let saved = saved.map(|it| (it.index, it.state_offset + it.state_bytes));
        let all = saved.chain(self.others.iter().map(|index| (*index, 0)));
        all.map(|(index, bytes)| (FileName::Snapshot(index), bytes))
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

impl Unsaved {
    fn new(meta: SnapshotMeta) -> Self {
        let (meta, pieces) = (SnapshotMeta { bytes: 0, ..meta }, VecDeque::new());
        Self { meta, pieces, after: None, head_bytes: 0, lacks_head: false, written: 0 }
    }

    fn begin_file(&mut self, owner: &Owner) {
        self.lacks_head = self.after.is_none();
        let head = if self.lacks_head {
            vec![0; format::encode_wide_snapshot_head(owner, &self.meta).len()]
        } else {
            format::encode_snapshot_head(owner, &self.meta)
        };
        self.head_bytes = head.len() as u64;
        self.pieces.push_front(head.into());
    }

    fn write_piece(&mut self, owner: &Owner, bytes_max: usize, ops: &mut Vec<DiskOp>) {
        if self.head_bytes == 0 && (self.after.is_some() || !self.pieces.is_empty()) {
            self.begin_file(owner);
        }
        let (file, ops_before) = (FileName::SnapshotTemporary, ops.len());
        let (mut parts, mut room) = (Vec::new(), bytes_max);
        while let Some(piece) = self.pieces.front_mut().filter(|_| room > 0) {
            let part = piece.split_to(piece.len().min(room));
            room -= part.len();
            parts.push(part);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        if !parts.is_empty() {
            ops.push(DiskOp::Write { file, offset: self.written, parts });
            self.written += (bytes_max - room) as u64;
        }
        if self.after.is_some() && self.pieces.is_empty() && core::mem::take(&mut self.lacks_head) {
            let head = format::encode_wide_snapshot_head(owner, &self.meta);
            ops.push(DiskOp::Write { file, offset: 0, parts: vec![head.into()] });
        }
        if ops.len() > ops_before {
            ops.push(DiskOp::Sync { file });
        }
    }
}
