//! A data directory on a real file system: positioned reads and writes, and syncs.
//!
//! Owns the files, and knows nothing of their contents. Keeps only a few open: an open file holds its space even when
//! deleted, and descriptors are limited. A failed sync is reported and never retried: the kernel may have dropped the
//! dirty pages, and a second sync that succeeds would report lost bytes as durable ("Can Applications Recover from
//! fsync Failures?", Rebello et al., 2020). Next: `lock` for who may use a directory, `worker` for the threads,
//! `reaper` for large deletions, and `engine::storage`, which issues the operations.

pub mod claims;
mod lock;
pub(crate) mod port;
mod reaper;
pub mod secured;
mod worker;

use crate::log;
use crate::platform;
use crate::text::program::program;
use bytes::{Bytes, BytesMut};
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, Job, JobDone, free_bytes_answer};
use engine::storage::read_ahead::ReadAhead;
use lock::AccessMode;
use port::DiskPort;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, StatVfs};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;
use worker::{DiskThreads, OPEN_FILES_MAX};

/// The maximum number of buffers in one vectored write; Linux takes at most 1,024.
const WRITE_PARTS_MAX: usize = 1_024;
/// Free inodes needed for a segment, its index, a snapshot and related files.
const FREE_INODES_MIN: u64 = 16;
/// Linux silently truncates a read-ahead request to the device's `read_ahead_kb` (128 KiB by default) or to its largest
/// transfer.
const READ_AHEAD_BYTES: u64 = 128 * 1024;

/// Why a directory cannot be used at all.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The directory does not exist.
    #[error(
        "there is no data directory {path}; create it with `{program} init --data {path} ...`, or correct \
         --data",
        program = program()
    )]
    Missing {
        /// The path of the directory.
        path: String,
    },
    /// Another process uses it.
    #[error(
        "data directory {path} is in use by {holder}; stop that process first, or give this node \
         another directory"
    )]
    Locked {
        /// The path of the directory.
        path: String,
        /// The process that holds the lock, as far as known.
        holder: String,
    },
    /// An I/O operation failed.
    #[error("cannot use data directory {path}: {reason}")]
    Refused {
        /// The path of the directory.
        path: String,
        /// The error of the operating system.
        reason: String,
    },
}

/// A locked data directory.
#[derive(Debug)]
pub struct FileDisk {
    directory: Directory,
    lanes: Option<DiskThreads>,
}

impl FileDisk {
    /// Opens and locks an existing directory.
    ///
    /// # Errors
    /// It is missing or in use by another process, a file in it is a symbolic link, or an I/O operation fails.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        let directory = Directory::open(path, AccessMode::Write)?;
        directory.check_has_no_links().map_err(|error| io_error(path, &error))?;
        Ok(Self { directory, lanes: None })
    }

    /// Creates the directory and its parents if need be, and opens and locks it.
    ///
    /// # Errors
    /// It is in use by another process, or an I/O operation fails.
    pub fn create(path: &Path) -> Result<Self, DirectoryError> {
        // Sync the parent of each new directory: the directory's entry must survive a crash, like the files in it.
        create_all(path, |parent| fs::File::open(parent)?.sync_all())
            .map_err(|error| io_error(path, &error))?;
        Self::open(path)
    }
}

/// Creates a directory and its missing parents, and has `sync` make each of their entries durable.
fn create_all(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing =
        path.ancestors().skip(1).take_while(|it| !it.as_os_str().is_empty() && !it.exists());
    let missing: Vec<&Path> = missing.collect();
    // Sync even if the directory exists: its creator may have crashed before syncing.
    for directory in missing.into_iter().rev().chain([path]) {
        match fs::create_dir(directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists || !directory.is_dir() => {
                return Err(error);
            }
            Ok(()) | Err(_) => {}
        }
        match directory.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => sync(parent)?,
            Some(_) | None => sync(Path::new("."))?,
        }
    }
    Ok(())
}

fn io_error(path: &Path, reason: &dyn std::fmt::Display) -> DirectoryError {
    DirectoryError::Refused { path: path.display().to_string(), reason: reason.to_string() }
}

impl DiskPort for FileDisk {
    type Recovery = Directory;

    fn recovery(&mut self) -> &mut Directory {
        &mut self.directory
    }

    fn start(&mut self, done: UnboundedSender<JobDone>) {
        assert!(self.lanes.is_none(), "started once");
        self.directory.files.clear();
        self.lanes = Some(DiskThreads::start(&self.directory, done));
    }

    fn submit(&mut self, job: Job) {
        self.lanes.as_ref().expect("jobs are submitted after start").submit(job);
    }
}

/// Blocking access to the files of one data directory, by name.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    handle: Arc<OwnedFd>,
    /// Held only because dropping it releases the lock.
    lock: Arc<lock::Lock>,
    purpose: AccessMode,
    files: BTreeMap<FileName, OwnedFd>,
    open_files_max: usize,
    read_ahead: ReadAhead,
    /// Whether a lack of inodes has been logged.
    is_out_of_files: bool,
    /// The files that a listing omits.
    skipped: BTreeSet<FileName>,
}

impl Directory {
    /// Opens a directory read-only, which also works on a read-only mount. No node can run in it meanwhile.
    ///
    /// # Errors
    /// It is missing, in use by another process, or an I/O operation fails.
    pub fn open_to_look(path: &Path) -> Result<Self, DirectoryError> {
        Self::open(path, AccessMode::Look)
    }

    /// Treats the files as missing whose inode is unreadable, or whose link leads nowhere, and returns their errors.
    ///
    /// # Errors
    /// The directory itself cannot be read.
    pub fn skip_lost_files(&mut self) -> Result<Vec<DiskError>, DiskError> {
        assert_eq!(self.purpose, AccessMode::Look, "a node would take them for deleted");
        let mut lost = Vec::new();
        for name in self.names()? {
            let Err(errno) = self.status(name, AtFlags::empty()) else { continue };
            if errno == Errno::NOENT || platform::MEDIUM_ERRORS.contains(&errno) {
                self.skipped.insert(name);
                lost.push(self.error("stat", &name.to_string(), errno));
            }
        }
        Ok(lost)
    }

    /// Checks that no file of the log is a symbolic link. A node deletes and recycles files by name, which would leave
    /// consumed messages at the other end, and it knows the free space of one disk only.
    ///
    /// # Errors
    /// One is, or the directory cannot be read.
    pub fn check_has_no_links(&self) -> Result<(), DiskError> {
        let is_link = |name: &FileName| {
            let status = self.status(*name, AtFlags::SYMLINK_NOFOLLOW);
            status.is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Symlink)
        };
        let Some(name) = self.names()?.into_iter().find(is_link) else { return Ok(()) };
        let reason = "it is a symbolic link; move the file itself back, or move and link the whole directory";
        Err(DiskError {
            reason: reason.to_owned(),
            ..self.error("open", &name.to_string(), Errno::LOOP)
        })
    }

    fn names(&self) -> Result<Vec<FileName>, DiskError> {
        let failed = |error: io::Error| {
            self.error("list", "", Errno::from_io_error(&error).unwrap_or(Errno::IO))
        };
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name().to_str().and_then(FileName::parse);
            names.extend(name.filter(|it| !self.skipped.contains(it)));
        }
        Ok(names)
    }

    fn status(&self, name: FileName, flags: AtFlags) -> Result<Stat, Errno> {
        rustix::fs::statat(&*self.handle, name.to_string(), flags)
    }

    fn open(path: &Path, purpose: AccessMode) -> Result<Self, DirectoryError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = match rustix::fs::open(path, flags, Mode::empty()) {
            Ok(handle) => handle,
            Err(Errno::NOENT) => {
                return Err(DirectoryError::Missing { path: path.display().to_string() });
            }
            Err(errno) => return Err(io_error(path, &errno)),
        };
        let handle = Arc::new(handle);
        let lock = lock::lock(path, &handle, purpose)?;
        Ok(Self {
            path: path.to_owned(),
            handle,
            lock: Arc::new(lock),
            purpose,
            files: BTreeMap::new(),
            open_files_max: OPEN_FILES_MAX,
            read_ahead: ReadAhead::default(),
            is_out_of_files: false,
            skipped: BTreeSet::new(),
        })
    }

    /// Another handle to this directory, which shares its lock and has no file open yet.
    fn clone_without_open_files(&self, open_files_max: usize) -> Self {
        Self {
            path: self.path.clone(),
            handle: self.handle.clone(),
            lock: self.lock.clone(),
            purpose: self.purpose,
            files: BTreeMap::new(),
            open_files_max,
            read_ahead: ReadAhead::default(),
            is_out_of_files: false,
            skipped: self.skipped.clone(),
        }
    }

    fn error(&self, operation: &'static str, file: &str, errno: Errno) -> DiskError {
        DiskError {
            operation,
            file: self.path.join(file).display().to_string(),
            reason: errno.to_string(),
            is_full: errno == Errno::NOSPC || errno == Errno::DQUOT,
            is_medium: platform::MEDIUM_ERRORS.contains(&errno),
        }
    }

    fn disk_op_error(&self, op: &DiskOp, errno: Errno) -> DiskError {
        let (operation, file) = describe(op);
        self.error(operation, &file, errno)
    }

    /// Returns an open file, which is cached until others evict it.
    fn file(&mut self, name: FileName, create: OFlags) -> Result<&OwnedFd, Errno> {
        if !self.files.contains_key(&name) {
            while !self.files.is_empty() && self.files.len() >= self.open_files_max {
                self.files.pop_first();
            }
            let file = match self.open_file(name, create) {
                // Out of descriptors: close the cached files and retry.
                Err(Errno::MFILE | Errno::NFILE) if !self.files.is_empty() => {
                    self.files.clear();
                    self.open_file(name, create)?
                }
                opened => opened?,
            };
            self.files.insert(name, file);
        }
        Ok(&self.files[&name])
    }

    fn open_file(&self, name: FileName, create: OFlags) -> Result<OwnedFd, Errno> {
        let access = match self.purpose {
            AccessMode::Write => OFlags::RDWR | create,
            AccessMode::Look => OFlags::RDONLY,
        };
        let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP;
        let name = name.to_string();
        let file = rustix::fs::openat(&*self.handle, &name, access | OFlags::CLOEXEC, mode)?;
        if access.contains(OFlags::CREATE) {
            platform::ownership::chown_to_directory_owner(&self.path.join(name));
        }
        Ok(file)
    }

    /// Closes the files beyond the limit, lowest segments first: the log is written at its end.
    fn close_excess_files(&mut self) {
        while self.files.len() > self.open_files_max {
            self.files.pop_first();
        }
    }

    fn try_perform(&mut self, op: &DiskOp) -> Result<Bytes, Errno> {
        match op {
            DiskOp::Read { file, offset, len } => {
                let bytes = read_at(self.file(*file, OFlags::empty())?, *offset, *len)?;
                // The file was deleted during the read, and the reaper has cut it short.
                if bytes.len() < *len
                    && rustix::fs::fstat(self.file(*file, OFlags::empty())?)?.st_nlink == 0
                {
                    return Err(Errno::NOENT);
                }
                let read = *offset..*offset + bytes.len() as u64;
                if let Some(next) = self.read_ahead.after(*file, read) {
                    let file = self.file(*file, OFlags::empty())?;
                    read_ahead_chunks(&next).for_each(|chunk| platform::prefetch(file, chunk));
                }
                return Ok(bytes);
            }
            DiskOp::Write { file, offset, parts } => {
                write_at(self.file(*file, OFlags::CREATE)?, *offset, parts)?;
            }
            DiskOp::Truncate { file, len } => {
                rustix::fs::ftruncate(self.file(*file, OFlags::empty())?, *len)?;
            }
            DiskOp::Sync { file } => platform::sync_data(self.file(*file, OFlags::empty())?)?,
            DiskOp::SyncDirectory => platform::sync_directory(&self.handle)?,
            DiskOp::Rename { from, to } => {
                self.files.remove(from);
                self.files.remove(to);
                let directory = self.handle.as_ref();
                rustix::fs::renameat(directory, from.to_string(), directory, to.to_string())?;
            }
            DiskOp::Delete { file } => {
                self.files.remove(file);
                let directory = self.handle.as_ref();
                match rustix::fs::unlinkat(directory, file.to_string(), AtFlags::empty()) {
                    Ok(()) | Err(Errno::NOENT) => {}
                    Err(errno) => return Err(errno),
                }
            }
            DiskOp::Space => {
                let system = rustix::fs::fstatvfs(self.handle.as_ref())?;
                self.log_inode_shortage(has_free_inodes(&system));
                return Ok(free_bytes_answer(free_bytes(&system)));
            }
        }
        Ok(Bytes::new())
    }

    /// Logs when the file system runs out of inodes, and when it has some again. The engine reports only a lack of
    /// bytes, while `df` shows plenty of free space.
    fn log_inode_shortage(&mut self, has_room: bool) {
        if has_room == self.is_out_of_files {
            let path = self.path.display();
            if has_room {
                log::info!("the file system of {path} has free inodes again");
            } else {
                log::warn!(
                    "the file system of {path} is out of inodes (`df -i`), and is treated as full; delete files \
                     there, or move the data directory"
                );
            }
            self.is_out_of_files = !has_room;
        }
    }
}

/// Bytes that a node may still write, according to the file system; excludes root's reserve.
fn free_bytes(system: &StatVfs) -> u64 {
    match system.f_blocks {
        // Zero means that the file system does not count blocks, like an unlimited tmpfs and some user-space file
        // systems.
        0 => u64::MAX,
        _ if !has_free_inodes(system) => 0,
        _ => system.f_bavail.saturating_mul(system.f_frsize),
    }
}

/// Whether there are inodes for new files. File systems that allocate them on demand, like btrfs, report a total of
/// zero.
fn has_free_inodes(system: &StatVfs) -> bool {
    system.f_files == 0 || system.f_favail >= FREE_INODES_MIN
}

impl Disk for Directory {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        // Follows links, as reads do.
        let with_length = |name: FileName| match self.status(name, AtFlags::empty()) {
            Ok(status) => Ok((name, status.st_size.cast_unsigned())),
            Err(errno) => Err(self.error("stat", &name.to_string(), errno)),
        };
        self.names()?.into_iter().map(with_length).collect()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        self.try_perform(op).map_err(|errno| self.disk_op_error(op, errno))
    }
}

fn describe(op: &DiskOp) -> (&'static str, String) {
    match op {
        DiskOp::Read { file, .. } => ("read", file.to_string()),
        DiskOp::Write { file, .. } => ("write", file.to_string()),
        DiskOp::Truncate { file, .. } => ("truncate", file.to_string()),
        DiskOp::Sync { file } => ("sync", file.to_string()),
        DiskOp::SyncDirectory => ("sync", String::new()),
        DiskOp::Rename { from, .. } => ("rename", from.to_string()),
        DiskOp::Delete { file } => ("delete", file.to_string()),
        DiskOp::Space => ("space", String::new()),
    }
}

fn read_at(file: &OwnedFd, offset: u64, len: usize) -> Result<Bytes, Errno> {
    let mut bytes = BytesMut::zeroed(len);
    let mut filled = 0;
    while filled < len {
        match rustix::io::pread(file, &mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    bytes.truncate(filled);
    Ok(bytes.freeze())
}

/// Splits a range into chunks small enough that the kernel does not truncate their read-ahead.
fn read_ahead_chunks(range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    let starts = (range.start..end).step_by(READ_AHEAD_BYTES as usize);
    starts.map(move |start| start..end.min(start + READ_AHEAD_BYTES))
}

fn write_at(file: &OwnedFd, mut offset: u64, parts: &[Bytes]) -> Result<(), Errno> {
    for parts in parts.chunks(WRITE_PARTS_MAX) {
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let mut slices = slices.as_mut_slice();
        // Skips empty slices too: a vectored write of nothing returns 0, which would look like a full disk.
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            match rustix::io::pwritev(file, slices, offset) {
                Ok(0) => return Err(Errno::IO),
                Ok(count) => {
                    offset += count as u64;
                    IoSlice::advance_slices(&mut slices, count);
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(errno),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
