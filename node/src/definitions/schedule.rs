//! `[[schedules]]`: a schedule of a queue.

use super::entries::{Entries, quoted};
use super::field::{Field, Parsed};
use super::queue::read_name;
use client::ScheduleSettings;
use client::ambiguity::unambiguous_cron;
use gateway::schedule_forms::{body_field, parse_body};

const KEYS: &[&str] = &[
    "name",
    "queue",
    "cron",
    "tz",
    "catch_up",
    "body",
    "body_base64",
    "headers",
    "group",
    "priority",
    "ttl",
    "track",
    "tenant",
    "paused",
];

/// The names of a queue and of one of its schedules.
pub(super) type ScheduleKey = (String, String);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ScheduleDefinition {
    pub(super) line: Option<usize>,
    pub(super) settings: ScheduleSettings,
    /// Without it, an operator's pause stays.
    pub(super) paused: Option<bool>,
}

impl ScheduleDefinition {
    pub(super) fn read(table: Field<'_>) -> Option<(ScheduleKey, Self)> {
        let (mut fields, mut settings) = (Vec::new(), ScheduleSettings::new("@daily"));
        if table.is_table() && table.fields().iter().all(|it| it.is_table()) {
            table.report(
                "begin each schedule with [[schedules]], and give it `name`, `queue` and `cron`",
            );
            return None;
        }
        let is_clean = table.is_read_cleanly(|| {
            fields = table.known_fields(KEYS);
            for field in &fields {
                let mut tried = settings.clone();
                let read = read_setting(*field, &mut tried)
                    .and_then(|()| tried.validate("-").map_err(|it| it.to_string()));
                if field.ok(read).is_some() {
                    settings = tried;
                }
            }
        });
        is_clean.then_some(())?;
        let find = |key| fields.iter().copied().find(|it| it.key == key);
        let [name, queue, cron] = ["name", "queue", "cron"]
            .map(|key| table.ok(find(key).ok_or(format!("`{key}` is missing"))));
        let (name, queue, _) = (name?.ok(name?.text())?, queue?.ok(read_name(queue?))?, cron?);
        let [text, base64] =
            ["body", "body_base64"].map(|key| find(key).and_then(|it| it.ok(it.text_or_json())));
        settings.body = table.ok(parse_body(text, base64))?.unwrap_or_default();
        table.ok(settings.validate(&name))?;
        let paused = find("paused").and_then(|it| it.ok(it.flag()));
        Some(((queue, name), Self { line: Some(table.line), settings, paused }))
    }

    pub(super) fn entries(&self) -> Entries {
        entries_of(&self.settings).without(&entries_of(&ScheduleSettings::new("")))
    }

    pub(super) fn pause_entries(paused: Option<bool>) -> Entries {
        let mut entries = Entries::default();
        entries.toml("paused", paused.map(|it| it.to_string()));
        entries
    }

    pub(super) fn fits_queue(&self, is_grouped: bool) -> bool {
        let it = &self.settings;
        if is_grouped { it.priority == 0 && it.tenant.is_none() } else { it.group.is_none() }
    }

    pub(super) fn export(&self, (queue, name): &ScheduleKey) -> Entries {
        let mut entries = Entries::default();
        entries.text("name", Some(name));
        entries.text("queue", Some(queue));
        let mut exported = self.clone();
        // Clusters store a hash of a file's lines, whose spelling must therefore not change.
        if self.line.is_none() {
            exported.settings.cron = unambiguous_cron(&self.settings.cron);
        }
        entries.append(exported.entries());
        entries.append(Self::pause_entries(self.paused));
        entries
    }
}

fn read_setting(field: Field<'_>, it: &mut ScheduleSettings) -> Parsed<()> {
    match field.key {
        "cron" => it.cron = field.text()?,
        "tz" => it.time_zone = field.text()?,
        "catch_up" => it.catch_up_millis = field.millis()?,
        "headers" => it.headers = field.texts().into_iter().collect(),
        "group" => it.group = Some(field.text()?),
        "priority" => it.priority = field.count()?,
        "ttl" => it.ttl_millis = Some(field.millis()?),
        "track" => it.track = field.flag()?,
        "tenant" => it.tenant = Some(field.text()?),
        _ => {}
    }
    Ok(())
}

fn entries_of(it: &ScheduleSettings) -> Entries {
    let (mut entries, (body_key, body)) = (Entries::default(), body_field(&it.body));
    entries.text("cron", Some(&it.cron));
    entries.text("tz", Some(&it.time_zone));
    entries.millis("catch_up", Some(it.catch_up_millis));
    entries.text(body_key, Some(&body));
    entries.table("headers", &it.headers.iter().cloned().collect(), quoted);
    entries.text("group", it.group.as_deref());
    entries.count("priority", Some(it.priority.into()));
    entries.millis("ttl", it.ttl_millis);
    entries.flag("track", it.track);
    entries.text("tenant", it.tenant.as_deref());
    entries
}
