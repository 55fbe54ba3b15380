//! `schedule`: adds, lists, pauses and deletes schedules.

use super::output::{Printer, format_timestamp};
use super::values::{escape, millis, parse_duration, parse_header};
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{Client, ErrorKind, ScheduleInfo, ScheduleSettings};
use node::cli::schedule_forms::schedule_json;
use node::settings::Span;
use serde_json::json;
use std::time::Duration;

/// How many ticks `show` lists after the next one.
const LATER_TICKS: usize = 4;

#[derive(Subcommand, Debug)]
pub(super) enum ScheduleCommand {
    /// Add a schedule; adding the same one again has no effect
    Add(AddArgs),
    /// List schedules with their next ticks
    List {
        /// Only the schedules of this queue
        #[arg(long)]
        queue: Option<String>,
    },
    /// Show a schedule's settings, progress and next ticks
    Show(NameArgs),
    /// Stop a schedule; overdue ticks and those that fall into the pause are not sent later
    Pause(NameArgs),
    /// Continue a paused schedule with its next tick
    Resume(NameArgs),
    /// Delete a schedule; its messages stay in the queue
    Delete(NameArgs),
}

#[derive(Args, Debug)]
pub(super) struct NameArgs {
    /// Name of the schedule
    name: String,
    /// Its queue; needed if the name is ambiguous, or without the permission to observe
    #[arg(long)]
    queue: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct AddArgs {
    /// Name of the schedule, unique in its queue
    name: String,
    /// Body of each message, up to 16 KiB [default: empty]
    body: Option<String>,
    /// Queue to send to; created if it does not exist
    #[arg(long)]
    queue: String,
    /// Minute, hour, day of the month, month and day of the week, like '0 3 * * *'; a second may come first
    #[arg(long, value_name = "EXPRESSION")]
    cron: String,
    /// Time zone of the expression, like Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    tz: String,
    /// Skip a tick that is later than this, unless it is the latest one; at most 366d [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    catch_up: Option<Duration>,
    /// Header as key=value; may be given several times
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Message group, in a grouped queue; it keeps the jobs from overlapping
    #[arg(long)]
    group: Option<String>,
    /// Tenant of each message; not in a grouped queue
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Priority, 0 to 255; not in a grouped queue
    #[arg(long, value_name = "N", default_value_t = 0)]
    priority: u8,
    /// Time to live of each message, counted from its tick
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Make each message a job, whose record `posthaste job` shows
    #[arg(long)]
    track: bool,
    /// Replace the settings if the schedule exists
    #[arg(long)]
    replace: bool,
}

pub(super) async fn run(client: &Client, command: ScheduleCommand, printer: Printer) -> Outcome {
    use ScheduleCommand::{Add, Delete, List, Pause, Resume, Show};
    let found = match command {
        Add(args) => return add(client, args, printer).await,
        List { queue } => return list(client, queue, printer).await,
        Show(args) => return show(&find(client, &args).await?, printer),
        Pause(ref args) | Resume(ref args) | Delete(ref args) => find(client, args).await?,
    };
    let schedule = client.queue(&found.queue).schedule(&found.name);
    let done = match command {
        Pause(_) => schedule.pause().await.map(|()| "paused"),
        Resume(_) => schedule.resume().await.map(|()| "resumed"),
        _ => schedule.delete().await.map(|()| "deleted"),
    }?;
    let value = json!({"queue": found.queue, "name": found.name, done: true});
    Ok(printer.print_result(&value, &format!("{} {done}", title(&found)))?)
}

async fn find(
    client: &Client,
    NameArgs { name, queue }: &NameArgs,
) -> Result<ScheduleInfo, Failure> {
    if let Some(queue) = queue {
        return Ok(client.queue(queue).schedule(name).describe().await?);
    }
    let mut found = client.schedules().await?;
    found.retain(|it| it.name == *name);
    match &found[..] {
        [] => Err(Failure::Nothing(format!(
            "no schedule is named `{name}`; see `posthaste schedule list`"
        ))),
        [one] => Ok(one.clone()),
        [a, b, ..] => Err(Failure::Usage(format!(
            "the queues `{}` and `{}` both have a schedule `{name}`; choose one with --queue",
            a.queue, b.queue
        ))),
    }
}

async fn add(client: &Client, args: AddArgs, printer: Printer) -> Outcome {
    let mut it =
        ScheduleSettings::new(args.cron).time_zone(args.tz).body(args.body.unwrap_or_default());
    it.catch_up_millis = args.catch_up.map_or(it.catch_up_millis, millis);
    (it.headers, it.group, it.priority, it.ttl_millis) =
        (args.headers, args.group, args.priority, args.ttl.map(millis));
    (it.track, it.tenant) = (args.track, args.tenant);
    let schedule = client.queue(args.queue).schedule(&args.name);
    match if args.replace { schedule.set(it).await } else { schedule.create(it).await } {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let what = format!(
                "schedule `{}` exists with other settings; add --replace to change it",
                args.name
            );
            return Err(Failure::Refused(error.kind(), what));
        }
        added => added?,
    }
    let added = schedule.describe().await.map_err(Failure::of_later_step)?;
    let next = added
        .next_tick
        .map_or_else(|| state(&added), |it| format!("next tick at {}", format_timestamp(it)));
    Ok(printer.print_result(&schedule_json(&added), &format!("{}: {next}", title(&added)))?)
}

async fn list(client: &Client, queue: Option<String>, printer: Printer) -> Outcome {
    let all = match queue {
        Some(queue) => client.queue(queue).schedules().await?,
        None => client.schedules().await?,
    };
    if all.is_empty() {
        return Err(Failure::Nothing(
            "there are no schedules; `posthaste schedule add` creates one".to_owned(),
        ));
    }
    Ok(printer.table(&TITLES, all.iter().map(|it| (schedule_json(it), cells(it))))?)
}

fn show(it: &ScheduleInfo, printer: Printer) -> Outcome {
    let (settings, span) =
        (&it.settings, |millis| Span::from(Duration::from_millis(millis)).to_string());
    let later = it.next_tick.and_then(|next| settings.ticks_after(next).ok()).into_iter().flatten();
    let mut lines = Vec::from_iter(TITLES.into_iter().zip(cells(it)));
    lines.extend(later.take(LATER_TICKS).map(|tick| ("then", format_timestamp(tick))));
    lines.extend(it.last_tick.map(|tick| ("last", format_timestamp(tick))));
    lines.push(("catch_up", span(settings.catch_up_millis)));
    lines.extend(settings.ttl_millis.map(|ttl| ("ttl", span(ttl))));
    lines.extend(settings.group.as_ref().map(|group| ("group", escape(group.as_bytes()))));
    lines.extend(settings.tenant.as_ref().map(|name| ("tenant", escape(name.as_bytes()))));
    lines.extend((settings.priority > 0).then(|| ("priority", settings.priority.to_string())));
    lines.extend(
        settings
            .headers
            .iter()
            .map(|(name, value)| ("header", escape(format!("{name}={value}").as_bytes()))),
    );
    lines.extend(settings.track.then(|| ("track", "true".to_owned())));
    lines.push(("body", escape(&settings.body)));
    let text = Vec::from_iter(lines.iter().map(|(name, value)| format!("{name:<9} {value}")));
    Ok(printer.print_result(&schedule_json(it), &text.join("\n"))?)
}

const TITLES: [&str; 8] = ["name", "queue", "cron", "tz", "sent", "skipped", "state", "next"];

fn cells(it: &ScheduleInfo) -> Vec<String> {
    let texts = [&it.name, &it.queue, &it.settings.cron, &it.settings.time_zone]
        .map(|it| escape(it.as_bytes()));
    let next = it.next_tick.map_or("-".to_owned(), format_timestamp);
    [texts, [it.sent_total.to_string(), it.skipped_total.to_string(), state(it), next]].concat()
}

fn state(it: &ScheduleInfo) -> String {
    match &it.error {
        Some(error) => escape(format!("blocked: {error}").as_bytes()),
        None => if it.paused { "paused" } else { "active" }.to_owned(),
    }
}

fn title(it: &ScheduleInfo) -> String {
    escape(format!("schedule `{}` of queue `{}`", it.name, it.queue).as_bytes())
}
