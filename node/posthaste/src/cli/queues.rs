//! Queue limits and delivery order: `queues`, `queue set`.

use super::inspect::counts_json;
use super::output::Printer;
use super::setting_flags::{SET, SettingFlags};
use super::values::{escape, parse_duration};
use super::{Failure, Outcome};
use clap::Args;
use client::{Client, ErrorKind, Order, Refusal};
use engine::time::Micros;
use node::cli::quoted;
use node::settings::{Size, Span};
use queues::{QueueInfo, QueueSettings, Retention};
use serde_json::{Value, json};
use std::time::Duration;

const WINDOW_DEFAULT: Duration = Duration::from_millis(200);

#[derive(Args, Debug)]
pub(super) struct SetArgs {
    /// Queue to configure; created if it does not exist
    queue: String,
    #[command(flatten)]
    limits: SettingFlags<QueueSettings, SET>,
    /// Deliver messages in log order, or in the order of sending
    #[arg(long, value_enum, default_value = "log", value_name = "ORDER")]
    order: OrderName,
    /// With --order sent-at: wait this long for messages that were sent earlier, 1ms to 1m [default: 200ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    window: Option<Duration>,
}

/// The values of `--order`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum OrderName {
    Log,
    SentAt,
}

impl OrderName {
    pub(super) fn with_window(self, window: Option<Duration>) -> Result<Order, Failure> {
        match (self, window) {
            (Self::Log, None) => Ok(Order::Log),
            (Self::Log, Some(_)) => {
                Err(Failure::Usage("--window needs --order sent-at".to_owned()))
            }
            (Self::SentAt, window) => {
                Ok(Order::SentAt { window: window.unwrap_or(WINDOW_DEFAULT) })
            }
        }
    }
}

pub(super) async fn set(client: &Client, args: SetArgs, printer: Printer) -> Outcome {
    let SetArgs { queue, limits, order, window } = args;
    let mut settings = QueueSettings::default();
    limits.apply(&mut settings);
    let (order, retention) = (order.with_window(window)?, settings.retention);
    let window = if let Order::SentAt { window } = order { Some(window) } else { None };
    match client.queue(&queue).set_retention(retention.clone()).await {
        Err(error) if error.refusal() == Some(Refusal::OmitsDeadLetterQueue) => {
            let name = quoted(&queue);
            let what = format!(
                "queue `{queue}` has a dead-letter queue, which these limits omit; name it again, change only some \
                 limits with `posthaste queue change`, or remove it with `posthaste queue change {name} --unset dead-letter`"
            );
            return Err(Failure::Refused(ErrorKind::FailedPrecondition, what));
        }
        done => done?,
    }
    // Set the order only if needed: older clusters refuse `set_order`.
    if window.is_some()
        || client.ordered_queues().await.map_err(Failure::of_later_step)?.contains_key(&queue)
    {
        client.queue(&queue).set_order(order).await.map_err(Failure::of_later_step)?;
    }
    let mut value = json!({"queue": queue});
    add_limits(&retention, &mut value);
    add_order(window, &mut value);
    let limits = describe_retention(&retention) + &describe_order(window);
    Ok(printer.print_result(&value, &format!("{} keeps: {limits}", escape(queue.as_bytes())))?)
}

pub(super) async fn queues(client: &Client, printer: Printer) -> Outcome {
    let queues = client.list().await?;
    if queues.is_empty() {
        let what = "there are no queues; a queue is created on the first send, or by `posthaste queue create`";
        return Err(Failure::Nothing(what.to_owned()));
    }
    let ordered = client.ordered_queues().await?;
    let row = |queue: &QueueInfo| row(queue, ordered.get(&queue.name).copied());
    Ok(printer.table(&TITLES, queues.iter().map(row))?)
}

pub(super) const TITLES: [&str; 8] =
    ["queue", "available", "leased", "delayed", "bytes", "dropped", "dead", "keeps"];

/// A queue as JSON, and as table cells for the columns [`TITLES`].
pub(super) fn row(queue: &QueueInfo, window: Option<Duration>) -> (Value, Vec<String>) {
    let mut value = counts_json(queue);
    value["bytes"] = json!(queue.bytes);
    value["dropped_total"] = json!(queue.dropped_total);
    value["dead_lettered_total"] = json!(queue.dead_lettered_total);
    add_limits(&queue.retention, &mut value);
    add_order(window, &mut value);
    let QueueInfo { available, leased, delayed, bytes, .. } = *queue;
    let QueueInfo { dropped_total, dead_lettered_total, .. } = *queue;
    let counts = [available, leased, delayed, bytes, dropped_total, dead_lettered_total];
    let mut cells = vec![escape(queue.name.as_bytes())];
    cells.extend(counts.map(|count| count.to_string()));
    cells.push(describe_retention(&queue.retention) + &describe_order(window));
    (value, cells)
}

fn add_limits(retention: &Retention, value: &mut Value) {
    value["max_age_ms"] = json!(retention.max_age_millis);
    value["max_bytes"] = json!(retention.max_bytes);
    value["max_messages"] = json!(retention.max_messages);
    value["max_deliveries"] = json!(retention.max_deliveries);
    value["dead_letter"] = json!(retention.dead_letter);
}

fn add_order(window: Option<Duration>, value: &mut Value) {
    value["order"] = json!(if window.is_some() { "sent_at" } else { "log" });
    value["order_window_ms"] = json!(window.map(|window| window.as_millis() as u64));
}

fn describe_order(window: Option<Duration>) -> String {
    let window = window.map(|window| format!("; ordered by sent_at within {}", Span::from(window)));
    window.unwrap_or_default()
}

fn describe_retention(retention: &Retention) -> String {
    let Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter } =
        retention;
    let then = dead_letter.as_ref().map(|queue| format!(", then to {}", escape(queue.as_bytes())));
    let limits = [
        max_age_millis.map(|millis| Span(Micros::from_millis(millis)).to_string()),
        max_bytes.map(|bytes| Size(bytes).to_string()),
        max_messages.map(|count| format!("{count} messages")),
        max_deliveries.map(|count| format!("{count} deliveries{}", then.unwrap_or_default())),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() { "everything".to_owned() } else { limits.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_told_in_words_and_numbers() {
        let none = Retention::default();
        assert_eq!(describe_retention(&none), "everything");
        let some = Retention {
            max_age_millis: Some(90_000),
            max_bytes: Some(2048),
            max_messages: Some(5),
            max_deliveries: Some(3),
            dead_letter: Some("dead".to_owned()),
        };
        assert_eq!(describe_retention(&some), "90s, 2KiB, 5 messages, 3 deliveries, then to dead");
        let mut value = json!({});
        add_limits(&some, &mut value);
        let expected = json!({
            "max_age_ms": 90_000,
            "max_bytes": 2048,
            "max_messages": 5,
            "max_deliveries": 3,
            "dead_letter": "dead",
        });
        assert_eq!(value, expected);
    }
}
