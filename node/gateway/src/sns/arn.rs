//! The ARNs of topics and subscriptions. Their partition and region are not looked at.

use crate::aws::error::{Error, Kind, Result};
use crate::aws::input::Value;
use crate::aws::names::{AWS_ACCOUNT_ID, subscription_uuid};
use engine::limits::{NAME_BYTES_MAX, TOPIC_NAME_BYTES_MAX};
use percent_encoding::percent_decode_str;
use uuid::Uuid;

/// The bits of a UUID's second half that its variant leaves free.
const ID_MASK: u64 = u64::MAX >> 2;

/// The name of the topic whose ARN is in this parameter.
pub(super) fn topic(input: &Value<'_>, parameter: &str) -> Result<String> {
    let name = own_resource(input, parameter)?;
    decode(name, TOPIC_NAME_BYTES_MAX).ok_or_else(|| Error::invalid_parameter(parameter))
}

/// The topic in `SubscriptionArn`, and the subscription's id unless the ARN was never given out.
pub(super) fn subscription(input: &Value<'_>) -> Result<(String, Option<u64>)> {
    let parameter = "SubscriptionArn";
    let parts = own_resource(input, parameter)?.split_once(':');
    let parsed = parts.and_then(|(topic, uuid)| {
        Some((decode(topic, TOPIC_NAME_BYTES_MAX)?, Uuid::try_parse(uuid).ok()?))
    });
    let (topic, uuid) = parsed.ok_or_else(|| Error::invalid_parameter(parameter))?;
    let id = uuid.as_u64_pair().1 & ID_MASK;
    let is_ours = subscription_uuid(&topic, id) == uuid;
    Ok((topic, is_ours.then_some(id)))
}

/// The name of the queue with this ARN, whose account `aws::unenforced` checks.
pub(super) fn queue(arn: &str) -> Option<String> {
    decode(resource("", arn, "sqs").ok()?.1, NAME_BYTES_MAX)
}

/// What follows the account in the ARN of a topic or subscription. Other accounts have none.
fn own_resource<'a>(input: &'a Value<'_>, parameter: &str) -> Result<&'a str> {
    let missing = match (resource(parameter, required(input, parameter)?, "sns")?, parameter) {
        ((AWS_ACCOUNT_ID, resource), _) => return Ok(resource),
        (_, "SubscriptionArn") => Error::subscription_not_found(),
        (_, "ResourceArn") => resource_not_found(),
        _ => Error::topic_not_found(),
    };
    Err(missing.in_other_account())
}

pub(super) fn resource_not_found() -> Error {
    Kind::ResourceNotFoundException.with_message("Resource does not exist")
}

fn required<'a>(input: &'a Value<'_>, parameter: &str) -> Result<&'a str> {
    let reason = "no value for required parameter";
    let missing = || Error::invalid_parameter(format_args!("{parameter} Reason: {reason}"));
    input.text(parameter)?.ok_or_else(missing)
}

/// The account in an ARN of this service, and what follows it.
fn resource<'a>(parameter: &str, arn: &'a str, service: &str) -> Result<(&'a str, &'a str)> {
    match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["arn", _, named, _, account, resource] if named == service => Ok((account, resource)),
        [_, _, _, _, _, _] => Err(Error::invalid_parameter(parameter)),
        ref fewer => Err(Error::invalid_parameter(format_args!(
            "{parameter} Reason: An ARN must have at least 6 elements, not {}",
            fewer.len()
        ))),
    }
}

fn decode(escaped: &str, bytes_max: usize) -> Option<String> {
    let name = percent_decode_str(escaped).decode_utf8().ok()?;
    ((1..=bytes_max).contains(&name.len()) && !escaped.contains(':')).then(|| name.into_owned())
}
