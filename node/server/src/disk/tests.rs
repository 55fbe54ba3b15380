//! Tests on a real file system.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::*;
use engine::storage::disk::{JobId, Lane};

const SEGMENT: FileName = FileName::Segment(7);

fn read(offset: u64, len: usize) -> DiskOp {
    DiskOp::Read { file: SEGMENT, offset, len }
}

fn write(offset: u64, parts: &[&'static [u8]]) -> DiskOp {
    let parts = parts.iter().map(|part| Bytes::from_static(part)).collect();
    DiskOp::Write { file: SEGMENT, offset, parts }
}

#[test]
fn what_is_written_in_parts_is_read_back_and_a_read_past_the_end_is_short() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let disk = disk.recovery();
    disk.perform(&write(2, &[b"", b"ab", b"", b"cde", b""])).unwrap();
    disk.perform(&DiskOp::Sync { file: SEGMENT }).unwrap();
    assert_eq!(disk.perform(&read(0, 5)).unwrap().as_ref(), b"\0\0abc");
    assert_eq!(disk.perform(&read(5, 100)).unwrap().as_ref(), b"de");
    disk.perform(&DiskOp::Truncate { file: SEGMENT, len: 3 }).unwrap();
    assert_eq!(disk.list().unwrap(), [(SEGMENT, 3)]);
}

#[test]
fn a_write_of_more_parts_than_one_call_takes_is_whole() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let parts: Vec<Bytes> =
        (0..3_000_u32).map(|at| Bytes::copy_from_slice(&at.to_le_bytes())).collect();
    let whole: Vec<u8> = parts.iter().flatten().copied().collect();
    disk.recovery().perform(&DiskOp::Write { file: SEGMENT, offset: 0, parts }).unwrap();
    assert_eq!(disk.recovery().perform(&read(0, 12_000)).unwrap(), whole);
}

#[test]
fn renaming_replaces_and_deleting_what_is_not_there_is_no_error() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let disk = disk.recovery();
    let parts = vec![Bytes::from_static(b"new")];
    disk.perform(&DiskOp::Write { file: FileName::IdentityTemporary, offset: 0, parts }).unwrap();
    let rename = DiskOp::Rename { from: FileName::IdentityTemporary, to: FileName::Identity };
    disk.perform(&rename).unwrap();
    disk.perform(&DiskOp::SyncDirectory).unwrap();
    assert_eq!(disk.list().unwrap(), [(FileName::Identity, 3)]);
    disk.perform(&DiskOp::Delete { file: FileName::Identity }).unwrap();
    disk.perform(&DiskOp::Delete { file: FileName::Identity }).unwrap();
    assert_eq!(disk.list().unwrap(), []);
}

#[test]
fn a_missing_file_is_an_error_that_names_it() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let error = disk.recovery().perform(&read(0, 1)).unwrap_err();
    assert_eq!(error.operation, "read");
    assert!(error.file.ends_with("0000000000000007.seg"), "{error}");
    assert!(!error.is_full);
}

#[test]
fn a_directory_in_use_is_refused_with_the_process_that_has_it() {
    let home = tempfile::tempdir().unwrap();
    let first = FileDisk::open(home.path()).unwrap();
    let error = FileDisk::open(home.path()).unwrap_err();
    let holder = format!("in use by process {}", std::process::id());
    assert!(error.to_string().contains(&holder), "{error}");
    drop(first);
    FileDisk::open(home.path()).unwrap();
}

#[test]
fn a_missing_directory_is_refused_with_the_command_that_makes_one() {
    let home = tempfile::tempdir().unwrap();
    let error = FileDisk::open(&home.path().join("absent")).unwrap_err();
    assert!(error.to_string().contains("posthasted init --data"), "{error}");
}

#[test]
fn jobs_of_the_write_lane_are_done_in_order_and_each_is_reported_once() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let (done, mut reports) = tokio::sync::mpsc::unbounded_channel();
    disk.start(done);
    for id in 0..100 {
        let ops = vec![write(0, &[b"x"]), write(id, &[b"y"])];
        disk.submit(Job { id: JobId(id), lane: Lane::Write, ops });
    }
    drop(disk);
    for id in 0..100 {
        let report = reports.try_recv().unwrap();
        let (result, rest) = (Ok(Vec::new()), Vec::new());
        assert_eq!(report, JobDone { id: JobId(id), result, rest });
    }
    assert!(reports.try_recv().is_err());
    let mut disk = FileDisk::open(home.path()).unwrap();
    let mut expected = vec![b'y'; 100];
    expected[0] = b'x';
    assert_eq!(disk.recovery().perform(&read(0, 200)).unwrap(), expected);
}

fn write_segments(disk: &mut Directory, segments: Range<u64>) {
    for segment in segments {
        let parts = vec![Bytes::from_static(b"x")];
        disk.perform(&DiskOp::Write { file: FileName::Segment(segment), offset: 0, parts })
            .unwrap();
    }
}

#[test]
fn recovery_keeps_few_files_open_and_closes_them_when_the_workers_start() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    write_segments(disk.recovery(), 0..100);
    for segment in 0..100 {
        let read = DiskOp::Read { file: FileName::Segment(segment), offset: 0, len: 1 };
        assert_eq!(disk.recovery().perform(&read).unwrap().as_ref(), b"x");
        assert!(disk.recovery().files.len() <= OPEN_FILES_MAX);
    }
    disk.start(tokio::sync::mpsc::unbounded_channel().0);
    assert_eq!(disk.recovery().files.len(), 0, "a deleted file would keep its space");
}

#[test]
fn read_only_access_writes_nothing_and_allows_other_readers() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join(SEGMENT.to_string()), "abc").unwrap();
    let mut looking = Directory::open_to_look(home.path()).unwrap();
    assert_eq!(looking.perform(&read(0, 3)).unwrap().as_ref(), b"abc");
    let access = rustix::fs::fcntl_getfl(&looking.files[&SEGMENT]).unwrap() & OFlags::RWMODE;
    assert_eq!(access, OFlags::RDONLY);
    looking.perform(&write(0, &[b"x"])).unwrap_err();
    let parts = vec![Bytes::from_static(b"new")];
    looking.perform(&DiskOp::Write { file: FileName::Vote, offset: 0, parts }).unwrap_err();
    let files = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(files.collect::<Vec<_>>(), [SEGMENT.to_string().as_str()], "and no lock either");

    let error = FileDisk::open(home.path()).unwrap_err().to_string();
    assert!(error.contains("in use by a process that reads it"), "{error}");
    let other = Directory::open_to_look(home.path()).unwrap();
    drop((looking, other));
    let _writer = FileDisk::open(home.path()).unwrap();
    let error = Directory::open_to_look(home.path()).unwrap_err().to_string();
    assert!(error.contains(&format!("in use by process {}", std::process::id())), "{error}");
}

/// Older builds lock only the file `lock`, not the directory itself.
#[test]
fn the_lock_of_older_builds_is_respected_and_they_are_kept_out() {
    let home = tempfile::tempdir().unwrap();
    let open = || fs::File::options().create(true).append(true).open(home.path().join("lock"));
    let older = open().unwrap();
    older.try_lock().unwrap();
    assert!(matches!(FileDisk::open(home.path()), Err(DirectoryError::Locked { .. })));
    assert!(matches!(Directory::open_to_look(home.path()), Err(DirectoryError::Locked { .. })));
    drop(older);
    for purpose in [AccessMode::Write, AccessMode::Look] {
        let _newer = Directory::open(home.path(), purpose).unwrap();
        open().unwrap().try_lock().unwrap_err();
    }
    open().unwrap().try_lock().unwrap();
}

#[test]
fn a_handle_that_a_child_has_inherited_keeps_no_directory_locked() {
    let home = tempfile::tempdir().unwrap();
    let open = || Directory::open(home.path(), AccessMode::Write).unwrap();
    let _inherited = open().handle.try_clone().unwrap();
    open();
}

#[test]
fn every_new_directory_is_synced_in_its_parent() {
    let home = tempfile::tempdir().unwrap();
    let made = home.path().join("a/b/c");
    for expected in [vec!["", "a", "a/b"], vec!["a/b"]] {
        let mut synced = Vec::new();
        create_all(&made, |parent| {
            synced.push(parent.strip_prefix(home.path()).unwrap().to_str().unwrap().to_owned());
            Ok(())
        })
        .unwrap();
        assert_eq!(synced, expected);
    }
    let file = home.path().join("file");
    fs::write(&file, "").unwrap();
    create_all(&file, |_| Ok(())).unwrap_err();
}

#[test]
fn a_file_system_without_block_counts_has_space_and_one_out_of_inodes_is_full() {
    let counted = rustix::fs::statvfs("/").unwrap();
    let system = StatVfs { f_blocks: 9, f_bavail: 5, f_frsize: 4_096, f_files: 0, ..counted };
    assert_eq!(free_bytes(&system), 5 * 4_096);
    assert_eq!(free_bytes(&StatVfs { f_bavail: 0, ..system }), 0);
    assert_eq!(free_bytes(&StatVfs { f_blocks: 0, f_bavail: 0, ..system }), u64::MAX);
    let system = StatVfs { f_files: 1_000, f_favail: 16, ..system };
    assert_eq!(free_bytes(&system), 5 * 4_096);
    assert_eq!(free_bytes(&StatVfs { f_favail: 15, ..system }), 0);
}

#[test]
fn a_long_range_is_read_ahead_in_pieces_that_the_system_does_not_cut() {
    let range = 1_000..5 * READ_AHEAD_BYTES;
    let pieces: Vec<_> = read_ahead_chunks(&range).collect();
    assert_eq!((pieces[0].start, pieces[4].end, pieces.len()), (1_000, range.end, 5));
    assert!(pieces.iter().all(|piece| piece.end - piece.start <= READ_AHEAD_BYTES));
    assert!(pieces.windows(2).all(|pair| pair[0].end == pair[1].start));
}

#[test]
fn the_lock_error_names_a_reader_by_the_installed_program_name() {
    let home = tempfile::tempdir().unwrap();
    let _reader = Directory::open_to_look(home.path()).unwrap();
    let error = FileDisk::open(home.path()).unwrap_err().to_string();
    assert!(error.contains("`posthasted inspect`"), "{error}");
}

#[test]
fn a_large_file_is_freed_in_steps_unless_it_has_another_name_and_no_reader_takes_that_for_damage() {
    let home = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(home.path()).unwrap();
    let (disk, copy) = (disk.recovery(), home.path().join("copy"));
    disk.perform(&write(0, &[b"a"])).unwrap();
    assert!(reaper::Reaper::hold(disk, SEGMENT).is_none());
    disk.perform(&write(reaper::LARGE_FILE_BYTES, &[b"z"])).unwrap();
    fs::hard_link(home.path().join(SEGMENT.to_string()), &copy).unwrap();
    let mut reader = disk.clone_without_open_files(1);
    reader.perform(&read(0, 1)).unwrap();
    let held = disk.open_file(SEGMENT, OFlags::empty()).unwrap();
    disk.perform(&DiskOp::Delete { file: SEGMENT }).unwrap();

    reaper::truncate_in_steps(&held);
    assert_eq!(fs::metadata(&copy).unwrap().len(), reaper::LARGE_FILE_BYTES + 1);
    fs::remove_file(&copy).unwrap();
    reaper::truncate_in_steps(&held);
    assert_eq!(rustix::fs::fstat(&held).unwrap().st_size, 0);
    assert!(!reader.perform(&read(0, 1)).unwrap_err().is_damage());
}
