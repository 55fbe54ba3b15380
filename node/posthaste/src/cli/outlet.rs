//! Detects whether standard output has been read.
//!
//! Bytes in a pipe stay buffered until the reader reads them. For a file or a terminal, written bytes count as read.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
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
        self.pipe.as_ref().is_some_and(|pipe| has_no_reader(pipe).unwrap_or(false))
    }

    /// The number of bytes in the pipe that the reader has not consumed yet.
    pub(super) fn unread_bytes(&self) -> usize {
        let unread = self.pipe.as_ref().and_then(|pipe| ioctl_fionread(pipe).ok());
        unread.map_or(0, |unread| usize::try_from(unread).unwrap_or(usize::MAX))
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
            let is_abandoned = has_no_reader(pipe)?;
            match self.unread_bytes() {
                0 => return Ok(()),
                _ if is_abandoned => return Err(io::ErrorKind::BrokenPipe.into()),
                _ => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(POLL_INTERVAL_MAX);
        }
    }
}

fn pipe(output: impl AsFd) -> io::Result<Option<OwnedFd>> {
    let is_pipe = FileType::from_raw_mode(fstat(&output)?.st_mode) == FileType::Fifo;
    is_pipe.then(|| output.as_fd().try_clone_to_owned()).transpose()
}

fn has_no_reader(pipe: &OwnedFd) -> io::Result<bool> {
    let mut state = [PollFd::new(pipe, PollFlags::empty())];
    poll(&mut state, Some(&Timespec::default()))?;
    Ok(state[0].revents().contains(PollFlags::ERR))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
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

        outlet.drained().await.unwrap();
    }

    #[tokio::test]
    async fn a_reader_that_goes_leaves_what_it_has_not_read() {
        let (reader, mut writer) = io::pipe().unwrap();
        let outlet = StdoutMonitor { pipe: pipe(&writer).unwrap() };
        writer.write_all(b"hello").unwrap();
        drop(reader);
        assert_eq!(outlet.drained().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(outlet.unread_bytes(), 5);
    }

    #[test]
    fn a_file_is_no_pipe() {
        assert!(pipe(tempfile::tempfile().unwrap()).unwrap().is_none());
    }
}
