//! `posthaste work`: the library's worker, with a program as its handler. Next: `program`, which runs it.

mod health;
mod pipes;
mod process;
mod program;
mod results;
mod signals;

use super::failure::EXIT_OUTCOME_UNKNOWN;
use super::output::Printer;
use super::values::parse_duration;
use super::{CLOSE_TIMEOUT, Failure, GlobalArgs, Outcome};
use clap::Args;
use client::{
    ErrorKind, Options, Queue, QueueError, Refusal, Target, WorkError, WorkEvent, WorkOptions,
};
use engine::limits::{LEASE_MILLIS_MAX, NAME_BYTES_MAX, TOPIC_NAME_BYTES_MAX};
use node::settings::Span;
use program::{ExitCodes, Limits, Program};
use results::{Results, parse_name};
use serde_json::json;
use signals::StopSignals;
use std::ffi::OsString;
use std::sync::{Arc, Once};
use std::time::Duration;

/// The defaults of `--backoff` and `--max-backoff` where only the other one is given.
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(5 * 60);

const RECONNECT_PAUSE: Duration = Duration::from_secs(2);

const AFTER_HELP: &str = "\
The program's environment has POSTHASTE_QUEUE, POSTHASTE_MESSAGE_ID, POSTHASTE_HANDLE, POSTHASTE_ATTEMPT and POSTHASTE_HEADERS, and if the \
message has them POSTHASTE_FROM, POSTHASTE_GROUP, POSTHASTE_TENANT, POSTHASTE_TOPIC, POSTHASTE_SUBJECT, TRACEPARENT and TRACESTATE.

A job lasts until the program and all other processes of its group have exited.

SIGTERM, SIGINT or SIGHUP lets running programs finish; a further SIGTERM or SIGINT kills them. \
At the end of --grace or --time-limit, and when its job is cancelled, a \
program gets SIGTERM, and SIGKILL two seconds later.";

#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct WorkArgs {
    /// Queue to receive from
    queue: String,
    /// Program to run for each message, and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
    /// Run this many programs at once, and hold no more messages
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    concurrency: usize,
    /// Lease of each message, which is extended while its program runs; the program is killed if it is lost
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    lease: Duration,
    /// Delay after a message's first failure, which doubles with each attempt [default: the queue's backoff, or 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    backoff: Option<Duration>,
    /// Longest delay after a failure [default: the queue's backoff, or 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_backoff: Option<Duration>,
    /// Terminate a program that runs for longer, and fail its message [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    /// After a signal to stop, wait this long for running programs; then terminate them and requeue their messages
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = parse_duration)]
    grace: Duration,
    /// Reject the message without a retry if the program exits with one of these codes, like 65
    #[arg(long, value_name = "CODES", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(1..=255))]
    reject_on: Vec<i32>,
    /// Snooze the message if the program exits with one of these codes, like 75: it comes again, and no attempt is used up
    #[arg(long, value_name = "CODES", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(1..=255))]
    snooze_on: Vec<i32>,
    /// With --snooze-on, the delay; at most 12h
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration, requires = "snooze_on")]
    snooze: Duration,
    /// With --snooze-on, hold back all messages of the tenant as long, or without a tenant those of the queue
    #[arg(long, requires = "snooze_on")]
    hold_tenant: bool,
    /// Send the program's standard output to this queue, in one transaction with the acknowledgement
    #[arg(long, value_name = "QUEUE", value_parser = parse_name::<NAME_BYTES_MAX>)]
    result_queue: Option<String>,
    /// Like --result-queue, but publish the output to this topic
    #[arg(long, value_name = "TOPIC", value_parser = parse_name::<TOPIC_NAME_BYTES_MAX>)]
    #[arg(conflicts_with = "result_queue")]
    result_topic: Option<String>,
    /// Store the program's standard output as the result of its job; see `posthaste job wait`
    #[arg(long, conflicts_with_all = ["result_queue", "result_topic"])]
    store_result: bool,
    /// Exit when no program runs and no message is available or held back by a limit
    #[arg(long)]
    until_empty: bool,
    /// With --until-empty, exit with 1 if a job has failed or is still snoozed, or the queue is paused or does not exist
    #[arg(long, requires = "until_empty")]
    exit_code: bool,
}

impl WorkArgs {
    fn options(&self) -> WorkOptions {
        let system = rustix::system::uname();
        let mut options = WorkOptions::default()
            .name(format!("{:.54}:{}", system.nodename().to_string_lossy(), std::process::id()))
            .cancel_grace(2 * process::TERMINATION_TIMEOUT)
            .concurrency(self.concurrency)
            .lease(self.lease)
            .grace(self.grace.saturating_add(2 * process::TERMINATION_TIMEOUT));
        options = match (self.backoff, self.max_backoff) {
            (Some(first), max) => options.backoff(first, max.unwrap_or(BACKOFF_MAX.max(first))),
            (None, Some(max)) => options.backoff(BACKOFF_FIRST.min(max), max),
            (None, None) => options,
        };
        if self.until_empty { options.until_empty() } else { options }
    }
}

pub(super) async fn work(shared: &GlobalArgs, args: WorkArgs, printer: Printer) -> Outcome {
    let options = args.options().on_event(move |event| print_event(printer, event));
    // The program keeps its time limit itself, so that it can be terminated gracefully.
    args.time_limit
        .into_iter()
        .fold(args.options(), WorkOptions::time_limit)
        .validate()
        .map_err(to_failure)?;
    let limits = Limits { grace: args.grace, time: args.time_limit };
    if let Some(code) = args.snooze_on.iter().find(|it| args.reject_on.contains(it)) {
        return Err(Failure::Usage(format!("{code} is in both --snooze-on and --reject-on")));
    }
    if args.snooze > Duration::from_millis(LEASE_MILLIS_MAX) {
        return Err(Failure::Usage("--snooze must be at most 12h".to_owned()));
    }
    let codes = ExitCodes {
        rejecting: args.reject_on,
        snoozing: args.snooze_on,
        snooze: args.snooze,
        holds_tenant: args.hold_tenant,
    };
    let program = Arc::new(
        Program::find(&args.command, &args.queue, limits, codes, printer)
            .map_err(Failure::Usage)?,
    );
    let client = loop {
        match shared.connect(Options::default()).await {
            Err(failure) if failure.kind() == ErrorKind::Unavailable && !args.until_empty => {
                let reason = failure.description();
                let event = json!({"event": "call_failed", "reason": reason});
                printer.print_note(&event, &format!("waiting for the cluster: {reason}"));
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
            connected => break connected?,
        }
    };
    if args.store_result && client.queue(&args.queue).supports_jobs().await == Ok(false) {
        return Err(QueueError::TooOld.into());
    }
    let target = args.result_queue.map(Target::Queue).or(args.result_topic.map(Target::Topic));
    let results = (args.store_result || target.is_some()).then(|| {
        Arc::new(Results {
            client: client.clone(),
            source: args.queue.clone(),
            target,
            printer,
            empty_warning: Once::new(),
        })
    });
    let mut outcome =
        run(client.queue(&args.queue), options, &program, results, args.grace, printer).await;
    if outcome.is_ok()
        && args.until_empty
        && let Some(why) = why_work_is_left(&client.queue(&args.queue), &program).await
    {
        match args.exit_code {
            true => outcome = Err(Failure::Refused(ErrorKind::PartialFailure, why)),
            // Each failure has been reported already.
            false => printer.print_warnings((program.failures() == 0).then_some(why)),
        }
    }
    // After a second signal, this is the time in which the messages are given back.
    client.close(CLOSE_TIMEOUT).await;
    outcome
}

/// Why finding no available message does not mean that the work is done.
async fn why_work_is_left(queue: &Queue, program: &Program) -> Option<String> {
    match (queue.describe().await, program.failures()) {
        (Err(error @ QueueError::Refused { refusal: Refusal::NoQueue, .. }), _) => {
            Some(error.to_string())
        }
        (Ok(it), _) if it.settings.paused => {
            Some(format!("queue `{}` is paused; run `posthaste queue resume`", queue.name()))
        }
        (Ok(it), 0) if it.info.delayed > 0 && program.snoozes() > 0 => Some(format!(
            "{} job(s) were snoozed, and {} are still delayed",
            program.snoozes(),
            it.info.delayed
        )),
        (_, 0) => None,
        (_, failures) => Some(format!("{failures} job(s) failed")),
    }
}

async fn run(
    queue: Queue,
    options: WorkOptions,
    program: &Arc<Program>,
    results: Option<Arc<Results>>,
    grace: Duration,
    printer: Printer,
) -> Outcome {
    let mut signals = StopSignals::listen()?;
    let second_signal = async {
        signals.first().await;
        program.stop();
        let text = format!(
            "stopping: running programs have {} to finish; a second signal kills them",
            Span::from(grace)
        );
        printer.print_note(&json!({"event": "stopping"}), &text);
        signals.next().await;
    };
    let handler = |delivery| Arc::clone(program).run(queue.clone(), delivery, results.clone());
    let worked = tokio::select! {
        biased;
        worked = queue.run_jobs(options, program.stopping(), handler) => worked,
        () = second_signal => {
            let what = "stopped by a second signal: running programs are killed, and their messages will be redelivered";
            return Err(Failure::InPart(what.to_owned()));
        }
    };
    match program.fault() {
        Some(error) => Err(Failure::Input(format!("{error}; fix it, and restart the worker"))),
        None => worked.map_err(to_failure),
    }
}

/// Reports trouble on standard error. Standard output belongs to the programs.
fn print_event(printer: Printer, event: &WorkEvent) {
    let value = match event {
        WorkEvent::Failed { id, attempt, reason, .. } => {
            json!({"event": "failed", "id": id.to_string(), "attempt": attempt, "reason": reason})
        }
        WorkEvent::Rejected { id, attempt, reason, .. } => {
            json!({"event": "rejected", "id": id.to_string(), "attempt": attempt, "reason": reason})
        }
        WorkEvent::Snoozed { id, attempt, .. } => {
            json!({"event": "snoozed", "id": id.to_string(), "attempt": attempt})
        }
        WorkEvent::LeaseLost { id, attempt, .. } => {
            json!({"event": "lease_lost", "id": id.to_string(), "attempt": attempt})
        }
        WorkEvent::Deleted { id, attempt, .. } => {
            json!({"event": "deleted", "id": id.to_string(), "attempt": attempt})
        }
        WorkEvent::Cancelled { id, attempt, .. } => {
            json!({"event": "cancelled", "id": id.to_string(), "attempt": attempt})
        }
        WorkEvent::CallFailed(error) => {
            json!({"event": "call_failed", "reason": error.to_string()})
        }
        WorkEvent::Throttled { failures, task, tenant, .. } => {
            json!({"event": "throttled", "failures": failures, "task": task, "tenant": tenant})
        }
        WorkEvent::Recovered => json!({"event": "recovered"}),
        _ => return,
    };
    printer.print_note(&value, &event.to_string());
}

fn to_failure(error: WorkError) -> Failure {
    match error {
        WorkError::Queue(error) => error.into(),
        WorkError::ClusterReplaced => Failure::Refused(error.kind(), error.to_string()),
        WorkError::InvalidOption { .. } => Failure::Usage(error.to_string()),
        _ => Failure::Items {
            kind: error.kind(),
            what: error.to_string(),
            exit_code: EXIT_OUTCOME_UNKNOWN,
        },
    }
}
