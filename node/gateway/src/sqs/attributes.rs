//! The attributes of a queue, and how they map to its settings.
//!
//! Retention, redrive policy, FIFO and the memory share map to the engine's own settings, so SQS and native clients see
//! the same values. Other attributes are kept under their names in [`QueueSettings::attributes`].

use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::input::Value;
use crate::aws::names::queue_name_from_url_or_arn;
use crate::aws::permissions::{POLICY, is_json_object};
use crate::aws::unenforced::Resource;
use client::{Description, QueueSettings};
use engine::hlc::Hlc;
use std::ops::RangeInclusive;

pub(super) const VISIBILITY_TIMEOUT: NumericAttribute =
    NumericAttribute::new("VisibilityTimeout", 0, 43_200, 30);
pub(super) const DELAY_SECONDS_ATTRIBUTE: NumericAttribute =
    NumericAttribute::new("DelaySeconds", 0, 900, 0);
pub(super) const RECEIVE_WAIT_SECONDS: NumericAttribute =
    NumericAttribute::new("ReceiveMessageWaitTimeSeconds", 0, 20, 0);
pub(super) const MAX_MESSAGE_SIZE_ATTRIBUTE: NumericAttribute =
    NumericAttribute::new("MaximumMessageSize", 1_024, 1 << 20, 1 << 20);
pub(super) const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
pub(super) const DEDUPLICATION_SCOPE: &str = "DeduplicationScope";
pub(super) const REDRIVE_POLICY: &str = "RedrivePolicy";
pub(super) const REDRIVE_ALLOW_POLICY: &str = "RedriveAllowPolicy";
const THROUGHPUT_LIMIT: &str = "FifoThroughputLimit";
const KMS_KEY: &str = "KmsMasterKeyId";
const MANAGED_ENCRYPTION: &str = "SqsManagedSseEnabled";
const FIFO: &str = "FifoQueue";
const RETENTION: NumericAttribute =
    NumericAttribute::new("MessageRetentionPeriod", 60, 1_209_600, 345_600);
const KMS_KEY_REUSE_PERIOD: NumericAttribute =
    NumericAttribute::new("KmsDataKeyReusePeriodSeconds", 60, 86_400, 300);

/// A numeric attribute.
#[derive(Clone, Copy)]
pub(super) struct NumericAttribute {
    name: &'static str,
    min: u32,
    max: u32,
    default: u32,
}

impl NumericAttribute {
    const fn new(name: &'static str, min: u32, max: u32, default: u32) -> Self {
        Self { name, min, max, default }
    }

    pub(super) fn range(self) -> RangeInclusive<u32> {
        self.min..=self.max
    }

    /// This attribute's value for a queue. Non-SQS clients can store any text; an invalid one counts as the default.
    pub(super) fn value_in(self, settings: &QueueSettings) -> u32 {
        settings.attributes.get(self.name).and_then(|it| self.parse(it)).unwrap_or(self.default)
    }

    fn parse(self, text: &str) -> Option<u32> {
        text.parse().ok().filter(|number| self.range().contains(number))
    }
}

/// Which values an attribute accepts, and where it is stored.
#[derive(Clone, Copy)]
enum AttributeRule {
    Number(NumericAttribute),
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

const COMMON_ATTRIBUTES: &[(&str, AttributeRule)] = &[
    ("QueueArn", AttributeRule::Arn),
    ("ApproximateNumberOfMessages", AttributeRule::ReadOnly(|queue| queue.info.available)),
    ("ApproximateNumberOfMessagesNotVisible", AttributeRule::ReadOnly(|queue| queue.info.leased)),
    ("ApproximateNumberOfMessagesDelayed", AttributeRule::ReadOnly(|queue| queue.info.delayed)),
    ("CreatedTimestamp", AttributeRule::Timestamp(|queue| queue.created)),
    ("LastModifiedTimestamp", AttributeRule::Timestamp(|queue| queue.modified)),
    (VISIBILITY_TIMEOUT.name, AttributeRule::Number(VISIBILITY_TIMEOUT)),
    (DELAY_SECONDS_ATTRIBUTE.name, AttributeRule::Number(DELAY_SECONDS_ATTRIBUTE)),
    (RECEIVE_WAIT_SECONDS.name, AttributeRule::Number(RECEIVE_WAIT_SECONDS)),
    (MAX_MESSAGE_SIZE_ATTRIBUTE.name, AttributeRule::Number(MAX_MESSAGE_SIZE_ATTRIBUTE)),
    (RETENTION.name, AttributeRule::Retention),
    (REDRIVE_POLICY, AttributeRule::Redrive),
    (REDRIVE_ALLOW_POLICY, AttributeRule::Optional(is_json_object)),
    (POLICY, AttributeRule::Optional(is_json_object)),
    (KMS_KEY, AttributeRule::Optional(|_| true)),
    (
        KMS_KEY_REUSE_PERIOD.name,
        AttributeRule::Optional(|text| KMS_KEY_REUSE_PERIOD.parse(text).is_some()),
    ),
    (MANAGED_ENCRYPTION, AttributeRule::Choice(["false", "true"])),
    ("PosthasteShareBytes", AttributeRule::Share),
];

const FIFO_ATTRIBUTES: &[(&str, AttributeRule)] = &[
    (FIFO, AttributeRule::Fifo),
    (CONTENT_DEDUPLICATION, AttributeRule::Choice(["false", "true"])),
    (DEDUPLICATION_SCOPE, AttributeRule::Choice(["queue", "messageGroup"])),
    (THROUGHPUT_LIMIT, AttributeRule::Choice(["perQueue", "perMessageGroupId"])),
];

fn rules(settings: &QueueSettings) -> impl Iterator<Item = (&'static str, AttributeRule)> {
    COMMON_ATTRIBUTES.iter().chain(if settings.grouped { FIFO_ATTRIBUTES } else { &[] }).copied()
}

fn attribute_rule(settings: &QueueSettings, name: &str) -> Result<AttributeRule> {
    rules(settings)
        .find(|(known, _)| *known == name)
        .map(|it| it.1)
        .ok_or_else(|| unknown_attribute_error(name))
}

/// The names of the attributes that can be set.
pub fn writable_names() -> impl Iterator<Item = &'static str> {
    let all = COMMON_ATTRIBUTES.iter().chain(FIFO_ATTRIBUTES);
    all.filter_map(|(name, rule)| match rule {
        AttributeRule::ReadOnly(_) | AttributeRule::Timestamp(_) | AttributeRule::Arn => None,
        _ => Some(*name),
    })
}

/// The values that an attribute takes, in words, where Amazon's error texts do not give them.
pub fn accepted_values(name: &str) -> Option<String> {
    let range = |number: NumericAttribute| format!("{} to {}", number.min, number.max);
    let (_, rule) = COMMON_ATTRIBUTES.iter().chain(FIFO_ATTRIBUTES).find(|it| it.0 == name)?;
    Some(match rule {
        AttributeRule::Number(number) => range(*number),
        AttributeRule::Retention => range(RETENTION),
        AttributeRule::Choice([first, second]) => format!("{first} or {second}"),
        AttributeRule::Share => "a number of bytes".to_owned(),
        _ if name == KMS_KEY_REUSE_PERIOD.name => range(KMS_KEY_REUSE_PERIOD),
        _ if [POLICY, REDRIVE_ALLOW_POLICY].contains(&name) => "a JSON object".to_owned(),
        _ => return None,
    })
}

fn unknown_attribute_error(name: &str) -> Error {
    Kind::InvalidAttributeName.with_message(format!("Unknown Attribute {name:.256}."))
}

/// The attributes with these names, as far as they are set or have a default.
pub(super) fn read(
    call: &Call<'_>,
    queue: &Description,
    names: &[&str],
) -> Result<Vec<(&'static str, String)>> {
    for name in names.iter().filter(|name| **name != "All") {
        attribute_rule(&queue.settings, name)?;
    }
    let wanted =
        rules(&queue.settings).filter(|it| names.contains(&"All") || names.contains(&it.0));
    Ok(wanted.filter_map(|(name, rule)| Some((name, value(call, queue, name, rule)?))).collect())
}

fn value(call: &Call<'_>, queue: &Description, name: &str, rule: AttributeRule) -> Option<String> {
    let QueueSettings { retention, attributes, .. } = &queue.settings;
    let kept = match (name, attributes.get(name)) {
        (MANAGED_ENCRYPTION, _) if attributes.contains_key(KMS_KEY) => Some("false".to_owned()),
        (MANAGED_ENCRYPTION, None) => Some(call.gateway.has_encrypted_disks.to_string()),
        (_, None) if name == KMS_KEY_REUSE_PERIOD.name && attributes.contains_key(KMS_KEY) => {
            Some(KMS_KEY_REUSE_PERIOD.default.to_string())
        }
        (_, kept) => kept.cloned(),
    };
    Some(match rule {
        AttributeRule::Number(number) => number.value_in(&queue.settings).to_string(),
        AttributeRule::Choice([default, _]) => kept.unwrap_or_else(|| default.to_owned()),
        AttributeRule::Optional(_) => kept?,
        AttributeRule::ReadOnly(read) => read(queue).to_string(),
        AttributeRule::Timestamp(read) => (call.caller.utc_millis(read(queue)) / 1_000).to_string(),
        AttributeRule::Arn => call.queue_arn(&queue.info.name),
        AttributeRule::Fifo => queue.settings.grouped.to_string(),
        AttributeRule::Retention => retention.max_age_millis?.div_ceil(1_000).to_string(),
        AttributeRule::Share => queue.settings.share_bytes?.to_string(),
        AttributeRule::Redrive => {
            let policy = (retention.dead_letter.clone()?, retention.max_deliveries?);
            // Some tools poll until they read back the exact policy text that they wrote, so return that text as long
            // as it matches the current redrive policy.
            let written = kept.filter(|text| parse_redrive(text).is_ok_and(|it| it == policy));
            written.unwrap_or_else(|| {
                let (arn, count) = (call.queue_arn(&policy.0), policy.1);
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
    set_pairs(call, settings, &call.input.pairs("Attributes")?)
}

fn set_pairs(call: &Call<'_>, settings: &mut QueueSettings, pairs: &[(&str, &str)]) -> Result<()> {
    let before = settings.attributes.clone();
    write_all(settings, pairs)?;
    call.check_enforced(Resource::Queue, &before, &settings.attributes)
}

/// Applies attributes. `DelaySeconds` holds for copies from topics too.
pub fn write_all(settings: &mut QueueSettings, pairs: &[(&str, &str)]) -> Result<()> {
    let has_key = pairs.iter().any(|(name, text)| *name == KMS_KEY && !text.is_empty());
    if has_key
        && pairs
            .iter()
            .any(|(name, text)| *name == MANAGED_ENCRYPTION && text.eq_ignore_ascii_case("true"))
    {
        return Err(Kind::InvalidAttributeName.with_message(
            "You can use one type of server-side encryption (SSE) at one time. You can either enable KMS SSE or SQS SSE.",
        ));
    }
    pairs.iter().try_for_each(|(name, text)| write(settings, name, text))?;
    if pairs.iter().any(|it| it.0 == DELAY_SECONDS_ATTRIBUTE.name) {
        settings.copy_delay_millis = delay_millis(settings);
    }
    Ok(())
}

pub(super) fn delay_millis(settings: &QueueSettings) -> u64 {
    u64::from(DELAY_SECONDS_ATTRIBUTE.value_in(settings)) * 1_000
}

/// The first of the request's attributes whose value differs from the queue's.
pub(super) fn first_conflicting_attribute<'a>(
    call: &Call<'a>,
    queue: &Description,
) -> Result<Option<&'a str>> {
    let differs = |&(name, text): &(&str, &str)| {
        let mut changed = queue.clone();
        if set_pairs(call, &mut changed.settings, &[(name, text)]).is_err() {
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
        return Err(Kind::InvalidAttributeName.with_message(text));
    }
    let invalid = || {
        Kind::InvalidAttributeValue.with_message(format!("Invalid value for the parameter {name}."))
    };
    let kept = match attribute_rule(settings, name)? {
        AttributeRule::Number(number) => number.parse(text).map(|_| text).ok_or_else(invalid)?,
        AttributeRule::Choice(choices) => {
            choices.into_iter().find(|it| it.eq_ignore_ascii_case(text)).ok_or_else(invalid)?
        }
        AttributeRule::Optional(is_valid) if text.is_empty() || is_valid(text) => text,
        AttributeRule::Optional(_) => return Err(invalid()),
        AttributeRule::Fifo if text.eq_ignore_ascii_case("true") => return Ok(()),
        AttributeRule::Fifo => {
            let text =
                format!("{} Reason: Modifying queue type is not supported.", invalid().message);
            return Err(Kind::InvalidAttributeValue.with_message(text));
        }
        AttributeRule::ReadOnly(_) | AttributeRule::Timestamp(_) | AttributeRule::Arn => {
            return Err(unknown_attribute_error(name));
        }
        AttributeRule::Retention => {
            let seconds = RETENTION.parse(text).ok_or_else(invalid)?;
            settings.retention.max_age_millis = Some(u64::from(seconds) * 1_000);
            return Ok(());
        }
        AttributeRule::Share => {
            let parse = || text.parse().ok().filter(|bytes| *bytes > 0).ok_or_else(invalid);
            settings.share_bytes = (!text.is_empty()).then(parse).transpose()?;
            return Ok(());
        }
        AttributeRule::Redrive => {
            let policy = (!text.is_empty()).then(|| parse_redrive(text)).transpose()?;
            (settings.retention.dead_letter, settings.retention.max_deliveries) = policy.unzip();
            text
        }
    };
    if matches!((name, kept), (MANAGED_ENCRYPTION, "true") | (KMS_KEY, ""))
        && settings.attributes.remove(KMS_KEY).is_some()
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
    parsed().ok_or_else(|| Error::invalid_parameter_value(REDRIVE_POLICY, text, rule))
}
