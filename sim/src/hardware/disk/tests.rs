//! Tests of the simulated disk's contents after each kind of failure.

use super::*;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use std::collections::BTreeSet;

const FILE: FileName = FileName::Segment(1);
const OTHER_FILE: FileName = FileName::Segment(2);

fn write(file: FileName, offset: u64, bytes: &'static [u8]) -> DiskOp {
    // Split the data into two buffers, because most real writes have several.
    let (head, tail) = bytes.split_at(bytes.len() / 2);
    let parts = vec![Bytes::from_static(head), Bytes::from_static(tail)];
    DiskOp::Write { file, offset, parts }
}

fn perform(disk: &mut SimDisk, ops: &[DiskOp]) {
    for op in ops {
        disk.perform(op).unwrap();
    }
}

/// A disk with 4-byte sectors and one file that durably holds `bytes`.
fn disk_with(bytes: &'static [u8]) -> SimDisk {
    let mut disk = SimDisk::with_sector_bytes(4);
    let ops = [write(FILE, 0, bytes), DiskOp::Sync { file: FILE }, DiskOp::SyncDirectory];
    perform(&mut disk, &ops);
    assert_eq!(disk.pending(), []);
    disk
}

fn contents_after_every_crash(disk: &SimDisk, file: FileName) -> BTreeSet<Option<Vec<u8>>> {
    disk.crash_states().iter().map(|left| left.contents(file)).collect()
}

fn contents_set(contents: &[&[u8]]) -> BTreeSet<Option<Vec<u8>>> {
    contents.iter().map(|bytes| Some(bytes.to_vec())).collect()
}

#[test]
fn a_dropped_write_becomes_durable_after_truncation_and_rewrite() {
    let (mut disk, sync) = (disk_with(b"aa"), DiskOp::Sync { file: FILE });
    perform(&mut disk, &[write(FILE, 2, b"bbcc")]);
    disk.fail_after(0, false);
    disk.perform(&sync).unwrap_err();
    perform(&mut disk, &[DiskOp::Truncate { file: FILE, len: 4 }, sync.clone()]);
    assert!(contents_after_every_crash(&disk, FILE).is_superset(&contents_set(&[b"aa", b"aabb"])));
    perform(&mut disk, &[write(FILE, 2, b"bb"), sync]);
    assert_eq!(contents_after_every_crash(&disk, FILE), contents_set(&[b"aabb"]));
}

#[test]
fn a_dropped_truncation_does_not_undo_a_later_durable_change_of_length() {
    let later =
        [(write(FILE, 2, b"cc"), &b"aacc"[..]), (DiskOp::Truncate { file: FILE, len: 1 }, b"a")];
    for (op, expected) in later {
        let (mut disk, sync) = (disk_with(b"aabbbb"), DiskOp::Sync { file: FILE });
        perform(&mut disk, &[DiskOp::Truncate { file: FILE, len: 2 }]);
        disk.fail_after(0, false);
        disk.perform(&sync).unwrap_err();
        perform(&mut disk, &[op, sync]);
        assert_eq!(contents_after_every_crash(&disk, FILE), contents_set(&[expected]));
    }
}

#[test]
fn a_power_failure_loses_keeps_or_tears_an_append_at_sectors() {
    let mut disk = disk_with(b"aaaaaa");
    perform(&mut disk, &[write(FILE, 6, b"bbbb")]);
    assert_eq!(disk.contents(FILE).unwrap(), b"aaaaaabbbb");
    let expected = contents_set(&[
        b"aaaaaa",
        b"aaaaaabbbb",
        b"aaaaaabb",
        b"aaaaaa\0\0\0\0",
        b"aaaaaabb\0\0",
        b"aaaaaa\0\0bb",
    ]);
    assert_eq!(contents_after_every_crash(&disk, FILE), expected);
}

#[test]
fn overlapping_writes_and_truncations_survive_a_crash_independently() {
    let mut disk = disk_with(b"aaaa");
    let cut = DiskOp::Truncate { file: FILE, len: 2 };
    perform(&mut disk, &[write(FILE, 0, b"bb"), cut, write(FILE, 1, b"cc")]);
    assert_eq!(disk.contents(FILE).unwrap(), b"bcc");
    let expected = contents_set(&[
        b"aaaa", b"bbaa", b"aa", b"bb", b"acca", b"bcca", b"acc", b"bcc", // Whole operations.
        b"aa\0", b"bb\0", // The last write's length without its bytes.
    ]);
    assert_eq!(contents_after_every_crash(&disk, FILE), expected);
}

#[test]
fn what_a_sync_covered_survives_and_other_files_are_not_covered() {
    let mut disk = disk_with(b"aaaa");
    let ops = [write(OTHER_FILE, 0, b"oo"), DiskOp::SyncDirectory, write(FILE, 4, b"bb")];
    perform(&mut disk, &ops);
    perform(&mut disk, &[DiskOp::Sync { file: FILE }]);
    disk.crash_with(|_, _| UnsyncedOutcome::Lost);
    assert_eq!(disk.contents(FILE).unwrap(), b"aaaabb");
    assert_eq!(disk.contents(OTHER_FILE).unwrap(), b"", "its name is durable, its bytes are not");
}

#[test]
fn creations_renames_and_deletions_may_be_lost_until_the_directory_is_synced() {
    let mut disk = disk_with(b"old");
    let rename = DiskOp::Rename { from: OTHER_FILE, to: FILE };
    perform(&mut disk, &[write(OTHER_FILE, 0, b"new"), DiskOp::Sync { file: OTHER_FILE }, rename]);
    assert_eq!(contents_after_every_crash(&disk, FILE), contents_set(&[b"old", b"new"]));
    let others = contents_after_every_crash(&disk, OTHER_FILE);
    assert_eq!(others, [None, Some(b"new".to_vec())].into());
    perform(&mut disk, &[DiskOp::SyncDirectory]);
    assert_eq!(contents_after_every_crash(&disk, FILE), contents_set(&[b"new"]));
    perform(&mut disk, &[DiskOp::Delete { file: FILE }]);
    let left = contents_after_every_crash(&disk, FILE);
    assert_eq!(left, [None, Some(b"new".to_vec())].into());
    perform(&mut disk, &[DiskOp::SyncDirectory]);
    assert_eq!(contents_after_every_crash(&disk, FILE), [None].into());
    assert!(disk.files.is_empty(), "a deleted file takes no memory");
}

#[test]
fn a_failed_sync_keeps_bytes_readable_that_only_writing_them_again_makes_durable() {
    let mut disk = disk_with(b"aaaa");
    perform(&mut disk, &[write(FILE, 4, b"bb")]);
    disk.fail_after(0, false);
    disk.perform(&DiskOp::Sync { file: FILE }).unwrap_err();
    perform(&mut disk, &[DiskOp::Sync { file: FILE }]);
    assert_eq!(disk.contents(FILE).unwrap(), b"aaaabb");
    let mut left = disk.clone();
    left.crash_with(|_, _| UnsyncedOutcome::Lost);
    assert_eq!(left.contents(FILE).unwrap(), b"aaaa");
    perform(&mut disk, &[write(FILE, 4, b"bb"), DiskOp::Sync { file: FILE }]);
    disk.crash_with(|_, _| UnsyncedOutcome::Lost);
    assert_eq!(disk.contents(FILE).unwrap(), b"aaaabb");
}

#[test]
fn a_lying_sync_makes_nothing_durable() {
    let mut disk = disk_with(b"aaaa");
    disk.set_sync_lying(true);
    perform(&mut disk, &[write(FILE, 4, b"bb"), DiskOp::Sync { file: FILE }]);
    disk.crash_with(|_, _| UnsyncedOutcome::Lost);
    assert_eq!(disk.contents(FILE).unwrap(), b"aaaa");
}

#[test]
fn an_injected_failure_fires_once_and_leaves_the_disk_unchanged() {
    let mut disk = disk_with(b"aaaa");
    disk.fail_after(1, true);
    perform(&mut disk, &[write(FILE, 0, b"b")]);
    let error = disk.perform(&write(FILE, 0, b"cc")).unwrap_err();
    assert!(error.is_full);
    assert_eq!(disk.contents(FILE).unwrap(), b"baaa");
    perform(&mut disk, &[write(FILE, 0, b"cc")]);
    assert_eq!(disk.contents(FILE).unwrap(), b"ccaa");
}

#[test]
fn a_full_disk_writes_what_fits_and_accepts_the_rest_once_space_is_free() {
    let mut disk = disk_with(b"aaaa");
    disk.set_room(Some(3));
    let error = disk.perform(&write(FILE, 2, b"bbbbbb")).unwrap_err();
    assert!(error.may_be_repeated(), "{error}");
    assert_eq!(disk.contents(FILE).unwrap(), b"aabbbbb", "two in place, three more");
    perform(&mut disk, &[write(FILE, 0, b"ccccccc"), DiskOp::Sync { file: FILE }]);
    disk.perform(&write(OTHER_FILE, 0, b"d")).unwrap_err();
    assert_eq!(disk.contents(OTHER_FILE).unwrap(), b"", "created, and empty");
    assert_eq!(disk.perform(&DiskOp::Space).unwrap(), free_bytes_answer(0));
    perform(&mut disk, &[DiskOp::Delete { file: FILE }]);
    assert_eq!(disk.perform(&DiskOp::Space).unwrap(), free_bytes_answer(7));
    perform(&mut disk, &[write(OTHER_FILE, 0, b"ddddddd")]);
    disk.set_room(None);
    perform(&mut disk, &[write(OTHER_FILE, 0, b"eeeeeeeeeeeeeee")]);
}

#[test]
fn the_same_seed_gives_the_same_disk_contents() {
    let mut disk = disk_with(b"aaaa");
    perform(
        &mut disk,
        &[write(FILE, 2, b"bbbbbbbbbbbbbbbbbbbbbbbbbbb"), write(OTHER_FILE, 3, b"c")],
    );
    let left = |seed| {
        let mut disk = disk.clone();
        disk.crash(CrashMode::Random, &mut Xoshiro256PlusPlus::seed_from_u64(seed));
        (disk.contents(FILE), disk.contents(OTHER_FILE))
    };
    assert!((0..20).all(|seed| left(seed) == left(seed)));
    assert!((0..20).map(left).collect::<BTreeSet<_>>().len() > 5, "the seeds differ");
}

#[test]
fn what_cannot_be_read_is_readable_again_once_it_is_written_anew() {
    let mut disk = disk_with(b"aaaabbbbcccc");
    assert!(disk.make_unreadable(FILE, 4, 4) && !disk.make_unreadable(FILE, 12, 1));
    let read = |offset, len| DiskOp::Read { file: FILE, offset, len };
    let error = disk.perform(&read(2, 3)).unwrap_err();
    assert!(error.is_damage() && !error.may_be_repeated());
    assert_eq!(disk.perform(&read(0, 4)).unwrap().as_ref(), b"aaaa");
    assert_eq!(disk.perform(&read(8, 9)).unwrap().as_ref(), b"cccc");
    // Unreadable bytes stay unreadable after a power failure; a write repairs only the bytes that it covers.
    disk.crash_with(|_, _| UnsyncedOutcome::Lost);
    perform(&mut disk, &[write(FILE, 3, b"ddd")]);
    assert_eq!(disk.perform(&read(3, 3)).unwrap().as_ref(), b"ddd");
    assert!(disk.perform(&read(6, 1)).is_err() && disk.has_unreadable());
    perform(&mut disk, &[DiskOp::Truncate { file: FILE, len: 6 }, write(FILE, 6, b"eeee")]);
    assert_eq!(disk.perform(&read(0, 99)).unwrap().as_ref(), b"aaadddeeee");
    assert!(!disk.has_unreadable());
}
