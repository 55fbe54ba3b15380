//! The program of `posthaste work`: how it is found, what it is given, and whose fault its failure is.

use super::health::{has_crlf_shebang, stdout_error};
use super::pipes::{JobInput, JobPipe, with_stderr};
use super::process::{ProcessGroup, TERMINATION_TIMEOUT};
use super::results::Results;
use crate::cli::outlet::is_any_output_closed;
use crate::cli::output::Printer;
use client::{Delivery, JobEnd, Queue};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::Signal;
use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Half of what Linux allows for one variable; with a longer one the program could not be started.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// The pause before the next attempt to start a program, while the system lacks processes, memory or descriptors.
const START_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A service manager signals the worker and its programs together, and either may notice first.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);
/// The same for a program that shows no sign of a signal, but may have trapped one. Every failure waits this long.
const TRAPPED_SIGNAL_SKEW: Duration = Duration::from_millis(20);
const OUTPUT_CLOSED: &str = "the reader of the worker's output has exited";
const STOPPED: &str = "the worker was stopped";

/// How long a program may run after the worker was told to stop, and in all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) grace: Duration,
    pub(super) time: Option<Duration>,
}

/// The exit codes that mean neither success nor failure.
#[derive(Debug)]
pub(super) struct ExitCodes {
    pub(super) rejecting: Vec<i32>,
    pub(super) snoozing: Vec<i32>,
    pub(super) snooze: Duration,
    pub(super) holds_tenant: bool,
}

/// A program that exists, with its arguments.
#[derive(Debug)]
pub(super) struct Program {
    name: OsString,
    path: PathBuf,
    arguments: Vec<OsString>,
    queue: String,
    limits: Limits,
    codes: ExitCodes,
    printer: Printer,
    /// Why no job can succeed any more, whatever its message.
    fault: OnceLock<String>,
    is_stopping: watch::Sender<bool>,
    failures: AtomicU64,
    snoozes: AtomicU64,
    has_succeeded: AtomicBool,
    shortage_warning: Once,
    leftover_warning: Once,
}

impl Program {
    /// Looks the first word of `command` up as a shell would.
    pub(super) fn find(
        command: &[OsString],
        queue: &str,
        limits: Limits,
        codes: ExitCodes,
        printer: Printer,
    ) -> Result<Self, String> {
        let (name, arguments) = command.split_first().expect("a required argument");
        Ok(Self {
            name: name.clone(),
            path: find_executable(name)?,
            arguments: arguments.to_vec(),
            queue: queue.to_owned(),
            limits,
            codes,
            printer,
            fault: OnceLock::new(),
            is_stopping: watch::Sender::new(false),
            failures: AtomicU64::new(0),
            snoozes: AtomicU64::new(0),
            has_succeeded: AtomicBool::new(false),
            shortage_warning: Once::new(),
            leftover_warning: Once::new(),
        })
    }

    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.get().map(String::as_str)
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn snoozes(&self) -> u64 {
        self.snoozes.load(Ordering::Relaxed)
    }

    /// Begins the grace period.
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Completes after [`stop`](Self::stop), or when there is a [`fault`](Self::fault).
    pub(super) async fn stopping(&self) {
        let _open = self.is_stopping.subscribe().wait_for(|it| *it).await.is_ok();
    }

    /// Runs the program for one message. Its process group is killed when the future ends or is dropped.
    pub(super) async fn run(
        self: Arc<Self>,
        queue: Queue,
        delivery: Delivery,
        results: Option<Arc<Results>>,
    ) -> JobEnd {
        let stdout = if results.is_some() { Stdio::piped } else { Stdio::inherit };
        let (mut child, input) = match self.start(&delivery, stdout).await {
            Ok(started) => started,
            Err(end) => return end,
        };
        let has_ended = watch::Sender::new(false);
        let stdout = child.stdout.take().map(|pipe| JobPipe::new(pipe, has_ended.subscribe()));
        let stderr = JobPipe::new(child.stderr.take().expect("piped"), has_ended.subscribe());
        let running = async {
            let end = self.supervise(child, input, &queue, &delivery).await;
            has_ended.send_replace(true);
            end
        };
        let drains = results.as_ref().is_some_and(|it| it.target.is_none());
        let collecting = async { Some(stdout?.collect(drains).await) };
        let (end, output, stderr) = tokio::join!(running, collecting, stderr.forward());
        let Some(stderr) = stderr else { return self.give_up(OUTPUT_CLOSED.to_owned()) };
        let end = match end {
            JobEnd::Failed(_) | JobEnd::Rejected(_) => {
                self.excuse(results.is_none()).await.unwrap_or(end)
            }
            _ => end,
        };
        let end = match (end, output.zip(results)) {
            (JobEnd::Failed(_), Some((Err(problem), _))) if !drains => JobEnd::Failed(problem),
            (JobEnd::Succeeded, Some((output, results))) => {
                results.commit(&delivery, output).await.unwrap_or_else(|fault| self.give_up(fault))
            }
            (JobEnd::Failed(reason), _) => JobEnd::Failed(with_stderr(reason, &stderr)),
            (JobEnd::Rejected(reason), _) => JobEnd::Rejected(with_stderr(reason, &stderr)),
            (end, _) => end,
        };
        let is_snoozed = matches!(end, JobEnd::Snooze(_) | JobEnd::SnoozeTenant(_));
        self.snoozes.fetch_add(is_snoozed.into(), Ordering::Relaxed);
        self.failures.fetch_add(
            matches!(end, JobEnd::Failed(_) | JobEnd::Rejected(_)).into(),
            Ordering::Relaxed,
        );
        end
    }

    /// Feeds the program, and waits until its process group has exited or was killed.
    async fn supervise(
        &self,
        mut child: Child,
        mut input: JobInput,
        queue: &Queue,
        delivery: &Delivery,
    ) -> JobEnd {
        let (group, name) = (ProcessGroup::of(&child), self.name.display());
        let warn_if_suspended = async {
            group.suspended().await;
            self.printer.print_warnings([format!("`{name}` is suspended, probably for reading from the terminal; jobs cannot be interactive")]);
        };
        let feed = async {
            tokio::join!(input.feed(&delivery.message.body), warn_if_suspended);
            pending().await
        };
        let mut deadline = pin!(async {
            let end = tokio::select! {
                end = self.deadline() => end,
                // A script whose command the signal has ended may still exit with 0, so that counts for nothing.
                () = queue.cancelled(delivery.handle) => JobEnd::LeaseLost,
            };
            group.terminate();
            end
        });
        let mut end = tokio::select! {
            biased;
            status = child.wait() => self.judge(status, &input, delivery).await,
            end = &mut deadline => end,
            never = feed => never,
        };
        if matches!(end, JobEnd::Succeeded) {
            let feed = async {
                tokio::join!(input.feed(&delivery.message.body), self.warn_of_leftovers());
                pending().await
            };
            end = tokio::select! {
                biased;
                () = group.emptied(&mut child) => return end,
                end = deadline => end,
                never = feed => never,
            };
        }
        group.wait_for_exit(&mut child).await;
        end
    }

    async fn warn_of_leftovers(&self) {
        sleep(TERMINATION_TIMEOUT).await;
        let name = self.name.display();
        let text = format!(
            "`{name}` has exited, and its job waits for the processes that it left behind; start daemons with `setsid`"
        );
        self.leftover_warning.call_once(|| self.printer.print_warnings([text]));
    }

    async fn start(
        &self,
        delivery: &Delivery,
        stdout: fn() -> Stdio,
    ) -> Result<(Child, JobInput), JobEnd> {
        let spawn = |(input, stdin)| {
            let mut command = self.command(delivery);
            Ok((command.stdin(stdin).stdout(stdout()).stderr(Stdio::piped()).spawn()?, input))
        };
        while !*self.is_stopping.borrow() {
            let error = match JobInput::new().and_then(spawn) {
                Ok(started) => return Ok(started),
                Err(error) => error,
            };
            let text = format!("cannot start `{}`: {error}", self.name.display());
            match Errno::from_io_error(&error) {
                Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM | Errno::TXTBSY) => {}
                // The message's headers do not fit into the environment.
                Some(Errno::TOOBIG) => return Err(JobEnd::Failed(text)),
                Some(Errno::NOENT | Errno::NOEXEC) if self.path.exists() => return Err(self.give_up(text + "; its first line must name an interpreter that exists, like #!/bin/sh")),
                _ => return Err(self.give_up(text)),
            }
            self.shortage_warning.call_once(|| self.printer.print_warnings([format!("{text}; jobs wait until it can start. Lower --concurrency, or raise the system's limits")]));
            sleep(START_RETRY_PAUSE).await;
        }
        Err(JobEnd::Interrupted(STOPPED.to_owned()))
    }

    /// Completes when a job that starts now has to be terminated.
    async fn deadline(&self) -> JobEnd {
        let stopped = async {
            self.stopping().await;
            sleep(self.limits.grace).await;
            JobEnd::Interrupted(STOPPED.to_owned())
        };
        let Some(limit) = self.limits.time else { return stopped.await };
        timeout(limit, stopped).await.unwrap_or_else(|_| {
            JobEnd::Failed(format!("the job exceeded its time limit of {limit:?}"))
        })
    }

    /// What an exit status means.
    async fn judge(
        &self,
        status: io::Result<ExitStatus>,
        input: &JobInput,
        delivery: &Delivery,
    ) -> JobEnd {
        let name = self.name.display();
        let status = match status {
            Ok(status) => status,
            Err(error) => return self.give_up(format!("cannot wait for `{name}`: {error}")),
        };
        // A shell reports the signal that killed its command as 128 and the signal's number.
        let signal = status.signal().or(status.code().map(|code| code - 128)).unwrap_or(0);
        if [Signal::TERM, Signal::INT].map(Signal::as_raw).contains(&signal) {
            let _is_stopping = timeout(SIGNAL_SKEW, self.stopping()).await;
        }
        let exited = |code| format!("`{name}` exited with code {code}");
        match status.code() {
            Some(0) => {
                self.has_succeeded.store(true, Ordering::Relaxed);
                JobEnd::Succeeded
            }
            Some(127) if has_crlf_shebang(&self.path) => self.give_up(format!(
                "cannot start `{name}`: its first line ends in CRLF, and must end in LF"
            )),
            Some(code) if self.codes.rejecting.contains(&code) => JobEnd::Rejected(exited(code)),
            Some(code) if self.codes.snoozing.contains(&code) => match self.codes.holds_tenant {
                true => JobEnd::SnoozeTenant(self.codes.snooze),
                false => JobEnd::Snooze(self.codes.snooze),
            },
            // The codes of shells, `env` and the dynamic linker for what they cannot run or find.
            Some(code @ (126 | 127)) if !self.may_have_chosen_command(input, delivery) => self.give_up(format!(
                "cannot start `{name}`: an interpreter, command or library is missing or not executable (exit \
                 code {code})"
            )),
            Some(code) => JobEnd::Failed(exited(code)),
            None => JobEnd::Failed(format!("`{name}` was killed by signal {signal}")),
        }
    }

    /// Whether the message may have chosen what the program ran. A program reads headers or an empty body without a
    /// trace, so those are suspected only once it is known to work.
    fn may_have_chosen_command(
        &self,
        input: &JobInput,
        Delivery { message, .. }: &Delivery,
    ) -> bool {
        let leaves_no_trace = !message.headers.is_empty() || message.body.is_empty();
        !input.is_unread() || leaves_no_trace && self.has_succeeded.load(Ordering::Relaxed)
    }

    /// However a job has failed, that counts against its message only if the worker is healthy and not stopping.
    /// Otherwise returns how the job ends instead.
    async fn excuse(&self, inherits_stdout: bool) -> Option<JobEnd> {
        if is_any_output_closed() {
            return Some(self.give_up(OUTPUT_CLOSED.to_owned()));
        }
        if inherits_stdout && let Some(error) = stdout_error().await {
            return Some(self.give_up(format!("cannot write to the worker's output: {error}")));
        }
        let _is_stopping = timeout(TRAPPED_SIGNAL_SKEW, self.stopping()).await;
        // A worker that was descheduled sees the timeout and the signal at once, and has yet to handle the signal.
        timeout(Duration::from_millis(1), self.stopping()).await.ok()?;
        Some(JobEnd::Interrupted(STOPPED.to_owned()))
    }

    fn give_up(&self, fault: String) -> JobEnd {
        self.fault.get_or_init(|| fault.clone());
        self.stop();
        JobEnd::Interrupted(fault)
    }

    fn command(&self, delivery: &Delivery) -> Command {
        let mut command = Command::new(&self.path);
        // In its own group the program does not get the terminal's Ctrl-C, so that it can finish.
        command.arg0(&self.name).args(&self.arguments).process_group(0);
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
}

fn variables(queue: &str, delivery: &Delivery) -> [(&'static str, Option<String>); 12] {
    let (message, traceparent) = (&delivery.message, delivery.traceparent());
    let tracestate = message.headers.iter().find(|it| it.0.eq_ignore_ascii_case("tracestate"));
    [
        ("POSTHASTE_QUEUE", Some(queue.to_owned())),
        ("POSTHASTE_MESSAGE_ID", Some(message.id.to_string())),
        ("POSTHASTE_HANDLE", Some(delivery.handle.to_string())),
        ("POSTHASTE_ATTEMPT", Some(delivery.attempt.to_string())),
        ("POSTHASTE_FROM", Some(message.from.clone()).filter(|from| !from.is_empty())),
        ("POSTHASTE_GROUP", message.group().map(str::to_owned)),
        ("POSTHASTE_TENANT", message.tenant().map(str::to_owned)),
        (
            "POSTHASTE_TOPIC",
            queues::is_copy(delivery.handle.0.position).then(|| message.to.clone()),
        ),
        ("POSTHASTE_SUBJECT", message.subject().map(str::to_owned)),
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
            (false, true) => Err(format!("`{shown}` is not executable; run `chmod +x` on it")),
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
