//! The attributes of a topic, which are kept under their names in [`TopicSettings::attributes`].

use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::names::AWS_ACCOUNT_ID;
use crate::aws::permissions::{self, POLICY, is_json_object};
use crate::aws::unenforced::Resource;
use client::{TopicDescription, TopicSettings};
use serde_json::json;
use std::collections::BTreeMap;

const FIFO: &str = "FifoTopic";
const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
const THROUGHPUT_SCOPE: &str = "FifoThroughputScope";
const MESSAGE_SIZE: &str = "MaximumMessageSize";
const DISPLAY_NAME: &str = "DisplayName";
const DELIVERY_POLICY: &str = "DeliveryPolicy";
const SIGNATURE_VERSION: &str = "SignatureVersion";
const TRACING: &str = "TracingConfig";
const KMS_KEY: &str = "KmsMasterKeyId";
const SUCCESS_ROLE: &str = "SuccessFeedbackRoleArn";
const FAILURE_ROLE: &str = "FailureFeedbackRoleArn";
const SAMPLE_RATE: &str = "SuccessFeedbackSampleRate";
const MESSAGE_BYTES_DEFAULT: usize = 1 << 18;
const DISPLAY_NAME_CHARACTERS_MAX: usize = 100;
/// The protocols whose names begin the attributes about delivery logs.
const LOGGED_PROTOCOLS: [&str; 5] = ["Application", "Firehose", "HTTP", "Lambda", "SQS"];
const DEFAULT_DELIVERY_POLICY: &str = r#"{"http":{"defaultHealthyRetryPolicy":{"minDelayTarget":20,"maxDelayTarget":20,"numRetries":3,"numMaxDelayRetries":0,"numNoDelayRetries":0,"numMinDelayRetries":0,"backoffFunction":"linear"},"disableSubscriptionOverrides":false,"defaultRequestPolicy":{"headerContentType":"text/plain; charset=UTF-8"}}}"#;

pub fn is_fifo(settings: &TopicSettings) -> bool {
    has(settings, FIFO, "true")
}

pub(super) fn deduplicates_by_content(settings: &TopicSettings) -> bool {
    has(settings, CONTENT_DEDUPLICATION, "true")
}

pub(super) fn deduplicates_by_group(settings: &TopicSettings) -> bool {
    has(settings, THROUGHPUT_SCOPE, "MessageGroup")
}

/// Other clients can store any text; an invalid one counts as the default.
pub(super) fn message_bytes_max(settings: &TopicSettings) -> usize {
    settings
        .attributes
        .get(MESSAGE_SIZE)
        .and_then(|it| parse_size(it))
        .unwrap_or(MESSAGE_BYTES_DEFAULT)
}

fn has(settings: &TopicSettings, name: &str, value: &str) -> bool {
    settings.attributes.get(name).is_some_and(|kept| kept == value)
}

fn parse_size(text: &str) -> Option<usize> {
    text.parse().ok().filter(|bytes| (1 << 10..=1 << 20).contains(bytes))
}

/// All attributes that are set or have a default.
pub(super) fn read<'a>(call: &Call<'_>, topic: &'a TopicDescription) -> Vec<(&'a str, String)> {
    let (kept, arn) = (&topic.settings.attributes, call.topic_arn(&topic.info.name));
    let delivery_policy = kept.get(DELIVERY_POLICY).map_or(DEFAULT_DELIVERY_POLICY, |it| it);
    let mut all = vec![
        ("TopicArn", arn.clone()),
        ("Owner", AWS_ACCOUNT_ID.to_owned()),
        ("SubscriptionsConfirmed", topic.info.subscriptions.to_string()),
        ("SubscriptionsPending", "0".to_owned()),
        ("SubscriptionsDeleted", "0".to_owned()),
        ("EffectiveDeliveryPolicy", delivery_policy.to_owned()),
    ];
    all.extend(kept.iter().map(|(name, value)| (&**name, value.clone())));
    all.extend([(POLICY, default_policy(&arn)), (DISPLAY_NAME, String::new())]);
    all.extend(is_fifo(&topic.settings).then(|| (CONTENT_DEDUPLICATION, "false".to_owned())));
    // The first of each name counts.
    all.sort_by_key(|(name, _)| *name);
    all.dedup_by_key(|(name, _)| *name);
    all
}

/// The settings of a new topic with the request's attributes.
pub(super) fn initial_settings(call: &Call<'_>) -> Result<TopicSettings> {
    let mut settings = TopicSettings::default();
    write_initial(&mut settings, &call.input.pairs("Attributes")?)?;
    call.check_enforced(Resource::Topic, &BTreeMap::new(), &settings.attributes).map(|()| settings)
}

/// Applies the attributes of a new topic, which may say whether it is FIFO.
pub fn write_initial(settings: &mut TopicSettings, pairs: &[(&str, &str)]) -> Result<()> {
    if pairs.iter().any(|(name, text)| *name == FIFO && text.eq_ignore_ascii_case("true")) {
        settings.attributes.insert(FIFO.to_owned(), "true".to_owned());
    }
    pairs.iter().try_for_each(|(name, text)| write(settings, name, text))
}

/// The names of the attributes that can be set.
pub fn writable_names() -> impl Iterator<Item = String> {
    let of_logs = LOGGED_PROTOCOLS.into_iter().flat_map(|protocol| {
        [SUCCESS_ROLE, FAILURE_ROLE, SAMPLE_RATE].map(|ending| format!("{protocol}{ending}"))
    });
    let own = [FIFO, CONTENT_DEDUPLICATION, THROUGHPUT_SCOPE, MESSAGE_SIZE, DISPLAY_NAME];
    let stored = [POLICY, DELIVERY_POLICY, SIGNATURE_VERSION, TRACING, KMS_KEY];
    own.into_iter().chain(stored).map(str::to_owned).chain(of_logs)
}

/// Checks that the request's attributes would change nothing in a topic.
pub(super) fn check_are_equal(call: &Call<'_>, topic: &TopicDescription) -> Result<()> {
    let mut changed = topic.clone();
    let mut pairs = call.input.pairs("Attributes")?.into_iter();
    let written = pairs.try_for_each(|(name, text)| write(&mut changed.settings, name, text));
    let meaning = |topic| {
        Vec::from_iter(read(call, topic).into_iter().map(|(name, text)| {
            let json = serde_json::from_str::<serde_json::Value>(&text)
                .ok()
                .filter(|_| name.ends_with(POLICY));
            (name, json.ok_or(text))
        }))
    };
    if written.is_ok() && meaning(&changed) == meaning(topic) {
        return Ok(());
    }
    // An attribute that no topic may have is not reported as a conflict.
    written.or_else(|_| initial_settings(call).map(drop))?;
    Err(Error::invalid_parameter(
        "Attributes Reason: Topic already exists with different attributes",
    ))
}

pub(super) fn set(call: &Call<'_>, topic: &mut TopicDescription) -> Result<()> {
    let [name, text] = ["AttributeName", "AttributeValue"].map(|it| call.input.text(it));
    let before = topic.settings.attributes.clone();
    write(&mut topic.settings, name?.unwrap_or_default(), text?.unwrap_or_default())?;
    call.check_enforced(Resource::Topic, &before, &topic.settings.attributes)
}

pub(super) fn add_permission(call: &Call<'_>, topic: &mut TopicDescription) -> Result<()> {
    let (attributes, arn) = (&mut topic.settings.attributes, call.topic_arn(&topic.info.name));
    attributes.entry(POLICY.to_owned()).or_insert_with(|| default_policy(&arn));
    permissions::add(call, "SNS", &arn, attributes)
}

pub(super) fn remove_permission(call: &Call<'_>, topic: &mut TopicDescription) -> Result<()> {
    permissions::remove(call, &mut topic.settings.attributes)
}

/// Sets an attribute. An empty text removes it.
fn write(settings: &mut TopicSettings, name: &str, text: &str) -> Result<()> {
    let one_of =
        |choices: [&'static str; 2]| choices.into_iter().find(|it| it.eq_ignore_ascii_case(text));
    let provided = |is_valid: bool| is_valid.then_some(text);
    let of_logs = LOGGED_PROTOCOLS.into_iter().find_map(|protocol| name.strip_prefix(protocol));
    let is_fifo = is_fifo(settings);
    let kept = match (name, of_logs) {
        (FIFO, _) if text.eq_ignore_ascii_case(&is_fifo.to_string()) => return Ok(()),
        (FIFO, _) => {
            return Err(invalid_value(
                name,
                "Must be true or false, and cannot be changed after the topic is created",
            ));
        }
        (CONTENT_DEDUPLICATION, _) if !is_fifo && text.eq_ignore_ascii_case("false") => {
            return Ok(());
        }
        (CONTENT_DEDUPLICATION | THROUGHPUT_SCOPE, _) if !is_fifo => {
            return Err(invalid_value(name, "Only valid for FIFO topics"));
        }
        (CONTENT_DEDUPLICATION, _) => one_of(["false", "true"]),
        (THROUGHPUT_SCOPE, _) => one_of(["Topic", "MessageGroup"]),
        (MESSAGE_SIZE, _) => provided(parse_size(text).is_some()),
        (DISPLAY_NAME, _) => provided(text.chars().count() <= DISPLAY_NAME_CHARACTERS_MAX),
        (POLICY | DELIVERY_POLICY, _) => provided(is_json_object(text)),
        (SIGNATURE_VERSION, _) => one_of(["1", "2"]),
        (TRACING, _) => one_of(["PassThrough", "Active"]),
        (KMS_KEY, _) | (_, Some(SUCCESS_ROLE | FAILURE_ROLE)) => Some(text),
        (_, Some(SAMPLE_RATE)) => provided(text.parse().is_ok_and(|it: u8| it <= 100)),
        _ => return Err(Error::invalid_parameter("AttributeName")),
    };
    match kept {
        _ if text.is_empty() => settings.attributes.remove(name),
        Some(kept) => settings.attributes.insert(name.to_owned(), kept.to_owned()),
        None => return Err(invalid_value(name, &format!("Invalid value [{text:.256}]"))),
    };
    Ok(())
}

pub(super) fn invalid_value(name: &str, reason: &str) -> Error {
    Error::invalid_parameter(format_args!("Attributes Reason: {name}: {reason}"))
}

/// The policy of a new topic at Amazon. Tools read it, and add their statements.
fn default_policy(arn: &str) -> String {
    let actions = [
        "GetTopicAttributes",
        "SetTopicAttributes",
        "AddPermission",
        "RemovePermission",
        "DeleteTopic",
        "Subscribe",
        "ListSubscriptionsByTopic",
        "Publish",
    ];
    let statement = json!({
        "Sid": "__default_statement_ID", "Effect": "Allow", "Principal": {"AWS": "*"},
        "Action": actions.map(|action| format!("SNS:{action}")), "Resource": arn,
        "Condition": {"StringEquals": {"AWS:SourceOwner": AWS_ACCOUNT_ID}},
    });
    json!({"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement]})
        .to_string()
}
