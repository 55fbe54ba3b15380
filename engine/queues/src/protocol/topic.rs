//! Topics and their subscriptions: settings, the operations that change them, and the answers.
//!
//! ```text
//!  topic operation   | tag 11 | version 1 | the operation in bincode |
//!  with a consent    | tag 11 | version 2 | the same | the consent |
//! ```
//!
//! Next: `transaction` for publishing, `pattern` for subjects, `verbs::topics` for the effects.

use super::consent::Consent;
use super::invalid::{BadValue, Invalid};
use super::message::Message;
use super::operation::{CallId, Precondition};
use super::pattern;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::fmt;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::{encoding, limits};

const TAG_TOPIC_OPERATION: u8 = 11;
const PREFIX: [u8; 2] = [TAG_TOPIC_OPERATION, 1];
const PREFIX_WITH_CONSENT: [u8; 2] = [TAG_TOPIC_OPERATION, 2];

/// The header that holds a message's subject: up to 255 bytes of words, parted by dots.
pub const SUBJECT_HEADER: &str = "posthaste:subject";

/// All settings of a topic. With any of the three limits it retains its messages for replay, and drops the oldest.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TopicSettings {
    /// How long a message is retained: 1 ms to 100 years.
    pub max_age_millis: Option<u64>,
    /// The most bytes of encoded messages that are retained; at least 1.
    pub max_bytes: Option<u64>,
    /// The most messages that are retained; at least 1.
    pub max_messages: Option<u64>,
    /// Metadata stored for gateways, such as the one for SNS. At most 64 KiB together with the tags.
    pub attributes: BTreeMap<String, String>,
    /// User-defined labels; the engine never interprets them.
    pub tags: BTreeMap<String, String>,
}

/// Where a subscription leads, or a transaction puts a message. Queues and topics have separate names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Target {
    /// The queue of this name.
    Queue(String),
    /// The topic of this name.
    Topic(String),
}

/// What a subscription takes, and where it leads.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct SubscriptionSettings {
    /// The queue that gets the copies, or the topic whose subscriptions are tried next. It never changes.
    pub target: Target,
    /// The subjects to take: words parted by dots, where `*` is one word and `#` any number. `None` takes all.
    pub pattern: Option<String>,
    /// Up to 16 conditions on headers.
    pub conditions: Vec<Condition>,
    /// Whether one of the conditions suffices. Otherwise all must hold.
    pub any_condition: bool,
    /// A filter policy. Publishers evaluate it, so no other topic may forward to this one.
    pub filter: Option<Filter>,
    /// The queue that gets the copy while the target does not exist.
    pub fallback: Option<String>,
    /// Whether SQS clients receive the copies in the JSON envelope of SNS.
    pub wrapped: bool,
    /// Whether the subscription stays when its target is deleted. Its target is then not created either.
    pub outlives_target: bool,
    /// Metadata stored for gateways. At most 64 KiB.
    pub attributes: BTreeMap<String, String>,
}

/// A condition on the headers of a message. Name and value take at most 1 KiB together.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Condition {
    /// A header of this name has this value.
    Equals(String, String),
    /// The value of a header of this name begins so.
    Prefix(String, String),
    /// There is a header of this name.
    Present(String),
    /// There is no header of this name.
    Absent(String),
}

/// A filter policy of SNS. The cluster stores it and never reads it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Filter {
    /// The policy as JSON, at most 64 KiB.
    pub policy: String,
    /// The part of a message that the policy describes.
    pub scope: FilterScope,
}

/// The part of a message that a [`Filter`] describes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum FilterScope {
    /// Its headers, which are the message attributes of SNS.
    #[default]
    Attributes,
    /// Its body, which has to be a JSON object.
    Body,
}

/// Where a subscription continues among the messages that its topic retains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum SeekTo {
    /// At the oldest.
    Start,
    /// At the first that was stored at or after this time, in milliseconds since 1970.
    UnixMillis(u64),
    /// At the first that was stored within this many milliseconds before now.
    MillisAgo(u64),
    /// At the first whose receipt has this position or a later one.
    Position(Position),
    /// With the next publish; ends a replay.
    Now,
}

/// A change of one topic or of its subscriptions. Since level 8.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TopicOperation {
    /// The topic's name, 1 to 256 bytes.
    pub topic: String,
    /// What must hold of the topic. Its revision changes with its settings and with its subscriptions.
    pub precondition: Precondition,
    /// The idempotency key, as in [`CallOptions::once`](crate::CallOptions::once).
    pub once: Option<CallId>,
    /// What to do.
    pub action: TopicAction,
    /// What a deletion, the end of retention or a purge may destroy; `None` for anything. Since level 11.
    pub consent: Option<Consent>,
}

/// What a [`TopicOperation`] does. An action on a subscription names its target too, so that rights can be checked
/// without the state; with another target the subscription is not found.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum TopicAction {
    /// Creates the topic. Gives [`Outcome::Done`](crate::Outcome::Done), like all that name no outcome.
    Create(Box<TopicSettings>),
    /// Replaces the settings. Without limits, the retained messages are removed.
    Update(Box<TopicSettings>),
    /// Deletes the topic with its subscriptions, keys and retained messages. Copies in queues stay.
    Delete,
    /// Adds a subscription that begins at `from`, unless an equal one exists. Creates a missing topic, and a missing
    /// target that the subscription would not outlive. Gives [`Outcome::Subscribed`](crate::Outcome::Subscribed).
    Subscribe { settings: Box<SubscriptionSettings>, from: SeekTo },
    /// Replaces the settings of a subscription.
    Change { id: u64, settings: Box<SubscriptionSettings> },
    /// Removes a subscription. Its copies stay.
    Unsubscribe { id: u64, target: Target },
    /// Replays retained messages to a subscription of `queue`. With `purge`, that queue is purged first.
    Seek { id: u64, queue: String, to: SeekTo, purge: bool },
    /// Sets whether the topic isolates its subscribers. Since level 9.
    Isolate(bool),
}

/// A read of topics. A page holds up to `max` items, at most 1,024 and about 1 MiB; an empty page is the last.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum TopicInquiry {
    /// Gives [`Outcome::Topic`](crate::Outcome::Topic).
    Describe { topic: String },
    /// The topics whose names are greater than `after`. Gives [`Outcome::Topics`](crate::Outcome::Topics).
    List { after: Option<String>, max: u32 },
    /// The subscriptions whose ids are greater than `after`. Gives
    /// [`Outcome::Subscriptions`](crate::Outcome::Subscriptions).
    Subscriptions { of: SubscriptionsOf, after: u64, max: u32 },
    /// The filter policies of the subscriptions whose ids are greater than `after`. Gives
    /// [`Outcome::Filters`](crate::Outcome::Filters).
    Filters { topic: String, after: u64 },
    /// The retained messages after the place `after`. Answered like [`Query::Browse`](crate::Query::Browse).
    Browse { topic: String, after: Option<Position>, max: u32 },
}

/// Which subscriptions are listed.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum SubscriptionsOf {
    /// Those of all topics.
    Cluster,
    /// Those of this topic.
    Topic(String),
    /// Those that lead here.
    Target(Target),
}

/// The counters of a topic.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TopicInfo {
    /// The topic's name.
    pub name: String,
    /// The number of its subscriptions.
    pub subscriptions: u64,
    /// How many of them are replaying.
    pub replaying: u64,
    /// All messages ever published to it, without duplicates and those that came through another topic.
    pub published_total: u64,
    /// All copies that its subscriptions ever made.
    pub copies_total: u64,
    /// All copies that its subscriptions ever missed; see [`Subscription::missed_total`].
    pub missed_total: u64,
    /// The number of retained messages.
    pub retained: u64,
    /// Their total size, in bytes.
    pub retained_bytes: u64,
}

/// A topic's counters and settings.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TopicDescription {
    /// The name and the counters.
    pub info: TopicInfo,
    /// The settings.
    pub settings: TopicSettings,
    /// New after each change of the settings or the subscriptions.
    pub revision: u64,
    /// When the topic was created.
    pub created: Hlc,
    /// When the revision last changed.
    pub modified: Hlc,
    /// Of the queues that subscribe, the one that holds most messages, and their number. The first by id wins a tie.
    pub fullest_queue: Option<(String, u64)>,
}

/// A subscription, with its counters.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Subscription {
    /// Unique in the cluster, and never reused.
    pub id: u64,
    /// The name of its topic.
    pub topic: String,
    /// What it takes, and where it leads.
    pub settings: SubscriptionSettings,
    /// All copies that it ever made.
    pub copies_total: u64,
    /// The matching messages that it could not copy: neither target nor fallback took them, or retention dropped them
    /// before a replay came to them. The former are dropped messages of the target.
    pub missed_total: u64,
    /// While it replays: the place up to which it has gone through the retained messages.
    pub replayed_to: Option<Position>,
}

/// Where a delivered copy comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Origin {
    /// The position in the receipt of the publish.
    pub position: Position,
    /// The subscription that made the copy.
    pub subscription: u64,
    /// Its [`SubscriptionSettings::wrapped`] at that time.
    pub wrapped: bool,
}

/// The offset in the position of a log entry's first copy: past any payload, so that no message has it.
pub(crate) const COPY_OFFSET_FIRST: u32 = 1 << 25;

const _: () = assert!(limits::RECORD_PAYLOAD_BYTES_MAX < COPY_OFFSET_FIRST as usize);

/// Whether the message with this position in its receipt or handle is a copy, whose `to` names a topic.
#[must_use]
pub fn is_copy(position: Position) -> bool {
    position.offset >= COPY_OFFSET_FIRST
}

impl Message {
    /// The subject that the publisher has named, if any.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == SUBJECT_HEADER).map(|(_, subject)| &**subject)
    }
}

impl Filter {
    /// The filter with these fields.
    #[must_use]
    pub fn new(policy: impl Into<String>, scope: FilterScope) -> Self {
        Self { policy: policy.into(), scope }
    }
}

impl Origin {
    /// The origin with these fields.
    #[doc(hidden)]
    #[must_use]
    pub fn new(position: Position, subscription: u64, wrapped: bool) -> Self {
        Self { position, subscription, wrapped }
    }
}

impl Subscription {
    /// A subscription that has copied nothing yet.
    #[doc(hidden)]
    #[must_use]
    pub fn new(id: u64, topic: impl Into<String>, settings: SubscriptionSettings) -> Self {
        let topic = topic.into();
        Self { id, topic, settings, copies_total: 0, missed_total: 0, replayed_to: None }
    }
}

impl Target {
    /// The name of the queue or topic.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Queue(name) | Self::Topic(name)) = self;
        name
    }

    fn check(&self) -> Result<(), BadValue> {
        match self {
            Self::Queue(name) => BadValue::check_queue_name("the queue's name", name),
            Self::Topic(name) => check_topic_name(name),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name) => write!(f, "queue `{name}`"),
            Self::Topic(name) => write!(f, "topic `{name}`"),
        }
    }
}

pub(crate) fn check_topic_name(name: &str) -> Result<(), BadValue> {
    BadValue::check_bytes("the topic's name", name.len(), 1..=limits::TOPIC_NAME_BYTES_MAX)
}

fn check_labels<'a>(
    place: &str,
    labels: impl Iterator<Item = (&'a String, &'a String)>,
) -> Result<(), BadValue> {
    let bytes = labels.map(|(name, value)| name.len() + value.len()).sum();
    BadValue::check_bytes(place, bytes, 0..=limits::QUEUE_LABELS_BYTES_MAX)
}

impl TopicSettings {
    /// Whether the topic retains its messages for replay.
    #[must_use]
    pub fn retains(&self) -> bool {
        self.max_age_millis.or(self.max_bytes).or(self.max_messages).is_some()
    }

    pub(crate) fn check(&self) -> Result<(), BadValue> {
        let limits = [
            ("max_age", self.max_age_millis),
            ("max_bytes", self.max_bytes),
            ("max_messages", self.max_messages),
        ];
        if let Some((name, _)) = limits.into_iter().find(|(_, limit)| *limit == Some(0)) {
            return Err(BadValue::new(
                name,
                "a limit must be greater than 0; omit it for no limit",
            ));
        }
        if self.max_age_millis > Some(limits::RETENTION_MILLIS_MAX) {
            return Err(BadValue::new("max_age", "the maximum is 100 years"));
        }
        check_labels("the attributes and tags", self.attributes.iter().chain(&self.tags))
    }
}

impl SubscriptionSettings {
    /// A subscription that copies every message to a queue.
    #[must_use]
    pub fn to_queue(name: impl Into<String>) -> Self {
        Self::to(Target::Queue(name.into()))
    }

    /// A subscription that passes every message on to another topic.
    #[must_use]
    pub fn to_topic(name: impl Into<String>) -> Self {
        Self::to(Target::Topic(name.into()))
    }

    /// A subscription that takes every message.
    #[must_use]
    pub fn to(target: Target) -> Self {
        Self {
            target,
            pattern: None,
            conditions: Vec::new(),
            any_condition: false,
            filter: None,
            fallback: None,
            wrapped: false,
            outlives_target: false,
            attributes: BTreeMap::new(),
        }
    }

    /// Sets [`pattern`](Self::pattern).
    #[must_use]
    pub fn matching(self, pattern: impl Into<String>) -> Self {
        Self { pattern: Some(pattern.into()), ..self }
    }

    /// Adds a condition.
    #[must_use]
    pub fn when(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Sets [`filter`](Self::filter).
    #[must_use]
    pub fn filtered(self, policy: impl Into<String>, scope: FilterScope) -> Self {
        Self { filter: Some(Filter::new(policy, scope)), ..self }
    }

    /// Whether a match depends on more than the subject.
    pub(crate) fn reads_messages(&self) -> bool {
        !self.conditions.is_empty() || self.filter.is_some()
    }

    pub(crate) fn check(&self, topic: &str) -> Result<(), BadValue> {
        self.target.check()?;
        if matches!(&self.target, Target::Topic(target) if target == topic) {
            return Err(BadValue::new("the target", "a topic cannot subscribe to itself"));
        }
        self.pattern.iter().try_for_each(|it| pattern::check(it))?;
        if self.conditions.len() > limits::CONDITIONS_MAX {
            let (count, max) = (self.conditions.len(), limits::CONDITIONS_MAX);
            return Err(BadValue::new(
                "the conditions",
                format!("too many: {count}, and the limit is {max}"),
            ));
        }
        for (number, condition) in (1..).zip(&self.conditions) {
            let (name, value) = condition.name_and_value();
            let bytes = if name.is_empty() { 0 } else { name.len() + value.len() };
            let place = format!("condition {number}");
            BadValue::check_bytes(&place, bytes, 1..=limits::HEADER_BYTES_MAX)?;
        }
        if let Some(Filter { policy, .. }) = &self.filter {
            BadValue::check_bytes("the filter policy", policy.len(), 1..=limits::FILTER_BYTES_MAX)?;
        }
        self.fallback.iter().try_for_each(|it| BadValue::check_queue_name("the fallback", it))?;
        check_labels("the attributes", self.attributes.iter())
    }
}

impl Condition {
    /// The header's name, and the value or prefix if there is one.
    pub(crate) fn name_and_value(&self) -> (&str, &str) {
        match self {
            Self::Equals(name, value) | Self::Prefix(name, value) => (name, value),
            Self::Present(name) | Self::Absent(name) => (name, ""),
        }
    }

    pub(crate) fn holds(&self, headers: &[(&[u8], &[u8])]) -> bool {
        let (name, wanted) = self.name_and_value();
        let mut values = headers.iter().filter(|it| it.0 == name.as_bytes()).map(|it| it.1);
        match self {
            Self::Equals(..) => values.any(|value| value == wanted.as_bytes()),
            Self::Prefix(..) => values.any(|value| value.starts_with(wanted.as_bytes())),
            Self::Present(_) => values.next().is_some(),
            Self::Absent(_) => values.next().is_none(),
        }
    }
}

impl TopicOperation {
    /// An operation without a precondition or an idempotency key.
    #[must_use]
    pub fn new(topic: impl Into<String>, action: TopicAction) -> Self {
        Self {
            topic: topic.into(),
            precondition: Precondition::None,
            once: None,
            action,
            consent: None,
        }
    }

    /// Appends this operation's encoding, as it is stored in a block of commands.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let Self { topic, precondition, once, action, consent } = self;
        let prefix = if consent.is_some() { PREFIX_WITH_CONSENT } else { PREFIX };
        encoding::encode_into(&(prefix, topic, precondition, once, action), out);
        consent.iter().for_each(|it| encoding::encode_into(it, out));
    }

    /// Decodes an operation. Does not check its values against their limits.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let what = "an operation on a topic";
        let decoded = match bytes.split_first_chunk() {
            Some((&PREFIX, rest)) => encoding::decode(what, rest).ok().map(|it| (it, None)),
            Some((&PREFIX_WITH_CONSENT, rest)) => {
                encoding::decode(what, rest).ok().map(|(it, consent)| (it, Some(consent)))
            }
            _ => None,
        };
        let ((topic, precondition, once, action), consent) = decoded.ok_or(Invalid::Undecodable)?;
        Ok(Self { topic, precondition, once, action, consent })
    }

    /// Checks every name, pattern and size.
    ///
    /// # Errors
    /// The first value that is wrong.
    pub fn check(&self) -> Result<(), BadValue> {
        check_topic_name(&self.topic)?;
        match &self.action {
            TopicAction::Create(settings) | TopicAction::Update(settings) => settings.check(),
            TopicAction::Subscribe { settings, from } => {
                if *from != SeekTo::Now && matches!(settings.target, Target::Topic(_)) {
                    return Err(BadValue::new(
                        "the target",
                        "replay supports only queues as targets",
                    ));
                }
                settings.check(&self.topic)
            }
            TopicAction::Change { settings, .. } => settings.check(&self.topic),
            TopicAction::Unsubscribe { target, .. } => target.check(),
            TopicAction::Seek { queue, .. } => {
                BadValue::check_queue_name("the queue's name", queue)
            }
            TopicAction::Delete | TopicAction::Isolate(_) => Ok(()),
        }
    }
}
