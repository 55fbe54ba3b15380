//! What a message may contain, how its attributes map to headers, and the digests that SDKs verify.
//!
//! The attribute `color` is the header `color`, in base64 if it is binary. Any type but `String` is stored in the
//! header `sqs:type:color`. No attribute has a colon in its name, so these headers collide with none.

use super::error::{Error, Kind, Result};
use super::input::{Member, Value};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::borrow::Cow;

pub(super) const TRACE_HEADER: &str = "sqs:trace";
pub(super) const DEDUPLICATION_HEADER: &str = "sqs:deduplication-id";
const TYPE_PREFIX: &str = "sqs:type:";
const ATTRIBUTES_MAX: usize = 10;
/// The maximum length of a message attribute's name or type.
const NAME_CHARACTERS_MAX: usize = 256;

/// Whether XML 1.0 allows this character.
pub(super) fn is_xml_character(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

pub(super) fn check_characters(text: &str) -> Result<()> {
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

/// An MD5 digest in lower-case hexadecimal digits.
pub(super) struct Digest([u8; 32]);

impl Digest {
    pub(super) fn of_body(body: &str) -> Self {
        Self::new(md5::compute(body))
    }

    /// The digest of `attributes`, which must be sorted by name.
    pub(super) fn from_attributes(attributes: &[Attribute<'_>]) -> Option<Self> {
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

    pub(super) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("digits are ASCII")
    }
}

/// A valid attribute of a message.
pub(super) struct Attribute<'a> {
    pub(super) name: &'a str,
    pub(super) kind: &'a str,
    /// The value as text, as in requests, responses and headers: base64 if it is binary.
    pub(super) text: &'a str,
    /// The decoded value, from which digests and sizes are computed.
    value: Cow<'a, [u8]>,
}

impl<'a> Attribute<'a> {
    pub(super) fn string(name: &'a str, text: &'a str) -> Self {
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
    pub(super) fn from_input(members: &'a [Member<'_>]) -> Result<Vec<Self>> {
        if members.len() > ATTRIBUTES_MAX {
            return Err(Error::invalid(format!(
                "Number of message attributes [{}] exceeds the allowed maximum [{ATTRIBUTES_MAX}].",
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
    pub(super) fn from_header(
        (name, text): &'a (String, String),
        headers: &'a [(String, String)],
    ) -> Option<Self> {
        let kind = headers.iter().find(|(key, _)| key.strip_prefix(TYPE_PREFIX) == Some(name));
        Self::new(name, kind.map_or("String", |(_, kind)| kind), text).ok()
    }

    pub(super) fn add_to(&self, headers: &mut Vec<(String, String)>) {
        headers.push((self.name.to_owned(), self.text.to_owned()));
        if self.kind != "String" {
            headers.push(([TYPE_PREFIX, self.name].concat(), self.kind.to_owned()));
        }
    }

    /// What the attribute adds to the size of its message.
    pub(super) fn bytes(&self) -> usize {
        self.name.len() + self.kind.len() + self.value.len()
    }
}

/// Sorts by name, and keeps the first of each name.
pub(super) fn sorted(mut attributes: Vec<Attribute<'_>>) -> Vec<Attribute<'_>> {
    attributes.sort_by_key(|attribute| attribute.name);
    attributes.dedup_by_key(|attribute| attribute.name);
    attributes
}

/// The name of the SQS field that holds an attribute value of this data type.
pub(super) fn value_field_name(kind: &str) -> &'static str {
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
