//! Headers that are damaged while the node runs: the scrub finds them, and the records that the next recovery would
//! miss are rewritten beforehand.

use super::*;

const ENTRIES: u64 = 24;
const HARD_STATE: HardState =
    HardState { term: Term(3), voted_for: Some(NODE), commit: LogIndex(ENTRIES) };

fn open(disk: &mut SimDisk, segment_bytes_max: u64) -> Store {
    let (mut store, _) = support::open(disk, segment_bytes_max).unwrap();
    store.settle(&[]);
    store
}

/// A fully committed log with one or two entries per flush.
fn log(segment_bytes_max: u64) -> (Store, SimDisk) {
    let mut disk = formatted(SimDisk::new(), NODE);
    let mut store = open(&mut disk, segment_bytes_max);
    let mut next = 1;
    for io in (1..).map(IoId) {
        let last = (next + io.0 % 2).min(ENTRIES);
        let records = (next..=last).map(|index| record(index, 3, 20)).collect();
        store.persist(Persist { io, hard_state: HARD_STATE, reset: None, records });
        write_and_crash(&mut store, &mut disk);
        if next > ENTRIES {
            return (store, disk);
        }
        next = last + 1;
    }
    unreachable!("it ends")
}

fn has_everything(disk: &mut SimDisk, case: &str) {
    let (state, vouched) = recover_damaged(disk).unwrap();
    assert_eq!(state.records.len() as u64, ENTRIES, "{case}");
    assert_eq!((state.hard_state, vouched), (HARD_STATE, LogPosition::default()), "{case}");
}

#[test]
fn a_flush_whose_header_decays_is_found_and_misses_nothing_at_the_next_start() {
    for segment_bytes_max in [SEGMENT_BYTES_SMALL, SEGMENT_BYTES_LARGE] {
        let (mut store, disk) = log(segment_bytes_max);
        assert_eq!(scrub(&mut store, &mut disk.clone()), [], "an intact log has no damage");
        for (Place { segment, offset }, _) in flushes(&disk) {
            for at in [0, 8, 40, FLUSH_HEADER_BYTES as u64 - 1] {
                let (file, case) =
                    (FileName::Segment(segment), format!("{segment}: {offset}+{at}"));
                let mut disk = disk.clone();
                let mut store = open(&mut disk, segment_bytes_max);
                assert!(disk.flip_bit(file, offset + at, 1));
                let found = scrub(&mut store, &mut disk);
                let [Scrubbed::File(Damaged { damage: Damage::FlushHeader { .. }, .. })] =
                    found[..]
                else {
                    panic!("{case}: {found:?}")
                };
                assert_eq!(scrub(&mut store, &mut disk), [], "{case}: reported once");
                write_and_crash(&mut store, &mut disk);
                store.check_invariants();
                has_everything(&mut disk, &case);
                let mut store = open(&mut disk, segment_bytes_max);
                assert_eq!(scrub(&mut store, &mut disk), [], "{case}: recovery reported it");
            }
        }
    }
}

#[test]
fn a_flush_whose_header_cannot_be_read_misses_nothing_at_the_next_start() {
    let (_, disk) = log(SEGMENT_BYTES_LARGE);
    for (Place { segment, offset }, _) in flushes(&disk) {
        let mut disk = disk.clone();
        let mut store = open(&mut disk, SEGMENT_BYTES_LARGE);
        let file = FileName::Segment(segment);
        assert!(disk.make_unreadable(file, offset + 8, 1));
        let found = scrub(&mut store, &mut disk);
        assert!(matches!(found[..], [Scrubbed::File(_)]), "{offset}: {found:?}");
        write_and_crash(&mut store, &mut disk);
        // Some disks replace an unreadable sector with zeros.
        let mut bytes = disk.bytes_of(file);
        bytes[offset as usize + 8] = 0;
        disk.set_contents(file, bytes);
        has_everything(&mut disk, &format!("flush at {offset}"));
    }
}

/// A record can have several copies: it is copied again when its segment is cleaned or the copy is damaged.
#[test]
fn of_two_copies_that_fill_a_hole_the_newer_one_counts() {
    let (_, disk) = log(SEGMENT_BYTES_LARGE);
    // The last flush is empty, and the one before it holds the last entry.
    let places = flushes(&disk);
    let (flush, _) = places[places.len() - 3];
    let mut disk = disk.clone();
    let mut store = open(&mut disk, SEGMENT_BYTES_LARGE);
    assert!(disk.flip_bit(FileName::Segment(flush.segment), flush.offset, 1));
    for _ in 0..2 {
        store.archive(vec![record(ENTRIES - 2, 3, 20), record(ENTRIES - 1, 3, 20)]);
        write_and_crash(&mut store, &mut disk);
    }
    has_everything(&mut disk, "two copies");
}

#[test]
fn every_flipped_bit_of_a_segments_header_and_of_the_identity_is_told_once() {
    let (_, disk) = log(SEGMENT_BYTES_SMALL);
    let identity_bytes = disk.size(FileName::Identity);
    let segments = (1..4).map(|segment| (FileName::Segment(segment), 64, Damage::SegmentHeader));
    for (file, len, damage) in
        segments.chain([(FileName::Identity, identity_bytes, Damage::Identity)])
    {
        for at in 0..len {
            let mut disk = disk.clone();
            let mut store = open(&mut disk, SEGMENT_BYTES_SMALL);
            assert!(disk.flip_bit(file, at, 5));
            let found = Scrubbed::File(Damaged { file, offset: 0, damage });
            assert_eq!(scrub(&mut store, &mut disk), [found], "byte {at}");
            assert_eq!(scrub(&mut store, &mut disk), [], "byte {at} again");
        }
    }
}
