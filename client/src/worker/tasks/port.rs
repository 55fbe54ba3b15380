//! What passes between a worker's rules and whoever runs its processes. Processes are numbered by their slot in the
//! pool, which has one more than its size, and calls in the order in which they start.

use crate::message::{Delivery, NewMessage};
use queues::{SendOptions, Target};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The worker's end of both channels. The calls that it holds bound them.
#[derive(Debug)]
pub struct Port {
    /// To the processes.
    pub commands: mpsc::UnboundedSender<Command>,
    /// From the processes and the operator.
    pub events: mpsc::UnboundedReceiver<Event>,
}

/// Each names a process, except `Log`.
#[derive(Debug)]
pub enum Command {
    /// Answered by [`Event::Ready`], and in the end by [`Event::Exited`].
    Start(usize),
    /// Answered by [`Event::Finished`], unless the process exits.
    Run(usize, Box<Call>),
    /// Ends an async call early. A blocking one can only ask whether this has happened.
    Cancel(usize, u64),
    /// Asks an idle process to exit.
    Stop(usize),
    /// Kills a process with its group.
    Kill {
        /// Its slot.
        process: usize,
        /// Whether [`Exit::place`] should say where it hung.
        wants_stack: bool,
    },
    /// Tells the next process in this slot of an attempt that ended with its process: why, and after what time.
    Report(usize, Box<Call>, String, Duration),
    /// A line for the worker's log.
    Log(Severity, String),
}

/// The level of a line in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the usual levels")]
pub enum Severity {
    Info,
    Warning,
    Error,
}

/// One attempt.
#[derive(Debug)]
pub struct Call {
    /// Greater than that of every earlier call, and never 0.
    pub number: u64,
    /// The task's name.
    pub task: String,
    /// The queue from which it was received.
    pub queue: String,
    /// Whether it runs in the event loop, beside any others.
    pub is_async: bool,
    /// Its message.
    pub delivery: Delivery,
}

/// What a process or the operator tells the worker.
#[derive(Debug)]
pub enum Event {
    /// The process has loaded the app.
    Ready(usize),
    /// Its event loop runs. It says so several times a second while it has async calls.
    Alive(usize),
    /// A call reports how far it has come.
    Progress(u64, String),
    /// A call that is about to succeed has a result, or says why it has none.
    Returned(u64, Result<Vec<u8>, String>),
    /// A call has ended, with its follow-ups.
    Finished(usize, Finished, Vec<Output>),
    /// The process and its group are gone.
    Exited(usize, Exit),
    /// Begins a graceful shutdown.
    Stop,
    /// Ends the grace period.
    StopNow,
    /// Asks for the worker's health and metrics.
    Inspect(oneshot::Sender<Status>),
}

/// The end of a call.
#[derive(Debug)]
pub struct Finished {
    /// Its number.
    pub call: u64,
    /// How it has ended.
    pub outcome: Outcome,
    /// Whether it kept the event loop from running other calls.
    pub has_blocked: bool,
    /// Whether it may have left work behind that only the end of the process stops.
    pub spoils_process: bool,
    /// The most memory that the process has used.
    pub memory_bytes: u64,
}

/// How an attempt has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The task has returned.
    Succeeded,
    /// With the reason.
    Failed(String),
    /// The task asks for a retry after this delay.
    Postponed(String, Duration),
    /// The task asks to be called again after this delay, without a failure; if true, with all calls of its tenant.
    Snoozed(Duration, bool),
    /// No retry can help.
    Rejected(String),
    /// Only another version of the app can run the call. The reason has no value of an argument.
    Mismatched(String),
    /// The attempt does not count.
    Interrupted,
}

/// A message that is sent if its call is acknowledged.
pub type Output = (Target, NewMessage, SendOptions);

/// The end of a process.
#[derive(Clone, Default, Debug)]
pub struct Exit {
    /// Such as "the process exited with code 3".
    pub reason: String,
    /// Where its code was, if that is known.
    pub place: Option<String>,
    /// The last call that it began, or 0.
    pub last_started: u64,
    /// The call whose code was running, or 0.
    pub running: u64,
}

/// A worker's health.
#[derive(Debug)]
pub struct Status {
    /// Why it cannot run calls now.
    pub problem: Option<&'static str>,
    /// In the text format of Prometheus.
    pub metrics: String,
}
