//! Draws calls whose sizes, repeated values and options vary together, at and just beyond their limits.
//!
//! Next: `validity` decides which of them must be refused.

use super::call::{Api, Call};
use super::message::value_field;
use super::setup::{Destination, Queue, Setup};
use super::swarm::Swarm;
use super::validity::{DATES, DAY_MS, date, size_of_entry};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// Texts that JSON, forms or XML must escape.
const TEXTS: [&str; 6] = ["plain", "<&\"'>]]>&amp;", "a+b=c%20;", "\r\n\t\\", " é€🦀 ", "\u{fffd}"];
/// SQS allows none of these.
const FORBIDDEN_TEXTS: [&str; 3] = ["\0", "\u{1f}", "\u{ffff}"];
const NAMES: [&str; 7] = ["a", "A", "a.b", "ab", "é-_9", "awsome", "posthaste.encoding"];
const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

pub(super) struct Generator {
    pub(super) swarm: Swarm,
    /// Makes bodies and ids unique.
    serial: u64,
}

fn long(bytes: usize) -> String {
    "x".repeat(bytes)
}

fn millis<const N: usize>(all: [u64; N]) -> [String; N] {
    all.map(|it| format!("{it}ms"))
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { swarm: Swarm::new(seed), serial: 0 }
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// A new number, or in some runs often one of the last few.
    fn serial_for(&mut self, feature: &str) -> u64 {
        if self.swarm.uses(feature) && self.swarm.stream.one_in(2) {
            self.serial / 32 * 32
        } else {
            self.next_serial()
        }
    }

    pub(super) fn sqs_api(&mut self) -> Api {
        self.swarm.pick(&[Api::SqsJson, Api::SqsJson, Api::SqsQuery, Api::SqsQueryWithJson])
    }

    pub(super) fn send(&mut self, setup: &Setup, to: Destination) -> Call {
        if self.swarm.stream.one_in(3) {
            return self.plain_send(setup, to);
        }
        let mut entries = Vec::from_iter((0..self.entry_count()).map(|_| match to {
            Destination::Queue => self.sqs_entry(setup),
            Destination::Topic => self.sns_entry(setup),
        }));
        self.swarm.begin();
        self.pad_to_size_limit(setup, to, &mut entries);
        let mut call = match to {
            Destination::Queue => self.sqs_call(setup, Queue::Direct, "SendMessage", entries),
            Destination::Topic => self.publish(setup, entries),
        };
        if self.swarm.uses("X-Amzn-Trace-Id") {
            let trace = self.swarm.pick(&["Root=1-a;Sampled=1".into(), long(1_024), long(1_025)]);
            call.headers.push(("x-amzn-trace-id", trace));
        }
        call
    }

    pub(super) fn receive(&mut self, setup: &Setup, queue: Queue, may_wait: bool) -> Call {
        let serial = self.next_serial();
        let swarm = &mut self.swarm;
        swarm.begin();
        // A message may stay hidden for good if the answer to such a receive is lost, so they are rare.
        let is_long = swarm.stream.one_in(8);
        if swarm.stream.one_in(3) {
            let leases = millis([1, 2_000, if is_long { DAY_MS / 2 } else { 1_000 }]);
            let waits = millis([0, if may_wait { 60_000 } else { 20 }]);
            let input = json!({
                "max": swarm.option("max", &[1, 10, 4_096], &[0, 4_097]),
                "wait": swarm.option("wait", &waits, &millis([60_001])),
                "lease": swarm.value("lease", &leases, &millis([0, DAY_MS / 2 + 1])),
                "take": swarm.option("take", &[is_long], &[]),
                "details": swarm.option("details", &[true, true, false], &[]),
            });
            let mut call = Call::new(Api::Plain, plain_path(setup, queue, "receive"), input);
            if call.input["take"] == true && !swarm.errs("take") {
                call.input["lease"].take();
            }
            return call;
        }
        let system_names = [
            "All",
            "SenderId",
            "SentTimestamp",
            "ApproximateReceiveCount",
            "AWSTraceHeader",
            "MessageGroupId",
            "MessageDeduplicationId",
            "SequenceNumber",
        ];
        let patterns = ["All", "All", ".*", "a", "a.*", "A", "é-_9", "n1.*", "n2", "absent"];
        let mut some = |feature, names: &[&str]| {
            let count = if swarm.uses(feature) { swarm.stream.between(1, 3) } else { 0 };
            Value::from_iter((0..count).map(|_| swarm.pick(names)))
        };
        let (old_names, new_names) =
            (some("AttributeNames", &system_names), some("system names", &system_names));
        let patterns = some("MessageAttributeNames", &patterns);
        let (ids, wrong_ids) = ids_of(serial);
        let timeouts = [0, 1, if is_long { 43_200 } else { 2 }];
        let waits = [0, if may_wait { 20 } else { 0 }];
        let input = json!({
            "QueueUrl": setup.url(queue),
            "MaxNumberOfMessages": swarm.option("count", &[1, 3, 10, 10], &[0, 11]),
            "VisibilityTimeout": swarm.option("VisibilityTimeout", &timeouts, &[-1, 43_201]),
            "WaitTimeSeconds": swarm.option("WaitTimeSeconds", &waits, &[-1, 21]),
            "ReceiveRequestAttemptId": swarm.option("attempt id", &ids, &wrong_ids),
            "AttributeNames": old_names,
            "MessageSystemAttributeNames": new_names,
            "MessageAttributeNames": patterns,
        });
        Call::new(self.sqs_api(), "ReceiveMessage", input)
    }

    /// A change of visibility for some of these handles. Deletions are drawn in the same way.
    pub(super) fn settlement(&mut self, setup: &Setup, queue: Queue, handles: &[String]) -> Call {
        let is_change = !self.swarm.stream.one_in(3);
        let entries = Vec::from_iter((0..self.entry_count()).map(|_| {
            let swarm = &mut self.swarm;
            swarm.begin();
            let wrong = [String::new(), "no handle".to_owned(), handles[0][1..].to_owned()];
            let wrong_timeouts = [Some(-1), Some(43_201), None];
            let timeout = swarm.value("timeout", &[Some(0), Some(1), Some(2)], &wrong_timeouts);
            json!({
                "ReceiptHandle": swarm.value("ReceiptHandle", handles, &wrong),
                "VisibilityTimeout": timeout.filter(|_| is_change),
            })
        }));
        let action = if is_change { "ChangeMessageVisibility" } else { "DeleteMessage" };
        self.sqs_call(setup, queue, action, entries)
    }

    fn entry_count(&mut self) -> usize {
        self.swarm.begin();
        if self.swarm.uses("batch") { self.swarm.value("batch", &[2, 3, 10], &[0, 11]) } else { 1 }
    }

    fn sqs_call(&mut self, setup: &Setup, queue: Queue, action: &str, entries: Vec<Value>) -> Call {
        let api = self.sqs_api();
        let mut call = self.single_or_batch(api, action, entries);
        call.input["QueueUrl"] = setup.url(queue).into();
        call
    }

    fn publish(&mut self, setup: &Setup, entries: Vec<Value>) -> Call {
        let (mut call, arn) =
            (self.single_or_batch(Api::Sns, "Publish", entries), setup.topic_arn());
        if !call.is_batch() {
            let other = format!("{arn}2");
            call.input["TargetArn"] = self.swarm.option("TargetArn", &[&*arn], &[&other]);
            call.input["PhoneNumber"] =
                self.swarm.errs("PhoneNumber").then_some("+15550100").into();
        }
        if call.input["TargetArn"] != arn || self.swarm.stream.one_in(2) {
            call.input["TopicArn"] = arn.into();
        }
        call
    }

    fn single_or_batch(&mut self, api: Api, action: &str, mut entries: Vec<Value>) -> Call {
        if entries.len() == 1 && !self.swarm.stream.one_in(4) {
            return Call::new(api, action, entries.remove(0));
        }
        for (at, entry) in entries.iter_mut().enumerate() {
            let usual = [at.to_string(), format!("{at:_>80}"), format!("Id-{at}")];
            let wrong = [String::new(), "a.b".to_owned(), long(81)];
            entry["Id"] = self.swarm.value("Id", &usual, &wrong).into();
        }
        if let [first, .., last] = &mut entries[..]
            && self.swarm.errs("repeated Id")
        {
            last["Id"] = first["Id"].clone();
        }
        Call::new(api, format!("{action}Batch"), json!({"Entries": entries}))
    }

    /// Sometimes brings a message of SQS, or a whole call of SNS, to within a byte of its limit.
    fn pad_to_size_limit(&mut self, setup: &Setup, to: Destination, entries: &mut [Value]) {
        let (field, counted) = match to {
            Destination::Queue => ("MessageBody", entries.len().min(1)),
            Destination::Topic => ("Message", entries.len()),
        };
        let bytes: usize = entries[..counted].iter().map(size_of_entry).sum();
        if counted > 0 && self.swarm.uses("size limit") && self.swarm.stream.one_in(2) {
            let goal = setup.bytes_max[to as usize] + self.swarm.stream.below(3) - 1;
            let body = entries[0][field].as_str().unwrap_or_default();
            entries[0][field] = format!("{body}{}", " ".repeat(goal.saturating_sub(bytes))).into();
        }
    }

    fn body(&mut self) -> String {
        let serial = self.serial_for("repeated body");
        let usual = TEXTS[serial as usize % TEXTS.len()];
        let text = self.swarm.value("characters", &[usual], &FORBIDDEN_TEXTS);
        if self.swarm.errs("empty body") { String::new() } else { format!("#{serial} {text}") }
    }

    /// What the entries of SQS and SNS have in common.
    fn aws_entry(&mut self, setup: &Setup, attributes_max: usize) -> Value {
        self.swarm.begin();
        let (groups, wrong_groups) = ids_of(self.swarm.stream.between(0, 1));
        let (ids, wrong_ids) = ids_of(self.serial_for("repeated deduplication id"));
        let swarm = &mut self.swarm;
        let has_group = if setup.is_fifo { !swarm.errs("no group") } else { swarm.uses("group") };
        let has_id = match setup.deduplicates_by_content {
            true => swarm.uses("deduplication id"),
            false => setup.is_fifo != swarm.errs("wrong queue type"),
        };
        json!({
            "MessageGroupId": has_group.then(|| swarm.value("group", &groups, &wrong_groups)),
            "MessageDeduplicationId": has_id.then(|| swarm.value("id", &ids, &wrong_ids)),
            "MessageAttributes": self.attributes(attributes_max),
        })
    }

    fn sqs_entry(&mut self, setup: &Setup) -> Value {
        let mut entry = self.aws_entry(setup, 10);
        entry["MessageBody"] = self.body().into();
        let swarm = &mut self.swarm;
        let delays: &[i64] = if setup.is_fifo { &[0] } else { &[0, 0, 0, 1, 900] };
        entry["DelaySeconds"] = swarm.option("DelaySeconds", delays, &[-1, 1, 901]);
        if swarm.uses("MessageSystemAttributes") {
            let name = swarm.value("system name", &["AWSTraceHeader"], &["SenderId"]);
            let (kind, text) =
                swarm.value("system value", &[("String", "<1>")], &[("Number", "1")]);
            let value = json!({"DataType": kind, "StringValue": text});
            entry["MessageSystemAttributes"] = json!([{"Name": name, "Value": value}]);
        }
        if let Some(first) = entry["MessageAttributes"].get_mut(0)
            && swarm.errs("list values")
        {
            first["Value"][swarm.pick(&["StringListValues", "BinaryListValues"])] = json!(["AA=="]);
        }
        entry
    }

    fn sns_entry(&mut self, setup: &Setup) -> Value {
        let (mut entry, body) = (self.aws_entry(setup, 30), self.body());
        let swarm = &mut self.swarm;
        let subjects = [TEXTS[1].to_owned(), long(100), "€".repeat(85), "€".repeat(100)];
        let wrong_subjects = [String::new(), long(101), "a\nb".to_owned()];
        entry["Subject"] = swarm.option("Subject", &subjects, &wrong_subjects);
        entry["MessageStructure"] = swarm.option("MessageStructure", &["json", "string"], &[]);
        let usual = [
            json!({"default": body}),
            json!({"default": "other", "sqs": body, "email": "other"}),
            json!({"default": body, "sqs": 7}),
        ];
        let wrong = [json!({"sqs": body}), json!({"default": 7}), json!([body])];
        entry["Message"] = match entry["MessageStructure"] == "json" {
            true => swarm.value("structure", &usual, &wrong).to_string().into(),
            false => body.into(),
        };
        entry
    }

    fn attributes(&mut self, count_max: usize) -> Value {
        let swarm = &mut self.swarm;
        if !swarm.uses("MessageAttributes") {
            return Value::Null;
        }
        let count = swarm.value("attribute count", &[1, 1, 2, 3, count_max], &[count_max + 1]);
        let (has_types, odd_one) = (swarm.uses("attribute types"), swarm.stream.below(count));
        let attribute = |at: usize| {
            let mut name = NAMES.get(at).map_or_else(|| format!("n{at}"), |it| (*it).to_owned());
            let mut kind = if has_types {
                swarm.pick(&["Number", "Binary", "String.Array"])
            } else {
                "String"
            }
            .to_owned();
            if at == odd_one {
                let wrong = ["", "a", "AWS.a", "amazon.a", ".a", "a.", "a b", "a:b", &long(257)];
                name = swarm.value("name", &[&name, &name, &*"é".repeat(256)], &wrong).to_owned();
                let [longest, too_long] = [256, 257].map(|it| format!("Number.{}", long(it - 7)));
                let usual = [&kind, "String", "Binary.<gif>", "Number.int", &longest];
                let wrong = ["", "string", "String.", "Stringy", &too_long];
                kind = swarm.value("type", &usual, &wrong).to_owned();
            }
            let text = attribute_value(swarm, &kind, at == odd_one);
            json!({"Name": name, "Value": {"DataType": kind, value_field(&kind): text}})
        };
        (0..count).rev().map(attribute).collect()
    }

    fn plain_send(&mut self, setup: &Setup, to: Destination) -> Call {
        let count = self.entry_count();
        let is_batch = count != 1 || self.swarm.stream.one_in(4);
        let mut all = Vec::from_iter((0..count).map(|_| self.plain_entry(setup, to, is_batch)));
        let route = if is_batch { "batch" } else { "messages" };
        let path = match to {
            Destination::Queue => plain_path(setup, Queue::Direct, route),
            Destination::Topic => format!("/topics/{}/{route}", setup.topic()),
        };
        let input = if is_batch { json!({"messages": all}) } else { all.remove(0) };
        let mut call = Call::new(Api::Plain, path, input);
        let state = self.swarm.pick(&["a=1".to_owned(), long(512), long(513)]);
        let all =
            [("content-type", "text/csv"), ("traceparent", TRACEPARENT), ("tracestate", &state)];
        let used = all.into_iter().filter(|it| self.swarm.uses(it.0));
        call.headers.extend(used.map(|(name, value)| (name, value.to_owned())));
        call
    }

    fn plain_entry(&mut self, setup: &Setup, to: Destination, is_batch: bool) -> Value {
        self.swarm.begin();
        let (body, id, key) =
            (self.body(), self.serial_for("repeated id"), self.serial_for("repeated key"));
        let swarm = &mut self.swarm;
        let sender = format!("{}/", setup.user.as_deref().unwrap_or("shop"));
        let senders = [&format!("{sender}é"), &format!("{sender:x<255}")].map(String::clone);
        let id = format!("00000000-0000-4000-8000-{id:012x}");
        let keys = [format!("é {key}"), format!("{key:k>512}")];
        let (groups, wrong_names) = (["é 1".to_owned(), long(512)], [String::new(), long(513)]);
        // A message that waits for good could hold up its group.
        let longest = |ms| if setup.is_fifo { 0 } else { ms };
        let delays = millis([0, 0, 300, longest(14 * DAY_MS)]);
        let dates = [DATES[0], DATES[0], DATES[usize::from(!setup.is_fifo)]].map(date);
        let ttls = millis([36_600 * DAY_MS, 400 * DAY_MS, DAY_MS]);
        let mut entry = json!({
            "body": body,
            "id": swarm.option("message id", &[&*id], &["17"]),
            "from": swarm.option("from", &senders, &[format!("{sender:x<256}")]),
            "key": swarm.option("key", &keys, &wrong_names),
            "delay": swarm.option("delay", &delays, &millis([14 * DAY_MS + 1])),
            "ttl": swarm.option("ttl", &ttls, &millis([0, 36_600 * DAY_MS + 1])),
            "headers": plain_headers(swarm),
        });
        let is_topic = to == Destination::Topic;
        if entry["delay"].is_null() || swarm.errs("at and delay") {
            entry["at"] = swarm.option("at", &dates, &[date(DATES[2]), "soon".to_owned()]);
        }
        if entry["key"].is_string() || swarm.errs("window without key") {
            let wrong = millis([0, 14 * DAY_MS + 1]);
            entry["key_window"] =
                swarm.option("key_window", &millis([DAY_MS, 14 * DAY_MS]), &wrong);
        }
        if is_topic || setup.is_fifo || swarm.errs("group in a standard queue") {
            entry["group"] = swarm.option("plain group", &groups, &wrong_names);
        }
        if is_topic || !setup.is_fifo || swarm.errs("priority in a grouped queue") {
            entry["priority"] = swarm.option("priority", &[0, 1, 255], &[-1, 256]);
        }
        if is_topic || is_batch || swarm.errs("subject of a send") {
            let wrong = [long(if is_topic { 256 } else { 1 })];
            entry["subject"] = swarm.option("subject", &["a.é".to_owned(), long(255)], &wrong);
        }
        if is_batch && swarm.uses("body_base64") {
            let binary = BASE64_STANDARD.encode([body.as_bytes(), b"\xff"].concat());
            entry["body_base64"] =
                swarm.value("base64", &[Some(&*binary)], &[Some("*"), None]).into();
            entry["body"] = swarm.errs("two bodies").then_some(body).into();
        }
        entry
    }
}

pub(super) fn plain_path(setup: &Setup, queue: Queue, route: &str) -> String {
    format!("/queues/{}/{route}", setup.name(queue))
}

/// Valid and invalid ids of groups, of deduplication or of receives.
fn ids_of(serial: u64) -> ([String; 3], [String; 4]) {
    let usual = [serial.to_string(), format!("!<&\"+%{serial}~"), format!("{serial:x>128}")];
    (usual, [String::new(), "a b".to_owned(), "é".to_owned(), long(129)])
}

fn attribute_value(swarm: &mut Swarm, kind: &str, may_err: bool) -> String {
    let digits = "123456789".repeat(5);
    let (usual, wrong): (&[&str], &[&str]) = match kind.split('.').next() {
        Some("Number") => (
            &["0", "-1.50", "007", "1e126", "1E-128", &digits[..38]],
            &["", "1e127", "1e-129", "NaN", "0x1", &digits[..39]],
        ),
        Some("Binary") => (&["AA==", "/+8=", "YWJj"], &["", "A", "*"]),
        _ => (&TEXTS, &["", "\0", "\u{fffe}"]),
    };
    swarm.value("attribute value", usual, if may_err { wrong } else { &[] }).to_owned()
}

/// Names are repeated, and some headers cannot be attributes of SQS.
fn plain_headers(swarm: &mut Swarm) -> Value {
    if !swarm.uses("headers") {
        return Value::Null;
    }
    let count = swarm.value("headers", &[1, 1, 2, 3, 3, 61, 62], &[63, 64, 65]);
    let header = |_| {
        let name =
            swarm.pick(&["a", "a", "A", "a.b", "a b", "aws.a", "Content-Type", "tracestate"]);
        json!([
            name,
            if swarm.stream.one_in(5) { swarm.pick(&["", "\0"]) } else { swarm.pick(&TEXTS) }
        ])
    };
    (0..count).map(header).collect()
}
