//! Identifiers: URLs, ARNs, ids and receipt handles.

use super::error::{Error, Kind, Result};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use client::Handle;
use engine::ids::{ClusterId, Position};
use engine::limits;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;
use std::fmt::Display;
use uuid::fmt::Hyphenated;
use uuid::{Builder, Uuid};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(crate) const AWS_ACCOUNT_ID: &str = "000000000000";
/// The characters to percent-encode: all but the unreserved characters of RFC 3986.
pub(crate) const PERCENT_ENCODED_CHARACTERS: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The longest name of a queue, a batch entry or a permission.
pub(crate) const SQS_NAME_BYTES_MAX: usize = 80;
/// Four numbers, their separators and a checksum.
const RECEIPT_BYTES_MAX: usize = 4 * 21 + 8;

pub(crate) fn is_valid_sqs_name(text: &str) -> bool {
    text.len() <= SQS_NAME_BYTES_MAX && is_valid_name(text)
}

/// Whether a text is not empty, and has only the characters of names.
pub(crate) fn is_valid_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Percent-encodes a text, since queues created through the native API may have any characters in their names.
pub(crate) fn escaped(text: &str) -> impl Display {
    utf8_percent_encode(text, PERCENT_ENCODED_CHARACTERS)
}

/// The queue that the last part of a URL or an ARN names.
pub(crate) fn queue_name_from_url_or_arn(text: &str, separator: char) -> Cow<'_, str> {
    let last = text.trim_end_matches('/').rsplit(separator).next().unwrap_or_default();
    if last.contains('%') { percent_decode_str(last).decode_utf8_lossy() } else { last.into() }
}

/// Whether a queue's URL names another account. It need not name any.
pub(crate) fn is_foreign_url(url: &str) -> bool {
    url.trim_end_matches('/').rsplit('/').nth(1).is_some_and(|account| {
        ![AWS_ACCOUNT_ID, ""].contains(&account) && account.bytes().all(|it| it.is_ascii_digit())
    })
}

/// Whether a text is an ARN of anything but a queue of this account. All regions have the same queues.
pub(crate) fn is_foreign_arn(text: &str) -> bool {
    let parts = Vec::from_iter(text.split(':'));
    text.starts_with("arn:") && !matches!(parts[..], [_, _, "sqs", _, AWS_ACCOUNT_ID, _])
}

pub(crate) fn uuid_of(random: [u8; 16]) -> Uuid {
    Builder::from_random_bytes(random).into_uuid()
}

/// The text of a UUID, which needs no allocation.
pub(crate) struct UuidText([u8; Hyphenated::LENGTH]);

impl UuidText {
    pub(crate) fn of(uuid: Uuid) -> Self {
        let mut text = [0; Hyphenated::LENGTH];
        uuid.hyphenated().encode_lower(&mut text);
        Self(text)
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("a UUID is ASCII")
    }
}

/// The last element of a subscription's ARN. It holds the id, so no table is needed to find the subscription.
pub(crate) fn subscription_uuid(topic: &str, id: u64) -> Uuid {
    uuid_of(Uuid::from_u64_pair(xxh3_64(topic.as_bytes()), id).into_bytes())
}

/// The SQS sequence number of a message: twenty digits that increase with its position in the log.
pub(crate) fn sequence_number(Position { index, offset }: Position) -> String {
    let entry = u128::from(index.0) * limits::RECORD_PAYLOAD_BYTES_MAX as u128;
    format!("{:020}", entry + u128::from(offset))
}

/// The decoded contents of an SQS receipt handle.
#[derive(Clone, Copy)]
pub(crate) struct Receipt {
    pub(crate) handle: Handle,
    /// The cluster's time at the receive. Older nodes neither write this field nor accept a handle that contains it.
    pub(crate) received_millis: Option<u64>,
}

/// Encodes and decodes opaque tokens, such as receipt handles. Their checksum only catches mistakes: access control is
/// left to user rights.
pub(crate) struct TokenCodec(u64);

impl TokenCodec {
    /// A codec that accepts only tokens that were encoded for the same cluster and scope.
    pub(crate) fn new(cluster: ClusterId, scope: &str) -> Self {
        Self(xxh3_64_with_seed(scope.as_bytes(), xxh3_64(&cluster.0)))
    }

    pub(crate) fn encode_token(&self, content: String) -> String {
        self.seal(content.into_bytes())
    }

    fn seal(&self, mut bytes: Vec<u8>) -> String {
        bytes.extend(xxh3_64_with_seed(&bytes, self.0).to_le_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(crate) fn decode_token(&self, sealed: &str) -> Option<String> {
        let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (content, checksum) = bytes.split_last_chunk()?;
        let is_intact = xxh3_64_with_seed(content, self.0).to_le_bytes() == *checksum;
        bytes.truncate(content.len());
        String::from_utf8(bytes).ok().filter(|_| is_intact)
    }

    /// Encodes a receipt handle. The codec's scope must be the message's queue.
    pub(crate) fn encode_receipt(&self, Receipt { handle, received_millis }: Receipt) -> String {
        let mut text = Vec::with_capacity(RECEIPT_BYTES_MAX);
        let Position { index, offset } = handle.0.position;
        push_decimal(&mut text, b"", index.0);
        push_decimal(&mut text, b".", offset.into());
        push_decimal(&mut text, b".", handle.0.token.0);
        received_millis.into_iter().for_each(|millis| push_decimal(&mut text, b" ", millis));
        self.seal(text)
    }

    pub(crate) fn decode_receipt(&self, sealed: &str) -> Result<Receipt> {
        let parse = |text: String| {
            let (handle, millis) =
                text.split_once(' ').map_or((&*text, None), |it| (it.0, Some(it.1)));
            Some(Receipt {
                handle: handle.parse().ok()?,
                received_millis: millis.map(str::parse).transpose().ok()?,
            })
        };
        self.decode_token(sealed).and_then(parse).ok_or_else(|| {
            Kind::ReceiptHandleIsInvalid.with_message(format!(
                "The input receipt handle \"{sealed:.512}\" is not a valid receipt handle."
            ))
        })
    }
}

/// Appends `prefix` and the digits of `number`, without the cost of `write!`.
fn push_decimal(text: &mut Vec<u8>, prefix: &[u8], mut number: u64) {
    text.extend_from_slice(prefix);
    let start = text.len();
    while number > 0 || text.len() == start {
        text.push(b'0' + (number % 10) as u8);
        number /= 10;
    }
    text[start..].reverse();
}

/// Validates a message group id, deduplication id or receive attempt id.
pub(crate) fn check_id(parameter: &str, id: Option<&str>) -> Result<()> {
    let is_valid =
        |id: &str| (1..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    let Some(id) = id.filter(|id| !is_valid(id)) else { return Ok(()) };
    let rule = "can only include alphanumeric and punctuation characters. 1 to 128 in length.";
    Err(Error::invalid_parameter_value(parameter, id, &format!("{parameter} {rule}")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_handle_without_a_time_is_that_of_older_nodes() {
        let seal = TokenCodec::new(ClusterId::default(), "orders");
        let old = seal.encode_token("42.0.7".to_owned());
        let receipt = seal.decode_receipt(&old).unwrap();
        assert_eq!((&*receipt.handle.to_string(), receipt.received_millis), ("42.0.7", None));
        assert_eq!(seal.encode_receipt(receipt), old);
    }

    #[test]
    fn a_receipt_handle_holds_the_handle_as_it_is_printed() {
        let seal = TokenCodec::new(ClusterId::default(), "orders");
        for (text, millis) in [("0.0.0", 0), ("10.4294967295.18446744073709551615", u64::MAX)] {
            let receipt = Receipt { handle: text.parse().unwrap(), received_millis: Some(millis) };
            assert_eq!(seal.encode_receipt(receipt), seal.encode_token(format!("{text} {millis}")));
        }
    }
}
