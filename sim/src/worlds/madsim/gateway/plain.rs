//! Encodes actions as requests of the gateway's plain (non-SQS) HTTP API, and parses the responses.

use super::history::{
    Action, Content, Delivery, Invocation, Limits, QueueDescription, Reply, SendEntry, Settlement,
    TestQueue,
};
use super::http::{Request, Response};
use client::GROUP_HEADER;
use serde_json::{Value, json};

/// The HTTP request for an action. A send derives its message ids from `invocation`; other actions ignore it.
pub(super) fn request(
    queue: TestQueue,
    action: &Action,
    invocation: Option<Invocation>,
    limits: Limits,
) -> Request {
    let (method, path, body) = match action {
        Action::Send(entries) => {
            let id = |at: u64| invocation.map(|it| format!("{:016x}{at:016x}", it.id));
            let messages = entries.iter().zip(0..).map(|(entry, at)| message(entry, id(at)));
            ("POST", "/batch".to_owned(), json!({"messages": Value::from_iter(messages)}))
        }
        Action::Receive { max, visibility_s, wait_s } => {
            let lease_ms = (visibility_s * 1_000).max(1);
            ("POST", format!("/receive?max={max}&lease={lease_ms}ms&wait={wait_s}s"), json!({}))
        }
        Action::Settle(settlement, deliveries) => {
            let path = match settlement {
                Settlement::Delete => "/ack".to_owned(),
                Settlement::ChangeVisibility { timeout_s: 0 } => "/nack".to_owned(),
                Settlement::ChangeVisibility { timeout_s } => format!("/extend?lease={timeout_s}s"),
                Settlement::Nack { delay_s } => format!("/nack?delay={delay_s}s"),
            };
            let handles = Value::from_iter(deliveries.iter().map(|it| it.handle.as_str()));
            ("POST", path, json!({"handles": handles}))
        }
        Action::Purge => ("POST", "/purge".to_owned(), json!({})),
        Action::CreateQueue if queue == TestQueue::Aging => {
            ("PUT", String::new(), json!({"max_age_ms": limits.age_us / 1_000}))
        }
        Action::Describe => return Request::new("GET", path_of(queue), String::new()),
        Action::CreateQueue | Action::DeleteQueue | Action::SetAttribute(_) | Action::Topic(_) => {
            unreachable!("{action} is for SQS or SNS")
        }
    };
    Request::new(method, path_of(queue) + &path, body.to_string())
}

fn path_of(queue: TestQueue) -> String {
    format!("/queues/{}", queue.name())
}

fn message(SendEntry { content, delay_s }: &SendEntry, id: Option<String>) -> Value {
    json!({
        "id": id,
        "body": content.text(),
        "headers": [["customer", content.customer.to_string()]],
        "delay": (*delay_s > 0).then(|| format!("{delay_s}s")),
        "group": content.group.map(|group| group.to_string()),
        "key": content.group.map(|_| content.deduplication_id()),
    })
}

/// Parses the reply to an action; `None` if the response is not a valid answer to it.
pub(super) fn parse_reply(action: &Action, response: &Response) -> Option<Reply> {
    let output: Value = serde_json::from_str(&response.body).ok()?;
    let items = |name: &str| output[name].as_array().map(|items| items.iter());
    Some(match (action, response.status) {
        (Action::Send(entries), 200) => {
            let ids = items("receipts")?.map(|receipt| Some(receipt["id"].as_str()?.to_owned()));
            Reply::Sent(ids.collect::<Option<Vec<_>>>().filter(|ids| ids.len() == entries.len())?)
        }
        (Action::Receive { .. }, 200) => {
            Reply::Received(items("messages")?.map(delivery).collect::<Option<_>>()?)
        }
        (Action::Settle(_, deliveries), 200 | 409) => {
            let results = Vec::from_iter(items("results")?.map(|result| result == "done"));
            (results.len() == deliveries.len()).then_some(Reply::Settled(results))?
        }
        (Action::Describe, 200) => Reply::Described(QueueDescription {
            available: output["available"].as_u64()?,
            in_flight: output["leased"].as_u64()?,
            delayed: output["delayed"].as_u64()?,
            attribute: None,
        }),
        (Action::Purge, 200) | (Action::CreateQueue, 200 | 201 | 409) => Reply::Done,
        (_, 404) => Reply::NoQueue,
        _ => return None,
    })
}

fn delivery(message: &Value) -> Option<Delivery> {
    let headers = message["headers"].as_array()?;
    let header = |name: &str| headers.iter().find(|pair| pair[0] == name)?[1].as_str();
    Some(Delivery {
        id: message["id"].as_str()?.to_owned(),
        content: Content::parse(
            message["body"].as_str()?,
            header("customer")?,
            header(GROUP_HEADER),
        )?,
        handle: message["handle"].as_str()?.to_owned(),
        receive_count: message["attempts"].as_u64()?,
    })
}
