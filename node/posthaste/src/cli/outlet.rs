//! Detects whether standard output has been read.
//!
//! Bytes in a pipe stay buffered until the reader reads them. For a file or a terminal, written bytes count as read.

use node::cli::platform::{is_pipe_closed, unread_pipe_bytes};
use rustix::fs::{FileType, fstat};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// First interval for polling the pipe; it doubles each time.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Longest interval for polling the pipe.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Monitors standard output, to detect when its reader has consumed what was written.
pub(super) struct StdoutMonitor {
    /// The file descriptor of standard output, if that is a pipe.
    pipe: Option<OwnedFd>,
}

impl StdoutMonitor {
    pub(super) fn new() -> Self {
        Self { pipe: pipe(io::stdout()).ok().flatten() }
    }

    /// Whether standard output is a pipe, whose reader can be waited for.
    pub(super) fn is_pipe(&self) -> bool {
        self.pipe.is_some()
    }

    /// Whether the reader has closed the pipe.
    pub(super) fn is_closed_by_reader(&self) -> bool {
        self.pipe.as_ref().is_some_and(|pipe| is_pipe_closed(pipe).unwrap_or(false))
    }

    /// The number of bytes in the pipe that the reader has not consumed yet. If the system cannot tell, all count
    /// as unread, so that no message is acknowledged unseen.
    pub(super) fn unread_bytes(&self) -> usize {
        let Some(pipe) = &self.pipe else { return 0 };
        unread_pipe_bytes(pipe).and_then(|unread| unread.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Waits until everything is read.
    ///
    /// # Errors
    /// The reader closed the pipe with bytes unread.
    pub(super) async fn drained(&self) -> io::Result<()> {
        let Some(pipe) = &self.pipe else { return Ok(()) };
        let mut pause = POLL_INTERVAL_MIN;
        loop {
            // Check this before the unread bytes: a reader may drain the pipe and exit between the two checks.
            let is_abandoned = is_pipe_closed(pipe)?;
            match self.unread_bytes() {
                0 => return Ok(()),
                _ if is_abandoned => return Err(io::ErrorKind::BrokenPipe.into()),
                _ => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(POLL_INTERVAL_MAX);
        }
    }
}

/// Whether standard output or standard error is a pipe whose reader has gone.
pub(super) fn is_any_output_closed() -> bool {
    [pipe(io::stdout()), pipe(io::stderr())]
        .iter()
        .flatten()
        .flatten()
        .any(|it| is_pipe_closed(it).unwrap_or(false))
}

fn pipe(output: impl AsFd) -> io::Result<Option<OwnedFd>> {
    let is_pipe = FileType::from_raw_mode(fstat(&output)?.st_mode) == FileType::Fifo;
    is_pipe.then(|| output.as_fd().try_clone_to_owned()).transpose()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use node::cli::platform::IS_PORTABLE;
    use std::io::{Read, Write};

    #[tokio::test]
    async fn a_pipe_is_drained_once_its_reader_has_everything() {
        let (mut reader, mut writer) = io::pipe().unwrap();
        let outlet = StdoutMonitor { pipe: pipe(&writer).unwrap() };
        writer.write_all(b"hello").unwrap();
        assert_eq!(outlet.unread_bytes(), 5);
        let reading = tokio::task::spawn_blocking(move || {
            reader.read_exact(&mut [0; 5]).unwrap();
            reader
        });
        outlet.drained().await.unwrap();
        drop(reading.await.unwrap());

        assert_eq!(outlet.drained().await.is_ok(), !IS_PORTABLE);
    }

    #[tokio::test]
    async fn a_reader_that_goes_leaves_what_it_has_not_read() {
        let (reader, mut writer) = io::pipe().unwrap();
        let outlet = StdoutMonitor { pipe: pipe(&writer).unwrap() };
        writer.write_all(b"hello").unwrap();
        drop(reader);
        assert_eq!(outlet.drained().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(outlet.unread_bytes(), if IS_PORTABLE { usize::MAX } else { 5 });
    }

    #[test]
    fn a_file_is_no_pipe() {
        assert!(pipe(tempfile::tempfile().unwrap()).unwrap().is_none());
    }
}
