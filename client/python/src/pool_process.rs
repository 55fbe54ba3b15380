//! One pool process, from its start to its end. `posthaste/_tasks/child.py` is the other side.
//!
//! Beside a socket for `frames`, the two share a file of *notes*, which outlasts a crash: the number of the call whose
//! code is running, that of the last call that began, that of the last that was cancelled, and then whatever
//! Python's `faulthandler` writes.

use crate::frames::read_report;
use client::tasks::{Event, Exit};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::ffi::OsString;
use std::fs::File;
use std::future::pending;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const NUMBERS_BYTES: usize = 24;
const CANCELLED_OFFSET: u64 = 16;
const STACKS_BYTES_MAX: usize = 64 << 10;
/// The time for a process to write its stacks.
const DUMP_TIME: Duration = Duration::from_millis(100);
/// The time for a process that has closed its socket to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// For the last frames of a dead process, since a fork that has left the group may keep the socket open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) enum Order {
    Write(Vec<u8>),
    /// A blocking call reads no frames, so it finds this in the notes.
    NoteCancelled(u64),
    Kill {
        wants_stack: bool,
    },
}

/// Returns once the process and its group are gone, with the stacks that it has written.
pub(crate) async fn run_process(
    command: &[OsString],
    slot: usize,
    orders: mpsc::UnboundedReceiver<Order>,
    events: &mpsc::UnboundedSender<Event>,
) -> (Exit, String) {
    let ran = async {
        let notes = anonymous_file()?;
        notes.set_len(NUMBERS_BYTES as u64)?;
        let (child, socket) = spawn(command, &notes)?;
        let status = attend(child, socket, &notes, slot, orders, events).await?;
        let mut bytes = vec![0; NUMBERS_BYTES + STACKS_BYTES_MAX];
        let length = notes.read_at(&mut bytes, 0)?.max(NUMBERS_BYTES);
        let number = |at: usize| u64::from_ne_bytes(bytes.as_chunks().0[at]);
        let stacks = String::from_utf8_lossy(&bytes[NUMBERS_BYTES..length]).trim().to_owned();
        let (running, last_started) = (number(0), number(1));
        io::Result::Ok((
            Exit { reason: describe(status), place: place(&stacks), last_started, running },
            stacks,
        ))
    };
    ran.await.unwrap_or_else(|error| {
        (
            Exit { reason: format!("cannot run a process: {error}"), ..Exit::default() },
            String::new(),
        )
    })
}

/// A container may have no writable folder.
fn anonymous_file() -> io::Result<File> {
    #[cfg(target_os = "linux")]
    if let Ok(file) = rustix::fs::memfd_create("posthaste", rustix::fs::MemfdFlags::CLOEXEC) {
        return Ok(file.into());
    }
    tempfile::tempfile()
}

fn spawn(command: &[OsString], notes: &File) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    // Only this thread starts processes that inherit descriptors, and these are closed before it starts the next.
    let notes = notes.try_clone()?;
    let inherited = [theirs.as_fd(), notes.as_fd()];
    inherited.iter().try_for_each(|it| fcntl_setfd(it, FdFlags::empty()))?;
    let child = Command::new(&command[0])
        .args(&command[1..])
        .args(inherited.map(|it| it.as_raw_fd().to_string()))
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    Ok((child, UnixStream::from_std(ours)?))
}

async fn attend(
    mut child: Child,
    mut socket: UnixStream,
    notes: &File,
    slot: usize,
    mut orders: mpsc::UnboundedReceiver<Order>,
    events: &mpsc::UnboundedSender<Event>,
) -> io::Result<ExitStatus> {
    let pid =
        child.id().and_then(|it| Pid::from_raw(it.try_into().ok()?)).expect("it has just started");
    let ((reader, writer), (frames, unwritten)) = (socket.split(), mpsc::unbounded_channel());
    let (mut reading, mut is_read) = (pin!(read_frames(reader, slot, events)), false);
    // A process that does not read must not keep the order to kill it from being seen.
    let obeying = async {
        loop {
            match orders.recv().await {
                Some(Order::Write(frame)) => drop(frames.send(frame)),
                Some(Order::NoteCancelled(call)) => {
                    drop(notes.write_all_at(&call.to_ne_bytes(), CANCELLED_OFFSET));
                }
                Some(Order::Kill { wants_stack: true }) => {
                    let _running = kill_process(pid, Signal::USR2);
                    return sleep(DUMP_TIME).await;
                }
                Some(Order::Kill { .. }) | None => return,
            }
        }
    };
    let closing = async {
        reading.as_mut().await;
        is_read = true;
        sleep(EXIT_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = obeying => {}
        () = write_frames(writer, unwritten) => {}
        () = closing => {}
        _ = child.wait() => {}
    }
    let _has_members = kill_process_group(pid, Signal::KILL);
    let _running = child.start_kill();
    let status = child.wait().await;
    if !is_read {
        let _is_closed = timeout(DRAIN_TIMEOUT, reading).await;
    }
    status
}

async fn read_frames(socket: ReadHalf<'_>, slot: usize, events: &mpsc::UnboundedSender<Event>) {
    let (mut socket, mut is_ready, mut frame) = (BufReader::new(socket), false, Vec::new());
    while let Ok(length) = socket.read_u64().await {
        frame.clear();
        if (&mut socket).take(length).read_to_end(&mut frame).await.ok()
            != usize::try_from(length).ok()
        {
            return;
        }
        let read = match length {
            0 if std::mem::replace(&mut is_ready, true) => Some(vec![Event::Alive(slot)]),
            0 => Some(vec![Event::Ready(slot)]),
            _ => read_report(slot, &frame),
        };
        if read.is_none_or(|all| all.into_iter().any(|it| events.send(it).is_err())) {
            return;
        }
    }
}

/// Never ends, since the exit of the process tells more than a failed write.
async fn write_frames(mut socket: WriteHalf<'_>, mut frames: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(mut batch) = frames.recv().await {
        while let Ok(frame) = frames.try_recv() {
            batch.extend(frame);
        }
        if socket.write_all(&batch).await.is_err() {
            break;
        }
    }
    pending().await
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("the process exited with code {code}"),
        (None, signal) => {
            format!("the process was killed by signal {}", signal.unwrap_or_default())
        }
    }
}

/// The innermost frame of the application, in the thread that has crashed, or else in the main thread, which is last.
fn place(stacks: &str) -> Option<String> {
    let mut threads = stacks.split("\n\n").filter(|it| it.contains("  File \""));
    let thread = match stacks.starts_with("Fatal") {
        true => threads.find(|it| it.contains("Current thread"))?,
        false => threads.last()?,
    };
    let frames = Vec::from_iter(thread.lines().filter_map(|line| {
        let (file, rest) = line.strip_prefix("  File \"")?.rsplit_once("\", line ")?;
        Some((file, rest.split_once(" in ")?))
    }));
    let is_library =
        |file: &str| ["/lib/python3", "/posthaste/_", "<frozen"].iter().any(|it| file.contains(it));
    let (file, (line, function)) = frames.iter().find(|it| !is_library(it.0)).or(frames.first())?;
    Some(format!("in {function}, line {line} of {file}"))
}
