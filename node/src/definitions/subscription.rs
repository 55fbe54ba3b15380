//! `[[subscriptions]]`: what a subscription takes, and where it leads.

use super::attributes::{self, Attributes, AwsSettings, Tables};
use super::entries::{Entries, quoted};
use super::field::{Field, Parsed};
use super::queue::read_name;
use super::topic::sns_reason;
use client::ambiguity::{check_pattern, escape_pattern, unescape_pattern};
use client::filter::Policy;
use client::{
    BadValue, Condition, Filter, FilterScope, SeekTo, Subscription, SubscriptionSettings, Target,
};
use gateway::sns;
use gateway::topic_forms::{parse_condition, parse_short_form, short_form};
use queues::{TopicAction, TopicOperation};

const KEYS: &[&str] = &[
    "topic",
    "queue",
    "to_topic",
    "match",
    "where",
    "any",
    "filter",
    "filter_body",
    "outlive",
    "fallback",
    "wrapped",
    "sns",
    "attributes",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SubscriptionDefinition {
    pub(super) line: Option<usize>,
    pub(super) topic: String,
    pub(super) settings: SubscriptionSettings,
    /// Why the file's spelling can describe a subscription that exists, but cannot create or change one.
    pub(super) ambiguity: Option<String>,
}

impl SubscriptionDefinition {
    /// Reads a subscription's table; `None` if a problem was reported.
    pub(super) fn read(table: Field<'_>) -> Option<Self> {
        let mut fields = Vec::new();
        let has_known_keys = table.is_read_cleanly(|| fields = table.known_fields(KEYS));
        let find = |key| fields.iter().copied().find(|field| field.key == key);
        let (topic, target) = match (find("topic"), find("queue"), find("to_topic")) {
            (Some(topic), Some(to), None) => (topic, to.ok(read_name(to)).map(Target::Queue)),
            (Some(topic), None, Some(to)) => (topic, to.ok(to.text()).map(Target::Topic)),
            _ if !has_known_keys => return None,
            _ => {
                table.report("a subscription needs `topic`, and either `queue` or `to_topic`");
                return None;
            }
        };
        let (topic, target) = (topic.ok(topic.text())?, target?);
        let mut settings = defaults(target, find("sns").is_some());
        table.ok(check(&topic, &settings))?;

        let mut ambiguity = None;
        let is_clean = table.is_read_cleanly(|| {
            let is_on_body = find("filter_body").and_then(|it| it.ok(it.flag())) == Some(true);
            let scope = if is_on_body { FilterScope::Body } else { FilterScope::Attributes };
            for field in &fields {
                let mut tried = settings.clone();
                let read = read_setting(*field, &mut tried, scope, &mut ambiguity)
                    .and_then(|()| check(&topic, &tried).map_err(|wrong| wrong.to_string()));
                if field.ok(read).is_some() {
                    settings = tried;
                }
            }
            if let (true, None, Some(field)) = (is_on_body, find("filter"), find("filter_body")) {
                field.report("filter_body: it needs `filter`");
            }
            attributes::read(&mut settings, &fields);
        });
        (is_clean && table.ok(check(&topic, &settings)).is_some()).then_some(Self {
            line: Some(table.line),
            topic,
            settings,
            ambiguity,
        })
    }

    pub(super) fn of(existing: &Subscription) -> Self {
        Self {
            line: None,
            topic: existing.topic.clone(),
            settings: existing.settings.clone(),
            ambiguity: None,
        }
    }

    /// The topic and the target, by which a subscription is known.
    pub(super) fn ends(&self) -> (&str, &Target) {
        (&self.topic, &self.settings.target)
    }

    /// The lines of an export, in which a cluster's literals are explicit. Those of a file are the ones to hash.
    pub(super) fn export(&self) -> Entries {
        if self.line.is_some() {
            return self.hashed_entries();
        }
        let mut entries = Entries::default();
        for (key, value) in self.hashed_entries().iter() {
            match key.as_str() {
                "match" => entries.text(key, self.settings.pattern.as_deref()),
                "where" => {
                    let conditions = self.settings.conditions.iter();
                    entries.list(key, conditions.map(|it| write_condition(it, parse_condition)));
                }
                _ => entries.toml(key, Some(value.clone())),
            }
        }
        entries
    }

    /// Clusters store a hash of these lines, whose spelling must therefore not change.
    pub(super) fn hashed_entries(&self) -> Entries {
        let (tables, target) = (Tables::of(&self.settings), &self.settings.target);
        let mut entries = Entries::default();
        entries.text("topic", Some(&self.topic));
        entries.text(target_key(target), Some(target.name()));
        entries.append(
            tables.export(&self.settings, defaults(target.clone(), !tables.aws.is_empty())),
        );
        entries
    }
}

pub(super) fn target_key(target: &Target) -> &'static str {
    if matches!(target, Target::Queue(_)) { "queue" } else { "to_topic" }
}

fn defaults(target: Target, has_sns_table: bool) -> SubscriptionSettings {
    if has_sns_table {
        sns::subscription_defaults(target)
    } else {
        SubscriptionSettings::to(target)
    }
}

fn read_setting(
    field: Field<'_>,
    settings: &mut SubscriptionSettings,
    scope: FilterScope,
    ambiguity: &mut Option<String>,
) -> Parsed<()> {
    match field.key {
        "match" => {
            let pattern = field.text()?;
            if let Err(why) = check_pattern(&pattern) {
                *ambiguity = Some(why.to_string());
            }
            settings.pattern = Some(escape_pattern(&unescape_pattern(&pattern)));
        }
        "where" => {
            let conditions = field.items().into_iter();
            settings.conditions =
                conditions.filter_map(|it| it.ok(read_condition(it, ambiguity))).collect();
        }
        "any" => settings.any_condition = field.flag()?,
        "filter" => {
            let filter = Filter::new(field.text_or_json()?, scope);
            Policy::parse(&filter).map_err(|wrong| wrong.to_string())?;
            settings.filter = Some(filter);
        }
        "outlive" => settings.outlives_target = field.flag()?,
        "fallback" => settings.fallback = Some(read_name(field)?),
        "wrapped" => settings.wrapped = field.flag()?,
        _ => {}
    }
    Ok(())
}

fn read_condition(item: Field<'_>, ambiguity: &mut Option<String>) -> Parsed<Condition> {
    if !item.is_table() {
        let text = item.text()?;
        return parse_condition(&text).or_else(|why| {
            *ambiguity = Some(why);
            parse_short_form(&text)
        });
    }
    let mut fields = item.fields();
    fields.sort_by_key(|field| field.key != "header");
    let form = || {
        "a condition table needs `header`, and one of `equals`, `prefix` and `present`".to_owned()
    };
    let [header @ Field { key: "header", .. }, test] = fields[..] else { return Err(form()) };
    Ok(match test.key {
        "equals" => Condition::Equals(header.text()?, test.text()?),
        "prefix" => Condition::Prefix(header.text()?, test.text()?),
        "present" if test.flag()? => Condition::Present(header.text()?),
        "present" => Condition::Absent(header.text()?),
        _ => return Err(form()),
    })
}

/// A condition as TOML: its text, or a table if `parse` would not read that as the same condition.
fn write_condition(condition: &Condition, parse: fn(&str) -> Parsed<Condition>) -> String {
    let text = short_form(condition);
    let (header, test) = match condition {
        _ if parse(&text).as_ref() == Ok(condition) => return quoted(&text),
        Condition::Equals(header, value) => (header, format!("equals = {}", quoted(value))),
        Condition::Prefix(header, prefix) => (header, format!("prefix = {}", quoted(prefix))),
        Condition::Present(header) => (header, "present = true".to_owned()),
        Condition::Absent(header) => (header, "present = false".to_owned()),
        _ => return quoted(&text),
    };
    format!("{{ header = {}, {test} }}", quoted(header))
}

pub(super) fn subscribe_action(settings: &SubscriptionSettings) -> TopicAction {
    TopicAction::Subscribe { settings: Box::new(settings.clone()), from: SeekTo::Now }
}

fn check(topic: &str, settings: &SubscriptionSettings) -> Result<(), BadValue> {
    TopicOperation::new(topic, subscribe_action(settings)).check()
}

impl AwsSettings for SubscriptionSettings {
    const TABLE: &str = "sns";

    fn attribute_names() -> Vec<String> {
        sns::SUBSCRIPTION_ATTRIBUTES.map(str::to_owned).into()
    }

    fn attributes_mut(&mut self) -> &mut Attributes {
        &mut self.attributes
    }

    fn write_attributes(&mut self, pairs: &[(&str, &str)]) -> Parsed<()> {
        sns::write_subscription_attributes(self, pairs)
            .map_err(|error| sns_reason(&error.message, pairs.last().map_or("", |it| it.0)))
    }

    fn own_entries(&self) -> Entries {
        let (mut entries, filter) = (Entries::default(), self.filter.as_ref());
        entries.text("match", self.pattern.as_deref().map(unescape_pattern).as_deref());
        entries
            .list("where", self.conditions.iter().map(|it| write_condition(it, parse_short_form)));
        entries.flag("any", self.any_condition);
        entries.text("filter", filter.map(|it| &*it.policy));
        entries.flag("filter_body", filter.is_some_and(|it| it.scope == FilterScope::Body));
        entries.flag("outlive", self.outlives_target);
        entries.text("fallback", self.fallback.as_deref());
        entries.flag("wrapped", self.wrapped);
        entries
    }
}
