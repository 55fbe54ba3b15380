//! The routes for queues: listing, creation and deletion, settings and redrives.

use super::answer::{Answer, bad_request, ok, with_status, with_warnings};
use super::call::Call;
use super::settings::{add_order, apply, with_settings};
use crate::exchange::{Rejection, header};
use crate::job_forms::completed_json;
use crate::tenant_forms::held_back_json;
use crate::topic_forms::flow_json;
use crate::{fence, warnings};
use client::{
    ErrorKind, Order, Precondition, Queue, QueueError, QueueSettings, Redrive, RedriveState,
};
use hyper::StatusCode;
use hyper::header::IF_NONE_MATCH;
use queues::{ORDERED_NAME_BYTES_MAX, QueueInfo};
use serde_json::{Value, json};

const PAGE_SIZE_MAX: u32 = 1_000;

pub(super) async fn list(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let max = call.parameters.number("max", 1..=PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_MAX) as usize;
    let after = call.parameters.text("after").map(str::to_owned);
    let queues = call.reader()?.list_page(after).await?.value;
    let mut page = json!({"next": (queues.len() > max).then(|| &queues[max - 1].name)});
    page["queues"] = queues.iter().take(max).map(counters).collect();
    ok(&page)
}

pub(super) async fn create(call: Call<'_>) -> Answer {
    let mut settings = QueueSettings::default();
    let order = parse_settings(&call, &mut settings)?;
    let value = settings_json(&call, &settings);
    let create = async |queue: Queue| queue.create(settings.clone()).await;
    fence::run_fenced_change(call.caller, call.queue.name(), create).await.map_err(|error| {
        match Rejection::from(error) {
            // With `If-None-Match: *`, an existing queue is a failed precondition (RFC 9110 §13.1.2).
            exists
                if exists.status == StatusCode::CONFLICT
                    && header(call.request, IF_NONE_MATCH) == Some("*") =>
            {
                Rejection { status: StatusCode::PRECONDITION_FAILED, ..exists }
            }
            other => other,
        }
    })?;
    Ok(with_status(StatusCode::CREATED, &set_order(&call, order, value).await?))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    let queue = &call.queue;
    let (description, flow, order, completed, held) = tokio::join!(
        biased; queue.describe(), queue.flow(), queue.order(), queue.completed_jobs(), queue.held_back()
    );
    let description = description?;
    let mut value = with_settings(counters(&description.info), &description.settings);
    value["created_at_millis"] = call.caller.utc_millis(description.created).into();
    value["modified_at_millis"] = call.caller.utc_millis(description.modified).into();
    value["state_bytes"] = description.state_bytes.into();
    value["flow"] = flow_json(&flow?);
    value["completed_jobs"] = match completed {
        Err(QueueError::TooOld) => Value::Null,
        other => completed_json(&other?),
    };
    value["held_back"] = held_back_json(held?);
    add_order(&mut value, order?);
    value["redrives"] =
        description.redrives.iter().map(|it| redrive_progress_json(&call, it)).collect();
    ok(&value)
}

pub(super) async fn change(call: Call<'_>) -> Answer {
    let order = parse_settings(&call, &mut QueueSettings::default())?;
    let update = async |queue: Queue| {
        queue.update(|it| _ = apply(call.body, it).expect("they were applied above")).await
    };
    let changed = fence::run_fenced_change(call.caller, call.queue.name(), update);
    ok(&set_order(&call, order, settings_json(&call, &changed.await?)).await?)
}

fn parse_settings(
    call: &Call<'_>,
    settings: &mut QueueSettings,
) -> Result<Option<Order>, Rejection> {
    let order = call.parse(|body| apply(body, settings))?;
    if order.is_some() && call.queue.name().len() > ORDERED_NAME_BYTES_MAX {
        return Err(bad_request(format!(
            "`order` needs a queue name of at most {ORDERED_NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(order)
}

/// Sets the order after the other settings, and adds it to their JSON.
async fn set_order(
    call: &Call<'_>,
    order: Option<Order>,
    mut settings: Value,
) -> Result<Value, Rejection> {
    let Some(order) = order else { return Ok(settings) };
    call.queue.set_order(order).await.map_err(|error| {
        let reason = format!("the other settings are stored, but setting the order failed: {error}; repeat it with PATCH");
        Rejection::with_kind(StatusCode::GATEWAY_TIMEOUT, ErrorKind::PartialFailure, reason)
    })?;
    add_order(&mut settings, order);
    Ok(settings)
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    let delete = async |queue: Queue| queue.delete().await;
    ok(&json!({"removed": fence::run_fenced_change(call.caller, call.queue.name(), delete).await?}))
}

pub(super) async fn purge(call: Call<'_>) -> Answer {
    let queue = fence::fenced_queue(call.caller, call.queue.name()).await?;
    ok(&json!({"removed": queue.provided(Precondition::Exists).purge().await?}))
}

pub(super) async fn redrive(call: Call<'_>) -> Answer {
    let per_second = call.parameters.number("per_second", 1..=4_096)?;
    let start = async |queue: Queue| queue.redrive(call.parameters.text("to"), per_second).await;
    ok(&redrive_progress_json(
        &call,
        &fence::run_fenced_change(call.caller, call.queue.name(), start).await?,
    ))
}

pub(super) async fn cancel_redrive(call: Call<'_>) -> Answer {
    let Call { queue, id, .. } = &call;
    let id = id.parse().map_err(|_| bad_request(format!("`{id}` is not the id of a redrive")))?;
    ok(&redrive_progress_json(&call, &queue.cancel_redrive(id).await?))
}

fn settings_json(call: &Call<'_>, settings: &QueueSettings) -> Value {
    with_warnings(
        with_settings(json!({}), settings),
        warnings::of_queue(call.queue.name(), settings),
    )
}

fn counters(queue: &QueueInfo) -> Value {
    json!({
        "queue": queue.name,
        "available": queue.available,
        "leased": queue.leased,
        "delayed": queue.delayed,
        "bytes": queue.bytes,
        "sent_total": queue.sent_total,
        "dropped_total": queue.dropped_total,
        "dead_lettered_total": queue.dead_lettered_total,
    })
}

fn redrive_progress_json(call: &Call<'_>, redrive: &Redrive) -> Value {
    json!({
        "id": redrive.id,
        "to": redrive.to,
        "per_second": redrive.per_second,
        "started_at_millis": call.caller.utc_millis(redrive.started),
        "total": redrive.total,
        "moved": redrive.moved,
        "state": match redrive.state {
            RedriveState::Running => "running",
            RedriveState::Completed => "completed",
            RedriveState::Cancelled => "cancelled",
            RedriveState::Failed => "failed",
        },
    })
}
