//! The conditions of subscriptions as text.
//!
//! The short form, `NAME=VALUE`, is refused where it looks like another system's syntax. The explicit form, a JSON
//! object, says any condition literally.

use client::Condition;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Explicit {
    header: String,
    equals: Option<String>,
    prefix: Option<String>,
    present: Option<bool>,
}

/// Reads a condition in either form.
///
/// # Errors
/// What the forms are, or the spelling of each meaning.
pub fn parse_condition(text: &str) -> Result<Condition, String> {
    if !text.starts_with('{') {
        let condition = parse_short_form(text)?;
        return check_short_form(&condition).map(|()| condition);
    }
    let form = || {
        format!(
            "`{text}` is not a condition; give `header`, and one of `equals`, `prefix` and `present`"
        )
    };
    let Explicit { header, equals, prefix, present } =
        serde_json::from_str(text).map_err(|_| form())?;
    match (equals, prefix, present) {
        (Some(value), None, None) => Ok(Condition::Equals(header, value)),
        (None, Some(prefix), None) => Ok(Condition::Prefix(header, prefix)),
        (None, None, Some(true)) => Ok(Condition::Present(header)),
        (None, None, Some(false)) => Ok(Condition::Absent(header)),
        _ => Err(form()),
    }
}

/// The inverse of [`parse_condition`].
#[must_use]
pub fn condition_text(condition: &Condition) -> String {
    let short = short_form(condition);
    if parse_condition(&short).as_ref() == Ok(condition) { short } else { explicit_form(condition) }
}

/// Reads `NAME=VALUE`, `NAME^=PREFIX`, `NAME` or `!NAME`, and takes names and values literally.
///
/// # Errors
/// What the forms are.
pub fn parse_short_form(text: &str) -> Result<Condition, String> {
    let (name, value) =
        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    let condition = match (name.strip_suffix('^'), name.strip_prefix('!'), value) {
        (Some(name), None, Some(prefix)) if !name.is_empty() => {
            Condition::Prefix(name.into(), prefix.into())
        }
        (None, None, Some(value)) if !name.is_empty() && !name.ends_with('!') => {
            Condition::Equals(name.into(), value.into())
        }
        (None, Some(name), None) if !name.is_empty() => Condition::Absent(name.into()),
        (None, None, None) if !name.is_empty() => Condition::Present(name.into()),
        _ => {
            return Err(format!(
                "`{text}` is not a condition; write NAME=VALUE, NAME^=PREFIX, NAME or !NAME"
            ));
        }
    };
    Ok(condition)
}

/// The short form, even where that is ambiguous.
#[must_use]
pub fn short_form(condition: &Condition) -> String {
    match condition {
        Condition::Equals(name, value) => format!("{name}={value}"),
        Condition::Prefix(name, prefix) => format!("{name}^={prefix}"),
        Condition::Present(name) => name.clone(),
        Condition::Absent(name) => format!("!{name}"),
        other => format!("{other:?}"),
    }
}

fn explicit_form(condition: &Condition) -> String {
    let (header, test, value) = match condition {
        Condition::Equals(name, value) => (name, "equals", json!(value)),
        Condition::Prefix(name, prefix) => (name, "prefix", json!(prefix)),
        Condition::Present(name) => (name, "present", json!(true)),
        Condition::Absent(name) => (name, "present", json!(false)),
        other => return short_form(other),
    };
    format!(r#"{{"header":{},"{test}":{value}}}"#, json!(header))
}

/// Checks that the short form of a condition means what it appears to.
///
/// # Errors
/// The spelling of each meaning.
pub fn check_short_form(condition: &Condition) -> Result<(), String> {
    let Some(advice) = apparent_meaning(condition) else { return Ok(()) };
    let (short, explicit) = (short_form(condition), explicit_form(condition));
    Err(format!(
        "ambiguous condition `{short}`: write {advice}, or `{explicit}` to match it literally"
    ))
}

/// How to write what a condition appears to mean, if it means something else.
fn apparent_meaning(condition: &Condition) -> Option<String> {
    let (name, value) = match condition {
        Condition::Equals(name, value) | Condition::Prefix(name, value) => (name, value.as_str()),
        Condition::Present(name) | Condition::Absent(name) => (name, ""),
        _ => return None,
    };
    let text = short_form(condition);
    let is_list = value.split_once(',').is_some_and(|it| it.1.contains('='));
    if is_list || [" AND ", " OR ", " && ", " || "].iter().any(|it| text.contains(it)) {
        return Some("several conditions, with `any` if one of them is enough".to_owned());
    }
    if name.contains(['<', '>']) {
        return Some(match comparison_policy(&text) {
            Some(policy) => format!("the filter policy `{policy}` to compare numbers"),
            None => "a filter policy to compare".to_owned(),
        });
    }
    let bare = value.trim_start_matches(|c: char| c == '=' || c.is_whitespace());
    let unquoted = ['"', '\''].iter().find_map(|it| bare.strip_prefix(*it)?.strip_suffix(*it));
    let (header, bare) = (name.trim().to_owned(), unquoted.unwrap_or(bare));
    let plain = match (condition, bare.strip_suffix('*').filter(|it| !it.is_empty())) {
        (Condition::Present(_), _) => Condition::Present(header),
        (Condition::Absent(_), _) => Condition::Absent(header),
        (_, Some(prefix)) => Condition::Prefix(header, prefix.to_owned()),
        (Condition::Prefix(..), None) => Condition::Prefix(header, bare.to_owned()),
        (_, None) => Condition::Equals(header, bare.to_owned()),
    };
    (plain != *condition).then(|| format!("`{}`", short_form(&plain)))
}

/// The filter policy for a text such as `price>=100`.
fn comparison_policy(text: &str) -> Option<Value> {
    let (name, rest) = text.split_at(text.find(['<', '>'])?);
    let (operator, number) = rest.split_at(1 + usize::from(rest[1..].starts_with('=')));
    let number: serde_json::Number = number.trim().parse().ok()?;
    Some(json!({name.trim(): [{"numeric": [operator, number]}]}))
}
