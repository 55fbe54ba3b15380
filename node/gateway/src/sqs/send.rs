//! `SendMessage` and `SendMessageBatch`: the valid entries go into the log as one operation.

use super::attributes::{self, DELAY_SECONDS_ATTRIBUTE, MAX_MESSAGE_SIZE_ATTRIBUTE};
use crate::aws::call::Call;
use crate::aws::content::{
    Attribute, Digest, TRACE_HEADER, add_trace_header, check_characters, fifo_options,
    tenant_header,
};
use crate::aws::error::{Error, Result};
use crate::aws::input::Value;
use crate::aws::invocation::{Invocation, store_under_fresh_ids};
use crate::aws::names::{UuidText, check_id, sequence_number};
use crate::aws::output::Output;
use client::{
    Accepted, Description, Message, NewMessage, Precondition, QueueSettings, SendOptions,
};

const ATTRIBUTES_MAX: usize = 10;
const BATCH_BYTES_MAX: usize = 1 << 20;
const WRONG_QUEUE_TYPE_MESSAGE: &str =
    "The request include parameter that is not valid for this queue type.";

/// The rules for validating and deduplicating sends, derived from the queue's settings.
struct SendRules {
    is_fifo: bool,
    deduplicates_by_content: bool,
    deduplicates_by_group: bool,
    delay_seconds: u32,
    bytes_max: usize,
}

struct Digests {
    body: Digest,
    attributes: Option<Digest>,
    system_attributes: Option<Digest>,
}

pub(super) async fn send<'a>(call: &Call<'a>, queue: &Description) -> Result<Output<'a>> {
    let (rules, entries) = (SendRules::new(&queue.settings), call.entries()?);
    let invocation = Invocation::from_call(call);
    let (count, mut bytes) = (entries.len(), 0);
    let (mut messages, mut valid, mut checked) =
        (Vec::with_capacity(count), Vec::with_capacity(count), Vec::with_capacity(count));
    for entry in &entries {
        rules.require_fifo_ids(call, entry.input)?;
        checked.push(rules.parse_content(entry.input, &mut bytes).and_then(
            |(mut message, digests)| {
                let options = rules.parse_send_options(entry.input, &mut message)?;
                let delay = entry.input.text("DelaySeconds")?.unwrap_or_default();
                let group = options.group.as_deref().unwrap_or_default();
                let names = [&queue.info.name, entry.id, group, delay];
                message.id = invocation.map(|invocation| invocation.message_id(names, &message));
                // Add the trace header after the message id is computed: tracers and load balancers give each attempt a
                // different header.
                add_trace_header(call.request, &mut message);
                valid.push((entry.input, message.id));
                messages.push((message, options));
                Ok(digests)
            },
        ));
    }
    if call.is_batch() && bytes > BATCH_BYTES_MAX {
        return Err(Error::batch_too_long(bytes, BATCH_BYTES_MAX));
    }
    let mut accepted = match messages.is_empty() {
        true => call.check_revision_is_current(queue).await.map(|()| Vec::new())?,
        false => call.queue_at_revision(queue).send_many(messages).await?,
    };
    if invocation.is_some_and(|it| it.is_first) && accepted.iter().any(|it| it.sent.duplicate) {
        let parse = |input: &Value<'_>| {
            let (mut message, _) = rules.parse_content(input, &mut 0)?;
            rules.parse_send_options(input, &mut message).map(|options| (message, options))
        };
        let queue = call.caller.client.queue(&queue.info.name).provided(Precondition::Exists);
        let store = async |messages| queue.send_many(messages).await;
        Box::pin(store_under_fresh_ids(call, &valid, &mut accepted, parse, store)).await?;
    }
    let mut accepted = accepted.into_iter();
    let mut with_receipt = |digests| (digests, accepted.next().expect("one for each message"));
    let mut results: Vec<_> = checked.into_iter().map(|it| it.map(&mut with_receipt)).collect();
    if call.is_batch() {
        return Ok(call.batch_output(&entries, &results, |output, it| rules.write(output, it)));
    }
    let mut output = call.output();
    rules.write(&mut output, &results.remove(0)?);
    Ok(output)
}

impl SendRules {
    fn new(settings: &QueueSettings) -> Self {
        let is = |name, value| settings.attributes.get(name).is_some_and(|set| set == value);
        Self {
            is_fifo: settings.grouped,
            deduplicates_by_content: is(attributes::CONTENT_DEDUPLICATION, "true"),
            deduplicates_by_group: is(attributes::DEDUPLICATION_SCOPE, "messageGroup"),
            delay_seconds: DELAY_SECONDS_ATTRIBUTE.value_in(settings),
            bytes_max: MAX_MESSAGE_SIZE_ATTRIBUTE.value_in(settings) as usize,
        }
    }

    /// Checks that an entry for a FIFO queue has its group and deduplication ids. Unlike the other checks of an entry,
    /// this one fails the whole batch.
    fn require_fifo_ids(&self, call: &Call<'_>, input: &Value<'_>) -> Result<()> {
        if self.is_fifo && input.text("MessageGroupId")?.is_none() {
            let missing = Error::missing("MessageGroupId");
            return Err(if call.is_batch() { Error::invalid(missing.message) } else { missing });
        }
        let needs_id = self.is_fifo && !self.deduplicates_by_content;
        if needs_id && input.text("MessageDeduplicationId")?.is_none() {
            return Err(Error::invalid(
                "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided \
                 explicitly",
            ));
        }
        Ok(())
    }

    /// Reads the body and the attributes, and adds their size to `batch_bytes`.
    fn parse_content(
        &self,
        input: &Value<'_>,
        batch_bytes: &mut usize,
    ) -> Result<(NewMessage, Digests)> {
        let body = input.required("MessageBody")?;
        let attributes = Attribute::from_input(input.map("MessageAttributes")?, ATTRIBUTES_MAX)?;
        let bytes = body.len() + attributes.iter().map(Attribute::bytes).sum::<usize>();
        *batch_bytes += bytes;
        if bytes > self.bytes_max {
            return Err(Error::invalid(format!(
                "One or more parameters are invalid. Reason: Message must be shorter than {} bytes.",
                self.bytes_max
            )));
        }
        check_characters(body)?;
        let mut message = NewMessage::default().body(body);
        attributes.iter().for_each(|attribute| attribute.add_to(&mut message.headers));
        let system_attributes =
            Attribute::from_input(input.map("MessageSystemAttributes")?, ATTRIBUTES_MAX)?;
        for Attribute { name, kind, text, .. } in &system_attributes {
            if (*name, *kind) != ("AWSTraceHeader", "String") {
                let rule = "The only system attribute is AWSTraceHeader, of the type String.";
                return Err(Error::invalid_parameter_value("MessageSystemAttributes", name, rule));
            }
            message = message.header(TRACE_HEADER, *text);
        }
        let digests = Digests {
            body: Digest::of_body(body),
            attributes: Digest::from_attributes(&attributes),
            system_attributes: Digest::from_attributes(&system_attributes),
        };
        Ok((message, digests))
    }

    /// Reads the delay and the ids, and adds the headers from which receivers get the ids back.
    fn parse_send_options(
        &self,
        input: &Value<'_>,
        message: &mut NewMessage,
    ) -> Result<SendOptions> {
        let (group, id) = (input.text("MessageGroupId")?, input.text("MessageDeduplicationId")?);
        check_id("MessageGroupId", group)?;
        check_id("MessageDeduplicationId", id)?;
        let delay = input.number("DelaySeconds", DELAY_SECONDS_ATTRIBUTE.range())?;
        let delayed = |options: SendOptions, seconds| match (seconds, self.delay_seconds) {
            (0, 0) => options,
            _ => options.delayed(u64::from(seconds) * 1_000),
        };
        let Some(group) = group.filter(|_| self.is_fifo) else {
            if let Some(id) = id {
                return Err(Error::invalid_parameter_value(
                    "MessageDeduplicationId",
                    id,
                    WRONG_QUEUE_TYPE_MESSAGE,
                ));
            }
            message.headers.extend(group.map(Message::group_header));
            message.headers.extend(group.map(tenant_header));
            return Ok(delayed(SendOptions::default(), delay.unwrap_or(self.delay_seconds)));
        };
        if let Some(delay @ 1..) = delay {
            return Err(Error::invalid_parameter_value(
                "DelaySeconds",
                &delay.to_string(),
                WRONG_QUEUE_TYPE_MESSAGE,
            ));
        }
        let options = fifo_options(message, group, id, self.deduplicates_by_group);
        Ok(delayed(options, self.delay_seconds))
    }

    fn write(&self, output: &mut Output<'_>, (digests, accepted): &(Digests, Accepted)) {
        let Digests { body, attributes, system_attributes: system } = digests;
        output.text("MessageId", UuidText::of(uuid::Uuid::from_bytes(accepted.id.0)).as_str());
        output.text("MD5OfMessageBody", body.as_str());
        output
            .write_optional_text("MD5OfMessageAttributes", attributes.as_ref().map(Digest::as_str));
        output.write_optional_text(
            "MD5OfMessageSystemAttributes",
            system.as_ref().map(Digest::as_str),
        );
        if self.is_fifo {
            output.text("SequenceNumber", &sequence_number(accepted.sent.receipt.position));
        }
    }
}
