//! `posthaste topics` and `topic`: lists, creates, shows, changes and deletes topics.

use super::output::{Printer, format_timestamp, message_json};
use super::queue::parse_tag;
use super::setting_flags::{CHANGE, CREATE, SET, SettingFlags};
use super::values::escape;
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{
    Client, ErrorKind, Pool, QueueError, Refusal, Stored, Subscription, Target, TopicInfo,
    TopicSettings,
};
use node::cli::topic_forms::{
    condition_text, counters_json, description_json, subscription_json, with_routing, with_settings,
};
use node::cli::{quoted, warnings};
use node::settings::{Size, Span};
use serde_json::{Value, json};
use std::time::Duration;

const BROWSE_PAGE_SIZE: usize = 256;
const PREVIEW_CHARS: usize = 200;
const COUNTER_TITLES: [&str; 6] =
    ["topic", "subscriptions", "published", "copies", "missed", "retained"];

#[derive(Subcommand, Debug)]
pub(super) enum TopicCommand {
    /// Create a topic; succeeds if it exists with the same settings. With any limit it retains its messages for replay
    Create(CreateArgs),
    /// Show a topic's counters, settings and subscriptions
    Show(TopicNameArg),
    /// Replace a topic's limits; without any it retains nothing, which is refused while it has messages
    Set(SetArgs),
    /// Change some limits of a topic, and keep the others
    Change(ChangeArgs),
    /// Prevent subscribers from blocking publishers: the copies for a full queue become its dropped messages
    Isolate(IsolateArgs),
    /// Show the messages that a topic retains
    Browse(BrowseArgs),
    /// Delete a topic with its subscriptions and retained messages; copies in queues stay
    Delete(TopicNameArg),
}

#[derive(Args, Debug)]
pub(super) struct TopicNameArg {
    /// Name of the topic
    topic: String,
}

#[derive(Args, Debug)]
pub(super) struct SetArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    settings: SettingFlags<TopicSettings, SET>,
}

#[derive(Args, Debug)]
#[command(override_usage = "posthaste topic change <TOPIC> <OPTIONS>")]
pub(super) struct ChangeArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    settings: SettingFlags<TopicSettings, CHANGE>,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    settings: SettingFlags<TopicSettings, CREATE>,
    /// Tag as key=value; may be given several times
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

#[derive(Args, Debug)]
pub(super) struct BrowseArgs {
    /// Name of the topic
    topic: String,
    /// Show at most this many, the oldest first
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    max: usize,
}

#[derive(Args, Debug)]
pub(super) struct IsolateArgs {
    /// Name of the topic
    topic: String,
    /// End the isolation, so that a publish reaches all subscribers or is refused
    #[arg(long)]
    off: bool,
}

pub(super) async fn run(client: &Client, command: TopicCommand, printer: Printer) -> Outcome {
    match command {
        TopicCommand::Create(args) => create(client, args, printer).await,
        TopicCommand::Show(TopicNameArg { topic }) => show(client, &topic, printer).await,
        TopicCommand::Set(args) => set(client, args, printer).await,
        TopicCommand::Change(args) => {
            let retained = retained_count(client, &args.topic).await;
            let settings = client.topic(&args.topic).update(|it| args.settings.apply(it)).await?;
            printer.print_warnings(retained_removed(retained).filter(|_| !settings.retains()));
            print_retention(client, &args.topic, &settings, printer).await
        }
        TopicCommand::Isolate(IsolateArgs { topic, off }) => {
            client.topic(&topic).isolate_subscribers(!off).await?;
            let text =
                if off { "waits for all its subscribers" } else { "isolates its subscribers" };
            print_topic_result(printer, &topic, json!({"isolate": !off}), text)
        }
        TopicCommand::Browse(args) => browse(client, args, printer).await,
        TopicCommand::Delete(TopicNameArg { topic }) => {
            let retained = retained_count(client, &topic).await;
            client.topic(&topic).delete().await?;
            printer.print_warnings(retained_removed(retained));
            print_topic_result(printer, &topic, json!({"deleted": true}), "deleted")
        }
    }
}

async fn retained_count(client: &Client, topic: &str) -> u64 {
    client.topic(topic).describe().await.map_or(0, |it| it.info.retained)
}

fn retained_removed(count: u64) -> Option<String> {
    (count > 0).then(|| format!("{count} retained message(s) were removed"))
}

async fn set(client: &Client, SetArgs { topic, settings }: SetArgs, printer: Printer) -> Outcome {
    match client.topic(&topic).non_destructive().update(|it| settings.apply(it)).await {
        Err(error) if matches!(error.refusal(), Some(Refusal::HoldsMessages { .. })) => {
            let what = format!(
                "topic `{topic}` retains messages, which it would lose without a limit; to destroy them, run `posthaste \
                 topic change {} --unset max-age --unset max-bytes --unset max-messages`",
                quoted(&topic)
            );
            Err(Failure::Refused(ErrorKind::FailedPrecondition, what))
        }
        new => print_retention(client, &topic, &new?, printer).await,
    }
}

async fn print_retention(
    client: &Client,
    topic: &str,
    settings: &TopicSettings,
    printer: Printer,
) -> Outcome {
    warn_of_size(client, settings, printer).await;
    let text = format!("retains {}", retention_text(settings));
    print_topic_result(printer, topic, with_settings(json!({}), settings), &text)
}

fn print_topic_result(printer: Printer, topic: &str, mut value: Value, text: &str) -> Outcome {
    value["topic"] = json!(topic);
    Ok(printer.print_result(&value, &escape(format!("{topic} {text}").as_bytes()))?)
}

pub(super) async fn list(client: &Client, printer: Printer) -> Outcome {
    let topics = client.topics().await?;
    if topics.is_empty() {
        return Err(Failure::Nothing(
            "there are no topics; `posthaste subscribe QUEUE TOPIC` creates one".to_owned(),
        ));
    }
    Ok(printer
        .table(&COUNTER_TITLES, topics.iter().map(|it| (counters_json(it), counter_cells(it))))?)
}

fn counter_cells(info: &TopicInfo) -> Vec<String> {
    let counts = [
        info.subscriptions,
        info.published_total,
        info.copies_total,
        info.missed_total,
        info.retained,
    ];
    [info.name.clone()].into_iter().chain(counts.map(|count| count.to_string())).collect()
}

async fn create(client: &Client, args: CreateArgs, printer: Printer) -> Outcome {
    let (topic, mut settings) = (client.topic(&args.topic), TopicSettings::default());
    args.settings.apply(&mut settings);
    settings.tags.extend(args.tags);
    let is_new = match topic.create(settings.clone()).await {
        Err(QueueError::TopicRefused { refusal: Refusal::Exists, .. }) => false,
        other => other.map(|()| true)?,
    };
    if !is_new && topic.describe().await?.settings != settings {
        let what = format!("topic `{}` exists with other settings", topic.name());
        return Err(Failure::Refused(
            ErrorKind::AlreadyExists,
            format!("{what}; `posthaste topic set` replaces its limits"),
        ));
    }
    warn_of_size(client, &settings, printer).await;
    let text = if is_new { "created" } else { "exists already" };
    print_topic_result(printer, topic.name(), json!({"created": is_new}), text)
}

/// Says nothing to a user who may not observe the cluster.
async fn warn_of_size(client: &Client, settings: &TopicSettings, printer: Printer) {
    if settings.retains()
        && let Ok(usage) = client.admin().usage().await
    {
        printer.print_warnings(
            usage.pool(Pool::State).and_then(|it| warnings::of_topic(settings, it.max)),
        );
    }
}

fn retention_text(settings: &TopicSettings) -> String {
    let limits = [
        settings.max_age_millis.map(|it| Span::from(Duration::from_millis(it)).to_string()),
        settings.max_bytes.map(|it| Size(it).to_string()),
        settings.max_messages.map(|it| format!("{it} messages")),
    ];
    match limits.into_iter().flatten().collect::<Vec<_>>().join(", ") {
        all if all.is_empty() => "nothing".to_owned(),
        all => format!("up to {all}"),
    }
}

async fn show(client: &Client, name: &str, printer: Printer) -> Outcome {
    let description = client.topic(name).describe().await?;
    // A user who may only publish sees the counters, and not where its messages go.
    let subscriptions = match client.topic(name).subscriptions().await {
        Err(QueueError::Call(error)) if error.denied().is_some() => None,
        other => Some(other?),
    };
    let routing = client.topic(name).routing().await?;
    let mut value =
        with_routing(description_json(&description, |stamp| printer.utc(stamp).millis()), routing);
    value["subscribers"] = subscriptions
        .as_ref()
        .map(|all| Value::from_iter(all.iter().map(subscription_json)))
        .into();
    let mut rows: Vec<_> =
        COUNTER_TITLES.into_iter().zip(counter_cells(&description.info)).collect();
    rows.push(("unroutable", routing.unroutable_total.to_string()));
    rows.push(("to fallbacks", routing.fallback_total.to_string()));
    rows.extend(routing.isolates_subscribers.then(|| ("subscribers", "isolated".to_owned())));
    rows.push(("retains", retention_text(&description.settings)));
    rows.push(("created", format_timestamp(printer.utc(description.created))));
    rows.extend(
        description
            .fullest_queue
            .map(|(queue, len)| ("fullest queue", format!("{queue}, with {len}"))),
    );
    rows.extend((value["tags"] != json!({})).then(|| ("tags", value["tags"].to_string())));
    let lines = rows.iter().map(|(name, text)| format!("{name:<15}{}", escape(text.as_bytes())));
    printer.print_result(&value, &lines.collect::<Vec<_>>().join("\n"))?;
    let Some(all) = subscriptions.filter(|all| !all.is_empty() && !printer.is_json()) else {
        return Ok(());
    };
    printer.write_raw(b"\n")?;
    let rows = all.iter().map(|it| (Value::Null, subscription_cells(it)));
    Ok(printer.table(&["id", "to", "copies", "missed", "state", "takes"], rows)?)
}

fn subscription_cells(subscription: &Subscription) -> Vec<String> {
    let Subscription { id, settings, copies_total, missed_total, replayed_to, .. } = subscription;
    let conditions: Vec<_> = settings.conditions.iter().map(condition_text).collect();
    let conditions = Some(conditions.join(if settings.any_condition { " or " } else { " and " }));
    let takes = [
        settings.pattern.clone(),
        conditions.filter(|it| !it.is_empty()),
        settings.filter.clone().map(|it| it.policy),
    ];
    let takes: Vec<_> = takes.into_iter().flatten().collect();
    vec![
        id.to_string(),
        match &settings.target {
            Target::Topic(name) => format!("topic {name}"),
            queue => queue.name().to_owned(),
        },
        copies_total.to_string(),
        missed_total.to_string(),
        replayed_to.map_or("live".to_owned(), |place| format!("replays after {place}")),
        if takes.is_empty() { "everything".to_owned() } else { takes.join(", ") },
    ]
}

async fn browse(client: &Client, args: BrowseArgs, printer: Printer) -> Outcome {
    let (topic, mut found) = (client.topic(&args.topic), Vec::<Stored>::new());
    while found.len() < args.max {
        let page = topic
            .browse(found.last().map(|it| it.place), BROWSE_PAGE_SIZE.min(args.max - found.len()))
            .await?;
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    if found.is_empty() {
        return Err(Failure::Nothing(format!("`{}` retains no messages", args.topic)));
    }
    let rows = found.iter().map(|Stored { receipt, message, place, .. }| {
        let (mut value, stamp) =
            (message_json(message, receipt.position, None), printer.utc(receipt.stamp));
        (value["position"], value["stored_at"]) =
            (json!(place.to_string()), json!(format_timestamp(stamp)));
        value["stored_at_millis"] = json!(stamp.millis());
        let (subject, body) = (message.subject().unwrap_or_default(), escape(&message.body));
        let body = body.chars().take(PREVIEW_CHARS).collect();
        (value, vec![place.to_string(), format_timestamp(stamp), subject.to_owned(), body])
    });
    Ok(printer.table_truncated(&["position", "stored at", "subject", "body"], rows)?)
}
