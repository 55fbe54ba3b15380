//! Logs in recycled files, as builds of level 8 wrote them: old bytes never pass for new ones, or for corruption.

use super::*;

const FILE: FileName = FileName::Segment(1);

/// Entries 1 to 4 in flushes of version 4, old records behind them, and a spare file.
fn recycled() -> (Store, SimDisk) {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    [1, 3].into_iter().for_each(|first| writer.append_durably(3, first, &[48; 2]));
    let mut bytes = writer.disk.bytes_of(FILE);
    for (Place { segment, offset }, _) in flushes(&writer.disk) {
        let header = &mut bytes[offset as usize..];
        header[11] = 4;
        let covered = [&header[8..104], &segment.to_le_bytes(), &offset.to_le_bytes()].concat();
        header[..8]
            .copy_from_slice(&Owner::new(CLUSTER, GROUP, NODE).checksum(&covered).to_le_bytes());
    }
    bytes.extend(record(5, 2, 48).bytes().repeat(4));
    let spare = FileName::parse("0000000000000007.spare").unwrap();
    (writer.store, writer.disk.with(FILE, bytes).with(spare, vec![7; 500]))
}

#[test]
fn the_log_opens_whole_and_its_old_bytes_are_deleted() {
    let (_, mut disk) = recycled();
    let (store, recovered) = open(&mut disk, SEGMENT_BYTES_LARGE).unwrap();
    assert_eq!(
        (recovered.last_index, recovered.torn_bytes, recovered.damaged),
        (LogIndex(4), 0, vec![])
    );
    assert_eq!(store.possibly_acknowledged().index, LogIndex(4));
    assert_eq!(disk.segments().map(|file| disk.size(file)).sum::<u64>(), store.bytes());
}

#[test]
fn a_bad_record_in_the_last_flush_is_possibly_acknowledged() {
    let (store, disk) = recycled();
    let (_, offset, _) = place_of(&store, LogIndex(4));
    let (store, recovered) = open(&mut disk.flipped(FILE, offset, 0), SEGMENT_BYTES_LARGE).unwrap();
    assert_eq!((recovered.last_index, recovered.damaged), (LogIndex(2), vec![]));
    assert_eq!(store.possibly_acknowledged().index, LogIndex(4));
}

#[test]
fn an_old_record_that_shows_through_a_damaged_flush_is_not_taken_for_its_entry() {
    let (store, mut disk) = recycled();
    // A deposed leader's entry 1 lay in the deleted segment, and the disk has lost the write over it.
    let (_, offset, len) = place_of(&store, LogIndex(1));
    disk.overwrite_at_rest(FILE, offset, record(1, 2, 48).bytes());
    disk.overwrite_at_rest(FILE, offset + len as u64, &[7; 32]);
    let (_, recovered) = open(&mut disk, SEGMENT_BYTES_LARGE).unwrap();
    assert_eq!((recovered.last_index, recovered.vouched.index), (LogIndex(0), LogIndex(4)));
}
