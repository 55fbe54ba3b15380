//! Which calls and entries must be refused, with which codes, and what the others store.
//!
//! Follows the manual and reads only the request, so it shares nothing with the gateway or with the generator's intent.

use super::call::{Api, Call, items, text};
use super::message::{Attribute, Message, is_xml};
use super::setup::{DELAY_SECONDS_MAX, Destination, Setup};
use crate::worlds::lockstep::clock::EPOCH_US;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use engine::hlc::Hlc;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The delivery dates that requests may have, in days from the start of the run.
pub(super) const DATES: [i64; 3] = [-1, 365, 367];
/// A message with this delay or more is never delivered within a run.
const DEFERRED_MS: u64 = DELAY_SECONDS_MAX * 1_000;
/// The part of an error code that all protocols share.
const INVALID: &str = "InvalidParameter";
const MISSING: &str = "Missing";
const BAD_REQUEST: &str = "400";

/// The codes of the rules that a call or an entry breaks. A refusal may have any of them.
#[derive(Default, Debug)]
pub(super) struct Faults(pub(super) Vec<&'static str>);

impl Faults {
    fn add(&mut self, code: &'static str, is_broken: bool) {
        self.0.extend(is_broken.then_some(code));
    }

    pub(super) fn allow(&self, code: &str) -> bool {
        self.0.iter().any(|it| code.contains(it))
    }
}

#[derive(Default, Debug)]
pub(super) struct Validity {
    /// These fail the whole call.
    pub(super) call: Faults,
    pub(super) entries: Vec<Faults>,
}

impl Validity {
    fn of_batch(call: &Call) -> Self {
        let mut it = Self::default();
        if call.is_batch() && call.api != Api::Plain {
            let ids = Vec::from_iter(call.entries().iter().map(|it| text(&it["Id"])));
            let is_valid = |id: &String| {
                (1..=80).contains(&id.len())
                    && id.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
            };
            it.call.add("EmptyBatchRequest", ids.is_empty());
            it.call.add("TooManyEntriesInBatchRequest", ids.len() > 10);
            it.call.add("InvalidBatchEntryId", !ids.iter().all(is_valid));
            it.call.add("BatchEntryIdsNotDistinct", BTreeSet::from_iter(&ids).len() < ids.len());
        }
        it
    }

    /// Only the batches of SQS and SNS can fail in part.
    fn add_entry(&mut self, call: &Call, faults: Faults) {
        if call.api == Api::Plain || !call.is_batch() {
            self.call.0.extend(&faults.0);
        }
        self.entries.push(faults);
    }
}

/// Also returns the message of each entry, which is meaningless if that is invalid.
pub(super) fn of_send(setup: &Setup, to: Destination, call: &Call) -> (Validity, Vec<Message>) {
    let (mut validity, mut messages) = (Validity::of_batch(call), Vec::new());
    for entry in call.entries() {
        let mut faults = Faults::default();
        messages.push(match call.api {
            Api::Plain => plain_message(setup, to, call, entry, &mut faults),
            Api::Sns => sns_message(setup, call, entry, &mut validity.call, &mut faults),
            Api::SqsJson | Api::SqsQuery | Api::SqsQueryWithJson => {
                sqs_message(setup, call, entry, &mut validity.call, &mut faults)
            }
        });
        validity.add_entry(call, faults);
    }
    if call.api == Api::Sns {
        let bytes: usize = call.entries().iter().map(size_of_entry).sum();
        let code = if call.is_batch() { "BatchRequestTooLong" } else { INVALID };
        validity.call.add(code, bytes > setup.bytes_max[to as usize]);
    }
    validity.call.add(BAD_REQUEST, call.api == Api::Plain && messages.is_empty());
    (validity, messages)
}

pub(super) fn of_receive(Call { api, input, .. }: &Call) -> Validity {
    let mut call = Faults::default();
    if *api == Api::Plain {
        call.add(BAD_REQUEST, is_outside(&input["max"], 1..=4_096));
        call.add(BAD_REQUEST, is_outside(&input["wait"], 0..=60_000));
        call.add(BAD_REQUEST, is_outside(&input["lease"], 1..=DAY_MS / 2));
        call.add(BAD_REQUEST, input["take"] == true && !input["lease"].is_null());
    } else {
        call.add(INVALID, is_outside(&input["MaxNumberOfMessages"], 1..=10));
        call.add(INVALID, is_outside(&input["VisibilityTimeout"], 0..=43_200));
        call.add(INVALID, is_outside(&input["WaitTimeSeconds"], 0..=20));
        call.add(INVALID, is_invalid_id(&input["ReceiveRequestAttemptId"]));
    }
    Validity { call, entries: Vec::new() }
}

/// For a deletion or a change of visibility. `handles` are those that the queue has given out.
pub(super) fn of_settlement(call: &Call, handles: &[String]) -> Validity {
    let mut validity = Validity::of_batch(call);
    for entry in call.entries() {
        let (mut faults, handle) = (Faults::default(), text(&entry["ReceiptHandle"]));
        faults.add(MISSING, handle.is_empty());
        faults.add("ReceiptHandleIsInvalid", !handle.is_empty() && !handles.contains(&handle));
        if call.action.starts_with("Change") {
            faults.add(MISSING, entry["VisibilityTimeout"].is_null());
            faults.add(INVALID, is_outside(&entry["VisibilityTimeout"], 0..=43_200));
        }
        validity.add_entry(call, faults);
    }
    validity
}

/// What an entry of SQS or SNS counts towards `MaximumMessageSize`.
pub(super) fn size_of_entry(entry: &Value) -> usize {
    let body = entry["MessageBody"].as_str().or(entry["Message"].as_str()).unwrap_or_default();
    let attributes = Attribute::all_of(&entry["MessageAttributes"]);
    body.len() + attributes.iter().map(Attribute::bytes).sum::<usize>()
}

pub(super) fn date(days: i64) -> String {
    let millis = (EPOCH_US / 1_000).strict_add_signed(days * DAY_MS.cast_signed());
    Hlc::from_millis(millis).to_rfc3339()
}

/// A count, or a duration in milliseconds.
pub(super) fn number(value: &Value) -> Option<u64> {
    text(value).trim_end_matches("ms").parse().ok()
}

/// Whether this is the longest valid wait of SQS or of the plain API.
pub(super) fn is_longest_wait(wait: &Value) -> bool {
    *wait == 20 || *wait == "60000ms"
}

fn is_outside(value: &Value, range: RangeInclusive<u64>) -> bool {
    !value.is_null() && number(value).is_none_or(|it| !range.contains(&it))
}

fn is_invalid_id(id: &Value) -> bool {
    id.as_str().is_some_and(|id| {
        !(1..=128).contains(&id.len()) || id.chars().any(|it| !('!'..='~').contains(&it))
    })
}

fn string(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn are_attributes_valid(list: &Value, count_max: usize) -> bool {
    let all = Attribute::all_of(list);
    all.len() <= count_max
        && all.iter().all(Attribute::is_valid)
        && all.is_sorted_by(|one, next| one.name < next.name)
}

fn has_list_values(list: &Value) -> bool {
    let has = |it: &Value, name| !items(&it["Value"][name]).is_empty();
    items(list).iter().any(|it| has(it, "StringListValues") || has(it, "BinaryListValues"))
}

/// What SQS and SNS have in common.
fn aws_message(
    setup: &Setup,
    (call, entry): (&Call, &Value),
    body: &str,
    (of_call, of_entry): (&mut Faults, &mut Faults),
) -> Message {
    let (group, id) = (&entry["MessageGroupId"], &entry["MessageDeduplicationId"]);
    let missing = if call.api == Api::Sns || call.is_batch() { INVALID } else { MISSING };
    of_call.add(missing, setup.is_fifo && group.is_null());
    of_call.add(INVALID, setup.is_fifo && id.is_null() && !setup.deduplicates_by_content);
    of_entry.add(INVALID, is_invalid_id(group) || is_invalid_id(id));
    let by_content = || hex::encode(digest(&SHA256, body.as_bytes()));
    let deduplication_id = setup.is_fifo.then(|| string(id).unwrap_or_else(by_content));
    let scope = group.as_str().filter(|_| setup.deduplicates_by_group);
    Message {
        body: body.into(),
        attributes: Attribute::all_of(&entry["MessageAttributes"]),
        group: string(group),
        key: deduplication_id.as_ref().map(|id| format!("{scope:?} {id}")),
        deduplication_id,
        trace: call.header("x-amzn-trace-id").filter(|it| it.len() <= 1_024).map(str::to_owned),
        sender: setup.user.clone(),
        ..Message::default()
    }
}

fn sqs_message(
    setup: &Setup,
    call: &Call,
    entry: &Value,
    of_call: &mut Faults,
    faults: &mut Faults,
) -> Message {
    let body = text(&entry["MessageBody"]);
    let mut message = aws_message(setup, (call, entry), &body, (of_call, faults));
    faults.add(MISSING, body.is_empty());
    faults.add("InvalidMessageContents", !is_xml(&body));
    faults.add(INVALID, size_of_entry(entry) > setup.bytes_max[Destination::Queue as usize]);
    for list in [&entry["MessageAttributes"], &entry["MessageSystemAttributes"]] {
        faults.add(INVALID, !are_attributes_valid(list, 10));
        faults.add("UnsupportedOperation", has_list_values(list));
    }
    for Attribute { name, kind, text } in Attribute::all_of(&entry["MessageSystemAttributes"]) {
        faults.add(INVALID, name != "AWSTraceHeader" || kind != "String");
        message.trace = Some(text);
    }
    faults.add(INVALID, !setup.is_fifo && !entry["MessageDeduplicationId"].is_null());
    let delay = &entry["DelaySeconds"];
    faults.add(INVALID, is_outside(delay, 0..=if setup.is_fifo { 0 } else { DELAY_SECONDS_MAX }));
    message.is_deferred = number(delay).map_or(setup.has_delay, |it| it >= DELAY_SECONDS_MAX);
    message
}

fn sns_message(
    setup: &Setup,
    call: &Call,
    entry: &Value,
    of_call: &mut Faults,
    faults: &mut Faults,
) -> Message {
    let mut body = text(&entry["Message"]);
    faults.add(INVALID, body.is_empty());
    if entry["MessageStructure"] == "json" {
        let all = serde_json::from_str::<Value>(&body).unwrap_or_default();
        faults.add(INVALID, !all["default"].is_string());
        body = string(&all["sqs"]).unwrap_or_else(|| text(&all["default"]));
    }
    let mut message = aws_message(setup, (call, entry), &body, (of_call, faults));
    let input = &call.input;
    let has_two_topics = input["TopicArn"].is_string()
        && input["TargetArn"].as_str().is_some_and(|it| input["TopicArn"] != it);
    of_call.add(INVALID, has_two_topics || input["PhoneNumber"].is_string());
    of_call.add(INVALID, !setup.is_fifo && !entry["MessageDeduplicationId"].is_null());
    of_call.add("ParameterValueInvalid", !are_attributes_valid(&entry["MessageAttributes"], 30));
    message.subject = string(&entry["Subject"]);
    let is_invalid =
        |it: &str| !(1..=100).contains(&it.chars().count()) || it.contains(char::is_control);
    faults.add(INVALID, message.subject.as_deref().is_some_and(is_invalid));
    // Thirty attributes with their types, the topic, a subject, and a group with its id or tenant take all 64 headers.
    let typed = message.attributes.iter().filter(|it| it.kind != "String").count();
    message.trace.take_if(|_| typed == 30 && message.subject.is_some() && message.group.is_some());
    message
}

fn plain_message(
    setup: &Setup,
    to: Destination,
    call: &Call,
    entry: &Value,
    faults: &mut Faults,
) -> Message {
    let has = |name: &str| !entry[name].is_null();
    let is_longer = |name: &str, max| entry[name].as_str().is_some_and(|it| it.len() > max);
    let body = match (string(&entry["body"]), entry["body_base64"].as_str()) {
        (Some(text), None) => Some(text.into_bytes()),
        (None, Some(encoded)) => BASE64_STANDARD.decode(encoded).ok(),
        (Some(_), Some(_)) | (None, None) => None,
    };
    let days = DATES.into_iter().find(|days| entry["at"] == date(*days));
    let queue_delay_ms = if setup.has_delay && to == Destination::Queue { DEFERRED_MS } else { 0 };
    let delay_ms = days.map(|it| it.max(0).unsigned_abs() * DAY_MS).or(number(&entry["delay"]));
    let delay_ms = delay_ms.unwrap_or(queue_delay_ms);
    let room = 64 - usize::from(has("group")) - usize::from(has("subject"));
    let rules = [
        body.is_none(),
        has("at") && (has("delay") || days.is_none_or(|it| it > 366)),
        is_outside(&entry["delay"], 0..=14 * DAY_MS),
        is_outside(&entry["ttl"], delay_ms + 1..=36_600 * DAY_MS),
        is_outside(&entry["priority"], 0..=255),
        is_outside(&entry["key_window"], 1..=14 * DAY_MS) || has("key_window") && !has("key"),
        ["group", "key"].into_iter().any(|it| entry[it] == "" || is_longer(it, 512)),
        is_longer("from", 255),
        entry["id"].as_str().is_some_and(|it| it.len() != 36),
        items(&entry["headers"]).len() > room,
        to == Destination::Topic && is_longer("subject", 255),
        to == Destination::Queue && has("subject") && !call.is_batch(),
    ];
    faults.add(BAD_REQUEST, rules.contains(&true));
    let priority = number(&entry["priority"]).unwrap_or(0);
    let misfits = if setup.is_fifo { priority > 0 } else { has("group") };
    faults.add("409", to == Destination::Queue && misfits);
    Message {
        body: body.unwrap_or_default(),
        attributes: plain_headers(call, entry, room),
        group: string(&entry["group"]),
        key: string(&entry["key"]),
        subject: string(&entry["subject"]),
        sender: string(&entry["from"]).or(setup.user.clone()),
        priority,
        has_ttl: has("ttl"),
        is_deferred: delay_ms >= DEFERRED_MS,
        id: string(&entry["id"]),
        ..Message::default()
    }
}

/// The message's own headers, and those of the request that it lacks and has `room` for.
fn plain_headers(call: &Call, entry: &Value, room: usize) -> Vec<Attribute> {
    let own = items(&entry["headers"]).iter();
    let mut all = Vec::from_iter(own.map(|it| Attribute::string(&text(&it[0]), &text(&it[1]))));
    let given = |name: &str| call.header(name).map(|value| Attribute::string(name, value));
    let content = Vec::from_iter(given("content-type").filter(|_| !call.is_batch()));
    let trace = ["traceparent", "tracestate"].into_iter();
    let trace = trace.map_while(|name| given(name).filter(|it| it.text.len() <= 512));
    for inherited in [content, trace.collect()] {
        let is_new =
            |new: &Attribute| all.iter().all(|it| !it.name.eq_ignore_ascii_case(&new.name));
        if all.len() + inherited.len() <= room && inherited.iter().all(is_new) {
            all.extend(inherited);
        }
    }
    all
}
