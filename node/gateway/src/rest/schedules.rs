//! The routes for schedules.

use super::answer::{Answer, bad_request, ok};
use super::call::{Call, decode_name};
use super::json::{self, BoundedList, JsonInteger};
use super::parameters::{DurationText, parse_duration_millis};
use crate::exchange::{Rejection, header};
use crate::fence;
use crate::schedule_forms::{parse_body, schedule_json};
use client::{ErrorKind, Queue, QueueError, Schedule, ScheduleSettings};
use engine::limits::{HEADERS_MAX, SCHEDULES_PER_BATCH_MAX};
use hyper::StatusCode;
use hyper::header::IF_NONE_MATCH;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleInput {
    cron: String,
    tz: Option<String>,
    catch_up: Option<DurationText>,
    body: Option<String>,
    body_base64: Option<String>,
    headers: Option<BoundedList<(String, String), HEADERS_MAX>>,
    group: Option<String>,
    priority: Option<JsonInteger<u8>>,
    ttl: Option<DurationText>,
    track: Option<bool>,
    tenant: Option<String>,
}

fn parse(body: &[u8]) -> Result<ScheduleSettings, Rejection> {
    let input: ScheduleInput = json::read(body)?;
    let mut it = ScheduleSettings::new(input.cron);
    it.time_zone = input.tz.unwrap_or(it.time_zone);
    it.catch_up_millis =
        parse_duration_millis("catch_up", input.catch_up.as_deref())?.unwrap_or(it.catch_up_millis);
    it.body = parse_body(input.body, input.body_base64).map_err(bad_request)?.unwrap_or_default();
    let headers = input.headers.map_or(Ok(Vec::new()), BoundedList::into_items);
    it.headers =
        headers.map_err(|count| bad_request(format!("{count} headers; give at most 29")))?;
    (it.group, it.priority) = (input.group, input.priority.map_or(0, |it| it.0));
    it.ttl_millis = parse_duration_millis("ttl", input.ttl.as_deref())?;
    (it.track, it.tenant) = (input.track.unwrap_or_default(), input.tenant);
    Ok(it)
}

pub(super) async fn set(call: Call<'_>) -> Answer {
    let settings = call.parse(parse)?;
    let may_replace = header(call.request, IF_NONE_MATCH) != Some("*");
    let put = async |it: Schedule| match may_replace {
        true => it.set(settings.clone()).await,
        false => it.create(settings.clone()).await,
    };
    let changed = change(&call, put).await.map_err(|it| match it.kind {
        ErrorKind::AlreadyExists => Rejection { status: StatusCode::PRECONDITION_FAILED, ..it },
        _ => it,
    })?;
    ok(&changed)
}

pub(super) async fn pause(call: Call<'_>) -> Answer {
    ok(&change(&call, async |it| it.pause().await).await?)
}

pub(super) async fn resume(call: Call<'_>) -> Answer {
    ok(&change(&call, async |it| it.resume().await).await?)
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    ok(&change(&call, async |it| it.delete().await).await?)
}

async fn change(
    call: &Call<'_>,
    action: impl AsyncFn(Schedule) -> Result<(), QueueError>,
) -> Result<Value, Rejection> {
    let (queue, name) = (call.queue.name(), decode_name(call.id)?);
    fence::run_fenced_change(call.caller, queue, async |it: Queue| {
        action(it.schedule(&name)).await
    })
    .await?;
    Ok(json!({"queue": queue, "name": name}))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    ok(&schedule_json(&call.queue.schedule(decode_name(call.id)?).describe().await?))
}

pub(super) async fn list_of_queue(call: Call<'_>) -> Answer {
    page(&call, Some(call.queue.name())).await
}

pub(super) async fn list(call: Call<'_>) -> Answer {
    page(&call, None).await
}

/// The cursor is the last queue and name, each in hexadecimal.
async fn page(call: &Call<'_>, queue: Option<&str>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let cursor = call.parameters.text("after").unwrap_or(".");
    let decode = |it| String::from_utf8(hex::decode(it).ok()?).ok();
    let after = cursor.split_once('.').and_then(|(queue, name)| decode(queue).zip(decode(name)));
    let after = after.ok_or_else(|| {
        bad_request(format!("after: `{cursor}` is not a cursor; give `next` of the previous page"))
    })?;
    let found = call.caller.client.schedule_page(queue, after).await?;
    let next = found
        .get(SCHEDULES_PER_BATCH_MAX - 1)
        .map(|it| [&it.queue, &it.name].map(hex::encode).join("."));
    ok(&json!({"schedules": Value::from_iter(found.iter().map(schedule_json)), "next": next}))
}
