//! The routes for the subscriptions of a topic.

use super::answer::{Answer, bad_request, ok, with_status};
use super::call::Call;
use super::json::{self, BoundedList};
use super::topics::PAGE_SIZE_MAX;
use crate::exchange::Rejection;
use crate::topic_forms::{create_fallback, parse_condition, parse_seek, subscription_json};
use client::{FilterScope, SeekTo, SubscriptionSettings, SubscriptionsOf};
use engine::limits::CONDITIONS_MAX;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SubscriptionInput {
    queue: Option<String>,
    to_topic: Option<String>,
    #[serde(rename = "match")]
    pattern: Option<String>,
    #[serde(rename = "where")]
    conditions: Option<BoundedList<String, CONDITIONS_MAX>>,
    any: bool,
    filter: Option<String>,
    filter_body: bool,
    fallback: Option<String>,
    wrapped: bool,
    #[serde(alias = "outlive")]
    outlives: bool,
}

fn parse_settings(body: &[u8]) -> Result<SubscriptionSettings, Rejection> {
    let input: SubscriptionInput = json::read(body)?;
    let mut settings = match (input.queue, input.to_topic) {
        (Some(queue), None) => SubscriptionSettings::to_queue(queue),
        (None, Some(_)) if input.wrapped && input.fallback.is_none() => {
            return Err(bad_request("`wrapped` has no effect with `to_topic`; omit it"));
        }
        (None, Some(topic)) => SubscriptionSettings::to_topic(topic),
        _ => return Err(bad_request("give either `queue` or `to_topic`")),
    };
    let conditions = input.conditions.map_or(Ok(Vec::new()), BoundedList::into_items);
    let conditions = conditions.map_err(|count| {
        bad_request(format!("where: {count} conditions; give at most {CONDITIONS_MAX}"))
    })?;
    for text in conditions {
        settings
            .conditions
            .push(parse_condition(&text).map_err(|why| bad_request(format!("where: {why}")))?);
    }
    (settings.pattern, settings.any_condition, settings.fallback) =
        (input.pattern, input.any, input.fallback);
    (settings.wrapped, settings.outlives_target) = (input.wrapped, input.outlives);
    match (input.filter, input.filter_body) {
        (Some(policy), true) => Ok(settings.filtered(policy, FilterScope::Body)),
        (Some(policy), false) => Ok(settings.filtered(policy, FilterScope::Attributes)),
        (None, true) => Err(bad_request("`filter_body` needs a `filter`")),
        (None, false) => Ok(settings),
    }
}

fn parse_id(text: &str) -> Result<u64, Rejection> {
    text.parse().map_err(|_| bad_request(format!("`{text}` is not the id of a subscription")))
}

fn parse_from(call: &Call<'_>) -> Result<Option<SeekTo>, Rejection> {
    call.parameters
        .text("from")
        .map(parse_seek)
        .transpose()
        .map_err(|why| bad_request(format!("from: {why}")))
}

pub(super) async fn list(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let max = call.parameters.number("max", 1..=PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_MAX);
    let after = call.parameters.text("after").map_or(Ok(0), parse_id)?;
    let of = || SubscriptionsOf::Topic(call.queue.name().to_owned());
    let found = call.caller.client.subscriptions_page(of(), after, max).await?;
    let next = match found.last() {
        Some(last)
            if !call.caller.client.subscriptions_page(of(), last.id, 1).await?.is_empty() =>
        {
            Some(last.id)
        }
        Some(_) | None => None,
    };
    let mut page = json!({"next": next.map(|id| id.to_string())});
    page["subscriptions"] = found.iter().map(subscription_json).collect();
    ok(&page)
}

pub(super) async fn create(call: Call<'_>) -> Answer {
    let from = parse_from(&call)?.unwrap_or(SeekTo::Now);
    let settings = call.parse(parse_settings)?;
    create_fallback(&call.caller.client, &settings).await?;
    let subscribed = call.topic().subscribe_from(settings, from).await?;
    let status = if subscribed.is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok(with_status(status, &json!({"id": subscribed.id})))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    ok(&subscription_json(&call.topic().subscription(parse_id(call.id)?).await?))
}

pub(super) async fn replace(call: Call<'_>) -> Answer {
    let (id, mut settings) = (parse_id(call.id)?, call.parse(parse_settings)?);
    // They belong to SNS, and this API does not show them.
    settings.attributes = call.topic().subscription(id).await?.settings.attributes;
    create_fallback(&call.caller.client, &settings).await?;
    call.topic().change(id, settings).await?;
    ok(&json!({"id": id}))
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    call.topic().unsubscribe(parse_id(call.id)?).await?;
    ok(&json!({"removed": 1}))
}

pub(super) async fn seek(call: Call<'_>) -> Answer {
    let to = parse_from(&call)?.ok_or_else(|| {
        bad_request("missing parameter `from`; add ?from=start or ?from=2h, for example")
    })?;
    let id = parse_id(call.id)?;
    match call.parameters.flag("purge")? {
        true => call.topic().purge_and_seek(id, to).await?,
        false => call.topic().seek(id, to).await?,
    }
    ok(&json!({"id": id}))
}
