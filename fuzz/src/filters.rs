//! Fuzzes the filter policies of SNS, as a part of the target `forms`.
//!
//! Properties checked: a policy is parsed or refused with a short error, and decides on any message. Its decision does
//! not depend on the policies that are evaluated with it.

use crate::http::{damage, ok_or_short_error, text};
use arbitrary::{Result, Unstructured};
use client::filter::{ATTRIBUTE_TYPE_PREFIX, Policy};
use client::{Filter, FilterScope};
use engine::hlc::Hlc;
use engine::ids::MessageId;
use queues::Message;
use serde_json::{Value, json};

const KEYS: [&str; 4] = ["a", "b", "a.b", ""];

pub(crate) fn run(bytes: &[u8]) {
    let _exhausted = check_policies(&mut Unstructured::new(bytes));
}

fn check_policies(input: &mut Unstructured<'_>) -> Result<()> {
    let mut policies = Vec::new();
    for _ in 0..3 {
        let scope = *input.choose(&[FilterScope::Attributes, FilterScope::Body])?;
        let policy = policy(input, 2)?;
        let text = String::from_utf8_lossy(&maybe_damaged(input, &policy)?).into_owned();
        let parsed = Policy::parse(&Filter::new(text, scope));
        policies.extend(ok_or_short_error(parsed.map_err(|wrong| wrong.to_string())));
    }
    let (name, kind) =
        (*input.choose(&KEYS)?, *input.choose(&["String", "Number", "String.Array", "Binary"])?);
    let headers = vec![
        (name.to_owned(), value(input, 1)?.to_string()),
        ([ATTRIBUTE_TYPE_PREFIX, name].concat(), kind.to_owned()),
    ];
    let body = json!({*input.choose(&KEYS)?: value(input, 3)?});
    let (id, from, to) = (MessageId([0; 16]), String::new(), String::new());
    let message = Message {
        id,
        from,
        to,
        sent_at: Hlc::default(),
        headers,
        body: maybe_damaged(input, &body)?,
    };
    let alone = policies.iter().map(|policy| policy.matches(&message));
    assert!(Policy::match_each(policies.iter(), &message).eq(alone), "{policies:?} on {message:?}");
    Ok(())
}

fn maybe_damaged(input: &mut Unstructured<'_>, json: &Value) -> Result<Vec<u8>> {
    if input.ratio(1, 4)? { damage(input, &json.to_string()) } else { Ok(json.to_string().into()) }
}

fn policy(input: &mut Unstructured<'_>, depth: u32) -> Result<Value> {
    let key = *input.choose(&KEYS)?;
    Ok(match input.int_in_range(0..=depth.min(1) * 2)? {
        0 => json!({key: [rule(input)?, rule(input)?]}),
        1 => json!({key: policy(input, depth - 1)?}),
        _ => json!({"$or": [policy(input, depth - 1)?, policy(input, depth - 1)?]}),
    })
}

fn rule(input: &mut Unstructured<'_>) -> Result<Value> {
    let operators =
        ["exists", "prefix", "suffix", "equals-ignore-case", "cidr", "anything-but", "wildcard"];
    let comparisons = ["=", "<", "<=", ">", ">="];
    let comparison =
        |input: &mut Unstructured<'_>| Ok([json!(input.choose(&comparisons)?), value(input, 0)?]);
    Ok(match input.int_in_range(0..=3)? {
        0 => value(input, 0)?,
        1 => json!({*input.choose(&operators)?: value(input, 1)?}),
        2 => json!({"numeric": comparison(input)?}),
        _ => json!({"numeric": ([comparison(input)?, comparison(input)?].concat())}),
    })
}

fn value(input: &mut Unstructured<'_>, depth: u32) -> Result<Value> {
    Ok(match input.int_in_range(0..=4 + depth.min(1) * 2)? {
        0 => json!(input.int_in_range(-1..=1)?),
        1 => json!(input.arbitrary::<f64>()?),
        2 => json!(input.arbitrary::<Option<bool>>()?),
        3 => json!(input.choose(&["10.0.0.1", "10.0.0.0/8", "::1", "::/0", "prefix", "*0.*1"])?),
        4 => json!(text(input)?),
        5 => json!([value(input, depth - 1)?, value(input, depth - 1)?]),
        _ => json!({*input.choose(&KEYS)?: value(input, depth - 1)?}),
    })
}
