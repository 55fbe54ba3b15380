//! The routes for receiving messages and settling them: ack, complete, nack, reject and extend.

use super::answer::{Answer, bad_request, message, ok, with_status};
use super::call::Call;
use super::json::{self, BoundedList};
use super::parameters::Parameters;
use super::{details, headers};
use crate::exchange::{Rejection, error_json};
use crate::poll;
use crate::receive::{self, Receive};
use client::{ErrorKind, Handle, Precondition, ReceiveMode, Received, Settled, Settlement};
use engine::limits::{LEASE_MILLIS_DEFAULT, LEASE_MILLIS_MAX, MESSAGES_PER_RECEIVE_MAX};
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

const LONG_POLL_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Handles {
    handles: Option<BoundedList<String, MESSAGES_PER_RECEIVE_MAX>>,
}

pub(super) fn long_poll_wait(call: &Call<'_>) -> Result<Duration, Rejection> {
    let wait = Duration::from_millis(call.parameters.millis("wait")?.unwrap_or_default());
    if wait > LONG_POLL_WAIT_MAX {
        return Err(bad_request(format!(
            "wait: {wait:?} is more than {LONG_POLL_WAIT_MAX:?}; poll in a loop"
        )));
    }
    Ok(wait)
}

pub(super) async fn receive(call: Call<'_>) -> Answer {
    let max = call.parameters.number("max", 1..=MESSAGES_PER_RECEIVE_MAX as u32)?.unwrap_or(1);
    let wait = long_poll_wait(&call)?;
    let with_details = call.parameters.flag("details")?;
    let is_take = call.parameters.flag("take")?;
    let millis = match (is_take, call.parameters.millis("lease")?) {
        (_, None) => LEASE_MILLIS_DEFAULT,
        (false, Some(millis @ 1..=LEASE_MILLIS_MAX)) => millis,
        (false, Some(millis)) => {
            return Err(bad_request(format!(
                "lease: {millis}ms is out of range; it must be from 1ms to 12h"
            )));
        }
        (true, Some(_)) => return Err(bad_request("give `take` or `lease`, not both")),
    };
    let mode = ReceiveMode::Lease { millis };
    let (queue, worker) = (call.queue.name(), call.parameters.text("worker").unwrap_or_default());
    let receive = Receive { queue, precondition: Precondition::None, max, mode, id: None, worker };
    let (received, mut leases) = poll::receive(call.caller, receive, wait).await?;
    let details = details::of_received(&call, &received, with_details).await?;
    let mut settled = Vec::new();
    if is_take && !received.is_empty() {
        settled = receive::settle(&call.queue, &received, Settlement::Acknowledge).await?;
        std::mem::take(&mut leases).cancel_release_on_drop();
    }
    let mut messages = Vec::from_iter(received.iter().map(|it| delivery(&call, it, is_take)));
    details::add_to_json(&call, &mut messages, &details);
    // A message whose lease ended before it was taken may be another receiver's.
    let mut settled = settled.into_iter();
    messages.retain(|_| settled.next().is_none_or(|it| it == Settled::Done));
    let mut response = ok(&Value::from_iter([("messages", messages)]))?;
    leases.attach(&mut response);
    Ok(response)
}

fn delivery(
    call: &Call<'_>,
    Received { delivery, stamp, origin, .. }: &Received,
    is_take: bool,
) -> Value {
    let stored_at = call.caller.utc_millis(*stamp);
    let mut value = message(
        Some(call.queue.name()),
        &delivery.message,
        delivery.handle.0.position,
        stored_at,
        usize::MAX,
    );
    value["attempts"] = delivery.attempt.into();
    if let Some(origin) = origin {
        value["subscription"] = origin.subscription.into();
    }
    value["handle"] = delivery.handle.to_string().into();
    if !is_take {
        value["leased_until_millis"] = call.caller.utc_millis(delivery.leased_until).into();
    }
    value
}

pub(super) async fn ack(call: Call<'_>) -> Answer {
    settle(&call, Settlement::Acknowledge).await
}

/// The body is the result.
pub(super) async fn complete(call: Call<'_>) -> Answer {
    let [handle] = parse_delivery_handles(&call.parameters, b"")?[..] else {
        return Err(bad_request("a result belongs to one delivery; give one handle"));
    };
    let result = call.parse(|body| match headers::content_encoding(call.request) {
        Some(_) => Err(bad_request("")),
        None => Ok(body.to_vec()),
    })?;
    results(&[call.queue.complete(handle, result).await?], &[])
}

pub(super) async fn nack(call: Call<'_>) -> Answer {
    let it = &call.parameters;
    if it.text("snooze").and(it.text("reason")).is_some() {
        return Err(bad_request("a `snooze` is no failure, so it takes no `reason`"));
    }
    settle(&call, nack_of(it.millis("delay")?, it.millis("snooze")?, it.flag("hold_tenant")?)?)
        .await
}

pub(super) fn nack_of(
    delay: Option<u64>,
    snooze: Option<u64>,
    holds_tenant: bool,
) -> Result<Settlement, Rejection> {
    match (delay, snooze) {
        (Some(_), Some(_)) => Err(bad_request("give `delay` or `snooze`, not both")),
        (_, None) if holds_tenant => Err(bad_request("`hold_tenant` needs a `snooze`")),
        (_, None) => Ok(Settlement::Release { delay_millis: delay.unwrap_or(0) }),
        (_, Some(millis)) => Ok(Settlement::Snooze { delay_millis: millis.max(1), holds_tenant }),
    }
}

pub(super) async fn reject(call: Call<'_>) -> Answer {
    settle(&call, Settlement::Reject).await
}

pub(super) async fn extend(call: Call<'_>) -> Answer {
    let lease_millis = call.parameters.millis("lease")?.unwrap_or(LEASE_MILLIS_DEFAULT);
    settle(&call, Settlement::Extend { lease_millis }).await
}

/// Parses the delivery handles in the query string, followed by those in the body.
pub(super) fn parse_delivery_handles(
    parameters: &Parameters<'_>,
    body: &[u8],
) -> Result<Vec<Handle>, Rejection> {
    let Handles { handles } = json::read(body)?;
    let listed = handles.map_or(Ok(Vec::new()), BoundedList::into_items);
    let count =
        parameters.all("handle").count() + listed.as_ref().map_or_else(|count| *count, Vec::len);
    match (count, listed) {
        (0, _) => Err(bad_request(
            "missing handle; add ?handle=HANDLE with the handle that a receive returned",
        )),
        (..=MESSAGES_PER_RECEIVE_MAX, Ok(listed)) => {
            let texts = parameters.all("handle").chain(listed.iter().map(String::as_str));
            texts
                .map(|text| text.parse::<Handle>().map_err(|error| bad_request(error.to_string())))
                .collect()
        }
        _ => Err(bad_request(format!(
            "{count} handles; split them into requests of {MESSAGES_PER_RECEIVE_MAX}"
        ))),
    }
}

async fn settle(call: &Call<'_>, settlement: Settlement) -> Answer {
    let handles = call.parse(|body| parse_delivery_handles(&call.parameters, body))?;
    if let Some(text) = call.parameters.text("progress") {
        let [handle] = handles[..] else {
            return Err(bad_request("`progress` belongs to one delivery; give one handle"));
        };
        call.queue.report_progress(handle, text).await?;
    }
    let deliveries = Vec::from_iter(handles.iter().map(|handle| (*handle, settlement)));
    let reason = call.parameters.text("reason").unwrap_or_default();
    let settled = call.queue.settle(&deliveries).reason(reason).await?;
    let mut cancelled = Vec::new();
    if matches!(settlement, Settlement::Extend { .. }) && settled.contains(&Settled::Expired) {
        cancelled = call.queue.cancelled_among(&handles).await.unwrap_or_default();
    }
    results(&settled, &cancelled)
}

fn results(settled: &[Settled], cancelled: &[Handle]) -> Answer {
    let results = Value::from_iter(settled.iter().map(|settled| match settled {
        Settled::Done => "done",
        Settled::Expired => "expired",
        Settled::Gone => "gone",
    }));
    let (late, all) = (settled.iter().filter(|it| **it != Settled::Done).count(), settled.len());
    if late == 0 {
        return ok(&json!({"results": results}));
    }
    let error = format!(
        "{late} of {all} leases had expired: the messages were removed, or may have been redelivered"
    );
    let mut value = error_json(
        if late == all { ErrorKind::LeaseLost } else { ErrorKind::PartialFailure },
        &error,
    );
    value["results"] = results;
    if !cancelled.is_empty() {
        value["error"] =
            format!("{} of {all} jobs were cancelled; stop and nack them", cancelled.len()).into();
        value["cancelled"] = cancelled.iter().map(Handle::to_string).collect();
    }
    Ok(with_status(StatusCode::CONFLICT, &value))
}
