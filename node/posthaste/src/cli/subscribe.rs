//! `posthaste subscribe`, `unsubscribe` and `seek`. Next: `topic`, which shows subscriptions.

use super::output::Printer;
use super::values::escape;
use super::{Failure, Outcome};
use clap::Args;
use client::{Client, Condition, FilterScope, SeekTo, Subscription, SubscriptionSettings, Target};
use node::cli::topic_forms::create_fallback;
use node::cli::topic_forms::{parse_condition, parse_seek};
use serde_json::{Value, json};

#[derive(Args, Debug)]
struct EndsArgs {
    /// Queue that gets the copies
    queue: String,
    /// Topic whose messages it gets
    topic: String,
    /// QUEUE names another topic, whose subscriptions get the messages in turn
    #[arg(long)]
    to_topic: bool,
}

#[derive(Args, Debug)]
pub(super) struct SubscribeArgs {
    #[command(flatten)]
    ends: EndsArgs,
    /// Subject pattern, like 'eu.#': dots separate words, * matches one word, and # zero or more
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Header condition: NAME=VALUE, NAME^=PREFIX, NAME (present), or '!NAME' (absent); up to 16 times. Any other
    /// name or value as JSON, like '{"header":"a>b","equals":"=c"}'
    #[arg(long = "where", value_name = "CONDITION", value_parser = parse_condition)]
    conditions: Vec<Condition>,
    /// Match if any --where condition holds, instead of all
    #[arg(long, requires = "conditions")]
    any: bool,
    /// SNS filter policy, as JSON
    #[arg(long, value_name = "POLICY")]
    filter: Option<String>,
    /// Apply the filter policy to the body instead of the headers
    #[arg(long, requires = "filter")]
    filter_body: bool,
    /// Keep the subscription when the queue is deleted, and do not create the queue
    #[arg(long)]
    outlive: bool,
    /// Queue that gets the copies while the subscribed queue does not exist; created if necessary
    #[arg(long, value_name = "QUEUE", requires = "outlive")]
    fallback: Option<String>,
    /// Deliver the copies to SQS consumers in the JSON envelope of SNS
    #[arg(long)]
    wrapped: bool,
    /// First replay what the topic retains, from: start, a duration before now like 2h, a time like
    /// 2026-01-31T09:00:00Z, or a position
    #[arg(long, value_name = "WHEN", value_parser = parse_seek)]
    from: Option<SeekTo>,
}

#[derive(Args, Debug)]
pub(super) struct SubscriberArgs {
    #[command(flatten)]
    ends: EndsArgs,
    /// Only this one of several subscriptions; `topic show` has their ids
    #[arg(long)]
    id: Option<u64>,
}

#[derive(Args, Debug)]
pub(super) struct SeekArgs {
    #[command(flatten)]
    subscriber: SubscriberArgs,
    /// Where to replay from: start, a duration before now like 2h, a time like 2026-01-31T09:00:00Z, a position, or
    /// now, which ends a replay
    #[arg(long, value_name = "WHEN", value_parser = parse_seek)]
    from: SeekTo,
    /// Atomically purge the queue first, including messages that the topic cannot replay
    #[arg(long)]
    purge: bool,
}

impl EndsArgs {
    fn target(&self) -> Target {
        if self.to_topic {
            Target::Topic(self.queue.clone())
        } else {
            Target::Queue(self.queue.clone())
        }
    }

    fn print(&self, printer: Printer, id: u64, mut value: Value, text: &str) -> Outcome {
        (value["id"], value["topic"]) = (json!(id), json!(self.topic));
        value[if self.to_topic { "to_topic" } else { "queue" }] = json!(self.queue);
        let text = format!("subscription {id} of {} to {} {text}", self.queue, self.topic);
        Ok(printer.print_result(&value, &escape(text.as_bytes()))?)
    }
}

impl SubscriberArgs {
    /// The subscriptions that the arguments name; at least one.
    async fn find(&self, client: &Client) -> Result<Vec<Subscription>, Failure> {
        let (topic, target) = (&self.ends.topic, self.ends.target());
        let mut found = client.topic(topic).subscriptions().await?;
        found.retain(|it| it.settings.target == target && self.id.is_none_or(|id| id == it.id));
        if found.is_empty() {
            let what = format!(
                "{target} has no such subscription to `{topic}`; `posthaste topic show` lists them"
            );
            return Err(Failure::Nothing(what));
        }
        Ok(found)
    }
}

pub(super) async fn subscribe(client: &Client, args: SubscribeArgs, printer: Printer) -> Outcome {
    if args.wrapped && args.ends.to_topic && args.fallback.is_none() {
        return Err(Failure::Usage(
            "--wrapped has no effect on copies for a topic; omit it".to_owned(),
        ));
    }
    let mut settings = SubscriptionSettings::to(args.ends.target());
    (settings.pattern, settings.conditions, settings.any_condition) =
        (args.pattern, args.conditions, args.any);
    (settings.outlives_target, settings.fallback) = (args.outlive, args.fallback);
    settings.wrapped = args.wrapped;
    if let Some(policy) = args.filter {
        settings = settings.filtered(
            policy,
            if args.filter_body { FilterScope::Body } else { FilterScope::Attributes },
        );
    }
    create_fallback(client, &settings).await?;
    let from = args.from.unwrap_or(SeekTo::Now);
    let subscribed = client.topic(&args.ends.topic).subscribe_from(settings, from).await?;
    let text = match (subscribed.is_new, from) {
        (true, SeekTo::Now) => "created",
        (true, _) => "created, and replays",
        (false, SeekTo::Now) => "exists already",
        (false, _) => "exists already, and nothing is replayed; `posthaste seek` does that",
    };
    args.ends.print(printer, subscribed.id, json!({"created": subscribed.is_new}), text)
}

pub(super) async fn unsubscribe(
    client: &Client,
    args: SubscriberArgs,
    printer: Printer,
) -> Outcome {
    for (done, Subscription { id, .. }) in args.find(client).await?.into_iter().enumerate() {
        client
            .topic(&args.ends.topic)
            .unsubscribe(id)
            .await
            .map_err(|it| Failure::of_step(it, done > 0))?;
        args.ends.print(printer, id, json!({"removed": true}), "removed")?;
    }
    Ok(())
}

pub(super) async fn seek(client: &Client, args: SeekArgs, printer: Printer) -> Outcome {
    let (found, ends) = (args.subscriber.find(client).await?, &args.subscriber.ends);
    let [Subscription { id, .. }] = found[..] else {
        let ids: Vec<_> = found.iter().map(|it| it.id.to_string()).collect();
        return Err(Failure::Usage(format!(
            "several subscriptions match: {}; select one with --id",
            ids.join(", ")
        )));
    };
    let topic = client.topic(&ends.topic);
    if args.purge
        && let Ok(queue) = client.queue(&ends.queue).describe().await
    {
        let (held, retained) = (
            queue.info.available + queue.info.leased + queue.info.delayed,
            topic.describe().await?.info.retained,
        );
        printer.print_warnings((held > 0).then(|| format!("--purge removes all {held} messages of the queue; only those among the {retained} that the topic retains can come back")));
        let dropped = super::inspect::dropped_count(client, &ends.queue).await;
        printer.print_warnings(
            (dropped > 0).then(|| format!("--purge removes {dropped} dropped message(s) too")),
        );
    }
    match args.purge {
        true => topic.purge_and_seek(id, args.from).await?,
        false => topic.seek(id, args.from).await?,
    }
    let replays = args.from != SeekTo::Now;
    let text = if replays {
        "is replaying; `posthaste topic show` shows the progress"
    } else {
        "continues with new messages"
    };
    ends.print(printer, id, json!({"replays": replays}), text)
}
