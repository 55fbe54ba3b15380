//! The calls on a topic.

use crate::call::{Call, Output, WithWarnings};
use crate::connection::Connection;
use crate::convert::Json;
use crate::error::Error;
use crate::message::{NewMessage, Receipt};
use crate::settings::{Changes, Settings};
use gateway::topic_forms::{
    counters_json, create_fallback, parse_condition, parse_seek, subscription_json,
};
use posthaste::{ErrorKind, Filter, FilterScope, SubscriptionSettings, SubscriptionsOf, Target};
use pyo3::prelude::*;
use pyo3::types::PyDict;

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Topic {
    connection: Py<Connection>,
    name: String,
}

#[pymethods]
impl Topic {
    #[new]
    fn new(connection: Py<Connection>, name: String) -> Self {
        Self { connection, name }
    }

    fn publish_many(&self, messages: Vec<NewMessage>) -> Result<Call, Error> {
        self.call(async |topic| {
            if messages.is_empty() {
                return Ok(Vec::new());
            }
            let published = topic.publish_many(NewMessage::batch(messages)).await?;
            Ok(Vec::from_iter(published.into_iter().map(Receipt)))
        })
    }

    #[pyo3(signature = (
        target, *, to_topic = false, r#match = None, r#where = Vec::new(), any = false, filter = None,
        filter_body = false, fallback = None, wrapped = false, outlives = false, start = "now", replace = false,
    ))]
    #[expect(clippy::too_many_arguments, reason = "keyword arguments")]
    fn subscribe(
        &self,
        target: String,
        to_topic: bool,
        r#match: Option<String>,
        r#where: Vec<String>,
        any: bool,
        filter: Option<String>,
        filter_body: bool,
        fallback: Option<String>,
        wrapped: bool,
        outlives: bool,
        start: &str,
        replace: bool,
    ) -> Result<Call, Error> {
        let target = if to_topic { Target::Topic(target) } else { Target::Queue(target) };
        let scope = if filter_body { FilterScope::Body } else { FilterScope::Attributes };
        let conditions = r#where.iter().map(|it| parse_condition(it).map_err(Error::invalid));
        let mut settings = SubscriptionSettings::to(target);
        settings.pattern = r#match;
        settings.conditions = conditions.collect::<Result<_, _>>()?;
        settings.any_condition = any;
        settings.filter = filter.map(|policy| Filter::new(policy, scope));
        settings.fallback = fallback;
        settings.wrapped = wrapped;
        settings.outlives_target = outlives;
        let (name, start) = (self.name.clone(), parse_seek(start).map_err(Error::invalid)?);
        self.connection.get().call(async move |client| {
            create_fallback(&client, &settings).await?;
            let (topic, mut warnings) = (client.topic(&name), Vec::new());
let existing = client.subscriptions(SubscriptionsOf::Target(settings.target.clone())).await;
// The permission to list them is needed only to replace them.
let mut existing = if replace { existing? } else { existing.unwrap_or_default() };
existing.retain(|it| it.topic == name);
if replace && let Some(kept) = existing.iter().min_by_key(|it| it.settings != settings) {
   if kept.settings != settings { topic.change(kept.id, settings).await?; }
   for other in existing.iter().filter(|it| it.id != kept.id) {
      // Another instance of the application may have been faster.
      if let Err(error) = topic.unsubscribe(other.id).await && error.kind() != ErrorKind::NotFound { return Err(error.into()); }
   }
   return Ok(WithWarnings(kept.id, warnings));
}
let subscribed = topic.subscribe_from(settings, start).await?;
if subscribed.is_new && let Some(other) = existing.first() {
   warnings.push(format!("subscription {} of `{name}` still delivers to the same target; to change it instead, pass replace=True", other.id));
}
Ok(WithWarnings(subscribed.id, warnings))
        })
    }

    fn unsubscribe(&self, subscription: u64) -> Result<Call, Error> {
        self.call(async move |topic| Ok(topic.unsubscribe(subscription).await?))
    }

    fn seek(&self, subscription: u64, to: &str) -> Result<Call, Error> {
        let to = parse_seek(to).map_err(Error::invalid)?;
        self.call(async move |topic| Ok(topic.seek(subscription, to).await?))
    }

    fn subscriptions(&self) -> Result<Call, Error> {
        self.call(async |topic| {
            Ok(Json(topic.subscriptions().await?.iter().map(subscription_json).collect()))
        })
    }

    fn create(&self, exist_ok: bool, settings: &Bound<'_, PyDict>) -> PyResult<Call> {
        let changes = Changes::parse(settings)?;
        Ok(self.call(async move |topic| {
            let settings = changes.apply_to_defaults();
            match topic.create(settings).await {
                Err(error) if exist_ok && error.kind() == ErrorKind::AlreadyExists => {}
                created => return Ok(WithWarnings(created.map(|()| true)?, Vec::new())),
            }
            let existing = if changes.is_empty() { None } else { topic.describe().await.ok() };
            let ignored = existing.map(|it| changes.ignored(topic.name(), it.settings));
            Ok(WithWarnings(false, ignored.unwrap_or_default()))
        })?)
    }

    fn update(&self, settings: &Bound<'_, PyDict>, creates: bool) -> PyResult<Call> {
        let changes = Changes::parse(settings)?;
        Ok(self.call(async move |topic| {
            if creates
                && let Err(error) = topic.create(changes.apply_to_defaults()).await
                && error.kind() != ErrorKind::AlreadyExists
            {
                return Err(error.into());
            }
            let settings = topic.update(|it| changes.apply(it)).await?;
            Ok(Json(settings.into_keywords()))
        })?)
    }

    fn describe(&self) -> Result<Call, Error> {
        self.call(async |topic| {
            let description = topic.describe().await?;
            let mut value = counters_json(&description.info);
            value["settings"] = description.settings.into_keywords();
            Ok(Json(value))
        })
    }

    fn delete(&self) -> Result<Call, Error> {
        self.call(async |topic| Ok(topic.delete().await?))
    }
}

impl Topic {
    fn call<T: Output, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        operation: impl FnOnce(posthaste::Topic) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        let name = self.name.clone();
        self.connection.get().call(move |client| operation(client.topic(name)))
    }
}
