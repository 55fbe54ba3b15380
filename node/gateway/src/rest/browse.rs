//! The routes that access messages without receiving them: a page of messages, or one by its id.

use super::answer::{Answer, bad_request, message, ok};
use super::call::{Call, message_id};
use super::details;
use crate::caller::Caller;
use crate::exchange::Rejection;
use crate::topic_forms;
use client::{Handle, Stored};
use engine::access::Right;
use engine::ids::Position;
use engine::limits::MESSAGES_PER_RECEIVE_MAX;
use hyper::StatusCode;
use queues::LeaseRef;
use serde_json::{Value, json};

const PAGE_SIZE_DEFAULT: u32 = 100;

pub(super) async fn page(call: Call<'_>) -> Answer {
    let body_max = body_max(&call)?;
    let (found, mut page) = fetch_queue_page(&call, page_size(&call)?).await?;
    page["messages"] = messages_json_with_leases(&call, &found, body_max).await?.into();
    ok(&page)
}

/// A page of the messages that a topic retains.
pub(super) async fn retained(call: Call<'_>) -> Answer {
    let (topic, body_max) = (call.topic(), body_max(&call)?);
    let browse = async |after, max| Ok(topic.browse_page(after, max).await?);
    let (found, mut page) = fetch_page(&call, page_size(&call)?, browse).await?;
    let json = |stored: &Stored| {
        let mut value = stored_message_json(call.caller, None, stored, body_max);
        // That of the publish, which a seek takes.
        value["position"] = stored.place.to_string().into();
        value
    };
    page["messages"] = found.iter().map(json).collect();
    ok(&page)
}

pub(super) fn body_max(call: &Call<'_>) -> Result<usize, Rejection> {
    Ok(call.parameters.number("body_max", 0..=u32::MAX)?.unwrap_or(u32::MAX) as usize)
}

fn page_size(call: &Call<'_>) -> Result<u32, Rejection> {
    let max = call.parameters.number("max", 1..=MESSAGES_PER_RECEIVE_MAX as u32)?;
    Ok(max.unwrap_or(PAGE_SIZE_DEFAULT))
}

/// Like [`fetch_page`], from the request's queue.
pub(super) async fn fetch_queue_page(
    call: &Call<'_>,
    max: u32,
) -> Result<(Vec<Stored>, Value), Rejection> {
    let reader = call.reader()?;
    let browse = async |after, max| Ok(reader.browse(call.queue.name(), after, max).await?.value);
    fetch_page(call, max, browse).await
}

/// The messages of the requested page, and an object that says where the next begins.
async fn fetch_page(
    call: &Call<'_>,
    max: u32,
    browse: impl AsyncFn(Option<Position>, usize) -> Result<Vec<Stored>, Rejection>,
) -> Result<(Vec<Stored>, Value), Rejection> {
    let after = call.parameters.text("after").map(parse_position).transpose()?;
    let fetch = async {
        let found = browse(after, max as usize).await?;
        // A page with fewer messages than requested need not be the last: pages are limited in bytes too.
        let last = found.last().map(|last| last.place);
        let has_more = last.is_some() && !browse(last, 1).await?.is_empty();
        Ok::<_, Rejection>((found, last.filter(|_| has_more)))
    };
    let fetched = call.caller.fetch_within_budget(call.queue.name(), fetch, |(found, _)| {
        found.iter().map(|it| &it.message).collect()
    });
    let (found, next) = fetched.await?;
    Ok((found, json!({"next": next.map(|place| place.to_string())})))
}

pub(super) async fn get(call: Call<'_>) -> Answer {
    let (queue, id) = (call.caller.client.queue(call.queue.name()), message_id(call.id)?);
    let get = queue.get(id);
    let found = call
        .caller
        .fetch_within_budget(call.queue.name(), get, |found| {
            found.iter().map(|it| &it.message).collect()
        })
        .await?;
    ok(&messages_json_with_leases(
        &call,
        &[found.ok_or_else(|| message_not_found(&call))?],
        body_max(&call)?,
    )
    .await?[0])
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    let id = message_id(call.id)?;
    let is_found = match position(&call)? {
        Some(position) => call.queue.remove_at(id, position).await?,
        None => call.queue.remove(&[id]).await? == [true],
    };
    if is_found { ok(&json!({"removed": 1})) } else { Err(message_not_found(&call)) }
}

pub(super) async fn redrive(call: Call<'_>) -> Answer {
    let Call { queue, id, .. } = &call;
    let (parsed, to) = (message_id(id)?, call.parameters.text("to"));
    let is_found = match position(&call)? {
        Some(position) => queue.redrive_at(parsed, position, to).await?,
        None => queue.redrive_message(parsed, to).await?,
    };
    if is_found {
        return ok(&json!({"moved": 1}));
    }
    let reason = format!(
        "queue `{}` has no available message {id}; if it is leased or delayed, try again when that has ended",
        queue.name()
    );
    Err(Rejection::new(StatusCode::NOT_FOUND, reason))
}

fn position(call: &Call<'_>) -> Result<Option<Position>, Rejection> {
    let parse = |text| {
        topic_forms::parse_position(text).ok_or_else(|| {
            bad_request(format!("position: `{text}` is not the `position` of a message"))
        })
    };
    call.parameters.text("position").map(parse).transpose()
}

fn message_not_found(Call { queue, id, .. }: &Call<'_>) -> Rejection {
    Rejection::new(StatusCode::NOT_FOUND, format!("queue `{}` has no message {id}", queue.name()))
}

fn parse_position(text: &str) -> Result<Position, Rejection> {
    let place = topic_forms::parse_position(text);
    place.ok_or_else(|| {
        bad_request(format!(
            "after: invalid cursor `{text}`; use the field `next` of the previous page"
        ))
    })
}

/// Messages with their states and details, and with as much of their leases as the caller may see.
pub(super) async fn messages_json_with_leases(
    call: &Call<'_>,
    found: &[Stored],
    body_max: usize,
) -> Result<Vec<Value>, Rejection> {
    let mut values = Vec::from_iter(
        found
            .iter()
            .map(|it| stored_message_json(call.caller, Some(call.queue.name()), it, body_max)),
    );
    details::add_to_json(call, &mut values, &details::of_stored(call, found).await?);
    let user = call.caller.user.as_ref();
    let may = |right| user.is_none_or(|user| user.check(right, call.queue.name()).is_ok());
    let sees_leases =
        (may(Right::Receive) || may(Right::Manage)) && !call.parameters.flag("stale")?;
    if !sees_leases || found.iter().all(|it| it.unavailable_until.is_none()) {
        return Ok(values);
    }
    let positions = Vec::from_iter(found.iter().map(|it| it.receipt.position));
    let leases = call.queue.leases(&positions).await?;
    let mut holders = Vec::new().into_iter();
    if user.is_none_or(|user| user.check_observe().is_ok()) {
        let tokens = Vec::from_iter(leases.iter().flatten().map(|lease| lease.token));
        // If this fails, the messages are shown without their lease holders.
        holders = call.caller.client.admin().holders(&tokens).await.unwrap_or_default().into_iter();
    }
    for ((value, position), lease) in values.iter_mut().zip(positions).zip(leases) {
        if let Some(lease) = lease {
            value["state"] = "leased".into();
            value["until_millis"] = call.caller.utc_millis(lease.until).into();
            value["handle"] = Handle(LeaseRef { position, token: lease.token }).to_string().into();
            if let Some(holder) = holders.next().flatten() {
                value["holder"] = json!({"user": holder.user, "address": holder.address});
            }
        } else if value["state"] == "unavailable" {
            value["state"] = "delayed".into();
        }
    }
    Ok(values)
}

fn stored_message_json(
    caller: &Caller,
    queue: Option<&str>,
    it: &Stored,
    body_max: usize,
) -> Value {
    let mut value = message(
        queue,
        &it.message,
        it.receipt.position,
        caller.utc_millis(it.receipt.stamp),
        body_max,
    );
    value["attempts"] = it.attempts.into();
    value["until_millis"] = it.unavailable_until.map(|until| caller.utc_millis(until)).into();
    value["state"] = it.unavailable_until.map_or("available", |_| "unavailable").into();
    value
}
