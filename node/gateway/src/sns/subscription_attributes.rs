//! The attributes of a subscription, and how they map to its settings.
//!
//! Raw delivery, the filter policy and the redrive policy are the engine's own settings. Other attributes, and texts
//! that tools expect to read back as they wrote them, are kept in [`SubscriptionSettings::attributes`].

use super::arn;
use super::topic_attributes::invalid_value;
use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::identity::caller_arn;
use crate::aws::input::Value;
use crate::aws::names::AWS_ACCOUNT_ID;
use crate::aws::names::subscription_uuid;
use crate::aws::permissions::is_json_object;
use crate::aws::unenforced::Resource;
use client::filter::Policy;
use client::{Filter, FilterScope, Subscription, SubscriptionSettings, Target};

const ENDPOINT: &str = "Endpoint";
const PRINCIPAL: &str = "SubscriptionPrincipal";
const RAW: &str = "RawMessageDelivery";
const FILTER_POLICY: &str = "FilterPolicy";
/// Kept only while there is no policy to hold it.
const FILTER_SCOPE: &str = "FilterPolicyScope";
const REDRIVE_POLICY: &str = "RedrivePolicy";
const DELIVERY_POLICY: &str = "DeliveryPolicy";
const ROLE: &str = "SubscriptionRoleArn";
const BODY_SCOPE: &str = "MessageBody";
const ATTRIBUTES_SCOPE: &str = "MessageAttributes";
/// The names of the attributes that can be set.
pub const WRITABLE_NAMES: [&str; 6] =
    [RAW, FILTER_POLICY, FILTER_SCOPE, REDRIVE_POLICY, DELIVERY_POLICY, ROLE];

pub(super) fn subscription_arn(call: &Call<'_>, topic: &str, id: u64) -> String {
    format!("{}:{}", call.topic_arn(topic), subscription_uuid(topic, id))
}

/// What a list shows of a subscription.
pub(super) fn summary(call: &Call<'_>, subscription: &Subscription) -> [(&'static str, String); 5] {
    let Subscription { id, topic, settings, .. } = subscription;
    let (protocol, endpoint) = match &settings.target {
        Target::Queue(queue) => ("sqs", call.queue_arn(queue)),
        other => ("sns", call.topic_arn(other.name())),
    };
    [
        ("SubscriptionArn", subscription_arn(call, topic, *id)),
        ("TopicArn", call.topic_arn(topic)),
        ("Owner", AWS_ACCOUNT_ID.to_owned()),
        ("Protocol", protocol.to_owned()),
        (ENDPOINT, settings.attributes.get(ENDPOINT).cloned().unwrap_or(endpoint)),
    ]
}

pub(super) fn read(call: &Call<'_>, subscription: &Subscription) -> Vec<(&'static str, String)> {
    let settings = &subscription.settings;
    let kept = |name| settings.attributes.get(name).cloned();
    let mut all = Vec::from(summary(call, subscription));
    all.extend([
        (RAW, (!settings.wrapped).to_string()),
        ("PendingConfirmation", "false".to_owned()),
        ("ConfirmationWasAuthenticated", "true".to_owned()),
        (
            PRINCIPAL,
            kept(PRINCIPAL).unwrap_or_else(|| format!("arn:aws:iam::{AWS_ACCOUNT_ID}:root")),
        ),
    ]);
    all.extend([DELIVERY_POLICY, ROLE].into_iter().filter_map(|name| Some((name, kept(name)?))));
    if let Some(filter) = &settings.filter {
        let scope = if filter.scope == FilterScope::Body { BODY_SCOPE } else { ATTRIBUTES_SCOPE };
        all.extend([(FILTER_POLICY, filter.policy.clone()), (FILTER_SCOPE, scope.to_owned())]);
    }
    if let Some(fallback) = &settings.fallback {
        let written =
            kept(REDRIVE_POLICY).filter(|text| parse_redrive(text).as_ref() == Some(fallback));
        let made =
            || serde_json::json!({"deadLetterTargetArn": call.queue_arn(fallback)}).to_string();
        all.push((REDRIVE_POLICY, written.unwrap_or_else(made)));
    }
    all
}

/// The settings of a new subscription with the request's endpoint and attributes.
pub(super) fn initial_settings(call: &Call<'_>) -> Result<SubscriptionSettings> {
    let endpoint = call.input.text(ENDPOINT)?.unwrap_or_default();
    let queue = arn::queue(endpoint).ok_or_else(|| Error::invalid_parameter("SQS endpoint ARN"))?;
    let mut settings = defaults(Target::Queue(queue));
    settings.attributes.insert(ENDPOINT.to_owned(), endpoint.to_owned());
    settings.attributes.insert(PRINCIPAL.to_owned(), caller_arn(call));
    write_checked(&mut settings, &call.input.pairs("Attributes")?).map(|()| settings)
}

/// The settings of a subscription without attributes.
pub fn defaults(target: Target) -> SubscriptionSettings {
    let mut settings = SubscriptionSettings::to(target);
    (settings.wrapped, settings.outlives_target) = (true, true);
    settings
}

/// Applies attributes, and checks the filter policy that results.
pub fn write_checked(settings: &mut SubscriptionSettings, pairs: &[(&str, &str)]) -> Result<()> {
    write_all(settings, pairs)?;
    check_filter(settings)
}

/// Checks that the request's attributes would change nothing in a subscription. JSON may be written differently.
pub(super) fn check_are_equal(call: &Call<'_>, existing: &SubscriptionSettings) -> Result<()> {
    let meaning = |settings: &SubscriptionSettings| {
        let json = |text: &String| serde_json::from_str::<serde_json::Value>(text).ok();
        let SubscriptionSettings { wrapped, filter, fallback, attributes, .. } = settings;
        let filter = filter.as_ref().map(|filter| (json(&filter.policy), filter.scope));
        (
            *wrapped,
            filter,
            fallback.clone(),
            attributes.get(DELIVERY_POLICY).map(json),
            attributes.get(ROLE).cloned(),
        )
    };
    let mut changed = existing.clone();
    write_all(&mut changed, &call.input.pairs("Attributes")?)?;
    if meaning(&changed) == meaning(existing) {
        return Ok(());
    }
    Err(Error::invalid_parameter(
        "Attributes Reason: Subscription already exists with different attributes",
    ))
}

pub(super) fn set(call: &Call<'_>, settings: &mut SubscriptionSettings) -> Result<()> {
    let [name, text] = ["AttributeName", "AttributeValue"].map(|it| call.input.text(it));
    let before = settings.attributes.clone();
    write(settings, name?.unwrap_or_default(), text?.unwrap_or_default())?;
    call.check_enforced(Resource::Subscription, &before, &settings.attributes)?;
    check_filter(settings)
}

fn write_all(settings: &mut SubscriptionSettings, pairs: &[(&str, &str)]) -> Result<()> {
    pairs.iter().try_for_each(|(name, text)| write(settings, name, text))
}

/// Sets an attribute. An empty text removes it.
fn write(settings: &mut SubscriptionSettings, name: &str, text: &str) -> Result<()> {
    let invalid =
        |rule| invalid_value(name, &format!("Invalid value [{text:.256}]. Must be {rule}."));
    match name {
        RAW => {
            let is_raw: bool =
                text.to_ascii_lowercase().parse().map_err(|_| invalid("true or false"))?;
            settings.wrapped = !is_raw;
        }
        FILTER_POLICY => {
            let is_empty =
                text.is_empty() || text.split_whitespace().flat_map(str::chars).eq("{}".chars());
            write_filter(settings, (!is_empty).then(|| text.to_owned()), filter_scope(settings));
        }
        FILTER_SCOPE => {
            let scope = match text {
                BODY_SCOPE => FilterScope::Body,
                ATTRIBUTES_SCOPE | "" => FilterScope::Attributes,
                _ => return Err(invalid("MessageAttributes or MessageBody")),
            };
            let policy = settings.filter.take().map(|filter| filter.policy);
            write_filter(settings, policy, scope);
        }
        REDRIVE_POLICY => {
            let parse = || {
                parse_redrive(text)
                    .ok_or_else(|| invalid("a JSON map with a queue's deadLetterTargetArn"))
            };
            settings.fallback = (!text.is_empty()).then(parse).transpose()?;
            keep(settings, name, text);
        }
        DELIVERY_POLICY if !text.is_empty() && !is_json_object(text) => {
            return Err(invalid("a JSON map"));
        }
        DELIVERY_POLICY | ROLE => keep(settings, name, text),
        _ => return Err(Error::invalid_parameter("AttributeName")),
    }
    Ok(())
}

fn keep(settings: &mut SubscriptionSettings, name: &str, text: &str) {
    match text {
        "" => settings.attributes.remove(name),
        _ => settings.attributes.insert(name.to_owned(), text.to_owned()),
    };
}

fn filter_scope(settings: &SubscriptionSettings) -> FilterScope {
    match (&settings.filter, settings.attributes.get(FILTER_SCOPE)) {
        (Some(filter), _) => filter.scope,
        (None, Some(kept)) if kept == BODY_SCOPE => FilterScope::Body,
        (None, _) => FilterScope::Attributes,
    }
}

fn write_filter(settings: &mut SubscriptionSettings, policy: Option<String>, scope: FilterScope) {
    let awaits_policy = policy.is_none() && scope == FilterScope::Body;
    keep(settings, FILTER_SCOPE, if awaits_policy { BODY_SCOPE } else { "" });
    settings.filter = policy.map(|policy| Filter::new(policy, scope));
}

fn check_filter(settings: &SubscriptionSettings) -> Result<()> {
    let parsed = settings.filter.as_ref().map(Policy::parse).transpose();
    parsed
        .map(drop)
        .map_err(|wrong| Error::invalid_parameter(format_args!("{FILTER_POLICY}: {wrong}")))
}

/// The name of a redrive policy's queue.
fn parse_redrive(text: &str) -> Option<String> {
    arn::queue(Value::from_json(text.as_bytes()).ok()?.required("deadLetterTargetArn").ok()?)
}
