//! Sends: one message as the request's body, or a batch as JSON.

use super::answer::{Answer, bad_request, ok};
use super::call::{Call, message_id};
use super::parameters::millis;
use crate::exchange::Rejection;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Accepted, NewMessage, SendOptions};
use engine::limits::MESSAGES_PER_SEND_MAX;
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

/// As in SQS.
const KEY_WINDOW_MILLIS_DEFAULT: u64 = 5 * 60 * 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch<T> {
    messages: Vec<T>,
}

/// A message as its sender wrote it.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Draft {
    body: Option<String>,
    body_base64: Option<String>,
    id: Option<String>,
    from: Option<String>,
    headers: Vec<(String, String)>,
    delay: Option<String>,
    group: Option<String>,
    key: Option<String>,
    key_window: Option<String>,
}

impl Draft {
    fn parse(self) -> Result<(NewMessage, SendOptions), Rejection> {
        let body = match (self.body, self.body_base64) {
            (text, None) => text.unwrap_or_default().into_bytes(),
            (None, Some(encoded)) => STANDARD
                .decode(encoded)
                .map_err(|why| bad_request(format!("body_base64: {why}")))?,
            (Some(_), Some(_)) => {
                return Err(bad_request("give `body` or `body_base64`, not both"));
            }
        };
        let window = millis("key_window", self.key_window.as_deref())?;
        if window.is_some() && self.key.is_none() {
            return Err(bad_request("`key_window` needs a `key`"));
        }
        let mut options = SendOptions::default();
        options.delay_millis = millis("delay", self.delay.as_deref())?.unwrap_or_default();
        options.group = self.group;
        options.key = self.key.map(|key| (key, window.unwrap_or(KEY_WINDOW_MILLIS_DEFAULT)));
        let id = self.id.as_deref().map(message_id).transpose()?;
        let (from, headers) = (self.from.unwrap_or_default(), self.headers);
        Ok((NewMessage { id, from, to: String::new(), headers, body }, options))
    }
}

pub(super) async fn one(call: Call<'_>) -> Answer {
    let text = |name| call.parameters.text(name).map(str::to_owned);
    let header = |text: &str| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(bad_request(format!("`{text}` is not a header; write header=NAME=VALUE"))),
    };
    let draft = Draft {
        id: text("id"),
        from: text("from"),
        headers: call.parameters.all("header").map(header).collect::<Result<_, _>>()?,
        delay: text("delay"),
        group: text("group"),
        key: text("key"),
        key_window: text("key_window"),
        ..Draft::default()
    };
    let (message, options) = draft.parse()?;
    let id = message.id.unwrap_or_else(|| call.caller.client.mint_id());
    match call.queue.send(message.id(id).body(call.body), options).await.map_err(Rejection::from) {
        Ok(accepted) => ok(&receipt(&accepted)),
        Err(Rejection { status: status @ StatusCode::GATEWAY_TIMEOUT, reason }) => {
            Err(Rejection::new(status, format!("{reason}; the id is {id}")))
        }
        Err(rejection) => Err(rejection),
    }
}

pub(super) async fn batch(call: Call<'_>) -> Answer {
    // Count first: 8 MiB of `{}` would be half a gigabyte of drafts.
    let (count, max) = (call.json::<Batch<IgnoredAny>>()?.messages.len(), MESSAGES_PER_SEND_MAX);
    if count > max {
        return Err(bad_request(format!("{count} messages; split them into batches of {max}")));
    }
    let messages = call.json::<Batch<Draft>>()?.messages.into_iter().map(Draft::parse);
    let accepted = call.queue.send_many(messages.collect::<Result<_, _>>()?).await?;
    ok(&json!({"receipts": Value::from_iter(accepted.iter().map(receipt))}))
}

fn receipt(Accepted { id, sent }: &Accepted) -> Value {
    json!({
        "id": id.to_string(),
        "position": sent.receipt.position.to_string(),
        "stored_at_millis": sent.receipt.stamp.millis(),
        "duplicate": sent.duplicate,
    })
}
