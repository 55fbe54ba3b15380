//! The tables `sqs`, `sns` and `attributes`.
//!
//! The first two pass through the code that serves Amazon's clients. Any client can store any text as an attribute, so
//! an export puts into `attributes` whatever that code would refuse or store differently.

use super::entries::{Entries, bare_or_quoted, quoted};
use super::field::{Field, Parsed};
use std::collections::BTreeMap;

pub(super) type Attributes = BTreeMap<String, String>;

/// The attributes that decide how others are read.
const READ_FIRST: [&str; 3] = ["FifoQueue", "FifoTopic", "FilterPolicyScope"];

/// Settings that the attributes of SQS or SNS map to.
pub(super) trait AwsSettings: Clone + PartialEq {
    /// The key of the table of those attributes.
    const TABLE: &str;

    /// The names of the attributes that can be set.
    fn attribute_names() -> Vec<String>;

    fn attributes_mut(&mut self) -> &mut Attributes;

    /// Applies attributes as one request of an Amazon client would. An error is about the last of them.
    fn write_attributes(&mut self, pairs: &[(&str, &str)]) -> Parsed<()>;

    /// The settings that have keys of their own.
    fn own_entries(&self) -> Entries;
}

/// Applies the tables of attributes among `fields`, whose other keys `settings` has already.
pub(super) fn read<S: AwsSettings>(settings: &mut S, fields: &[Field<'_>]) {
    let find = |key| fields.iter().find(|field| field.key == key);
    if let Some(table) = find(S::TABLE) {
        read_aws_table(settings, *table, fields);
    }
    for field in find("attributes").into_iter().flat_map(|table| table.fields()) {
        let Some(text) = field.ok(field.text()) else { continue };
        if settings.attributes_mut().insert(field.key.to_owned(), text).is_some() {
            field.report(format!("{}: also set in `{}`; remove one", field.key, S::TABLE));
        }
    }
}

fn read_aws_table<S: AwsSettings>(settings: &mut S, table: Field<'_>, siblings: &[Field<'_>]) {
    let names = S::attribute_names();
    let mut fields = table.known_fields(&Vec::from_iter(names.iter().map(String::as_str)));
    fields.sort_by_key(|field| !READ_FIRST.contains(&field.key));
    let texts = fields.iter().filter_map(|field| Some((*field, field.ok(field.text_or_json())?)));
    let (texts, base, mut accepted) = (Vec::from_iter(texts), settings.clone(), Vec::new());
    let given = base.own_entries();
    // Each attribute is tried together with those before it, so that an error of a combination gets a line too.
    for (field, text) in &texts {
        let mut tried = base.clone();
        accepted.push((field.key, text.as_str()));
        let written = tried.write_attributes(&accepted).and_then(|()| {
            let now = tried.own_entries();
            match siblings.iter().find(|it| given.value(it.key) != now.value(it.key)) {
                Some(Field { key, line, .. }) => {
                    Err(format!("conflicts with `{key}` in line {line}; remove one"))
                }
                None => Ok(()),
            }
        });
        match field.ok(written) {
            Some(()) => *settings = tried,
            None => drop(accepted.pop()),
        }
    }
}

/// Stored attributes, divided between the two tables.
#[derive(Default)]
pub(super) struct Tables {
    pub(super) aws: Attributes,
    pub(super) unchecked: Attributes,
}

impl Tables {
    pub(super) fn of<S: AwsSettings>(settings: &S) -> Self {
        let mut bare = settings.clone();
        let mut stored = Vec::from_iter(std::mem::take(bare.attributes_mut()));
        stored.sort_by_key(|(name, _)| !READ_FIRST.contains(&name.as_str()));
        let mut tables = Self::default();
        for (name, text) in stored {
            tables.aws.insert(name.clone(), text);
            let mut written = bare.clone();
            let is_reproduced = written.write_attributes(&tables.aws_pairs()).is_ok()
                && std::mem::take(written.attributes_mut()) == tables.aws
                && written == bare;
            if !is_reproduced {
                tables.move_to_unchecked(&name);
            }
        }
        tables
    }

    pub(super) fn move_to_unchecked(&mut self, name: &str) {
        self.unchecked.extend(self.aws.remove_entry(name));
    }

    fn aws_pairs(&self) -> Vec<(&str, &str)> {
        self.aws.iter().map(|(name, text)| (&**name, &**text)).collect()
    }

    pub(super) fn entries<S: AwsSettings>(&self) -> Entries {
        let mut entries = Entries::default();
        entries.table(S::TABLE, &self.aws, bare_or_quoted);
        entries.table("attributes", &self.unchecked, quoted);
        entries
    }

    /// The lines of an export: these tables, and the settings that follow neither from them nor from `defaults`.
    pub(super) fn export<S: AwsSettings>(&self, settings: &S, mut defaults: S) -> Entries {
        defaults.write_attributes(&self.aws_pairs()).expect("`of` has kept what can be written");
        let mut entries = settings.own_entries().without(&defaults.own_entries());
        entries.append(self.entries::<S>());
        entries
    }
}

/// Every setting and attribute, for a comparison.
pub(super) fn all_entries<S: AwsSettings>(settings: &S) -> Entries {
    let mut entries = settings.own_entries();
    entries.append(Tables::of(settings).entries::<S>());
    entries
}
