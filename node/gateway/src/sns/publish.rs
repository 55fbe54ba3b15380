//! `Publish` and `PublishBatch`: the valid entries go into the log as one transaction.

use super::{arn, topic_attributes, topics};
use crate::aws::call::Call;
use crate::aws::content::{Attribute, add_trace_header, fifo_options, tenant_header};
use crate::aws::envelope;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::input::Value;
use crate::aws::invocation::{Invocation, store_under_fresh_ids};
use crate::aws::names::{check_id, sequence_number};
use crate::aws::output::Output;
use crate::topic_cache::PublishRules;
use client::{Accepted, NewMessage, Precondition, QueueError, SendOptions, TopicDescription};

/// With their types they take 60 of a message's 64 headers.
const ATTRIBUTES_MAX: usize = 30;
const SUBJECT_CHARACTERS_MAX: usize = 100;

pub(super) async fn publish<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let given = |name| Ok::<_, Error>(call.input.text(name)?.filter(|it| !it.is_empty()));
    if given("PhoneNumber")?.is_some() {
        return Err(Error::invalid_parameter("PhoneNumber Reason: There is no SMS"));
    }
    let has_target = match (given("TopicArn")?, given("TargetArn")?) {
        (Some(topic), Some(target)) if topic != target => {
            return Err(Error::invalid_parameter(
                "TargetArn Reason: Give TopicArn or TargetArn, not both",
            ));
        }
        (_, target) => target.is_some(),
    };
    let topic = arn::topic(call.input, if has_target { "TargetArn" } else { "TopicArn" })?;
    let cache = &call.caller.topics;
    let read = async || {
        let rules = PublishRules::from_description(&topics::describe(call, &topic).await?);
        cache.insert(&topic, rules);
        Ok(rules)
    };
    call.run_with_settings(cache.find(&topic), read, async |rules| {
        publish_by(call, &topic, *rules).await
    })
    .await
}

async fn publish_by<'a>(call: &Call<'a>, topic: &str, rules: PublishRules) -> Result<Output<'a>> {
    let (entries, invocation, arn) =
        (call.entries()?, Invocation::from_call(call), call.topic_arn(topic));
    let (mut messages, mut valid, mut checked, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
    for entry in &entries {
        rules.check_ids(entry.input)?;
        checked.push(match rules.parse(&arn, entry.input, &mut bytes) {
            Ok((mut message, options)) => {
                let names = [topic, entry.id, options.group.as_deref().unwrap_or_default(), ""];
                message.id = invocation.map(|invocation| invocation.message_id(names, &message));
                // After the id is computed, since each attempt may have another trace.
                add_trace_header(call.request, &mut message);
                valid.push((entry.input, message.id));
                messages.push((message, options));
                Ok(())
            }
            Err(error) if error.kind == Kind::ParameterValueInvalid || !call.is_batch() => {
                return Err(error);
            }
            Err(error) => Err(error),
        });
    }
    if bytes > rules.bytes_max {
        return Err(Error::batch_too_long(bytes, rules.bytes_max));
    }
    let mut accepted = match messages.is_empty() {
        true if topics::describe(call, topic).await?.revision == rules.revision => Vec::new(),
        true => return Err(Error::concurrent_modification()),
        false => store(call, topic, Precondition::Revision(rules.revision), messages).await?,
    };
    if invocation.is_some_and(|it| it.is_first) {
        let parse = |input: &Value<'_>| rules.parse(&arn, input, &mut 0);
        let store = async |messages| store(call, topic, Precondition::Exists, messages).await;
        store_under_fresh_ids(call, &valid, &mut accepted, parse, store).await?;
    }
    if !call.is_batch() {
        let mut output = call.output();
        rules.write(&mut output, &accepted[0]);
        return Ok(output);
    }
    let mut accepted = accepted.into_iter();
    let mut next = |()| accepted.next().expect("one for each message");
    let results = Vec::from_iter(checked.into_iter().map(|it| it.map(&mut next)));
    Ok(call.batch_output(&entries, &results, |output, it| rules.write(output, it)))
}

async fn store(
    call: &Call<'_>,
    topic: &str,
    precondition: Precondition,
    messages: Vec<(NewMessage, SendOptions)>,
) -> Result<Vec<Accepted>, QueueError> {
    let published =
        call.caller.client.topic(topic).provided(precondition).publish_many(messages).await?;
    Ok(published.into_iter().map(|it| it.accepted).collect())
}

impl PublishRules {
    fn from_description(TopicDescription { settings, revision, .. }: &TopicDescription) -> Self {
        Self {
            revision: *revision,
            is_fifo: topic_attributes::is_fifo(settings),
            deduplicates_by_content: topic_attributes::deduplicates_by_content(settings),
            deduplicates_by_group: topic_attributes::deduplicates_by_group(settings),
            bytes_max: topic_attributes::message_bytes_max(settings),
        }
    }

    /// Checks that an entry has the ids that the type of its topic calls for. This check fails the whole batch.
    fn check_ids(self, input: &Value<'_>) -> Result<()> {
        let has_id = input.text("MessageDeduplicationId")?.is_some();
        let reason = if self.is_fifo && input.text("MessageGroupId")?.is_none() {
            "The MessageGroupId parameter is required for FIFO topics"
        } else if self.is_fifo && !has_id && !self.deduplicates_by_content {
            "The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided \
             explicitly"
        } else if !self.is_fifo && has_id {
            "MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter that is not valid \
             for this topic type"
        } else {
            return Ok(());
        };
        Err(Error::invalid_parameter(reason))
    }

    /// Reads an entry, and adds its size to `batch_bytes`.
    fn parse(
        self,
        topic_arn: &str,
        input: &Value<'_>,
        batch_bytes: &mut usize,
    ) -> Result<(NewMessage, SendOptions)> {
        let attributes = Attribute::from_input(input.map("MessageAttributes")?, ATTRIBUTES_MAX)
            .map_err(|error| Kind::ParameterValueInvalid.with_message(error.message))?;
        let text = input.text("Message")?.unwrap_or_default();
        let bytes = text.len() + attributes.iter().map(Attribute::bytes).sum::<usize>();
        *batch_bytes += bytes;
        if bytes > self.bytes_max {
            return Err(Error::invalid_parameter("Message too long"));
        }
        let mut message = match input.text("MessageStructure")? {
            _ if text.is_empty() => return Err(Error::invalid_parameter("Empty message")),
            Some("json") => NewMessage::default().body(message_for_queues(text)?),
            _ => NewMessage::default().body(text),
        };
        attributes.iter().for_each(|attribute| attribute.add_to(&mut message.headers));
        let mut message = envelope::with_headers(message, topic_arn, parse_subject(input)?);
        let (group, id) = (input.text("MessageGroupId")?, input.text("MessageDeduplicationId")?);
        check_id("MessageGroupId", group)?;
        check_id("MessageDeduplicationId", id)?;
        let options = match group {
            Some(group) if self.is_fifo => {
                fifo_options(&mut message, group, id, self.deduplicates_by_group)
            }
            Some(group) => {
                message.headers.push(tenant_header(group));
                SendOptions::default().in_group(group)
            }
            None => SendOptions::default(),
        };
        Ok((message, options))
    }

    fn write(self, output: &mut Output<'_>, accepted: &Accepted) {
        output.text("MessageId", &uuid::Uuid::from_bytes(accepted.id.0).to_string());
        if self.is_fifo {
            output.text("SequenceNumber", &sequence_number(accepted.sent.receipt.position));
        }
    }
}

fn parse_subject<'a>(input: &'a Value<'_>) -> Result<Option<&'a str>> {
    let is_valid = |subject: &str| {
        (1..=SUBJECT_CHARACTERS_MAX).contains(&subject.chars().count())
            && !subject.contains(char::is_control)
    };
    match input.text("Subject")? {
        Some(subject) if !is_valid(subject) => Err(Error::invalid_parameter("Subject")),
        subject => Ok(subject),
    }
}

/// Chooses among the messages for each protocol that `MessageStructure=json` gives.
fn message_for_queues(json: &str) -> Result<String> {
    let wrong = |reason| Error::invalid_parameter(format_args!("Message Structure - {reason}"));
    let malformed = || wrong("JSON message body failed to parse");
    // This bounds the number of values before a tree of them is built.
    Value::from_json(json.as_bytes()).map_err(|_| malformed())?;
    let all: serde_json::Value = serde_json::from_str(json).map_err(|_| malformed())?;
    // Amazon ignores a value that is no string.
    let text = |key: &str| all[key].as_str().map(str::to_owned);
    let default = text("default").ok_or_else(|| wrong("No default entry in JSON message body"))?;
    Ok(text("sqs").unwrap_or(default))
}
