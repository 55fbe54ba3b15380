//! What each queue holds according to the answers so far, and the checks of new answers against that.
//!
//! The client makes one call at a time, and repeats it under one id until it is answered, so the ledger is exact.

use super::call::{Answer, Api, Call, items, text};
use super::message::{Attribute, Message, comparable, differences, md5_of, md5_of_attributes};
use super::setup::{Destination, Queue, Setup};
use super::validity::{self, Validity, number};
use crate::checkers::oracle::Rule;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The body of a delivered message, and its handle unless it was taken.
type Received = (Vec<u8>, Option<String>);

/// The rule that an answer breaks, and how.
pub(super) type Finding = (Rule, String);

#[derive(Default, Debug)]
pub(super) struct Ledger {
    queues: [Contents; 3],
    /// The first message of each deduplication key.
    by_key: BTreeMap<(Destination, String), Message>,
    /// The messages whose ids their senders chose.
    by_id: BTreeMap<(Destination, String), Message>,
}

#[derive(Default, Debug)]
struct Contents {
    /// By body, since a receive that selects few attributes cannot tell equal bodies apart.
    due: BTreeMap<Vec<u8>, Namesakes>,
    /// The number of messages whose delays outlast the run.
    deferred: u64,
    /// Whether an unanswered receive may have taken messages, or hidden them beyond the run.
    is_loss_excused: bool,
}

#[derive(Default, Debug)]
struct Namesakes {
    /// Each with whether it may have been received.
    messages: Vec<(Message, bool)>,
    removed: usize,
}

/// Checks that exactly the invalid calls and entries are refused. Returns the result of each entry that succeeded.
/// `may_fail` is the code with which a valid entry may fail too.
pub(super) fn check_refusals<'a>(
    call: &Call,
    validity: &Validity,
    answer: &'a Answer,
    may_fail: Option<&str>,
) -> Result<Vec<Option<&'a Value>>, Finding> {
    let check =
        |what: &str, faults: &validity::Faults, code: Option<&str>, may_fail: Option<&str>| {
            let is_right = match code {
                Some(code) if faults.0.is_empty() => may_fail.is_some_and(|it| code.contains(it)),
                Some(code) => faults.allow(code),
                None => faults.0.is_empty(),
            };
            let finding = || (Rule::Integrity, format!("{what} has the faults {:?}", faults.0));
            is_right.then_some(code.is_none()).ok_or_else(finding)
        };
    let (output, may_fail_whole) = (&answer.output, may_fail.filter(|_| !call.is_batch()));
    if !check("the call", &validity.call, answer.refusal.as_deref(), may_fail_whole)? {
        return Ok(Vec::new());
    }
    if !call.is_batch() {
        return Ok(vec![Some(output)]);
    }
    let listed = ["receipts", "Successful", "Failed"].map(|it| items(&output[it]));
    if listed.iter().map(|it| it.len()).sum::<usize>() != call.entries().len() {
        return Err((Rule::Integrity, "each entry must have one result".to_owned()));
    }
    let [receipts, successful, failed] = listed;
    if call.api == Api::Plain {
        return Ok(receipts.iter().map(Some).collect());
    }
    let result = |(entry, faults): (&Value, _)| {
        let find = |list: &'a [Value]| list.iter().find(|it| it["Id"] == entry["Id"]);
        let code = find(failed).map_or("no result".to_owned(), |it| text(&it["Code"]));
        let code = find(successful).is_none().then_some(&*code);
        check(&format!("entry {}", entry["Id"]), faults, code, may_fail).map(|_| find(successful))
    };
    call.entries().iter().zip(&validity.entries).map(result).collect()
}

fn expect(rule: Rule, expected: &Value, actual: &Value) -> Result<(), Finding> {
    let found = differences("", expected, actual);
    if found.is_empty() { Ok(()) } else { Err((rule, found.join(", "))) }
}

impl Ledger {
    /// Returns how many messages the call has stored.
    pub(super) fn on_sent(
        &mut self,
        setup: &Setup,
        to: Destination,
        call: &Call,
        answer: &Answer,
    ) -> Result<usize, Finding> {
        let (validity, messages) = validity::of_send(setup, to, call);
        let (results, mut stored) = (check_refusals(call, &validity, answer, None)?, 0);
        for ((entry, message), result) in call.entries().iter().zip(messages).zip(results) {
            let Some(result) = result else { continue };
            if call.api != Api::Plain && to == Destination::Queue {
                check_digests(entry, &message, result)?;
            }
            let has_number = !result["SequenceNumber"].is_null();
            if has_number != (setup.is_fifo && call.api != Api::Plain) {
                return Err((Rule::Integrity, "just FIFO messages have numbers".to_owned()));
            }
            stored += usize::from(self.store(to, message, result, answer.is_retry)?);
        }
        Ok(stored)
    }

    /// Returns false for a duplicate.
    fn store(
        &mut self,
        to: Destination,
        mut message: Message,
        result: &Value,
        is_retry: bool,
    ) -> Result<bool, Finding> {
        let (key, chosen_id) = (message.key.clone(), message.id.clone());
        let by_key = key.clone().and_then(|key| self.by_key.get(&(to, key)));
        let by_id = chosen_id.clone().and_then(|id| self.by_id.get(&(to, id)));
        let id = result.get("id").unwrap_or(&result["MessageId"]);
        let sequence_number = result["SequenceNumber"].as_str().map(str::to_owned);
        let original = by_key.or(by_id);
        let says_duplicate = result["duplicate"].as_bool();
        if says_duplicate.is_some_and(|it| it != original.is_some() && !(it && is_retry)) {
            return Err((Rule::ExactlyOnce, format!("{result} is wrong about being a duplicate")));
        }
        if let Some(original) = original {
            // In a retry, a later entry of the batch may have taken the key.
            if by_key.is_some() || !is_retry {
                let expected = json!({"id": original.id, "number": original.sequence_number});
                expect(
                    Rule::ExactlyOnce,
                    &expected,
                    &json!({"id": id, "number": sequence_number}),
                )?;
            }
            return Ok(false);
        }
        if chosen_id.as_ref().is_some_and(|chosen| id != chosen) {
            return Err((Rule::Integrity, format!("{result} lacks the id that was chosen")));
        }
        (message.id, message.sequence_number) = (Some(text(id)), sequence_number);
        self.by_key.extend(key.map(|key| ((to, key), message.clone())));
        self.by_id.extend(chosen_id.map(|id| ((to, id), message.clone())));
        for queue in to.queues() {
            let contents = &mut self.queues[*queue as usize];
            if message.is_deferred {
                contents.deferred += 1;
            } else {
                let namesakes = contents.due.entry(message.body.clone()).or_default();
                namesakes.messages.push((message.clone(), false));
            }
        }
        Ok(true)
    }

    /// Returns the body of each message as it was sent, with its handle unless it was taken.
    pub(super) fn on_received(
        &mut self,
        setup: &Setup,
        queue: Queue,
        call: &Call,
        answer: &Answer,
    ) -> Result<Vec<Received>, Finding> {
        if check_refusals(call, &validity::of_receive(call), answer, None)?.is_empty() {
            return Ok(Vec::new());
        }
        let (input, contents) = (&call.input, &mut self.queues[queue as usize]);
        let max = number(&input["max"]).or(number(&input["MaxNumberOfMessages"])).unwrap_or(1);
        let lease_ms = number(&input["VisibilityTimeout"]).map(|it| it * 1_000);
        let is_long = lease_ms.or(number(&input["lease"])).is_some_and(|it| it > 60_000);
        contents.is_loss_excused |= answer.is_retry && (is_long || input["take"] == true);
        let all =
            items(&answer.output[if call.api == Api::Plain { "messages" } else { "Messages" }]);
        if all.len() as u64 > max {
            return Err((Rule::Counts, format!("{} messages are too many", all.len())));
        }
        let identify = |received: &Value| {
            let handle = received.get("handle").unwrap_or(&received["ReceiptHandle"]);
            let expected = |message: &Message| message.as_received(setup, queue, call);
            let body = contents.identify(&comparable(received.clone(), queue), expected)?;
            Ok((body, handle.as_str().filter(|_| input["take"] != true).map(str::to_owned)))
        };
        all.iter().map(identify).collect()
    }

    /// Whether a queue has a message that is due within the run, and was never received.
    pub(super) fn has_unseen(&self, queue: Queue) -> bool {
        self.queues[queue as usize].unseen().is_some()
    }

    pub(super) fn on_removed(&mut self, queue: Queue, body: &[u8]) {
        let due = &mut self.queues[queue as usize].due;
        let Some(namesakes) = due.get_mut(body) else { return };
        namesakes.removed += 1;
        if namesakes.removed == namesakes.messages.len() {
            due.remove(body);
        }
    }

    /// Whether a queue with these attributes has nothing more to deliver. Then all its messages must have come.
    pub(super) fn is_drained(&self, queue: Queue, attributes: &Value) -> Result<bool, Finding> {
        let contents @ Contents { deferred, is_loss_excused, .. } = &self.queues[queue as usize];
        let count = |it: &str| number(&attributes[format!("ApproximateNumberOfMessages{it}")]);
        let counts = ["", "NotVisible", "Delayed"].map(|it| count(it).unwrap_or(0));
        if counts[2] < *deferred {
            return Err((Rule::Conservation, format!("{deferred} messages must still be delayed")));
        }
        if *is_loss_excused || counts != [0, 0, *deferred] {
            return Ok(*is_loss_excused);
        }
        match contents.unseen() {
            Some(lost) => Err((Rule::Conservation, format!("this never came: {lost:?}"))),
            None => Ok(true),
        }
    }
}

impl Contents {
    fn unseen(&self) -> Option<&Message> {
        self.due.values().flat_map(|it| &it.messages).find(|it| !it.1).map(|it| &it.0)
    }

    /// The body of the stored message that was `received`.
    fn identify(
        &mut self,
        received: &Value,
        expected: impl Fn(&Message) -> Value,
    ) -> Result<Vec<u8>, Finding> {
        let mut nearest: Option<Vec<String>> = None;
        // A body begins with its number, so this usually finds the message at the first try.
        let text = received.to_string();
        let is_likely = |body: &[u8]| {
            let number = body.split_inclusive(|it| *it == b' ').next().unwrap_or_default();
            text.contains(&*String::from_utf8_lossy(number))
        };
        let (likely, others): (Vec<_>, Vec<_>) =
            self.due.iter_mut().partition(|it| is_likely(it.0));
        for (body, namesakes) in likely.into_iter().chain(others) {
            let mut is_found = false;
            for (message, is_seen) in &mut namesakes.messages {
                let found = differences("", &expected(message), received);
                (*is_seen, is_found) = (*is_seen || found.is_empty(), is_found || found.is_empty());
                nearest = nearest.into_iter().chain([found]).min_by_key(Vec::len);
            }
            if is_found {
                return Ok(body.clone());
            }
        }
        let nearest = nearest.map_or("none is due".to_owned(), |it| it.join(", "));
        Err((Rule::Integrity, format!("it has a message that is not due; nearest: {nearest}")))
    }
}

fn check_digests(entry: &Value, message: &Message, result: &Value) -> Result<(), Finding> {
    let system_attributes = Attribute::all_of(&entry["MessageSystemAttributes"]);
    let expected = [
        ("MD5OfMessageBody", Some(md5_of(&message.body))),
        ("MD5OfMessageAttributes", md5_of_attributes(&message.attributes)),
        ("MD5OfMessageSystemAttributes", md5_of_attributes(&system_attributes)),
    ];
    let actual = Value::from_iter(expected.iter().map(|(name, _)| (*name, result[name].clone())));
    expect(Rule::Integrity, &Value::from_iter(expected), &actual)
}
