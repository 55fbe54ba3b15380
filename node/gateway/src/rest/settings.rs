//! The settings of queues and topics, as JSON.

use super::answer::bad_request;
use super::json::{self, JsonInteger};
use super::parameters::{DurationText, parse_duration_millis};
use crate::exchange::Rejection;
use crate::setting_table::{Setting, SettingField, SettingTable};
use client::{Backoff, Order, QueueSettings};
use queues::ORDER_WINDOW_MILLIS_MAX;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, Visitor};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The maximum number of tags in a request: a short tag takes ten times its size in memory.
const TAGS_MAX: usize = 1_024;

/// The window of `"order": "sent-at"`, as on the command line.
const ORDER_WINDOW_MILLIS_DEFAULT: u64 = 200;

/// Replaces the settings that `body` names. Returns the order if it names one, since that takes a call of its own.
pub(super) fn apply(body: &[u8], settings: &mut QueueSettings) -> Result<Option<Order>, Rejection> {
    let others = apply_table(body, settings, &["order", "window", "tags"])?;
    others.tags.into_iter().for_each(|tags| settings.tags = tags.0);
    match (others.order.as_deref(), parse_duration_millis("window", others.window.as_deref())?) {
        (None, None) => Ok(None),
        (Some("log"), None) => Ok(Some(Order::Log)),
        (None | Some("log"), Some(_)) => Err(bad_request("`window` needs the order `sent-at`")),
        (Some("sent-at" | "sent_at"), millis @ (None | Some(1..=ORDER_WINDOW_MILLIS_MAX))) => {
            let window = Duration::from_millis(millis.unwrap_or(ORDER_WINDOW_MILLIS_DEFAULT));
            Ok(Some(Order::SentAt { window }))
        }
        (Some("sent-at" | "sent_at"), Some(millis)) => Err(bad_request(format!(
            "window: {millis}ms is out of range; it must be from 1ms to 1m"
        ))),
        (Some(other), _) => {
            Err(bad_request(format!("unknown order `{other}`; use log or sent-at")))
        }
    }
}

pub(super) fn add_order(value: &mut Value, order: Order) {
    (value["order"], value["order_window_ms"]) = match order {
        Order::SentAt { window } => ("sent_at".into(), (window.as_millis() as u64).into()),
        _ => ("log".into(), Value::Null),
    };
}

/// The fields of a request that are not in a table of settings.
#[derive(Default)]
pub(super) struct OtherFields {
    pub(super) tags: Option<Tags>,
    pub(super) isolate: Option<bool>,
    order: Option<String>,
    window: Option<DurationText>,
}

/// Replaces the settings that `body` names. It may also have the fields `others`.
pub(super) fn apply_table(
    body: &[u8],
    settings: &mut impl SettingTable,
    others: &[&str],
) -> Result<OtherFields, Rejection> {
    json::read_with(body, SettingsUpdateVisitor(settings, others))
}

pub(super) fn with_settings(mut value: Value, settings: &QueueSettings) -> Value {
    settings.add_to_json(&mut value);
    value["tags"] = json!(settings.tags);
    value
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with first_ms and max_ms")]
struct BackoffInput {
    first_ms: JsonInteger<u64>,
    max_ms: JsonInteger<u64>,
}

struct SettingsUpdateVisitor<'s, S>(&'s mut S, &'s [&'s str]);

impl<'a, S: SettingTable> DeserializeSeed<'a> for SettingsUpdateVisitor<'_, S> {
    type Value = OtherFields;

    fn deserialize<D: Deserializer<'a>>(self, parser: D) -> Result<OtherFields, D::Error> {
        parser.deserialize_map(self)
    }
}

impl<'a, S: SettingTable> Visitor<'a> for SettingsUpdateVisitor<'_, S> {
    type Value = OtherFields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with settings")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<OtherFields, A::Error> {
        let (Self(settings, other_names), mut others) = (self, OtherFields::default());
        let mut keys = BTreeSet::new();
        while let Some(key) = map.next_key::<String>()? {
            let read = match S::SETTINGS.iter().find(|it| key == it.name || key == it.json_name) {
                _ if !keys.insert(key.clone()) => Err(Error::custom("it is given twice")),
                Some(it)
                    if it.name != it.json_name
                        && keys.contains(it.name)
                        && keys.contains(it.json_name) =>
                {
                    Err(Error::custom(format_args!(
                        "give `{}` or `{}`, not both",
                        it.name, it.json_name
                    )))
                }
                Some(it) => map.next_value_seed(ValueVisitor::new(it, &key, settings)),
                None if !other_names.contains(&key.as_str()) => {
                    let known = Vec::from_iter(
                        S::SETTINGS.iter().map(|it| it.name).chain(other_names.iter().copied()),
                    )
                    .join(", ");
                    return Err(Error::custom(format_args!(
                        "unknown setting `{key:.100}`; the settings are {known}"
                    )));
                }
                None if key == "tags" => map.next_value().map(|it| others.tags = it),
                None if key == "order" => map.next_value().map(|it| others.order = it),
                None if key == "window" => map.next_value().map(|it| others.window = it),
                None => map.next_value().map(|it| others.isolate = it),
            };
            read.map_err(|error| Error::custom(format_args!("{key}: {error}")))?;
        }
        Ok(others)
    }
}

/// Reads the value of one setting.
struct ValueVisitor<'s> {
    field: SettingField<'s>,
    /// Whether the key ends in a unit, as `max_age_ms` does, so that the value is a plain number.
    has_unit: bool,
}

impl<'s> ValueVisitor<'s> {
    fn new<S>(setting: &Setting<S>, key: &str, settings: &'s mut S) -> Self {
        Self { field: (setting.field)(settings), has_unit: key != setting.name }
    }
}

impl<'a> DeserializeSeed<'a> for ValueVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, parser: D) -> Result<(), D::Error> {
        match self.field {
            SettingField::Flag(it) => *it = bool::deserialize(parser)?,
            SettingField::Queue(it) => *it = Option::deserialize(parser)?,
            SettingField::Count(it) => *it = optional_integer(parser)?,
            SettingField::SmallCount(it) => *it = optional_integer(parser)?,
            SettingField::Duration(it) | SettingField::Size(it) if self.has_unit => {
                *it = optional_integer(parser)?
            }
            SettingField::Delay(it) if self.has_unit => {
                *it = optional_integer(parser)?.unwrap_or(0)
            }
            _ => parser.deserialize_any(self)?,
        }
        Ok(())
    }
}

impl<'a> Visitor<'a> for ValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.field {
            SettingField::Overflow(_) => "`reject`, `drop-oldest` or null",
            SettingField::Rate(_) => "a string like `10/s`, or null",
            _ => "a string with a number and its unit, or null",
        })
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.field.reset();
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.field.parse(text).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        self.visit_u64(JsonInteger::deserialize(number.into_deserializer())?.0)
    }

    fn visit_map<A: MapAccess<'a>>(self, map: A) -> Result<(), A::Error> {
        let SettingField::Backoff(it) = self.field else {
            return Err(Error::invalid_type(serde::de::Unexpected::Map, &self));
        };
        let given = BackoffInput::deserialize(MapAccessDeserializer::new(map))?;
        *it = Some(Backoff::new(given.first_ms.0, given.max_ms.0));
        Ok(())
    }
}

fn optional_integer<'a, D: Deserializer<'a>, T: TryFrom<u64>>(
    parser: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<JsonInteger<T>>::deserialize(parser)?.map(|whole| whole.0))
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
