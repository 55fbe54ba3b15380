//! Locks a data directory for one writer or any number of readers.
//!
//! There are two locks. The directory handle can be locked even on a read-only mount. The file `lock` is the only lock
//! that older builds know and that some network file systems support. A writer takes both; a reader skips the file if
//! it does not exist. The OS releases them however the process ends.

use super::{DirectoryError, io_error};
use crate::platform::ownership::chown_to_directory_owner;
use crate::text::program::program;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

/// Locked while a process uses the directory; names the last writer, for error messages.
const LOCK_FILE: &str = "lock";

/// What a directory is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AccessMode {
    /// To run a node in the directory, or to initialise one.
    Write,
    /// To inspect the directory. Nothing is written, so a read-only mount works.
    Look,
}

/// Both locks of a directory, until it is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    directory: Arc<OwnedFd>,
    file: Option<OwnedFd>,
}

impl Drop for Lock {
    /// Closing would not do: a child that another thread is starting has copies of the handles until its `exec`.
    fn drop(&mut self) {
        for handle in self.file.iter().chain([&*self.directory]) {
            let _ = rustix::fs::flock(handle, FlockOperation::Unlock);
        }
    }
}

pub(super) fn lock(
    path: &Path,
    directory: &Arc<OwnedFd>,
    purpose: AccessMode,
) -> Result<Lock, DirectoryError> {
    let mut lock = Lock { directory: directory.clone(), file: None };
    lock.file = lock_both(path, directory, purpose)?;
    Ok(lock)
}

fn lock_both(
    path: &Path,
    directory: &OwnedFd,
    purpose: AccessMode,
) -> Result<Option<OwnedFd>, DirectoryError> {
    // Ignore other errors: some network file systems cannot lock directories, and the lock file must suffice.
    if rustix::fs::flock(directory, flock_operation(purpose)) == Err(Errno::WOULDBLOCK) {
        return Err(in_use_error(path, directory));
    }
    let flags = match purpose {
        AccessMode::Write => OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC,
        AccessMode::Look => OFlags::RDONLY | OFlags::CLOEXEC,
    };
    let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP;
    let file = match rustix::fs::openat(directory, LOCK_FILE, flags, mode) {
        Ok(file) => file,
        // No node has ever run here, or somebody copied the directory without the lock file.
        Err(Errno::NOENT) if purpose == AccessMode::Look => return Ok(None),
        Err(errno) => return Err(io_error(path, &errno)),
    };
    match rustix::fs::flock(&file, flock_operation(purpose)) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => return Err(in_use_error(path, &file)),
        Err(errno) => return Err(io_error(path, &errno)),
    }
    if purpose == AccessMode::Write {
        chown_to_directory_owner(&path.join(LOCK_FILE));
        // Recording the lock's holder may fail: a full disk must not keep a node from starting.
        let holder = format!("{}\n", describe_this_process());
        if rustix::fs::ftruncate(&file, 0).is_ok() {
            let _ = rustix::io::pwrite(&file, holder.as_bytes(), 0);
        }
    }
    Ok(Some(file))
}

fn flock_operation(purpose: AccessMode) -> FlockOperation {
    match purpose {
        AccessMode::Write => FlockOperation::NonBlockingLockExclusive,
        AccessMode::Look => FlockOperation::NonBlockingLockShared,
    }
}

/// Describes this process by id and host name. The id alone is ambiguous on shared storage: in most containers the node
/// is process 1.
fn describe_this_process() -> String {
    let system = rustix::system::uname();
    format!("{} on host {}", std::process::id(), system.nodename().to_string_lossy())
}

/// The error that names the holder of this handle's lock.
fn in_use_error(path: &Path, handle: &OwnedFd) -> DirectoryError {
    // The lock file names only the last writer, so first check whether readers hold a shared lock.
    let is_looked_at = rustix::fs::flock(handle, FlockOperation::NonBlockingLockShared).is_ok();
    let holder = match fs::read_to_string(path.join(LOCK_FILE)) {
        _ if is_looked_at => format!("a process that reads it, such as `{} inspect`", program()),
        Ok(holder) if !holder.trim().is_empty() => format!("process {}", holder.trim()),
        Ok(_) | Err(_) => "another process".to_owned(),
    };
    DirectoryError::Locked { path: path.display().to_string(), holder }
}
