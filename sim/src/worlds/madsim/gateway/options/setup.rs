//! The queues and the topic to which generated requests go, with the settings that decide which are valid.

use super::super::sqs::ACCOUNT;
use crate::support::streams::Stream;
use serde_json::{Value, json};

/// The values of `MaximumMessageSize`: low, so that messages at the limit are cheap to simulate.
pub(super) const SIZE_LIMITS: [usize; 3] = [1_024, 2_000, 8_000];
pub(super) const DELAY_SECONDS_MAX: u64 = 900;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Queue {
    /// Gets the sends.
    Direct,
    /// Subscribes to the topic with `RawMessageDelivery`.
    Raw,
    /// Gets the publishes in envelopes.
    Wrapped,
}

impl Queue {
    pub(super) const ALL: [Self; 3] = [Self::Direct, Self::Raw, Self::Wrapped];
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Destination {
    Queue,
    Topic,
}

impl Destination {
    pub(super) const fn queues(self) -> &'static [Queue] {
        match self {
            Self::Queue => &[Queue::Direct],
            Self::Topic => &[Queue::Raw, Queue::Wrapped],
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// Holds for the direct queue and the topic, as do the next two.
    pub(super) is_fifo: bool,
    pub(super) deduplicates_by_content: bool,
    pub(super) deduplicates_by_group: bool,
    pub(super) has_fifo_subscribers: bool,
    /// Whether the direct queue has the longest `DelaySeconds`.
    pub(super) has_delay: bool,
    /// `MaximumMessageSize`, by [`Destination`].
    pub(super) bytes_max: [usize; 2],
    /// The caller's name in a secured cluster.
    pub(super) user: Option<String>,
}

impl Setup {
    pub(super) fn draw(seed: u64, user: Option<String>) -> Self {
        let stream = &mut Stream::new(seed, "options setup");
        let is_fifo = stream.one_in(2);
        Self {
            is_fifo,
            deduplicates_by_content: is_fifo && stream.one_in(2),
            deduplicates_by_group: is_fifo && stream.one_in(2),
            has_fifo_subscribers: is_fifo && !stream.one_in(3),
            has_delay: !is_fifo && stream.one_in(4),
            bytes_max: [stream.pick(&SIZE_LIMITS), stream.pick(&SIZE_LIMITS)],
            user,
        }
    }

    pub(super) fn is_grouped(&self, queue: Queue) -> bool {
        if queue == Queue::Direct { self.is_fifo } else { self.has_fifo_subscribers }
    }

    pub(super) fn name(&self, queue: Queue) -> String {
        format!("{queue:?}{}", if self.is_grouped(queue) { ".fifo" } else { "" })
    }

    pub(super) fn url(&self, queue: Queue) -> String {
        format!("http://sqs.test/{ACCOUNT}/{}", self.name(queue))
    }

    pub(super) fn topic(&self) -> &'static str {
        if self.is_fifo { "options.fifo" } else { "options" }
    }

    pub(super) fn topic_arn(&self) -> String {
        format!("arn:aws:sns:us-east-1:{ACCOUNT}:{}", self.topic())
    }

    /// The parameters of `CreateQueue`.
    pub(super) fn queue_parameters(&self, queue: Queue) -> Value {
        let is_direct = queue == Queue::Direct;
        let attributes = [
            (true, "VisibilityTimeout", "2"),
            (self.is_grouped(queue), "FifoQueue", "true"),
            (is_direct, "MaximumMessageSize", &self.bytes_max[0].to_string()),
            (is_direct && self.has_delay, "DelaySeconds", &DELAY_SECONDS_MAX.to_string()),
            (is_direct && self.deduplicates_by_content, "ContentBasedDeduplication", "true"),
            (is_direct && self.deduplicates_by_group, "DeduplicationScope", "messageGroup"),
        ];
        let pairs = attributes.iter().filter(|it| it.0);
        let pairs = pairs.map(|(_, name, value)| json!({"Name": name, "Value": value}));
        json!({"QueueName": self.name(queue), "Attributes": Value::from_iter(pairs)})
    }

    /// The parameters of `CreateTopic`.
    pub(super) fn topic_parameters(&self) -> Value {
        let attributes = [
            (true, "MaximumMessageSize", &*self.bytes_max[1].to_string()),
            (self.is_fifo, "FifoTopic", "true"),
            (self.deduplicates_by_content, "ContentBasedDeduplication", "true"),
            (self.deduplicates_by_group, "FifoThroughputScope", "MessageGroup"),
        ];
        let pairs = attributes.iter().filter(|it| it.0);
        let pairs = pairs.map(|(_, key, value)| json!({"key": key, "value": value}));
        json!({"Name": self.topic(), "Attributes": Value::from_iter(pairs)})
    }

    /// The parameters of `Subscribe`.
    pub(super) fn subscription_parameters(&self, queue: Queue) -> Value {
        json!({
            "TopicArn": self.topic_arn(),
            "Protocol": "sqs",
            "Endpoint": format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{}", self.name(queue)),
            "Attributes": [{"key": "RawMessageDelivery", "value": queue == Queue::Raw}],
        })
    }
}
