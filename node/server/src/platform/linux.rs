//! The platform layer for Linux.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::Advice;
use rustix::io::{Errno, ioctl_fionread};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// Whether this is the portable implementation.
pub const IS_PORTABLE: bool = false;

/// Read errors that mean corruption, reported by the drive or by a file system with its own checksums.
pub(crate) const MEDIUM_ERRORS: &[Errno] =
    &[Errno::IO, Errno::BADMSG, Errno::UCLEAN, Errno::ILSEQ, Errno::NODATA];

/// Makes a file's contents and length durable.
pub(crate) fn sync_data(file: &OwnedFd) -> Result<(), Errno> {
    rustix::fs::fdatasync(file)
}

/// Makes a directory's entries durable.
pub(crate) fn sync_directory(directory: &OwnedFd) -> Result<(), Errno> {
    rustix::fs::fsync(directory)
}

/// Asks the kernel to read a range ahead. An ignored hint only costs time.
pub(crate) fn prefetch(file: &OwnedFd, range: Range<u64>) {
    let len = NonZeroU64::new(range.end - range.start);
    let _ = rustix::fs::fadvise(file, range.start, len, Advice::WillNeed);
}

/// Reads `CLOCK_BOOTTIME`, which unlike `Instant` keeps running while the host is suspended.
pub fn time_since_boot() -> Option<Duration> {
    read_clock(ClockId::Boottime)
}

/// Reads `CLOCK_MONOTONIC_RAW`, which NTP does not adjust. It stops during suspend, so this adds the time spent
/// suspended: `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`.
pub fn unadjusted_time() -> Option<Duration> {
    // Read the monotonic clock first, so that a pause between the two readings cannot by itself make the result step
    // back.
    let (awake, all) = (read_clock(ClockId::Monotonic)?, read_clock(ClockId::Boottime)?);
    Some(read_clock(ClockId::MonotonicRaw)? + all.saturating_sub(awake))
}

/// How long this thread has ever waited in a run queue, if the kernel counts that.
pub fn scheduler_delay() -> Option<Duration> {
    thread_local!(static STATISTICS: Option<File> = File::open("/proc/thread-self/schedstat").ok());
    let mut line = [0; 64];
    let len = STATISTICS.with(|file| file.as_ref()?.read_at(&mut line, 0).ok())?;
    let nanos = str::from_utf8(&line[..len]).ok()?.split(' ').nth(1)?;
    nanos.parse().ok().map(Duration::from_nanos)
}

fn read_clock(clock: ClockId) -> Option<Duration> {
    clock_gettime(clock).try_into().ok()
}

/// Reads a file under `/proc` or `/sys`.
pub fn read_kernel_file(path: &Path) -> io::Result<String> {
    std::fs::read_to_string(path)
}

/// The host's physical memory.
pub fn physical_memory_bytes() -> Option<u64> {
    let system = rustix::system::sysinfo();
    u64::try_from(u128::from(system.totalram) * u128::from(system.mem_unit)).ok()
}

/// Limits the address space of another process.
pub fn limit_address_space(process: u32, bytes: u64) -> io::Result<()> {
    let process = i32::try_from(process).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    prlimit(Some(process), Resource::As, Rlimit { current: Some(bytes), maximum: Some(bytes) })?;
    Ok(())
}

/// Disables transparent huge pages for this process and its children.
pub fn disable_huge_pages() {
    // If this fails, the process only takes more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Raises the soft limit on open files to the hard limit.
pub fn raise_open_file_limit() -> Result<(), Errno> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
}

/// Whether the reader of a pipe has closed it.
pub fn is_pipe_closed(write_end: &OwnedFd) -> io::Result<bool> {
    let mut state = [PollFd::new(write_end, PollFlags::empty())];
    poll(&mut state, Some(&Timespec::default()))?;
    Ok(state[0].revents().contains(PollFlags::ERR))
}

/// The bytes in a pipe that its reader has not consumed; `None` if the system cannot tell.
pub fn unread_pipe_bytes(write_end: &OwnedFd) -> Option<u64> {
    ioctl_fionread(write_end).ok()
}
