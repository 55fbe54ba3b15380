//! The simulated disk: a directory in memory that loses, keeps or tears whatever was not synced.
//!
//! Owns the model of what a power failure may do. Reads see the latest write, as with a page cache; [`SimDisk::crash`]
//! then decides for each write that no sync covered, and for each creation, rename and deletion that no directory sync
//! covered, whether it happened. A process that dies without a power failure loses nothing: open the same disk again.
//! All randomness comes from the caller. Modelled on what file systems do (Pillai et al., "All File Systems Are Not
//! Created Equal", OSDI 2014) and on what a failed fsync leaves (Rebello et al., "Can Applications Recover from fsync
//! Failures?", ATC 2020). Next: `engine::storage` for what has to survive it.
//!
//! Each file is stored once; an unsynced operation keeps only the data needed to undo it.

mod contents;

use bytes::Bytes;
use contents::Contents;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, free_bytes_answer};
use rand::{Rng, RngExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The default sector size in bytes: the granularity of torn writes.
pub const SECTOR_BYTES: u64 = 512;
/// [`SimDisk::crash_states`] panics if there are more states than this.
const CRASH_STATES_MAX: usize = 1 << 16;
/// [`SimDisk::crash_states`] tries every subset of a write's sectors only up to this many sectors.
pub const EXHAUSTIVE_SUBSET_SECTORS_MAX: usize = 8;

/// An operation that a power failure may still undo.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Pending {
    /// Bytes were written.
    Write {
        /// The file's name at the time of the operation.
        file: FileName,
        /// The offset in the file, in bytes.
        offset: u64,
        /// Bytes written.
        len: u64,
    },
    /// A file was truncated.
    Truncate {
        /// The file's name at the time of the operation.
        file: FileName,
        /// The new length in bytes.
        len: u64,
    },
    /// A file was created.
    Create {
        /// The new file's name.
        file: FileName,
    },
    /// A file was renamed.
    Rename {
        /// The old name.
        from: FileName,
        /// The new name.
        to: FileName,
    },
    /// A file was removed.
    Delete {
        /// The removed file's name.
        file: FileName,
    },
}

/// Whether an unsynced ([`Pending`]) operation is kept, lost or torn in a power failure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnsyncedOutcome {
    /// The operation is undone.
    Lost,
    /// The operation survives completely.
    Kept,
    /// Only this many leading bytes of a write survive, and the file grows only by them. Other kinds of operation are
    /// lost.
    Prefix(u64),
    /// Only these sectors of a write survive (see [`SimDisk::sectors`]). The file grows as for the whole write, and
    /// unwritten bytes read as zero. Other kinds of operation are lost.
    Sectors(Vec<bool>),
}

/// How a simulated power failure treats unsynced operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashMode {
    /// Every unsynced operation is lost.
    LoseAll,
    /// Each unsynced operation is independently kept, lost or torn at random; see [`UnsyncedOutcome`].
    Random,
}

#[derive(Clone, Debug)]
enum Undo {
    Write { offset: usize, len: usize, old_len: usize, overwritten: Contents },
    Truncate { cut: Contents, len: usize },
    Create,
    Rename { from: FileName, replaced: Option<u64> },
    Delete,
}

impl Undo {
    fn is_directory_operation(&self) -> bool {
        match self {
            Self::Write { .. } | Self::Truncate { .. } => false,
            Self::Create | Self::Rename { .. } | Self::Delete => true,
        }
    }

    /// If this is a write and `later` is a durable truncation, shortens the write to the new end of the file.
    fn clip_to_truncation(&mut self, later: &Self) {
        if let (Self::Write { offset, len, .. }, Self::Truncate { len: end, .. }) = (self, later) {
            engine::probes::Probe("a durable truncation shortens a write whose sync failed")
                .hit_if(*offset < *end && *end < *offset + *len);
            *len = end.saturating_sub(*offset).min(*len);
        }
    }

    /// Whether this operation, once durable, makes `earlier` (an operation on the same file) irrelevant.
    fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Write { offset, len, .. }, Self::Write { offset: at, len: earlier_len, .. }) => {
                offset <= at && at + earlier_len <= offset + len
            }
            (Self::Truncate { len, .. }, Self::Write { offset, .. }) => len <= offset,
            // These store the file's length anew.
            (Self::Write { offset, len, .. }, Self::Truncate { len: end, .. }) => {
                engine::probes::Probe(
                    "a durable write extends a file whose truncation failed to sync",
                )
                .hit_if(offset + len > *end);
                offset + len > *end
            }
            (Self::Truncate { .. }, Self::Truncate { .. }) => true,
            _ => false,
        }
    }
}

/// An unsynced operation: its file, and how to undo it.
#[derive(Clone, Debug)]
struct UnsyncedOperation {
    inode: u64,
    file: FileName,
    undo: Undo,
    /// Whether a sync of this operation has failed. The page cache then marks the data clean, so no later sync writes
    /// it.
    is_dropped: bool,
}

impl UnsyncedOperation {
    /// Whether undoing the operation may need this file.
    fn refers_to_inode(&self, inode: u64) -> bool {
        let replaced = match self.undo {
            Undo::Rename { replaced, .. } => replaced,
            Undo::Write { .. } | Undo::Truncate { .. } | Undo::Create | Undo::Delete => None,
        };
        self.inode == inode || replaced == Some(inode)
    }

    /// The files that are damaged, and how, if a crash undoes this operation after a sync has reported it as durable.
    fn damage_if_undone(&self) -> Vec<(FileName, FileDamageKind)> {
        match self.undo {
            Undo::Write { .. } | Undo::Truncate { .. } => vec![(self.file, FileDamageKind::Bytes)],
            Undo::Create | Undo::Delete => vec![(self.file, FileDamageKind::Existence)],
            Undo::Rename { from, .. } => {
                [from, self.file].map(|f| (f, FileDamageKind::Existence)).into()
            }
        }
    }

    fn describe(&self) -> Pending {
        let file = self.file;
        match &self.undo {
            Undo::Write { offset, len, .. } => {
                Pending::Write { file, offset: *offset as u64, len: *len as u64 }
            }
            Undo::Truncate { len, .. } => Pending::Truncate { file, len: *len as u64 },
            Undo::Create => Pending::Create { file },
            Undo::Rename { from, .. } => Pending::Rename { from: *from, to: file },
            Undo::Delete => Pending::Delete { file },
        }
    }
}

#[derive(Clone, Debug)]
struct InjectedFailure {
    operations_before: u64,
    is_full: bool,
}

/// A kind of damage to a file whose state had been reported to the process as durable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileDamageKind {
    /// Some of the file's bytes are corrupt or unreadable.
    Bytes,
    /// The file has vanished, or has reappeared after its removal.
    Existence,
}

/// A simulated disk: one directory, held in memory. A clone is a snapshot that includes the unsynced operations.
#[derive(Clone, Debug)]
pub struct SimDisk {
    names: BTreeMap<FileName, u64>,
    /// File contents by inode; shared with clones of the disk and copied on write.
    files: BTreeMap<u64, Arc<Contents>>,
    next_inode: u64,
    pending: Vec<UnsyncedOperation>,
    sector_bytes: u64,
    failure: Option<InjectedFailure>,
    is_sync_lying: bool,
    /// Limit on the total size of all files; `None` for unlimited.
    capacity_bytes: Option<u64>,
    /// Unreadable byte ranges, with their inodes.
    unreadable: Vec<(u64, Range<u64>)>,
    injuries: BTreeSet<(FileName, FileDamageKind)>,
    /// The files whose writes were ever interrupted by a power loss or an error.
    interrupted: BTreeSet<FileName>,
    /// The last error injected by [`Self::fail_after`].
    made_to_fail: Option<DiskError>,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// An empty directory.
    #[must_use]
    pub fn new() -> Self {
        Self::with_sector_bytes(SECTOR_BYTES)
    }

    /// An empty directory on a disk that tears writes in units of `sector_bytes`, at least 1. Small sectors let small
    /// tests cover every kind of torn write.
    #[must_use]
    pub fn with_sector_bytes(sector_bytes: u64) -> Self {
        assert!(sector_bytes > 0);
        Self {
            names: BTreeMap::new(),
            files: BTreeMap::new(),
            next_inode: 0,
            pending: Vec::new(),
            sector_bytes,
            failure: None,
            is_sync_lying: false,
            capacity_bytes: None,
            unreadable: Vec::new(),
            injuries: BTreeSet::new(),
            interrupted: BTreeSet::new(),
            made_to_fail: None,
        }
    }

    /// All damage since the disk was created, by file. Repaired files stay in the list.
    #[must_use]
    pub fn injuries(&self) -> &BTreeSet<(FileName, FileDamageKind)> {
        &self.injuries
    }

    /// Whether a write to the file is unsynced, or was ever interrupted.
    pub(crate) fn may_be_torn(&self, file: FileName) -> bool {
        self.interrupted.contains(&file) || self.pending.iter().any(|it| it.file == file)
    }

    /// Whether this is the last error injected by [`Self::fail_after`].
    #[must_use]
    pub fn was_made_to_fail(&self, error: &DiskError) -> bool {
        self.made_to_fail.as_ref() == Some(error)
    }

    /// Records that a write to this file was silently misdirected.
    pub fn miss_write(&mut self, file: FileName) {
        self.injuries.insert((file, FileDamageKind::Bytes));
    }

    /// The bytes of a file as a reader sees them now, if it exists.
    #[must_use]
    pub fn contents(&self, file: FileName) -> Option<Vec<u8>> {
        self.names.get(&file).map(|inode| self.files[inode].read(0..usize::MAX).into())
    }

    /// A part of [`contents`](Self::contents).
    pub(crate) fn part_of(&self, file: FileName, range: Range<u64>) -> Option<Bytes> {
        let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
        self.names.get(&file).map(|inode| self.files[inode].read(range))
    }

    /// The names of all files.
    pub(crate) fn file_names(&self) -> impl Iterator<Item = FileName> {
        self.names.keys().copied()
    }

    /// Whether damage has ever hit this file.
    pub(crate) fn is_injured(&self, file: FileName) -> bool {
        self.injuries.iter().any(|(other, _)| *other == file)
    }

    /// How long a file is, if it exists.
    #[must_use]
    pub fn len_of(&self, file: FileName) -> Option<u64> {
        self.names.get(&file).map(|inode| self.files[inode].len() as u64)
    }

    /// How many bytes an operation would read now.
    pub(crate) fn bytes_read_by(&self, op: &DiskOp) -> u64 {
        let DiskOp::Read { file, offset, len } = *op else { return 0 };
        self.len_of(file).map_or(0, |end| end.saturating_sub(offset).min(len as u64))
    }

    /// A file's contents, copied first if another disk shares them.
    fn contents_mut(&mut self, inode: u64) -> &mut Contents {
        Arc::make_mut(self.files.get_mut(&inode).expect("a file outlives its names and operations"))
    }

    /// Replaces a file's bytes immediately and durably, for tests that inject specific corruption.
    pub fn set_contents(&mut self, file: FileName, bytes: Vec<u8>) {
        let inode = *self.names.entry(file).or_insert_with(|| {
            self.next_inode += 1;
            self.next_inode
        });
        self.pending.retain(|entry| entry.inode != inode);
        self.unreadable.retain(|(file, _)| *file != inode);
        self.files.insert(inode, Arc::new([Bytes::from(bytes)].into_iter().collect()));
    }

    /// Flips bit `bit` (0 to 7) of the byte at `offset`, durably. False if there is no such byte.
    pub fn flip_bit(&mut self, file: FileName, offset: u64, bit: u32) -> bool {
        assert!(bit < 8);
        let Some(inode) = self.names.get(&file).copied() else { return false };
        let contents = self.contents_mut(inode);
        let at = usize::try_from(offset).unwrap_or(usize::MAX).min(contents.len());
        let Some(byte) = contents.read(at..at + 1).first().copied() else { return false };
        contents.write(at, Contents::from_iter([vec![byte ^ 1 << bit].into()]));
        self.injuries.insert((file, FileDamageKind::Bytes));
        true
    }

    /// Overwrites bytes durably, unknown to the process; bytes beyond the end of the file are dropped. Unsynced writes
    /// stay pending.
    pub fn overwrite_at_rest(&mut self, file: FileName, offset: u64, bytes: &[u8]) {
        let Some(inode) = self.names.get(&file).copied() else { return };
        let held = self.contents_mut(inode);
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(held.len());
        let fitting = bytes.len().min(held.len() - start);
        held.write(start, Contents::from_iter([Bytes::copy_from_slice(&bytes[..fitting])]));
        self.injuries.insert((file, FileDamageKind::Bytes));
    }

    /// Truncates a file to `len` bytes durably, unknown to the process. Its unsynced operations are no longer pending.
    pub fn truncate_at_rest(&mut self, file: FileName, len: u64) {
        let Some(mut bytes) = self.contents(file) else { return };
        bytes.truncate(usize::try_from(len).unwrap_or(usize::MAX));
        self.make_durable(file);
        self.set_contents(file, bytes);
        self.injuries.insert((file, FileDamageKind::Bytes));
    }

    /// Removes a file durably.
    pub fn lose_file(&mut self, file: FileName) {
        self.make_durable(file);
        if let Some(inode) = self.names.remove(&file) {
            self.pending.retain(|entry| entry.inode != inode);
            self.free_unreferenced_inodes();
            self.injuries.insert((file, FileDamageKind::Existence));
        }
    }

    /// Simulates bad sectors: every read that overlaps this byte range fails until the range is rewritten, which remaps
    /// the sectors (Bairavasundaram et al., "An Analysis of Latent Sector Errors in Disk Drives", SIGMETRICS 2007).
    /// False if there are no such bytes.
    pub fn make_unreadable(&mut self, file: FileName, offset: u64, len: u64) -> bool {
        let Some(inode) = self.names.get(&file).copied() else { return false };
        let end = offset.saturating_add(len).min(self.files[&inode].len() as u64);
        if offset >= end {
            return false;
        }
        self.unreadable.push((inode, offset..end));
        self.injuries.insert((file, FileDamageKind::Bytes));
        true
    }

    /// Makes all unreadable bytes readable again.
    pub fn mend(&mut self) {
        self.unreadable.clear();
    }

    /// Whether any file has unreadable bytes.
    #[must_use]
    pub fn has_unreadable(&self) -> bool {
        let is_there = |inode| self.names.values().any(|named| *named == inode);
        self.unreadable.iter().any(|(inode, _)| is_there(*inode))
    }

    fn is_unreadable(&self, inode: u64, bytes: &Range<u64>) -> bool {
        let touches = |bad: &Range<u64>| bad.start < bytes.end && bytes.start < bad.end;
        self.unreadable.iter().any(|(file, bad)| *file == inode && touches(bad))
    }

    /// Makes a range readable again, after it was rewritten or truncated.
    fn make_readable(&mut self, inode: u64, bytes: &Range<u64>) {
        let mut left = Vec::new();
        for (file, bad) in std::mem::take(&mut self.unreadable) {
            if file != inode {
                left.push((file, bad));
                continue;
            }
            let before = bad.start..bad.end.min(bytes.start);
            let after = bad.start.max(bytes.end)..bad.end;
            let parts = [before, after].into_iter().filter(|part| !part.is_empty());
            left.extend(parts.map(|part| (file, part)));
        }
        self.unreadable = left;
    }

    /// Replaces the disk with an empty one.
    pub fn vanish(&mut self) {
        let mut injuries = std::mem::take(&mut self.injuries);
        injuries.extend(self.names.keys().map(|file| (*file, FileDamageKind::Existence)));
        *self = Self { injuries, ..Self::with_sector_bytes(self.sector_bytes) };
    }

    /// Makes all pending operations on a file durable.
    fn make_durable(&mut self, file: FileName) {
        if let Some(inode) = self.names.get(&file).copied() {
            self.pending.retain(|entry| entry.inode != inode);
        }
    }

    /// Makes one operation fail, without effect, after `operations_before` more have succeeded. A failed sync leaves
    /// its bytes readable, but no later sync makes them durable. A power failure cancels the pending error.
    pub fn fail_after(&mut self, operations_before: u64, is_full: bool) {
        self.failure = Some(InjectedFailure { operations_before, is_full });
    }

    /// Cancels the error of [`Self::fail_after`], and returns whether it was still pending.
    pub(crate) fn cancel_failure(&mut self) -> bool {
        self.failure.take().is_some()
    }

    /// Sets whether syncs report success without making anything durable.
    pub fn set_sync_lying(&mut self, is_lying: bool) {
        self.is_sync_lying = is_lying;
    }

    /// Sets the free space in bytes; `None` for unlimited. A write that needs more writes what fits and fails. Deleting
    /// and truncating files frees space.
    pub fn set_room(&mut self, room_bytes: Option<u64>) {
        self.capacity_bytes = room_bytes.map(|room_bytes| self.used_bytes() + room_bytes);
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.files[inode].len() as u64).sum()
    }

    pub(crate) const fn has_limited_room(&self) -> bool {
        self.capacity_bytes.is_some()
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.map_or(u64::MAX, |bytes| bytes.saturating_sub(self.used_bytes()))
    }

    /// How many bytes of a write fit into the free space. Overwriting existing bytes needs no space.
    fn bytes_that_fit(&self, file: FileName, offset: u64, len: u64) -> u64 {
        if self.capacity_bytes.is_none() {
            return len;
        }
        let old_len = self.len_of(file).unwrap_or(0);
        let end_max = old_len.saturating_add(self.free_bytes());
        end_max.saturating_sub(offset).min(len)
    }

    /// The operations that a power failure may undo, oldest first.
    #[must_use]
    pub fn pending(&self) -> Vec<Pending> {
        self.pending.iter().map(UnsyncedOperation::describe).collect()
    }

    /// Whether a power failure would leave everything as it is.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of sectors that a write touches; 0 for other operations.
    #[must_use]
    pub fn sectors(&self, operation: &Pending) -> usize {
        match operation {
            Pending::Write { len: 0, .. } => 0,
            Pending::Write { offset, len, .. } => {
                let first = offset / self.sector_bytes;
                let last = (offset + len - 1) / self.sector_bytes;
                (last - first + 1) as usize
            }
            Pending::Truncate { .. }
            | Pending::Create { .. }
            | Pending::Rename { .. }
            | Pending::Delete { .. } => 0,
        }
    }

    /// Simulates a power failure. Whatever survives it is durable.
    pub fn crash(&mut self, mode: CrashMode, rng: &mut impl Rng) {
        let mut fates = self.draw_fates(mode, rng).into_iter();
        self.crash_with(|_, _| fates.next().expect("one for each operation"));
    }

    /// Chooses for each unsynced operation, in order, whether a power failure keeps, loses or tears it.
    #[must_use]
    pub fn draw_fates(&self, mode: CrashMode, rng: &mut impl Rng) -> Vec<UnsyncedOutcome> {
        let draw = |operation: &Pending| {
            let choices = if matches!(operation, Pending::Write { .. }) { 4 } else { 2 };
            match (rng.random_range(0..choices), operation) {
                (0, _) => UnsyncedOutcome::Lost,
                (2, Pending::Write { len, .. }) => {
                    UnsyncedOutcome::Prefix(rng.random_range(0..=*len))
                }
                (3, _) => UnsyncedOutcome::Sectors(
                    (0..self.sectors(operation)).map(|_| rng.random()).collect(),
                ),
                _ => UnsyncedOutcome::Kept,
            }
        };
        match mode {
            CrashMode::LoseAll => vec![UnsyncedOutcome::Lost; self.pending.len()],
            CrashMode::Random => self.pending().iter().map(draw).collect(),
        }
    }

    /// Simulates a power failure. `decide` gets each pending operation in order, with its sector count, and chooses
    /// whether it is kept, lost or torn.
    pub fn crash_with(&mut self, mut decide: impl FnMut(&Pending, usize) -> UnsyncedOutcome) {
        self.failure = None;
        let entries = std::mem::take(&mut self.pending);
        self.interrupted.extend(entries.iter().map(|it| it.file));
        let fates: Vec<UnsyncedOutcome> = entries
            .iter()
            .map(|entry| {
                let operation = entry.describe();
                decide(&operation, self.sectors(&operation))
            })
            .collect();
        // An operation was falsely reported as durable if syncs are being ignored, or if a failed sync dropped it.
        let is_believed = |entry: &UnsyncedOperation| self.is_sync_lying || entry.is_dropped;
        let broken = entries.iter().zip(&fates);
        let broken =
            broken.filter(|(entry, fate)| is_believed(entry) && **fate != UnsyncedOutcome::Kept);
        self.injuries.extend(broken.flat_map(|(entry, _)| entry.damage_if_undone()));
        let mut written = Vec::with_capacity(entries.len());
        for entry in entries.iter().rev() {
            written.push(self.undo(entry));
        }
        written.reverse();
        for ((entry, fate), written) in entries.iter().zip(&fates).zip(&written) {
            self.reapply_surviving_part(entry, fate, written);
        }
        self.free_unreferenced_inodes();
    }

    /// Every disk state that a power failure may leave now: all combinations of each pending operation lost, kept, cut
    /// at each sector boundary, or torn into each subset of its sectors. Above [`EXHAUSTIVE_SUBSET_SECTORS_MAX`]
    /// sectors, only the subsets that keep or lose exactly one sector are used.
    ///
    /// # Panics
    /// If there are more than 65,536 of them.
    #[must_use]
    pub fn crash_states(&self) -> Vec<Self> {
        let count = self.crash_state_count();
        assert!(count <= CRASH_STATES_MAX, "{count} crash states are too many to enumerate");
        (0..count).map(|number| self.crash_state(number)).collect()
    }

    /// How many [`crash_states`](Self::crash_states) there are.
    #[must_use]
    pub fn crash_state_count(&self) -> usize {
        let fates =
            self.pending().iter().map(|operation| self.possible_fates(operation).len()).collect();
        let fates: Vec<usize> = fates;
        fates.into_iter().fold(1, usize::saturating_mul)
    }

    /// The element of [`crash_states`](Self::crash_states) with the zero-based index `number`.
    #[must_use]
    pub fn crash_state(&self, number: usize) -> Self {
        let mut combination = number;
        let mut disk = self.clone();
        let chosen: Vec<UnsyncedOutcome> = self
            .pending()
            .iter()
            .map(|operation| {
                let fates = self.possible_fates(operation);
                let fate = fates[combination % fates.len()].clone();
                combination /= fates.len();
                fate
            })
            .collect();
        let mut chosen = chosen.into_iter();
        disk.crash_with(|_, _| chosen.next().expect("one fate per operation"));
        disk
    }

    fn possible_fates(&self, operation: &Pending) -> Vec<UnsyncedOutcome> {
        let mut fates = vec![UnsyncedOutcome::Lost, UnsyncedOutcome::Kept];
        if let Pending::Write { offset, len, .. } = operation {
            let sectors = self.sectors(operation);
            let first_end = self.sector_bytes - offset % self.sector_bytes;
            let ends = (0..).map(|sector| first_end + sector * self.sector_bytes);
            fates.extend(ends.take_while(|end| end < len).map(UnsyncedOutcome::Prefix));
            if sectors <= EXHAUSTIVE_SUBSET_SECTORS_MAX {
                for set in 0..(1_u32 << sectors) - 1 {
                    fates.push(UnsyncedOutcome::Sectors(
                        (0..sectors).map(|at| set >> at & 1 == 1).collect(),
                    ));
                }
            } else {
                for chosen in 0..sectors {
                    for is_kept in [true, false] {
                        let set = (0..sectors).map(|at| (at == chosen) == is_kept);
                        fates.push(UnsyncedOutcome::Sectors(set.collect()));
                    }
                }
            }
        }
        fates
    }

    /// Undoes an operation, after all later ones were undone. For a write, returns the written bytes.
    fn undo(&mut self, entry: &UnsyncedOperation) -> Contents {
        match &entry.undo {
            Undo::Write { offset, len, old_len, overwritten } => {
                let contents = self.contents_mut(entry.inode);
                // The file may now end before this write does: if a failed sync dropped the write, a later truncation
                // may already be durable.
                let written = contents.subrange(*offset..offset + len);
                let restored = overwritten.subrange(0..written.len());
                if restored.len() > 0 {
                    contents.write(*offset, restored);
                }
                contents.truncate(*old_len);
                return written;
            }
            Undo::Truncate { cut, .. } => {
                self.contents_mut(entry.inode).append(cut.clone());
            }
            Undo::Create => {
                self.names.remove(&entry.file);
            }
            Undo::Rename { from, replaced } => {
                self.names.remove(&entry.file);
                self.names.insert(*from, entry.inode);
                if let Some(replaced) = replaced {
                    self.names.insert(entry.file, *replaced);
                }
            }
            Undo::Delete => {
                self.names.insert(entry.file, entry.inode);
            }
        }
        Contents::default()
    }

    /// Reapplies the part of an undone operation that survives according to `fate`.
    fn reapply_surviving_part(
        &mut self,
        entry: &UnsyncedOperation,
        fate: &UnsyncedOutcome,
        written: &Contents,
    ) {
        match (&entry.undo, fate) {
            (_, UnsyncedOutcome::Lost) => {}
            (Undo::Write { offset, .. }, UnsyncedOutcome::Sectors(set)) => {
                let sector_bytes = self.sector_bytes as usize;
                let contents = self.contents_mut(entry.inode);
                // Extend the file to the end of the whole write, even if some sectors were lost.
                let end = if written.len() > 0 { offset + written.len() } else { 0 };
                contents.push(vec![0; end.saturating_sub(contents.len())].into());
                let first = offset / sector_bytes;
                for (sector, _) in set.iter().enumerate().filter(|(_, is_kept)| **is_kept) {
                    let sector = (first + sector) * sector_bytes;
                    let start = sector.saturating_sub(*offset);
                    let kept =
                        written.subrange(start..(sector + sector_bytes).saturating_sub(*offset));
                    if kept.len() > 0 {
                        contents.write(offset + start, kept);
                    }
                }
            }
            (Undo::Write { offset, .. }, fate) => {
                let kept = match fate {
                    UnsyncedOutcome::Prefix(len) => written.subrange(0..*len as usize),
                    UnsyncedOutcome::Kept | UnsyncedOutcome::Sectors(_) | UnsyncedOutcome::Lost => {
                        written.clone()
                    }
                };
                if kept.len() > 0 {
                    self.contents_mut(entry.inode).write(*offset, kept);
                }
            }
            (_, UnsyncedOutcome::Prefix(_) | UnsyncedOutcome::Sectors(_)) => {}
            (Undo::Truncate { len, .. }, UnsyncedOutcome::Kept) => {
                self.contents_mut(entry.inode).truncate(*len);
            }
            (Undo::Create, UnsyncedOutcome::Kept) => {
                self.names.insert(entry.file, entry.inode);
            }
            (Undo::Rename { from, .. }, UnsyncedOutcome::Kept) => {
                if self.names.get(from) == Some(&entry.inode) {
                    self.names.remove(from);
                }
                self.names.insert(entry.file, entry.inode);
            }
            (Undo::Delete, UnsyncedOutcome::Kept) => {
                if self.names.get(&entry.file) == Some(&entry.inode) {
                    self.names.remove(&entry.file);
                }
            }
        }
    }

    /// Frees the files that no name and no pending operation refers to.
    fn free_unreferenced_inodes(&mut self) {
        let mut reachable: BTreeSet<u64> = self.names.values().copied().collect();
        for entry in &self.pending {
            reachable.insert(entry.inode);
            if let Undo::Rename { replaced: Some(old), .. } = entry.undo {
                reachable.insert(old);
            }
        }
        self.files.retain(|inode, _| reachable.contains(inode));
    }

    fn inode(&self, operation: &'static str, file: FileName) -> Result<u64, DiskError> {
        let missing = || DiskError {
            operation,
            file: file.to_string(),
            reason: "no such file".to_owned(),
            is_full: false,
            is_medium: false,
        };
        self.names.get(&file).copied().ok_or_else(missing)
    }

    fn push_pending(&mut self, inode: u64, file: FileName, undo: Undo) {
        self.pending.push(UnsyncedOperation { inode, file, undo, is_dropped: false });
    }

    fn write(&mut self, file: FileName, offset: u64, parts: &[Bytes]) {
        let inode = match self.names.get(&file) {
            Some(inode) => *inode,
            None => {
                self.next_inode += 1;
                self.names.insert(file, self.next_inode);
                self.files.insert(self.next_inode, Arc::default());
                self.push_pending(self.next_inode, file, Undo::Create);
                self.next_inode
            }
        };
        let len: usize = parts.iter().map(Bytes::len).sum();
        if !self.unreadable.is_empty() {
            self.make_readable(inode, &(offset..offset + len as u64));
        }
        let contents = self.contents_mut(inode);
        let offset = usize::try_from(offset).expect("simulated files fit into memory");
        let old_len = contents.len();
        let overwritten = contents.write(offset, parts.iter().cloned());
        self.push_pending(inode, file, Undo::Write { offset, len, old_len, overwritten });
    }

    fn truncate(&mut self, file: FileName, len: u64) -> Result<(), DiskError> {
        let inode = self.inode("truncate", file)?;
        let contents = self.contents_mut(inode);
        let len = usize::try_from(len).unwrap_or(usize::MAX).min(contents.len());
        let cut = contents.subrange(len..usize::MAX);
        contents.truncate(len);
        self.make_readable(inode, &(len as u64..u64::MAX));
        self.push_pending(inode, file, Undo::Truncate { cut, len });
        Ok(())
    }

    /// Makes a file's operations durable. Operations dropped by a failed sync stay pending unless they are superseded.
    fn sync(&mut self, file: FileName) -> Result<(), DiskError> {
        let inode = self.inode("sync", file)?;
        if self.is_sync_lying {
            return Ok(());
        }
        let is_synced = |entry: &UnsyncedOperation| {
            entry.inode == inode && !entry.undo.is_directory_operation() && !entry.is_dropped
        };
        if self.pending.iter().all(is_synced) {
            self.pending.clear();
            return Ok(());
        }
        let mut kept: Vec<UnsyncedOperation> = Vec::new();
        for entry in std::mem::take(&mut self.pending) {
            if is_synced(&entry) {
                for earlier in kept.iter_mut().filter(|earlier| earlier.inode == inode) {
                    earlier.undo.clip_to_truncation(&entry.undo);
                }
                kept.retain(|earlier| {
                    earlier.inode != inode || !entry.undo.supersedes(&earlier.undo)
                });
            } else {
                kept.push(entry);
            }
        }
        self.pending = kept;
        Ok(())
    }

    fn sync_directory(&mut self) {
        if self.is_sync_lying {
            return;
        }
        let mut nameless = Vec::new();
        self.pending.retain(|entry| {
            if !entry.undo.is_directory_operation() || entry.is_dropped {
                return true;
            }
            match entry.undo {
                Undo::Delete => nameless.push(entry.inode),
                Undo::Rename { replaced, .. } => nameless.extend(replaced),
                Undo::Write { .. } | Undo::Truncate { .. } | Undo::Create => {}
            }
            false
        });
        for inode in nameless {
            let is_named = self.names.values().any(|named| *named == inode);
            if !is_named && !self.pending.iter().any(|entry| entry.refers_to_inode(inode)) {
                self.files.remove(&inode);
            }
        }
    }

    fn rename(&mut self, from: FileName, to: FileName) -> Result<(), DiskError> {
        let inode = self.inode("rename", from)?;
        self.names.remove(&from);
        let replaced = self.names.insert(to, inode);
        if self.injuries.contains(&(from, FileDamageKind::Bytes)) {
            self.injuries.insert((to, FileDamageKind::Bytes));
        }
        self.push_pending(inode, to, Undo::Rename { from, replaced });
        Ok(())
    }

    fn delete(&mut self, file: FileName) {
        if let Some(inode) = self.names.remove(&file) {
            self.push_pending(inode, file, Undo::Delete);
        }
    }

    /// Returns the injected error if it is due. A failing sync marks the file's pending operations as dropped.
    fn fail_if_due(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        let Some(failure) = &mut self.failure else { return Ok(()) };
        if failure.operations_before > 0 {
            failure.operations_before -= 1;
            return Ok(());
        }
        let is_full = failure.is_full;
        self.failure = None;
        if let DiskOp::Write { file, .. } | DiskOp::Sync { file } = op {
            self.interrupted.insert(*file);
        }
        if let DiskOp::Sync { file } = op {
            let inode = self.inode("sync", *file)?;
            for entry in &mut self.pending {
                entry.is_dropped |= entry.inode == inode && !entry.undo.is_directory_operation();
            }
        }
        let error = disk_error(op, is_full);
        self.made_to_fail = Some(error.clone());
        Err(error)
    }
}

/// The error for a full disk or an injected fault.
fn disk_error(op: &DiskOp, is_full: bool) -> DiskError {
    let (operation, file) = match op {
        DiskOp::Read { file, .. } => ("read", Some(*file)),
        DiskOp::Write { file, .. } => ("write", Some(*file)),
        DiskOp::Truncate { file, .. } => ("truncate", Some(*file)),
        DiskOp::Sync { file } => ("sync", Some(*file)),
        DiskOp::SyncDirectory => ("sync", None),
        DiskOp::Rename { from, .. } => ("rename", Some(*from)),
        DiskOp::Delete { file } => ("delete", Some(*file)),
        DiskOp::Space => ("space", None),
    };
    DiskError {
        operation,
        file: file.map_or_else(|| "the directory".to_owned(), |file| file.to_string()),
        reason: if is_full { "no space left" } else { "injected fault" }.to_owned(),
        is_full,
        is_medium: false,
    }
}

/// The first `len` bytes of the parts of a write.
fn prefix_of_parts(parts: &[Bytes], len: u64) -> Vec<Bytes> {
    let mut left = usize::try_from(len).expect("simulated files fit into memory");
    let mut beginning = Vec::new();
    for part in parts {
        let taken = part.len().min(left);
        beginning.push(part.slice(..taken));
        left -= taken;
    }
    beginning
}

impl Disk for SimDisk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        let files = &self.files;
        Ok(self.names.iter().map(|(name, inode)| (*name, files[inode].len() as u64)).collect())
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        self.fail_if_due(op)?;
        match op {
            DiskOp::Read { file, offset, len } => {
                let inode = self.inode("read", *file)?;
                let contents = &self.files[&inode];
                let start = usize::try_from(*offset).unwrap_or(usize::MAX).min(contents.len());
                let end = start.saturating_add(*len).min(contents.len());
                if self.is_unreadable(inode, &(start as u64..end as u64)) {
                    let reason = "input/output error".to_owned();
                    return Err(DiskError { reason, is_medium: true, ..disk_error(op, false) });
                }
                return Ok(contents.read(start..end));
            }
            DiskOp::Write { file, offset, parts } => {
                let len = parts.iter().map(|part| part.len() as u64).sum();
                let fitting = self.bytes_that_fit(*file, *offset, len);
                if fitting < len {
                    self.interrupted.insert(*file);
                    self.write(*file, *offset, &prefix_of_parts(parts, fitting));
                    return Err(disk_error(op, true));
                }
                self.write(*file, *offset, parts);
            }
            DiskOp::Truncate { file, len } => self.truncate(*file, *len)?,
            DiskOp::Sync { file } => self.sync(*file)?,
            DiskOp::SyncDirectory => self.sync_directory(),
            DiskOp::Rename { from, to } => self.rename(*from, *to)?,
            DiskOp::Delete { file } => self.delete(*file),
            DiskOp::Space => return Ok(free_bytes_answer(self.free_bytes())),
        }
        Ok(Bytes::new())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;
