//! `[topics.NAME]`: a topic's settings.

use super::attributes::{self, Attributes, AwsSettings, Tables};
use super::declared;
use super::entries::{Entries, quoted};
use super::field::{Field, Parsed};
use client::{BadValue, TopicSettings};
use gateway::sns;
use queues::{TopicAction, TopicOperation};

const OTHER_KEYS: &[&str] = &["isolate", "tags", "sns", "attributes"];
const FIFO: &str = "FifoTopic";

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct TopicDefinition {
    pub(super) line: Option<usize>,
    pub(super) settings: TopicSettings,
    pub(super) isolates: bool,
}

impl TopicDefinition {
    pub(super) fn read(table: Field<'_>) -> Self {
        let (name, mut settings, mut fields) = (table.key, TopicSettings::default(), Vec::new());
        let is_clean = table.is_read_cleanly(|| {
            fields = table.known_fields(&declared::keys::<TopicSettings>(OTHER_KEYS));
            for field in &fields {
                let mut tried = settings.clone();
                let read = read_setting(*field, &mut tried)
                    .and_then(|()| check("-", &tried).map_err(|wrong| wrong.problem));
                if field.ok(read).is_some() {
                    settings = tried;
                }
            }
            attributes::read(&mut settings, &fields);
        });
        if is_clean {
            table.ok(check(name, &settings));
            let mut of_sns = fields.iter().filter(|it| it.key == "sns").flat_map(|it| it.fields());
            if name.ends_with(".fifo") && !of_sns.any(|it| it.key == FIFO) {
                table.report(format!(
                    "{name}: SNS clients treat this name as a FIFO topic; add `sns.{FIFO} = true`, or `sns.{FIFO} = \
                     false`"
                ));
            }
        }
        let isolates =
            fields.iter().any(|it| it.key == "isolate" && it.ok(it.flag()) == Some(true));
        Self { line: Some(table.line), settings, isolates }
    }

    /// The lines of an export.
    pub(super) fn export(&self, name: &str) -> Entries {
        let mut tables = Tables::of(&self.settings);
        if name.ends_with(".fifo") && !sns::is_fifo(&self.settings) {
            tables.aws.insert(FIFO.to_owned(), false.to_string());
        }
        let mut entries = self.isolation_entries();
        entries.append(tables.export(&self.settings, TopicSettings::default()));
        entries
    }

    pub(super) fn isolation_entries(&self) -> Entries {
        let mut entries = Entries::default();
        if self.isolates {
            entries.flag("isolate", true);
        }
        entries
    }
}

fn read_setting(field: Field<'_>, settings: &mut TopicSettings) -> Parsed<()> {
    if field.key == "tags" {
        settings.tags = field.texts();
    }
    declared::read(field, settings)
}

fn check(name: &str, settings: &TopicSettings) -> Result<(), BadValue> {
    TopicOperation::new(name, TopicAction::Create(Box::new(settings.clone()))).check()
}

/// An error of SNS without the words that name the request's parameter.
pub(super) fn sns_reason(message: &str, attribute: &str) -> String {
    let prefixes = ["Invalid parameter: ", "Attributes Reason: ", attribute, ": "];
    let strip = |rest, prefix| str::strip_prefix(rest, prefix).unwrap_or(rest);
    prefixes.into_iter().fold(message, strip).to_owned()
}

impl AwsSettings for TopicSettings {
    const TABLE: &str = "sns";

    fn attribute_names() -> Vec<String> {
        sns::topic_attribute_names().collect()
    }

    fn attributes_mut(&mut self) -> &mut Attributes {
        &mut self.attributes
    }

    fn write_attributes(&mut self, pairs: &[(&str, &str)]) -> Parsed<()> {
        sns::write_topic_attributes(self, pairs)
            .map_err(|error| sns_reason(&error.message, pairs.last().map_or("", |it| it.0)))
    }

    fn own_entries(&self) -> Entries {
        let mut entries = declared::entries(self);
        entries.table("tags", &self.tags, quoted);
        entries
    }
}
