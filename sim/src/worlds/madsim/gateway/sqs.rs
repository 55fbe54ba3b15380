//! Encodes actions as requests of the SQS JSON and Query protocols, and parses the responses.
//!
//! Both protocols are handled as JSON internally: Query forms are generated from JSON, and XML is parsed into JSON.

use super::history::{
    Action, Content, Delivery, Limits, QueueDescription, Reply, SendEntry, Settlement, TestQueue,
};
use super::http::{Request, Response};
use serde_json::{Map, Value, json};

pub(super) const ACCOUNT: &str = "000000000000";
const TESTED_QUEUE_ATTRIBUTE: &str = "MaximumMessageSize";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Json,
    Query,
}

pub(super) fn request(
    protocol: Protocol,
    queue: TestQueue,
    action: &Action,
    limits: Limits,
) -> Request {
    let (name, mut input) = action_and_parameters(queue, action, limits);
    if *action != Action::CreateQueue {
        input["QueueUrl"] = format!("http://sqs.test/{ACCOUNT}/{}", queue.name()).into();
    }
    if protocol == Protocol::Json {
        return Request::new("POST", "/", input.to_string())
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("AmazonSQS.{name}"));
    }
    let mut pairs = vec![("Action".to_owned(), name.clone())];
    flatten(&name, "", &input, &mut pairs);
    form_request(pairs)
}

pub(super) fn form_request(pairs: Vec<(String, String)>) -> Request {
    let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    Request::new("POST", "/", form).header("content-type", "application/x-www-form-urlencoded")
}

/// The SQS action name and the request parameters for `action`.
fn action_and_parameters(queue: TestQueue, action: &Action, limits: Limits) -> (String, Value) {
    let (name, input) = match action {
        Action::Send(entries) => return batch("SendMessage", entries.iter().map(message)),
        Action::Settle(settlement, deliveries) => {
            let handles = deliveries.iter().map(|it| json!({"ReceiptHandle": it.handle}));
            return match *settlement {
                Settlement::Delete => batch("DeleteMessage", handles),
                Settlement::ChangeVisibility { timeout_s } => {
                    let timed = |mut entry: Value| {
                        entry["VisibilityTimeout"] = timeout_s.into();
                        entry
                    };
                    batch("ChangeMessageVisibility", handles.map(timed))
                }
                Settlement::Nack { .. } => unreachable!("SQS has no nack"),
            };
        }
        Action::Receive { max, visibility_s, wait_s } => (
            "ReceiveMessage",
            json!({
                "MaxNumberOfMessages": max,
                "VisibilityTimeout": visibility_s,
                "WaitTimeSeconds": wait_s,
                "AttributeNames": ["ApproximateReceiveCount", "MessageGroupId"],
                "MessageAttributeNames": ["customer"],
            }),
        ),
        Action::Purge => ("PurgeQueue", json!({})),
        Action::DeleteQueue => ("DeleteQueue", json!({})),
        Action::CreateQueue => {
            let attributes = attributes(queue, limits);
            ("CreateQueue", json!({"QueueName": queue.name(), "Attributes": attributes}))
        }
        Action::SetAttribute(value) => (
            "SetQueueAttributes",
            json!({"Attributes": {TESTED_QUEUE_ATTRIBUTE: value.to_string()}}),
        ),
        Action::Describe => ("GetQueueAttributes", json!({"AttributeNames": ["All"]})),
        Action::Topic(_) => unreachable!("{action} is for SNS"),
    };
    (name.to_owned(), input)
}

fn attributes(queue: TestQueue, limits: Limits) -> Value {
    match queue {
        TestQueue::Fifo => json!({"FifoQueue": "true"}),
        TestQueue::Redriven => {
            let arn = format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{}", TestQueue::DeadLetters.name());
            let policy =
                json!({"deadLetterTargetArn": arn, "maxReceiveCount": limits.receives_max});
            json!({"RedrivePolicy": policy.to_string()})
        }
        TestQueue::Aging => unreachable!("SQS has no age limit below a minute"),
        TestQueue::Standard
        | TestQueue::Purged
        | TestQueue::Recreated
        | TestQueue::DeadLetters
        | TestQueue::Subscriber(_) => {
            json!({})
        }
    }
}

fn message(SendEntry { content, delay_s }: &SendEntry) -> Value {
    let customer = json!({"DataType": "String", "StringValue": content.customer.to_string()});
    let mut message =
        json!({"MessageBody": content.text(), "MessageAttributes": {"customer": customer}});
    if let Some(group) = content.group {
        message["MessageGroupId"] = group.to_string().into();
        message["MessageDeduplicationId"] = content.deduplication_id().into();
    } else {
        message["DelaySeconds"] = (*delay_s).into();
    }
    message
}

/// The SQS action name and parameters for `entries`: the single-message action for one, the batch action for several.
fn batch(name: &str, entries: impl Iterator<Item = Value>) -> (String, Value) {
    let mut entries = Vec::from_iter(entries);
    if entries.len() == 1 {
        return (name.to_owned(), entries.remove(0));
    }
    entries.iter_mut().zip(0..).for_each(|(entry, id)| entry["Id"] = format!("{id}").into());
    (format!("{name}Batch"), json!({"Entries": entries}))
}

/// Flattens JSON into form fields. Items of lists and maps are numbered, under the singular of the list's name.
fn flatten(action: &str, prefix: &str, input: &Value, pairs: &mut Vec<(String, String)>) {
    for (name, value) in input.as_object().into_iter().flatten() {
        let singular = match name.as_str() {
            "Entries" => format!("{prefix}{action}RequestEntry"),
            name => format!("{prefix}{}", name.trim_end_matches('s')),
        };
        let mut add = |key: String, value: &Value| match value {
            Value::Object(_) => flatten(action, &format!("{key}."), value, pairs),
            Value::String(text) => pairs.push((key, text.clone())),
            number => pairs.push((key, number.to_string())),
        };
        match value {
            Value::Array(items) => {
                items.iter().zip(1..).for_each(|(item, at)| add(format!("{singular}.{at}"), item));
            }
            Value::Object(map) => {
                for ((name, value), at) in map.iter().zip(1..) {
                    add(format!("{singular}.{at}.Name"), &name.as_str().into());
                    add(format!("{singular}.{at}.Value"), value);
                }
            }
            scalar => add(format!("{prefix}{name}"), scalar),
        }
    }
}

/// Parses the reply to an action; `None` if SQS never gives this response to it.
pub(super) fn reply(protocol: Protocol, action: &Action, response: &Response) -> Option<Reply> {
    let Response { status, body, .. } = response;
    if *status == 400 {
        let has = |codes: &[&str]| codes.iter().any(|code| body.contains(code));
        return match action {
            _ if has(&["QueueDoesNotExist", "NonExistentQueue"]) => Some(Reply::NoQueue),
            Action::Settle(_, deliveries) => (deliveries.len() == 1 && has(&STALE_HANDLE_CODES))
                .then(|| Reply::Settled(vec![false])),
            Action::Send(_) | Action::Receive { .. } | Action::Describe | Action::Topic(_) => None,
            Action::Purge | Action::DeleteQueue | Action::CreateQueue | Action::SetAttribute(_) => {
                has(&["InvalidParameterValue"]).then_some(Reply::Refused)
            }
        };
    }
    let output = match protocol {
        _ if *status != 200 => return None,
        Protocol::Json => serde_json::from_str(body).ok()?,
        Protocol::Query => parse_xml_result(body)?,
    };
    let entry = |list: &str, id: usize| items(&output[list]).find(|it| it["Id"] == *id.to_string());
    Some(match action {
        Action::Send(entries) if entries.len() == 1 => {
            Reply::Sent(vec![text(&output["MessageId"])?])
        }
        Action::Send(entries) => {
            let ids = (0..entries.len()).map(|id| text(&entry("Successful", id)?["MessageId"]));
            Reply::Sent(ids.collect::<Option<_>>()?)
        }
        Action::Receive { .. } => {
            Reply::Received(items(&output["Messages"]).map(delivery).collect::<Option<_>>()?)
        }
        Action::Settle(_, deliveries) if deliveries.len() == 1 => Reply::Settled(vec![true]),
        Action::Settle(_, deliveries) => {
            let result = |id| match entry("Failed", id) {
                Some(failed) => {
                    let code = failed["Code"].as_str()?;
                    STALE_HANDLE_CODES.iter().any(|late| code.contains(late)).then_some(false)
                }
                None => entry("Successful", id).map(|_| true),
            };
            Reply::Settled((0..deliveries.len()).map(result).collect::<Option<_>>()?)
        }
        Action::Describe => {
            let attribute = |name: &str| number(&output["Attributes"][name]);
            Reply::Described(QueueDescription {
                available: attribute("ApproximateNumberOfMessages")?,
                in_flight: attribute("ApproximateNumberOfMessagesNotVisible")?,
                delayed: attribute("ApproximateNumberOfMessagesDelayed")?,
                attribute: Some(attribute(TESTED_QUEUE_ATTRIBUTE)?),
            })
        }
        Action::Purge | Action::DeleteQueue | Action::CreateQueue | Action::SetAttribute(_) => {
            Reply::Done
        }
        Action::Topic(_) => return None,
    })
}

/// The error codes for a receipt handle whose message is gone or no longer in flight.
const STALE_HANDLE_CODES: [&str; 2] = ["InvalidParameterValue", "MessageNotInflight"];

fn delivery(message: &Value) -> Option<Delivery> {
    let body = message["Body"].as_str()?;
    let envelope = serde_json::from_str::<Value>(body).ok();
    let (body, customer) = match &envelope {
        Some(it) => (it["Message"].as_str()?, &it["MessageAttributes"]["customer"]["Value"]),
        None => (body, &message["MessageAttributes"]["customer"]["StringValue"]),
    };
    let group = message["Attributes"]["MessageGroupId"].as_str();
    Some(Delivery {
        id: text(&message["MessageId"])?,
        content: Content::parse(body, customer.as_str()?, group)?,
        handle: text(&message["ReceiptHandle"])?,
        receive_count: number(&message["Attributes"]["ApproximateReceiveCount"])?,
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

/// Converts the result in an XML response to the JSON protocol's form; null for an action without a result.
pub(super) fn parse_xml_result(xml: &str) -> Option<Value> {
    let (_, root) = xml.split_once("Response ")?;
    let members = read_element(&mut root.split_once('>')?.1)?;
    let mut members = members.as_object()?.iter();
    Some(members.find(|(name, _)| name.ends_with("Result")).map_or(Value::Null, |it| it.1.clone()))
}

/// Reads up to and including the closing tag of the element that was just opened.
fn read_element(rest: &mut &str) -> Option<Value> {
    let mut members = Map::new();
    loop {
        let (text, tag) = rest.split_once('<')?;
        let name;
        (name, *rest) = tag.split_once('>')?;
        if name.starts_with('/') {
            // XML parsers turn a literal carriage return into a line feed.
            let text = text.replace('\r', "\n").replace("&#13;", "\r");
            let text = text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"");
            return Some(if members.is_empty() {
                text.replace("&amp;", "&").into()
            } else {
                members.into()
            });
        }
        let value = read_element(rest)?;
        let list = match name {
            "Message" if value.is_object() => "Messages",
            "member" => "members",
            "BatchResultErrorEntry" => "Failed",
            _ if name.ends_with("ResultEntry") => "Successful",
            "Attribute" | "MessageAttribute" => {
                let map = members.entry(format!("{name}s")).or_insert(Value::Null);
                map[value["Name"].as_str()?] = value["Value"].clone();
                continue;
            }
            _ => {
                members.insert(name.to_owned(), value);
                continue;
            }
        };
        members.entry(list).or_insert_with(|| json!([])).as_array_mut()?.push(value);
    }
}
