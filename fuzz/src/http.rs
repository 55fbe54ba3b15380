//! What the targets for the gateway's parsers share.

use arbitrary::{Result, Unstructured};
use bytes::Bytes;
use hyper::Request;

/// A few hundred bytes of input, and the sentence around them.
const ERROR_BYTES_MAX: usize = 700;
/// What means something to one of the parsers.
const PIECES: [&str; 24] = [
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

/// A short text, of random characters or of such pieces.
pub(crate) fn text(input: &mut Unstructured<'_>) -> Result<String> {
    let piece = |input: &mut Unstructured<'_>| match input.ratio(1, 4)? {
        true => input.arbitrary::<char>().map(String::from),
        false => input.choose(&PIECES).map(|piece| (*piece).to_owned()),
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

/// `None` if hyper would refuse the query string.
pub(crate) fn request(query: &[u8], body: &[u8]) -> Option<Request<Bytes>> {
    Request::post([b"/?", query].concat()).body(Bytes::copy_from_slice(body)).ok()
}

/// Valid input with a piece put in somewhere, perhaps a very long one.
pub(crate) fn damage(input: &mut Unstructured<'_>, valid: &str) -> Result<Vec<u8>> {
    let (mut bytes, at) = (valid.as_bytes().to_vec(), input.int_in_range(0..=valid.len())?);
    let end = valid.len().min(at + input.int_in_range(0..=3)?);
    bytes.splice(at..end, text(input)?.repeat(*input.choose(&[1, 1, 1, 500])?).into_bytes());
    Ok(bytes)
}

/// The value, after asserting that an error is short.
pub(crate) fn told<T>(result: std::result::Result<T, String>) -> Option<T> {
    result.map_err(|error| assert!(error.len() <= ERROR_BYTES_MAX, "{error}")).ok()
}
