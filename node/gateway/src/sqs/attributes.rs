//! The attributes of a queue, and how they map to its settings.
//!
//! Retention, redrive policy, FIFO and the memory share map to the engine's own settings, so SQS and native clients see
//! the same values. Other attributes are kept under their names in [`QueueSettings::attributes`].

use super::call::Call;
use super::error::{Error, Kind, Result};
use super::input::Value;
use super::names::queue_name_from_url_or_arn;
use client::{Description, QueueSettings};
use engine::hlc::Hlc;
use engine::limits::QUEUE_LABELS_BYTES_MAX;
use std::ops::RangeInclusive;

pub(super) const VISIBILITY: Number = Number::new("VisibilityTimeout", 0, 43_200, 30);
pub(super) const DELAY: Number = Number::new("DelaySeconds", 0, 900, 0);
pub(super) const WAIT: Number = Number::new("ReceiveMessageWaitTimeSeconds", 0, 20, 0);
pub(super) const MESSAGE_SIZE: Number = Number::new("MaximumMessageSize", 1_024, 1 << 20, 1 << 20);
pub(super) const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
pub(super) const DEDUPLICATION_SCOPE: &str = "DeduplicationScope";
pub(super) const POLICY: &str = "Policy";
pub(super) const REDRIVE_POLICY: &str = "RedrivePolicy";
pub(super) const REDRIVE_ALLOW_POLICY: &str = "RedriveAllowPolicy";
const THROUGHPUT_LIMIT: &str = "FifoThroughputLimit";
const KMS_KEY: &str = "KmsMasterKeyId";
const MANAGED_ENCRYPTION: &str = "SqsManagedSseEnabled";
const FIFO: &str = "FifoQueue";
const RETENTION: Number = Number::new("MessageRetentionPeriod", 60, 1_209_600, 345_600);
const KMS_KEY_REUSE_PERIOD: Number = Number::new("KmsDataKeyReusePeriodSeconds", 60, 86_400, 300);

/// A numeric attribute.
#[derive(Clone, Copy)]
pub(super) struct Number {
    name: &'static str,
    min: u32,
    max: u32,
    default: u32,
}

impl Number {
    const fn new(name: &'static str, min: u32, max: u32, default: u32) -> Self {
        Self { name, min, max, default }
    }

    pub(super) fn range(self) -> RangeInclusive<u32> {
        self.min..=self.max
    }

    /// This attribute's value for a queue. Non-SQS clients can store any text; an invalid one counts as the default.
    pub(super) fn of(self, settings: &QueueSettings) -> u32 {
        settings.attributes.get(self.name).and_then(|it| self.parse(it)).unwrap_or(self.default)
    }

    fn parse(self, text: &str) -> Option<u32> {
        text.parse().ok().filter(|number| self.range().contains(number))
    }
}

/// Which values an attribute accepts, and where it is stored.
#[derive(Clone, Copy)]
enum Rule {
    Number(Number),
    /// One of two values; the first is the default.
    Choice([&'static str; 2]),
    /// Any text that passes this check; an empty one removes the attribute.
    Optional(fn(&str) -> bool),
    ReadOnly(fn(&Description) -> u64),
    Timestamp(fn(&Description) -> Hlc),
    Arn,
    Fifo,
    Retention,
    Redrive,
    Share,
}

const COMMON_ATTRIBUTES: &[(&str, Rule)] = &[
    ("QueueArn", Rule::Arn),
    ("ApproximateNumberOfMessages", Rule::ReadOnly(|queue| queue.info.available)),
    ("ApproximateNumberOfMessagesNotVisible", Rule::ReadOnly(|queue| queue.info.leased)),
    ("ApproximateNumberOfMessagesDelayed", Rule::ReadOnly(|queue| queue.info.delayed)),
    ("CreatedTimestamp", Rule::Timestamp(|queue| queue.created)),
    ("LastModifiedTimestamp", Rule::Timestamp(|queue| queue.modified)),
    (VISIBILITY.name, Rule::Number(VISIBILITY)),
    (DELAY.name, Rule::Number(DELAY)),
    (WAIT.name, Rule::Number(WAIT)),
    (MESSAGE_SIZE.name, Rule::Number(MESSAGE_SIZE)),
    (RETENTION.name, Rule::Retention),
    (REDRIVE_POLICY, Rule::Redrive),
    (REDRIVE_ALLOW_POLICY, Rule::Optional(is_json)),
    (POLICY, Rule::Optional(is_json)),
    (KMS_KEY, Rule::Optional(|_| true)),
    (KMS_KEY_REUSE_PERIOD.name, Rule::Optional(|text| KMS_KEY_REUSE_PERIOD.parse(text).is_some())),
    (MANAGED_ENCRYPTION, Rule::Choice(["true", "false"])),
    ("PosthasteShareBytes", Rule::Share),
];

const FIFO_ATTRIBUTES: &[(&str, Rule)] = &[
    (FIFO, Rule::Fifo),
    (CONTENT_DEDUPLICATION, Rule::Choice(["false", "true"])),
    (DEDUPLICATION_SCOPE, Rule::Choice(["queue", "messageGroup"])),
    (THROUGHPUT_LIMIT, Rule::Choice(["perQueue", "perMessageGroupId"])),
];

fn is_json(text: &str) -> bool {
    text.len() <= QUEUE_LABELS_BYTES_MAX
        && serde_json::from_str::<serde_json::Map<_, _>>(text).is_ok()
}

fn rules(settings: &QueueSettings) -> impl Iterator<Item = (&'static str, Rule)> {
    COMMON_ATTRIBUTES.iter().chain(if settings.grouped { FIFO_ATTRIBUTES } else { &[] }).copied()
}

fn rule_of(settings: &QueueSettings, name: &str) -> Result<Rule> {
    rules(settings)
        .find(|(known, _)| *known == name)
        .map(|it| it.1)
        .ok_or_else(|| unknown_attribute_error(name))
}

fn unknown_attribute_error(name: &str) -> Error {
    Kind::InvalidAttributeName.because(format!("Unknown Attribute {name:.256}."))
}

/// The attributes with these names, as far as they are set or have a default.
pub(super) fn read(
    call: &Call<'_>,
    queue: &Description,
    names: &[&str],
) -> Result<Vec<(&'static str, String)>> {
    for name in names.iter().filter(|name| **name != "All") {
        rule_of(&queue.settings, name)?;
    }
    let wanted =
        rules(&queue.settings).filter(|it| names.contains(&"All") || names.contains(&it.0));
    Ok(wanted.filter_map(|(name, rule)| Some((name, value(call, queue, name, rule)?))).collect())
}

fn value(call: &Call<'_>, queue: &Description, name: &str, rule: Rule) -> Option<String> {
    let QueueSettings { retention, attributes, .. } = &queue.settings;
    let kept = match (name, attributes.get(name)) {
        (MANAGED_ENCRYPTION, _) if attributes.contains_key(KMS_KEY) => Some("false".to_owned()),
        (_, None) if name == KMS_KEY_REUSE_PERIOD.name && attributes.contains_key(KMS_KEY) => {
            Some(KMS_KEY_REUSE_PERIOD.default.to_string())
        }
        (_, kept) => kept.cloned(),
    };
    Some(match rule {
        Rule::Number(number) => number.of(&queue.settings).to_string(),
        Rule::Choice([default, _]) => kept.unwrap_or_else(|| default.to_owned()),
        Rule::Optional(_) => kept?,
        Rule::ReadOnly(read) => read(queue).to_string(),
        Rule::Timestamp(read) => (call.caller.utc_millis(read(queue)) / 1_000).to_string(),
        Rule::Arn => call.arn(&queue.info.name),
        Rule::Fifo => queue.settings.grouped.to_string(),
        Rule::Retention => retention.max_age_millis?.div_ceil(1_000).to_string(),
        Rule::Share => queue.settings.share_bytes?.to_string(),
        Rule::Redrive => {
            let policy = (retention.dead_letter.clone()?, retention.max_deliveries?);
            // Some tools poll until they read back the exact policy text that they wrote, so return that text as long
            // as it matches the current redrive policy.
            let written = kept.filter(|text| parse_redrive(text).is_ok_and(|it| it == policy));
            written.unwrap_or_else(|| {
                let (arn, count) = (call.arn(&policy.0), policy.1);
                serde_json::json!({"deadLetterTargetArn": arn, "maxReceiveCount": count})
                    .to_string()
            })
        }
    })
}

/// The settings of a new queue with the request's attributes.
pub(super) fn initial_settings(call: &Call<'_>) -> Result<QueueSettings> {
    let mut settings = QueueSettings::default();
    let fifo = call.input.member("Attributes").text(FIFO)?;
    settings.grouped = fifo.is_some_and(|text| !text.eq_ignore_ascii_case("false"));
    settings.retention.max_age_millis = Some(u64::from(RETENTION.default) * 1_000);
    set(call, &mut settings).map(|()| settings)
}

/// Applies the request's attributes.
pub(super) fn set(call: &Call<'_>, settings: &mut QueueSettings) -> Result<()> {
    let pairs = call.input.pairs("Attributes")?;
    let has_key = pairs.iter().any(|(name, text)| *name == KMS_KEY && !text.is_empty());
    if has_key
        && pairs
            .iter()
            .any(|(name, text)| *name == MANAGED_ENCRYPTION && text.eq_ignore_ascii_case("true"))
    {
        return Err(Kind::InvalidAttributeName.because(
            "You can use one type of server-side encryption (SSE) at one time. You can either enable KMS SSE or SQS SSE.",
        ));
    }
    pairs.into_iter().try_for_each(|(name, text)| write(settings, name, text))
}

/// The first of the request's attributes whose value differs from the queue's.
pub(super) fn first_conflicting_attribute<'a>(
    call: &Call<'a>,
    queue: &Description,
) -> Result<Option<&'a str>> {
    let differs = |&(name, text): &(&str, &str)| {
        let mut changed = queue.clone();
        if write(&mut changed.settings, name, text).is_err() {
            return true;
        }
        match name {
            REDRIVE_POLICY => changed.settings.retention != queue.settings.retention,
            _ => read(call, &changed, &[name]).ok() != read(call, queue, &[name]).ok(),
        }
    };
    Ok(call.input.pairs("Attributes")?.into_iter().find(differs).map(|(name, _)| name))
}

fn write(settings: &mut QueueSettings, name: &str, text: &str) -> Result<()> {
    if !settings.grouped && [DEDUPLICATION_SCOPE, THROUGHPUT_LIMIT].contains(&name) {
        let text = format!("You can specify the {name} only when FifoQueue is set to true.");
        return Err(Kind::InvalidAttributeName.because(text));
    }
    let invalid =
        || Kind::InvalidAttributeValue.because(format!("Invalid value for the parameter {name}."));
    let kept = match rule_of(settings, name)? {
        Rule::Number(number) => number.parse(text).map(|_| text).ok_or_else(invalid)?,
        Rule::Choice(choices) => {
            choices.into_iter().find(|it| it.eq_ignore_ascii_case(text)).ok_or_else(invalid)?
        }
        Rule::Optional(is_valid) if text.is_empty() || is_valid(text) => text,
        Rule::Optional(_) => return Err(invalid()),
        Rule::Fifo if text.eq_ignore_ascii_case("true") => return Ok(()),
        Rule::Fifo => {
            let text =
                format!("{} Reason: Modifying queue type is not supported.", invalid().message);
            return Err(Kind::InvalidAttributeValue.because(text));
        }
        Rule::ReadOnly(_) | Rule::Timestamp(_) | Rule::Arn => {
            return Err(unknown_attribute_error(name));
        }
        Rule::Retention => {
            let seconds = RETENTION.parse(text).ok_or_else(invalid)?;
            settings.retention.max_age_millis = Some(u64::from(seconds) * 1_000);
            return Ok(());
        }
        Rule::Share => {
            let parse = || text.parse().ok().filter(|bytes| *bytes > 0).ok_or_else(invalid);
            settings.share_bytes = (!text.is_empty()).then(parse).transpose()?;
            return Ok(());
        }
        Rule::Redrive => {
            let policy = (!text.is_empty()).then(|| parse_redrive(text)).transpose()?;
            (settings.retention.dead_letter, settings.retention.max_deliveries) = policy.unzip();
            text
        }
    };
    if (name, kept) == (MANAGED_ENCRYPTION, "true") && settings.attributes.remove(KMS_KEY).is_some()
    {
        settings.attributes.remove(KMS_KEY_REUSE_PERIOD.name);
    }
    match kept {
        "" => settings.attributes.remove(name),
        _ => settings.attributes.insert(name.to_owned(), kept.to_owned()),
    };
    Ok(())
}

/// Parses a redrive policy into the dead-letter queue's name and the maximum number of deliveries.
fn parse_redrive(text: &str) -> Result<(String, u32)> {
    let parsed = || {
        let policy = Value::from_json(text.as_bytes()).ok()?;
        let target = queue_name_from_url_or_arn(policy.required("deadLetterTargetArn").ok()?, ':')
            .into_owned();
        Some((target, policy.number("maxReceiveCount", 1..=1_000).ok()??))
    };
    let rule = "Must be a JSON map with deadLetterTargetArn, and maxReceiveCount from 1 to 1000.";
    parsed().ok_or_else(|| Error::value(REDRIVE_POLICY, text, rule))
}
