//! Single cases of snapshots, purges and resets: which data is kept, and what is lost when it is damaged.

use super::*;

fn snapshot_files(writer: &Writer) -> Vec<FileName> {
    let mut files = writer.disk.files();
    files.retain(|file| matches!(file, FileName::Snapshot(_) | FileName::SnapshotTemporary));
    files
}

#[test]
fn purged_segments_are_gone_and_the_log_opens_without_them() {
    let mut writer = purged_log();
    let files = writer.disk.files();
    assert!(!files.contains(&FileName::Segment(1)), "{files:?}");
    assert!(writer.store.plan_read_one(LogIndex(4), JobId(0)).is_none());
    let recovered = writer.reopen();
    assert_eq!(recovered.snapshot.as_ref(), writer.snapshots.last());
    assert_eq!(recovered.base, LogPosition { term: Term(1), index: LogIndex(3) });
    assert_eq!(writer.store.segments(), writer.disk.segments().count() as u64);
    let members = recovered.memberships.first().map(|(index, _)| *index);
    assert_eq!(members, Some(LogIndex(5)));
}

#[test]
fn a_purge_leaves_what_the_older_snapshot_needs_and_the_last_hard_state() {
    let mut writer = log_with_snapshot();
    writer.append_durably(2, 7, &[8, 9]);
    writer.purge(LogIndex(8));
    let recovered = writer.reopen();
    assert!(recovered.base.index <= LogIndex(4), "{:?}", recovered.base);
    // A segment with only votes: the earlier segments hold the entries, and may be deleted.
    let last = writer.latest.last_index();
    for term in 20..30 {
        writer.append_durably(term, last.0 + 1, &[]);
    }
    writer.append(31, last.0 + 1, &[200]);
    for index in last.0..=last.0 + 1 {
        writer.save_durably(writer.latest.snapshot(index, index, 10));
    }
    writer.purge(last.next());
    assert_eq!(writer.store.segments(), 1);
    assert_eq!(writer.reopen().hard_state.term, Term(31));
}

#[test]
fn a_membership_that_was_cut_off_counts_no_more() {
    let mut writer = log_with_snapshot();
    assert_eq!(writer.reopen().memberships, [(LogIndex(5), members(&[1, 2]))]);
    writer.append(4, 5, &[1]);
    assert_eq!(writer.reopen().memberships, []);
}

#[test]
fn a_membership_that_this_build_cannot_read_is_refused_with_an_upgrade() {
    let mut writer = log_with_snapshot();
    writer.persist(None, 2, vec![record_of(EntryKind::Membership, 7, 2, b"from the future")]);
    writer.write_all();
    let error = open(&mut writer.disk).unwrap_err();
    assert!(matches!(error, StorageError::UnknownMembership { index: LogIndex(7), .. }), "{error}");
}

#[test]
fn a_log_that_began_anew_opens_with_its_snapshot_and_nothing_of_the_old_one() {
    let mut writer = installed_log();
    let recovered = writer.reopen();
    assert_eq!(recovered.snapshot.as_ref(), writer.snapshots.last());
    assert_eq!(recovered.base, leader_log().position(LogIndex(16)));
    assert_eq!(recovered.last_index, LogIndex(18));
    assert_eq!(writer.store.segments(), 1, "the old segments are gone");
    assert_eq!(recovered.hard_state.term, Term(8));
}

#[test]
fn a_snapshot_that_came_before_a_power_failure_spared_the_log_is_left_alone() {
    let mut writer = purged_log();
    let own = writer.snapshots.last().cloned();
    writer.save_durably(leader_log().snapshot(20, 16, 150));
    assert!(writer.disk.files().contains(&FileName::Snapshot(LogIndex(20))));
    assert_eq!(writer.reopen().snapshot, own);
    let again = leader_log().snapshot(20, 16, 150);
    writer.save(again.clone());
    let reset = Reset { snapshot: LogIndex(20), base: again.meta.base };
    writer.persist(Some(reset), 8, Vec::new());
    assert_eq!(writer.reopen().snapshot, Some(again));
}

#[test]
fn a_damaged_snapshot_is_never_served_and_the_older_one_takes_its_place() {
    let writer = purged_log();
    let (newest, older) = (FileName::Snapshot(LogIndex(8)), writer.snapshots[0].clone());
    for (offset, bit) in bits(writer.disk.size(newest)) {
        let mut disk = writer.disk.flipped(newest, offset, bit);
        let (store, recovered) = open(&mut disk).unwrap();
        assert_eq!(recovered.snapshot.as_ref(), Some(&older), "bit {bit} of byte {offset}");
        writer.durable.assert_opened_as(&store, &recovered, &mut disk);
    }
    for bytes in [vec![], vec![0; 200], [writer.disk.bytes_of(newest), vec![b'x']].concat()] {
        let mut disk = writer.disk.with(newest, bytes);
        assert_eq!(open(&mut disk).unwrap().1.snapshot.as_ref(), Some(&older));
    }
}

/// Every snapshot file is damaged or missing, so there is none to fall back on.
#[test]
fn a_node_that_has_lost_all_its_snapshots_waits_for_one_and_forgets_no_promise() {
    let mut writer = purged_log();
    let (newest, older) = (FileName::Snapshot(LogIndex(8)), FileName::Snapshot(LogIndex(4)));
    let last = writer.durable.position(writer.durable.last_index());
    let len = writer.disk.size(newest);
    writer.disk.flip_bit(newest, len - 1, 0);
    writer.disk.delete(older);
    for is_gone in [false, true] {
        if is_gone {
            writer.disk.delete(newest);
        }
        for _ in 0..2 {
            let (store, recovered) = open(&mut writer.disk).unwrap();
            store.check_invariants();
            assert_eq!((recovered.snapshot, recovered.last_index), (None, LogIndex::ZERO));
            assert_eq!((recovered.vouched, recovered.base), (last, LogPosition::default()));
            assert_eq!(recovered.hard_state, writer.durable.hard_state);
            let state = Damage::Snapshot(SnapshotDamage::State);
            let damage = Damaged { file: newest, offset: 0, damage: state };
            assert_eq!(recovered.damaged.contains(&damage), !is_gone);
        }
    }
    // A leader's snapshot comes, and then the entries after it.
    let leader = leader_log();
    let (mut store, _) = open(&mut writer.disk).unwrap();
    let snapshot = leader.snapshot(10, 10, 50);
    let reset = Reset { snapshot: LogIndex(10), base: snapshot.meta.base };
    let hard_state = HardState { term: Term(7), ..HardState::default() };
    store.save_snapshot(snapshot.clone());
    let persist = |io, reset, records| Persist { io: IoId(io), hard_state, reset, records };
    store.persist(persist(1, Some(Box::new(reset)), Vec::new()));
    write_and_crash(&mut store, &mut writer.disk);
    let (mut store, recovered) = open(&mut writer.disk).unwrap();
    assert_eq!(recovered.snapshot, Some(snapshot));
    assert_eq!(recovered.vouched, LogPosition::default(), "entry 10 is of a later term");
    store.persist(persist(1, None, leader.records[10..12].to_vec()));
    write_and_crash(&mut store, &mut writer.disk);
    assert_eq!(open(&mut writer.disk).unwrap().1.last_index, LogIndex(12));
}

#[test]
fn a_look_over_the_store_finds_every_flipped_bit_that_matters() {
    let mut writer = purged_log();
    assert_eq!(scrub(&mut writer.store, &mut writer.disk), []);
    for index in [4, 8] {
        let file = FileName::Snapshot(LogIndex(index));
        for offset in 0..writer.disk.size(file) {
            let mut disk = writer.disk.flipped(file, offset, 2);
            let found = scrub(&mut writer.store, &mut disk);
            assert_eq!(found, [Scrubbed::Snapshot(LogIndex(index))], "byte {offset} of {file}");
        }
    }
    for index in (5..=11).map(LogIndex) {
        let (file, offset, len) = place_of(&writer.store, index);
        for at in 0..len as u64 {
            let mut disk = writer.disk.flipped(file, offset + at, 2);
            let (mut store, _) = open(&mut writer.disk.clone()).unwrap();
            assert_eq!(scrub(&mut store, &mut disk), [Scrubbed::Record(index)]);
            assert_eq!(store.plan_read_one(index, JobId(1)), None, "it is marked as missing");
        }
    }
}

#[test]
fn a_damaged_first_snapshot_is_made_good_by_a_log_that_is_whole() {
    let mut writer = log_with_snapshot();
    assert!(writer.disk.flip_bit(FileName::Snapshot(LogIndex(4)), 100, 0));
    let recovered = writer.reopen();
    assert_eq!((recovered.snapshot, recovered.base), (None, LogPosition::default()));
}

/// The snapshot's last entry is the last of its term. If recovery mistook the later entries for another log's, it would
/// discard them at every start until the next snapshot.
#[test]
fn a_log_that_was_committed_goes_on_behind_a_snapshot_whose_last_record_is_damaged() {
    let mut writer = Writer::new();
    writer.append_durably(1, 1, &[3, 5, 4]);
    writer.save_durably(writer.latest.snapshot(3, 0, 100));
    writer.append(2, 4, &[7]);
    writer.append_durably(2, 5, &[8]);
    let (file, offset, _) = place_of(&writer.store, LogIndex(3));
    assert!(writer.disk.flip_bit(file, offset, 0));
    // With its index file present, recovery would not read the segment, so the damage would go unnoticed.
    let FileName::Segment(segment) = file else { panic!("{file:?}") };
    writer.disk.lose_file(FileName::Index(segment));
    let (_, recovered) = open(&mut writer.disk).unwrap();
    assert_eq!((recovered.base.index, recovered.last_index), (LogIndex(3), LogIndex(5)));
}

#[test]
fn an_installed_snapshot_that_rots_before_the_log_has_reached_it_is_missed() {
    let mut writer = installed_log();
    let file = FileName::Snapshot(LogIndex(20));
    assert!(
        writer.disk.files().contains(&FileName::Snapshot(LogIndex(8))),
        "the older one is there"
    );
    let mut rotten = writer.disk.flipped(file, 200, 0);
    writer.disk.delete(file);
    for disk in [&mut rotten, &mut writer.disk] {
        let recovered = open(disk).unwrap().1;
        assert_eq!(recovered.snapshot.map(|it| it.meta.last.index), Some(LogIndex(8)));
        assert_eq!(recovered.last_index, LogIndex(8), "what came after the reset is of no use");
        assert_eq!(recovered.vouched, LogPosition { term: Term(6), index: LogIndex(20) });
    }
}

#[test]
fn an_older_snapshot_is_no_substitute_for_one_that_stands_for_more_than_the_log_holds() {
    let mut writer = purged_log();
    let mut leader = writer.latest.clone();
    leader.records.extend((12..=20).map(|index| record(index, 8, 4)));
    let reset = Reset { snapshot: LogIndex(20), base: leader.position(LogIndex(6)) };
    writer.save(leader.snapshot(20, 6, 50));
    writer.persist(Some(reset), 8, leader.records[6..9].to_vec());
    writer.write_all();
    let mut rotten = writer.disk.flipped(FileName::Snapshot(LogIndex(20)), 100, 0);
    let recovered = open(&mut rotten).unwrap().1;
    assert_eq!(recovered.snapshot.map(|it| it.meta.last.index), Some(LogIndex(8)));
    assert_eq!(recovered.vouched, leader.position(LogIndex(20)));
    // Once the lost entries are appended again, nothing is missing.
    writer.persist(None, 8, leader.records[9..20].to_vec());
    writer.write_all();
    assert!(writer.disk.flip_bit(FileName::Snapshot(LogIndex(20)), 100, 0));
    let older = writer.snapshots[1].clone();
    assert_eq!(writer.reopen().snapshot, Some(older));
}

#[test]
fn a_segment_without_a_flush_does_not_take_the_place_of_the_one_with_the_hard_state() {
    let mut writer = log_with_snapshot();
    let last = writer.latest.last_index();
    for index in last.0 - 1..=last.0 {
        writer.save_durably(writer.latest.snapshot(index, index, 10));
    }
    writer.append_durably(9, last.0 + 1, &[]);
    writer.append(9, last.0 + 1, &[250]);
    let job = writer.store.next_write(JobId(1)).unwrap();
    let [DiskOp::Write { file, offset: 0, .. }, ..] = job.ops[..] else { panic!("a new segment") };
    job.ops.iter().take(3).for_each(|op| assert!(writer.disk.perform(op).is_ok()));
    let (store, _) = open(&mut writer.disk).unwrap();
    writer.store = store;
    writer.store.purge(last.next(), &[], &[]);
    write_all(&mut writer.store, &mut writer.disk);
    assert!(writer.disk.files().contains(&file));
    assert_eq!(open(&mut writer.disk).unwrap().1.hard_state.term, Term(9));
}

#[test]
fn a_node_whose_only_segment_is_cut_in_its_first_flush_starts_from_its_snapshot() {
    let mut writer = log_with_snapshot();
    let first = writer.latest.last_index().next();
    writer.append_durably(9, first.0, &[250, 4]);
    for index in first.0..=first.0 + 1 {
        writer.save_durably(writer.latest.snapshot(index, index, 10));
    }
    writer.purge(first.next());
    let [file] = writer.disk.segments().collect::<Vec<_>>()[..] else { panic!("one segment") };
    let (whole, last) = (writer.disk.bytes_of(file), writer.latest.position(first.next()));
    for cut in SEGMENT_HEADER_BYTES..SEGMENT_HEADER_BYTES + FLUSH_HEADER_BYTES + 250 {
        let mut disk = writer.disk.with(file, whole[..cut].to_vec());
        let (mut store, recovered) = open(&mut disk).unwrap();
        assert_eq!(recovered.snapshot.as_ref(), writer.snapshots.last(), "cut at {cut}");
        assert_eq!((recovered.last_index, recovered.hard_state.term), (last.index, last.term));
        assert!(store.possibly_acknowledged() >= last, "cut at {cut}");
        let (hard_state, records) = (recovered.hard_state, vec![record(last.index.0 + 1, 9, 4)]);
        store.persist(Persist { io: IoId(1), hard_state, reset: None, records });
        write_and_crash(&mut store, &mut disk);
        assert_eq!(open(&mut disk).unwrap().1.last_index, last.index.next(), "cut at {cut}");
    }
}

/// The log's tail and the vote file are both missing; a snapshot from a later term remains.
#[test]
fn a_node_does_not_vote_again_in_a_term_that_only_its_snapshot_tells_of() {
    let mut writer = log_with_snapshot();
    for file in [FileName::Vote, FileName::Segment(1), FileName::Segment(4)] {
        writer.disk.delete(file);
    }
    writer.disk.set_contents(FileName::Segment(3), Vec::new());
    for _ in 0..2 {
        let (_, recovered) = open(&mut writer.disk).unwrap();
        assert_eq!(recovered.snapshot.unwrap().meta.last.term, Term(2));
        let HardState { term, voted_for, .. } = recovered.hard_state;
        assert_eq!((term, voted_for), (Term(2), Some(NODE)));
    }
}

#[test]
fn an_unfinished_snapshot_is_cleared_away_and_does_not_stick_out_of_the_next() {
    let mut writer = log_with_snapshot();
    writer.disk.set_contents(FileName::SnapshotTemporary, vec![7; 5_000]);
    writer.reopen();
    assert_eq!(snapshot_files(&writer), [FileName::Snapshot(LogIndex(4))]);
    let snapshot = writer.latest.snapshot(5, 0, 20);
    writer.save(snapshot.clone());
    assert_eq!(writer.reopen().snapshot, Some(snapshot));
}

#[test]
fn a_foreign_snapshot_is_refused_and_a_renamed_one_is_damage() {
    let mut writer = purged_log();
    let newest = FileName::Snapshot(LogIndex(8));
    let older = writer.disk.bytes_of(FileName::Snapshot(LogIndex(4)));
    let mut disk = writer.disk.with(newest, older.clone());
    disk.delete(FileName::Snapshot(LogIndex(4)));
    let recovered = open(&mut disk).unwrap().1;
    let damage = Damage::Snapshot(SnapshotDamage::Name { found: LogIndex(4) });
    assert_eq!(recovered.damaged, [Damaged { file: newest, offset: 0, damage }]);
    assert_eq!((recovered.snapshot, recovered.last_index), (None, LogIndex::ZERO));

    let node = NodeId(2);
    let mut other = formatted(SimDisk::new(), node);
    let mut other = Store::open(&mut other, CLUSTER, GROUP, node, &Limits::default()).unwrap().0;
    other.save_snapshot(writer.snapshots[1].clone());
    let mut theirs = SimDisk::new();
    other.next_write(JobId(1)).unwrap().perform(&mut theirs).result.unwrap();
    writer.disk.set_contents(newest, theirs.bytes_of(newest));
    let error = open(&mut writer.disk).unwrap_err();
    assert!(matches!(error, StorageError::Foreign { file, .. } if file == newest), "{error}");
}

#[test]
fn a_large_snapshot_goes_in_pieces_that_commits_wait_for_one_at_a_time() {
    let mut writer = log_with_snapshot();
    let snapshot = writer.latest.snapshot(5, 0, 1_000);
    writer.save(snapshot.clone());
    let mut pieces = 0;
    for index in 7.. {
        writer.append(2, index, &[1]);
        let io = IoId(writer.next_io - 1);
        let before = writer.crashes.len();
        let written = writer.write().unwrap();
        assert_eq!(written.io, Some(io), "no commit waits for the snapshot");
        let operations = writer.crashes.len() - before;
        // The limit includes two disk operations for the vote, which this test changes with every write.
        assert!(operations <= 13, "{operations} operations");
        pieces += 1;
        if written.snapshot.is_some() {
            break;
        }
    }
    assert!(pieces > 1_000 / PIECE_BYTES_SMALL, "{pieces} pieces");
    assert_eq!(writer.reopen().snapshot, Some(snapshot));
}

#[test]
fn a_newer_snapshot_takes_the_place_of_one_that_waits_unless_a_reset_names_that_one() {
    let mut writer = log_with_snapshot();
    writer.append_durably(2, 7, &[8, 9]);
    writer.save(writer.latest.snapshot(5, 0, 200));
    writer.write();
    writer.save(writer.latest.snapshot(6, 0, 200));
    writer.save(writer.latest.snapshot(7, 0, 200));
    assert_eq!(writer.write_all(), [LogIndex(5), LogIndex(7)]);
    let leader = leader_log();
    let reset = Reset { snapshot: LogIndex(20), base: leader.position(LogIndex(16)) };
    writer.save(leader.snapshot(20, 16, 50));
    writer.persist(Some(reset), 8, leader.records[16..22].to_vec());
    writer.save(writer.latest.snapshot(21, 16, 50));
    assert_eq!(writer.write_all(), [LogIndex(20), LogIndex(21)]);
    assert_eq!(snapshot_files(&writer).len(), 2);
}

#[test]
fn a_snapshot_waits_for_the_entries_that_it_was_made_from() {
    let mut writer = log_with_snapshot();
    for index in 7..12 {
        writer.append(2, index, &[150]);
    }
    writer.save(writer.latest.snapshot(11, 0, 10));
    while let Some(written) = writer.write() {
        assert!(written.snapshot.is_none_or(|index| index <= writer.durable.last_index()));
    }
    assert_eq!(writer.own, Some(LogIndex(11)));
}

#[test]
fn a_saved_snapshot_is_read_in_pieces_and_one_that_is_gone_is_not() {
    let mut writer = log_with_snapshot();
    let snapshot = writer.snapshots[0].clone();
    let read = |writer: &mut Writer, index, offset, len| {
        let job = writer.store.plan_snapshot_read(LogIndex(index), offset, len, JobId(9))?;
        Some(job.perform(&mut writer.disk).result.unwrap().remove(0))
    };
    assert_eq!(read(&mut writer, 4, 0, 60).unwrap(), snapshot.bytes[..60]);
    assert_eq!(read(&mut writer, 4, 60, 1_000).unwrap(), snapshot.bytes[60..]);
    assert_eq!(read(&mut writer, 4, 100, 8).unwrap(), Bytes::new());
    assert_eq!(read(&mut writer, 4, u64::MAX, 8).unwrap(), Bytes::new());
    assert_eq!(read(&mut writer, 5, 0, 8), None);
    writer.reopen();
    assert_eq!(read(&mut writer, 4, 60, 30).unwrap(), snapshot.bytes[60..90]);
    for last in [5, 6] {
        writer.save_durably(writer.latest.snapshot(last, 0, 10));
    }
    assert_eq!(read(&mut writer, 4, 0, 8), None);
    assert!(!writer.store.keeps(FileName::Snapshot(LogIndex(4))));
    assert_eq!(snapshot_files(&writer).len(), 2, "two generations");
}

#[test]
fn a_deletion_that_a_power_failure_undoes_does_no_harm() {
    let mut writer = installed_log();
    let mut disk = writer.disk.clone();
    for before in writer.crashes.iter().map(|crash| &crash.disk) {
        // The deleted segment just before the first remaining one reappears.
        let Some(FileName::Segment(first)) = writer.disk.segments().next() else { unreachable!() };
        let back = FileName::Segment(first - 1);
        if let Some(bytes) = before.contents(back) {
            disk.set_contents(back, bytes.to_vec());
        }
    }
    assert_eq!(disk.list().unwrap().len(), writer.disk.list().unwrap().len() + 1);
    let recovered = open(&mut disk).unwrap().1;
    assert_eq!(recovered, writer.reopen());
    let (mut store, _) = open(&mut disk).unwrap();
    store.next_write(JobId(1)).unwrap().perform(&mut disk).result.unwrap();
    store.write_done();
    assert_eq!(disk.list().unwrap(), writer.disk.list().unwrap(), "the segment is deleted again");
}

#[test]
fn a_directory_with_a_snapshot_is_never_formatted() {
    let mut writer = log_with_snapshot();
    for file in writer.disk.files() {
        if !matches!(file, FileName::Snapshot(_)) {
            writer.disk.delete(file);
        }
    }
    let file = FileName::Snapshot(LogIndex(4));
    assert_eq!(Store::format(&mut writer.disk, &identity()), Err(StorageError::NotEmpty { file }));
}

#[test]
fn a_snapshot_or_an_index_on_a_bad_sector_counts_as_damaged() {
    let mut writer = purged_log();
    let index = writer.disk.files().into_iter().find(|file| matches!(file, FileName::Index(_)));
    let files = [index.unwrap(), FileName::Snapshot(LogIndex(8))];
    assert!(files.iter().all(|file| writer.disk.make_unreadable(*file, 70, 1)));
    let found = Inspection::of(&mut writer.disk);
    assert_eq!(writer.reopen().snapshot.as_ref(), writer.snapshots.first());
    assert!(found.unwrap().damaged.iter().map(|damaged| damaged.file).eq(files));
}
