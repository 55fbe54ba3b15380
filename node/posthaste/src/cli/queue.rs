//! `posthaste queue`: creates, shows, changes and deletes one queue. Next: `queues` for its limits.

use super::inspect::{dropped_count, removed_too};
use super::output::{Printer, format_timestamp};
use super::queues::{self, OrderName, SetArgs};
use super::setting_flags::{CHANGE, CREATE, SettingFlags};
use super::tenant::{describe_held_back, describe_limits};
use super::values::{escape, parse_duration, parse_header, parse_id, parse_position, parse_size};
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{
    Client, CompletedJobs, Description, ErrorKind, HeldBack, MessageId, Order, Overflow, Queue,
    QueueError, QueueSettings, Redrive, RedriveState, Refusal, SubscriptionsOf, Target,
    TenantLimits,
};
use engine::hlc::Hlc;
use node::cli::job_forms::completed_json;
use node::cli::setting_table::SettingTable;
use node::cli::tenant_forms::held_back_json;
use node::cli::topic_forms::flow_json;
use node::cli::warnings;
use node::settings::{Size, Span};
use serde_json::{Value, json};
use std::time::Duration;

/// Interval for polling a running redrive.
const REDRIVE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A redrive that has moved nothing for this many polls waits for room: even the slowest moves each second.
const REDRIVE_IDLE_POLLS: u32 = 25;

#[derive(Subcommand, Debug)]
pub(super) enum QueueCommand {
    /// Create a queue; succeeds if it exists with the same settings
    Create(CreateArgs),
    /// Show a queue's counters, settings and last redrive
    Show(QueueNameArg),
    /// Replace a queue's limits; a limit that is omitted is removed
    ///
    /// A new limit on bytes or messages rejects sends; `queue change --overflow drop-oldest` makes it drop the oldest
    /// messages instead. A queue that has such a limit keeps its policy. Only `queue change --unset dead-letter` removes a
    /// dead-letter queue.
    ///
    /// After --max-deliveries failed deliveries, a message moves to the --dead-letter queue; without one it is dropped.
    Set(SetArgs),
    /// Change any settings of a queue, and keep the others
    Change(ChangeArgs),
    /// Add, change or remove tags
    Tag(TagArgs),
    /// Set a queue's memory quota, at which it rejects sends instead of dropping messages
    Share(ShareArgs),
    /// Stop deliveries; sends and acknowledgements continue
    Pause(QueueNameArg),
    /// Resume deliveries after a pause
    Resume(QueueNameArg),
    /// Move the available messages of a dead-letter queue back to the queues in which they last failed
    ///
    /// The redrive runs in the cluster, and continues if this command is interrupted. It waits while a destination is
    /// at its size limit or memory quota. The delivery count and age of a moved message are reset.
    Redrive(RedriveArgs),
    /// Delete a queue with its messages, live and dropped, and its settings and subscriptions
    Delete(QueueNameArg),
}

#[derive(Args, Debug)]
pub(super) struct QueueNameArg {
    /// Name of the queue
    queue: String,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// Name of the queue
    queue: String,
    #[command(flatten)]
    settings: SettingFlags<QueueSettings, CREATE>,
    /// Tag as key=value; may be given several times
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

#[derive(Args, Debug)]
#[command(override_usage = "posthaste queue change <QUEUE> <OPTIONS>")]
pub(super) struct ChangeArgs {
    /// Name of the queue
    queue: String,
    #[command(flatten)]
    settings: SettingFlags<QueueSettings, CHANGE>,
    /// Deliver messages in log order, or in the order of sending
    #[arg(long, value_enum, group = "changes")]
    order: Option<OrderName>,
    /// With --order sent-at: wait this long for messages that were sent earlier, 1ms to 1m [default: 200ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "order")]
    window: Option<Duration>,
}

#[derive(Args, Debug)]
pub(super) struct ShareArgs {
    /// Name of the queue
    queue: String,
    /// The quota, like 64M; each available message uses about 100 bytes, regardless of its body
    #[arg(value_name = "SIZE", value_parser = parse_size, required_unless_present = "remove")]
    share: Option<u64>,
    /// Remove the quota
    #[arg(long, conflicts_with = "share")]
    remove: bool,
}

#[derive(Args, Debug)]
pub(super) struct TagArgs {
    /// Name of the queue
    queue: String,
    /// Tags to set
    #[arg(value_name = "KEY=VALUE", value_parser = parse_tag, required_unless_present = "remove")]
    tags: Vec<(String, String)>,
    /// Tag to remove; may be given several times
    #[arg(long, value_name = "KEY")]
    remove: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct RedriveArgs {
    /// Queue to move messages from
    queue: String,
    /// Move all messages to this existing queue instead
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    /// Move at most this many messages a second
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=4_096))]
    per_second: Option<u32>,
    /// Move only the message with this id
    #[arg(long, value_parser = parse_id, conflicts_with_all = ["cancel", "per_second"])]
    id: Option<MessageId>,
    /// Select one of several messages with the same id, by its position in `browse --json`
    #[arg(long, value_parser = parse_position, requires = "id")]
    position: Option<client::Position>,
    /// Stop the running redrive
    #[arg(long, conflicts_with_all = ["to", "per_second"])]
    cancel: bool,
}

pub(super) fn parse_tag(text: &str) -> Result<(String, String), String> {
    parse_header(text).map_err(|_| format!("`{text}` is not a tag; write it like key=value"))
}

pub(super) async fn run(client: &Client, command: QueueCommand, printer: Printer) -> Outcome {
    match command {
        QueueCommand::Create(args) => create(client, args, printer).await,
        QueueCommand::Show(QueueNameArg { queue }) => show(client, &queue, printer).await,
        QueueCommand::Set(args) => queues::set(client, args, printer).await,
        QueueCommand::Change(args) => change(client, args, printer).await,
        QueueCommand::Tag(args) => tag(client, args, printer).await,
        QueueCommand::Share(ShareArgs { queue, share, .. }) => {
            let settings =
                client.queue(&queue).update(|settings| settings.share_bytes = share).await?;
            printer.print_warnings(warnings::of_queue(&queue, &settings));
            let text = share.map_or("has no memory quota".to_owned(), |it| {
                format!("has a memory quota of {}", Size(it))
            });
            print_queue_result(printer, &queue, json!({"share_bytes": share}), &text)
        }
        QueueCommand::Pause(QueueNameArg { queue }) => pause(client, &queue, true, printer).await,
        QueueCommand::Resume(QueueNameArg { queue }) => pause(client, &queue, false, printer).await,
        QueueCommand::Redrive(args) => redrive(client, args, printer).await,
        QueueCommand::Delete(QueueNameArg { queue }) => {
            let warnings = removed_too(client, &queue).await;
            let count = client.queue(&queue).delete().await?;
            printer.print_warnings(warnings);
            let text = format!("deleted; messages removed: {count}");
            print_queue_result(printer, &queue, json!({"deleted": true, "removed": count}), &text)
        }
    }
}

/// Prints a one-line result about a queue, as JSON or text.
fn print_queue_result(printer: Printer, queue: &str, mut value: Value, text: &str) -> Outcome {
    value["queue"] = json!(queue);
    Ok(printer.print_result(&value, &escape(format!("{queue} {text}").as_bytes()))?)
}

async fn create(client: &Client, args: CreateArgs, printer: Printer) -> Outcome {
    let mut settings = QueueSettings::default();
    args.settings.apply(&mut settings);
    settings.tags.extend(args.tags);
    printer.print_warnings(warnings::of_queue(&args.queue, &settings));
    let queue = client.queue(&args.queue);
    let dropped = dropped_count(client, &args.queue).await;
    let is_new = match queue.create(settings.clone()).await {
        Err(QueueError::Refused { refusal: Refusal::Exists, .. }) => false,
        other => other.map(|()| true)?,
    };
    if !is_new {
        let existing = queue.describe().await?.settings;
        // Ignore `paused` in the comparison: a script that creates its queues at every start must not fail because one
        // is paused.
        settings.paused |= existing.paused;
        if settings.overflow == Overflow::Unset {
            settings.overflow = existing.overflow;
        }
        if existing != settings {
            let what = format!("queue `{}` exists with other settings", args.queue);
            return Err(Failure::Refused(
                ErrorKind::AlreadyExists,
                format!("{what}; see `posthaste queue show`, or use `posthaste queue change`"),
            ));
        }
    }
    if is_new {
        printer.print_warnings(retention_changed(dropped, None, &settings));
    }
    let text = if is_new { "created" } else { "exists already" };
    print_queue_result(printer, &args.queue, json!({"created": is_new}), text)
}

async fn change(client: &Client, args: ChangeArgs, printer: Printer) -> Outcome {
    let queue = client.queue(&args.queue);
    let order = args.order.map(|it| it.with_window(args.window)).transpose()?;
    let (dropped, mut kept_millis) = (dropped_count(client, &args.queue).await, None);
    let change = |settings: &mut QueueSettings| {
        kept_millis = settings.keep_dropped_millis;
        args.settings.apply(settings);
    };
    let settings = queue.update(change).await?;
    printer.print_warnings(retention_changed(dropped, kept_millis, &settings));
    if let Some(order) = order {
        queue.set_order(order).await.map_err(Failure::of_later_step)?;
    }
    printer.print_warnings(warnings::of_queue(&args.queue, &settings));
    show(client, &args.queue, printer).await.map_err(Failure::of_later_step)
}

fn retention_changed(dropped: u64, old_millis: Option<u64>, new: &QueueSettings) -> Option<String> {
    let span = new.keep_dropped_millis.map_or("the cluster's `keep_dropped`".to_owned(), |it| {
        Span::from(Duration::from_millis(it)).to_string()
    });
    (dropped > 0 && new.keep_dropped_millis != old_millis)
        .then(|| format!("{dropped} dropped message(s) are now destroyed {span} after their drop"))
}

async fn tag(client: &Client, args: TagArgs, printer: Printer) -> Outcome {
    if let Some((key, _)) = args.tags.iter().find(|(key, _)| args.remove.contains(key)) {
        return Err(Failure::Usage(format!("the tag `{key}` is both set and removed")));
    }
    let change = |settings: &mut QueueSettings| {
        settings.tags.retain(|key, _| !args.remove.contains(key));
        settings.tags.extend(args.tags.iter().cloned());
    };
    let tags = json!(client.queue(&args.queue).update(change).await?.tags);
    print_queue_result(printer, &args.queue, json!({"tags": tags}), &format!("has the tags {tags}"))
}

async fn pause(client: &Client, queue: &str, paused: bool, printer: Printer) -> Outcome {
    client.queue(queue).update(|settings| settings.paused = paused).await?;
    print_queue_result(
        printer,
        queue,
        json!({"paused": paused}),
        if paused { "paused" } else { "resumed" },
    )
}

async fn show(client: &Client, queue: &str, printer: Printer) -> Outcome {
    let Description { info, settings, created, modified, redrives, state_bytes, .. } =
        client.queue(queue).describe().await?;
    let window = match client.queue(queue).order().await? {
        Order::SentAt { window } => Some(window),
        _ => None,
    };
    let (mut value, cells) = queues::row(&info, window);
    let mut rows: Vec<_> = queues::TITLES.into_iter().zip(cells).collect();
    let known = |stamp| json!((stamp != Hlc::ZERO).then(|| format_timestamp(printer.utc(stamp))));
    let facts = [
        ("grouped", json!(settings.grouped)),
        ("paused", json!(settings.paused)),
        ("created", known(created)),
        ("modified", known(modified)),
        ("state_bytes", json!(state_bytes)),
        ("share_bytes", json!(settings.share_bytes)),
        ("expired_to", json!(settings.expired_to)),
        ("tags", json!(settings.tags)),
        ("attributes", json!(settings.attributes)),
    ];
    for (name, fact) in facts {
        if !fact.is_null() && fact != json!({}) {
            rows.push((name, fact.as_str().map_or_else(|| fact.to_string(), str::to_owned)));
        }
        value[name] = fact;
    }
    settings.add_to_json(&mut value);
    let span = |millis| Span::from(Duration::from_millis(millis));
    rows.extend(
        settings
            .backoff
            .map(|it| ("backoff", format!("{}..{}", span(it.first_millis), span(it.max_millis)))),
    );
    rows.extend(
        (settings.copy_delay_millis > 0)
            .then(|| ("copy_delay", span(settings.copy_delay_millis).to_string())),
    );
    rows.extend(
        settings
            .abandon_after_millis
            .map(|it| ("ends", format!("after {} without a consumer", span(it)))),
    );
    let overflow = value["overflow"].as_str().filter(|_| settings.overflow != Overflow::Unset);
    rows.extend(overflow.map(|it| ("overflow", it.to_owned())));
    rows.extend(
        settings
            .keep_dropped_millis
            .map(|it| ("keeps", format!("dropped messages for {}", span(it)))),
    );
    for (whose, concurrency, rate) in [
        ("in all", settings.concurrency, settings.rate),
        ("for each tenant", settings.tenant_concurrency, settings.tenant_rate),
    ] {
        let mut limits = TenantLimits::default();
        (limits.concurrency, limits.rate) = (concurrency, rate);
        rows.extend(describe_limits(limits).map(|it| ("delivers", format!("{it} {whose}"))));
    }
    let held = client.queue(queue).held_back().await?;
    value["held_back"] = held_back_json(held);
    let text = |it: HeldBack| format!("{} message(s), by {}", it.messages, describe_held_back(it));
    rows.extend(held.map(|it| ("held back", text(it))));
    let completed = match client.queue(queue).completed_jobs().await {
        Err(QueueError::TooOld) => None,
        other => Some(other?),
    };
    value["completed_jobs"] = completed.as_ref().map(completed_json).into();
    let shown = completed.filter(|it| it.kept > 0 || settings.keep_finished_millis.is_some());
    rows.extend(shown.map(|it| ("records", describe_records(&it))));
    let unused = settings.unused_millis_max.map(span);
    rows.extend(unused.map(|span| ("ends", format!("when empty and unused for {span}"))));
    value["redrives"] =
        redrives.iter().map(|redrive| describe_redrive(redrive, printer).0).collect();
    rows.extend(redrives.first().map(|redrive| ("redrive", describe_redrive(redrive, printer).1)));
    add_flow_and_topics(client, queue, &mut value, &mut rows).await?;
    let lines = rows.iter().map(|(name, text)| format!("{name:<12}{}", escape(text.as_bytes())));
    Ok(printer.print_result(&value, &lines.collect::<Vec<_>>().join("\n"))?)
}

fn describe_records(it: &CompletedJobs) -> String {
    let keep = Span::from(Duration::from_millis(it.keep_millis));
    let mut text = format!("{} completed job(s), kept for {keep}", it.kept);
    text.extend(it.oldest.map(|at| format!("; they reach back to {}", format_timestamp(at))));
    text.extend((it.evicted > 0).then(|| format!("; {} were discarded early", it.evicted)));
    text
}

/// Adds why messages left the queue, and its subscriptions if the user may see them.
async fn add_flow_and_topics(
    client: &Client,
    queue: &str,
    value: &mut Value,
    rows: &mut Vec<(&str, String)>,
) -> Outcome {
    let flow = client.queue(queue).flow().await?;
    value["flow"] = flow_json(&flow);
    let removed = flow.removed.iter().filter(|(_, count)| *count > 0);
    rows.extend(removed.map(|(cause, count)| ("removed", format!("{count} {}", cause.name()))));
    let subscriptions = match client
        .subscriptions(SubscriptionsOf::Target(Target::Queue(queue.to_owned())))
        .await
    {
        Err(QueueError::Call(error)) if error.denied().is_some() => None,
        other => Some(other?),
    };
    rows.extend(
        subscriptions
            .iter()
            .flatten()
            .map(|it| ("subscribes", format!("to {}, as subscription {}", it.topic, it.id))),
    );
    value["subscriptions"] = subscriptions
        .map(|all| Value::from_iter(all.iter().map(|it| json!({"id": it.id, "topic": it.topic}))))
        .into();
    Ok(())
}

async fn redrive(client: &Client, args: RedriveArgs, printer: Printer) -> Outcome {
    let queue = client.queue(&args.queue);
    if let Some(id) = args.id {
        let is_found = match args.position {
            Some(position) => queue.redrive_at(id, position, args.to.as_deref()).await?,
            None => queue.redrive_message(id, args.to.as_deref()).await?,
        };
        if !is_found {
            return Err(Failure::Nothing(format!(
                "queue `{}`: {}",
                args.queue,
                Refusal::NoMessage
            )));
        }
        return print_queue_result(
            printer,
            &args.queue,
            json!({"moved": 1}),
            &format!("redrive moved {id}"),
        );
    }
    let ended = if args.cancel {
        let last = queue.describe().await?.redrives.first().map_or(0, |redrive| redrive.id);
        queue.cancel_redrive(last).await?
    } else {
        follow_redrive_progress(
            &queue,
            queue.redrive(args.to.as_deref(), args.per_second).await?,
            printer,
        )
        .await?
    };
    let (value, text) = describe_redrive(&ended, printer);
    let remedy = match ended.state {
        RedriveState::Failed => {
            "the remaining messages have no destination queue that can hold them; specify one with --to"
        }
        RedriveState::Cancelled if !args.cancel => "another client cancelled the redrive",
        _ => return print_queue_result(printer, &args.queue, value, &format!("redrive {text}")),
    };
    let what = format!("redrive {text}: {remedy}");
    Err(if ended.moved == 0 {
        Failure::Refused(ErrorKind::FailedPrecondition, what)
    } else {
        Failure::InPart(what)
    })
}

/// Shows the progress of a redrive until it has ended.
async fn follow_redrive_progress(
    queue: &Queue,
    mut redrive: Redrive,
    printer: Printer,
) -> Result<Redrive, Failure> {
    let progress = printer.progress(Some(redrive.total));
    let lost = |why: String| {
        Failure::InPart(format!("the redrive has begun, and its progress cannot be read: {why}"))
    };
    let mut idle_polls = 0;
    while redrive.state == RedriveState::Running {
        let moved_before = redrive.moved;
        tokio::time::sleep(REDRIVE_POLL_INTERVAL).await;
        let all = queue.describe().await.map_err(|error| lost(error.to_string()))?.redrives;
        let own = all.into_iter().find(|other| other.id == redrive.id);
        redrive = own.ok_or_else(|| lost("the redrive is no longer listed".to_owned()))?;
        progress.set_position(redrive.moved);
        idle_polls = if redrive.moved == moved_before { idle_polls + 1 } else { 0 };
        if idle_polls == REDRIVE_IDLE_POLLS {
            let text = format!(
                "{} of {} moved; the destination is full. Receive from it, raise its limit, or stop with --cancel",
                redrive.moved, redrive.total
            );
            progress.suspend(|| printer.print_warnings([text]));
        }
    }
    progress.finish_and_clear();
    Ok(redrive)
}

/// Describes a redrive, as JSON and as text.
fn describe_redrive(redrive: &Redrive, printer: Printer) -> (Value, String) {
    let Redrive { id, to, started, total, moved, .. } = redrive;
    let state = match redrive.state {
        RedriveState::Running => "running",
        RedriveState::Completed => "completed",
        RedriveState::Cancelled => "cancelled",
        RedriveState::Failed => "failed",
    };
    let value = json!({
        "id": id, "state": state, "to": to, "started": format_timestamp(printer.utc(*started)), "total": total, "moved": moved,
    });
    (value, format!("{state}, {moved} of {total} messages moved"))
}
