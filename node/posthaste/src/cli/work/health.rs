//! Probes for troubles of the worker itself, which fail a job whatever its message. `program` runs them after a failure.

use rustix::fs::{FileType, fstat, fstatvfs};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::io::{self, Read};
use std::path::Path;

/// Some file systems refuse writes while they still report a few free blocks.
const FREE_BYTES_MIN: u64 = 256 << 10;

/// Why a program cannot write to the standard output that it inherits.
pub(super) async fn stdout_error() -> Option<Errno> {
    // A stopped terminal or a hanging disk must not stall the thread that extends the leases.
    tokio::task::spawn_blocking(probe_stdout).await.ok()?
}

fn probe_stdout() -> Option<Errno> {
    let stdout = io::stdout();
    // Devices, terminals and sockets report their errors even for an empty write.
    if let Err(error) = rustix::io::write(&stdout, &[])
        && ![Errno::AGAIN, Errno::INTR].contains(&error)
    {
        return Some(error);
    }
    let file = fstat(&stdout)
        .ok()
        .filter(|it| FileType::from_raw_mode(it.st_mode) == FileType::RegularFile)?;
    if getrlimit(Resource::Fsize).current.is_some_and(|max| file.st_size as u64 >= max) {
        return Some(Errno::FBIG);
    }
    // A file system without blocks does not count them.
    let disk = fstatvfs(&stdout).ok().filter(|it| it.f_blocks > 0)?;
    (disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN).then_some(Errno::NOSPC)
}

/// With `#!/usr/bin/env` such a script starts, and `env` then fails to find the interpreter.
pub(super) fn has_crlf_shebang(path: &Path) -> bool {
    let mut start = Vec::new();
    let _read = std::fs::File::open(path).and_then(|file| file.take(256).read_to_end(&mut start));
    start.starts_with(b"#!")
        && start.split(|byte| *byte == b'\n').next().is_some_and(|line| line.ends_with(b"\r"))
}
