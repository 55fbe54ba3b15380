//! Segments that overwrite the files of deleted ones: old bytes never pass for new ones, or for damage.

use super::*;

/// Two records of this length make a flush that fills a segment. All flushes of that shape lie alike, so whole old
/// records show wherever a write is absent.
const PAYLOAD_BYTES: usize = 48;

fn append_pair(writer: &mut Writer) {
    writer.append_durably(1, writer.latest.last_index().0 + 1, &[PAYLOAD_BYTES; 2]);
}

/// A log up to entry 16, whose first six segments are deleted.
fn with_spares() -> Writer {
    let mut writer = Writer::new();
    writer.store.recycle_segments(true);
    (0..8).for_each(|_| append_pair(&mut writer));
    writer.save_durably(writer.latest.snapshot(12, 0, 10));
    writer.save_durably(writer.latest.snapshot(14, 12, 10));
    writer.crashes.clear();
    writer.purge(LogIndex(13));
    writer
}

fn spares(disk: &SimDisk) -> usize {
    disk.files().into_iter().filter(|file| file.is_spare()).count()
}

fn bytes_on(disk: &SimDisk) -> u64 {
    disk.files().into_iter().map(|file| disk.size(file)).sum()
}

#[test]
fn spares_are_bounded_counted_and_overwritten() {
    let mut writer = with_spares();
    assert_eq!(spares(&writer.disk), 4);
    let uncounted = bytes_on(&writer.disk) - writer.store.disk_bytes();
    writer.append_durably(1, 17, &[1]);
    let (file, offset, len) = place_of(&writer.store, LogIndex(17));
    assert_eq!(spares(&writer.disk), 3);
    assert!(writer.disk.size(file) > offset + len as u64 + 64, "old bytes follow");
    assert_eq!(bytes_on(&writer.disk) - writer.store.disk_bytes(), uncounted);
    let recovered = writer.reopen();
    assert_eq!((recovered.torn_bytes, recovered.damaged, spares(&writer.disk)), (0, vec![], 0));
}

#[test]
fn no_old_byte_is_kept_by_an_idle_log_or_once_recycling_is_off() {
    let ends: [fn(&mut Store); 2] = [Store::seal, |store| store.recycle_segments(false)];
    for end in ends {
        let mut writer = with_spares();
        writer.append_durably(1, 17, &[1]);
        end(&mut writer.store);
        writer.write_all();
        let segments: u64 = writer.disk.segments().map(|file| writer.disk.size(file)).sum();
        assert_eq!((spares(&writer.disk), segments), (0, writer.store.bytes()));
    }
}

#[test]
fn a_power_failure_at_any_operation_leaves_a_prefix_and_no_damage() {
    let mut writer = with_spares();
    append_pair(&mut writer);
    writer.append_durably(1, 19, &[1]);
    append_pair(&mut writer);
    writer.append_durably(1, 22, &[1]);
    writer.store.seal();
    writer.write_all();
    let mut states = 0;
    for Crash { disk, logs, own } in &writer.crashes {
        for left in disk.crash_states() {
            let (_, recovered) = open(&mut left.clone()).unwrap();
            assert!(recovered.damaged.iter().all(|it| it.file == FileName::Vote), "{recovered:?}");
            assert_belongs_together(left, logs, *own, &writer.snapshots);
            states += 1;
        }
    }
    assert!(states > 300, "{states} states are too few to mean anything");
}

#[test]
fn a_closed_segment_that_was_recycled_has_a_usable_index_and_scrubs_clean() {
    let mut writer = with_spares();
    writer.append_durably(1, 17, &[1]);
    let (file, ..) = place_of(&writer.store, LogIndex(17));
    (0..2).for_each(|_| append_pair(&mut writer));
    writer.save_durably(writer.latest.snapshot(21, 14, 10));
    assert_eq!(scrub(&mut writer.store, &mut writer.disk), []);
    // Only a start that reads the segment in spite of its index would find this.
    let (_, offset, _) = place_of(&writer.store, LogIndex(17));
    assert_eq!(open(&mut writer.disk.flipped(file, offset, 0)).unwrap().1.damaged, []);
}

#[test]
fn a_flipped_bit_before_the_last_flush_is_damage_and_costs_no_earlier_entry() {
    let mut writer = with_spares();
    (0..2).for_each(|_| append_pair(&mut writer));
    let (file, offset, len) = place_of(&writer.store, LogIndex(18));
    for at in 0..writer.disk.size(file) {
        let (_, recovered) = open(&mut writer.disk.flipped(file, at, 2)).unwrap();
        assert_ne!(recovered.damaged, [], "byte {at}");
        assert_eq!(recovered.vouched.index.max(recovered.last_index), LogIndex(20), "byte {at}");
        let is_in_body = (offset + (len - PAYLOAD_BYTES) as u64..offset + len as u64).contains(&at);
        // A segment without a header may have reset the log, which leaves only the committed entries certain.
        let kept = if at < SEGMENT_HEADER_BYTES as u64 { 14 } else { 16 + u64::from(is_in_body) };
        assert!(recovered.last_index >= LogIndex(kept), "byte {at}");
    }
}

#[test]
fn an_old_record_that_shows_through_a_damaged_flush_is_not_taken_for_its_entry() {
    let mut writer = with_spares();
    writer.append_durably(3, 17, &[PAYLOAD_BYTES; 2]);
    writer.append_durably(3, 19, &[1]);
    // A deposed leader's entry 17 lay in the deleted segment, and the disk has lost the write over it.
    let (file, offset, len) = place_of(&writer.store, LogIndex(17));
    writer.disk.overwrite_at_rest(file, offset, record(17, 2, PAYLOAD_BYTES).bytes());
    writer.disk.overwrite_at_rest(file, offset + len as u64, &[7; 32]);
    let (_, recovered) = open(&mut writer.disk).unwrap();
    assert_eq!((recovered.last_index, recovered.vouched.index), (LogIndex(16), LogIndex(19)));
}
