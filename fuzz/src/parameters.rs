//! Fuzzes the parsing of query strings and JSON bodies in the plain HTTP API.
//!
//! Properties checked: parameters, settings and batches are read as they were written; an option with two values is
//! refused, and so is an unknown one. Any other input is parsed or refused with a short error, and
//! printed settings can be parsed again.

use crate::http::{damage, encode, ok_or_short_error, request, text};
use arbitrary::{Result, Unstructured};
use gateway::fuzzing;
use serde_json::json;
use std::collections::BTreeSet;

const KNOWN_PARAMETERS: [&str; 2] = ["header", "key"];

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    parse_arbitrary_input(bytes);
    let input = &mut Unstructured::new(bytes);
    let _exhausted = check_query_parsing(input)
        .and_then(|()| check_settings_parsing(input))
        .and_then(|()| check_batch_parsing(input));
}

fn parse_arbitrary_input(bytes: &[u8]) {
    if let Some(values) = request(bytes, b"")
        .and_then(|it| ok_or_short_error(fuzzing::parse_parameters(&it, &KNOWN_PARAMETERS)))
    {
        assert!(values[1].len() <= 1);
    }
    if let Some(shown) = ok_or_short_error(fuzzing::settings(bytes)) {
        assert_eq!(fuzzing::settings(shown.to_string().as_bytes()), Ok(shown));
    }
    ok_or_short_error(fuzzing::parse_batch_body(bytes));
}

fn check_query_parsing(input: &mut Unstructured<'_>) -> Result<()> {
    let pairs = (0..input.int_in_range(0..=5)?)
        .map(|_| Ok(((*input.choose(&KNOWN_PARAMETERS)?).to_owned(), text(input)?)));
    let mut pairs: Vec<_> = pairs.collect::<Result<_>>()?;
    let read = |pairs: &[_]| {
        ok_or_short_error(fuzzing::parse_parameters(
            &request(encode(pairs).as_bytes(), b"")?,
            &KNOWN_PARAMETERS,
        ))
    };
    let values = |name| pairs.iter().filter(move |pair| pair.0 == name).map(|pair| pair.1.clone());
    let keys = Vec::from_iter(BTreeSet::from_iter(values("key")));
    assert_eq!(read(&pairs), (keys.len() < 2).then(|| vec![values("header").collect(), keys]));
    parse_arbitrary_input(&damage(input, &encode(&pairs))?);
    pairs.push((format!("x{}", text(input)?), String::new()));
    assert_eq!(read(&pairs), None);
    Ok(())
}

fn check_settings_parsing(input: &mut Unstructured<'_>) -> Result<()> {
    let (age, bytes, tags) =
        (input.arbitrary::<u32>()?, input.arbitrary::<u64>()?, json!({text(input)?: text(input)?}));
    let written =
        json!({"max_age_ms": f64::from(age), "max_bytes": bytes, "tags": tags}).to_string();
    let shown = fuzzing::settings(written.as_bytes()).expect("they are valid");
    assert_eq!(
        [&shown["max_age_ms"], &shown["max_bytes"], &shown["tags"]],
        [&json!(age), &json!(bytes), &tags]
    );
    assert!(
        fuzzing::settings(json!({"max_age_ms": f64::from(age) + 0.5}).to_string().as_bytes())
            .is_err()
    );
    parse_arbitrary_input(&damage(input, &written)?);
    Ok(())
}

fn check_batch_parsing(input: &mut Unstructured<'_>) -> Result<()> {
    let (body, headers) =
        (text(input)?, vec![(text(input)?, text(input)?); input.int_in_range(0..=66)?]);
    let written =
        json!({"messages": [{"body": body, "headers": headers, "delay": "1s"}]}).to_string();
    let read = ok_or_short_error(fuzzing::parse_batch_body(written.as_bytes()))
        .map(|mut messages| messages.remove(0));
    assert_eq!(
        read.map(|it| (it.body, it.headers)),
        (headers.len() <= 64).then(|| (body.into_bytes(), headers))
    );
    parse_arbitrary_input(&damage(input, &written)?);
    Ok(())
}
