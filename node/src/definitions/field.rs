//! Reads typed values from parsed TOML. Every problem is reported with its line, and reading goes on.

use super::error::Problem;
use super::source::Source;
use serde_json::Value;
use server::quantities::{Size, Span};
use std::collections::BTreeMap;
use std::fmt::Display;
use toml::de::DeValue;

/// A value, or what is wrong with it.
pub(super) type Parsed<T> = Result<T, String>;

/// A key with its value, or an item of a list.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) key: &'a str,
    pub(super) line: usize,
    value: &'a DeValue<'a>,
    source: &'a Source,
}

impl<'a> Field<'a> {
    pub(super) fn root(source: &'a Source, value: &'a DeValue<'a>) -> Self {
        Self { key: "", line: 1, value, source }
    }

    pub(super) fn report(self, message: impl Into<String>) {
        self.source.report(Problem::new(self.line, message));
    }

    /// The value, or `None` once its error is reported under this key.
    pub(super) fn ok<T>(self, parsed: Result<T, impl Display>) -> Option<T> {
        let key = if self.key.is_empty() { "\"\"" } else { self.key };
        parsed.map_err(|error| self.report(format!("{key}: {error}"))).ok()
    }

    /// Whether `read` reports nothing. Checks of a whole run only then, so that one mistake gives one error.
    pub(super) fn is_read_cleanly(self, read: impl FnOnce()) -> bool {
        let before = self.source.problem_count();
        read();
        self.source.problem_count() == before
    }

    pub(super) fn is_table(self) -> bool {
        self.value.is_table()
    }

    /// The fields of a table, in the order of the file.
    pub(super) fn fields(self) -> Vec<Self> {
        let table = self.ok(self.value.as_table().ok_or_else(|| self.expected("a table")));
        let mut pairs = Vec::from_iter(table.into_iter().flatten());
        pairs.sort_by_key(|(key, _)| key.span().start);
        let fields = pairs.into_iter().map(|(key, value)| Self {
            key: key.get_ref(),
            line: self.source.line_at(key.span().start),
            value: value.get_ref(),
            ..self
        });
        fields.collect()
    }

    /// The fields of a table that have one of these keys. All others are reported.
    pub(super) fn known_fields(self, keys: &[&str]) -> Vec<Self> {
        let mut fields = self.fields();
        fields.retain(|field| {
            let is_known = keys.contains(&field.key);
            if !is_known {
                field.report(format!("unknown key `{}`; {}", field.key, self.advice(*field, keys)));
            }
            is_known
        });
        fields
    }

    fn advice(self, unknown: Self, keys: &[&str]) -> String {
        let aws_table = keys.iter().find(|key| matches!(**key, "sqs" | "sns"));
        let is_camel_case = unknown.key.starts_with(char::is_uppercase) && !unknown.is_table();
        let plain = |key: &str| key.to_lowercase().replace(['-', '_'], "");
        let written = plain(unknown.key);
        let distance = |key: &&&str| strsim::damerau_levenshtein(&written, &plain(key));
        // A key with more than a third of its letters wrong is no typo of the known one.
        let nearest =
            keys.iter().min_by_key(distance).filter(|it| distance(it) * 3 <= written.len());
        match (nearest, aws_table) {
            (Some(nearest), _) => format!("did you mean `{nearest}`?"),
            (None, Some(table)) if is_camel_case => {
                format!("it belongs in `{table}`, if it is an attribute")
            }
            _ if unknown.is_table() && keys.contains(&"tags") => format!(
                "if it is part of a name, put that in quotes, as \"{}.{}\"",
                self.key, unknown.key
            ),
            _ => format!("known keys are {}", keys.join(", ")),
        }
    }

    /// The items of a list. Any other value counts as a list of one.
    pub(super) fn items(self) -> Vec<Self> {
        let Some(items) = self.value.as_array() else { return vec![self] };
        let items = items.iter().map(|item| Self {
            line: self.source.line_at(item.span().start),
            value: item.get_ref(),
            ..self
        });
        items.collect()
    }

    /// A string; a whole number or a truth value counts as its text.
    pub(super) fn text(self) -> Parsed<String> {
        match self.value {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Boolean(flag) => Ok(flag.to_string()),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .map(|number| number.to_string())
                .map_err(|_| "the number is too large".to_owned()),
            _ => Err(self.expected("a quoted string or a whole number")),
        }
    }

    /// A text, or a table as JSON.
    pub(super) fn text_or_json(self) -> Parsed<String> {
        if self.is_table() { to_json(self.value).map(|it| it.to_string()) } else { self.text() }
    }

    /// A table of texts.
    pub(super) fn texts(self) -> BTreeMap<String, String> {
        let pair = |field: Self| Some((field.key.to_owned(), field.ok(field.text())?));
        self.fields().into_iter().filter_map(pair).collect()
    }

    pub(super) fn flag(self) -> Parsed<bool> {
        let text = self.text().map_err(|_| self.expected("true or false"))?;
        text.to_lowercase().parse().map_err(|_| format!("`{text}` is neither true nor false"))
    }

    pub(super) fn count<N: TryFrom<u64>>(self) -> Parsed<N> {
        let text = self.text().map_err(|_| self.expected("a whole number"))?;
        let number = text.parse::<u64>().ok().and_then(|number| number.try_into().ok());
        let max = u64::MAX >> (64 - 8 * size_of::<N>());
        number.ok_or_else(|| format!("`{text}` is not a whole number from 0 to {max}"))
    }

    pub(super) fn bytes(self) -> Parsed<u64> {
        Ok(self.text()?.parse::<Size>()?.0)
    }

    pub(super) fn millis(self) -> Parsed<u64> {
        parse_millis(&self.text()?)
    }

    fn expected(self, what: &str) -> String {
        format!("expected {what}, but this is a TOML {}", self.value.type_str())
    }
}

pub(super) fn parse_millis(text: &str) -> Parsed<u64> {
    let Span(span) = text.parse()?;
    match span.0 % 1_000 {
        0 => Ok(span.as_millis()),
        _ => Err(format!("`{text}` is not a whole number of milliseconds")),
    }
}

/// The recursion is bounded by the parser's limit on nesting.
fn to_json(value: &DeValue<'_>) -> Parsed<Value> {
    let no_number = |text: &str| format!("`{text}` is not a valid JSON number");
    Ok(match value {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Boolean(flag) => (*flag).into(),
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_err(|_| no_number(number.as_str()))?
            .into(),
        DeValue::Float(number) => {
            let finite = number.as_str().parse().ok().and_then(serde_json::Number::from_f64);
            finite.ok_or_else(|| no_number(number.as_str()))?.into()
        }
        DeValue::Array(items) => {
            items.iter().map(|item| to_json(item.get_ref())).collect::<Parsed<_>>()?
        }
        DeValue::Table(table) => table
            .iter()
            .map(|(key, value)| Ok((key.get_ref().to_string(), to_json(value.get_ref())?)))
            .collect::<Parsed<_>>()?,
    })
}
