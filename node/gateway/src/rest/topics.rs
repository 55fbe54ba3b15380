//! The routes for topics: listing, creation, settings and deletion.

use super::answer::{Answer, ok, with_status};
use super::call::Call;
use super::json::{self, JsonInteger};
use super::settings::Tags;
use crate::account::CALL_TIMEOUT;
use crate::exchange::Rejection;
use crate::topic_forms::{
    counters_json, description_json, if_supported, with_routing, with_settings,
};
use client::{Precondition, QueueError, Refusal, TopicSettings};
use hyper::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use std::marker::PhantomData;
use tokio::time::Instant;

pub(super) const PAGE_SIZE_MAX: u32 = 1_000;

/// The settings that a request names. A limit may be null, which removes it.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SettingsUpdate {
    #[serde(deserialize_with = "limit")]
    max_age_ms: Option<Option<u64>>,
    #[serde(deserialize_with = "limit")]
    max_bytes: Option<Option<u64>>,
    #[serde(deserialize_with = "limit")]
    max_messages: Option<Option<u64>>,
    tags: Option<Tags>,
    isolate: Option<bool>,
}

fn limit<'a, D: Deserializer<'a>>(parser: D) -> Result<Option<Option<u64>>, D::Error> {
    Ok(Some(Option::<JsonInteger<u64>>::deserialize(parser)?.map(|it| it.0)))
}

impl SettingsUpdate {
    fn of(call: &Call<'_>) -> Result<Self, Rejection> {
        call.parse(|body| json::read(body, PhantomData))
    }

    async fn apply_isolation(&self, call: &Call<'_>) -> Result<(), QueueError> {
        match self.isolate {
            Some(is_on) => call.topic().isolate_subscribers(is_on).await,
            None => Ok(()),
        }
    }

    fn answer(&self, settings: &TopicSettings) -> serde_json::Value {
        with_settings(self.isolate.map_or(json!({}), |is_on| json!({"isolate": is_on})), settings)
    }

    fn apply(&self, settings: &mut TopicSettings) {
        settings.max_age_millis = self.max_age_ms.unwrap_or(settings.max_age_millis);
        settings.max_bytes = self.max_bytes.unwrap_or(settings.max_bytes);
        settings.max_messages = self.max_messages.unwrap_or(settings.max_messages);
        self.tags.iter().for_each(|tags| settings.tags.clone_from(&tags.0));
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
    let update = SettingsUpdate::of(&call)?;
    update.apply(&mut settings);
    let value = update.answer(&settings);
    call.topic().create(settings).await?;
    update.apply_isolation(&call).await?;
    Ok(with_status(StatusCode::CREATED, &value))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    let value =
        description_json(&call.topic().describe().await?, |stamp| call.caller.utc_millis(stamp));
    ok(&with_routing(value, if_supported(call.topic().routing().await)?.unwrap_or_default()))
}

pub(super) async fn change(call: Call<'_>) -> Answer {
    let update = SettingsUpdate::of(&call)?;
    let settings = call.topic().update(|settings| update.apply(settings)).await?;
    update.apply_isolation(&call).await?;
    ok(&update.answer(&settings))
}

pub(super) async fn delete(call: Call<'_>) -> Answer {
    call.check_no_body()?;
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
