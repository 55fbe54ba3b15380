//! Commands that inspect queues and nodes or delete messages: `get`, `browse`, `list`, `delete`, `purge`, `nodes`.
//! Next: `status` for the details of one node.

use super::details::Details;
use super::metadata::{Metadata, MetadataText};
use super::output::{
    Printer, format_brief_time, format_message, format_sender, format_timestamp, message_json,
};
use super::values::{escape, parse_id, parse_position};
use super::{Failure, Outcome};
use clap::Args;
use client::admin::{Cluster, Node};
use client::{Client, DroppedFilter, Message, Read, ReadFrom, Reader, Stored};
use engine::hlc::Hlc;
use engine::ids::MessageId;
use engine::wire::client::Health;
use node::cli::quoted;
use node::cli::search::is_match;
use queues::{QueueInfo, UNTIL_EXPIRY_RESUMES};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The maximum number of characters of a message body shown in a table.
const PREVIEW_CHARS: usize = 60;
/// The maximum number of characters of a sender shown in a table.
const SENDER_CHARS: usize = 20;
/// The narrowest terminal on which a table with sender and time has room for bodies.
const BROWSE_TABLE_WIDTH_MIN: u16 = 110;
/// The number of messages requested per browse call.
const BROWSE_PAGE_SIZE: usize = 256;

#[derive(Args, Debug)]
pub(super) struct QueueArg {
    /// Name of the queue
    queue: String,
}

#[derive(Args, Debug)]
pub(super) struct GetArgs {
    /// Queue that the message is in
    queue: String,
    /// Id of the message, a UUID
    #[arg(value_parser = parse_id)]
    id: MessageId,
    /// Print only the body, byte for byte
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    #[command(flatten)]
    read: ReadArgs,
}

/// Which node answers a read.
#[derive(Args, Debug)]
pub(super) struct ReadArgs {
    /// Let any node answer, with data as fresh as the leader's
    #[arg(long, conflicts_with = "stale")]
    here: bool,
    /// Let any node answer at once, with possibly stale data; works without a leader
    #[arg(long)]
    stale: bool,
}

impl ReadArgs {
    fn reader(&self, client: &Client) -> Reader {
        client.reader(match (self.here, self.stale) {
            (_, true) => ReadFrom::Stale,
            (true, false) => ReadFrom::Anywhere,
            (false, false) => ReadFrom::Leader,
        })
    }

    /// A stale read shows no failures, as only the leader tells them.
    async fn details(
        &self,
        client: &Client,
        queue: &str,
        messages: &[Stored],
        printer: Printer,
    ) -> Result<Details, Failure> {
        let messages = if self.stale { &[] } else { messages };
        let names = Vec::from_iter(messages.iter().map(|it| (it.message.id, it.receipt.position)));
        let details = Details::fetch(client, queue, &names, printer).await?;
        Ok(details.with_states(client, queue, messages).await)
    }

    /// With `--here` or `--stale`, reports which node answered and how fresh the answer is.
    fn print_read_freshness<T>(&self, read: &Read<T>, printer: Printer) {
        if !self.here && !self.stale {
            return;
        }
        let Read { at, node, .. } = read;
        let mut value = json!({"answered_by": node.0, "at": at.0});
        let mut text = format!("answered by node {node}, as of entry {at}");
        if let Some(log_time) = read.log_time.map(|stamp| printer.utc(stamp)) {
            value["log_time"] = json!(format_timestamp(log_time));
            text.push_str(&format!(" of {}", format_timestamp(log_time)));
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let age = now.saturating_sub(Duration::from_millis(log_time.millis()));
            value["age_ms"] = json!(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
            text.push_str(&format!(", {:.1} s ago by this machine's clock", age.as_secs_f64()));
        }
        printer.print_note(&value, &text);
    }
}

#[derive(Args, Debug)]
pub(super) struct BrowseArgs {
    /// Queue to browse
    queue: String,
    /// Maximum number of messages
    #[arg(long, default_value_t = 100)]
    max: usize,
    /// Show only messages with this text in their body, headers, sender or failure, in upper or lower case
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    #[command(flatten)]
    read: ReadArgs,
}

impl BrowseArgs {
    pub(super) fn new(queue: String, max: usize, read: ReadArgs) -> Self {
        Self { queue, max, search: None, read }
    }
}

#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    /// Queue that the messages are in
    queue: String,
    /// Ids of the messages, UUIDs
    #[arg(required = true, value_name = "ID", value_parser = parse_id)]
    ids: Vec<MessageId>,
    /// Select one of several messages with the same id, by its position in `browse --json`
    #[arg(long, value_parser = parse_position)]
    position: Option<client::Position>,
}

#[derive(Args, Debug)]
pub(super) struct NodesArgs {
    /// Keep running and print every change
    #[arg(long)]
    follow: bool,
}

/// A stored message with its times in UTC.
fn with_utc_timestamps(mut stored: Stored, printer: Printer) -> Stored {
    stored.receipt.stamp = printer.utc(stored.receipt.stamp);
    if stored.unavailable_until != Some(UNTIL_EXPIRY_RESUMES) {
        stored.unavailable_until = stored.unavailable_until.map(|until| printer.utc(until));
    }
    stored
}

/// A stored message and its metadata as JSON.
fn stored_message_json(queue: &str, stored: &Stored, metadata: &Metadata) -> (Value, MetadataText) {
    let mut value = message_json(&stored.message, stored.receipt.position, Some(queue));
    value["position"] = json!(stored.receipt.position.to_string());
    value["attempts"] = json!(stored.attempts);
    value["attempt"] = json!(stored.attempts);
    value["unavailable_until"] = json!(stored.unavailable_until.map(format_timestamp));
    value["unavailable_until_millis"] = json!(stored.unavailable_until.map(|until| until.millis()));
    let remarks = metadata.annotate_with_timestamp(
        stored.receipt.position,
        Some(stored.receipt.stamp),
        &mut value,
    );
    (value, remarks)
}

pub(super) async fn get(client: &Client, args: GetArgs, printer: Printer) -> Outcome {
    printer.check_raw(args.raw)?;
    let read = args.read.reader(client).get(&args.queue, args.id).await?;
    args.read.print_read_freshness(&read, printer);
    let Some(stored) = read.value.map(|stored| with_utc_timestamps(stored, printer)) else {
        return Err(Failure::Nothing(explain_absence(client, &args.queue, args.id).await));
    };
    let message = &stored.message;
    if args.raw {
        return Ok(printer.write_raw(&message.body)?);
    }
    let (mut value, MetadataText { within, sender }) =
        stored_message_json(&args.queue, &stored, &Metadata::fetch(client).await);
    let details =
        args.read.details(client, &args.queue, std::slice::from_ref(&stored), printer).await?;
    details.add_to_json(stored.receipt.position, &mut value);
    let mut lines = vec![
        format!("id           {}", message.id),
        format!("from         {}{sender}", escape(message.from.as_bytes())),
        format!("sent at      {}", format_timestamp(message.sent_at)),
        format!("position     {}", stored.receipt.position),
        format!("stored at    {}{within}", format_timestamp(stored.receipt.stamp)),
        format!("attempts     {}", stored.attempts),
        format!(
            "unavailable  {}",
            stored.unavailable_until.map_or("no".into(), |_| format_state(
                &stored,
                &details,
                format_timestamp
            ))
        ),
    ];
    lines.extend(details.describe(&stored).map(|(name, text)| format!("{name:<13}{text}")));
    lines.extend(stored.topic().map(|topic| format!("topic        {}", escape(topic.as_bytes()))));
    for (key, value) in &message.headers {
        lines.push(format!("header       {}={}", escape(key.as_bytes()), escape(value.as_bytes())));
    }
    lines.push(format!("body         {}", escape(&message.body)));
    Ok(printer.print_result(&value, &lines.join("\n"))?)
}

async fn explain_absence(client: &Client, queue: &str, id: MessageId) -> String {
    let (what, mut filter) = (format!("`{queue}` holds no message {id}"), DroppedFilter::default());
    filter.id = Some(id);
    let page = client.queue(queue).dropped(filter, 1).await;
    let Some(dropped) = page.ok().and_then(|mut it| it.messages.pop()) else { return what };
    let (cause, at) = (dropped.info.cause.name(), format_timestamp(dropped.info.dropped_at));
    let restore = format!("posthaste dropped restore {} --id {id}", quoted(queue));
    format!("{what}: it was dropped at {at}, with the cause {cause}; `{restore}` brings it back")
}

fn format_deadline(stamp: Hlc, format: fn(Hlc) -> String) -> String {
    match stamp {
        UNTIL_EXPIRY_RESUMES => "until expiry resumes".to_owned(),
        _ => format!("until {}", format(stamp)),
    }
}

pub(super) async fn browse(client: &Client, args: BrowseArgs, printer: Printer) -> Outcome {
    let reader = args.read.reader(client);
    let mut found: Vec<Stored> = Vec::new();
    let (mut after, text) = (None, args.search.as_ref().map(|it| it.to_lowercase()));
    while found.len() < args.max {
        let wanted = if text.is_some() { BROWSE_PAGE_SIZE } else { args.max - found.len() };
        let mut page = reader.browse(&args.queue, after, BROWSE_PAGE_SIZE.min(wanted)).await?;
        if after.is_none() {
            args.read.print_read_freshness(&page, printer);
        }
        let Some(last) = page.value.last() else { break };
        after = Some(last.place);
        if let Some(text) = &text {
            let details = args.read.details(client, &args.queue, &page.value, printer).await?;
            page.value.retain(|it| is_match(it, details.failure(it), text));
        }
        found.extend(page.value.into_iter().map(|stored| with_utc_timestamps(stored, printer)));
    }
    found.truncate(args.max);
    if found.is_empty() {
        let with = if text.is_some() { " with that text" } else { "" };
        return Err(Failure::Nothing(format!("`{}` holds no messages{with}", args.queue)));
    }
    let details = args.read.details(client, &args.queue, &found, printer).await?;
    match printer.terminal_width() {
        Some(BROWSE_TABLE_WIDTH_MIN..) if details.is_empty() => {
            return print_table_with_senders(&found, &details, printer);
        }
        Some(width) => return print_lines_for_each(&found, &details, width, printer),
        None => {}
    }
    // Only JSON output shows the metadata; the table has no column for it.
    let metadata =
        if printer.is_json() { Metadata::fetch(client).await } else { Metadata::default() };
    let rows = found.iter().map(|stored| {
        let cells = vec![
            stored.message.id.to_string(),
            stored.attempts.to_string(),
            format_state(stored, &details, format_brief_time),
            format_body(&stored.message).chars().take(PREVIEW_CHARS).collect(),
        ];
        let mut value = stored_message_json(&args.queue, stored, &metadata).0;
        details.add_to_json(stored.receipt.position, &mut value);
        (value, cells)
    });
    Ok(printer.table_truncated(&["id", "attempts", "state", "body"], rows)?)
}

fn format_state(stored: &Stored, details: &Details, format: fn(Hlc) -> String) -> String {
    let Some(until) = stored.unavailable_until else { return "available".to_owned() };
    let state = details.state(stored.receipt.position).map(|it| format!("{it} "));
    state.unwrap_or_default() + &format_deadline(until, format)
}

/// The body, after the name of its task if it has one.
fn format_body(message: &Message) -> String {
    let task = message.task().map(|it| format!("{} ", escape(it.as_bytes())));
    task.unwrap_or_default() + &escape(&message.body)
}

/// Prints browsed messages on a wide terminal.
fn print_table_with_senders(found: &[Stored], details: &Details, printer: Printer) -> Outcome {
    let rows = found.iter().map(|stored| {
        let cells = vec![
            stored.message.id.to_string(),
            stored.attempts.to_string(),
            format_state(stored, details, format_brief_time),
            format_brief_time(stored.message.sent_at),
            shortened(&format_sender(&stored.message), SENDER_CHARS),
            shortened(&format_body(&stored.message), PREVIEW_CHARS),
        ];
        (Value::Null, cells)
    });
    Ok(printer.table_truncated(&["id", "attempts", "state", "sent", "from", "body"], rows)?)
}

/// Prints browsed messages on a narrow terminal, and dead letters on any.
fn print_lines_for_each(
    found: &[Stored],
    details: &Details,
    width: u16,
    printer: Printer,
) -> Outcome {
    for stored in found {
        let Stored { message, attempts, .. } = stored;
        let line = shortened(&format!("  {}", format_message(message)), width.into());
        let mut text = format!(
            "{}  {}, attempts: {attempts}\n{line}",
            message.id,
            format_state(stored, details, format_brief_time)
        );
        text.extend(message.task().map(|task| format!("\n  task {}", escape(task.as_bytes()))));
        text.extend(details.describe(stored).map(|(name, text)| format!("\n  {name} {text}")));
        printer.print_result(&Value::Null, &text)?;
    }
    Ok(())
}

/// Cuts a text to at most `chars_max` characters, of which the last then marks the cut.
fn shortened(text: &str, chars_max: usize) -> String {
    if text.chars().nth(chars_max).is_none() {
        return text.to_owned();
    }
    text.chars().take(chars_max.saturating_sub(1)).chain(['…']).collect()
}

pub(super) async fn list(client: &Client, args: ListArgs, printer: Printer) -> Outcome {
    let read = args.read.reader(client).list().await?;
    args.read.print_read_freshness(&read, printer);
    let queues = read.value;
    if queues.is_empty() {
        let what = "there are no queues; a queue is created on the first send";
        return Err(Failure::Nothing(what.to_owned()));
    }
    print_counts(&queues, printer)
}

/// Prints how many messages are in each queue.
pub(super) fn print_counts(queues: &[QueueInfo], printer: Printer) -> Outcome {
    let rows = queues.iter().map(|queue| {
        let counts = [queue.available, queue.leased, queue.delayed, queue.sent_total];
        let mut cells = vec![escape(queue.name.as_bytes())];
        cells.extend(counts.map(|count| count.to_string()));
        (counts_json(queue), cells)
    });
    Ok(printer.table(&["queue", "available", "leased", "delayed", "sent in all"], rows)?)
}

pub(super) fn counts_json(queue: &QueueInfo) -> Value {
    json!({
        "queue": queue.name,
        "available": queue.available,
        "leased": queue.leased,
        "delayed": queue.delayed,
        "sent_total": queue.sent_total,
    })
}

pub(super) async fn delete(client: &Client, args: DeleteArgs, printer: Printer) -> Outcome {
    let deleted = match (args.position, &args.ids[..]) {
        (None, ids) => client.queue(&args.queue).remove(ids).await?,
        (Some(position), [id]) => vec![client.queue(&args.queue).remove_at(*id, position).await?],
        (Some(_), _) => return Err(Failure::Usage("--position takes exactly one id".to_owned())),
    };
    for (id, deleted) in args.ids.iter().zip(&deleted) {
        let value = json!({"id": id.to_string(), "deleted": deleted});
        printer.print_result(
            &value,
            &format!("{id} {}", if *deleted { "deleted" } else { "not found" }),
        )?;
    }
    let missing = deleted.iter().filter(|deleted| !**deleted).count();
    if missing > 0 {
        let what = format!("{missing} of {} ids are not in `{}`", deleted.len(), args.queue);
        return Err(Failure::Nothing(what));
    }
    Ok(())
}

/// How many dropped messages a queue keeps, if the user may know.
pub(super) async fn dropped_count(client: &Client, queue: &str) -> u64 {
    client.queue(queue).dropped(Default::default(), 1).await.map_or(0, |page| page.kept)
}

/// The warnings for what a purge or deletion is about to remove besides messages.
pub(super) async fn removed_too(client: &Client, queue: &str) -> Vec<String> {
    let records = client.queue(queue).completed_jobs().await.map_or(0, |it| it.kept);
    let all =
        [(dropped_count(client, queue).await, "dropped message(s)"), (records, "completed job(s)")];
    let some = all.into_iter().filter(|it| it.0 > 0);
    some.map(|(count, what)| format!("{count} {what} were removed too")).collect()
}

pub(super) async fn purge(client: &Client, args: QueueArg, printer: Printer) -> Outcome {
    let warnings = removed_too(client, &args.queue).await;
    let purged = client.queue(&args.queue).purge().await?;
    printer.print_warnings(warnings);
    if purged == 0
        && let Ok(topic) = client.topic(&args.queue).describe().await
        && topic.info.retained > 0
    {
        printer.print_warnings([format!("`purge` is for queues; the topic of this name still retains {} messages, which `posthaste topic set` limits", topic.info.retained)]);
    }
    let value = json!({"queue": args.queue, "purged": purged});
    Ok(printer.print_result(
        &value,
        &format!("{purged} messages removed from `{}`", escape(args.queue.as_bytes())),
    )?)
}

pub(super) async fn nodes(client: &Client, args: NodesArgs, printer: Printer) -> Outcome {
    // Only the first node has answered so far; the others are being dialled.
    let mut cluster = wait_for_connections(client).await;
    print_nodes(printer, &cluster)?;
    if !args.follow {
        return Ok(());
    }
    loop {
        cluster = client.admin().nodes_changed(&cluster).await?;
        print_nodes(printer, &cluster)?;
    }
}

/// Waits, with a short timeout, until the client is connected to all nodes.
pub(super) async fn wait_for_connections(client: &Client) -> Cluster {
    const CONNECT_ALL_TIMEOUT: Duration = Duration::from_millis(300);
    let mut cluster = client.admin().nodes();
    let all_connected = async {
        while !cluster.nodes.iter().all(|node| node.connected) {
            match client.admin().nodes_changed(&cluster).await {
                Ok(changed) => cluster = changed,
                Err(_) => return,
            }
        }
    };
    // Nodes that miss the timeout are shown as not connected.
    let _settled =
        tokio::time::timeout(client.extend_timeout_for_latency(CONNECT_ALL_TIMEOUT), all_connected)
            .await;
    cluster
}

fn print_nodes(printer: Printer, cluster: &Cluster) -> Outcome {
    let rows = cluster.nodes.iter().map(|node| {
        let Node { node: id, address, leader, connected, .. } = node;
        let role = if *leader { "leader" } else { "follower" };
        let health = health(node);
        let value = json!({
            "node": id.0,
            "address": address,
            "role": role,
            "connected": connected,
            "health": health,
            "term": cluster.term.0,
        });
        let connected = if *connected { "yes" } else { "no" };
        let cells = [id.to_string(), address.clone(), role.into(), connected.into(), health.into()];
        (value, cells.to_vec())
    });
    Ok(printer.table(&["node", "address", "role", "connected", "health"], rows)?)
}

fn health(node: &Node) -> &'static str {
    match node.health {
        Health::Itself | Health::Reachable => "reachable",
        Health::Unreachable if node.connected => "reachable from here only",
        Health::Unreachable => "unreachable",
    }
}
