//! The program of `posthaste work`: how it is found, what it is given, and how its processes end.

use client::Delivery;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Notify;

/// Half of what Linux allows for one variable; with a longer one the program could not be started.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// A program that exists, with its arguments.
#[derive(Debug)]
pub(super) struct Program {
    name: OsString,
    path: PathBuf,
    arguments: Vec<OsString>,
    queue: String,
    /// Why the program cannot be started any more, whatever the message.
    start_error: OnceLock<String>,
    has_broken: Notify,
}

impl Program {
    /// Looks the first word of `command` up as a shell would.
    pub(super) fn find(command: &[OsString], queue: &str) -> Result<Self, String> {
        let (name, arguments) = command.split_first().expect("a required argument");
        Ok(Self {
            name: name.clone(),
            path: find_executable(name)?,
            arguments: arguments.to_vec(),
            queue: queue.to_owned(),
            start_error: OnceLock::new(),
            has_broken: Notify::new(),
        })
    }

    pub(super) fn start_error(&self) -> Option<&str> {
        self.start_error.get().map(String::as_str)
    }

    /// Completes when there is a [`start_error`](Self::start_error).
    pub(super) async fn broken(&self) {
        self.has_broken.notified().await;
    }

    /// Runs the program for one message. Its process group is killed when the future ends or is dropped.
    pub(super) async fn run(self: Arc<Self>, delivery: Delivery) -> Result<(), String> {
        let mut child = self.command(&delivery).spawn().map_err(|it| self.on_start_error(&it))?;
        let leader = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let _group = ProcessGroup(leader.expect("a child has an id until it is waited for"));
        let mut input = child.stdin.take().expect("piped");
        let feed = async move {
            // A program need not read its input.
            let _read = input.write_all(&delivery.message.body).await;
            drop(input);
            std::future::pending().await
        };
        let status = tokio::select! {
            biased;
            status = child.wait() => status,
            never = feed => never,
        };
        let name = self.name.display();
        let status = status.map_err(|error| format!("cannot wait for `{name}`: {error}"))?;
        match (status.code(), status.signal()) {
            (Some(0), _) => Ok(()),
            (Some(code), _) => Err(format!("`{name}` exited with code {code}")),
            (None, signal) => Err(format!("`{name}` was killed by signal {}", signal.unwrap_or(0))),
        }
    }

    fn command(&self, delivery: &Delivery) -> Command {
        let mut command = Command::new(&self.path);
        // In its own group the program does not get the terminal's Ctrl-C, so that it can finish.
        command.arg0(&self.name).args(&self.arguments).stdin(Stdio::piped()).process_group(0);
        // The program may have left its group.
        command.kill_on_drop(true);
        for (name, value) in variables(&self.queue, delivery) {
            match value.filter(|it| it.len() <= VARIABLE_BYTES_MAX && !it.contains('\0')) {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    fn on_start_error(&self, error: &io::Error) -> String {
        let mut text = format!("cannot start `{}`: {error}", self.name.display());
        let errno = Errno::from_io_error(error);
        if matches!(errno, Some(Errno::NOENT | Errno::NOEXEC)) && self.path.exists() {
            text += "; its first line must name an interpreter that exists, like #!/bin/sh";
        }
        // Other errors, such as a lack of memory, may pass.
        if matches!(errno, Some(Errno::NOENT | Errno::NOEXEC | Errno::ACCESS)) {
            self.start_error.get_or_init(|| text.clone());
            self.has_broken.notify_one();
        }
        text
    }
}

/// Kills all processes of a group when it is dropped.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // Fails if the group is empty already.
        let _killed = kill_process_group(self.0, Signal::KILL);
    }
}

fn variables(queue: &str, delivery: &Delivery) -> [(&'static str, Option<String>); 8] {
    let (message, traceparent) = (&delivery.message, delivery.traceparent());
    let tracestate = message.headers.iter().find(|it| it.0.eq_ignore_ascii_case("tracestate"));
    [
        ("POSTHASTE_QUEUE", Some(queue.to_owned())),
        ("POSTHASTE_MESSAGE_ID", Some(message.id.to_string())),
        ("POSTHASTE_ATTEMPT", Some(delivery.attempt.to_string())),
        ("POSTHASTE_FROM", Some(message.from.clone()).filter(|from| !from.is_empty())),
        ("POSTHASTE_GROUP", message.group().map(str::to_owned)),
        ("POSTHASTE_HEADERS", serde_json::to_string(&message.headers).ok()),
        ("TRACEPARENT", traceparent.map(str::to_owned)),
        ("TRACESTATE", traceparent.and(tracestate).map(|(_, state)| state.clone())),
    ]
}

fn find_executable(name: &OsStr) -> Result<PathBuf, String> {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let (path, shown) = (Path::new(name), name.display());
    if name.as_encoded_bytes().contains(&b'/') {
        return match (is_executable(path), path.is_file()) {
            (true, _) => Ok(path.to_owned()),
            (false, true) => Err(format!("`{shown}` is not executable; `chmod +x` makes it so")),
            (false, false) => Err(format!("there is no program `{shown}`; check the path")),
        };
    }
    let folders = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    // An empty entry means the current folder.
    let mut candidates =
        std::env::split_paths(&folders).map(|it| Path::new(".").join(it).join(name));
    candidates.find(|path| is_executable(path)).ok_or_else(|| match path.is_file() {
        true => format!("there is no program `{shown}` in PATH; for the file here, write ./{shown}"),
        false => format!(
            "there is no program `{shown}` in PATH; check the name, and run a line of shell with sh -c 'LINE'"
        ),
    })
}
