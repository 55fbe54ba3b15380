//! Segments' index files: they save reads, and never change the result of recovery.

use super::*;

fn open_as(
    disk: &mut impl Disk,
    node: NodeId,
    segment_bytes_max: u64,
) -> Result<(Store, Recovered), StorageError> {
    let limits = Limits { segment_bytes_max, slack_bytes: u64::MAX >> 1, ..Limits::default() };
    Store::open(disk, CLUSTER, GROUP, node, &limits)
}

/// A disk that counts the bytes read from segments.
struct Counting<'a> {
    disk: &'a mut SimDisk,
    segment_bytes: u64,
}

impl Disk for Counting<'_> {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.disk.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let bytes = self.disk.perform(op)?;
        if let DiskOp::Read { file: FileName::Segment(_), .. } = op {
            self.segment_bytes += bytes.len() as u64;
        }
        Ok(bytes)
    }
}

/// The result of recovery, ignoring damaged indices, and the location of each entry.
#[derive(PartialEq, Debug)]
struct Opened {
    recovered: Recovered,
    archived: Vec<LogIndex>,
    places: Vec<(LogIndex, Option<Job>)>,
}

fn opened(disk: &SimDisk, segment_bytes_max: u64) -> Result<Opened, StorageError> {
    let (store, mut recovered) = open_as(&mut disk.clone(), NODE, segment_bytes_max)?;
    store.check_invariants();
    recovered.damaged.retain(|damaged| damaged.damage != Damage::Index);
    let archived: Vec<LogIndex> = store.archived().collect();
    let in_log = (recovered.base.index.next().0..=recovered.last_index.0).map(LogIndex);
    let place = |index| (index, store.plan_read_one(index, JobId(0)).map(|(job, _)| job));
    let places = archived.iter().copied().chain(in_log).map(place).collect();
    Ok(Opened { recovered, archived, places })
}

fn indices(disk: &SimDisk) -> Vec<FileName> {
    disk.files().into_iter().filter(|file| matches!(file, FileName::Index(_))).collect()
}

/// Checks that recovery of a directory gives the same result with and without its index files.
pub(super) fn assert_adds_nothing(disk: &SimDisk, segment_bytes_max: u64) {
    let without = disk.without(indices(disk));
    let (with, without) = (opened(disk, segment_bytes_max), opened(&without, segment_bytes_max));
    assert_eq!(with, without);
}

/// A log that snapshots cover almost entirely, with every second entry archived.
struct Log {
    disk: SimDisk,
    store: Store,
    io: u64,
}

impl Log {
    fn of(node: NodeId) -> Self {
        let mut disk = formatted(SimDisk::new(), node);
        let (mut store, _) = open_as(&mut disk, node, SEGMENT_BYTES).unwrap();
        store.settle(&[]);
        Self { disk, store, io: 0 }
    }

    fn write_all(&mut self) {
        write_all(&mut self.store, &mut self.disk);
    }

    fn append(&mut self, indexes: std::ops::RangeInclusive<u64>) {
        for index in indexes {
            self.io += 1;
            let hard_state = HardState { term: TERM, voted_for: None, commit: LogIndex(index) };
            let records = vec![record(index, TERM.0, (index * 37 % 200) as usize)];
            let io = IoId(self.io);
            self.store.persist(Persist { io, hard_state, reset: None, records });
            self.write_all();
        }
    }
}

/// A log of entries 1 to 200 with snapshots at 170 and 180. It keeps the entries from 161 on; every second earlier
/// entry is archived.
fn log_of(node: NodeId) -> Log {
    let mut log = Log::of(node);
    log.append(1..=170);
    log.store.save_snapshot(snapshot(170, 150));
    log.write_all();
    log.append(171..=180);
    log.store.save_snapshot(snapshot(180, 160));
    log.write_all();
    log.append(181..=200);
    let keep: Vec<LogIndex> = (1..=160).step_by(2).map(LogIndex).collect();
    log.store.purge(LogIndex(161), &keep, &[]);
    log.write_all();
    log
}

#[test]
fn opening_reads_indices_of_what_a_snapshot_stands_for_and_not_the_segments() {
    let log = log_of(NODE);
    let segments = log.store.segments();
    assert!(segments > 20, "{segments} segments");
    assert_eq!(indices(&log.disk).len() as u64, segments - 1, "every closed segment has one");
    let read_bytes = |disk: &SimDisk| {
        let mut counting = Counting { disk: &mut disk.clone(), segment_bytes: 0 };
        open_as(&mut counting, NODE, SEGMENT_BYTES).unwrap();
        counting.segment_bytes
    };
    let without = log.disk.without(indices(&log.disk));
    let (with, without, all) = (read_bytes(&log.disk), read_bytes(&without), log.store.bytes());
    assert!(without >= all, "{without} bytes of {all} are read without indices");
    // The entries after 180 are a tenth of the log. Per segment, two headers and the last flush's header are read too.
    assert!(with < all / 10 + segments * 4 * 104 + 4_096, "{with} bytes of {all} are read");
    assert_adds_nothing(&log.disk, SEGMENT_BYTES);
}

#[test]
fn a_damaged_a_missing_a_foreign_or_another_segments_index_changes_nothing() {
    let log = log_of(NODE);
    let foreign = log_of(NodeId(2)).disk;
    let whole = opened(&log.disk, SEGMENT_BYTES);
    let assert_same = |disk: &SimDisk, case: &str| {
        assert_eq!(opened(disk, SEGMENT_BYTES), whole, "{case}");
    };
    for file in [FileName::Index(1), FileName::Index(7), *indices(&log.disk).last().unwrap()] {
        let bytes = log.disk.bytes_of(file);
        for at in 0..bytes.len() as u64 {
            let mut disk = log.disk.flipped(file, at, (at % 8) as u32);
            assert_same(&disk, &format!("byte {at} of {file}"));
            disk.set_contents(file, bytes[..at as usize].to_vec());
            assert_same(&disk, &format!("{file} cut to {at} bytes"));
        }
        assert_same(&log.disk.without([file]), &format!("no {file}"));
        assert_same(
            &log.disk.with(file, foreign.bytes_of(file)),
            &format!("{file} of another node"),
        );
        for other in indices(&log.disk) {
            assert_same(
                &log.disk.with(file, log.disk.bytes_of(other)),
                &format!("{other} in the place of {file}"),
            );
        }
    }
}

#[test]
fn an_index_that_is_missing_or_damaged_is_written_again_as_it_was() {
    let log = log_of(NODE);
    for file in indices(&log.disk).into_iter().take(20) {
        for mut disk in [log.disk.without([file]), log.disk.flipped(file, 90, 1)] {
            open_as(&mut disk, NODE, SEGMENT_BYTES).unwrap();
            assert_eq!(disk.bytes_of(file), log.disk.bytes_of(file));
        }
    }
}

/// A closed segment can be reopened, and grow, if a crash tore its newly created successor.
#[test]
fn an_index_from_before_a_segment_grew_counts_no_more() {
    let mut log = Log::of(NODE);
    let mut index = 0;
    while log.store.segments() < 3 {
        index += 1;
        log.append(index..=index);
    }
    let older = log.disk.bytes_of(FileName::Index(2));
    log.disk.set_contents(FileName::Segment(3), vec![0; 64]);
    let (store, recovered) = open_as(&mut log.disk, NODE, 2 * SEGMENT_BYTES).unwrap();
    assert_eq!(log.disk.contents(FileName::Index(2)), None, "segment 2 is not closed any more");
    (log.store, log.io) = (store, 0);
    log.store.settle(&[]);
    log.append(recovered.last_index.next().0..=60);
    log.store.save_snapshot(snapshot(60, 0));
    log.write_all();
    assert_adds_nothing(&log.disk, SEGMENT_BYTES);
    let whole = opened(&log.disk, SEGMENT_BYTES);
    log.disk.set_contents(FileName::Index(2), older);
    assert_eq!(opened(&log.disk, SEGMENT_BYTES), whole);
}

#[test]
fn what_no_snapshot_stands_for_is_read_though_there_is_an_index() {
    let log = log_of(NODE);
    let (store, _) = open_as(&mut log.disk.clone(), NODE, SEGMENT_BYTES).unwrap();
    for (index, is_read) in [(5, false), (171, false), (185, true), (199, true)] {
        let (file, offset, _) = place_of(&store, LogIndex(index));
        let mut disk = log.disk.flipped(file, offset + 20, 0);
        let (mut store, recovered) = open_as(&mut disk, NODE, SEGMENT_BYTES).unwrap();
        assert_eq!(!recovered.damaged.is_empty(), is_read, "entry {index}");
        if is_read {
            assert_eq!(recovered.last_index, LogIndex(index - 1));
            assert_eq!(recovered.vouched.index, LogIndex(200));
        } else {
            assert_eq!(recovered.last_index, LogIndex(200));
            assert_eq!(scrub(&mut store, &mut disk), [Scrubbed::Record(LogIndex(index))]);
        }
    }
}

#[test]
fn when_the_newest_snapshot_is_damaged_nothing_is_taken_from_an_index_on_its_word() {
    let mut log = log_of(NODE);
    for last in [180, 170] {
        let file = FileName::Snapshot(LogIndex(last));
        let len = log.disk.size(file);
        assert!(log.disk.flip_bit(file, len - 1, 0));
        assert_adds_nothing(&log.disk, SEGMENT_BYTES);
    }
}

#[test]
fn a_look_over_the_store_and_an_inspection_find_every_flipped_bit_of_an_index() {
    let log = log_of(NODE);
    let clean = Inspection::of(&mut log.disk.clone()).unwrap();
    assert!(!clean.is_damaged(), "{clean:?}");
    for segment in &clean.segments {
        let is_last = segment.segment == clean.segments.len() as u64;
        assert_eq!(segment.index_bytes.is_none(), is_last, "segment {}", segment.segment);
    }
    let file = FileName::Index(9);
    for at in 0..log.disk.size(file) {
        let (mut store, _) = open_as(&mut log.disk.clone(), NODE, SEGMENT_BYTES).unwrap();
        let mut disk = log.disk.flipped(file, at, 5);
        assert_eq!(scrub(&mut store, &mut disk), [Scrubbed::Index(9)], "byte {at}");
        assert_eq!(scrub(&mut store, &mut disk), [], "it is reported once");
        let found = Inspection::of(&mut disk).unwrap();
        assert_eq!(
            found.damaged,
            [Damaged { file, offset: 0, damage: Damage::Index }],
            "byte {at}"
        );
        assert!(found.is_damaged());
    }
}

/// An index file can have valid checksums and still not match its segment, when an operator restores single files from
/// a copy of the directory.
#[test]
fn an_index_of_another_time_is_whole_and_still_not_believed() {
    let log = log_of(NODE);
    let whole = opened(&log.disk, SEGMENT_BYTES);
    let mut other = Log::of(NODE);
    other.append(1..=5);
    other.store.seal();
    other.write_all();
    other.append(6..=100);
    for segment in 2..10 {
        let file = FileName::Index(segment);
        let mut disk = log.disk.with(file, other.disk.bytes_of(file));
        let found = Inspection::of(&mut disk).unwrap();
        assert_eq!(found.damaged, [Damaged { file, offset: 0, damage: Damage::Index }]);
        assert_eq!(opened(&disk, SEGMENT_BYTES), whole);
        open_as(&mut disk, NODE, SEGMENT_BYTES).unwrap();
        assert_eq!(disk.bytes_of(file), log.disk.bytes_of(file), "the right one is written");
    }
}

#[test]
fn an_index_that_the_disk_does_not_bring_is_as_good_as_a_damaged_one() {
    let log = log_of(NODE);
    let file = FileName::Index(4);
    let mut disk = log.disk.clone();
    assert!(disk.make_unreadable(file, 40, 1));
    let (_, recovered) = open_as(&mut disk, NODE, SEGMENT_BYTES).unwrap();
    assert_eq!(recovered.damaged.len(), 1, "{:?}", recovered.damaged);
    assert_eq!(recovered.last_index, LogIndex(200));
    assert_eq!(disk.bytes_of(file), log.disk.bytes_of(file), "the disk has replaced the sector");
}
