//! A whole file of definitions: parsing it, and writing it.

use super::entries::{Entries, key};
use super::error::Problem;
use super::field::Field;
use super::queue::QueueDefinition;
use super::schedule::{ScheduleDefinition, ScheduleKey};
use super::settings::SettingsDefinition;
use super::source::{Source, decode_text};
use super::subscription::SubscriptionDefinition;
use super::topic::TopicDefinition;
use super::user::UserDefinition;
use client::Target;
use engine::limits::Limits;
use queues::Queues;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use toml::de::{DeTable, DeValue};

const SECTIONS: &[&str] = &["settings", "queues", "topics", "subscriptions", "schedules", "users"];

/// The contents of a file of definitions. It displays as such a file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Definitions {
    pub(super) settings: SettingsDefinition,
    pub(super) queues: BTreeMap<String, QueueDefinition>,
    pub(super) topics: BTreeMap<String, TopicDefinition>,
    /// Ordered by topic and target, and then as in the file.
    pub(super) subscriptions: Vec<SubscriptionDefinition>,
    pub(super) schedules: BTreeMap<ScheduleKey, ScheduleDefinition>,
    pub(super) users: BTreeMap<String, UserDefinition>,
    pub(super) has_encrypted_disks: bool,
}

impl Definitions {
    /// Reads a file, and checks all that can be checked without a cluster.
    ///
    /// # Errors
    /// The file's mistakes, in the order of their lines.
    pub fn parse(bytes: &[u8]) -> Result<Self, Vec<Problem>> {
        let text = decode_text(bytes).map_err(|(line, why)| vec![Problem::new(line, why)])?;
        if text.trim().is_empty() {
            let why = "the file is empty, perhaps after a failed export; if this is intended, add a comment to it";
            return Err(vec![Problem::new(None, why)]);
        }
        // A policy of several lines must not depend on how a checkout ends its lines.
        let text = text.replace("\r\n", "\n");
        let source = Source::new(&text);
        // What follows the first syntax error cannot be trusted, and neither can the errors in it.
        let root = DeTable::parse(&text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            vec![Problem::new(source.line_at(at), syntax_error(&text, at, error.message()))]
        })?;
        let root = DeValue::Table(root.into_inner());
        let mut file = Self::default();
        for section in Field::root(&source, &root).known_fields(SECTIONS) {
            file.read_section(section);
        }
        source.check()?;
        file.subscriptions.sort_by(|a, b| a.ends().cmp(&b.ends()));
        file.duplicates().chain(file.redrive_problems(None)).for_each(|it| source.report(it));
        source.check().map(|()| file)
    }

    fn read_section(&mut self, section: Field<'_>) {
        let name = |table: Field<'_>| table.key.to_owned();
        match section.key {
            "settings" => self.settings = SettingsDefinition::read(section),
            "subscriptions" => {
                let tables = section.items().into_iter();
                self.subscriptions.extend(tables.filter_map(SubscriptionDefinition::read));
            }
            "schedules" => {
                for table in section.items() {
                    let read = ScheduleDefinition::read(table);
                    if let Some(line) =
                        read.and_then(|(key, it)| self.schedules.insert(key, it)?.line)
                    {
                        table.report(format!(
                            "the schedule in line {line} has the same name and queue"
                        ));
                    }
                }
            }
            key if !section.is_table() => {
                section.report(format!("{key}: give each a table of its own, as [{key}.NAME]"));
            }
            "queues" => {
                let engine = Queues::new(&Limits::default());
                let tables = section.fields().into_iter();
                self.queues.extend(tables.map(|it| (name(it), QueueDefinition::read(it, &engine))));
            }
            "topics" => {
                let tables = section.fields().into_iter();
                self.topics.extend(tables.map(|it| (name(it), TopicDefinition::read(it))));
            }
            _ => {
                let tables = section.fields().into_iter();
                self.users.extend(tables.map(|it| (name(it), UserDefinition::read(it))));
            }
        }
    }

    /// The line of the first user, if the file has users.
    #[must_use]
    pub fn users_line(&self) -> Option<usize> {
        self.users.values().filter_map(|user| user.line).min()
    }

    /// Lets the attributes of SQS and SNS promise encryption at rest, if the disks of all nodes are encrypted.
    pub fn set_encrypted_disks(&mut self, are_encrypted: bool) {
        self.has_encrypted_disks = are_encrypted;
    }

    /// Drops the users.
    pub fn skip_users(&mut self) {
        self.users.clear();
    }

    /// Whether it has nothing but settings.
    pub(super) fn names_nothing(&self) -> bool {
        self.queues.len() + self.topics.len() + self.subscriptions.len() + self.users.len() == 0
            && self.schedules.is_empty()
    }

    /// The queues and topics that have to exist because the file refers to them, each with a line that does.
    pub(super) fn required(&self) -> BTreeMap<Target, Option<usize>> {
        let mut required = BTreeMap::new();
        for queue in self.queues.values() {
            let dead_letter = queue.settings.retention.dead_letter.clone();
            required.extend(dead_letter.map(|name| (Target::Queue(name), queue.line)));
        }
        for SubscriptionDefinition { line, topic, settings, .. } in &self.subscriptions {
            required.insert(Target::Topic(topic.clone()), *line);
            required.extend(settings.fallback.clone().map(|name| (Target::Queue(name), *line)));
            required.extend((!settings.outlives_target).then(|| (settings.target.clone(), *line)));
        }
        required.extend(
            self.schedules.iter().map(|((queue, _), it)| (Target::Queue(queue.clone()), it.line)),
        );
        required
    }

    /// All queues and topics that the file defines or refers to.
    pub(super) fn named(&self) -> BTreeSet<Target> {
        let mut named = BTreeSet::from_iter(self.required().into_keys());
        named.extend(self.topics.keys().cloned().map(Target::Topic));
        for (name, queue) in &self.queues {
            let names = [name].into_iter().chain(&queue.settings.expired_to);
            named.extend(names.cloned().map(Target::Queue));
        }
        for SubscriptionDefinition { settings, .. } in &self.subscriptions {
            named.insert(settings.target.clone());
        }
        named
    }

    fn duplicates(&self) -> impl Iterator<Item = Problem> {
        let mut seen = BTreeMap::new();
        self.subscriptions.iter().filter_map(move |it| {
            let earlier = seen.insert(it.export().to_string(), it.line)??;
            Some(Problem::new(it.line, format!("duplicate of the subscription in line {earlier}")))
        })
    }

    /// The redrive policies whose target SQS would refuse. A target outside the file is checked only with `cluster`.
    pub(super) fn redrive_problems(&self, cluster: Option<&Self>) -> Vec<Problem> {
        let new = QueueDefinition::default();
        let problems = self.queues.iter().filter_map(|(name, queue)| {
            let (line, target) =
                (queue.redrive_line?, queue.settings.retention.dead_letter.as_ref()?);
            let outside = || Some(cluster?.queues.get(target).unwrap_or(&new));
            let target = self.queues.get(target).or_else(outside)?;
            Some(Problem::new(line, queue.check_redrive(name, &target.settings).err()?))
        });
        problems.collect()
    }
}

/// The parser's message, and advice on the mistakes of editors and word processors.
fn syntax_error(text: &str, at: usize, message: &str) -> String {
    let start = text.as_bytes()[..at.min(text.len())].iter().rposition(|byte| *byte == b'\n');
    let line = text[start.map_or(0, |end| end + 1)..].split('\n').next().unwrap_or_default();
    let advice = if line.contains('\r') {
        "; end the lines with LF or CR LF"
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "; the line has typographic quotes, where TOML takes \" and '"
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
        "; the line has a no-break space or an invisible character"
    } else if line.starts_with("```") {
        "; remove the Markdown code fences"
    } else if message.contains("must be quoted") {
        "; names, times and sizes need quotes, as in max_age = \"1h\""
    } else {
        ""
    };
    format!("{}{advice}", message.trim_end())
}

impl fmt::Display for Definitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "[settings]\n{}{}{}",
            self.settings.agreed_entries(),
            self.settings.state_entries(),
            self.settings.dropped_entries()
        )?;
        let mut table = |head: String, entries: Entries| write!(f, "\n[{head}]\n{entries}");
        for (name, queue) in &self.queues {
            let dead_letter = queue.settings.retention.dead_letter.as_ref();
            let dead_letter = dead_letter.and_then(|name| self.queues.get(name));
            table(format!("queues.{}", key(name)), queue.export(name, dead_letter))?;
        }
        for (name, topic) in &self.topics {
            table(format!("topics.{}", key(name)), topic.export(name))?;
        }
        // Changes can make two subscriptions equal, but equal ones cannot be created.
        let mut seen = BTreeSet::new();
        for entries in self.subscriptions.iter().map(SubscriptionDefinition::export) {
            if seen.insert(entries.to_string()) {
                table("[subscriptions]".to_owned(), entries)?;
            }
        }
        for (key, schedule) in &self.schedules {
            table("[schedules]".to_owned(), schedule.export(key))?;
        }
        self.users
            .iter()
            .try_for_each(|(name, it)| table(format!("users.{}", key(name)), it.export()))
    }
}
