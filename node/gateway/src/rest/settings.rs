//! The settings of a queue, as JSON.

use super::json::{self, JsonInteger};
use crate::exchange::Rejection;
use client::{Backoff, QueueSettings};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Visitor};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of tags in a request: a short tag takes ten times its size in memory.
const TAGS_MAX: usize = 1_024;

/// Replaces the settings that `body` names.
pub(super) fn apply(body: &[u8], settings: &mut QueueSettings) -> Result<(), Rejection> {
    json::read(body, SettingsUpdateVisitor(settings))
}

pub(super) fn with_settings(mut value: Value, settings: &QueueSettings) -> Value {
    value["max_age_ms"] = settings.retention.max_age_millis.into();
    value["max_bytes"] = settings.retention.max_bytes.into();
    value["max_messages"] = settings.retention.max_messages.into();
    value["max_deliveries"] = settings.retention.max_deliveries.into();
    value["dead_letter"] = settings.retention.dead_letter.as_deref().into();
    value["max_unused_ms"] = settings.unused_millis_max.into();
    value["share_bytes"] = settings.share_bytes.into();
    value["copy_delay_ms"] = settings.copy_delay_millis.into();
    value["expired_to"] = settings.expired_to.as_deref().into();
    value["abandon_after_ms"] = settings.abandon_after_millis.into();
    value["backoff"] = settings
        .backoff
        .map(|it| json!({"first_ms": it.first_millis, "max_ms": it.max_millis}))
        .into();
    value["grouped"] = settings.grouped.into();
    value["paused"] = settings.paused.into();
    value["tags"] = json!(settings.tags);
    value
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with first_ms and max_ms")]
struct BackoffInput {
    first_ms: JsonInteger<u64>,
    max_ms: JsonInteger<u64>,
}

struct SettingsUpdateVisitor<'s>(&'s mut QueueSettings);

impl<'a> DeserializeSeed<'a> for SettingsUpdateVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_map(self)
    }
}

impl<'a> Visitor<'a> for SettingsUpdateVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with settings")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let (Self(settings), map) = (self, &mut map);
        while let Some(name) = map.next_key::<String>()? {
            match name.as_str() {
                "max_age_ms" => {
                    settings.retention.max_age_millis = next_optional_integer(map, &name)?
                }
                "max_bytes" => settings.retention.max_bytes = next_optional_integer(map, &name)?,
                "max_messages" => {
                    settings.retention.max_messages = next_optional_integer(map, &name)?
                }
                "max_deliveries" => {
                    settings.retention.max_deliveries = next_optional_integer(map, &name)?
                }
                "dead_letter" => settings.retention.dead_letter = value(map, &name)?,
                "max_unused_ms" => settings.unused_millis_max = next_optional_integer(map, &name)?,
                "share_bytes" => settings.share_bytes = next_optional_integer(map, &name)?,
                "copy_delay_ms" => {
                    settings.copy_delay_millis = next_optional_integer(map, &name)?.unwrap_or(0)
                }
                "expired_to" => settings.expired_to = value(map, &name)?,
                "abandon_after_ms" => {
                    settings.abandon_after_millis = next_optional_integer(map, &name)?
                }
                "backoff" => {
                    let given: Option<BackoffInput> = value(map, &name)?;
                    settings.backoff = given.map(|it| Backoff::new(it.first_ms.0, it.max_ms.0));
                }
                "grouped" => settings.grouped = value(map, &name)?,
                "paused" => settings.paused = value(map, &name)?,
                "tags" => settings.tags = value::<_, Tags>(map, &name)?.0,
                _ => {
                    let all = with_settings(json!({}), &QueueSettings::default());
                    return Err(Error::custom(format_args!(
                        "unknown setting `{name}`; the defaults are {all}"
                    )));
                }
            }
        }
        Ok(())
    }
}

fn value<'a, A: MapAccess<'a>, T: Deserialize<'a>>(map: &mut A, name: &str) -> Result<T, A::Error> {
    map.next_value().map_err(|error| Error::custom(format_args!("{name}: {error}")))
}

fn next_optional_integer<'a, A: MapAccess<'a>, T: TryFrom<u64>>(
    map: &mut A,
    name: &str,
) -> Result<Option<T>, A::Error> {
    Ok(value::<_, Option<JsonInteger<T>>>(map, name)?.map(|whole| whole.0))
}

#[derive(Default)]
pub(super) struct Tags(pub(super) BTreeMap<String, String>);

impl<'a> Deserialize<'a> for Tags {
    fn deserialize<D: Deserializer<'a>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_map(Self::default())
    }
}

impl<'a> Visitor<'a> for Tags {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with strings")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((key, value)) = map.next_entry()? {
            self.0.insert(key, value);
            if self.0.len() > TAGS_MAX {
                return Err(Error::custom(format_args!("give at most {TAGS_MAX}")));
            }
        }
        Ok(self)
    }
}
