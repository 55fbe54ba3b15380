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
