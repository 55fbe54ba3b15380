//! The grammar of filter policies, and their limits.
//!
//! ```text
//! policy = { key: [rule, ...] | key: policy | "$or": [policy, policy, ...] }
//! rule   = string | number | true | false | null | {"exists": bool} | {"cidr": "10.0.0.0/24"}
//!        | {"prefix" | "suffix" | "equals-ignore-case" | "wildcard": string}
//!        | {"anything-but": value | [values] | {"prefix" | "suffix" | "wildcard": string}}
//!        | {"numeric": ["=" | "<" | "<=" | ">" | ">=", n] | [">" | ">=", low, "<" | "<=", high]}
//! ```

use super::rule::{Rule, Scalar, exact_rank, reversed};
use super::wildcard::Wildcard;
use super::{Clause, PATH_BYTES_MAX};
use engine::limits::FILTER_BYTES_MAX;
use queues::{BadValue, Filter, FilterScope};
use serde_json::{Map, Value};
use std::ops::RangeInclusive;

const PLACE: &str = "the filter policy";
const OR: &str = "$or";
/// The most keys of a policy, and of each alternative of its `$or`. Combinations bound those of nested objects.
const KEYS_MAX: usize = 5;
const COMBINATIONS_MAX: usize = 150;
/// A pattern may be tried on every value of its key, so a policy has fewer of them than of other rules.
const WILDCARDS_MAX: usize = 32;

/// Where an object stands in its policy.
#[derive(Clone, Copy)]
struct Nesting<'a> {
    /// The keys that lead to it, each with a dot after it.
    prefix: &'a str,
    /// 1 at the top. An `$or` adds none.
    depth: usize,
    scope: FilterScope,
}

pub(super) fn policy(filter: &Filter) -> Result<Clause, BadValue> {
    let (bytes, wrong) = (filter.policy.len(), |problem: String| BadValue::new(PLACE, problem));
    if bytes > FILTER_BYTES_MAX {
        return Err(wrong(format!(
            "too large: {bytes} bytes, and the limit is {FILTER_BYTES_MAX}"
        )));
    }
    let members = match serde_json::from_str(&filter.policy) {
        Ok(Value::Object(members)) => members,
        Ok(_) => return Err(wrong("expected a JSON object".into())),
        Err(error) => return Err(wrong(format!("invalid JSON: {error}"))),
    };
    let (clause, combinations) =
        Nesting { prefix: "", depth: 1, scope: filter.scope }.object(&members)?;
    if combinations > COMBINATIONS_MAX {
        return Err(wrong(format!(
            "too complex: {combinations} combinations (the product of each list's length and depth), and the limit \
             is {COMBINATIONS_MAX}"
        )));
    }
    let wildcards = clause.sum_over_rules(Rule::wildcard_count);
    if wildcards > WILDCARDS_MAX {
        return Err(wrong(format!(
            "too many wildcards: {wildcards}, and the limit is {WILDCARDS_MAX}"
        )));
    }
    Ok(clause)
}

/// Each function returns a clause and the number of its combinations.
impl Nesting<'_> {
    fn object(self, members: &Map<String, Value>) -> Result<(Clause, usize), BadValue> {
        let (count, place) = (members.len(), place(self.prefix.trim_end_matches('.')));
        if count == 0 {
            return Err(BadValue::new(place, "an object must not be empty"));
        }
        if self.depth == 1 && count > KEYS_MAX {
            return Err(BadValue::new(
                place,
                format!("too many keys: {count}, and the limit is {KEYS_MAX}"),
            ));
        }
        let each = members.iter().map(|(key, value)| self.member(key, value));
        let (clauses, counts): (Vec<_>, Vec<_>) = each.collect::<Result<_, _>>()?;
        Ok((Clause::All(clauses.into()), counts.into_iter().fold(1, usize::saturating_mul)))
    }

    fn member(self, key: &str, value: &Value) -> Result<(Clause, usize), BadValue> {
        let path = [self.prefix, key].concat();
        let wrong = |problem: &str| Err(BadValue::new(place(&path), problem));
        match value {
            _ if path.len() > PATH_BYTES_MAX => {
                wrong(&format!("key too long: its full path is limited to {PATH_BYTES_MAX} bytes"))
            }
            Value::Array(items)
                if key == OR && items.len() > 1 && items.iter().all(Value::is_object) =>
            {
                let each = items.iter().filter_map(Value::as_object).map(|it| self.object(it));
                let (clauses, counts): (Vec<_>, Vec<_>) = each.collect::<Result<_, _>>()?;
                Ok((Clause::Any(clauses.into()), counts.into_iter().fold(0, usize::saturating_add)))
            }
            _ if key == OR => wrong("expected a list of two or more objects"),
            Value::Array(items) if items.is_empty() => wrong("a list of rules must not be empty"),
            Value::Array(items) => {
                let each = items.iter().zip(1..).map(|(item, number)| {
                    let place = || format!("{}, rule {number}", place(&path));
                    rule(item).map_err(|problem| BadValue::new(place(), problem))
                });
                let rules = each.collect::<Result<_, _>>()?;
                Ok((Clause::Key(path, rules), items.len() * self.depth))
            }
            Value::Object(members) if self.scope == FilterScope::Body => {
                Nesting { prefix: &(path + "."), depth: self.depth + 1, ..self }.object(members)
            }
            Value::Object(_) => {
                wrong("nested keys are allowed only in a policy on the message body")
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                wrong("expected a list of rules, such as [\"paid\"]")
            }
        }
    }
}

fn place(path: &str) -> String {
    if path.is_empty() { PLACE.to_owned() } else { format!("{PLACE}, key `{path:.100}`") }
}

fn rule(value: &Value) -> Result<Rule, String> {
    if let Some(scalar) = Scalar::of(value) {
        return Ok(Rule::Equals(scalar));
    }
    let (operator, operand) =
        only_member(value).ok_or("a rule must be a value, or an object with one operator")?;
    let (rule, expected) = match operator {
        "exists" => (operand.as_bool().map(Rule::Exists), "true or false"),
        "prefix" => (operand.as_str().map(|it| Rule::Prefix(it.to_owned())), "a string"),
        "suffix" => (operand.as_str().map(reversed).map(Rule::Suffix), "a string"),
        "equals-ignore-case" => {
            (operand.as_str().map(str::to_lowercase).map(Rule::EqualsIgnoringCase), "a string")
        }
        "wildcard" => (
            operand.as_str().and_then(Wildcard::parse).map(Rule::Wildcard),
            "a string without `**`, in which a backslash escapes only `*` or a backslash",
        ),
        "cidr" => (
            operand.as_str().and_then(|it| it.parse().ok()).map(Rule::Network),
            "a network, such as \"10.0.0.0/24\"",
        ),
        "numeric" => (
            numeric(operand).map(Rule::Numeric),
            "one comparison, such as [\"<\", 5], or a range from low to high, such as [\">=\", 0, \"<\", 5]",
        ),
        "anything-but" => (
            anything_but(operand),
            "a value, a list of values, or an object with a valid `prefix`, `suffix` or `wildcard`",
        ),
        _ => return Err(format!("unknown operator `{operator:.40}`")),
    };
    rule.ok_or_else(|| format!("`{operator}` takes {expected}"))
}

fn only_member(value: &Value) -> Option<(&str, &Value)> {
    let members = value.as_object().filter(|members| members.len() == 1)?;
    members.iter().next().map(|(key, value)| (&**key, value))
}

fn anything_but(operand: &Value) -> Option<Rule> {
    let values = match operand {
        Value::Object(_) => {
            return match rule(operand).ok()? {
                Rule::Prefix(prefix) => Some(Rule::AnythingButPrefix(prefix)),
                Rule::Suffix(suffix) => Some(Rule::AnythingButSuffix(suffix)),
                Rule::Wildcard(pattern) => Some(Rule::AnythingButWildcard(pattern)),
                _ => None,
            };
        }
        Value::Array(values) if values.is_empty() => return None,
        Value::Array(values) => values,
        value => std::slice::from_ref(value),
    };
    values.iter().map(Scalar::of).collect::<Option<_>>().map(Rule::AnythingBut)
}

fn numeric(operand: &Value) -> Option<RangeInclusive<i128>> {
    let compare = |operator: &Value, number: &Value| {
        let rank = exact_rank(number.as_number()?)?;
        Some(match operator.as_str()? {
            "=" => (Some(rank), Some(rank)),
            ">" => (Some(rank + 1), None),
            ">=" => (Some(rank), None),
            "<" => (None, Some(rank - 1)),
            "<=" => (None, Some(rank)),
            _ => return None,
        })
    };
    match operand.as_array()?.as_slice() {
        [operator, number] => {
            let (low, high) = compare(operator, number)?;
            Some(low.unwrap_or(i128::MIN)..=high.unwrap_or(i128::MAX))
        }
        [above, low, below, high] => match (compare(above, low)?, compare(below, high)?) {
            ((Some(low), None), (None, Some(high))) if low <= high => Some(low..=high),
            _ => None,
        },
        _ => None,
    }
}
