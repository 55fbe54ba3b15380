//! `[settings]`: the settings of the whole cluster.

use super::entries::{Entries, span};
use super::field::{Field, Parsed};
use client::admin::{ReplicatedSettings, SettingsChange};
use engine::limits::{Limits, RETENTION_MILLIS_MAX};
use server::quantities::Size;
use std::ops::RangeInclusive;

const KEYS: &[&str] =
    &["dedup_window", "sessions_max", "remembered_ids_max", "state_bytes_max", "keep_dropped"];
/// What [`client::Client::set_state_bytes_max`] takes.
const STATE_BYTES_RANGE: RangeInclusive<u64> = 64 << 10..=128 << 30;

/// Settings that are `None` stay as they are.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct SettingsDefinition {
    pub(super) line: Option<usize>,
    pub(super) agreed: SettingsChange,
    /// `Some(None)` is `"auto"`.
    pub(super) state_bytes_max: Option<Option<u64>>,
    pub(super) keep_dropped_millis: Option<u64>,
}

impl SettingsDefinition {
    pub(super) fn read(table: Field<'_>) -> Self {
        let mut settings = Self { line: Some(table.line), ..Self::default() };
        for field in table.known_fields(KEYS) {
            settings = field.ok(settings.with(field)).unwrap_or(settings);
        }
        settings
    }

    fn with(mut self, field: Field<'_>) -> Parsed<Self> {
        match field.key {
            "dedup_window" => self.agreed.dedup_window_millis = Some(field.millis()?),
            "sessions_max" => self.agreed.sessions_max = Some(field.count()?),
            "remembered_ids_max" => self.agreed.remembered_ids_max = Some(field.count()?),
            "keep_dropped" if field.millis()? > RETENTION_MILLIS_MAX => {
                return Err(format!("it must be at most {}", span(RETENTION_MILLIS_MAX)));
            }
            "keep_dropped" => self.keep_dropped_millis = Some(field.millis()?),
            _ if field.text()? == "auto" => self.state_bytes_max = Some(None),
            _ if STATE_BYTES_RANGE.contains(&field.bytes()?) => {
                self.state_bytes_max = Some(Some(field.bytes()?));
            }
            _ => {
                let (min, max) = (Size(*STATE_BYTES_RANGE.start()), Size(*STATE_BYTES_RANGE.end()));
                return Err(format!("it must be from {min} to {max}, or \"auto\""));
            }
        }
        let changed = ReplicatedSettings::of(&Limits::default()).changed(&self.agreed);
        changed.map(|_| self).map_err(|wrong| match field.key {
            "dedup_window" => format!("it must be from {} to {}", span(wrong.min), span(wrong.max)),
            _ => format!("it must be from {} to {}", wrong.min, wrong.max),
        })
    }

    pub(super) fn of_cluster(
        now: &ReplicatedSettings,
        state_bytes_max: Option<Option<u64>>,
    ) -> Self {
        let mut agreed = SettingsChange::default();
        agreed.dedup_window_millis = Some(now.dedup_window_millis);
        agreed.sessions_max = Some(now.sessions_max);
        agreed.remembered_ids_max = Some(now.remembered_ids_max);
        Self { line: None, agreed, state_bytes_max, keep_dropped_millis: None }
    }

    pub(super) fn agreed_entries(&self) -> Entries {
        let mut entries = Entries::default();
        entries.millis("dedup_window", self.agreed.dedup_window_millis);
        entries.count("sessions_max", self.agreed.sessions_max);
        entries.count("remembered_ids_max", self.agreed.remembered_ids_max);
        entries
    }

    pub(super) fn dropped_entries(&self) -> Entries {
        let mut entries = Entries::default();
        entries.millis("keep_dropped", self.keep_dropped_millis);
        entries
    }

    pub(super) fn state_entries(&self) -> Entries {
        let mut entries = Entries::default();
        match self.state_bytes_max {
            Some(None) => entries.text("state_bytes_max", Some("auto")),
            bytes => entries.bytes("state_bytes_max", bytes.flatten()),
        }
        entries
    }
}

/// The part of a change that has this key.
pub(super) fn only(mut change: SettingsChange, key: &str) -> SettingsChange {
    change.dedup_window_millis.take_if(|_| key != "dedup_window");
    change.sessions_max.take_if(|_| key != "sessions_max");
    change.remembered_ids_max.take_if(|_| key != "remembered_ids_max");
    change
}
