//! Helpers that all recovery tests use to drive a store and its disk.

use super::*;

pub(super) const CLUSTER: ClusterId = ClusterId([7; 16]);
pub(super) const GROUP: GroupId = GroupId(0);
pub(super) const NODE: NodeId = NodeId(1);
/// Segments so small that a few flushes fill one.
pub(super) const SEGMENT_BYTES_SMALL: u64 = 400;
/// A segment size that no recovery test reaches.
pub(super) const SEGMENT_BYTES_LARGE: u64 = 1 << 20;
/// A sector size so small that even a flush of a few bytes can be torn.
pub(super) const SECTOR_BYTES_SMALL: u64 = 32;
/// A segment size that holds only a few entries.
pub(super) const SEGMENT_BYTES: u64 = 2_048;
/// The Raft term of all entries in single-term test logs.
pub(super) const TERM: Term = Term(1);

pub(super) fn identity() -> Identity {
    let members = vec![(NODE, "localhost:1".to_owned())];
    Identity::founder(CLUSTER, GROUP, NODE, members)
}

pub(super) fn position_of(record: &Record) -> LogPosition {
    LogPosition { term: record.term(), index: record.index() }
}

pub(super) fn formatted(mut disk: SimDisk, node: NodeId) -> SimDisk {
    Store::format(&mut disk, &Identity { node, ..identity() }).expect("the directory is empty");
    disk
}

pub(super) fn open(
    disk: &mut SimDisk,
    segment_bytes_max: u64,
) -> Result<(Store, Recovered), StorageError> {
    let limits = Limits { segment_bytes_max, ..Limits::default() };
    Store::open(disk, CLUSTER, GROUP, NODE, &limits)
}

pub(super) fn record_of(kind: EntryKind, index: u64, term: u64, payload: &[u8]) -> Record {
    let mut builder = RecordBuilder::default();
    builder.payload_mut().extend_from_slice(payload);
    let seed = ChecksumSeed::of(CLUSTER, GROUP);
    let hlc = Hlc(term * 1_000 + index);
    builder.seal(seed, GROUP, LogIndex(index), Term(term), hlc, kind)
}

pub(super) fn record(index: u64, term: u64, payload_len: usize) -> Record {
    record_of(EntryKind::Commands, index, term, &vec![(index * 31 + term * 7) as u8; payload_len])
}

/// A snapshot of a log whose entries are all of [`TERM`].
pub(super) fn snapshot(last: u64, base: u64) -> Snapshot {
    let bytes = vec![last as u8; 30];
    let position = |index| LogPosition {
        term: if index > 0 { TERM } else { Term::ZERO },
        index: LogIndex(index),
    };
    let meta = SnapshotMeta {
        last: position(last),
        stamp: Hlc(last),
        base: position(base),
        term_runs: vec![(LogIndex(base.max(1)), TERM)],
        membership: (LogIndex::ZERO, Membership::new(vec![NODE])),
        bytes: bytes.len() as u64,
        checksum: ChecksumSeed(0).checksum(&bytes),
    };
    Snapshot { meta, bytes: Bytes::from(bytes) }
}

pub(super) fn write_all(store: &mut Store, disk: &mut SimDisk) {
    while let Some(job) = store.next_write(JobId(1)) {
        job.perform(disk).result.unwrap();
        store.write_done();
    }
}

/// Writes all that is queued; then the power fails.
pub(super) fn write_and_crash(store: &mut Store, disk: &mut SimDisk) {
    write_all(store, disk);
    disk.lose_power();
}

/// Runs one full scrub, tolerating medium errors; returns the damage found.
pub(super) fn scrub(store: &mut Store, disk: &mut SimDisk) -> Vec<Scrubbed> {
    let mut found = Vec::new();
    while let Some((job, plan)) = store.plan_scrub(JobId(1)) {
        let scrubbed = match job.perform(disk).result {
            Ok(reads) => store.take_scrubbed(&plan, &reads, |_| false),
            Err(DiskError { is_medium: true, .. }) => store.take_unscrubbed(&plan),
            Err(error) => panic!("{error}"),
        };
        found.extend(Some(scrubbed).filter(|scrubbed| *scrubbed != Scrubbed::Whole));
    }
    found
}

/// An entry's record; `None` if the store lacks it.
pub(super) fn read(store: &Store, disk: &mut SimDisk, index: LogIndex) -> Option<Record> {
    let (job, plan) = store.plan_read_one(index, JobId(0))?;
    let reads = job.perform(disk).result.expect("the disk works");
    Some(plan.decode(store.record_seed(), &reads).expect("the record is intact").remove(0))
}

/// File, offset and length of an entry's record.
pub(super) fn place_of(store: &Store, index: LogIndex) -> (FileName, u64, usize) {
    let (job, _) = store.plan_read_one(index, JobId(0)).expect("the store has it");
    let [DiskOp::Read { file, offset, len }] = job.ops[..] else { panic!("one read: {job:?}") };
    (file, offset, len)
}

/// Every flush header, with its location.
pub(super) fn flushes(disk: &SimDisk) -> Vec<(Place, FlushHeader)> {
    let mut places = Vec::new();
    for segment in 1.. {
        let Some(bytes) = disk.contents(FileName::Segment(segment)) else { return places };
        let mut offset = SegmentHeader::decode(&bytes).unwrap().header_bytes() as u64;
        while offset < bytes.len() as u64 {
            let place = Place { segment, offset };
            let header = &bytes[offset as usize..];
            let header = FlushHeader::decode(&Owner::new(CLUSTER, GROUP, NODE), place, header);
            places.push((place, header.unwrap()));
            offset += header.unwrap().flush_bytes();
        }
    }
    places
}

/// Offset and number of every bit in `len` bytes.
pub(super) fn bits(len: u64) -> impl Iterator<Item = (u64, u32)> {
    (0..len).flat_map(|offset| (0..8).map(move |bit| (offset, bit)))
}

/// Test helpers to inspect and corrupt a simulated data directory.
pub(super) trait Directory {
    fn bytes_of(&self, file: FileName) -> Vec<u8>;
    fn size(&self, file: FileName) -> u64;
    fn files(&self) -> Vec<FileName>;
    fn segments(&self) -> impl Iterator<Item = FileName>;
    /// Drops all that was not synced.
    fn lose_power(&mut self);
    fn delete(&mut self, file: FileName);
    /// A copy with one bit flipped.
    fn flipped(&self, file: FileName, offset: u64, bit: u32) -> Self;
    /// A copy in which `file` holds `bytes`.
    fn with(&self, file: FileName, bytes: Vec<u8>) -> Self;
    /// A copy that lacks `files`.
    fn without(&self, files: impl IntoIterator<Item = FileName>) -> Self;
}

impl Directory for SimDisk {
    fn bytes_of(&self, file: FileName) -> Vec<u8> {
        self.contents(file).expect("the file is there")
    }

    fn size(&self, file: FileName) -> u64 {
        self.len_of(file).expect("the file is there")
    }

    fn files(&self) -> Vec<FileName> {
        self.clone().list().unwrap().into_iter().map(|(file, _)| file).collect()
    }

    fn segments(&self) -> impl Iterator<Item = FileName> {
        self.files().into_iter().filter(|file| matches!(file, FileName::Segment(_)))
    }

    fn lose_power(&mut self) {
        self.crash_with(|_, _| UnsyncedOutcome::Lost);
    }

    fn delete(&mut self, file: FileName) {
        self.perform(&DiskOp::Delete { file }).unwrap();
    }

    fn flipped(&self, file: FileName, offset: u64, bit: u32) -> Self {
        let mut disk = self.clone();
        assert!(disk.flip_bit(file, offset, bit));
        disk
    }

    fn with(&self, file: FileName, bytes: Vec<u8>) -> Self {
        let mut disk = self.clone();
        disk.set_contents(file, bytes);
        disk
    }

    fn without(&self, files: impl IntoIterator<Item = FileName>) -> Self {
        let mut disk = self.clone();
        files.into_iter().for_each(|file| disk.delete(file));
        disk
    }
}

/// Runs `action` repeatedly, failing it at each of its disk operations in turn, until it succeeds. After each run,
/// simulates a power failure and calls `check` with every possible crash state and the number of the failed operation.
pub(super) fn interrupt<T>(
    disk: &SimDisk,
    action: impl Fn(&mut SimDisk) -> Result<T, StorageError>,
    check: impl Fn(SimDisk, Option<u64>),
) {
    for operations in 0.. {
        let mut disk = disk.clone();
        disk.fail_after(operations, false);
        let result = action(&mut disk);
        let failed_at = result.is_err().then_some(operations);
        disk.crash_states().into_iter().for_each(|left| check(left, failed_at));
        let Err(error) = result else { return };
        assert!(matches!(error, StorageError::Disk(_)), "{error}");
    }
}
