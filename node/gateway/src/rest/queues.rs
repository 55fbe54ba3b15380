//! Queues: their list, their life, their settings and their redrives.

use super::answer::{Answer, bad_request, ok, with_status};
use super::call::Call;
use crate::exchange::Rejection;
use client::{Precondition, QueueSettings, Redrive, RedriveState};
use engine::queue::QueueInfo;
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const PAGE_MAX: u32 = 1_000;

pub(super) async fn list(call: Call<'_>) -> Answer {
    let max = call.parameters.number("max", 1..=PAGE_MAX)?.unwrap_or(PAGE_MAX) as usize;
    let after = call.parameters.text("after").map(str::to_owned);
    let queues = call.reader()?.list_page(after).await?.value;
    let mut page = json!({"next": (queues.len() > max).then(|| &queues[max - 1].name)});
    page["queues"] = queues.iter().take(max).map(counters).collect();
    ok(&page)
}

pub(super) async fn create(call: Call<'_>) -> Answer {
    let mut settings = QueueSettings::default();
    apply(&call.json()?, &mut settings)?;
    let value = with_settings(json!({}), &settings);
    call.queue.create(settings).await?;
    Ok(with_status(StatusCode::CREATED, &value))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    let description = call.queue.describe().await?;
    let mut value = with_settings(counters(&description.info), &description.settings);
    value["created_at_millis"] = description.created.millis().into();
    value["modified_at_millis"] = description.modified.millis().into();
    value["redrives"] = description.redrives.iter().map(progress).collect();
    ok(&value)
}

pub(super) async fn change(call: Call<'_>) -> Answer {
    let changes = call.json()?;
    apply(&changes, &mut QueueSettings::default())?;
    let changed = call.queue.update(|it| apply(&changes, it).expect("they were applied above"));
    ok(&with_settings(json!({}), &changed.await?))
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    call.check_no_body()?;
    ok(&json!({"removed": call.queue.delete().await?}))
}

pub(super) async fn purge(call: Call<'_>) -> Answer {
    call.check_no_body()?;
    ok(&json!({"removed": call.queue.provided(Precondition::Exists).purge().await?}))
}

pub(super) async fn redrive(call: Call<'_>) -> Answer {
    call.check_no_body()?;
    let per_second = call.parameters.number("per_second", 1..=4_096)?;
    ok(&progress(&call.queue.redrive(call.parameters.text("to"), per_second).await?))
}

pub(super) async fn cancel_redrive(Call { queue, id, .. }: Call<'_>) -> Answer {
    let id = id.parse().map_err(|_| bad_request(format!("`{id}` is not the id of a redrive")))?;
    ok(&progress(&queue.cancel_redrive(id).await?))
}

/// Replaces the settings that `changes` names.
fn apply(changes: &Map<String, Value>, settings: &mut QueueSettings) -> Result<(), Rejection> {
    fn read<T: DeserializeOwned>((name, value): (&String, &Value)) -> Result<T, Rejection> {
        T::deserialize(value).map_err(|error| bad_request(format!("{name}: {error}")))
    }
    for change in changes {
        match change.0.as_str() {
            "max_age_ms" => settings.retention.max_age_millis = read(change)?,
            "max_bytes" => settings.retention.max_bytes = read(change)?,
            "max_messages" => settings.retention.max_messages = read(change)?,
            "max_deliveries" => settings.retention.max_deliveries = read(change)?,
            "dead_letter" => settings.retention.dead_letter = read(change)?,
            "max_unused_ms" => settings.unused_millis_max = read(change)?,
            "grouped" => settings.grouped = read(change)?,
            "paused" => settings.paused = read(change)?,
            "tags" => settings.tags = read(change)?,
            name => {
                let all = with_settings(json!({}), &QueueSettings::default());
                return Err(bad_request(format!(
                    "unknown setting `{name}`; the defaults are {all}"
                )));
            }
        }
    }
    Ok(())
}

fn with_settings(mut value: Value, settings: &QueueSettings) -> Value {
    value["max_age_ms"] = settings.retention.max_age_millis.into();
    value["max_bytes"] = settings.retention.max_bytes.into();
    value["max_messages"] = settings.retention.max_messages.into();
    value["max_deliveries"] = settings.retention.max_deliveries.into();
    value["dead_letter"] = settings.retention.dead_letter.as_deref().into();
    value["max_unused_ms"] = settings.unused_millis_max.into();
    value["grouped"] = settings.grouped.into();
    value["paused"] = settings.paused.into();
    value["tags"] = json!(settings.tags);
    value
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

fn progress(redrive: &Redrive) -> Value {
    json!({
        "id": redrive.id,
        "to": redrive.to,
        "per_second": redrive.per_second,
        "started_at_millis": redrive.started.millis(),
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
