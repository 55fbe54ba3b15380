//! The pipes of a job's program: its input, its result, and the end of its standard error.

use engine::limits::{BODY_BYTES_MAX, REASON_BYTES_MAX};
use std::io::{self, PipeReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::watch;

const CHUNK_BYTES: usize = 16 << 10;

/// A program's standard input. The worker keeps the reading end too, to see whether the program has read anything.
pub(super) struct JobInput {
    reader: PipeReader,
    writer: Option<ChildStdin>,
    written: usize,
}

impl JobInput {
    /// Also returns the program's end.
    pub(super) fn new() -> io::Result<(Self, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        let writer = Some(ChildStdin::from_std(OwnedFd::from(writer).into())?);
        Ok((Self { reader: reader.try_clone()?, writer, written: 0 }, reader))
    }

    /// Writes the body and closes the pipe. May never complete, since a program need not read its input.
    /// Cancel-safe.
    pub(super) async fn feed(&mut self, body: &[u8]) {
        let Some(writer) = &mut self.writer else { return };
        while self.written < body.len()
            && let Ok(count @ 1..) = writer.write(&body[self.written..]).await
        {
            self.written += count;
        }
        self.writer = None;
    }

    pub(super) fn is_unread(&self) -> bool {
        rustix::io::ioctl_fionread(&self.reader) == Ok(self.written as u64)
    }
}

/// A pipe that is read until the job has ended. Its own end may never come, since a daemon can inherit it.
pub(super) struct JobPipe<R> {
    pipe: R,
    has_ended: watch::Receiver<bool>,
    /// What is left of the bytes that were in the pipe when the job ended.
    unread: Option<u64>,
}

impl<R: AsyncRead + AsFd + Unpin> JobPipe<R> {
    pub(super) fn new(pipe: R, has_ended: watch::Receiver<bool>) -> Self {
        Self { pipe, has_ended, unread: None }
    }

    /// The next bytes; none at the end.
    async fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let unread = match self.unread {
            Some(unread) => unread,
            None => tokio::select! {
                biased;
                _ = self.has_ended.changed() => rustix::io::ioctl_fionread(&self.pipe)?,
                read = self.pipe.read_buf(&mut chunk) => return read.map(|_| chunk),
            },
        };
        (&mut self.pipe).take(unread).read_buf(&mut chunk).await?;
        self.unread = Some(unread - chunk.len() as u64);
        Ok(chunk)
    }
}

impl JobPipe<ChildStdout> {
    /// All output, or why it cannot be a message. Unless it `drains` the pipe, an error closes that, which ends a program
    /// that goes on writing.
    pub(super) async fn collect(mut self, drains: bool) -> Result<Vec<u8>, String> {
        let mut output = Vec::new();
        while output.len() <= BODY_BYTES_MAX as usize {
            match self.read().await {
                Ok(chunk) if chunk.is_empty() => return Ok(output),
                Ok(chunk) => output.extend(chunk),
                Err(error) => return Err(format!("cannot read the program's output: {error}")),
            }
        }
        while drains && self.read().await.is_ok_and(|it| !it.is_empty()) {}
        Err(format!(
            "the program's output exceeds {BODY_BYTES_MAX} bytes, and does not fit into a message"
        ))
    }
}

impl JobPipe<ChildStderr> {
    /// Copies the pipe to the worker's standard error, and returns the last bytes of the job. Returns `None` and closes
    /// the pipe if the reader has exited.
    pub(super) async fn forward(mut self) -> Option<Vec<u8>> {
        let tail = self.copy().await?;
        self.unread = Some(u64::MAX);
        drop(tokio::spawn(async move { self.copy().await }));
        Some(tail)
    }

    async fn copy(&mut self) -> Option<Vec<u8>> {
        let mut tail = Vec::new();
        while let Ok(chunk) = self.read().await
            && !chunk.is_empty()
        {
            tail.extend(&chunk);
            // More than a reason holds, since indentation is removed later.
            tail.drain(..tail.len().saturating_sub(4 * REASON_BYTES_MAX));
            // A slow reader must not stall the thread that extends the leases.
            let written = tokio::task::spawn_blocking(move || io::stderr().write_all(&chunk)).await;
            if matches!(written, Ok(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe) {
                return None;
            }
        }
        Some(tail)
    }
}

/// Appends as much of the end of `stderr` as a dead letter keeps, as one line without control characters.
pub(super) fn with_stderr(reason: String, stderr: &[u8]) -> String {
    let text = anstream::adapter::strip_str(&String::from_utf8_lossy(stderr)).to_string();
    let words =
        text.split(|it: char| it.is_whitespace() || it.is_control()).filter(|it| !it.is_empty());
    let line = Vec::from_iter(words).join(" ");
    let room = REASON_BYTES_MAX.saturating_sub(reason.len() + ": ...".len());
    match (line.len().saturating_sub(room)..line.len()).find(|at| line.is_char_boundary(*at)) {
        None => reason,
        Some(0) => format!("{reason}: {line}"),
        Some(at) => format!("{reason}: ...{}", &line[at..]),
    }
}
