//! The JSON in which a queue delivers a copy, unless its subscription has `RawMessageDelivery`.
//!
//! A message is stored once for all its queues, so the envelope is made at each receive, from headers of the publish.

use crate::aws::call::Call;
use crate::aws::content::{DEDUPLICATION_HEADER, body_and_attributes};
use crate::aws::names::sequence_number;
use crate::aws::names::subscription_uuid;
use crate::proxy;
use client::filter::TOPIC_ARN_HEADER;
use client::{Message, NewMessage, Origin, Received};
use engine::hlc::Hlc;
use engine::limits::SUBJECT_BYTES_MAX;
use serde::Serialize;
use std::collections::BTreeMap;

/// A `Subject` whose 100 characters take more bytes than the engine's subjects have.
const LONG_SUBJECT_HEADER: &str = "sns:long-subject";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Envelope<'a> {
    r#type: &'a str,
    message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
    topic_arn: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    message: &'a str,
    timestamp: String,
    #[serde(flatten)]
    signature: Option<EmptySignature>,
    #[serde(rename = "UnsubscribeURL")]
    unsubscribe_url: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<&'a str, TypedValue<'a>>,
}

/// Nothing is signed, but parsers want these fields, and that of .NET wants a URL of Amazon's form.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EmptySignature {
    signature_version: &'static str,
    signature: &'static str,
    #[serde(rename = "SigningCertURL")]
    signing_cert_url: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TypedValue<'a> {
    r#type: &'a str,
    value: &'a str,
}

/// Adds the headers that the envelope needs.
pub(crate) fn with_headers(
    message: NewMessage,
    topic_arn: &str,
    subject: Option<&str>,
) -> NewMessage {
    let message = message.header(TOPIC_ARN_HEADER, topic_arn);
    match subject {
        None => message,
        Some(subject) if subject.len() <= SUBJECT_BYTES_MAX => message.subject(subject),
        Some(subject) => message.header(LONG_SUBJECT_HEADER, subject),
    }
}

/// The body of a wrapped copy. It has only characters that SQS allows.
pub(crate) fn wrap(call: &Call<'_>, received: &Received, origin: Origin) -> String {
    let message = &received.delivery.message;
    let topic_arn = header(message, TOPIC_ARN_HEADER)
        .map_or_else(|| call.topic_arn(&message.to), str::to_owned);
    let (body, attributes) =
        body_and_attributes(message, str::from_utf8(&message.body).ok(), |_| true);
    let is_fifo = header(message, DEDUPLICATION_HEADER).is_some();
    let region = topic_arn.split(':').nth(3).unwrap_or_default();
    let envelope = Envelope {
        r#type: "Notification",
        message_id: uuid::Uuid::from_bytes(message.id.0).to_string(),
        sequence_number: is_fifo.then(|| sequence_number(origin.position)),
        topic_arn: &topic_arn,
        subject: message.subject().or(header(message, LONG_SUBJECT_HEADER)),
        message: &body,
        timestamp: Hlc::from_millis(call.caller.utc_millis(received.stamp)).to_rfc3339(),
        signature: (!is_fifo).then(|| EmptySignature {
            signature_version: "1",
            signature: "",
            signing_cert_url: format!("https://sns.{region}.amazonaws.com/unsigned.pem"),
        }),
        unsubscribe_url: format!(
            "{}/?Action=Unsubscribe&SubscriptionArn={topic_arn}:{}",
            proxy::base_url(call.request),
            subscription_uuid(&message.to, origin.subscription)
        ),
        message_attributes: BTreeMap::from_iter(
            attributes.iter().map(|it| (it.name, TypedValue { r#type: it.kind, value: it.text })),
        ),
    };
    let json = serde_json::to_string(&envelope).expect("all keys are strings");
    // JSON escapes the other characters that XML forbids.
    json.replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff")
}

fn header<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    message.headers.iter().find(|(key, _)| key == name).map(|(_, value)| &**value)
}
