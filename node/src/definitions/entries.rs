//! Settings as lines of TOML. An export prints them, and a plan compares them.
//!
//! The `toml` crate's writer is not used: it leaves characters unescaped that control a terminal.

use engine::time::Micros;
use server::escape::needs_escaping;
use server::quantities::{Size, Span};
use std::collections::BTreeMap;
use std::fmt::{self, Write};

/// Keys and their values, both written as TOML, in the order of the file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Entries(Vec<(String, String)>);

/// A key whose value changes. `None` is no value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Difference {
    pub(super) key: String,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
}

impl Entries {
    /// Adds a value that is TOML already.
    pub(super) fn toml(&mut self, key: &str, value: Option<String>) {
        self.0.extend(value.map(|value| (key.to_owned(), value)));
    }

    pub(super) fn text(&mut self, key: &str, text: Option<&str>) {
        self.toml(key, text.map(quoted));
    }

    pub(super) fn flag(&mut self, key: &str, flag: bool) {
        self.toml(key, Some(flag.to_string()));
    }

    pub(super) fn count(&mut self, key: &str, count: Option<u64>) {
        self.toml(key, count.map(|count| bare_or_quoted(&count.to_string())));
    }

    pub(super) fn bytes(&mut self, key: &str, bytes: Option<u64>) {
        self.text(key, bytes.map(|bytes| Size(bytes).to_string()).as_deref());
    }

    pub(super) fn millis(&mut self, key: &str, millis: Option<u64>) {
        self.text(key, millis.map(span).as_deref());
    }

    /// Adds a list of values that are TOML already, unless it is empty.
    pub(super) fn list(&mut self, key: &str, items: impl Iterator<Item = String>) {
        let items = Vec::from_iter(items);
        self.toml(key, (!items.is_empty()).then(|| format!("[{}]", items.join(", "))));
    }

    /// Adds a table as dotted keys; `write` turns a text into TOML.
    pub(super) fn table(
        &mut self,
        table: &str,
        texts: &BTreeMap<String, String>,
        write: fn(&str) -> String,
    ) {
        let pairs =
            texts.iter().map(|(name, text)| (format!("{table}.{}", key(name)), write(text)));
        self.0.extend(pairs);
    }

    pub(super) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.iter()
    }

    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|it| it.0 == key).map(|it| &*it.1)
    }

    /// Leaves out what goes without saying.
    pub(super) fn without(mut self, defaults: &Self) -> Self {
        self.0.retain(|entry| !defaults.0.contains(entry));
        self
    }

    /// What changes from these entries to `new`.
    pub(super) fn differences(&self, new: &Self) -> Vec<Difference> {
        let mut old: BTreeMap<_, _> = self.0.iter().cloned().collect();
        let mut all = Vec::from_iter(new.0.iter().cloned().map(|(key, to)| Difference {
            from: old.remove(&key),
            to: Some(to),
            key,
        }));
        all.retain(|it| it.from != it.to);
        all.extend(old.into_iter().map(|(key, from)| Difference {
            key,
            from: Some(from),
            to: None,
        }));
        all
    }
}

impl fmt::Display for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))
    }
}

pub(super) fn span(millis: u64) -> String {
    Span(Micros::from_millis(millis)).to_string()
}

/// A name as a TOML key.
pub(super) fn key(name: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if !name.is_empty() && name.chars().all(is_bare) { name.to_owned() } else { quoted(name) }
}

/// A text as a TOML string on one line.
pub(super) fn quoted(text: &str) -> String {
    if text.contains(['"', '\\']) && !text.contains(|c| c == '\'' || needs_escaping(c)) {
        return format!("'{text}'");
    }
    let mut written = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => written.extend(['\\', c]),
            '\n' => written.push_str("\\n"),
            '\t' => written.push_str("\\t"),
            _ if needs_escaping(c) => {
                write!(written, "\\u{:04X}", u32::from(c)).expect("a string takes any text");
            }
            _ => written.push(c),
        }
    }
    written + "\""
}

/// A text as a TOML number or truth value if that reads back as the same text, and otherwise as a string.
pub(super) fn bare_or_quoted(text: &str) -> String {
    let is_number = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    if is_number || text.parse::<bool>().is_ok() { text.to_owned() } else { quoted(text) }
}
