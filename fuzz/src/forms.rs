//! Fuzzes the parsing of the parameters of SQS and SNS, both form-encoded and JSON, and through `filters` their policies.
//!
//! Properties checked: a batch parses to the same value in both protocols, whatever the order of the form's pairs. Any
//! other input is parsed or refused with a short error, and whatever the JSON parser accepts is valid JSON.

use crate::http::{damage, encode, ok_or_short_error, text};
use arbitrary::{Result, Unstructured};
use gateway::fuzzing;
use serde_json::{Value, json};

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    parse_arbitrary_input(bytes);
    let _exhausted = check_batch_parsing(&mut Unstructured::new(bytes));
    crate::filters::run(bytes);
}

fn parse_arbitrary_input(bytes: &[u8]) {
    ok_or_short_error(fuzzing::parse_form(bytes));
    ok_or_short_error(fuzzing::parse_sns_form(bytes));
    if let Some(read) = ok_or_short_error(fuzzing::json(bytes)) {
        assert!(bytes.is_empty() || serde_json::from_slice::<Value>(bytes).is_ok());
        assert_eq!(fuzzing::json(read.to_string().as_bytes()), Ok(read));
    }
}

fn check_batch_parsing(input: &mut Unstructured<'_>) -> Result<()> {
    let (mut pairs, mut entries) = (Vec::new(), Vec::new());
    // More than nine entries, so that numeric and lexicographic order differ.
    for number in 1..=input.int_in_range(1..=12)? {
        let (prefix, body) = (format!("SendMessageBatchRequestEntry.{number}"), text(input)?);
        let mut entry = json!({"MessageBody": body});
        pairs.push((format!("{prefix}.MessageBody"), body));
        for number in 1..=input.int_in_range(0..=2)? {
            let (name, value) = (format!("{number}{}", text(input)?), text(input)?);
            entry["MessageAttributes"][&name] = json!({"StringValue": value});
            pairs.push((format!("{prefix}.MessageAttribute.{number}.Name"), name));
            pairs.push((format!("{prefix}.MessageAttribute.{number}.Value.StringValue"), value));
        }
        entries.push(entry);
    }
    for at in 1..pairs.len() {
        pairs.swap(at, input.int_in_range(0..=at)?);
    }
    let (form, expected) = (encode(&pairs), json!({"Entries": entries}));
    assert_eq!(fuzzing::parse_form(form.as_bytes()).as_ref(), Ok(&expected), "{form}");
    assert_eq!(
        fuzzing::parse_form(form.replace("%20", "+").as_bytes()).as_ref(),
        Ok(&expected),
        "{form}"
    );
    assert_eq!(fuzzing::json(expected.to_string().as_bytes()).as_ref(), Ok(&expected));
    let as_sns = |(name, value): &(String, String)| {
        let name =
            name.replace("SendMessageBatchRequestEntry", "PublishBatchRequestEntries.member");
        (name.replace("MessageAttribute", "MessageAttributes.entry"), value.clone())
    };
    let sns_form = encode(&Vec::from_iter(pairs.iter().map(as_sns)));
    assert_eq!(fuzzing::parse_sns_form(sns_form.as_bytes()).as_ref(), Ok(&expected), "{sns_form}");
    parse_arbitrary_input(&damage(input, &form)?);
    parse_arbitrary_input(&damage(input, &sns_form)?);
    parse_arbitrary_input(&damage(input, &expected.to_string())?);
    Ok(())
}
