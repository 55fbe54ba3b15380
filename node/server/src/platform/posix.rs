//! The portable platform layer, which macOS uses. `linux` documents the interface.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Whether this is the portable implementation.
pub const IS_PORTABLE: bool = true;

pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG, Errno::ILSEQ];

/// `OPEN_MAX` of macOS, which may refuse a higher soft limit although its hard limit is infinite.
const OPEN_FILES_FALLBACK: u64 = 10_240;

/// On macOS `fsync` leaves the data in the drive's cache. A file system without `F_FULLFSYNC` gives an error here:
/// falling back would acknowledge writes that a power loss can undo.
#[cfg(target_vendor = "apple")]
pub(crate) fn sync_data(file: &OwnedFd) -> Result<(), Errno> {
    rustix::fs::fcntl_fullfsync(file)
}

#[cfg(not(target_vendor = "apple"))]
pub(crate) fn sync_data(file: &OwnedFd) -> Result<(), Errno> {
    rustix::fs::fsync(file)
}

pub(crate) fn sync_directory(directory: &OwnedFd) -> Result<(), Errno> {
    sync_data(directory)
}

/// Leaves read-ahead to the kernel.
pub(crate) fn prefetch(_file: &OwnedFd, _range: Range<u64>) {}

/// Reads `CLOCK_MONOTONIC`, which on macOS, unlike `Instant`, keeps running while the host sleeps.
pub fn time_since_boot() -> Option<Duration> {
    clock_gettime(ClockId::Monotonic).try_into().ok()
}

/// POSIX has no clock that NTP leaves alone.
pub fn unadjusted_time() -> Option<Duration> {
    None
}

/// POSIX does not tell how long a thread has waited for a processor.
pub fn scheduler_delay() -> Option<Duration> {
    None
}

/// Fails: there is neither `/proc` nor `/sys`.
pub fn read_kernel_file(_path: &Path) -> io::Result<String> {
    Err(needs_linux())
}

/// Asks a system utility, because `sysconf` and `sysctl` need unsafe code.
pub fn physical_memory_bytes() -> Option<u64> {
    let ask = |program: &str, arguments: &[&str]| -> Option<u64> {
        let output = Command::new(program).args(arguments).output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    };
    if cfg!(target_vendor = "apple") {
        return ask("/usr/sbin/sysctl", &["-n", "hw.memsize"]);
    }
    ask("/usr/bin/getconf", &["_PHYS_PAGES"])?.checked_mul(ask("/usr/bin/getconf", &["PAGESIZE"])?)
}

/// Fails: a process can set only its own limits.
pub fn limit_address_space(_process: u32, _bytes: u64) -> io::Result<()> {
    Err(needs_linux())
}

fn needs_linux() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this is supported only on Linux")
}

/// Does nothing: transparent huge pages are a feature of Linux.
pub fn disable_huge_pages() {}

/// Raises the soft limit on open files as far as the system accepts.
pub fn raise_open_file_limit() -> Result<(), Errno> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raise_to = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    let fallback = current.map(|current| current.max(OPEN_FILES_FALLBACK));
    raise_to(maximum.or(fallback)).or_else(|_| raise_to(fallback))
}

/// Whether the reader of a pipe has closed it. macOS reports that as a hangup, and only if an event is asked for.
pub fn is_pipe_closed(write_end: &OwnedFd) -> io::Result<bool> {
    let mut state = [PollFd::new(write_end, PollFlags::OUT)];
    poll(&mut state, Some(&Timespec::default()))?;
    Ok(state[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
}

/// The bytes in a pipe that its reader has not consumed. macOS reports them as the size of the write end, and
/// discards them when the reader closes the pipe, so the count is unknown from then on.
pub fn unread_pipe_bytes(write_end: &OwnedFd) -> Option<u64> {
    let size = u64::try_from(rustix::fs::fstat(write_end).ok()?.st_size).ok()?;
    let unread = size.max(ioctl_fionread(write_end).unwrap_or(0));
    (!is_pipe_closed(write_end).ok()?).then_some(unread)
}
