//! The store: the one door to log, archive, snapshots and scrub.
//!
//! Owns the job of the write lane, and the order in which the parts add to it. Never performs an operation of a running
//! node: it issues jobs and handles their results. Next: `log`.

use super::archive::{Archive, CleaningPlan, Places};
use super::directory::{create_log, perform_all, read_identity, write_identity};
use super::disk::{Disk, DiskOp, FileName, Job, JobId, Lane};
use super::error::StorageError;
use super::excerpts::Pages;
use super::format::{Owner, SEGMENT_FIRST, SEGMENT_HEADER_BYTES};
use super::identity::Identity;
use super::log::{HighWaterMark, Log};
use super::read::ReadPlan;
use super::recovery::{Load, Opened, recover};
use super::scrub::{Scrub, ScrubPlan, Scrubbed, Stored};
use super::snapshots::Snapshots;
use super::stranded::Stranded;
use crate::ids::{ClusterId, GroupId, LogIndex, LogPosition, NodeId};
use crate::limits::Limits;
use crate::raft::{IoId, LogOutline, Persist, Recovered, Snapshot, SnapshotWrite};
use crate::record::{ChecksumSeed, Record};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// The log of one group on one node.
///
/// [`persist`](Self::persist) queues a change; [`next_write`](Self::next_write) turns the queue into a job if none is
/// under way; [`write_done`](Self::write_done) returns the changes that the job made durable. After a failed job the
/// store must not be used: the files' contents are undefined.
///
/// An entry can be read back once it is durable. The store has no cache: the caller keeps the entry until then, and for
/// as long as it wants to avoid a disk read.
#[derive(Debug)]
pub struct Store {
    log: Log,
    archive: Archive,
    snapshots: Snapshots,
    scrub: Scrub,
    pub(crate) stranded: Stranded,
    /// The end of the last write before this start that may have changed the voters.
    pub(crate) reconfigured: LogPosition,
    under_way: Option<UnderWay>,
}

/// The job of the write lane that is being performed.
#[derive(Clone, Copy, Debug)]
struct UnderWay {
    has_flush: bool,
    /// The snapshot that it makes durable.
    snapshot: Option<LogIndex>,
}

/// What a job of the write lane made durable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Written {
    /// Every persist up to this one, if there was one.
    pub io: Option<IoId>,
    /// The snapshot up to this entry.
    pub snapshot: Option<LogIndex>,
    /// Entries whose repair is durable, or was cancelled because they were released.
    pub archived: Vec<LogIndex>,
}

impl Store {
    /// Makes an empty log that belongs to `identity`'s node.
    ///
    /// The first segment is durable before the identity is renamed into place, so an identity without a segment means
    /// damage. An interrupted call leaves no identity, and can be repeated.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if there is an identity or a log; [`StorageError::Disk`].
    pub fn format(disk: &mut impl Disk, identity: &Identity) -> Result<(), StorageError> {
        create_log(disk, &Owner::of(identity.whose()), Self::is_left_by_format)?;
        write_identity(disk, identity)
    }

    /// Whether an interrupted [`format`](Self::format) can have left this file.
    #[doc(hidden)]
    #[must_use]
    pub fn is_left_by_format(file: FileName, len: u64) -> bool {
        let is_header =
            file == FileName::Segment(SEGMENT_FIRST) && len <= SEGMENT_HEADER_BYTES as u64;
        is_header || matches!(file, FileName::IdentityTemporary | FileName::Vote)
    }

    /// An empty log that consists of the first segment's header.
    pub(super) fn empty(owner: Owner, limits: &Limits) -> Self {
        Self {
            log: Log::empty(owner, limits),
            archive: Archive::new(Places::default(), limits),
            snapshots: Snapshots::new(limits.snapshot_chunk_bytes_max, None, Vec::new()),
            scrub: Scrub::default(),
            stranded: Stranded::default(),
            reconfigured: LogPosition::default(),
            under_way: None,
        }
    }

    /// Reads the directory's identity file.
    ///
    /// # Errors
    /// [`StorageError::NoIdentity`], [`StorageError::IdentityDamaged`],
    /// [`StorageError::UnknownVersion`] or [`StorageError::Disk`].
    pub fn read_identity(disk: &mut impl Disk) -> Result<Identity, StorageError> {
        read_identity(disk)
    }

    /// Opens the log of `node`, truncates a torn tail, and makes the rest durable. Reads the newest snapshot, the
    /// indices of the segments that it covers, and all other segments in full. Uses the segment size, the slack and the
    /// snapshot chunk size from `limits`.
    ///
    /// # Errors
    /// The directory is empty, foreign, damaged or of a newer version, or the disk failed. Each error names the remedy.
    pub fn open(
        disk: &mut impl Disk,
        cluster: ClusterId,
        group: GroupId,
        node: NodeId,
        limits: &Limits,
    ) -> Result<(Self, Recovered), StorageError> {
        let owner = Owner::new(cluster, group, node);
        let (store, recovered) = Self::open_loading(disk, &owner, limits, Load::Whole)?;
        // Only a replica reads stranded records, and releases them.
        Ok((Self { stranded: Stranded::default(), ..store }, recovered))
    }

    /// Like [`open`](Self::open); `load` says how much of the snapshot is kept in memory.
    pub(crate) fn open_loading(
        disk: &mut impl Disk,
        owner: &Owner,
        limits: &Limits,
        load: Load,
    ) -> Result<(Self, Recovered), StorageError> {
        let Opened { log, archive, snapshots, stranded, reconfigured, recovered } =
            recover(disk, owner, limits, load)?;
        let scrub = Scrub::knowing(&recovered.damaged);
        Ok((
            Self { log, archive, snapshots, scrub, stranded, reconfigured, under_way: None },
            recovered,
        ))
    }

    /// Queues a change. Its records replace all entries from the first record's index on, and cannot be read back until
    /// they are durable. A reset waits until its snapshot is durable.
    ///
    /// # Panics
    /// If the persist is not newer than the last, its records are not consecutive or leave a gap, or
    /// the snapshot of its reset was never handed over.
    pub fn persist(&mut self, persist: Persist) {
        if let Some(reset) = &persist.reset {
            assert!(self.snapshots.is_known(reset.snapshot), "the snapshot comes before the reset");
            self.archive.take_committed(&self.log, reset.base.index.next());
        }
        self.log.persist(persist);
    }

    /// Lets a reset archive the entries up to `index`, which the last persist did not know to be committed.
    pub(crate) fn note_committed(&mut self, index: LogIndex) {
        self.log.note_committed(index);
    }

    /// After a reset: archives the stranded records of the `committed` log that precede the new log.
    pub(crate) fn archive_stranded(&mut self, committed: LogOutline) {
        self.stranded.archive(committed, self.first_index().previous(), self.archive.places_mut());
    }

    /// Queues a snapshot. It is written in pieces between flushes, and becomes durable after every persist queued
    /// before it. It replaces a snapshot that is still queued, unless a queued reset refers to that one.
    ///
    /// # Panics
    /// If it is older than the last one, or its length is not what its description says.
    pub fn save_snapshot(&mut self, snapshot: Snapshot) {
        let Snapshot { meta, bytes } = snapshot;
        assert_eq!(meta.bytes, bytes.len() as u64, "a snapshot is handed over whole");
        let checksum = meta.checksum;
        self.write_snapshot(SnapshotWrite::Begin(meta.into()));
        self.write_snapshot(SnapshotWrite::Append(bytes));
        self.write_snapshot(SnapshotWrite::Finish { checksum });
    }

    /// Like [`save_snapshot`](Self::save_snapshot), a step at a time. The caller bounds the
    /// [bytes that wait](Self::unwritten_snapshot_bytes).
    pub(crate) fn write_snapshot(&mut self, write: SnapshotWrite) {
        let is_named = |index| self.log.queued_resets().any(|reset| reset.snapshot == index);
        self.snapshots.write(write, self.log.last_io(), is_named);
    }

    /// Bytes of snapshots that wait in memory for a job.
    pub(crate) fn unwritten_snapshot_bytes(&self) -> u64 {
        self.snapshots.unwritten_bytes()
    }

    /// Keeps the files of these snapshots, which followers are getting, until they are left out of a later call.
    pub(crate) fn pin_snapshots(&mut self, indices: impl Iterator<Item = LogIndex>) {
        self.snapshots.pin(indices);
    }

    /// A job for the write lane; none if there is nothing to do, or while one is under way. It makes
    /// queued changes durable, all of them unless they exceed a whole segment; besides, it writes at
    /// most one piece of a snapshot and deletes at most one segment.
    pub fn next_write(&mut self, id: JobId) -> Option<Job> {
        if self.under_way.is_some() {
            return None;
        }
        let mut ops = Vec::new();
        // Delete first: on a full disk this frees the space that the writes need.
        self.delete_oldest(&mut ops);
        let has_flush = self.write_flush(&mut ops);
        let snapshot = self.snapshots.next_piece(self.log.owner(), self.log.flushed_io(), &mut ops);
        if ops.is_empty() {
            return None;
        }
        self.under_way = Some(UnderWay { has_flush, snapshot });
        Some(Job { id, lane: Lane::Write, ops })
    }

    /// Adds a flush of the log's persists and the archive's copies. Returns false if there is nothing to write.
    fn write_flush(&mut self, ops: &mut Vec<DiskOp>) -> bool {
        let Self { log, archive, snapshots, .. } = self;
        let batch = log.next_batch(snapshots);
        let copies = archive.copies_that_fit(log, batch.records_bytes);
        let records = copies.iter().map(|copy| &copy.record);
        let Some(mut draft) = log.begin_flush(batch, records, snapshots, ops) else { return false };
        for copy in copies {
            archive.write_copy(copy, |record| log.push_copy(&mut draft, record));
        }
        log.finish_flush(draft, ops);
        true
    }

    /// Deletes the oldest segment if nothing in it is needed. Returns whether it did.
    fn delete_oldest(&mut self, ops: &mut Vec<DiskOp>) -> bool {
        let may_go = self.log.can_spare_oldest()
            && !self.stranded.needs_segment(self.log.segments().first())
            && self.archive.places().first_segment() != Some(self.log.segments().first());
        if may_go {
            self.log.delete_oldest(ops);
        }
        may_go
    }

    /// Deletes all unneeded segments at once, to free space on a full disk. Safe while a job is under way: these
    /// segments are not needed, whether or not that job completes.
    pub fn delete_all_that_may_go(&mut self, ops: &mut Vec<DiskOp>) {
        while self.delete_oldest(ops) {}
    }

    /// The job of the write lane has succeeded: what it carried is durable.
    ///
    /// # Panics
    /// If none is under way.
    pub fn write_done(&mut self) -> Written {
        let done = self.under_way.take().expect("a job of the write lane was under way");
        if done.snapshot.is_some() {
            self.snapshots.saved();
        }
        let io = if done.has_flush { self.log.flush_done() } else { None };
        let archived = if done.has_flush { self.archive.flush_done(&self.log) } else { Vec::new() };
        Written { io, snapshot: done.snapshot, archived }
    }

    /// Sets whether the open segment is filled ahead of small flushes, which makes their syncs quicker. Off at first.
    /// The filler takes up to 256 KiB that [`disk_bytes`](Self::disk_bytes) leaves out, so switch it off when space
    /// runs short.
    pub fn fill_ahead(&mut self, is_on: bool) {
        self.log.fill_ahead(is_on);
    }

    /// The last position that this node may have acknowledged. It is beyond the log if recovery removed a last write
    /// that may have been torn or corrupt. Pass it to [`Raft::note_possibly_acknowledged`](crate::raft::Raft::note_possibly_acknowledged).
    #[must_use]
    pub fn possibly_acknowledged(&self) -> LogPosition {
        let mark = self.log.high_water_mark();
        if mark.is_discarded { LogPosition::default() } else { mark.position }
    }

    /// Whether the log still lacks a write that was [discarded](Self::discard_torn_write).
    pub(crate) fn lacks_discarded_write(&self) -> bool {
        self.log.high_water_mark().is_discarded
    }

    /// Declares that what recovery removed from a stopped node's log was never acknowledged. If it was, and no other
    /// running member has it, it is lost. Returns whether there was such a write.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn discard_torn_write(disk: &mut impl Disk) -> Result<bool, StorageError> {
        let owner = Owner::of(read_identity(disk)?.whose());
        let (store, recovered) =
            Self::open_loading(disk, &owner, &Limits::default(), Load::Description)?;
        let term = recovered.term_runs.last().map(|(_, term)| *term).unwrap_or_default();
        let snapshot = recovered.snapshot.map(|it| it.meta.last).unwrap_or_default();
        let known =
            LogPosition { term, index: recovered.last_index }.max(recovered.vouched).max(snapshot);
        let position = store.possibly_acknowledged();
        if position > known {
            let mark = HighWaterMark { position, is_sealed: false, is_discarded: true };
            perform_all(disk, &mark.write_ops(&owner))?;
        }
        Ok(position > known)
    }

    /// The last job of a graceful shutdown. No other may be under way.
    pub(crate) fn close(&mut self, id: JobId) -> Job {
        assert!(self.under_way.is_none());
        let mut ops = Vec::new();
        self.log.close(&self.snapshots, &mut ops);
        Job { id, lane: Lane::Write, ops }
    }

    /// Requests a flush even if nothing is queued, unless the last flush was already empty. The new flush proves that
    /// the previous one was durable, so recovery will not mistake later damage there for a torn write.
    pub fn seal(&mut self) {
        self.log.want_flush(!self.is_sealed());
    }

    /// Whether the last flush is empty, and so needs no [`seal`](Self::seal).
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.log.is_sealed()
    }

    /// Plans a job that reads entries in `first..limit_index`: at least one, then up to `bytes_max` bytes while they
    /// are close together on disk. The plan decodes the job's result. `None` if `first` is not durable, is being
    /// replaced, was purged, or is missing.
    ///
    /// If the log is truncated while the job runs, the job returns the old entries: the caller must compare terms.
    #[must_use]
    pub fn plan_read(
        &self,
        first: LogIndex,
        limit_index: LogIndex,
        bytes_max: usize,
        id: JobId,
    ) -> Option<(Job, ReadPlan)> {
        let plan = self.archive.plan_read(&self.log, first..limit_index, bytes_max)?;
        Some((Job::read(id, [plan.op()]), plan))
    }

    /// The length of an entry's record, and the pages that hold these parts of its payload if it can have any. `None`
    /// where [`plan_read`](Self::plan_read) has no plan.
    pub(crate) fn locate(
        &self,
        index: LogIndex,
        parts: impl Iterator<Item = Range<usize>>,
    ) -> Option<(usize, Option<Pages>)> {
        let slot = self.archive.slot(&self.log, index)?;
        Some((slot.len(), Pages::of(index, slot, parts)))
    }

    /// A job for the read lane that fetches one entry; see [`plan_read`](Self::plan_read).
    #[must_use]
    pub fn plan_read_one(&self, index: LogIndex, id: JobId) -> Option<(Job, ReadPlan)> {
        self.plan_read(index, index.next(), 0, id)
    }

    /// A job for the read lane that fetches `len` bytes of a snapshot's state at `offset`, fewer at
    /// its end; `None` if that snapshot is not saved yet or was deleted.
    #[must_use]
    pub fn plan_snapshot_read(
        &self,
        index: LogIndex,
        offset: u64,
        len: usize,
        id: JobId,
    ) -> Option<Job> {
        Some(Job::read(id, [self.snapshots.read(index, offset, len)?]))
    }

    /// Reads what [`plan_snapshot_read`](Self::plan_snapshot_read) plans, blocking; nothing if the snapshot is gone.
    pub(crate) fn read_snapshot(
        &self,
        disk: &mut impl Disk,
        index: LogIndex,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, StorageError> {
        let op = self.snapshots.read(index, offset, len);
        Ok(op.map(|op| disk.perform(&op)).transpose()?.unwrap_or_default())
    }

    /// Removes the entries before `first` from the log. The removed entries that are listed in `keep` are archived and
    /// stay readable. The entries in `release` leave the archive.
    ///
    /// Removes only entries that the older saved snapshot covers. Removes none while a reset is pending or the log has
    /// not reached the newer snapshot: until then the segment of the reset is needed. Entries that stay in the log for
    /// these reasons must be listed again in a later call.
    ///
    /// # Panics
    /// If `keep` or `release` is not in ascending order.
    pub fn purge(&mut self, first: LogIndex, keep: &[LogIndex], release: &[LogIndex]) {
        assert!(keep.is_sorted(), "entries to keep come in order");
        assert!(release.is_sorted(), "entries to release come in order");
        self.archive.release(release);
        if !self.is_purge_blocked() {
            let first = first.min(self.snapshots.covered().next()).min(self.log.entries().end());
            self.archive.keep(&self.log, first, keep);
            self.log.purge(first);
        }
    }

    /// Whether a reset is pending or the log has not reached its newest snapshot. Until then the segment of the reset
    /// is needed, and nothing may be purged.
    fn is_purge_blocked(&self) -> bool {
        self.log.is_reset_pending() || self.log.entries().end() <= self.snapshots.newest_saved()
    }

    /// Drops the archived entries before the log's first that are not in `live`. Returns, in order, the entries that
    /// need repair: live ones that the archive lacks, and damaged ones in the log.
    ///
    /// Call this after opening the store and after a persist that resets the log. Cleaning waits for the first call.
    ///
    /// # Panics
    /// If `live` is not in ascending order.
    pub fn settle(&mut self, live: &[LogIndex]) -> Vec<LogIndex> {
        self.settle_range(LogIndex::ZERO..LogIndex(u64::MAX), live)
    }

    /// The archived entry that comes `count` after the first one from `from` on.
    pub(crate) fn nth_archived(&self, from: LogIndex, count: usize) -> Option<LogIndex> {
        self.archive.places().indices_from(from).nth(count)
    }

    /// [`settle`](Self::settle) for one of consecutive ranges, of which the last ends at the greatest index.
    pub(crate) fn settle_range(
        &mut self,
        range: Range<LogIndex>,
        live: &[LogIndex],
    ) -> Vec<LogIndex> {
        if !self.is_purge_blocked() {
            self.log.purge(self.first_index());
        }
        self.archive.settle(&self.log, range, live)
    }

    /// Queues repairs: records of committed entries that are missing, before the log's first entry or in the log. A
    /// later [`Written`] reports each, once it is durable or was released.
    pub fn archive(&mut self, records: Vec<Record>) {
        self.archive.queue_repairs(records);
    }

    /// Marks an entry that cannot be read back as missing.
    pub fn mark_damaged(&mut self, index: LogIndex) {
        self.archive.mark_damaged(&mut self.log, index);
    }

    /// Marks an entry that `plan` failed to read as missing, unless it has moved since. Returns whether the entry is
    /// missing now.
    pub fn mark_unreadable(&mut self, plan: &ReadPlan, index: LogIndex) -> bool {
        self.archive.mark_unreadable(&mut self.log, plan, index)
    }

    /// Takes archived entries with their live bytes. Returns the entries of which less than `1 / parts` is live, each
    /// with its dead bytes.
    #[must_use]
    pub fn sparse(&self, entries: &[(LogIndex, u32)], parts: u64) -> Vec<(LogIndex, u64)> {
        self.archive.sparse(entries, parts)
    }

    /// Replaces [`Limits::slack_bytes`].
    pub(crate) fn set_slack(&mut self, bytes: u64) {
        self.archive.set_slack(bytes);
    }

    /// Plans a job that reads live records from the oldest segment, so that they can be moved. `None` if cleaning is
    /// not due, not possible, or already reading. [`take_cleaned`](Self::take_cleaned) must follow.
    pub fn plan_cleaning(&mut self, id: JobId) -> Option<(Job, CleaningPlan)> {
        let plan = self.archive.plan_cleaning(&self.log, self.under_way.is_none())?;
        Some((Job::read(id, plan.ops()), plan))
    }

    /// Handles the result of a [`plan_cleaning`](Self::plan_cleaning) job; `reads` is empty if the file was deleted.
    /// Queues the intact records. Marks the damaged entries as missing and returns them.
    pub fn take_cleaned(&mut self, plan: &CleaningPlan, reads: &[Bytes]) -> Vec<LogIndex> {
        self.archive.take_cleaned(&mut self.log, plan, reads)
    }

    /// Handles a failed read of a [`plan_cleaning`](Self::plan_cleaning) job. A plan of several records is retried with
    /// its first half, to isolate the damaged one. A single record is marked as missing and returned.
    pub fn take_uncleaned(&mut self, plan: &CleaningPlan) -> Vec<LogIndex> {
        self.archive.take_uncleaned(&mut self.log, plan)
    }

    /// Plans the next scrub job for the read lane; `None` if there is nothing to read.
    /// [`take_scrubbed`](Self::take_scrubbed) must follow.
    pub fn plan_scrub(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        let Self { log, archive, snapshots, .. } = self;
        self.scrub.plan(&Stored { log, archive, snapshots }, self.under_way.is_none(), id)
    }

    /// Handles the result of a [`plan_scrub`](Self::plan_scrub) job; `reads` is empty if the file was deleted. For
    /// `is_outdated` see [`ReadPlan::decode_whole`].
    pub fn take_scrubbed(
        &mut self,
        plan: &ScrubPlan,
        reads: &[Bytes],
        is_outdated: impl Fn(&Record) -> bool,
    ) -> Scrubbed {
        let Self { log, archive, snapshots, .. } = self;
        self.scrub.take(Stored { log, archive, snapshots }, plan, reads, is_outdated)
    }

    /// Handles a failed read of a [`plan_scrub`](Self::plan_scrub) job. A plan of several records is retried with its
    /// first half, to isolate the damaged one.
    pub fn take_unscrubbed(&mut self, plan: &ScrubPlan) -> Scrubbed {
        let Self { log, archive, snapshots, .. } = self;
        self.scrub.take_failed(Stored { log, archive, snapshots }, plan)
    }

    /// Bytes that a round reads.
    #[must_use]
    pub fn scrubbed_bytes(&self) -> u64 {
        // With small flushes, checking the headers means reading the whole segments.
        self.live_bytes() + self.disk_bytes()
    }

    /// Number of records, headers and files, other than snapshots, found damaged since the store was opened.
    #[must_use]
    pub fn damaged(&self) -> u64 {
        self.archive.damaged() + self.scrub.damaged()
    }

    /// How many entries are archived.
    #[must_use]
    pub fn archived_entries(&self) -> u64 {
        self.archive.places().len()
    }

    /// The size of an archived entry's record; 0 for any other entry.
    pub(crate) fn archived_entry_bytes(&self, index: LogIndex) -> u64 {
        self.archive.places().slot(index).map_or(0, |slot| slot.len() as u64)
    }

    /// Archived entries, in order.
    pub fn archived(&self) -> impl Iterator<Item = LogIndex> + '_ {
        self.archive.places().iter().map(|(index, _)| index)
    }

    /// Bytes of the records in the log and in the archive.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.log.entries().bytes() + self.archive.places().bytes()
    }

    /// Whether a file is still kept. A read that fails because its file was deleted meanwhile is not a disk failure.
    #[must_use]
    pub fn keeps(&self, file: FileName) -> bool {
        match file {
            FileName::Segment(number) | FileName::Index(number) => {
                number >= self.log.segments().first()
            }
            FileName::Snapshot(index) => self.snapshots.is_saved(index),
            FileName::Identity
            | FileName::IdentityTemporary
            | FileName::SnapshotTemporary
            | FileName::Spare(_)
            | FileName::Vote => true,
        }
    }

    /// The index at which the log begins, even if that entry is missing. Earlier entries may be archived.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        self.log.entries().first()
    }

    /// The seed of the records' checksums.
    #[must_use]
    pub fn record_seed(&self) -> ChecksumSeed {
        self.log.owner().record_seed()
    }

    /// Whether a job of the write lane is under way.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.under_way.is_some()
    }

    /// The number of segment files.
    #[must_use]
    pub fn segments(&self) -> u64 {
        self.log.segments().count()
    }

    /// Bytes in all segments, with the flush under way.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.log.segments().bytes()
    }

    /// Bytes in all files of the log, its indices and snapshots, with what is being written.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.bytes() + self.log.segments().index_bytes() + self.snapshots.bytes()
    }

    /// Checks what must always hold; cheap enough to run after every step of a test.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.log.segments().check_invariants();
        self.archive.places().check_invariants();
        self.check_latest();
    }

    /// Checks the invariants whose cost does not grow with the size of the store.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_latest(&self) {
        let oldest = self.log.segments().first();
        let archived_in = self.archive.places().first_segment().unwrap_or(oldest);
        assert!(archived_in >= oldest, "archived_entries_in_existing_segments");
        self.snapshots.check_invariants();
        let is_covered = self.first_index() == LogIndex(1) || self.snapshots.has_any();
        assert!(is_covered, "snapshot_stands_for_what_is_gone");
        self.log.check_latest();
    }
}

/// For `replica::beliefs`.
#[cfg(feature = "lowered-bounds")]
impl Store {
    pub(crate) fn believed_files(&self) -> Option<Vec<(FileName, u64)>> {
        let files = self.log.segments().files().chain(self.snapshots.files());
        self.under_way.is_none().then(|| files.collect())
    }

    pub(crate) fn believed_entries(&self) -> impl Iterator<Item = LogIndex> {
        let in_log = self.log.entries().first().0..self.log.entries().end().0;
        self.archive.places().iter().map(|(index, _)| index).chain(in_log.map(LogIndex))
    }

    pub(crate) fn believed_place(&self, index: LogIndex) -> Option<(FileName, Range<u64>)> {
        let slot = self.archive.slot(&self.log, index)?;
        Some((FileName::Segment(slot.segment()), slot.offset()..slot.end()))
    }
}
