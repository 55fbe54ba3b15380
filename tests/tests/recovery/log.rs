//! A log without snapshots: recovery after every possible truncation, power failure and bit flip, and after random
//! workloads.

use super::*;

#[test]
fn a_log_cut_at_any_byte_recovers_exactly_the_flushes_that_are_whole() {
    let writer = written_log(SEGMENT_BYTES_LARGE);
    let whole = writer.disk.bytes_of(writer.tail());
    let starts = writer.places.iter().map(|(_, offset)| *offset);
    let ends: Vec<u64> = starts.chain([whole.len() as u64]).collect();
    for cut in 0..=whole.len() {
        let mut disk = writer.disk.with(writer.tail(), whole[..cut].to_vec());
        let flushes = ends.iter().filter(|end| **end <= cut as u64).count().saturating_sub(1);
        let expected = writer.states[flushes].with_vote_of(writer.latest.hard_state);
        assert_eq!(recover(&mut disk).as_ref(), Ok(&expected), "cut at {cut}");
        if cut >= SEGMENT_HEADER_BYTES {
            let len = disk.contents(writer.tail()).unwrap().len() as u64;
            assert_eq!(len, ends[flushes], "the torn tail is gone after a cut at {cut}");
        }
        disk.lose_power();
        assert_eq!(recover(&mut disk), Ok(expected), "what was recovered is durable");
    }
}

#[test]
fn only_the_last_segment_may_end_torn_and_every_other_that_is_cut_short_has_a_hole() {
    let writer = written_log(SEGMENT_BYTES_SMALL);
    assert!(writer.store.segments() >= 3);
    let latest = writer.latest.hard_state;
    let states: Vec<State> = writer.states.iter().map(|state| state.with_vote_of(latest)).collect();
    for file in writer.disk.segments() {
        let mut longer = writer.disk.bytes_of(file);
        longer.extend([0; 8]);
        let whole = longer.len() - 8;
        for cut in (0..whole).chain([longer.len()]) {
            let mut disk = writer.disk.with(file, longer[..cut].to_vec());
            let case = format!("{file} was cut at {cut}");
            if file == writer.tail() {
                let lost = usize::from(cut < whole);
                assert!(states[..states.len() - lost].contains(&recover(&mut disk).unwrap()));
            } else {
                assert_repairable(&disk, states.last().unwrap(), &case);
                recover(&mut disk).unwrap();
                assert_eq!(disk.bytes_of(file).len(), cut, "nothing is cut");
            }
        }
    }
}

/// Checks that the disk recovers to one of the states between `durable` and `begun`, and that the recovered log
/// survives a further power failure and accepts writes.
pub(super) fn assert_recovers_between(
    disk: &SimDisk,
    states: &[State],
    durable: usize,
    begun: usize,
) {
    let mut disk = disk.clone();
    let state = recover(&mut disk).expect("a power failure damages nothing that was durable");
    assert!(
        states[durable..=begun].contains(&state),
        "recovered {state:?}, which is none of the states {durable} to {begun}"
    );
    disk.lose_power();
    assert_eq!(recover(&mut disk), Ok(state.clone()), "what was recovered is durable");
    let (mut store, _) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
    let hard_state = HardState { term: Term(9), ..HardState::default() };
    let next = record(state.records.len() as u64 + 1, 9, 4);
    let persist = Persist { io: IoId(1), hard_state, reset: None, records: vec![next] };
    let mut expected = state;
    expected.apply(&persist);
    store.persist(persist);
    write_and_crash(&mut store, &mut disk);
    assert_eq!(recover(&mut disk), Ok(expected), "the log goes on");
}

#[test]
fn power_failure_at_any_operation_keeps_every_synced_flush_and_nothing_but_a_prefix() {
    let mut crashes = Vec::new();
    let writer = small_log(SECTOR_BYTES_SMALL, SEGMENT_BYTES_SMALL, |writer| {
        writer.flush_with(|disk, durable, begun| {
            let left = disk.crash_states();
            crashes.extend(left.into_iter().map(|disk| (disk, durable, begun)));
        });
    });
    assert!(writer.store.segments() >= 3);
    assert!(crashes.len() > 100, "{} crashes are too few to mean anything", crashes.len());
    for (disk, durable, begun) in crashes {
        assert_recovers_between(&disk, &writer.states, durable, begun);
    }
}

#[test]
fn recovery_can_be_interrupted_at_any_operation() {
    let mut torn = Vec::new();
    let writer = small_log(SECTOR_BYTES_SMALL, SEGMENT_BYTES_SMALL, |writer| {
        writer.flush_with(|disk, durable, begun| {
            let mut disk = disk.clone();
            disk.crash_with(|_, sectors| match sectors {
                0 => UnsyncedOutcome::Kept,
                _ => UnsyncedOutcome::Sectors((0..sectors).map(|at| at > 0).collect()),
            });
            torn.push((disk, durable, begun));
        });
    });
    for (disk, durable, begun) in torn {
        interrupt(
            &disk,
            |disk| open(disk, SEGMENT_BYTES_SMALL),
            |left, _| assert_recovers_between(&left, &writer.states, durable, begun),
        );
    }
}

#[test]
fn an_interrupted_format_is_done_again_and_never_leaves_a_directory_that_does_not_open() {
    let disk = SimDisk::with_sector_bytes(SECTOR_BYTES_SMALL);
    let format = |disk: &mut SimDisk| Store::format(disk, &identity());
    interrupt(&disk, format, |mut left, failed_at| {
        if failed_at.is_some() && Store::read_identity(&mut left) == Err(StorageError::NoIdentity) {
            Store::format(&mut left, &identity()).expect("there is no log yet");
        }
        assert_eq!(recover(&mut left), Ok(State::default()));
    });
}

#[test]
fn a_longer_identity_that_was_left_unfinished_does_not_stick_out_of_the_new_one() {
    let mut disk = SimDisk::new();
    disk.set_contents(FileName::IdentityTemporary, vec![7; 500]);
    Store::format(&mut disk, &identity()).unwrap();
    assert_eq!(Store::read_identity(&mut disk), Ok(identity()));
}

#[test]
fn what_a_killed_process_left_unsynced_is_durable_once_it_was_recovered() {
    let mut killed = Vec::new();
    small_log(512, SEGMENT_BYTES_SMALL, |writer| {
        writer.flush_with(|disk, _, _| killed.push(disk.clone()));
    });
    for mut disk in killed {
        let state = recover(&mut disk).unwrap();
        disk.lose_power();
        assert_eq!(recover(&mut disk), Ok(state));
    }
}

#[test]
fn what_is_recovered_after_a_failed_sync_is_durable_though_the_cache_calls_it_clean() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[10]);
    writer.append(2, 2, &[20]);
    let job = writer.store.next_write(JobId(1)).unwrap();
    writer.disk.fail_after(1, false);
    let error = job.perform(&mut writer.disk).result.unwrap_err();
    assert_eq!(error.operation, "sync");
    let state = recover(&mut writer.disk).unwrap();
    assert_eq!(state, writer.latest, "the cache still has it");
    writer.disk.lose_power();
    assert_eq!(recover(&mut writer.disk), Ok(state));
}

#[test]
fn a_flipped_bit_is_a_hole_or_looks_like_a_torn_tail_but_is_never_served() {
    for segment_bytes_max in [SEGMENT_BYTES_SMALL, SEGMENT_BYTES_LARGE] {
        let writer = written_log(segment_bytes_max);
        let before_last = &writer.states[writer.states.len() - 2];
        let before_last = before_last.with_vote_of(writer.latest.hard_state);
        for file in writer.disk.segments() {
            let len = writer.disk.bytes_of(file).len();
            for (offset, bit) in bits(len as u64) {
                let mut disk = writer.disk.flipped(file, offset, bit);
                if writer.is_in_last_header(file, offset) {
                    assert_eq!(recover(&mut disk), Ok(before_last.clone()));
                    continue;
                }
                let case = format!("bit {bit} of byte {offset} of {file}");
                let (_, recovered) = open(&mut disk, segment_bytes_max).unwrap();
                assert_ne!(recovered.damaged, [], "{case} was ignored");
                assert_eq!(disk.bytes_of(file).len(), len, "nothing is cut");
                if bit == 0 {
                    assert_repairable(&disk, &writer.latest, &case);
                } else {
                    let (state, vouched) = recover_damaged(&mut disk).unwrap();
                    writer.latest.assert_shortened_to(&state, vouched, &case);
                }
            }
        }
    }
}

/// A damaged record in the middle must be repaired, not cut off like a torn tail.
#[test]
fn a_corrupt_record_in_the_middle_is_a_hole_and_no_torn_tail() {
    let writer = written_log(SEGMENT_BYTES_LARGE);
    let (file, start) = writer.places[3];
    let mut disk = writer.disk.flipped(file, start + FLUSH_HEADER_BYTES as u64 + 60, 3);
    let bytes = disk.bytes_of(file).len();
    let (_, recovered) = open(&mut disk, SEGMENT_BYTES_LARGE).unwrap();
    assert_eq!((recovered.last_index, recovered.torn_bytes), (LogIndex(1), 0));
    assert_eq!(recovered.vouched, LogPosition { term: Term(5), index: LogIndex(4) });
    assert_eq!(disk.bytes_of(file).len(), bytes, "nothing is cut");
    assert!(matches!(recovered.damaged[0].damage, Damage::Record { sequence: 4, .. }));
    assert_repairable(&disk, &writer.latest, "the fourth flush");
}

#[test]
fn a_sealed_flush_that_rots_is_a_hole_and_no_torn_tail() {
    let mut writer = written_log(SEGMENT_BYTES_LARGE);
    assert!(!writer.store.is_sealed());
    writer.store.seal();
    write_all(&mut writer.store, &mut writer.disk);
    assert!(writer.store.is_sealed());
    writer.store.seal();
    assert_eq!(writer.store.next_write(JobId(1)), None, "once is enough");
    assert_eq!(recover(&mut writer.disk.clone()).as_ref(), Ok(&writer.latest));
    let (file, start) = *writer.places.last().unwrap();
    let end = writer.disk.size(file) - FLUSH_HEADER_BYTES as u64;
    for offset in start..end {
        assert_repairable(
            &writer.disk.flipped(file, offset, 5),
            &writer.latest,
            &format!("byte {offset} of the last flush"),
        );
    }
    let mut disk = writer.disk.flipped(file, end + 20, 5);
    assert_eq!(recover(&mut disk).as_ref(), Ok(&writer.latest), "a torn seal takes nothing along");
}

#[test]
fn an_inspection_finds_every_flipped_bit_that_is_no_torn_tail_and_changes_nothing() {
    let mut writer = written_log(SEGMENT_BYTES_SMALL);
    // The vote file shows that a flush with a new term is not torn.
    writer.append_durably(5, 5, &[16]);
    let clean = Inspection::of(&mut writer.disk.clone()).unwrap();
    assert!(!clean.is_damaged(), "{clean:?}");
    let flushes: u64 = clean.segments.iter().map(|segment| segment.flushes).sum();
    assert_eq!(flushes, writer.places.len() as u64);
    assert_eq!(clean.start.unwrap().last_index, LogIndex(5));
    let files = writer.disk.segments().chain([FileName::Identity]);
    for file in files {
        for (offset, bit) in (0..writer.disk.size(file)).flat_map(|at| [(at, 0), (at, 6)]) {
            let mut disk = writer.disk.flipped(file, offset, bit);
            let before = disk.bytes_of(file);
            let found = Inspection::of(&mut disk).unwrap();
            let is_torn = writer.is_in_last_header(file, offset);
            assert_eq!(found.is_damaged(), !is_torn, "byte {offset} of {file}: {found:?}");
            assert_eq!(found.segments.len() as u64, writer.store.segments());
            assert_eq!(disk.bytes_of(file), before);
        }
    }
}

/// Cutting off a torn tail also removes the proof that the previous flush was durable.
#[test]
fn a_damaged_flush_before_a_torn_one_or_a_torn_segment_stays_known_as_durable() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[10]);
    writer.append_durably(2, 2, &[20]);
    let whole = writer.latest.clone();
    let (file, start) = writer.places[1];
    let with_torn_segment = writer.disk.with(FileName::Segment(2), vec![0; 40]);
    writer.append_durably(2, 3, &[30]);
    let len = writer.disk.bytes_of(file).len();
    writer.disk.set_contents(file, writer.disk.bytes_of(file)[..len - 8].to_vec());
    for mut disk in [with_torn_segment, writer.disk] {
        assert!(disk.flip_bit(file, start + FLUSH_HEADER_BYTES as u64 + 60, 3));
        assert_repairable(&disk, &whole, "the second flush");
        let start = |disk: &mut SimDisk| open(disk, SEGMENT_BYTES_LARGE);
        interrupt(&disk, start, |mut left, failed_at| {
            let (state, vouched) = recover_damaged(&mut left).unwrap();
            assert_eq!(state.records, whole.records[..1]);
            assert!(vouched >= position_of(&whole.records[1]), "operation {failed_at:?}");
        });
    }
}

#[test]
fn what_a_flush_replaced_itself_is_not_taken_for_what_it_left() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append(1, 1, &[8]);
    writer.append_durably(2, 1, &[3]);
    writer.append_durably(2, 2, &[8]);
    let (file, start) = writer.places[0];
    for offset in start..writer.places[1].1 {
        assert_repairable(
            &writer.disk.flipped(file, offset, 4),
            &writer.latest,
            &format!("byte {offset}"),
        );
    }
}

#[test]
fn zeroed_pages_and_overwritten_flushes_are_holes() {
    for segment_bytes_max in [SEGMENT_BYTES_SMALL, SEGMENT_BYTES_LARGE] {
        let writer = written_log(segment_bytes_max);
        let whole = &writer.latest;
        let (last_file, last_start) = *writer.places.last().unwrap();
        for file in writer.disk.segments() {
            let bytes = writer.disk.bytes_of(file);
            let end = if file == last_file { last_start as usize } else { bytes.len() };
            for (from, to) in (0..end).flat_map(|from| (from + 1..=end).map(move |to| (from, to))) {
                if from % 16 != 0 || (to % 64 != 0 && to != end) {
                    continue;
                }
                for filler in [0, 0xa5] {
                    let mut damaged = bytes.clone();
                    damaged[from..to].fill(filler);
                    let case = format!("{file} from {from} to {to} of {filler}");
                    assert_repairable(&writer.disk.with(file, damaged), whole, &case);
                }
            }
        }
    }
}

#[test]
fn a_flipped_bit_of_the_identity_is_reported() {
    let disk = formatted(SimDisk::new(), NODE);
    for (offset, bit) in bits(disk.size(FileName::Identity)) {
        let mut disk = disk.flipped(FileName::Identity, offset, bit);
        assert_eq!(recover(&mut disk), Err(StorageError::IdentityDamaged));
    }
}

#[test]
fn a_directory_of_another_node_cluster_or_group_is_refused() {
    let mut disk = formatted(SimDisk::new(), NODE);
    let others = [
        (ClusterId([8; 16]), GROUP, NODE),
        (CLUSTER, GroupId(1), NODE),
        (CLUSTER, GROUP, NodeId(2)),
    ];
    for (cluster, group, node) in others {
        let open = |disk: &mut SimDisk| {
            let opened = Store::open(disk, cluster, group, node, &Limits::default());
            match opened.unwrap_err() {
                StorageError::Foreign { file, .. } => file,
                error => panic!("{error}"),
            }
        };
        assert_eq!(open(&mut disk), FileName::Identity);
        // The identity file is right, but a segment was copied in from another data directory.
        let mut other = SimDisk::new();
        Store::format(&mut other, &Identity { cluster, group, node, ..identity() }).unwrap();
        let file = FileName::Segment(1);
        other.set_contents(file, disk.bytes_of(file));
        assert_eq!(open(&mut other), file);
    }
}

#[test]
fn a_flush_of_another_node_never_passes_for_one_of_ours() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[10]);
    let header = FlushHeader {
        sequence: 2,
        hard_state: HardState { term: Term(77), ..HardState::default() },
        entries: EntrySpan { first: LogIndex(2), count: 0 },
        previous: EntrySpan { first: LogIndex(1), count: 1 },
        vouched: LogPosition { term: Term(1), index: LogIndex(1) },
        ..FlushHeader::default()
    };
    let with_flush_of = |node| {
        let mut bytes = writer.disk.bytes_of(writer.tail());
        let place = Place { segment: 1, offset: bytes.len() as u64 };
        bytes.extend_from_slice(&header.encode(&Owner::new(CLUSTER, GROUP, node), place));
        let mut disk = writer.disk.with(writer.tail(), bytes);
        recover(&mut disk).unwrap()
    };
    assert_eq!(with_flush_of(NodeId(2)), writer.latest);
    assert_eq!(with_flush_of(NODE).hard_state.term, Term(77));
}

#[test]
fn a_valid_record_in_the_place_of_another_is_not_served() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[8]);
    writer.append_durably(1, 2, &[8]);
    let other = record(1, 2, 8);
    let mut bytes = writer.disk.bytes_of(writer.tail());
    let first = SEGMENT_HEADER_BYTES + FLUSH_HEADER_BYTES;
    bytes[first..first + other.bytes().len()].copy_from_slice(other.bytes());
    writer.disk.set_contents(writer.tail(), bytes);
    let (_, recovered) = open(&mut writer.disk, SEGMENT_BYTES_LARGE).unwrap();
    assert!(matches!(recovered.damaged[0].damage, Damage::Digest { sequence: 1 }));
    assert_repairable(&writer.disk, &writer.latest, "the first record");
}

#[test]
fn a_used_directory_is_never_formatted() {
    let refused = |file| Err(StorageError::NotEmpty { file });
    let mut disk = formatted(SimDisk::new(), NODE);
    assert_eq!(Store::format(&mut disk, &identity()), refused(FileName::Identity));
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[10]);
    writer.disk.delete(FileName::Identity);
    assert_eq!(Store::format(&mut writer.disk, &identity()), refused(FileName::Segment(1)));
    assert_eq!(recover(&mut writer.disk), Err(StorageError::NoIdentity));
}

#[test]
fn a_missing_segment_is_a_hole_unless_there_is_nothing_after_it() {
    let writer = written_log(SEGMENT_BYTES_SMALL);
    for segment in 1..writer.store.segments() {
        let mut disk = writer.disk.without([FileName::Segment(segment)]);
        let (store, recovered) = open(&mut disk, SEGMENT_BYTES_LARGE).unwrap();
        store.check_invariants();
        let indices = (1..=recovered.last_index.0).map(LogIndex);
        let records = indices.map(|index| read(&store, &mut disk, index).unwrap()).collect();
        let state = State { hard_state: recovered.hard_state, records };
        writer.latest.assert_shortened_to(&state, recovered.vouched, &format!("segment {segment}"));
    }
    let mut disk = formatted(SimDisk::new(), NODE);
    let file = FileName::Segment(1);
    disk.delete(file);
    assert_eq!(recover(&mut disk), Err(StorageError::MissingSegment { file }));
}

#[test]
fn a_log_opens_if_segments_are_missing_before_a_last_one_without_a_header() {
    let mut writer = written_log(SEGMENT_BYTES_SMALL);
    // A cluster's only member refuses to start without the end of its log.
    let mut disk = SimDisk::new();
    let members = (1..=3).map(|node| (NodeId(node), format!("localhost:{node}"))).collect();
    Store::format(&mut disk, &Identity::founder(CLUSTER, GROUP, NODE, members)).unwrap();
    writer.disk.set_contents(FileName::Identity, disk.bytes_of(FileName::Identity));

    let last = writer.store.segments();
    assert!(last >= 3);
    // Not yet written, torn, and destroyed.
    let lengths = [0, SEGMENT_HEADER_BYTES / 2, SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES * 4];
    for (from, len) in (2..last).flat_map(|from| lengths.map(|len| (from, len))) {
        let missing = (from..last).map(FileName::Segment);
        let mut disk = writer.disk.with(writer.tail(), vec![0x5a; len]).without(missing);
        let case = format!("no segments from {from} on, and {len} bytes in the last");
        let (mut store, recovered) = open(&mut disk, SEGMENT_BYTES_SMALL).expect(&case);
        assert_eq!(recovered.damaged[0].damage, Damage::MissingSegment, "{case}");
        let State { hard_state, records } = writer.latest.clone();
        assert_eq!(recovered.hard_state.term, hard_state.term, "{case}");
        assert!(store.possibly_acknowledged() >= writer.latest.last(), "{case}");

        // A leader sends the log again.
        store.persist(Persist { io: IoId(1), hard_state, reset: None, records });
        write_and_crash(&mut store, &mut disk);
        let (store, recovered) = open(&mut disk, SEGMENT_BYTES_SMALL).expect(&case);
        let indices = (1..=recovered.last_index.0).map(LogIndex);
        let records = Vec::from_iter(indices.map(|index| read(&store, &mut disk, index).unwrap()));
        assert_eq!(records, writer.latest.records, "{case}");
    }
}

#[test]
fn a_segment_that_lost_whole_flushes_has_a_hole_before_the_next() {
    let writer = written_log(SEGMENT_BYTES_SMALL);
    for (file, start) in writer.places.iter().filter(|(file, _)| *file != writer.tail()) {
        let mut disk =
            writer.disk.with(*file, writer.disk.bytes_of(*file)[..*start as usize].to_vec());
        let (_, recovered) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
        assert_ne!(recovered.damaged, []);
        assert_repairable(&disk, &writer.latest, &format!("{file} from {start} on"));
    }
}

#[test]
fn a_whole_record_of_an_unknown_kind_is_never_cut() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    let mut unknown = record(1, 1, 8).bytes().to_vec();
    unknown[13] = 99;
    let checksum = ChecksumSeed::of(CLUSTER, GROUP).checksum(&unknown[8..]);
    unknown[..8].copy_from_slice(&checksum.to_le_bytes());
    let header = FlushHeader {
        records_bytes: unknown.len() as u32,
        record_count: 1,
        sequence: 1,
        entries: EntrySpan { first: LogIndex(1), count: 1 },
        previous: EntrySpan { first: LogIndex(1), count: 0 },
        ..FlushHeader::default()
    };
    let mut bytes = writer.disk.bytes_of(writer.tail());
    let place = Place { segment: 1, offset: bytes.len() as u64 };
    bytes.extend_from_slice(&header.encode(&Owner::new(CLUSTER, GROUP, NODE), place));
    bytes.extend_from_slice(&unknown);
    writer.disk.set_contents(writer.tail(), bytes);
    let error = recover(&mut writer.disk).unwrap_err();
    assert!(matches!(error, StorageError::UnknownVersion { offset: 192, .. }), "{error}");
}

#[test]
fn entries_that_lie_together_are_fetched_by_one_read() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    for index in 1..=10 {
        writer.append_durably(1, index, &[40]);
    }
    let end = LogIndex(11);
    let plan_read = |bytes_max| writer.store.plan_read(LogIndex(3), end, bytes_max, JobId(5));
    let (job, plan) = plan_read(1 << 20).unwrap();
    assert_eq!((job.ops.len(), plan.first(), plan.end()), (1, LogIndex(3), end));
    let reads = job.perform(&mut writer.disk.clone()).result.unwrap();
    let records = plan.decode(writer.store.record_seed(), &reads).unwrap();
    assert_eq!(records, writer.latest.records[2..]);
    assert_eq!(plan_read(200).unwrap().1.end(), LogIndex(4), "what lies between counts too");
    assert_eq!(plan_read(352).unwrap().1.end(), LogIndex(5));
    assert_eq!(plan_read(1).unwrap().1.end(), LogIndex(4), "one at least");
}

#[test]
fn a_bit_that_flips_under_a_running_node_is_not_served() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    writer.append_durably(1, 1, &[40, 40]);
    let (job, plan) = writer.store.plan_read_one(LogIndex(2), JobId(5)).unwrap();
    let [DiskOp::Read { file, offset, len }] = job.ops[..] else { panic!("one read") };
    for at in 0..len as u64 {
        let mut disk = writer.disk.flipped(file, offset + at, 3);
        let reads = job.perform(&mut disk).result.unwrap();
        let error = plan.decode(writer.store.record_seed(), &reads).unwrap_err();
        assert_eq!(error, StorageError::Unreadable { index: LogIndex(2), file, offset });
    }
    // This record is intact, but belongs to a different entry than the requested one.
    let other = record(1, 1, 40).bytes().clone();
    assert!(plan.decode(writer.store.record_seed(), &[other]).is_err());
    assert!(plan.decode(writer.store.record_seed(), &[]).is_err());
}

#[test]
fn an_entry_is_read_back_only_while_it_is_durable_and_not_being_replaced() {
    let mut writer = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    let is_readable =
        |writer: &Writer, index| writer.store.plan_read_one(LogIndex(index), JobId(0)).is_some();
    writer.append(1, 1, &[1, 2, 3]);
    assert!(!is_readable(&writer, 1), "queued");
    let job = writer.store.next_write(JobId(1)).unwrap();
    assert!(!is_readable(&writer, 1), "under way");
    writer.append(2, 2, &[9]);
    job.perform(&mut writer.disk).result.unwrap();
    assert_eq!(writer.store.write_done().io, Some(IoId(1)));
    writer.store.check_invariants();
    assert!(is_readable(&writer, 1), "durable");
    assert!(!is_readable(&writer, 2), "durable, but a queued persist replaces it");
    writer.flush();
    assert!(is_readable(&writer, 2));
    assert!(!is_readable(&writer, 3), "cut off");
    assert_eq!(recover(&mut writer.disk).as_ref(), Ok(&writer.latest));
}

#[test]
fn flushes_that_reach_across_the_pieces_in_which_a_segment_is_read_are_whole() {
    const MIB: usize = 1 << 20;
    let mut writer = Writer::new(SimDisk::default(), 64 << 20);
    for (at, len) in
        [MIB, MIB + 5, 2 * MIB, 3 * MIB, 9 * MIB, 77, 4 * MIB, 0].into_iter().enumerate()
    {
        writer.append_durably(1, at as u64 + 1, &[len]);
    }
    assert_eq!(recover(&mut writer.disk.clone()), Ok(writer.latest.clone()));
    // Even if a damaged flush spans several reads, the flushes after it show recovery that it is corrupt, not torn.
    let (file, offset) = writer.places[4];
    let mut disk = writer.disk.flipped(file, offset + 7 * MIB as u64, 3);
    let (state, vouched) = recover_damaged(&mut disk).unwrap();
    assert_eq!(state.records, writer.latest.records[..4]);
    assert_eq!(vouched, position_of(&writer.latest.records[7]));
}

/// One step of a random workload.
#[derive(Clone, Debug)]
enum Step {
    /// Append records of these payload lengths, `back` entries before the log's end.
    Persist { back: u64, is_new_term: bool, payload_lens: Vec<usize> },
    /// Write all that is queued.
    Flush,
    /// Kill the process after `operations` of a flush. With a seed in `power_failure`, lose power as well.
    Restart { operations: usize, power_failure: Option<u64> },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let lens = proptest::collection::vec(0_usize..200, 0..5);
    let persist = (prop_oneof![4 => Just(0), 1 => 0_u64..6], any::<bool>(), lens).prop_map(
        |(back, is_new_term, payload_lens)| Step::Persist { back, is_new_term, payload_lens },
    );
    let restart = (0_usize..6, any::<Option<u64>>())
        .prop_map(|(operations, power_failure)| Step::Restart { operations, power_failure });
    let step = prop_oneof![6 => persist, 3 => Just(Step::Flush), 2 => restart];
    proptest::collection::vec(step, 1..60)
}

/// A store under a random workload, with the reference model that it is compared to.
struct Model {
    writer: Writer,
    segment_bytes_max: u64,
    /// The legal results of recovery: the durable state, then the state after each unsynced persist.
    candidates: Vec<(IoId, State)>,
}

impl Model {
    fn run(steps: &[Step], segment_bytes_max: u64) {
        let writer = Writer::new(SimDisk::new(), segment_bytes_max);
        let candidates = vec![(IoId(0), State::default())];
        let mut model = Self { writer, segment_bytes_max, candidates };
        let mut term = 1;
        for step in steps {
            match step {
                Step::Persist { back, is_new_term, payload_lens } => {
                    term += u64::from(*is_new_term || *back > 0);
                    let next = model.writer.latest.records.len() as u64 + 1;
                    model.writer.append(term, next.saturating_sub(*back).max(1), payload_lens);
                    let io = IoId(model.writer.next_io - 1);
                    model.candidates.push((io, model.writer.latest.clone()));
                }
                Step::Flush => while model.flush(usize::MAX) {},
                Step::Restart { operations, power_failure } => {
                    model.flush(*operations);
                    if let Some(seed) = power_failure {
                        let mut rng = Xoshiro256PlusPlus::seed_from_u64(*seed);
                        model.writer.disk.crash(CrashMode::Random, &mut rng);
                    }
                    model.reopen();
                }
            }
        }
        model.reopen();
    }

    /// Performs up to `operations` of the next flush. Returns whether the flush was completed.
    fn flush(&mut self, operations: usize) -> bool {
        let Some(job) = self.writer.store.next_write(JobId(0)) else { return false };
        for op in job.ops.iter().take(operations) {
            self.writer.disk.perform(op).unwrap();
        }
        let is_whole = operations >= job.ops.len();
        if is_whole {
            let durable = self.writer.store.write_done().io.expect("it was a flush");
            self.writer.store.check_invariants();
            self.candidates.retain(|(io, _)| *io >= durable);
        }
        is_whole
    }

    /// Simulates a process restart by reopening the store.
    fn reopen(&mut self) {
        let state = recover(&mut self.writer.disk).unwrap();
        let is_known = self.candidates.iter().any(|(_, candidate)| *candidate == state);
        assert!(is_known, "{:?} became {state:?}", self.candidates);
        self.writer.store = open(&mut self.writer.disk, self.segment_bytes_max).unwrap().0;
        self.writer.next_io = 1;
        self.writer.latest = state.clone();
        self.candidates = vec![(IoId(0), state)];
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(tests::runs(256)) })]

    #[test]
    fn any_workload_recovers_what_it_made_durable_and_nothing_that_it_never_wrote(
        steps in steps(),
        segment_bytes_max in prop_oneof![Just(200_u64), Just(1_000), Just(SEGMENT_BYTES_LARGE)],
    ) {
        Model::run(&steps, segment_bytes_max);
    }

    #[test]
    fn garbage_is_refused_or_cut_and_never_a_panic(
        identity_bytes in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..80)),
        garbage in proptest::collection::vec(any::<u8>(), 0..400),
        file_at in 0_u64..8,
        at in any::<proptest::sample::Index>(),
        is_appended in any::<bool>(),
    ) {
        let mut writer = written_log(SEGMENT_BYTES_SMALL);
        let file = FileName::Segment(1 + file_at % writer.store.segments());
        let mut bytes = writer.disk.bytes_of(file);
        let at = if is_appended { bytes.len() } else { at.index(bytes.len()) };
        let end = (at + garbage.len()).min(bytes.len());
        bytes.splice(at..end, garbage);
        writer.disk.set_contents(file, bytes);
        let latest = writer.latest.hard_state;
        if let Some(bytes) = identity_bytes {
            writer.disk.set_contents(FileName::Identity, bytes);
        }
        if let Ok((state, vouched)) = recover_damaged(&mut writer.disk) {
            let is_begun = |whole: &State| {
                whole.with_vote_of(latest).hard_state == state.hard_state
                    && whole.records.starts_with(&state.records)
                    && (whole.records.len() == state.records.len()
                        || whole.records.last().map(position_of) == Some(vouched))
            };
            prop_assert!(writer.states.iter().any(is_begun), "{state:?}");
        }
    }
}
