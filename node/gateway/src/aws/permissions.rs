//! `AddPermission` and `RemovePermission` edit the attribute `Policy`. It grants nothing: the users' rights decide.

use super::call::Call;
use super::error::{Error, Result};
use super::names::is_valid_sqs_name;
use engine::limits::QUEUE_LABELS_BYTES_MAX;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(crate) const POLICY: &str = "Policy";

/// Whether an attribute can hold this text as a policy of any kind.
pub(crate) fn is_json_object(text: &str) -> bool {
    text.len() <= QUEUE_LABELS_BYTES_MAX && serde_json::from_str::<Map<_, _>>(text).is_ok()
}

/// Adds a statement about the resource `arn`. `service` is the prefix of its actions.
pub(crate) fn add(
    call: &Call<'_>,
    service: &str,
    arn: &str,
    attributes: &mut BTreeMap<String, String>,
) -> Result<()> {
    let label = call.input.required("Label")?;
    if !is_valid_sqs_name(label) {
        let rule = "Must be 1 to 80 alphanumeric characters, hyphens or underscores.";
        return Err(Error::invalid_parameter_value("Label", label, rule));
    }
    let accounts = one_or_many(call, "AWSAccountIds", |id| format!("arn:aws:iam::{id}:root"))?;
    let actions = one_or_many(call, "Actions", |action| format!("{service}:{action}"))?;
    let (mut policy, mut statements) = take_policy(attributes);
    let statement = json!({
        "Sid": label, "Effect": "Allow", "Principal": {"AWS": accounts}, "Action": actions, "Resource": arn,
    });
    if statements.iter().any(|statement| statement["Sid"] == label) {
        return Err(Error::invalid_parameter_value("Label", label, "Already exists."));
    }
    statements.push(statement);
    policy.entry("Version").or_insert("2008-10-17".into());
    policy.entry("Id").or_insert(format!("{arn}/{service}DefaultPolicy").into());
    store_policy(attributes, policy, statements);
    Ok(())
}

pub(crate) fn remove(call: &Call<'_>, attributes: &mut BTreeMap<String, String>) -> Result<()> {
    let (label, (policy, mut statements)) =
        (call.input.required("Label")?, take_policy(attributes));
    let at = statements.iter().position(|statement| statement["Sid"] == label);
    statements.remove(
        at.ok_or_else(|| Error::invalid_parameter_value("Label", label, "can't find label."))?,
    );
    store_policy(attributes, policy, statements);
    Ok(())
}

/// A list parameter as JSON. In a policy, a single item is written without brackets.
fn one_or_many(call: &Call<'_>, parameter: &str, spell: impl Fn(&str) -> String) -> Result<Value> {
    match call.input.text_list(parameter)?.as_slice() {
        [] => Err(Error::missing(parameter)),
        [one] => Ok(spell(one).into()),
        many => Ok(many.iter().copied().map(spell).collect()),
    }
}

/// Takes the policy out of the attributes, and returns it and its statements separately.
fn take_policy(attributes: &mut BTreeMap<String, String>) -> (Map<String, Value>, Vec<Value>) {
    let text = attributes.remove(POLICY).unwrap_or_default();
    let mut policy: Map<_, _> = serde_json::from_str(&text).unwrap_or_default();
    let statements = statements_of(policy.remove("Statement"));
    (policy, statements)
}

/// The items of a policy's member `Statement`.
pub(super) fn statements_of(member: Option<Value>) -> Vec<Value> {
    match member {
        Some(Value::Array(statements)) => statements,
        single => Vec::from_iter(single),
    }
}

fn store_policy(
    attributes: &mut BTreeMap<String, String>,
    mut policy: Map<String, Value>,
    statements: Vec<Value>,
) {
    if !statements.is_empty() {
        policy.insert("Statement".to_owned(), statements.into());
        attributes.insert(POLICY.to_owned(), Value::from(policy).to_string());
    }
}
