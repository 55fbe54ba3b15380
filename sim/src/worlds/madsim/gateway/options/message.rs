//! A stored message, and what a receiver must get for it through SQS or the plain API.

use super::super::sqs::ACCOUNT;
use super::call::{Api, Call, items, members, text};
use super::setup::{Queue, Setup};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::GROUP_HEADER;
use serde_json::{Value, json};

/// In an expected answer, stands for any value but null.
const ANY: &str = "(any)";

#[derive(Clone, Default, Debug)]
pub(super) struct Message {
    pub(super) body: Vec<u8>,
    /// The attributes, or the headers of the plain API.
    pub(super) attributes: Vec<Attribute>,
    pub(super) group: Option<String>,
    pub(super) deduplication_id: Option<String>,
    /// What the message is deduplicated by, beside its id.
    pub(super) key: Option<String>,
    pub(super) trace: Option<String>,
    pub(super) subject: Option<String>,
    pub(super) sender: Option<String>,
    pub(super) priority: u64,
    pub(super) has_ttl: bool,
    /// Whether its delay outlasts the run.
    pub(super) is_deferred: bool,
    /// The sender's choice, and once the message is stored, the id in the answer.
    pub(super) id: Option<String>,
    pub(super) sequence_number: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Attribute {
    pub(super) name: String,
    pub(super) kind: String,
    /// In base64 if it is binary.
    pub(super) text: String,
}

impl Attribute {
    pub(super) fn string(name: &str, text: &str) -> Self {
        Self { name: name.to_owned(), kind: "String".to_owned(), text: text.to_owned() }
    }

    /// The attributes of a request, sorted by name.
    pub(super) fn all_of(list: &Value) -> Vec<Self> {
        let read = |it: &Value| {
            let field = |name| it["Value"][name].as_str().unwrap_or_default().to_owned();
            let kind = field("DataType");
            Self { name: text(&it["Name"]), text: field(value_field(&kind)), kind }
        };
        let mut all = Vec::from_iter(items(list).iter().map(read));
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    fn value(&self) -> Vec<u8> {
        match self.kind.starts_with("Binary") {
            true => BASE64_STANDARD.decode(&self.text).unwrap_or_default(),
            false => self.text.clone().into_bytes(),
        }
    }

    /// What it adds to the size of a message.
    pub(super) fn bytes(&self) -> usize {
        self.name.len() + self.kind.len() + self.value().len()
    }

    pub(super) fn is_valid(&self) -> bool {
        let (name, lower) = (&self.name, self.name.to_lowercase());
        let has_valid_name = (1..=256).contains(&name.chars().count())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "_-.é".contains(it))
            && !["aws.", "amazon.", "."].iter().any(|it| lower.starts_with(it))
            && !name.ends_with('.');
        let (base, label) = self.kind.split_once('.').unwrap_or((&self.kind, "none"));
        let has_valid_value = match base {
            "String" => is_xml(&self.text),
            "Number" => is_number(&self.text),
            "Binary" => BASE64_STANDARD.decode(&self.text).is_ok(),
            _ => false,
        };
        has_valid_name
            && has_valid_value
            && !self.text.is_empty()
            && !label.is_empty()
            && self.kind.chars().count() <= 256
    }
}

pub(super) fn value_field(kind: &str) -> &'static str {
    if kind.starts_with("Binary") { "BinaryValue" } else { "StringValue" }
}

/// Whether SQS allows all characters of a text.
pub(super) fn is_xml(text: &str) -> bool {
    !text.chars().any(|it| it < ' ' && !"\t\n\r".contains(it) || "\u{fffe}\u{ffff}".contains(it))
}

fn is_number(text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let digits = String::from_iter(mantissa.chars().filter(char::is_ascii_digit));
    text.parse::<f64>().is_ok_and(|it| it == 0.0 || (1e-128..=1e126).contains(&it.abs()))
        && digits.trim_matches('0').len() <= 38
}

pub(super) fn md5_of(bytes: &[u8]) -> String {
    hex::encode(md5::compute(bytes).0)
}

/// The digest that SDKs compute of sorted attributes; `None` if there are none.
pub(super) fn md5_of_attributes(attributes: &[Attribute]) -> Option<String> {
    let with_length = |it: &[u8]| [&(it.len() as u32).to_be_bytes(), it].concat();
    let encode = |it: &Attribute| {
        let transport = if it.kind.starts_with("Binary") { 2 } else { 1 };
        let [name, kind] = [&it.name, &it.kind].map(|it| with_length(it.as_bytes()));
        [name, kind, vec![transport], with_length(&it.value())].concat()
    };
    (!attributes.is_empty()).then(|| md5_of(&Vec::from_iter(attributes.iter().flat_map(encode))))
}

impl Message {
    /// What `receive` must return for this message, in the form of [`comparable`].
    pub(super) fn as_received(&self, setup: &Setup, queue: Queue, receive: &Call) -> Value {
        if receive.api == Api::Plain {
            return self.in_plain_api(setup, queue, &receive.input);
        }
        let patterns = items(&receive.input["MessageAttributeNames"]);
        let is_wanted = |name: &str| {
            let selects = |it: String| match it.strip_suffix(".*") {
                Some(prefix) => name.starts_with(prefix),
                None => it == "All" || it == name,
            };
            patterns.iter().map(text).any(selects)
        };
        let (body, attributes) = if queue == Queue::Wrapped {
            (self.envelope(setup), Vec::new())
        } else {
            let (body, attributes) = self.as_text(is_xml, is_wanted);
            (body.into(), attributes)
        };
        let named = attributes
            .iter()
            .map(|it| (&it.name, json!({"DataType": it.kind, value_field(&it.kind): it.text})));
        json!({
            "MessageId": if queue == Queue::Direct { self.id.as_deref() } else { Some(ANY) },
            "ReceiptHandle": ANY,
            "Body": body,
            "MD5OfBody": "that of the body",
            "Attributes": self.system_attributes(setup, queue, &receive.input),
            "MessageAttributes": object_or_null(named),
            "MD5OfMessageAttributes": md5_of_attributes(&attributes),
        })
    }

    /// The body, in base64 unless it is a text that `fits`, and the wanted attributes that SQS can express.
    fn as_text(
        &self,
        fits: fn(&str) -> bool,
        is_wanted: impl Fn(&str) -> bool,
    ) -> (String, Vec<Attribute>) {
        let text = str::from_utf8(&self.body).ok().filter(|it| fits(it));
        let marker = text.is_none().then(|| Attribute::string("posthaste.encoding", "base64"));
        let wanted = self.attributes.iter().filter(|it| it.is_valid() && is_wanted(&it.name));
        let mut all = Vec::from_iter(marker.into_iter().chain(wanted.cloned()));
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all.dedup_by(|later, first| later.name == first.name);
        (text.map_or_else(|| BASE64_STANDARD.encode(&self.body), str::to_owned), all)
    }

    fn envelope(&self, setup: &Setup) -> Value {
        let (body, attributes) = self.as_text(|_| true, |_| true);
        let named =
            attributes.iter().map(|it| (&it.name, json!({"Type": it.kind, "Value": it.text})));
        let signature = self.sequence_number.is_none().then_some(ANY);
        json!({
            "Type": "Notification",
            "MessageId": self.id,
            "SequenceNumber": self.sequence_number,
            "TopicArn": setup.topic_arn(),
            "Subject": self.subject,
            "Message": body,
            "Timestamp": ANY,
            "SignatureVersion": signature,
            "Signature": signature,
            "SigningCertURL": signature,
            "UnsubscribeURL": ANY,
            "MessageAttributes": object_or_null(named),
        })
    }

    fn system_attributes(&self, setup: &Setup, queue: Queue, input: &Value) -> Value {
        let is_fifo = setup.is_grouped(queue);
        let all = [
            ("SenderId", Some(self.sender.as_deref().unwrap_or(ACCOUNT))),
            ("SentTimestamp", Some(ANY)),
            ("ApproximateFirstReceiveTimestamp", Some(ANY)),
            ("ApproximateReceiveCount", Some(ANY)),
            ("AWSTraceHeader", self.trace.as_deref()),
            ("MessageGroupId", self.group.as_deref()),
            ("MessageDeduplicationId", self.deduplication_id.as_deref().filter(|_| is_fifo)),
            ("SequenceNumber", is_fifo.then(|| self.sequence_number.as_deref().unwrap_or(ANY))),
        ];
        let names = ["AttributeNames", "MessageSystemAttributeNames"].map(|it| items(&input[it]));
        let names = names.concat();
        let is_wanted = |name: &str| names.iter().any(|it| it == "All" || it == name);
        let wanted = all.into_iter().filter(|it| is_wanted(it.0));
        object_or_null(wanted.filter_map(|(name, value)| Some((name, value?.into()))))
    }

    fn in_plain_api(&self, setup: &Setup, queue: Queue, input: &Value) -> Value {
        let (is_copy, is_leased) = (queue != Queue::Direct, input["take"] != true);
        let has_details = input["details"] == true;
        let text = str::from_utf8(&self.body).ok();
        let headers = self.attributes.iter().map(|it| json!([it.name, it.text]));
        let group = self.group.iter().map(|it| json!([GROUP_HEADER, it]));
        let has_priority = has_details && self.priority > 0;
        json!({
            "id": self.id,
            "queue": setup.name(queue),
            "topic": is_copy.then(|| setup.topic()),
            "subscription": is_copy.then_some(ANY),
            "from": self.sender.as_deref().unwrap_or_default(),
            "subject": self.subject.as_ref().filter(|it| it.len() <= 255),
            "headers": Value::from_iter(headers.chain(group)),
            "body": text,
            "body_base64": text.is_none().then(|| BASE64_STANDARD.encode(&self.body)),
            "body_bytes": self.body.len(),
            "position": ANY,
            "stored_at_millis": ANY,
            "attempts": ANY,
            "handle": ANY,
            "leased_until_millis": is_leased.then_some(ANY),
            "priority": has_priority.then_some(self.priority),
            "expires_at_millis": (has_details && self.has_ttl).then_some(ANY),
        })
    }
}

fn object_or_null(members: impl Iterator<Item = (impl Into<String>, Value)>) -> Value {
    let mut members = members.peekable();
    if members.peek().is_some() { members.collect() } else { Value::Null }
}

/// A received message with its envelope parsed and its body's digest checked, and without the gateway's own headers.
pub(super) fn comparable(mut received: Value, queue: Queue) -> Value {
    if let Some(headers) = received.get_mut("headers").and_then(Value::as_array_mut) {
        headers.retain(|it| it[0] == GROUP_HEADER || !text(&it[0]).contains(':'));
        (received["key"], received["key_expires_at_millis"], received["tenant"]) =
            Default::default();
        return received;
    }
    let body = text(&received["Body"]);
    if received["MD5OfBody"] == md5_of(body.as_bytes()) && is_xml(&body) {
        received["MD5OfBody"] = "that of the body".into();
    }
    if queue == Queue::Wrapped {
        received["Body"] = serde_json::from_str(&body).unwrap_or(body.into());
    }
    received
}

/// The path and both values of each place where `actual` is not as `expected`. An absent member counts as null.
pub(super) fn differences(path: &str, expected: &Value, actual: &Value) -> Vec<String> {
    if expected.is_object() && actual.is_object() {
        let unexpected = members(actual).filter(|it| expected[it.0].is_null());
        let below = |(name, _): (&str, &Value)| {
            differences(&format!("{path}/{name}"), &expected[name], &actual[name])
        };
        return members(expected).chain(unexpected).flat_map(below).collect();
    }
    let is_right = expected == actual || expected == ANY && !actual.is_null();
    Vec::from_iter((!is_right).then(|| format!("{path} is {actual} instead of {expected}")))
}
