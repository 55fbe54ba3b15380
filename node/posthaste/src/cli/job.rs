//! `posthaste job`: shows, lists, awaits and cancels jobs.

use super::output::{Printer, format_brief_time, format_timestamp, message_json};
use super::settle::check_all_leases_held;
use super::values::{escape, parse_duration, parse_id};
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{
    Attempt, Client, ErrorKind, Handle, JobRecord, JobRef, JobState, MessageId, Queue, Refusal,
    Settled,
};
use node::cli::job_forms::{cause, describe_state, error, parse_state, with_record};
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(super) enum JobCommand {
    /// Show a job's state, attempts, progress and result
    Show(NameArgs),
    /// List a queue's jobs, newest first
    List {
        /// Name of the queue
        queue: String,
        /// Only this state: waiting, delayed, running, completed, failed or cancelled
        #[arg(long, value_parser = parse_state)]
        state: Option<JobState>,
        /// Maximum number of jobs
        #[arg(long, default_value = "100")]
        max: NonZeroUsize,
    },
    /// Wait until a job is finished, and print its result
    ///
    /// It exits with 0 if the job has completed and no result was omitted, with 5 if it is not found, and otherwise with 7.
    Wait {
        #[command(flatten)]
        name: NameArgs,
        /// Give up after this long [default: keep waiting]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        wait: Option<Duration>,
    },
    /// Cancel a job; `posthaste dropped restore --id` undoes that
    ///
    /// The worker of a running job stops it. If the job is acknowledged first, it has completed.
    Cancel(NameArgs),
    /// Report how far a running job has come
    Progress {
        /// Queue that the job was received from
        queue: String,
        /// Handle of its delivery; `posthaste work` puts it into POSTHASTE_HANDLE
        handle: Handle,
        /// Text, of which the record keeps 128 bytes
        text: String,
    },
}

#[derive(Args, Debug)]
pub(super) struct NameArgs {
    /// Queue that the job was sent to
    queue: String,
    /// Id of its message
    #[arg(value_parser = parse_job_id, required_unless_present = "key", conflicts_with_all = ["key", "task"])]
    id: Option<MessageId>,
    /// The newest job with this deduplication key
    #[arg(long)]
    key: Option<String>,
    /// With --key, only a call of this task
    #[arg(long, value_name = "NAME", requires = "key")]
    task: Option<String>,
}

fn parse_job_id(text: &str) -> Result<MessageId, String> {
    parse_id(text)
        .map_err(|_| "it is no id of a message; for a deduplication key, use --key".into())
}

impl NameArgs {
    fn resolve(self, client: &Client) -> (Queue, JobRef) {
        let by_key = || JobRef::Key { key: self.key.unwrap_or_default(), task: self.task };
        (client.queue(self.queue), self.id.map_or_else(by_key, JobRef::Id))
    }
}

pub(super) async fn run(client: &Client, command: JobCommand, printer: Printer) -> Outcome {
    match command {
        JobCommand::Show(name) => {
            let (queue, job) = name.resolve(client);
            show(&queue, &queue.record(job).await?.ok_or_else(|| not_found(&queue))?, printer)
        }
        JobCommand::List { queue, state, max } => {
            list(&client.queue(queue), state, max.get(), printer).await
        }
        JobCommand::Wait { name, wait: time } => {
            let (queue, job) = name.resolve(client);
            wait(&queue, job, time.unwrap_or(Duration::MAX), printer).await
        }
        JobCommand::Cancel(name) => {
            let (queue, job) = name.resolve(client);
            cancel(&queue, job, printer).await
        }
        JobCommand::Progress { queue, handle, text } => {
            let settled = client.queue(queue).report_progress(handle, &text).await?;
            check_all_leases_held(&[handle], &[settled == Settled::Done])
        }
    }
}

pub(super) async fn wait(queue: &Queue, job: JobRef, time: Duration, printer: Printer) -> Outcome {
    let it = queue.wait_for(job, time).await?.ok_or_else(|| not_found(queue))?;
    let result = it.result.as_deref().unwrap_or_default();
    if printer.is_json() {
        printer.print_result(&record_json(queue, &it), "")?;
    } else if printer.terminal_width().is_none() {
        printer.write_raw(result)?;
    } else if !result.is_empty() {
        let text =
            str::from_utf8(result).map_or_else(|_| escape(result), |it| it.trim_end().into());
        printer.print_result(&Value::Null, &text)?;
    }
    if it.info.state == JobState::Completed && it.info.result_omitted.is_none() {
        return Ok(());
    }
    Err(Failure::Job(format!("job {} {}", it.info.id, describe_state(&it))))
}

async fn cancel(queue: &Queue, job: JobRef, printer: Printer) -> Outcome {
    let (id, state) = queue.cancel(job).await?.ok_or_else(|| not_found(queue))?;
    let text = match state {
        JobState::Cancelled => "is cancelled".to_owned(),
        JobState::Running => "still runs, and its worker is told to stop it".to_owned(),
        _ => {
            let what = format!("job {id} has {} already, and stays as it is", state.name());
            return Err(Failure::Refused(ErrorKind::FailedPrecondition, what));
        }
    };
    let value = json!({"id": id.to_string(), "state": state.name()});
    Ok(printer.print_result(&value, &format!("job {id} {text}"))?)
}

fn show(queue: &Queue, it: &JobRecord, printer: Printer) -> Outcome {
    let (info, text) = (&it.info, |text: Option<&str>| text.map(|it| escape(it.as_bytes())));
    let cancelling = if info.is_cancelling { ", and being cancelled" } else { "" };
    let place = match (&info.held_by, info.drop_cause) {
        (held_by, Some(_)) => {
            Some(format!("a dropped message of `{}`", held_by.as_deref().unwrap_or(queue.name())))
        }
        (held_by, None) => held_by.as_ref().map(|it| format!("a message of `{it}`")),
    };
    let facts = [
        ("id", Some(info.id.to_string())),
        ("key", text(info.key.as_deref())),
        ("task", text(it.message.task())),
        ("tenant", text(it.message.tenant())),
        ("state", Some(format!("{}{cancelling}", info.state.name()))),
        ("cause", text(cause(it))),
        ("kept as", text(place.as_deref())),
        ("stored", Some(format_timestamp(info.created))),
        ("finished", info.finished.map(format_timestamp)),
    ];
    let attempts = info.attempts.iter().map(|it| ("attempt", text(Some(&describe_attempt(it)))));
    let contents = [
        ("progress", text(info.progress.as_deref())),
        ("body", Some(escape(&it.message.body))),
        ("result", it.result.as_deref().map(escape)),
        ("no result", text(info.result_omitted.as_deref())),
    ];
    let all = facts.into_iter().chain(attempts).chain(contents);
    let lines = Vec::from_iter(all.filter_map(|(name, it)| Some(format!("{name:<11}{}", it?))));
    Ok(printer.print_result(&record_json(queue, it), &lines.join("\n"))?)
}

fn describe_attempt(it: &Attempt) -> String {
    let worker = it.worker.as_ref().map(|it| format!(" on {it}")).unwrap_or_default();
    let end = it.end.map_or("running".to_owned(), |(at, outcome)| {
        let took = Duration::from_millis(at.millis().saturating_sub(it.started.millis()));
        format!("{} after {took:?}", outcome.name())
    });
    let error = it.error.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
    format!("{} at {}{worker}, {end}{error}", it.number, format_timestamp(it.started))
}

async fn list(queue: &Queue, state: Option<JobState>, max: usize, printer: Printer) -> Outcome {
    let (mut before, mut count) = (None, 0);
    while count < max {
        let page = queue.records(state, before, max - count).await?;
        let titles = ["id", "state", "stored", "attempts", "key", "latest"];
        printer.table_truncated(&titles, page.records.iter().map(|it| row(queue, it)))?;
        (before, count) = (page.rest, count + page.records.len());
        if before.is_none() {
            break;
        }
    }
    if before.is_some() {
        let text = format!("the newest {count} jobs are shown; raise --max for more");
        printer.print_note(&json!({"shown": count}), &text);
    }
    if count > 0 {
        return Ok(());
    }
    let which = state.map(|it| format!("{} ", it.name())).unwrap_or_default();
    Err(Failure::Nothing(format!(
        "queue `{}` has no {which}jobs; `posthaste send --track` makes a message a job",
        queue.name()
    )))
}

fn row(queue: &Queue, it: &JobRecord) -> (Value, Vec<String>) {
    let info = &it.info;
    let progress = info.progress.as_deref().filter(|_| info.state == JobState::Running);
    let result = it.result.as_deref().map(|it| escape(it.trim_ascii_end()));
    let cells = vec![
        info.id.to_string(),
        info.state.name().to_owned(),
        format_brief_time(info.created),
        info.attempts.last().map_or(0, |it| it.number).to_string(),
        info.key.as_deref().unwrap_or_default().to_owned(),
        result.unwrap_or_else(|| progress.or(error(it)).or(cause(it)).unwrap_or_default().into()),
    ];
    (record_json(queue, it), cells)
}

fn record_json(queue: &Queue, it: &JobRecord) -> Value {
    let message = message_json(&it.message, it.info.receipt.position, Some(queue.name()));
    with_record(message, it, usize::MAX)
}

fn not_found(queue: &Queue) -> Failure {
    Failure::Nothing(format!("queue `{}`: {}", queue.name(), Refusal::NoJob))
}
