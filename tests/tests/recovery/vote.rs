//! Term and vote are stored in both the log and the vote file, and survive as long as one copy is intact.

use super::*;

const DAMAGED: Damaged = Damaged { file: FileName::Vote, offset: 0, damage: Damage::Vote };

/// Two logs whose last flush has a vote: one of several segments, one of a single segment.
fn logs() -> [Writer; 2] {
    [SEGMENT_BYTES_SMALL, SEGMENT_BYTES_LARGE].map(|segment_bytes_max| {
        let mut writer = written_log(segment_bytes_max);
        writer.append_durably(6, 5, &[9]);
        assert_eq!(writer.latest.hard_state.voted_for, Some(NodeId(6)));
        writer
    })
}

fn assert_opens_undamaged(disk: &mut SimDisk, writer: &Writer) {
    let (_, recovered) = open(disk, SEGMENT_BYTES_SMALL).unwrap();
    assert_eq!((recovered.hard_state, recovered.damaged), (writer.latest.hard_state, vec![]));
}

/// The writer's disk with its last segment zeroed.
fn without_last_segment(writer: &Writer) -> SimDisk {
    writer.disk.with(writer.tail(), vec![0; writer.disk.size(writer.tail()) as usize])
}

#[test]
fn a_log_that_loses_its_last_segment_keeps_what_was_before_it_and_the_vote() {
    for writer in logs() {
        let mut disk = without_last_segment(&writer);
        let (_, recovered) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
        assert_eq!(recovered.damaged.len(), 1, "{:?}", recovered.damaged);
        assert_eq!(recovered.damaged[0].file, writer.tail());
        let state = recover(&mut disk).unwrap();
        let latest = writer.latest.hard_state;
        assert!(
            writer.states.iter().any(|before| before.with_vote_of(latest) == state),
            "{state:?}"
        );
        assert_eq!(state.records.is_empty(), writer.store.segments() == 1);
        assert_eq!(
            (state.hard_state.term, state.hard_state.voted_for),
            (latest.term, latest.voted_for)
        );
        disk.lose_power();
        assert_eq!(recover(&mut disk), Ok(state), "what was recovered is durable");
    }
}

/// The replacement segment accepts writes like any other.
#[test]
fn a_log_that_lost_its_last_segment_goes_on() {
    for mut writer in logs() {
        let mut disk = without_last_segment(&writer);
        let State { records, .. } = recover(&mut disk).unwrap();
        writer.store = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap().0;
        (writer.disk, writer.latest.records) = (disk, records);
        let next = writer.latest.records.len() as u64 + 1;
        for index in next..next + 9 {
            writer.append_durably(7, index, &[100]);
            writer.disk.lose_power();
            assert_eq!(recover(&mut writer.disk).as_ref(), Ok(&writer.latest));
        }
    }
}

#[test]
fn a_vote_that_is_lost_in_both_places_is_no_vote_to_give_again() {
    for writer in logs() {
        let mut disk = without_last_segment(&writer);
        assert!(disk.flip_bit(FileName::Vote, 20, 1));
        let error = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap_err();
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    }
}

#[test]
fn every_flipped_bit_of_the_vote_is_told_by_the_next_start_and_repaired() {
    for writer in logs() {
        for (at, bit) in bits(writer.disk.size(FileName::Vote)) {
            let mut disk = writer.disk.flipped(FileName::Vote, at, bit);
            let (_, recovered) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
            assert_eq!(recovered.damaged, [DAMAGED], "bit {bit} of byte {at}");
            disk.lose_power();
            assert_opens_undamaged(&mut disk, &writer);
        }
    }
}

#[test]
fn a_vote_that_decays_while_the_node_runs_is_found_and_written_again() {
    for writer in logs() {
        let mut disk = writer.disk.clone();
        let mut store = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap().0;
        store.settle(&[]);
        assert!(disk.flip_bit(FileName::Vote, 20, 1));
        assert_eq!(scrub(&mut store, &mut disk), [Scrubbed::File(DAMAGED)]);
        write_and_crash(&mut store, &mut disk);
        assert_opens_undamaged(&mut disk, &writer);
    }
}

/// Directories written by older builds have no vote file.
#[test]
fn a_log_without_a_vote_beside_it_gets_one() {
    for writer in logs() {
        let mut disk = writer.disk.without([FileName::Vote]);
        disk.perform(&DiskOp::SyncDirectory).unwrap();
        assert_opens_undamaged(&mut disk, &writer);
        disk.lose_power();
        assert_eq!(disk.contents(FileName::Vote), writer.disk.contents(FileName::Vote));
    }
}
