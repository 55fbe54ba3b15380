//! `ReceiveMessage`: long-polls for messages, leases them, and returns each with the requested attributes.

use super::attributes::{RECEIVE_WAIT_SECONDS, VISIBILITY_TIMEOUT};
use crate::aws::call::Call;
use crate::aws::content::{self, DEDUPLICATION_HEADER, Digest, TRACE_HEADER};
use crate::aws::envelope;
use crate::aws::error::Result;
use crate::aws::invocation::hash_to_call_id;
use crate::aws::names::{
    AWS_ACCOUNT_ID, Receipt, TokenCodec, UuidText, check_id, sequence_number, uuid_of,
};
use crate::aws::output::Output;
use crate::poll;
use crate::receive::{Receive, settle};
use client::{Delivery, Description, Precondition, ReceiveMode, Received, Settlement};
use engine::ids::Position;
use std::time::Duration;

/// What a message without attributes has in an answer, beside its body.
const MESSAGE_USUAL_OVERHEAD_BYTES: usize = 256;

/// Writes received messages with the attributes that the request asked for.
struct MessageFormatter<'a> {
    call: &'a Call<'a>,
    queue: &'a Description,
    seal: TokenCodec,
    lease_millis: u64,
    system_names: Vec<&'a str>,
    patterns: Vec<&'a str>,
}

pub(super) async fn receive<'a>(call: &Call<'a>, queue: &Description) -> Result<Output<'a>> {
    let (input, settings) = (call.input, &queue.settings);
    let visibility = input.number("VisibilityTimeout", VISIBILITY_TIMEOUT.range())?;
    let visibility = u64::from(visibility.unwrap_or(VISIBILITY_TIMEOUT.value_in(settings)));
    let wait = input
        .number("WaitTimeSeconds", RECEIVE_WAIT_SECONDS.range())?
        .unwrap_or(RECEIVE_WAIT_SECONDS.value_in(settings));
    let attempt_id = input.text("ReceiveRequestAttemptId")?;
    check_id("ReceiveRequestAttemptId", attempt_id)?;
    let attempt_id = attempt_id.filter(|_| settings.grouped);
    let mut system_names = input.text_list("MessageSystemAttributeNames")?;
    system_names.extend(input.text_list("AttributeNames")?);
    let (seal, patterns) =
        (call.token_codec(&queue.info.name), input.text_list("MessageAttributeNames")?);
    let lease_millis = (visibility * 1_000).max(1);
    let format = MessageFormatter { call, queue, seal, lease_millis, system_names, patterns };
    let receive = Receive {
        queue: &queue.info.name,
        precondition: Precondition::Revision(queue.revision),
        max: input.number("MaxNumberOfMessages", 1..=10)?.unwrap_or(1),
        mode: ReceiveMode::Lease { millis: lease_millis },
        id: attempt_id.map(|id| hash_to_call_id([call.caller.name.as_bytes(), id.as_bytes()])),
        worker: "",
    };
    let wait = Duration::from_secs(wait.into()).saturating_sub(call.began.elapsed());
    let (messages, leases) = poll::receive(call.caller, receive, wait).await?;
    let mut output = call.output();
    if visibility == 0 && !messages.is_empty() {
        // With a visibility timeout of 0, release the messages at once: the client's next receive could come before
        // even the shortest lease ends. If the release fails, the lease has ended anyway.
        let release = Settlement::Release { delay_millis: 0 };
        let _ = settle(&call.caller.client.queue(receive.queue), &messages, release).await;
        leases.cancel_release_on_drop();
    } else {
        output.leases = leases;
    }
    let bodies = messages.iter().map(|it| it.delivery.message.body.len());
    output.reserve(bodies.map(|bytes| bytes + MESSAGE_USUAL_OVERHEAD_BYTES).sum());
    output.list(["Messages", "Message"], &messages, |output, message| {
        output.object(|output| format.write(output, message));
    });
    Ok(output)
}

impl MessageFormatter<'_> {
    fn write(&self, output: &mut Output<'_>, received: &Received) {
        let message = &received.delivery.message;
        let (body, attributes) = match received.origin.filter(|origin| origin.wrapped) {
            Some(origin) => (envelope::wrap(self.call, received, origin).into(), Vec::new()),
            None => {
                let text = str::from_utf8(&message.body).ok();
                let text = text.filter(|text| content::check_characters(text).is_ok());
                content::body_and_attributes(message, text, |name| {
                    self.is_attribute_requested(name)
                })
            }
        };
        output.text("MessageId", message_id(received).as_str());
        output.text("ReceiptHandle", &self.receipt_handle(&received.delivery));
        output.text("MD5OfBody", Digest::of_body(&body).as_str());
        output.text("Body", &body);
        output.attributes(self.system_attributes(received));
        let digest = Digest::from_attributes(&attributes);
        output.write_optional_text("MD5OfMessageAttributes", digest.as_ref().map(Digest::as_str));
        let named = attributes.iter().map(|attribute| (attribute.name, attribute));
        output.map(
            ["MessageAttributes", "MessageAttribute", "Name"],
            named,
            |output, attribute| {
                output.object(|output| {
                    output.text(content::value_field_name(attribute.kind), attribute.text);
                    output.text("DataType", attribute.kind);
                });
            },
        );
    }

    fn receipt_handle(&self, delivery: &Delivery) -> String {
        let until_millis = self.call.caller.utc_millis(delivery.leased_until);
        let received_millis = Some(until_millis.saturating_sub(self.lease_millis));
        self.seal.encode_receipt(Receipt { handle: delivery.handle, received_millis })
    }

    fn is_attribute_requested(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| match pattern.strip_suffix(".*") {
            Some(prefix) => name.starts_with(prefix),
            None => ["All", "*", name].contains(pattern),
        })
    }

    fn system_attributes(&self, received: &Received) -> Vec<(&'static str, String)> {
        if self.system_names.is_empty() {
            return Vec::new();
        }
        let Received { delivery, stamp, first_delivered, origin, .. } = received;
        let Delivery { handle, message, attempt, .. } = delivery;
        let header = |name| message.headers.iter().find(|it| it.0 == name).map(|it| it.1.clone());
        let sender = if message.from.is_empty() { AWS_ACCOUNT_ID } else { &message.from };
        let source = received.source.as_ref();
        let is_fifo = self.queue.settings.grouped;
        let mut all = Vec::new();
        let mut add = |name, value: &dyn Fn() -> Option<String>| {
            if self.system_names.iter().any(|wanted| ["All", name].contains(wanted)) {
                all.extend(value().map(|value| (name, value)));
            }
        };
        add("SenderId", &|| Some(sender.to_owned()));
        add("SentTimestamp", &|| Some(self.call.caller.utc_millis(*stamp).to_string()));
        add("ApproximateFirstReceiveTimestamp", &|| {
            Some(self.call.caller.utc_millis(*first_delivered).to_string())
        });
        add("ApproximateReceiveCount", &|| Some(attempt.to_string()));
        add("AWSTraceHeader", &|| header(TRACE_HEADER));
        add("DeadLetterQueueSourceArn", &|| source.map(|source| self.call.queue_arn(source)));
        add("MessageGroupId", &|| message.group().or(message.tenant()).map(Into::into));
        add("MessageDeduplicationId", &|| match source.is_some() && is_fifo {
            // For a FIFO dead letter, report the message id as its deduplication id: tools resend a dead letter under
            // this value, and its source queue might drop it as a duplicate under the original deduplication id.
            true => Some(message_id(received).as_str().to_owned()),
            false => header(DEDUPLICATION_HEADER).filter(|_| is_fifo || origin.is_none()),
        });
        let position = origin.map_or(handle.0.position, |origin| origin.position);
        add("SequenceNumber", &|| is_fifo.then(|| sequence_number(position)));
        all
    }
}

/// Each copy has an id of its own. Copies of one publish can meet in a dead-letter queue, and clients name the entries
/// of a batch by these ids.
fn message_id(received: &Received) -> UuidText {
    let Delivery { message, handle, .. } = &received.delivery;
    if received.origin.is_none() {
        return UuidText::of(uuid::Uuid::from_bytes(message.id.0));
    }
    let Position { index, offset } = handle.0.position;
    let parts = [&message.id.0[..], &index.0.to_le_bytes(), &offset.to_le_bytes()];
    UuidText::of(uuid_of(hash_to_call_id(parts).0))
}
