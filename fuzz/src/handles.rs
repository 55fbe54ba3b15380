//! Fuzzes the parsing of SQS receipt handles, and of the delivery handles of the plain HTTP API.
//!
//! Properties checked: a receipt handle decodes to its original contents, but only for its queue and only if unchanged.
//! A request to settle deliveries is parsed into exactly the handles that it lists, in order. Any other input is
//! refused with a short error, or parsed as handles that survive a round trip.

use crate::http::{damage, ok_or_short_error, request, text};
use arbitrary::{Result, Unstructured};
use gateway::fuzzing::{self, decode_receipt, encode_receipt_handle};
use serde_json::json;

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    assert_eq!(ok_or_short_error(decode_receipt("orders", &String::from_utf8_lossy(bytes))), None);
    parse_arbitrary_input(b"", bytes);
    let _exhausted = check_handle_parsing(&mut Unstructured::new(bytes));
}

fn parse_arbitrary_input(query: &[u8], body: &[u8]) {
    let Some(read) =
        request(query, body).and_then(|it| ok_or_short_error(fuzzing::parse_handles(&it)))
    else {
        return;
    };
    assert!((1..=4_096).contains(&read.len()));
    assert!(read.iter().all(|handle| handle.to_string().parse() == Ok(*handle)));
}

fn check_handle_parsing(input: &mut Unstructured<'_>) -> Result<()> {
    let mut draw = || {
        let (index, offset, token) = input.arbitrary::<(u64, u32, u64)>()?;
        Ok(format!("{index}.{offset}.{token}"))
    };
    let texts = [draw()?, draw()?, draw()?];
    let (query, body) =
        (format!("handle={}", texts[0]), json!({"handles": texts[1..]}).to_string());
    let named = request(query.as_bytes(), body.as_bytes()).expect("digits need no escapes");
    let handles = fuzzing::parse_handles(&named).expect("they are valid");
    assert_eq!(Vec::from_iter(handles.iter().map(ToString::to_string)), texts);
    parse_arbitrary_input(&damage(input, &query)?, body.as_bytes());
    parse_arbitrary_input(query.as_bytes(), &damage(input, &body)?);

    let (queue, received_millis) = (text(input)?, input.arbitrary()?);
    let sealed = encode_receipt_handle(&queue, handles[0], received_millis);
    assert_eq!(decode_receipt(&queue, &sealed), Ok((handles[0], received_millis)));
    assert_eq!(ok_or_short_error(decode_receipt(&format!("{queue}x"), &sealed)), None);
    let changed = String::from_utf8_lossy(&damage(input, &sealed)?).into_owned();
    assert_eq!(
        ok_or_short_error(decode_receipt(&queue, &changed)).is_some(),
        changed == sealed,
        "{changed}"
    );
    Ok(())
}
