//! Encodes actions on the run's topic as requests of SNS, and parses the responses.

use super::history::{Content, Reply, TestQueue, TopicAction};
use super::http::{Request, Response};
use super::sqs::{ACCOUNT, form_request};

const TOPIC: &str = "events";

pub(super) fn request(queue: TestQueue, action: &TopicAction) -> Request {
    let arn = |service, name| format!("arn:aws:{service}:us-east-1:{ACCOUNT}:{name}");
    let policy = |customer| format!(r#"{{"customer":["{customer}"]}}"#);
    let mut pairs = Vec::new();
    let mut add = |name: &str, value: &str| pairs.push((name.to_owned(), value.to_owned()));
    add("Version", "2010-03-31");
    match action {
        TopicAction::Create => {
            add("Action", "CreateTopic");
            add("Name", TOPIC);
        }
        TopicAction::Subscribe { customer } => {
            add("Action", "Subscribe");
            add("TopicArn", &arn("sns", TOPIC));
            add("Protocol", "sqs");
            add("Endpoint", &arn("sqs", queue.name()));
            if let Some(customer) = customer {
                add("Attributes.entry.1.key", "FilterPolicy");
                add("Attributes.entry.1.value", &policy(customer));
                add("Attributes.entry.2.key", "RawMessageDelivery");
                add("Attributes.entry.2.value", "true");
            }
        }
        TopicAction::SetFilter { subscription_arn, customer } => {
            add("Action", "SetSubscriptionAttributes");
            add("SubscriptionArn", subscription_arn);
            add("AttributeName", "FilterPolicy");
            add("AttributeValue", &policy(customer));
        }
        TopicAction::Publish(contents) => {
            add("TopicArn", &arn("sns", TOPIC));
            if let [content] = contents[..] {
                add("Action", "Publish");
                add_message(content, &mut add);
            } else {
                add("Action", "PublishBatch");
                for (content, number) in contents.iter().zip(1..) {
                    let mut add = |name: &str, value: &str| {
                        add(&format!("PublishBatchRequestEntries.member.{number}.{name}"), value);
                    };
                    add("Id", &number.to_string());
                    add_message(*content, &mut add);
                }
            }
        }
    }
    form_request(pairs)
}

fn add_message(content: Content, add: &mut impl FnMut(&str, &str)) {
    add("Message", &content.text());
    add("MessageAttributes.entry.1.Name", "customer");
    add("MessageAttributes.entry.1.Value.DataType", "String");
    add("MessageAttributes.entry.1.Value.StringValue", &content.customer.to_string());
}

/// Parses the reply to an action; `None` if SNS never gives this response to it.
pub(super) fn reply(
    action: &TopicAction,
    Response { status, body, .. }: &Response,
) -> Option<Reply> {
    let texts = |element: &str| {
        let texts = body.split('<').filter_map(|it| it.strip_prefix(element)?.strip_prefix('>'));
        Vec::from_iter(texts.map(str::to_owned))
    };
    match action {
        _ if *status != 200 => None,
        TopicAction::Create | TopicAction::SetFilter { .. } => Some(Reply::Done),
        TopicAction::Subscribe { .. } => texts("SubscriptionArn").pop().map(Reply::Subscribed),
        TopicAction::Publish(contents) => {
            Some(texts("MessageId")).filter(|ids| ids.len() == contents.len()).map(Reply::Sent)
        }
    }
}
