//! The routes for topics: listing, creation, settings and deletion.

use super::answer::{Answer, ok, with_status};
use super::call::Call;
use super::settings::apply_table;
use crate::account::CALL_TIMEOUT;
use crate::exchange::Rejection;
use crate::topic_forms::{counters_json, description_json, with_routing, with_settings};
use client::{ErrorKind, Precondition, QueueError, Refusal, TopicSettings};
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::Instant;

pub(super) const PAGE_SIZE_MAX: u32 = 1_000;

/// Replaces the settings that `body` names, and returns its field `isolate`.
fn apply(body: &[u8], settings: &mut TopicSettings) -> Result<Option<bool>, Rejection> {
    let others = apply_table(body, settings, &["tags", "isolate"])?;
    others.tags.into_iter().for_each(|tags| settings.tags = tags.0);
    Ok(others.isolate)
}

/// Sets the isolation, after the other settings have been stored, and returns it as JSON.
async fn set_isolation(call: &Call<'_>, isolate: Option<bool>) -> Result<Value, Rejection> {
    let Some(is_on) = isolate else { return Ok(json!({})) };
    match call.topic().isolate_subscribers(is_on).await {
        Ok(()) => Ok(json!({"isolate": is_on})),
        Err(error) => Err(Rejection { kind: ErrorKind::PartialFailure, ..error.into() }),
    }
}

pub(super) async fn list(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let max = call.parameters.number("max", 1..=PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_MAX);
    let (client, after) = (&call.caller.client, call.parameters.text("after").map(str::to_owned));
    let topics = client.topics_page(after, max).await?;
    let last = topics.last().map(|last| last.name.clone());
    let has_more = last.is_some() && !client.topics_page(last.clone(), 1).await?.is_empty();
    let mut page = json!({"next": last.filter(|_| has_more)});
    page["topics"] = topics.iter().map(counters_json).collect();
    ok(&page)
}

pub(super) async fn create(call: Call<'_>) -> Answer {
    let mut settings = TopicSettings::default();
    let isolate = call.parse(|body| apply(body, &mut settings))?;
    call.topic().create(settings.clone()).await?;
    let value = with_settings(set_isolation(&call, isolate).await?, &settings);
    Ok(with_status(StatusCode::CREATED, &value))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    let value =
        description_json(&call.topic().describe().await?, |stamp| call.caller.utc_millis(stamp));
    ok(&with_routing(value, call.topic().routing().await?))
}

pub(super) async fn change(call: Call<'_>) -> Answer {
    let isolate = call.parse(|body| apply(body, &mut TopicSettings::default()))?;
    let update = |it: &mut _| {
        apply(call.body, it).expect("they were applied above");
    };
    let settings = call.topic().update(update).await?;
    ok(&with_settings(set_isolation(&call, isolate).await?, &settings))
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        // By its revision, so that a command that comes late cannot delete a later topic of this name.
        let description = call.topic().describe().await?;
        match call.topic().provided(Precondition::Revision(description.revision)).delete().await {
            Err(QueueError::TopicRefused { refusal: Refusal::Changed, .. })
                if Instant::now() < deadline => {}
            done => return ok(&done.map(|()| json!({"removed": description.info.retained}))?),
        }
    }
}
