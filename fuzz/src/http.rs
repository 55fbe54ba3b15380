//! Helpers shared by the fuzz targets for the HTTP gateway's parsers.

use arbitrary::{Result, Unstructured};
use bytes::Bytes;
use hyper::Request;

/// The longest allowed error message: a few hundred bytes of quoted input, plus the explanation.
const ERROR_BYTES_MAX: usize = 700;
/// Fragments that have a special meaning to one of the parsers.
const SPECIAL_FRAGMENTS: [&str; 24] = [
    "%",
    "%2",
    "%41",
    "%ff",
    "+",
    "&",
    "=",
    ".",
    ".1",
    ",",
    ";",
    " ",
    "/",
    "\"",
    "\\",
    "[",
    "]",
    "{",
    "}",
    ":",
    "ü",
    "a",
    "0",
    "\u{10000}",
];

/// A short text, of random characters or of fragments from `SPECIAL_FRAGMENTS`.
pub(crate) fn text(input: &mut Unstructured<'_>) -> Result<String> {
    let piece = |input: &mut Unstructured<'_>| match input.ratio(1, 4)? {
        true => input.arbitrary::<char>().map(String::from),
        false => input.choose(&SPECIAL_FRAGMENTS).map(|piece| (*piece).to_owned()),
    };
    (0..input.int_in_range(0..=6)?).map(|_| piece(input)).collect()
}

/// Percent-encodes all but the unreserved characters, as Signature Version 4 does.
pub(crate) fn escape(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

pub(crate) fn encode(pairs: &[(String, String)]) -> String {
    Vec::from_iter(pairs.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value))))
        .join("&")
}

/// Builds a request; `None` if hyper would refuse the query string.
pub(crate) fn request(query: &[u8], body: &[u8]) -> Option<Request<Bytes>> {
    Request::post([b"/?", query].concat()).body(Bytes::copy_from_slice(body)).ok()
}

/// Inserts a fragment, perhaps a very long one, somewhere into valid input.
pub(crate) fn damage(input: &mut Unstructured<'_>, valid: &str) -> Result<Vec<u8>> {
    let (mut bytes, at) = (valid.as_bytes().to_vec(), input.int_in_range(0..=valid.len())?);
    let end = valid.len().min(at + input.int_in_range(0..=3)?);
    bytes.splice(at..end, text(input)?.repeat(*input.choose(&[1, 1, 1, 500])?).into_bytes());
    Ok(bytes)
}

/// Converts the result to an `Option`, after asserting that any error message is short.
pub(crate) fn ok_or_short_error<T>(result: std::result::Result<T, String>) -> Option<T> {
    result.map_err(|error| assert!(error.len() <= ERROR_BYTES_MAX, "{error}")).ok()
}
