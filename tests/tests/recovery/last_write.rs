//! However the end of a log is overwritten, the node remembers how far it may have acknowledged.

use super::*;
use tests::sole_voter::{self, SoleVoter};

fn possibly_acknowledged(disk: &mut SimDisk) -> LogPosition {
    open(disk, SEGMENT_BYTES_SMALL).unwrap().0.possibly_acknowledged()
}

fn blank_from(writer: &Writer, offset: u64) -> SimDisk {
    let mut bytes = writer.disk.bytes_of(writer.tail());
    bytes[offset as usize..].fill(0);
    writer.disk.with(writer.tail(), bytes)
}

#[test]
fn no_flipped_bit_and_no_blank_end_is_forgotten() {
    for writer in [SEGMENT_BYTES_SMALL, SEGMENT_BYTES_LARGE].map(written_log) {
        for offset in 0..writer.disk.size(writer.tail()) {
            for mut disk in
                [writer.disk.flipped(writer.tail(), offset, 3), blank_from(&writer, offset)]
            {
                for start in 0..2 {
                    assert!(
                        possibly_acknowledged(&mut disk) >= writer.latest.last(),
                        "byte {offset}, start {start}"
                    );
                    disk.lose_power();
                }
            }
        }
    }
}

#[test]
fn a_power_loss_during_recovery_forgets_nothing() {
    let mut writer = written_log(SEGMENT_BYTES_LARGE);
    writer.append_durably(5, 5, &[200]);
    let disk = blank_from(&writer, writer.disk.size(writer.tail()) - 128);
    assert_eq!(possibly_acknowledged(&mut disk.clone()), writer.latest.last());
    interrupt(
        &disk,
        |disk| open(disk, SEGMENT_BYTES_LARGE),
        |mut left, at| {
            assert!(possibly_acknowledged(&mut left) >= writer.latest.last(), "operation {at:?}");
        },
    );
}

#[test]
fn a_log_that_is_cut_before_its_last_term_is_reported_and_remembered() {
    let mut writer = written_log(SEGMENT_BYTES_LARGE);
    let len = writer.disk.size(writer.tail());
    (5..8).for_each(|index| writer.append_durably(6, index, &[200]));
    writer.disk.truncate_at_rest(writer.tail(), len);
    assert!(Inspection::of(&mut writer.disk).unwrap().is_damaged());
    assert!(possibly_acknowledged(&mut writer.disk) >= writer.latest.last());
}

#[test]
fn a_lost_change_of_voters_is_known_to_have_been_durable() {
    let mut writer = written_log(SEGMENT_BYTES_LARGE);
    let len = writer.disk.size(writer.tail());
    let voters = Membership::new(vec![NODE, NodeId(9)]);
    let change = record_of(EntryKind::Membership, 5, 5, &voters.encode());
    let (io, hard_state) = (IoId(writer.next_io), writer.latest.hard_state);
    writer.store.persist(Persist { io, hard_state, reset: None, records: vec![change.clone()] });
    let old_vote_file = writer.disk.bytes_of(FileName::Vote);
    write_and_crash(&mut writer.store, &mut writer.disk);
    // If the power failed before the mark was written, the next start writes it.
    let mut interrupted = writer.disk.with(FileName::Vote, old_vote_file);
    open(&mut interrupted, SEGMENT_BYTES_LARGE).unwrap();
    for mut disk in [writer.disk.clone(), interrupted] {
        disk.truncate_at_rest(writer.tail(), len);
        assert_eq!(open(&mut disk, SEGMENT_BYTES_LARGE).unwrap().1.vouched, position_of(&change));
    }
}

#[test]
fn a_discarded_write_stays_discarded_and_a_later_one_is_remembered() {
    let mut writer = written_log(SEGMENT_BYTES_LARGE);
    let intact = writer.latest.last();
    for _ in 0..2 {
        writer.append_durably(5, 5, &[200]);
        writer.disk = blank_from(&writer, writer.disk.size(writer.tail()) - 128);
        assert_eq!(possibly_acknowledged(&mut writer.disk), writer.latest.last());
        for is_first in [true, false] {
            assert_eq!(Store::discard_torn_write(&mut writer.disk).unwrap(), is_first);
            writer.disk.lose_power();
            assert!(possibly_acknowledged(&mut writer.disk) <= intact);
        }
        (writer.store, writer.next_io) =
            (open(&mut writer.disk, SEGMENT_BYTES_LARGE).unwrap().0, 1);
    }
}

#[test]
fn after_a_graceful_shutdown_a_truncated_log_is_reported_and_remembered() {
    let SoleVoter { mut host, .. } = SoleVoter::new(&Limits::default());
    let last = host.replica.raft().last_index();
    let mut shutdown = host.replica.shut_down();
    while let Some(job) = shutdown.next_job() {
        shutdown.on_disk(&job.perform(&mut host.disk));
    }
    assert_eq!(shutdown.outcome(), Some(true));
    assert!(!Inspection::of(&mut host.disk).unwrap().is_damaged());
    for len in (64..=512).step_by(32) {
        let mut disk = host.disk.clone();
        disk.truncate_at_rest(FileName::Segment(1), len);
        let cluster = sole_voter::identity(1, 1).cluster;
        let is_reported = Inspection::of(&mut disk).unwrap().is_damaged();
        let (store, recovered) =
            Store::open(&mut disk, cluster, GROUP, NODE, &Limits::default()).unwrap();
        assert!(
            recovered.last_index < last
                && store.possibly_acknowledged().index >= last
                && is_reported,
            "{len} bytes"
        );
    }
}
