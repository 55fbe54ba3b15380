//! What both implementations have to provide.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::*;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

#[test]
fn files_and_directories_can_be_synced_and_a_failure_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(sync_data(&File::create(directory.path().join("a")).unwrap().into()), Ok(()));
    assert_eq!(sync_directory(&File::open(&directory).unwrap().into()), Ok(()));
    let pipe = OwnedFd::from(std::io::pipe().unwrap().1);
    assert!(sync_data(&pipe).is_err() && sync_directory(&pipe).is_err());
}

#[test]
fn physical_memory_is_known_in_bytes() {
    let bytes = physical_memory_bytes().unwrap();
    assert!((1 << 28..1 << 48).contains(&bytes), "{bytes}");
}

#[test]
fn unread_bytes_never_count_as_read_when_the_reader_closes_the_pipe() {
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"hello").unwrap();
    let writer = OwnedFd::from(writer);
    reader.read_exact(&mut [0; 2]).unwrap();
    assert_eq!((unread_pipe_bytes(&writer), is_pipe_closed(&writer).unwrap()), (Some(3), false));
    drop(reader);
    // A child that another test is starting may hold the read end for a moment.
    assert!((0..100_000_000).any(|_| is_pipe_closed(&writer).unwrap()));
    assert_eq!(unread_pipe_bytes(&writer), (!IS_PORTABLE).then_some(3));
}

#[test]
fn a_thread_that_competes_for_a_processor_has_a_scheduler_delay() {
    let Some(before) = scheduler_delay() else {
        return assert!(read_kernel_file("/proc/thread-self/schedstat".as_ref()).is_err());
    };
    let is_delayed = std::sync::atomic::AtomicBool::new(false);
    let order = std::sync::atomic::Ordering::Relaxed;
    std::thread::scope(|scope| {
        for _ in 0..2 * std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while !is_delayed.load(order) {
                    std::hint::spin_loop();
                }
            });
        }
        let has_grown = (0..10_000_000).any(|_| scheduler_delay().unwrap() > before);
        is_delayed.store(true, order);
        assert!(has_grown);
    });
}
