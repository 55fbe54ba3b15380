//! The recorded requests and responses of HTTP clients, in SQS terms. All times are simulated microseconds.
//!
//! Plain data, independent of the types of the code under test. Next: `sdk`, which records it, and `judge`, which reads
//! it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

/// The timestamp of an event that never happens.
pub(super) const NEVER_US: u64 = u64::MAX;
pub(super) const SECOND_US: u64 = 1_000_000;

/// The queues of a run, which differ in how messages may leave them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TestQueue {
    /// Messages leave only when they are deleted.
    Standard,
    /// Clients purge this queue now and then.
    Purged,
    /// Clients delete this queue and create it again. They use only the SQS API on it, because a send through the plain
    /// HTTP API would create the queue.
    Recreated,
    Fifo,
    /// Moves a message to [`DeadLetters`](Self::DeadLetters) after [`Limits::receives_max`] deliveries.
    Redriven,
    DeadLetters,
    /// Drops a message after [`Limits::age_us`].
    Aging,
    /// Gets its messages from the run's topic.
    Subscriber(Subscriber),
}

/// The queues that subscribe to the run's topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subscriber {
    /// Takes every message, in the envelope of SNS.
    Everything,
    /// Its filter policy never changes.
    Steady,
    /// Its filter policy changes while clients publish.
    Changing,
}

impl Subscriber {
    pub(super) const ALL: [Self; 3] = [Self::Everything, Self::Steady, Self::Changing];
}

impl TestQueue {
    /// All queues that clients send to; each comes before its dead-letter queue.
    pub(super) const ALL: [Self; 7] = [
        Self::Standard,
        Self::Purged,
        Self::Recreated,
        Self::Fifo,
        Self::Redriven,
        Self::DeadLetters,
        Self::Aging,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Purged => "purged",
            Self::Recreated => "recreated",
            Self::Fifo => "ordered.fifo",
            Self::Redriven => "redriven",
            Self::DeadLetters => "dead-letters",
            Self::Aging => "aging",
            Self::Subscriber(Subscriber::Everything) => "everything",
            Self::Subscriber(Subscriber::Steady) => "steady",
            Self::Subscriber(Subscriber::Changing) => "changing",
        }
    }

    /// The queue to which this queue's messages were first sent; it differs only for the dead-letter queue.
    pub(super) fn source_queue(self) -> Self {
        if self == Self::DeadLetters { Self::Redriven } else { self }
    }
}

/// The redrive and retention limits with which the run's queues are configured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) receives_max: u64,
    pub(super) age_us: u64,
}

/// The payload of a test message. In a FIFO queue it also serves as the deduplication id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Content {
    pub(super) body: u64,
    /// A message attribute.
    pub(super) customer: u64,
    pub(super) group: Option<u64>,
}

impl Content {
    /// The body as text, with characters that JSON, forms and XML must escape.
    pub(super) fn text(self) -> String {
        format!("{} <&\"é+>{}", self.body, "x".repeat(self.body as usize % 7 * 40))
    }

    /// The content of a delivered message; `None` if nobody can have sent it.
    pub(super) fn parse(text: &str, customer: &str, group: Option<&str>) -> Option<Self> {
        let content = Self {
            body: text.split(' ').next()?.parse().ok()?,
            customer: customer.parse().ok()?,
            group: group.map(str::parse).transpose().ok()?,
        };
        (content.text() == text).then_some(content)
    }
}

impl Content {
    pub(super) fn deduplication_id(&self) -> String {
        format!("{}-{}-{}", self.body, self.customer, self.group.unwrap_or_default())
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} for customer {}", self.body, self.customer)?;
        self.group.map_or(Ok(()), |group| write!(f, " in group {group}"))
    }
}

/// One message of a send request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SendEntry {
    pub(super) content: Content,
    pub(super) delay_s: u64,
}

/// A message as a receiver got it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Delivery {
    pub(super) id: String,
    pub(super) content: Content,
    pub(super) handle: String,
    pub(super) receive_count: u64,
}

/// How a receiver deletes or releases a message, or changes its visibility timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Settlement {
    Delete,
    ChangeVisibility {
        timeout_s: u64,
    },
    /// Makes the message available again after a delay. Only the plain HTTP API has this, not SQS.
    Nack {
        delay_s: u64,
    },
}

/// The operation that a call performs on its queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Send(Vec<SendEntry>),
    Receive {
        max: u64,
        visibility_s: u64,
        wait_s: u64,
    },
    Settle(Settlement, Vec<Delivery>),
    Purge,
    DeleteQueue,
    CreateQueue,
    /// Sets `MaximumMessageSize`, which is too high to affect any test message, to a value unique to this call.
    SetAttribute(u64),
    Describe,
    Topic(TopicAction),
}

/// A call of SNS. One that concerns all subscribers has the queue [`Subscriber::Everything`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TopicAction {
    Create,
    /// Subscribes the call's queue, with a filter policy that passes one customer, or without any.
    Subscribe {
        customer: Option<u64>,
    },
    SetFilter {
        subscription_arn: String,
        customer: u64,
    },
    Publish(Vec<Content>),
}

impl Action {
    pub(super) const fn stores_messages(&self) -> bool {
        matches!(self, Self::Send(_) | Self::Topic(TopicAction::Publish(_)))
    }

    pub(super) const fn changes_settings(&self) -> bool {
        match self {
            Self::CreateQueue | Self::DeleteQueue | Self::SetAttribute(_) => true,
            Self::Topic(action) => !matches!(action, TopicAction::Publish(_)),
            Self::Send(_)
            | Self::Receive { .. }
            | Self::Settle(..)
            | Self::Purge
            | Self::Describe => false,
        }
    }
}

/// The result of a call: a response that the client does not retry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    /// A message id for each entry.
    Sent(Vec<String>),
    Received(Vec<Delivery>),
    /// Whether each entry succeeded.
    Settled(Vec<bool>),
    Described(QueueDescription),
    /// The subscription's ARN.
    Subscribed(String),
    Done,
    NoQueue,
    /// The call has no effect, since its invocation id was used before.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct QueueDescription {
    pub(super) available: u64,
    pub(super) in_flight: u64,
    pub(super) delayed: u64,
    /// The queue's `MaximumMessageSize`; `None` from the plain HTTP API, which does not report it.
    pub(super) attribute: Option<u64>,
}

impl QueueDescription {
    pub(super) const fn total(self) -> u64 {
        self.available + self.in_flight + self.delayed
    }
}

/// The id by which a server recognises several attempts as retries of one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Invocation {
    pub(super) id: u64,
    /// Whether each attempt carries its attempt number in the `amz-sdk-request` header.
    pub(super) is_numbered: bool,
}

/// How an attempt ended for its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttemptResult {
    Answered {
        status: u16,
        closes: bool,
    },
    /// The client stopped waiting for the response.
    GaveUp,
    /// The connection was refused, or ended before the answer.
    Broken,
}

/// One HTTP request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) node: u64,
    /// When the attempt's connection was opened; earlier than `began_us` if a keep-alive connection was reused.
    pub(super) connected_us: u64,
    pub(super) began_us: u64,
    /// When the last byte of the request was written; `None` if it was not sent in full.
    pub(super) written_us: Option<u64>,
    pub(super) ended_us: u64,
    /// When the node could see that the client stopped waiting. Later than `ended_us` if the close was delayed.
    pub(super) closed_us: u64,
    pub(super) end: AttemptResult,
}

/// A call of an SDK, with all its attempts.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The number that identifies the call in the trace.
    pub(super) number: usize,
    pub(super) queue: TestQueue,
    pub(super) action: Action,
    pub(super) invocation: Option<Invocation>,
    /// The call's HTTP requests; at least one.
    pub(super) attempts: Vec<Attempt>,
    /// The answer to the last attempt, unless the client gave up.
    pub(super) reply: Option<Reply>,
}

/// One readiness check of a node (a request for `/readyz`), and its result.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadinessProbe {
    pub(super) node: u64,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    pub(super) is_ready: bool,
}

/// A graceful shutdown of a node, and its restart.
#[derive(Clone, Copy, Debug)]
pub(super) struct GracefulShutdown {
    pub(super) node: u64,
    pub(super) asked_us: u64,
    pub(super) restarted_us: u64,
}

/// A summary of the injected faults, which decides which guarantees clients may expect.
#[derive(Clone, Debug)]
pub(super) struct FaultSummary {
    pub(super) nodes: u64,
    /// Until this time, the only faults were graceful shutdowns and restarts.
    pub(super) calm_until_us: u64,
    /// Until this time, the only faults were cut links between nodes, and no cut was repaired.
    pub(super) steady_until_us: u64,
    /// Extra time allowed for an answer because of slow links, disks or processing.
    pub(super) slowness_us: u64,
    /// When each call that changes settings was in progress, by its number.
    pub(super) setting_changes_us: BTreeMap<usize, Range<u64>>,
    /// Until this time, a new leader may still be waiting for a faulty time server.
    pub(super) time_known_us: u64,
    pub(super) are_clocks_sound: bool,
    /// When a leader took office, resumed after a stall, or set its log time.
    pub(super) outages_us: Vec<u64>,
    pub(super) has_greedy_caller: bool,
    pub(super) stops: Vec<GracefulShutdown>,
}

/// The calls and health checks of a whole run. The run ends with a drain, which deletes messages until every queue
/// reports that it is empty.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) limits: Limits,
    /// Sorted by the time at which they ended.
    pub(super) calls: Vec<Call>,
    /// Sorted by the time at which they ended.
    pub(super) probes: Vec<ReadinessProbe>,
}

fn comma_separated(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for SendEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.delay_s {
            0 => self.content.fmt(f),
            delay_s => write!(f, "{} (delay {delay_s} s)", self.content),
        }
    }
}

impl fmt::Display for Settlement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delete => f.write_str("delete"),
            Self::ChangeVisibility { timeout_s } => {
                write!(f, "set a visibility timeout of {timeout_s} s for")
            }
            Self::Nack { delay_s } => write!(f, "nack, with a delay of {delay_s} s,"),
        }
    }
}

impl fmt::Display for TopicAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create => f.write_str("create the topic"),
            Self::Subscribe { customer: None } => f.write_str("subscribe"),
            Self::Subscribe { customer: Some(customer) } => {
                write!(f, "subscribe, with a filter for customer {customer}")
            }
            Self::SetFilter { customer, .. } => write!(f, "set the filter to customer {customer}"),
            Self::Publish(contents) => write!(f, "publish messages {}", comma_separated(contents)),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(entries) => write!(f, "send messages {}", comma_separated(entries)),
            Self::Receive { max, visibility_s, wait_s } => write!(
                f,
                "receive up to {max} messages, visibility timeout {visibility_s} s, long poll {wait_s} s"
            ),
            Self::Settle(settlement, deliveries) => {
                write!(f, "{settlement} messages {}", comma_separated(deliveries))
            }
            Self::Purge => f.write_str("purge"),
            Self::DeleteQueue => f.write_str("delete the queue"),
            Self::CreateQueue => f.write_str("create the queue"),
            Self::SetAttribute(bytes) => write!(f, "set MaximumMessageSize to {bytes}"),
            Self::Describe => f.write_str("describe the queue"),
            Self::Topic(action) => action.fmt(f),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sent(ids) => write!(f, "sent, with the ids {}", comma_separated(ids)),
            Self::Received(deliveries) if deliveries.is_empty() => f.write_str("no messages"),
            Self::Received(deliveries) => {
                write!(f, "received messages {}", comma_separated(deliveries))
            }
            Self::Settled(results) => {
                write!(
                    f,
                    "{} of {} succeeded",
                    results.iter().filter(|ok| **ok).count(),
                    results.len()
                )
            }
            Self::Described(QueueDescription { available, in_flight, delayed, .. }) => {
                write!(f, "{available} available, {in_flight} in flight, {delayed} delayed")
            }
            Self::Subscribed(arn) => write!(f, "subscribed as {arn}"),
            Self::Done => f.write_str("done"),
            Self::NoQueue => f.write_str("the queue does not exist"),
            Self::Refused => f.write_str("refused: the invocation id was used before"),
        }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, took_us) = (self.node, self.ended_us - self.began_us);
        match self.end {
            AttemptResult::Answered { status, .. } => {
                write!(f, "n{node} responds with HTTP {status}")?
            }
            AttemptResult::GaveUp => write!(f, "the request to n{node} times out")?,
            AttemptResult::Broken => write!(f, "the connection to n{node} fails")?,
        }
        write!(f, " after {took_us} µs")
    }
}

impl fmt::Display for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (id {}, delivery {})", self.content, self.id, self.receive_count)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call {} ({}: {})", self.number, self.queue.name(), self.action)
    }
}
