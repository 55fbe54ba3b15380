//! What a message may contain, how its attributes map to headers, and the digests that SDKs verify.
//!
//! The attribute `color` is the header `color`, in base64 if it is binary. Any type but `String` is stored in the
//! header `sqs:type:color`. No attribute has a colon in its name, so these headers collide with none.

use super::error::{Error, Kind, Result};
use super::input::{Member, Value};
use crate::exchange::{Request, header};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::filter::ATTRIBUTE_TYPE_PREFIX;
use client::{Message, NewMessage, SCHEDULE_HEADER, SendOptions, TICK_HEADER};
use engine::limits::OPERATION_HEADERS_MAX;
use hyper::header::HeaderName;
use ring::digest::{SHA256, digest};
use std::borrow::Cow;

pub(crate) const TRACE_HEADER: &str = "sqs:trace";
pub(crate) const DEDUPLICATION_HEADER: &str = queues::SQS_DEDUPLICATION_HEADER;
/// Marks a body that SQS cannot express as text. This attribute is returned even if it was not requested.
const ENCODING_ATTRIBUTE: &str = "posthaste.encoding";
const DEDUPLICATION_WINDOW_MILLIS: u64 = 5 * 60 * 1_000;
/// A longer `X-Amzn-Trace-Id` is ignored, since each message of a batch would repeat it.
const TRACE_BYTES_MAX: usize = 1_024;
/// The maximum length of a message attribute's name or type.
const NAME_CHARACTERS_MAX: usize = 256;
static TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");

/// Whether XML 1.0 allows this character.
pub(crate) fn is_xml_character(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

pub(crate) fn check_characters(text: &str) -> Result<()> {
    // Fast path: every forbidden character begins with a control byte or 0xef. Without an early exit the loop is
    // vectorised.
    if !text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == 0xef)) {
        return Ok(());
    }
    let Some(wrong) = text.chars().find(|it| !is_xml_character(*it)) else { return Ok(()) };
    Err(Kind::InvalidMessageContents.with_message(format!(
        "The message contains the character #x{:X}. Allowed are #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | \
         #x10000 to #x10FFFF.",
        u32::from(wrong)
    )))
}

/// `X-Amzn-Trace-Id` becomes the `AWSTraceHeader` of a message that has none, and has room for it beside a group.
pub(crate) fn add_trace_header(request: &Request, message: &mut NewMessage) {
    let trace = header(request, &TRACE_ID).filter(|it| (1..=TRACE_BYTES_MAX).contains(&it.len()));
    if let Some(trace) = trace
        && message.headers.len() + 2 <= OPERATION_HEADERS_MAX
        && message.headers.iter().all(|(name, _)| name != TRACE_HEADER)
    {
        message.headers.push((TRACE_HEADER.to_owned(), trace.to_owned()));
    }
}

/// Outside FIFO queues and topics, `MessageGroupId` also names the tenant.
pub(crate) fn tenant_header(group: &str) -> (String, String) {
    (queues::TENANT_HEADER.to_owned(), group.to_owned())
}

/// The options of a FIFO message, whose deduplication id is the digest of its body if it has no other. Adds the header
/// from which receivers get that id back.
pub(crate) fn fifo_options(
    message: &mut NewMessage,
    group: &str,
    id: Option<&str>,
    deduplicates_by_group: bool,
) -> SendOptions {
    let id = id.map_or_else(|| hex::encode(digest(&SHA256, &message.body)), str::to_owned);
    // No id contains a space, so the joined key is unambiguous.
    let key = if deduplicates_by_group { format!("{group} {id}") } else { id.clone() };
    message.headers.push((DEDUPLICATION_HEADER.to_owned(), id));
    SendOptions::default().in_group(group).keyed(key, DEDUPLICATION_WINDOW_MILLIS)
}

/// An MD5 digest in lower-case hexadecimal digits.
pub(crate) struct Digest([u8; 32]);

impl Digest {
    pub(crate) fn of_body(body: &str) -> Self {
        Self::new(md5::compute(body))
    }

    /// The digest of `attributes`, which must be sorted by name.
    pub(crate) fn from_attributes(attributes: &[Attribute<'_>]) -> Option<Self> {
        attributes.first()?;
        let mut md5 = md5::Context::new();
        let field = |md5: &mut md5::Context, bytes: &[u8]| {
            md5.consume(u32::try_from(bytes.len()).expect("requests are bounded").to_be_bytes());
            md5.consume(bytes);
        };
        for attribute in attributes {
            field(&mut md5, attribute.name.as_bytes());
            field(&mut md5, attribute.kind.as_bytes());
            md5.consume([1 + u8::from(is_binary(attribute.kind))]);
            field(&mut md5, &attribute.value);
        }
        Some(Self::new(md5.finalize()))
    }

    fn new(digest: md5::Digest) -> Self {
        let mut digits = [0; 32];
        hex::encode_to_slice(digest.0, &mut digits).expect("two digits for each byte");
        Self(digits)
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("digits are ASCII")
    }
}

/// A valid attribute of a message.
pub(crate) struct Attribute<'a> {
    pub(crate) name: &'a str,
    pub(crate) kind: &'a str,
    /// The value as text, as in requests, responses and headers: base64 if it is binary.
    pub(crate) text: &'a str,
    /// The decoded value, from which digests and sizes are computed.
    value: Cow<'a, [u8]>,
}

impl<'a> Attribute<'a> {
    fn string(name: &'a str, text: &'a str) -> Self {
        Self { name, kind: "String", text, value: text.as_bytes().into() }
    }

    fn new(name: &'a str, kind: &'a str, text: &'a str) -> Result<Self> {
        let invalid = |rule| Error::invalid(format!("Message attribute '{name:.300}' {rule}."));
        if !is_valid_attribute_name(name) {
            return Err(invalid(
                "must be named with 1 to 256 letters, digits, hyphens, underscores and inner periods, and without \
                 the prefix 'AWS.' or 'Amazon.'",
            ));
        }
        let base = kind.split_once('.').filter(|it| !it.1.is_empty()).map_or(kind, |it| it.0);
        if !matches!(base, "String" | "Number" | "Binary")
            || kind.chars().count() > NAME_CHARACTERS_MAX
        {
            return Err(invalid(
                "must have the type String, Number or Binary, or one of these with a '.label', of at most 256 characters",
            ));
        }
        let characters = check_characters(kind).and(check_characters(text));
        characters.map_err(|error| {
            Error::invalid(format!("Message attribute '{name}' is invalid. {}", error.message))
        })?;
        let value = match base {
            _ if text.is_empty() => {
                return Err(Error::invalid(format!(
                    "Message (user) attribute '{name}' must contain a non-empty value of type '{base}'."
                )));
            }
            "Number" if !text.parse().is_ok_and(f64::is_finite) => {
                return Err(invalid("must have a number as its value"));
            }
            "Binary" => BASE64_STANDARD.decode(text).map_err(|_| invalid("must be base64"))?.into(),
            _ => text.as_bytes().into(),
        };
        Ok(Self { name, kind, text, value })
    }

    /// The attributes of a request, sorted by name.
    pub(crate) fn from_input(members: &'a [Member<'_>], count_max: usize) -> Result<Vec<Self>> {
        if members.is_empty() {
            return Ok(Vec::new());
        }
        if members.len() > count_max {
            return Err(Error::invalid(format!(
                "Number of message attributes [{}] exceeds the allowed maximum [{count_max}].",
                members.len()
            )));
        }
        let each = members.iter().map(|(name, value)| Self::from_member(name, value));
        let all = sorted(each.collect::<Result<_>>()?);
        if all.len() < members.len() {
            return Err(Error::invalid("The names of message attributes must be distinct."));
        }
        Ok(all)
    }

    fn from_member(name: &'a str, value: &'a Value<'_>) -> Result<Self> {
        if value.list("StringListValues")?.len() + value.list("BinaryListValues")?.len() > 0 {
            return Err(Error::unsupported("Message attribute list values are not supported."));
        }
        let kind = value.text("DataType")?.unwrap_or_default();
        let attribute =
            Self::new(name, kind, value.text(value_field_name(kind))?.unwrap_or_default())?;
        // Number limits are checked only on send, so that the attributes of stored messages stay readable.
        if kind.starts_with("Number") && !is_within_number_limits(attribute.text) {
            return Err(Error::invalid(format!(
                "Message attribute '{name}' must have at most 38 significant digits, and be 0 or from 1e-128 to 1e126."
            )));
        }
        Ok(attribute)
    }

    /// The attribute that a header stands for, if SQS can express it.
    fn from_header(
        (name, text): &'a (String, String),
        headers: &'a [(String, String)],
    ) -> Option<Self> {
        let kind =
            headers.iter().find(|(key, _)| key.strip_prefix(ATTRIBUTE_TYPE_PREFIX) == Some(name));
        Self::new(attribute_name(name), kind.map_or("String", |(_, kind)| kind), text).ok()
    }

    pub(crate) fn add_to(&self, headers: &mut Vec<(String, String)>) {
        headers.push((self.name.to_owned(), self.text.to_owned()));
        if self.kind != "String" {
            headers.push(([ATTRIBUTE_TYPE_PREFIX, self.name].concat(), self.kind.to_owned()));
        }
    }

    /// What the attribute adds to the size of its message.
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.kind.len() + self.value.len()
    }
}

/// A stored message as a receiver gets it: `text`, or else its body in base64, and the wanted attributes by name.
pub(crate) fn body_and_attributes<'a>(
    message: &'a Message,
    text: Option<&'a str>,
    is_wanted: impl Fn(&str) -> bool,
) -> (Cow<'a, str>, Vec<Attribute<'a>>) {
    let encoding = text.is_none().then(|| Attribute::string(ENCODING_ATTRIBUTE, "base64"));
    let wanted = message.headers.iter().filter(|(name, _)| is_wanted(attribute_name(name)));
    let attributes = wanted.filter_map(|it| Attribute::from_header(it, &message.headers));
    let body = text.map_or_else(|| BASE64_STANDARD.encode(&message.body).into(), Cow::Borrowed);
    (body, sorted(encoding.into_iter().chain(attributes).collect()))
}

/// The headers of a tick need other names, since an attribute has no colon.
fn attribute_name(header: &str) -> &str {
    match header {
        SCHEDULE_HEADER => "posthaste.schedule",
        TICK_HEADER => "posthaste.scheduled-at",
        other => other,
    }
}

/// Sorts by name, and keeps the first of each name.
fn sorted(mut attributes: Vec<Attribute<'_>>) -> Vec<Attribute<'_>> {
    attributes.sort_by_key(|attribute| attribute.name);
    attributes.dedup_by_key(|attribute| attribute.name);
    attributes
}

/// The name of the SQS field that holds an attribute value of this data type.
pub(crate) fn value_field_name(kind: &str) -> &'static str {
    if is_binary(kind) { "BinaryValue" } else { "StringValue" }
}

fn is_binary(kind: &str) -> bool {
    kind.starts_with("Binary")
}

fn is_within_number_limits(number: &str) -> bool {
    let digits =
        number.split(['e', 'E']).next().unwrap_or_default().trim_matches(['+', '-', '0', '.']);
    let is_in_range = number.parse::<f64>().is_ok_and(|it| (1e-128..=1e126).contains(&it.abs()));
    digits.is_empty() || is_in_range && digits.bytes().filter(u8::is_ascii_digit).count() <= 38
}

fn is_valid_attribute_name(name: &str) -> bool {
    let begins =
        |it: &str| name.get(..it.len()).is_some_and(|start| start.eq_ignore_ascii_case(it));
    let is_accented = |it: char| ('\u{c0}'..='\u{24f}').contains(&it) && it.is_alphabetic();
    (1..=NAME_CHARACTERS_MAX).contains(&name.chars().count())
        && name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "_-.".contains(it) || is_accented(it))
        && !["aws.", "amazon.", "."].into_iter().any(begins)
        && !name.ends_with('.')
}
