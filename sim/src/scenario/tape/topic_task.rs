//! Tape (replay script) lines for topics and transactions; [`tape`](super) has the syntax.
//!
//! A line names a subscription by its topic and target, because ids differ between runs. Next: `workload::topics` draws
//! these tasks and converts them to requests.

use super::ask::{Limit, parse_millis_after, queue_name};
use super::task::{
    SendSpec, TaskPrecondition, parse_list, read_settlement, settlement_text, text_if,
};
use crate::support::line_parser::Words;
use core::fmt;
use queues::{Condition, Settlement, Target};

/// A scripted request that involves topics or a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicTask {
    /// An operation on the topic of this number, or a read of it.
    On {
        topic: u64,
        guard: TaskPrecondition,
        once: Option<u8>,
        verb: TopicVerb,
    },
    Transaction(TransactionSpec),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicVerb {
    Create(Option<Limit>),
    Update(Option<Limit>),
    Delete,
    Subscribe(SubscriptionSpec, SeekSpec),
    Change(SubscriptionSpec),
    Unsubscribe(Destination),
    Seek { queue: u64, to: SeekSpec, purge: bool },
    Isolate(bool),
    Read(TopicRead),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicRead {
    Describe,
    Subscriptions,
    /// The subscriptions that lead to the topic.
    Sources,
    Filters,
    Browse,
    /// The topics from this one on.
    List,
    AllSubscriptions,
}

const READ_KEYWORDS: [(&str, TopicRead); 7] = [
    ("describe", TopicRead::Describe),
    ("subscriptions", TopicRead::Subscriptions),
    ("sources", TopicRead::Sources),
    ("filters", TopicRead::Filters),
    ("browse", TopicRead::Browse),
    ("list", TopicRead::List),
    ("all-subscriptions", TopicRead::AllSubscriptions),
];

/// A queue or a topic, by its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    Queue(u64),
    Topic(u64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubscriptionSpec {
    pub(crate) target: Destination,
    pub(crate) pattern: Option<String>,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) any_condition: bool,
    /// The value of the header `class` that its filter policy passes, if it has a policy.
    pub(crate) filter: Option<String>,
    pub(crate) fallback: Option<u64>,
    pub(crate) wrapped: bool,
    pub(crate) outlives_target: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeekSpec {
    Start,
    MillisAgo(u64),
    /// The position in the client's newest receipt.
    Receipt,
    /// The stamp in that receipt.
    Stamp,
    Now,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TransactionSpec {
    pub(crate) once: Option<u8>,
    /// One settlement for each of the client's leases, the newest first.
    pub(crate) settle: Vec<Settlement>,
    /// Whether the first lease is named a second time.
    pub(crate) settles_twice: bool,
    pub(crate) put: Vec<PutSpec>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PutSpec {
    pub(crate) to: Destination,
    pub(crate) guard: TaskPrecondition,
    pub(crate) message: SendSpec,
    pub(crate) subject: Option<String>,
    /// The value of the header `class`, which conditions and filter policies look at.
    pub(crate) class: Option<String>,
}

pub(crate) fn topic_name(topic: u64) -> String {
    format!("t{topic}")
}

fn maybe_word(words: &mut Words<'_>, keyword: &str) -> Result<Option<String>, String> {
    words.takes(keyword).then(|| words.word(keyword).map(str::to_owned)).transpose()
}

fn read_once(words: &mut Words<'_>) -> Result<Option<u8>, String> {
    words.takes("once").then(|| words.number("")).transpose()
}

/// ` keyword value`, or nothing without a value.
fn option_text(keyword: &str, value: Option<impl fmt::Display>) -> String {
    value.map(|value| format!(" {keyword} {value}")).unwrap_or_default()
}

impl TopicTask {
    /// Parses a tape line that begins with `topic` or `transact`.
    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, String> {
        if words.takes("transact") {
            return TransactionSpec::read(words).map(Self::Transaction);
        }
        words.expect("topic")?;
        let (topic, guard) = (words.number("t")?, TaskPrecondition::read(words));
        Ok(Self::On { topic, guard, once: read_once(words)?, verb: TopicVerb::read(words)? })
    }

    pub(crate) const fn is_read(&self) -> bool {
        matches!(self, Self::On { verb: TopicVerb::Read(_), .. })
    }
}

impl fmt::Display for TopicTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On { topic, guard, once, verb } => {
                write!(f, "topic t{topic}{guard}{} {verb}", option_text("once", *once))
            }
            Self::Transaction(transaction) => write!(f, "transact{transaction}"),
        }
    }
}

impl TopicVerb {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let limit =
            |words: &mut Words<'_>| words.takes("limit").then(|| Limit::read(words)).transpose();
        Ok(match words.word("what is done")? {
            "create" => Self::Create(limit(words)?),
            "update" => Self::Update(limit(words)?),
            "delete" => Self::Delete,
            "isolate" => Self::Isolate(!words.takes("off")),
            "subscribe" => {
                let subscription = SubscriptionSpec::read(words)?;
                let from = words.takes("since").then(|| SeekSpec::read(words)).transpose()?;
                Self::Subscribe(subscription, from.unwrap_or(SeekSpec::Now))
            }
            "change" => Self::Change(SubscriptionSpec::read(words)?),
            "unsubscribe" => Self::Unsubscribe(Destination::read(words)?),
            "seek" => Self::Seek {
                queue: words.number("q")?,
                to: SeekSpec::read(words)?,
                purge: words.takes("purge"),
            },
            word => match READ_KEYWORDS.iter().find(|(keyword, _)| *keyword == word) {
                Some((_, read)) => Self::Read(*read),
                None => {
                    return Err(words.wrong(&format!("no client knows how to {word:?} a topic")));
                }
            },
        })
    }
}

impl fmt::Display for TopicVerb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(limit) => write!(f, "create{}", option_text("limit", *limit)),
            Self::Update(limit) => write!(f, "update{}", option_text("limit", *limit)),
            Self::Delete => f.write_str("delete"),
            Self::Isolate(is_on) => f.write_str(if *is_on { "isolate" } else { "isolate off" }),
            Self::Subscribe(subscription, SeekSpec::Now) => write!(f, "subscribe {subscription}"),
            Self::Subscribe(subscription, from) => {
                write!(f, "subscribe {subscription} since {from}")
            }
            Self::Change(subscription) => write!(f, "change {subscription}"),
            Self::Unsubscribe(target) => write!(f, "unsubscribe {target}"),
            Self::Seek { queue, to, purge } => {
                write!(f, "seek q{queue} {to}{}", if *purge { " purge" } else { "" })
            }
            Self::Read(read) => {
                let found = READ_KEYWORDS.iter().find(|(_, other)| other == read);
                f.write_str(found.expect("each read has a keyword").0)
            }
        }
    }
}

impl Destination {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        match words.clone().word("a queue or a topic")?.starts_with('t') {
            true => words.number("t").map(Self::Topic),
            false => words.number("q").map(Self::Queue),
        }
    }

    pub(crate) fn target(self) -> Target {
        match self {
            Self::Queue(queue) => Target::Queue(queue_name(queue)),
            Self::Topic(topic) => Target::Topic(topic_name(topic)),
        }
    }

    /// The inverse of [`target`](Self::target).
    pub(crate) fn of(target: &Target) -> Option<Self> {
        Self::read(&mut Words::of(target.name())).ok()
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.target().name())
    }
}

impl SubscriptionSpec {
    /// A subscription that takes everything.
    pub(crate) const fn to(target: Destination) -> Self {
        Self {
            target,
            pattern: None,
            conditions: Vec::new(),
            any_condition: false,
            filter: None,
            fallback: None,
            wrapped: false,
            outlives_target: false,
        }
    }

    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        Ok(Self {
            target: Destination::read(words)?,
            pattern: maybe_word(words, "match")?,
            conditions: match words.takes("where") {
                true => parse_list(words, read_condition)?,
                false => Vec::new(),
            },
            any_condition: words.takes("any"),
            filter: maybe_word(words, "filter")?,
            fallback: words.takes("fallback").then(|| words.number("q")).transpose()?,
            wrapped: words.takes("wrapped"),
            outlives_target: words.takes("outlives"),
        })
    }
}

fn read_condition(words: &mut Words<'_>) -> Result<Condition, String> {
    let name = words.word("a header's name")?.to_owned();
    Ok(match words.word("a condition")? {
        "is" => Condition::Equals(name, words.word("a value")?.to_owned()),
        "begins" => Condition::Prefix(name, words.word("a prefix")?.to_owned()),
        "present" => Condition::Present(name),
        "absent" => Condition::Absent(name),
        word => return Err(words.wrong(&format!("{word:?} is not is, begins, present or absent"))),
    })
}

fn condition_text(condition: &Condition) -> String {
    match condition {
        Condition::Equals(name, value) => format!("{name} is {value}"),
        Condition::Prefix(name, prefix) => format!("{name} begins {prefix}"),
        Condition::Present(name) => format!("{name} present"),
        Condition::Absent(name) => format!("{name} absent"),
        other => unreachable!("no task has {other:?}"),
    }
}

/// ` keyword first and second`, or nothing for an empty list.
fn list_text<T>(keyword: &str, all: &[T], text: impl Fn(&T) -> String) -> String {
    let joined = all.iter().map(text).collect::<Vec<_>>().join(" and ");
    text_if(!all.is_empty(), format_args!(" {keyword} {joined}"))
}

impl fmt::Display for SubscriptionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.target, option_text("match", self.pattern.as_ref()))?;
        f.write_str(&list_text("where", &self.conditions, condition_text))?;
        f.write_str(if self.any_condition { " any" } else { "" })?;
        f.write_str(&option_text("filter", self.filter.as_ref()))?;
        f.write_str(&option_text("fallback", self.fallback.map(queue_name)))?;
        f.write_str(if self.wrapped { " wrapped" } else { "" })?;
        f.write_str(if self.outlives_target { " outlives" } else { "" })
    }
}

impl SeekSpec {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        if words.clone().takes("last") {
            return parse_millis_after(words, "last").map(Self::MillisAgo);
        }
        Ok(match words.word("where to seek")? {
            "start" => Self::Start,
            "receipt" => Self::Receipt,
            "stamp" => Self::Stamp,
            "now" => Self::Now,
            word => {
                let known = "start, last, receipt, stamp or now";
                return Err(words.wrong(&format!("{word:?} is not {known}")));
            }
        })
    }
}

impl fmt::Display for SeekSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start"),
            Self::MillisAgo(millis) => write!(f, "last {millis} ms"),
            Self::Receipt => f.write_str("receipt"),
            Self::Stamp => f.write_str("stamp"),
            Self::Now => f.write_str("now"),
        }
    }
}

impl TransactionSpec {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let once = read_once(words)?;
        let settle = words.takes("settle").then(|| parse_list(words, read_settlement));
        let settle = settle.transpose()?.unwrap_or_default();
        let settles_twice = words.takes("twice");
        let put = words.takes("send").then(|| parse_list(words, PutSpec::read));
        Ok(Self { once, settle, settles_twice, put: put.transpose()?.unwrap_or_default() })
    }
}

impl fmt::Display for TransactionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&option_text("once", self.once))?;
        f.write_str(&list_text("settle", &self.settle, settlement_text))?;
        f.write_str(if self.settles_twice { " twice" } else { "" })?;
        f.write_str(&list_text("send", &self.put, PutSpec::text))
    }
}

impl PutSpec {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        Ok(Self {
            to: Destination::read(words)?,
            guard: TaskPrecondition::read(words),
            message: SendSpec::read(words)?,
            subject: maybe_word(words, "subject")?,
            class: maybe_word(words, "class")?,
        })
    }

    fn text(&self) -> String {
        let Self { to, guard, message, subject, class } = self;
        let [subject, class] = [("subject", subject), ("class", class)]
            .map(|(keyword, value)| option_text(keyword, value.as_ref()));
        format!("{to}{guard} {}{subject}{class}", message.text())
    }
}
