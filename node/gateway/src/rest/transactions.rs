//! The route that settles deliveries and sends or publishes messages as one.

use super::answer::{Answer, bad_request, ok};
use super::call::Call;
use super::deliveries::nack_of;
use super::json::{self, BoundedList};
use super::parameters::{DurationText, parse_duration_millis};
use super::send::{MessageInput, Messages, idempotency_hash, published, read_messages};
use crate::exchange::Rejection;
use client::{Handle, QueueError, Refusal, Settlement, Target};
use engine::limits::{LEASE_MILLIS_DEFAULT, MESSAGES_PER_SEND_MAX};
use serde::Deserialize;
use serde_json::{Value, json};

type List<T> = Option<BoundedList<T, MESSAGES_PER_SEND_MAX>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionInput {
    settle: List<SettlementInput>,
    messages: List<MessageInput>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettlementInput {
    queue: String,
    handle: String,
    action: Option<String>,
    delay: Option<DurationText>,
    snooze: Option<DurationText>,
    hold_tenant: Option<bool>,
    lease: Option<DurationText>,
    result: Option<String>,
}

/// A settlement, with the result of its job.
type Step = (String, Handle, Settlement, Option<String>);

/// A transaction without its messages.
struct Steps {
    settle: Vec<Step>,
    /// Where each message goes.
    targets: Vec<Target>,
}

impl SettlementInput {
    fn parse(self) -> Result<Step, Rejection> {
        let delay = parse_duration_millis("delay", self.delay.as_deref())?;
        let lease = parse_duration_millis("lease", self.lease.as_deref())?;
        let snooze = parse_duration_millis("snooze", self.snooze.as_deref())?;
        let nack = nack_of(delay, snooze, self.hold_tenant.unwrap_or_default())?;
        let settlement = match (self.action.as_deref().unwrap_or("ack"), delay.or(snooze), lease) {
            ("ack", None, None) => Settlement::Acknowledge,
            ("reject", None, None) => Settlement::Reject,
            ("nack", _, None) => nack,
            ("extend", None, lease) => {
                Settlement::Extend { lease_millis: lease.unwrap_or(LEASE_MILLIS_DEFAULT) }
            }
            _ => {
                return Err(bad_request(
                    "`action` must be ack, reject, nack with a `delay` or `snooze`, or extend with a `lease`",
                ));
            }
        };
        let handle =
            self.handle.parse::<Handle>().map_err(|error| bad_request(error.to_string()))?;
        if self.result.is_some() && settlement != Settlement::Acknowledge {
            return Err(bad_request("only the action `ack` takes a `result`"));
        }
        Ok((self.queue, handle, settlement, self.result))
    }
}

/// Parses each item of a list, and names the one that is wrong.
fn parse_each<T, U>(
    list: List<T>,
    what: &str,
    mut parse: impl FnMut(T) -> Result<U, Rejection>,
) -> Result<Vec<U>, Rejection> {
    let items = list.map_or(Ok(Vec::new()), BoundedList::into_items);
    let items = items.map_err(|count| {
        bad_request(format!("{count} {what}s; give at most {MESSAGES_PER_SEND_MAX}"))
    })?;
    let numbered = |(number, item)| {
        parse(item).map_err(|it| bad_request(format!("{what} {number}: {}", it.reason)))
    };
    (1..).zip(items).map(numbered).collect()
}

fn parse(body: &[u8]) -> Result<(Steps, Messages), Rejection> {
    let TransactionInput { settle, messages } = json::read(body)?;
    let mut steps = Steps {
        settle: parse_each(settle, "settlement", SettlementInput::parse)?,
        targets: Vec::new(),
    };
    let messages = parse_each(messages, "message", |mut input| {
        steps.targets.push(match (input.queue.take(), input.topic.take()) {
            (Some(queue), None) => Target::Queue(queue),
            (None, Some(topic)) => Target::Topic(topic),
            _ => return Err(bad_request("give either `queue` or `topic`")),
        });
        input.parse()
    })?;
    Ok((steps, messages))
}

pub(super) async fn commit(call: Call<'_>) -> Answer {
    let (Steps { settle, targets }, messages, _room) = read_messages(&call, parse).await?;
    let mut transaction = call.caller.client.transaction();
    for (queue, handle, settlement, result) in settle {
        transaction = match result {
            Some(result) => transaction.complete(&queue, handle, result),
            None => transaction.settle(&queue, handle, settlement),
        };
    }
    for (target, (message, options)) in targets.iter().zip(messages) {
        transaction = match target {
            Target::Topic(topic) => transaction.publish_with(topic, message, options),
            queue => transaction.send_with(queue.name(), message, options),
        };
    }
    if let Some(hash) = idempotency_hash(&call) {
        transaction = transaction.with_idempotency_key(hash.call_id());
    }
    let (all, repeated) = match transaction.commit().await {
        Err(QueueError::Aborted(Refusal::Repeated { .. })) => (Vec::new(), true),
        other => (other?, false),
    };
    ok(
        &json!({"repeated": repeated, "receipts": Value::from_iter(all.iter().map(|it| published(&call, it)))}),
    )
}
