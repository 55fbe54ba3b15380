//! The settings of queues, topics and tenants, declared once for flags, HTTP, definitions files and the manual.
//!
//! The engine checks their ranges. Tags and attributes are maps, which each interface reads in its own way.

use crate::tenant_forms::{parse_rate, rate_text};
use client::{Backoff, Overflow, QueueSettings, Rate, TenantLimits, TopicSettings};
use engine::limits::LEASE_MILLIS_MAX;
use serde_json::{Value, json};
use server::quantities::{Size, Span};
use std::time::Duration;

/// One setting of `S`.
pub struct Setting<S> {
    /// The key in definitions and HTTP requests, and with hyphens the flag.
    pub name: &'static str,
    /// The field of JSON output, which has a plain number. Requests accept it too.
    pub json_name: &'static str,
    pub help: &'static str,
    pub field: fn(&mut S) -> SettingField<'_>,
}

/// A setting's value and kind. Durations are in milliseconds.
pub enum SettingField<'a> {
    Flag(&'a mut bool),
    Duration(&'a mut Option<u64>),
    /// A duration whose default is zero.
    Delay(&'a mut u64),
    Size(&'a mut Option<u64>),
    Count(&'a mut Option<u64>),
    SmallCount(&'a mut Option<u32>),
    Queue(&'a mut Option<String>),
    Backoff(&'a mut Option<Backoff>),
    Overflow(&'a mut Overflow),
    Rate(&'a mut Option<Rate>),
}

/// The settings of a queue, a topic or a tenant.
pub trait SettingTable: Clone + Default + 'static {
    const SETTINGS: &[Setting<Self>];

    /// Adds a field for each setting to a JSON object.
    fn add_to_json(&self, object: &mut Value) {
        let mut copy = self.clone();
        for setting in Self::SETTINGS {
            object[setting.json_name] = (setting.field)(&mut copy).to_json();
        }
    }
}

macro_rules! settings {
    ($(#[doc = $help:literal] $name:ident $(+ $unit:literal)?: $kind:ident($($field:ident).+),)*) => {
        &[$(Setting {
            name: stringify!($name),
            json_name: concat!(stringify!($name) $(, $unit)?),
            help: $help.trim_ascii(),
            field: |settings| SettingField::$kind(&mut settings.$($field).+),
        },)*]
    };
}

impl SettingTable for QueueSettings {
    const SETTINGS: &[Setting<Self>] = settings! {
        /// Deliver in order within each message group, and in parallel across groups
        grouped: Flag(grouped),
        /// Stop deliveries; sends and acknowledgements continue
        paused: Flag(paused),
        /// Drop messages this long after they arrived in the queue, like 30s, 5m or 48h
        max_age + "_ms": Duration(retention.max_age_millis),
        /// Limit the total size of the messages, like 500k, 64M or 2G; see overflow
        max_bytes: Size(retention.max_bytes),
        /// Limit the number of messages; see overflow
        max_messages: Count(retention.max_messages),
        /// At a size limit, `reject` new messages (the default), or `drop-oldest`
        overflow: Overflow(overflow),
        /// Deliver a message at most this many times
        max_deliveries: SmallCount(retention.max_deliveries),
        /// Dead-letter queue for messages whose last delivery failed; created if it does not exist
        dead_letter: Queue(retention.dead_letter),
        /// Delay each redelivery twice as long as the one before, like 1s..5m; 10s is a constant delay
        backoff: Backoff(backoff),
        /// Delete the queue and its subscriptions once it is empty and has had no send or receive for this long
        max_unused + "_ms": Duration(unused_millis_max),
        /// Memory quota: reject sends while the queue uses this much memory, like 64M
        share + "_bytes": Size(share_bytes),
        /// Queue for messages that exceed the maximum age or their time to live
        expired_to: Queue(expired_to),
        /// Delay copies from topics that have no delay of their own; at most 14d
        copy_delay + "_ms": Delay(copy_delay_millis),
        /// Delete the queue and its subscriptions, and drop its messages, once it has had no consumer for this long
        abandon_after + "_ms": Duration(abandon_after_millis),
        /// Keep dropped messages restorable for this long, instead of the cluster's default; 0s keeps none
        keep_dropped + "_ms": Duration(keep_dropped_millis),
        /// Track every message as a job, and keep its record for this long after it has completed; 0s keeps none
        keep_finished + "_ms": Duration(keep_finished_millis),
        /// Lease at most this many messages at once, across all consumers
        concurrency: SmallCount(concurrency),
        /// Deliver at most this many messages in a time, like 500/s, 100/h or 10/s,burst=50
        rate: Rate(rate),
        /// Lease at most this many messages of each tenant at once; not in a grouped queue
        tenant_concurrency: SmallCount(tenant_concurrency),
        /// Deliver at most this many messages of each tenant in a time, like 10/s; not in a grouped queue
        tenant_rate: Rate(tenant_rate),
    };
}

impl SettingTable for TenantLimits {
    const SETTINGS: &[Setting<Self>] = settings! {
        /// Lease at most this many of its messages at once; 0 pauses the tenant
        concurrency: SmallCount(concurrency),
        /// Deliver at most this many of its messages in a time, like 10/s, 100/h or 10/s,burst=50
        rate: Rate(rate),
    };
}

impl SettingTable for TopicSettings {
    const SETTINGS: &[Setting<Self>] = settings! {
        /// Retain messages for this long, like 30m or 48h
        max_age + "_ms": Duration(max_age_millis),
        /// Retain the latest messages up to this size, like 64M or 2G
        max_bytes: Size(max_bytes),
        /// Retain this many of the latest messages
        max_messages: Count(max_messages),
    };
}

impl SettingField<'_> {
    /// The placeholder for a value in help texts.
    #[must_use]
    pub fn value_name(&self) -> &'static str {
        match self {
            Self::Flag(_) => "BOOLEAN",
            Self::Duration(_) | Self::Delay(_) => "DURATION",
            Self::Size(_) => "SIZE",
            Self::Count(_) | Self::SmallCount(_) => "COUNT",
            Self::Queue(_) => "QUEUE",
            Self::Backoff(_) => "FIRST..LONGEST",
            Self::Overflow(_) => "POLICY",
            Self::Rate(_) => "RATE",
        }
    }

    /// Sets the value from its text form.
    pub fn parse(self, text: &str) -> Result<(), String> {
        let invalid_count = |max: u64| format!("`{text}` is not a whole number from 0 to {max}");
        match self {
            Self::Flag(it) => {
                *it = text.parse().map_err(|_| format!("`{text}` is neither true nor false"))?
            }
            Self::Duration(it) => *it = Some(parse_millis(text)?),
            Self::Delay(it) => *it = parse_millis(text)?,
            Self::Size(it) => *it = Some(text.parse::<Size>()?.0),
            Self::Count(it) => *it = Some(text.parse().map_err(|_| invalid_count(u64::MAX))?),
            Self::SmallCount(it) => {
                *it = Some(text.parse().map_err(|_| invalid_count(u32::MAX.into()))?)
            }
            Self::Queue(it) => *it = Some(text.to_owned()),
            Self::Backoff(it) => *it = Some(parse_backoff(text)?),
            Self::Overflow(it) => *it = parse_overflow(text)?,
            Self::Rate(it) => *it = Some(parse_rate(text)?),
        }
        Ok(())
    }

    /// Restores the default.
    pub fn reset(self) {
        match self {
            Self::Flag(it) => *it = false,
            Self::Duration(it) | Self::Size(it) | Self::Count(it) => *it = None,
            Self::Delay(it) => *it = 0,
            Self::SmallCount(it) => *it = None,
            Self::Queue(it) => *it = None,
            Self::Backoff(it) => *it = None,
            Self::Overflow(it) => *it = Overflow::default(),
            Self::Rate(it) => *it = None,
        }
    }

    /// The text that [`parse`](Self::parse) reads; `None` if there is no value.
    #[must_use]
    pub fn to_text(&self) -> Option<String> {
        let span = |millis| Span::from(Duration::from_millis(millis)).to_string();
        match self {
            Self::Flag(it) => Some(it.to_string()),
            Self::Duration(it) => it.map(span),
            Self::Delay(it) => Some(span(**it)),
            Self::Size(it) => it.map(|bytes| Size(bytes).to_string()),
            Self::Count(it) => it.map(|count| count.to_string()),
            Self::SmallCount(it) => it.map(|count| count.to_string()),
            Self::Queue(it) => Option::clone(it),
            Self::Overflow(Overflow::Reject) => Some("reject".to_owned()),
            Self::Overflow(Overflow::DropOldest) => Some("drop-oldest".to_owned()),
            Self::Overflow(_) => None,
            Self::Rate(it) => it.map(rate_text),
            Self::Backoff(it) => {
                it.map(|it| format!("{}..{}", span(it.first_millis), span(it.max_millis)))
            }
        }
    }

    fn to_json(&self) -> Value {
        match self {
            Self::Flag(it) => json!(it),
            Self::Duration(it) | Self::Size(it) | Self::Count(it) => json!(it),
            Self::Delay(it) => json!(it),
            Self::SmallCount(it) => json!(it),
            Self::Queue(it) => json!(it),
            Self::Rate(_) => json!(self.to_text()),
            Self::Overflow(_) => json!(self.to_text().as_deref().unwrap_or("reject")),
            Self::Backoff(it) => {
                it.map(|it| json!({"first_ms": it.first_millis, "max_ms": it.max_millis})).into()
            }
        }
    }
}

fn parse_millis(text: &str) -> Result<u64, String> {
    Ok(text.parse::<Span>()?.0.as_millis())
}

fn parse_overflow(text: &str) -> Result<Overflow, String> {
    match text {
        "reject" => Ok(Overflow::Reject),
        "drop-oldest" | "drop_oldest" => Ok(Overflow::DropOldest),
        _ => Err(format!("`{text}` is neither reject nor drop-oldest")),
    }
}

fn parse_backoff(text: &str) -> Result<Backoff, String> {
    let (first, max) = text.split_once("..").unwrap_or((text, text));
    let problem = match (parse_millis(first)?, parse_millis(max)?) {
        (first, max) if first > max => "the initial delay exceeds the maximum",
        (first @ 1.., max @ ..=LEASE_MILLIS_MAX) => return Ok(Backoff::new(first, max)),
        _ => "the delays must be from 1ms to 12h",
    };
    Err(format!("invalid backoff `{text}`: {problem}; write it like 1s..5m"))
}
