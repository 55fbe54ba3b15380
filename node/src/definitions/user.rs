//! `[users.NAME]`: a user's rights. Tokens and passes are never part of a file.

use super::entries::{Entries, quoted};
use super::field::Field;
use client::Rights;
use client::admin::AccessError;
use engine::access::{
    ADMINISTRATOR, PATTERNS_MAX, USER_NAME_BYTES_MAX, as_topic_pattern, topic_pattern,
};
use engine::limits::{NAME_BYTES_MAX, TOPIC_NAME_BYTES_MAX};

/// For each list of [`Rights`], the key of its queues and that of its topics.
const LISTS: [[&str; 2]; 4] = [
    ["send", "publish"],
    ["receive", "subscribe"],
    ["browse", "browse_topic"],
    ["manage", "manage_topic"],
];

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct UserDefinition {
    pub(super) line: Option<usize>,
    pub(super) rights: Rights,
}

impl UserDefinition {
    pub(super) fn read(table: Field<'_>) -> Self {
        if let Err(error) = check_name(table.key) {
            table.report(error.to_string());
        }
        let others = ["read_key", "write_key", "certificates", "observe", "administer"];
        let keys = [LISTS.as_flattened(), &others].concat();
        let (fields, mut rights) = (table.known_fields(&keys), Rights::default());
        let find = |key| fields.iter().copied().find(|field| field.key == key);
        let list = |key, check: fn(String) -> Result<String, AccessError>| {
            let items = find(key).into_iter().flat_map(Field::items);
            Vec::from_iter(items.filter_map(|item| item.ok(check(item.ok(item.text())?))))
        };
        let lists = LISTS.map(|[of_queues, of_topics]| {
            let queues = list(of_queues, |pattern| checked_pattern(pattern, false));
            [queues, list(of_topics, |pattern| checked_pattern(pattern, true))].concat()
        });
        let of_map =
            ["read_key", "write_key"].map(|key| list(key, |it| checked_pattern(it, false)));
        rights.certificates = list("certificates", checked_certificate);
        let count =
            lists.iter().chain(&of_map).map(Vec::len).sum::<usize>() + rights.certificates.len();
        [rights.send, rights.receive, rights.browse, rights.manage] = lists;
        [rights.read_keys, rights.write_keys] = of_map;
        [rights.observe, rights.administer] = ["observe", "administer"]
            .map(|key| find(key).and_then(|field| field.ok(field.flag())) == Some(true));
        if count > PATTERNS_MAX {
            let name = table.key;
            table.report(format!(
                "{name}: too many patterns: {count}, and the limit is {PATTERNS_MAX}"
            ));
        }
        Self { line: Some(table.line), rights }
    }

    /// The lines of an export.
    pub(super) fn export(&self) -> Entries {
        entries(&self.rights).without(&entries(&Rights::default()))
    }
}

pub(super) fn entries(rights: &Rights) -> Entries {
    let Rights { send, receive, browse, manage, .. } = rights;
    let mut entries = Entries::default();
    for ([of_queues, of_topics], list) in LISTS.into_iter().zip([send, receive, browse, manage]) {
        let queues = list.iter().filter(|it| as_topic_pattern(it).is_none());
        entries.list(of_queues, queues.map(|it| quoted(it)));
        entries.list(of_topics, list.iter().filter_map(|it| as_topic_pattern(it)).map(quoted));
    }
    entries.list("read_key", rights.read_keys.iter().map(|it| quoted(it)));
    entries.list("write_key", rights.write_keys.iter().map(|it| quoted(it)));
    entries.list("certificates", rights.certificates.iter().map(|it| quoted(it)));
    entries.flag("observe", rights.observe);
    entries.flag("administer", rights.administer);
    entries
}

// The leader applies the following rules too, but only to one change at a time.

fn check_name(name: &str) -> Result<(), AccessError> {
    let is_letter = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_name = (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_letter);
    match is_name && name != ADMINISTRATOR {
        true => Ok(()),
        false => Err(AccessError::Name { name: name.to_owned() }),
    }
}

fn checked_pattern(pattern: String, is_of_topics: bool) -> Result<String, AccessError> {
    let name = pattern.strip_suffix('*').unwrap_or(&pattern);
    let bytes_max = if is_of_topics { TOPIC_NAME_BYTES_MAX } else { NAME_BYTES_MAX };
    if (pattern.is_empty() && !is_of_topics) || name.contains('*') || name.len() > bytes_max {
        return Err(AccessError::Pattern { pattern });
    }
    Ok(if is_of_topics { topic_pattern(&pattern) } else { pattern })
}

fn checked_certificate(name: String) -> Result<String, AccessError> {
    let is_refused = name.is_empty() || name.ends_with(".posthaste");
    if is_refused { Err(AccessError::Certificate { name }) } else { Ok(name) }
}
