//! Settings of queues, topics and tenants as keyword arguments, by the table that all interfaces share.

use crate::convert::Span;
use crate::error::Error;
use gateway::setting_table::{Setting, SettingField, SettingTable};
use posthaste::{QueueSettings, TenantLimits, TopicSettings};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The cluster requires a delivery limit beside a dead-letter queue. No message reaches this one.
const UNREACHABLE_DELIVERY_LIMIT: u32 = 1_000_000_000;

type Tags = BTreeMap<String, String>;

pub(crate) trait Settings: SettingTable + Clone {
    fn tags(&mut self) -> Option<&mut Tags> {
        None
    }

    /// Adds the settings that the given ones require.
    fn complete(&mut self) {}

    /// The keyword arguments that would set these settings.
    fn into_keywords(mut self) -> Value {
        let mut keywords = Value::from_iter(self.tags().map(|it| ("tags", json!(it))));
        for setting in Self::SETTINGS {
            keywords[setting.name] = match (setting.field)(&mut self) {
                SettingField::Flag(it) => json!(it),
                SettingField::Size(it) | SettingField::Count(it) => json!(it),
                SettingField::SmallCount(it) => json!(it),
                field => json!(field.to_text()),
            };
        }
        keywords
    }
}

impl Settings for QueueSettings {
    fn complete(&mut self) {
        if self.retention.dead_letter.is_some() {
            self.retention.max_deliveries.get_or_insert(UNREACHABLE_DELIVERY_LIMIT);
        }
    }

    fn tags(&mut self) -> Option<&mut Tags> {
        Some(&mut self.tags)
    }
}

impl Settings for TopicSettings {
    fn tags(&mut self) -> Option<&mut Tags> {
        Some(&mut self.tags)
    }
}

impl Settings for TenantLimits {}

/// Validated changes of some settings.
pub(crate) struct Changes<S: 'static> {
    /// Each new value as text; `None` restores the default.
    values: Vec<(&'static Setting<S>, Option<String>)>,
    tags: Option<Tags>,
}

impl<S: Settings> Changes<S> {
    pub(crate) fn parse(keywords: &Bound<'_, PyDict>) -> PyResult<Self> {
        let (mut changes, mut scratch) = (Self { values: Vec::new(), tags: None }, S::default());
        for (name, value) in keywords {
            let name: String = name.extract()?;
            if name == "tags" && scratch.tags().is_some() {
                changes.tags = Some(value.extract::<Option<Tags>>()?.unwrap_or_default());
                continue;
            }
            let Some(setting) = S::SETTINGS.iter().find(|it| it.name == name) else {
                let names = S::SETTINGS.iter().map(|it| it.name);
                let known = Vec::from_iter(names.chain(scratch.tags().map(|_| "tags"))).join(", ");
                return Err(PyTypeError::new_err(format!(
                    "unknown setting `{name}`; use one of {known}"
                )));
            };
            let field = (setting.field)(&mut scratch);
            let text = (!value.is_none()).then(|| to_text(&field, &value)).transpose()?;
            if let Some(text) = &text {
                field
                    .parse(text)
                    .map_err(|problem| Error::invalid(format!("{name}: {problem}")))?;
            }
            changes.values.push((setting, text));
        }
        Ok(changes)
    }

    pub(crate) fn apply(&self, settings: &mut S) {
        for (setting, text) in &self.values {
            let field = (setting.field)(settings);
            match text {
                Some(text) => field.parse(text).expect("it was parsed before"),
                None => field.reset(),
            }
        }
        if let Some((old, new)) = settings.tags().zip(self.tags.as_ref()) {
            old.clone_from(new);
        }
        settings.complete();
    }

    /// A warning for each of these changes that `create` has ignored, because `name` exists with other settings.
    pub(crate) fn ignored(&self, name: &str, existing: S) -> Vec<String> {
        let mut wanted = existing.clone();
        self.apply(&mut wanted);
        let (existing, wanted) = (existing.into_keywords(), wanted.into_keywords());
        let keys = self.values.iter().map(|it| it.0.name).chain(["tags"]);
        let warning = |key: &str| {
            format!(
                "`{name}` exists with {key}={}, so create() ignores {key}={}; call declare() instead",
                existing[key], wanted[key]
            )
        };
        keys.filter(|key| existing[key] != wanted[key]).map(warning).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.tags.is_none()
    }

    pub(crate) fn apply_to_defaults(&self) -> S {
        let mut settings = S::default();
        self.apply(&mut settings);
        settings
    }
}

fn to_text(field: &SettingField<'_>, value: &Bound<'_, PyAny>) -> PyResult<String> {
    Ok(match field {
        _ if value.is_instance_of::<PyString>() => value.extract()?,
        SettingField::Queue(_) | SettingField::Overflow(_) => value.extract()?,
        SettingField::Flag(_) => value.extract::<bool>()?.to_string(),
        SettingField::Backoff(_) if value.is_instance_of::<PyTuple>() => {
            let (first, max): (Span, Span) = value.extract()?;
            format!("{}ms..{}ms", first.millis(), max.millis())
        }
        SettingField::Duration(_) | SettingField::Delay(_) | SettingField::Backoff(_) => {
            format!("{}ms", value.extract::<Span>()?.millis())
        }
        SettingField::Size(_)
        | SettingField::Count(_)
        | SettingField::SmallCount(_)
        | SettingField::Rate(_) => value.to_string(),
    })
}
