//! The tags of a queue or topic.

use super::Service;
use super::call::Call;
use super::error::{Error, Kind, Result};
use std::collections::BTreeMap;

const TAGS_MAX: usize = 50;
const TAG_KEY_CHARACTERS_MAX: usize = 128;
const TAG_VALUE_CHARACTERS_MAX: usize = 256;

/// Adds the request's tags, of which there must be one.
pub(crate) fn add_required(call: &Call<'_>, tags: &mut BTreeMap<String, String>) -> Result<()> {
    call.input.map("Tags")?.first().ok_or_else(|| Error::missing("Tags"))?;
    add(call, tags)
}

/// Whether `tags` has all of the request's tags.
pub(crate) fn are_present(call: &Call<'_>, tags: &BTreeMap<String, String>) -> Result<bool> {
    let mut given = BTreeMap::new();
    add(call, &mut given)?;
    Ok(given.iter().all(|(key, value)| tags.get(key) == Some(value)))
}

pub(crate) fn add(call: &Call<'_>, tags: &mut BTreeMap<String, String>) -> Result<()> {
    // Other clients may have set more tags than SQS allows; those can still be changed.
    let count_max = TAGS_MAX.max(tags.len());
    for (key, value) in [call.input.pairs("tags")?, call.input.pairs("Tags")?].concat() {
        if !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count()) || key.starts_with("aws:") {
            return Err(Error::invalid(format!(
                "The key of a tag must have 1 to {TAG_KEY_CHARACTERS_MAX} characters, and not begin with 'aws:'."
            )));
        }
        if value.chars().count() > TAG_VALUE_CHARACTERS_MAX {
            return Err(Error::invalid(format!(
                "The value of a tag must have at most {TAG_VALUE_CHARACTERS_MAX} characters."
            )));
        }
        tags.insert(key.to_owned(), value.to_owned());
        if tags.len() > count_max {
            let (kind, owner) = match call.service {
                Service::Sns => (Kind::TagLimitExceeded, "topic"),
                Service::Sqs | Service::Sts => (Kind::InvalidParameterValueException, "queue"),
            };
            return Err(kind.with_message(format!(
                "Too many tags added for the {owner}. It may have {TAGS_MAX}."
            )));
        }
    }
    Ok(())
}

pub(crate) fn remove(call: &Call<'_>, tags: &mut BTreeMap<String, String>) -> Result<()> {
    let keys = call.input.text_list("TagKeys")?;
    keys.first().ok_or_else(|| Error::missing("TagKeys"))?;
    keys.into_iter().for_each(|key| drop(tags.remove(key)));
    Ok(())
}
