//! Values as people write and read them: durations, ids, headers, bodies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use engine::ids::MessageId;
use node::cli::escape::Escaped;
use node::cli::parse_nodes;
use node::settings::{Size, Span};
use std::time::Duration;

/// Reads a span of time, as `posthasted` does.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    text.parse::<Span>().map(Duration::from)
}

/// A duration in milliseconds, the unit that queues use.
pub(super) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Reads a number of bytes, as `posthasted` does.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    text.parse::<Size>().map(|size| size.0)
}

/// Reads `HOST:PORT`, also from a URL that says no more than that.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let [address] = <[String; 1]>::try_from(parse_nodes(text)?)
        .map_err(|_| format!("`{text}` is not one address; write it like 127.0.0.1:7400"))?;
    Ok(address)
}

/// Reads what stands between two commas of a list of addresses: none, one, or several with spaces between them.
pub(super) fn parse_listed_address(text: &str) -> Result<String, String> {
    Ok(parse_nodes(text)?.join(" "))
}

/// Reads the id of a message, a UUID.
pub(super) fn parse_id(text: &str) -> Result<MessageId, String> {
    let id = uuid::Uuid::try_parse(text).map_err(|error| error.to_string())?;
    Ok(MessageId(id.into_bytes()))
}

pub(super) fn parse_position(text: &str) -> Result<client::Position, String> {
    node::cli::topic_forms::parse_position(text)
        .ok_or_else(|| format!("`{text}` is not a position; write it like 42.160"))
}

/// Reads `key=value`.
pub(super) fn parse_header(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or_else(|| format!("`{text}` is not a header; write it like key=value"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// A body on one line: control characters and bytes that are not UTF-8 are escaped, so that no
/// message can send control sequences to a terminal.
pub(super) fn escape(body: &[u8]) -> String {
    match std::str::from_utf8(body) {
        Ok(text) => Escaped(text).to_string(),
        Err(_) => body.escape_ascii().to_string(),
    }
}

/// Base64 with padding (RFC 4648, section 4).
pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_spans_are_those_of_the_server_and_those_of_before() {
        let sizes = [
            ("4096", 4096),
            ("3k", 3 << 10),
            ("64M", 64 << 20),
            ("2G", 2 << 30),
            ("2GiB", 2 << 30),
        ];
        for (text, size) in sizes {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        let spans = [("500ms", 500), ("5m", 300_000), ("2h", 7_200_000), ("1d", 86_400_000)];
        for (text, millis) in spans {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert!(parse_size("two").is_err() && parse_duration("5").is_err());
    }

    #[test]
    fn addresses_need_a_host_and_a_port() {
        assert!(parse_address("node-1:7400").is_ok());
        assert!(parse_address("[::1]:7400").is_ok());
        assert_eq!(parse_address(" https://[::1]:7400/").as_deref(), Ok("[::1]:7400"));
        for text in ["", "host", ":7400", "host:", "host:99999", "http://me@host:1", "a:1 b:2"] {
            assert!(parse_address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn base64_pads_as_the_rfc_does() {
        // RFC 4648, section 10.
        let vectors = [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ];
        for (plain, encoded) in vectors {
            assert_eq!(base64(plain.as_bytes()), encoded);
        }
    }

    #[test]
    fn no_body_can_command_a_terminal() {
        assert_eq!(escape("grüße\n\u{1b}[2J".as_bytes()), "grüße\\n\\u{1b}[2J");
        assert_eq!(escape(b"\xff\x00a"), "\\xff\\x00a");
    }
}
