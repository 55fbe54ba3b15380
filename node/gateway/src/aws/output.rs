//! Writes answers as JSON or XML, straight into the response's buffer.

use super::Service;
use super::content::is_xml_character;
use super::error::{Error, Kind};
use super::identity;
use crate::exchange::{Response, respond};
use crate::receive::Leases;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use std::fmt::Display;

/// Enough for the answer to a send or a delete.
const USUAL_BYTES: usize = 512;
const XML_DECLARATION: &str = r#"<?xml version="1.0"?>"#;
const SQS_NAMESPACE: &str = r#" xmlns="http://queue.amazonaws.com/doc/2012-11-05/">"#;
const SNS_NAMESPACE: &str = r#" xmlns="http://sns.amazonaws.com/doc/2010-03-31/">"#;
const STS_NAMESPACE: &str = r#" xmlns="https://sts.amazonaws.com/doc/2011-06-15/">"#;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Json,
    Query,
    /// A Query call that accepts JSON. Its answer has the envelope of the XML, maps as lists of pairs, and `null` for
    /// what is absent.
    QueryWithJson,
}

/// The answer to an action. Lists and maps have one name in JSON, and another for each item in the XML of SQS. That
/// of SNS has the first name around them all, and calls each item `member` or `entry`.
pub(crate) struct Output<'a> {
    service: Service,
    protocol: Protocol,
    action: &'a str,
    has_result: bool,
    bytes: Vec<u8>,
    /// The leases of the messages in this answer.
    pub(crate) leases: Leases,
}

impl<'a> Output<'a> {
    pub(crate) fn new(
        service: Service,
        protocol: Protocol,
        action: &'a str,
        has_result: bool,
    ) -> Self {
        let (bytes, leases) = (Vec::with_capacity(USUAL_BYTES), Leases::default());
        let mut output = Self { service, protocol, action, has_result, bytes, leases };
        let namespace = match service {
            _ if action == identity::ACTION => STS_NAMESPACE,
            Service::Sns => SNS_NAMESPACE,
            Service::Sqs | Service::Sts => SQS_NAMESPACE,
        };
        output.write_json_or_xml(&["{"], &[XML_DECLARATION, "<", action, "Response", namespace]);
        output.envelope(&["\"", action, "Response\":{"], &[]);
        if has_result {
            output.envelope(&["\"", action, "Result\":{"], &["<", action, "Result>"]);
        }
        output
    }

    pub(crate) fn text(&mut self, name: &str, value: &str) {
        self.member(name, |output| output.string(value));
    }

    /// Makes room for so many more bytes at once.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    pub(crate) fn write_optional_text(&mut self, name: &str, value: Option<&str>) {
        match value {
            Some(value) => self.text(name, value),
            None => self.envelope(&[self.comma(), "\"", name, "\":null"], &[]),
        }
    }

    /// Writes a number or a boolean.
    pub(crate) fn literal(&mut self, name: &str, value: impl Display) {
        self.member(name, |output| output.bytes.extend(value.to_string().as_bytes()));
    }

    pub(crate) fn list<T>(
        &mut self,
        [json, xml]: [&str; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        if self.service == Service::Sns {
            return self.members(json, items, write);
        }
        let json = match (self.protocol, json) {
            (Protocol::QueryWithJson, "Messages") => "messages",
            (Protocol::QueryWithJson, "QueueUrls") => "queueUrls",
            _ => json,
        };
        self.write_collection(json, ["[", "]"], items, |output, item| {
            output.write_json_or_xml(&[], &["<", xml, ">"]);
            write(output, item);
            output.write_json_or_xml(&[], &["</", xml, ">"]);
        });
    }

    /// Writes a list of SNS, even an empty one.
    pub(crate) fn members<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.member(name, |output| {
            items
                .into_iter()
                .for_each(|item| output.member("member", |output| write(output, item)));
        });
    }

    /// Writes a map of SQS. In XML, `key` is the name of the element that holds each entry's key.
    pub(crate) fn map<'k, T>(
        &mut self,
        [json, xml, key]: [&str; 3],
        items: impl IntoIterator<Item = (&'k str, T)>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        if self.protocol == Protocol::QueryWithJson {
            return self.write_collection(json, ["[", "]"], items, |output, (name, value)| {
                output.object(|output| {
                    output.text(key, name);
                    output.member("Value", |output| write(output, value));
                });
            });
        }
        self.write_collection(json, ["{", "}"], items, |output, (name, value)| {
            output.write_json_or_xml(&[], &["<", xml, "><", key, ">"]);
            output.string(name);
            output.write_json_or_xml(&[":"], &["</", key, "><Value>"]);
            write(output, value);
            output.write_json_or_xml(&[], &["</Value></", xml, ">"]);
        });
    }

    /// The attributes of a queue, topic or subscription, or the system attributes of a message.
    pub(crate) fn attributes(&mut self, items: Vec<(&str, String)>) {
        if self.service == Service::Sns {
            return self.member("Attributes", |output| {
                for (key, value) in items {
                    output.member("entry", |output| {
                        output.text("key", key);
                        output.text("value", &value);
                    });
                }
            });
        }
        self.map(["Attributes", "Attribute", "Name"], items, |output, value| output.string(&value));
    }

    /// Writes an object, whose members `write` adds.
    pub(crate) fn object(&mut self, write: impl FnOnce(&mut Self)) {
        self.write_json_or_xml(&["{"], &[]);
        write(self);
        self.write_json_or_xml(&["}"], &[]);
    }

    pub(crate) fn string(&mut self, text: &str) {
        match self.protocol {
            Protocol::Json | Protocol::QueryWithJson => write_json_string(&mut self.bytes, text),
            Protocol::Query => self.write_xml_text(text),
        }
    }

    fn write_xml_text(&mut self, text: &str) {
        let mut written = 0;
        for (at, character) in text.char_indices() {
            let escaped = match character {
                '&' => "&amp;",
                '<' => "&lt;",
                '>' => "&gt;",
                // XML parsers turn a literal carriage return into a line feed.
                '\r' => "&#13;",
                _ if is_xml_character(character) => continue,
                // XML cannot express this character. Messages never contain one, but tags and quoted input may.
                _ => "\u{fffd}",
            };
            self.write_json_or_xml(&[], &[&text[written..at], escaped]);
            written = at + character.len_utf8();
        }
        self.write_json_or_xml(&[], &[&text[written..]]);
    }

    pub(crate) fn finish(mut self, request_id: &str) -> Response {
        if self.has_result {
            self.envelope(&["}"], &["</", self.action, "Result>"]);
        }
        if self.protocol != Protocol::Json {
            self.member("ResponseMetadata", |output| {
                output.object(|output| output.text("RequestId", request_id))
            });
        }
        self.envelope(&["}"], &[]);
        self.into_response(StatusCode::OK)
    }

    fn into_response(mut self, status: StatusCode) -> Response {
        self.write_json_or_xml(&["}"], &["</", self.action, "Response>"]);
        let kind = match self.protocol {
            Protocol::Json => "application/x-amz-json-1.0",
            Protocol::Query => "text/xml",
            Protocol::QueryWithJson => "application/json",
        };
        let body = String::from_utf8(self.bytes).expect("only text was written");
        let mut response = respond(status, kind, body);
        self.leases.attach(&mut response);
        response
    }

    fn member(&mut self, name: &str, write: impl FnOnce(&mut Self)) {
        self.write_json_or_xml(&[self.comma(), "\"", name, "\":"], &["<", name, ">"]);
        write(self);
        self.write_json_or_xml(&[], &["</", name, ">"]);
    }

    /// Writes a list or a map, or nothing if it has no items.
    fn write_collection<T>(
        &mut self,
        name: &str,
        [open, close]: [&str; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() {
            self.write_json_or_xml(&[self.comma(), "\"", name, "\":", open], &[]);
            for item in items {
                self.write_json_or_xml(&[self.comma()], &[]);
                write(self, item);
            }
            self.write_json_or_xml(&[close], &[]);
        } else {
            self.write_optional_text(name, None);
        }
    }

    fn comma(&self) -> &'static str {
        if matches!(self.bytes.last(), Some(b'{' | b'[')) { "" } else { "," }
    }

    /// Writes part of the envelope, which only responses of the Query protocol have.
    fn envelope(&mut self, json: &[&str], xml: &[&str]) {
        if self.protocol != Protocol::Json {
            self.write_json_or_xml(json, xml);
        }
    }

    fn write_json_or_xml(&mut self, json: &[&str], xml: &[&str]) {
        for part in if self.protocol == Protocol::Query { xml } else { json } {
            match part.as_bytes() {
                [] => {}
                [byte] => self.bytes.push(*byte),
                bytes => self.bytes.extend_from_slice(bytes),
            }
        }
    }
}

fn write_json_string(bytes: &mut Vec<u8>, text: &str) {
    // Without an early exit the loop is vectorised.
    let is_escaped = |byte| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    if text.bytes().fold(false, |found, byte| found | is_escaped(byte)) {
        return serde_json::to_writer(bytes, text).expect("a vector takes any text");
    }
    bytes.reserve(text.len() + 2);
    bytes.push(b'"');
    bytes.extend_from_slice(text.as_bytes());
    bytes.push(b'"');
}

/// The answer to an action that failed.
pub(crate) fn failure(
    service: Service,
    protocol: Protocol,
    error: &Error,
    request_id: &str,
) -> Response {
    let (status, code) = (error.kind.status(), error.kind.code(service));
    let fault = if status.is_server_error() { "Receiver" } else { "Sender" };
    let mut output = Output::new(service, protocol, "Error", false);
    if protocol == Protocol::Json {
        output.text("__type", &error.kind.name());
        output.text("message", &error.message);
        let mut response = output.into_response(status);
        let old = HeaderValue::try_from(format!("{code};{fault}")).expect("codes are ASCII");
        response.headers_mut().insert("x-amzn-query-error", old);
        return response;
    }
    let message = match error.kind {
        Kind::QueueDoesNotExist => &error.message.replacen('.', " for this wsdl version.", 1),
        _ => &error.message,
    };
    if protocol == Protocol::QueryWithJson {
        // Discard the response envelope that was already begun: error responses have none.
        output.bytes.truncate("{".len());
    }
    output.member("Error", |output| {
        output.object(|output| {
            output.text("Type", fault);
            output.text("Code", &code);
            output.text("Message", message);
            output.write_json_or_xml(&[], &["<Detail/>"]);
        });
    });
    output.text("RequestId", request_id);
    output.into_response(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_is_written_as_the_json_library_would_write_it() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '\u{1f980}']) {
            for place in [0, 40, 70] {
                let (mut text, mut bytes) = ("x".repeat(70), Vec::new());
                text.insert(place, character);
                write_json_string(&mut bytes, &text);
                assert_eq!(bytes, serde_json::json!(text).to_string().as_bytes());
            }
        }
    }
}
