//! What a search for a text finds in a message, over HTTP and on the command line.

use client::{Failure, Stored};

/// A shorter text, such as an order's number, would match random ids.
const ID_PREFIX_BYTES_MIN: usize = 8;

/// Whether the message contains `text`, which is in lower case.
#[must_use]
pub fn is_match(Stored { message, .. }: &Stored, failure: Option<&Failure>, text: &str) -> bool {
    let contains = |part: &str| part.to_lowercase().contains(text);
    let has = |part: &str| contains(part) || unescaped_strings(part).any(|it| contains(&it));
    (text.len() >= ID_PREFIX_BYTES_MIN && message.id.to_string().starts_with(text))
        || has(&message.from)
        || failure.and_then(|it| it.cause.reason()).is_some_and(has)
        || message.headers.iter().any(|(name, value)| has(&format!("{name}={value}")))
        || has(&String::from_utf8_lossy(&message.body))
}

/// The strings of a JSON text that has escapes, which many encoders use for all that is not ASCII.
fn unescaped_strings(json: &str) -> impl Iterator<Item = String> {
    let mut rest = if json.contains('\\') { json } else { "" };
    std::iter::from_fn(move || {
        rest = &rest[rest.find('"')?..];
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
        let string = strings.next()?.ok()?;
        rest = &rest[strings.byte_offset()..];
        Some(string)
    })
}
