//! `posthaste dropped`: lists, restores and discards the messages that a queue's rules have dropped.

use super::output::{Printer, format_brief_time, format_timestamp, message_json};
use super::values::{escape, parse_duration, parse_id};
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{
    Client, DropCause, DroppedFilter, DroppedMessage, DroppedTotals, ErrorKind, MessageId, Micros,
};
use node::cli::dropped_forms::{
    NO_ROOM, Selection, TimeBound, missing_queue_text, parse_cause, status_json, with_drop,
};
use node::settings::Span;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Subcommand, Debug)]
pub(super) enum DroppedCommand {
    /// List a queue's dropped messages, oldest first, or count those of the cluster
    List(ListArgs),
    /// Move dropped messages to the end of their queue
    ///
    /// It waits while the queue or the cluster is full. Each message moves once, so it is safe to interrupt and to repeat.
    /// Cancelled jobs stay, unless --cause or --id names them.
    Restore(RestoreArgs),
    /// Destroy dropped messages
    Discard(DiscardArgs),
}

#[derive(Args, Debug)]
#[group(requires = "queue")]
struct FilterArgs {
    /// Only this cause: max_deliveries, rejected, size_limit, max_age, ttl, idle_queue, missed or cancelled
    #[arg(long, value_parser = parse_cause)]
    cause: Option<DropCause>,
    /// Only those dropped at or after this time: a duration before now like 2h, or a date like 2027-01-31
    #[arg(long, value_name = "TIME")]
    since: Option<TimeBound>,
    /// Only those dropped before this time
    #[arg(long, value_name = "TIME")]
    until: Option<TimeBound>,
    /// Only those with this message id
    #[arg(long, value_parser = parse_id)]
    id: Option<MessageId>,
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Name of the queue [default: count the dropped messages of all queues]
    queue: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Maximum number of messages
    #[arg(long, default_value = "100", requires = "queue")]
    max: NonZeroUsize,
    /// Show the bodies too
    #[arg(long, requires = "queue")]
    bodies: bool,
}

#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    /// Name of the queue
    queue: String,
    #[command(flatten)]
    filter: FilterArgs,
    /// Fail if there is no room after this long [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
}

#[derive(Args, Debug)]
pub(super) struct DiscardArgs {
    /// Name of the queue
    queue: String,
    #[command(flatten)]
    filter: FilterArgs,
}

impl FilterArgs {
    async fn to_filter(&self, client: &Client) -> Result<DroppedFilter, Failure> {
        let Self { cause, since, until, id } = *self;
        Ok(Selection { cause, id, since, until }.to_filter(client).await?)
    }
}

pub(super) async fn run(client: &Client, command: DroppedCommand, printer: Printer) -> Outcome {
    match command {
        DroppedCommand::List(args) => match &args.queue {
            Some(queue) => list(client, queue, &args, printer).await,
            None => status(client, printer).await,
        },
        DroppedCommand::Restore(args) => restore(client, args, printer).await,
        DroppedCommand::Discard(args) => discard(client, args, printer).await,
    }
}

async fn status(client: &Client, printer: Printer) -> Outcome {
    let it = client.dropped_status().await?;
    let DroppedTotals { restored, deleted, expired, evicted, .. } = it.totals;
    let lines = [
        format!("kept       {}", it.kept),
        format!("retention  {} by default", Span(Micros::from_millis(it.keep_millis))),
        format!("memory     {} of {} bytes", it.memory_bytes, it.memory_bytes_max),
        format!("disk       {} bytes", it.disk_bytes),
        format!(
            "so far     {restored} restored, {deleted} deleted, {expired} expired, {evicted} evicted"
        ),
    ];
    printer.print_result(&status_json(&it), &lines.join("\n"))?;
    if !printer.is_json() && !it.queues.is_empty() {
        printer.write_raw(b"\n")?;
        let rows =
            it.queues.into_iter().map(|(queue, kept)| (Value::Null, vec![queue, kept.to_string()]));
        printer.table(&["queue", "kept"], rows)?;
    }
    Ok(())
}

async fn list(client: &Client, queue: &str, args: &ListArgs, printer: Printer) -> Outcome {
    let mut titles = vec!["id", "cause", "dropped", "attempts", "last error"];
    titles.extend(args.bodies.then_some("body"));
    let (mut rest, mut count, mut kept) = (Some(args.filter.to_filter(client).await?), 0, 0);
    while let Some(filter) = rest.filter(|_| count < args.max.get()) {
        let page = client.queue(queue).dropped(filter, args.max.get() - count).await?;
        printer
            .table_truncated(&titles, page.messages.iter().map(|it| row(queue, it, args.bodies)))?;
        (rest, count, kept) = (page.rest, count + page.messages.len(), page.kept);
    }
    if rest.is_some() {
        let text = format!("{count} of {kept} dropped messages are shown; raise --max for more");
        printer.print_note(&json!({"shown": count, "kept": kept}), &text);
    }
    match (count, kept) {
        (0, 0) => Err(Failure::Nothing(format!("queue `{queue}` keeps no dropped messages"))),
        (0, _) => Err(Failure::Nothing(format!(
            "queue `{queue}` keeps {kept} dropped message(s), and none matches"
        ))),
        _ => Ok(()),
    }
}

fn row(queue: &str, dropped: &DroppedMessage, with_body: bool) -> (Value, Vec<String>) {
    let DroppedMessage { info, message, .. } = dropped;
    let mut value = with_drop(message_json(message, info.receipt.position, Some(queue)), info);
    value["dropped_at"] = format_timestamp(info.dropped_at).into();
    value["body_bytes"] = message.body.len().into();
    let mut cells = vec![
        info.id.to_string(),
        info.cause.name().to_owned(),
        format_brief_time(info.dropped_at),
        info.attempts.to_string(),
        info.last_error.as_ref().map(ToString::to_string).unwrap_or_default(),
    ];
    if with_body {
        cells.push(escape(&message.body));
    } else if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| name != "body" && name != "body_base64");
    }
    (value, cells)
}

async fn restore(client: &Client, args: RestoreArgs, printer: Printer) -> Outcome {
    let (queue, filter) = (client.queue(&args.queue), args.filter.to_filter(client).await?);
    let (bar, started, mut has_warned) = (printer.progress(None), Instant::now(), false);
    let restoring = queue.restore_dropped_with(filter, |it| {
        bar.set_position(it.count);
        if it.is_blocked && args.wait.is_some_and(|wait| started.elapsed() >= wait) {
            return ControlFlow::Break(());
        }
        if it.is_blocked && !std::mem::replace(&mut has_warned, true) {
            let text = format!("{} restored, and the others wait: {NO_ROOM}", it.count);
            bar.suspend(|| printer.print_warnings([text]));
        }
        ControlFlow::Continue(())
    });
    let result = restoring.await.map_err(|error| {
        let failure = missing_queue_text(&error).map_or_else(|| error.into(), Failure::Nothing);
        Failure::of_step(failure, bar.position() > 0)
    });
    bar.finish_and_clear();
    let done = result?;
    match (done.rest, done.count) {
        (None, count) => print_count(printer, &args.queue, "restored", count),
        (Some(_), 0) => Err(Failure::Refused(ErrorKind::QuotaExceeded, NO_ROOM.to_owned())),
        (Some(_), count) => Err(Failure::InPart(format!("only {count} restored: {NO_ROOM}"))),
    }
}

async fn discard(client: &Client, args: DiscardArgs, printer: Printer) -> Outcome {
    let (queue, filter) = (client.queue(&args.queue), args.filter.to_filter(client).await?);
    let bar = printer.progress(None);
    let discarding = queue.discard_dropped_with(filter, |it| {
        bar.set_position(it.count);
        ControlFlow::Continue(())
    });
    let result = discarding.await.map_err(|error| Failure::of_step(error, bar.position() > 0));
    bar.finish_and_clear();
    print_count(printer, &args.queue, "discarded", result?.count)
}

fn print_count(printer: Printer, queue: &str, verb: &str, count: u64) -> Outcome {
    let text = format!("{}: {verb} {count} message(s)", escape(queue.as_bytes()));
    Ok(printer.print_result(&json!({"queue": queue, verb: count}), &text)?)
}
