//! Frees the space of large deleted files in steps, on a thread of its own.
//!
//! On a disk that discards, a deletion takes about a millisecond for each megabyte, and the log's next flush would wait
//! for it. So the writer keeps the file open while it removes the name, and the file is then truncated bit by bit.

use super::{Directory, free_bytes};
use crate::platform::sync_directory;
use engine::storage::disk::FileName;
use rustix::fs::{OFlags, fstat, fstatvfs, ftruncate};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Instant;

/// Smaller files are deleted at once.
pub(super) const LARGE_FILE_BYTES: u64 = STEP_BYTES;
const STEP_BYTES: u64 = 4 * 1024 * 1024;
/// With less free space than this, the next write may need what a deletion frees.
const FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// The most files that wait. A further one is freed at once.
const WAITING_FILES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Reaper {
    /// The queue of the thread, which is started for the first file, and ends after the last.
    files: Option<SyncSender<OwnedFd>>,
}

impl Reaper {
    /// Opens a file that is about to be deleted, if it should be freed in steps.
    pub(super) fn hold(directory: &Directory, name: FileName) -> Option<OwnedFd> {
        let file = directory.open_file(name, OFlags::empty()).ok()?;
        let is_large = fstat(&file).ok()?.st_size.cast_unsigned() >= LARGE_FILE_BYTES;
        (is_large && free_bytes(&fstatvfs(&file).ok()?) >= FREE_BYTES_MIN).then_some(file)
    }

    /// Whatever fails here, closing the file frees its space.
    pub(super) fn free(&mut self, directory: &Directory, file: OwnedFd) {
        let files = self.files.get_or_insert_with(|| {
            let (files, waiting) = sync_channel(WAITING_FILES_MAX);
            let directory = directory.handle.clone();
            let reap = move || {
                for file in waiting {
                    // Otherwise a power failure could bring back the name, with a part of the file.
                    if sync_directory(&directory).is_ok() {
                        truncate_in_steps(&file);
                    }
                }
            };
            let _ = std::thread::Builder::new().name("disk-reaper".to_owned()).spawn(reap);
            files
        });
        let _ = files.try_send(file);
    }
}

/// Leaves a file alone that has another name, such as in a copy made of hard links.
pub(super) fn truncate_in_steps(file: &OwnedFd) {
    let Some(status) = fstat(file).ok().filter(|status| status.st_nlink == 0) else { return };
    let steps = status.st_size.cast_unsigned() / STEP_BYTES;
    let _ = (0..steps).rev().try_for_each(|step| {
        let begun_at = Instant::now();
        // The disk is the log's for at least half of the time.
        ftruncate(file, step * STEP_BYTES).map(|()| std::thread::sleep(begun_at.elapsed()))
    });
}
