//! `AddPermission` and `RemovePermission` edit the attribute `Policy`. It grants nothing: the users' rights decide.

use super::attributes::POLICY;
use super::call::Call;
use super::error::{Error, Result};
use super::names::is_valid_sqs_name;
use client::QueueSettings;
use serde_json::{Map, Value, json};

pub(super) fn add(call: &Call<'_>, settings: &mut QueueSettings) -> Result<()> {
    let (label, arn) = (call.input.required("Label")?, call.arn(&call.queue_name()?));
    if !is_valid_sqs_name(label) {
        let rule = "Must be 1 to 80 alphanumeric characters, hyphens or underscores.";
        return Err(Error::invalid_parameter_value("Label", label, rule));
    }
    let accounts = one_or_many(call, "AWSAccountIds", |id| format!("arn:aws:iam::{id}:root"))?;
    let actions = one_or_many(call, "Actions", |action| format!("SQS:{action}"))?;
    let (mut policy, mut statements) = take_policy(settings);
    let statement = json!({
        "Sid": label, "Effect": "Allow", "Principal": {"AWS": accounts}, "Action": actions, "Resource": arn,
    });
    if statements.iter().any(|statement| statement["Sid"] == label) {
        return Err(Error::invalid_parameter_value("Label", label, "Already exists."));
    }
    statements.push(statement);
    policy.entry("Version").or_insert("2008-10-17".into());
    policy.entry("Id").or_insert(format!("{arn}/SQSDefaultPolicy").into());
    store_policy(settings, policy, statements);
    Ok(())
}

pub(super) fn remove(call: &Call<'_>, settings: &mut QueueSettings) -> Result<()> {
    let (label, (policy, mut statements)) = (call.input.required("Label")?, take_policy(settings));
    let at = statements.iter().position(|statement| statement["Sid"] == label);
    statements.remove(
        at.ok_or_else(|| Error::invalid_parameter_value("Label", label, "can't find label."))?,
    );
    store_policy(settings, policy, statements);
    Ok(())
}

/// A list parameter as JSON. In a policy, a single item is written without brackets.
fn one_or_many(call: &Call<'_>, parameter: &str, spell: fn(&str) -> String) -> Result<Value> {
    match call.input.text_list(parameter)?.as_slice() {
        [] => Err(Error::missing(parameter)),
        [one] => Ok(spell(one).into()),
        many => Ok(many.iter().copied().map(spell).collect()),
    }
}

/// Takes the policy out of the settings, and returns it and its statements separately.
fn take_policy(settings: &mut QueueSettings) -> (Map<String, Value>, Vec<Value>) {
    let text = settings.attributes.remove(POLICY).unwrap_or_default();
    let mut policy: Map<_, _> = serde_json::from_str(&text).unwrap_or_default();
    let statements = match policy.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        single => Vec::from_iter(single),
    };
    (policy, statements)
}

fn store_policy(
    settings: &mut QueueSettings,
    mut policy: Map<String, Value>,
    statements: Vec<Value>,
) {
    if !statements.is_empty() {
        policy.insert("Statement".to_owned(), statements.into());
        settings.attributes.insert(POLICY.to_owned(), Value::from(policy).to_string());
    }
}
