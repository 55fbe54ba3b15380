//! Flushes that overwrite a segment's preallocated filler: recovery never mistakes filler for data, or data for filler.

use super::log::assert_recovers_between;
use super::*;

/// A segment size that holds a few flushes, with filler left after the last one.
const SEGMENT_BYTES: u64 = 1_000;

fn filling(sector_bytes: u64, segment_bytes_max: u64) -> Writer {
    let mut writer = Writer::new(SimDisk::with_sector_bytes(sector_bytes), segment_bytes_max);
    writer.store.fill_ahead(true);
    writer.append_durably(1, 1, &[40]);
    writer
}

#[test]
fn small_flushes_seldom_grow_the_file_and_large_ones_are_written_once() {
    let mut writer = filling(512, SEGMENT_BYTES_LARGE);
    let mut sizes = BTreeSet::new();
    for index in 2..100 {
        writer.append_durably(1, index, &[40]);
        sizes.insert(writer.disk.size(writer.tail()));
    }
    assert_eq!(sizes.len(), 3);
    writer.append_durably(1, 100, &[40_000]);
    assert_eq!(writer.disk.size(writer.tail()), writer.store.bytes());
}

#[test]
fn a_power_failure_at_any_operation_leaves_a_prefix_and_no_damage() {
    for sector_bytes in [SECTOR_BYTES_SMALL, 64, 512] {
        let (mut writer, mut crashes) = (filling(sector_bytes, SEGMENT_BYTES), Vec::new());
        for (index, len) in (2..).zip([70, 20, 300, 1, 90, 200]) {
            writer.append(1, index, &[len]);
            writer.flush_with(|disk, durable, begun| {
                crashes.extend(disk.crash_states().into_iter().map(|disk| (disk, durable, begun)));
            });
        }
        assert_eq!(writer.store.segments(), 3);
        for (disk, durable, begun) in crashes {
            assert_eq!(open(&mut disk.clone(), SEGMENT_BYTES).unwrap().1.damaged, []);
            assert_recovers_between(&disk, &writer.states, durable, begun);
        }
    }
}

#[test]
fn an_overwrite_that_stops_at_any_byte_is_torn() {
    let mut writer = filling(512, SEGMENT_BYTES);
    let (file, old) = (writer.tail(), writer.disk.bytes_of(writer.tail()));
    writer.append_durably(1, 2, &[70]);
    let new = writer.disk.bytes_of(file);
    for cut in writer.places[1].1 as usize..writer.store.bytes() as usize {
        let mut disk = writer.disk.with(file, [&new[..cut], &old[cut..]].concat());
        let torn = (writer.states[1].clone(), LogPosition::default());
        assert_eq!(recover_damaged(&mut disk), Ok(torn), "cut at {cut}");
    }
}

#[test]
fn filler_is_not_reported_as_torn_and_a_blanked_flush_is() {
    let mut writer = filling(512, SEGMENT_BYTES);
    writer.append_durably(1, 2, &[40]);
    let torn_bytes = |mut disk| open(&mut disk, SEGMENT_BYTES).unwrap().1.torn_bytes;
    assert_eq!(torn_bytes(writer.disk.clone()), 0);
    let ((file, start), end) = (writer.places[1], writer.store.bytes());
    let mut bytes = writer.disk.bytes_of(file);
    bytes[start as usize..end as usize].fill(0);
    assert_eq!(torn_bytes(writer.disk.with(file, bytes)), end - start);
}

#[test]
fn a_flipped_bit_in_filler_costs_nothing_and_one_before_it_is_repaired() {
    let mut writer = filling(512, SEGMENT_BYTES);
    writer.append_durably(1, 2, &[40]);
    let file = writer.tail();
    for offset in (0..writer.disk.size(file)).filter(|at| !writer.is_in_last_header(file, *at)) {
        let mut disk = writer.disk.flipped(file, offset, 3);
        assert_repairable(&disk, &writer.latest, &format!("byte {offset}"));
        if offset >= writer.store.bytes() {
            assert_eq!(recover(&mut disk).as_ref(), Ok(&writer.latest));
        }
    }
}

#[test]
fn the_recovery_of_a_damaged_flush_before_filler_can_be_interrupted() {
    let mut writer = filling(512, SEGMENT_BYTES);
    writer.append_durably(1, 2, &[40]);
    let (file, offset, _) = place_of(&writer.store, LogIndex(2));
    let vouched = |disk: &mut SimDisk| open(disk, SEGMENT_BYTES).map(|(_, found)| found.vouched);
    interrupt(&writer.disk.flipped(file, offset, 0), vouched, |mut left, at| {
        assert_eq!(vouched(&mut left), Ok(writer.latest.last()), "failed at {at:?}");
    });
}

#[test]
fn filler_in_the_place_of_a_lost_write_does_not_end_the_log() {
    let mut writer = filling(512, SEGMENT_BYTES);
    let (file, old) = (writer.tail(), writer.disk.bytes_of(writer.tail()));
    writer.append_durably(1, 2, &[40]);
    writer.append_durably(1, 3, &[40]);
    let mut bytes = writer.disk.bytes_of(file);
    let third = writer.places[2].1 as usize;
    bytes[..third].copy_from_slice(&old[..third]);
    assert_repairable(&writer.disk.with(file, bytes), &writer.latest, "the second flush is lost");
}

#[test]
fn a_message_that_looks_like_filler_is_kept() {
    let Writer { mut disk, mut store, mut latest, .. } = filling(512, SEGMENT_BYTES);
    // The payload is a copy of filler, with the same alignment, and reaches to the very end of its flush.
    let file = disk.bytes_of(FileName::Segment(1));
    let payload = &file[file.len() - 256 + engine::record::RECORD_HEADER_BYTES..];
    let records = vec![record_of(EntryKind::Commands, 2, 1, payload)];
    let persist = Persist { io: IoId(2), hard_state: latest.hard_state, reset: None, records };
    latest.apply(&persist);
    store.persist(persist);
    write_and_crash(&mut store, &mut disk);
    assert_eq!(recover(&mut disk), Ok(latest));
}
