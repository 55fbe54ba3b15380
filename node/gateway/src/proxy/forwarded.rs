//! Reads `Forwarded` (RFC 7239) and `X-Forwarded-For`, `-Proto`, `-Host` and `-Port`.
//!
//! Each proxy appends to these lists, so they are read from the right, and only as far as trusted proxies wrote them.

use super::Network;
use hyper::header::{FORWARDED, HeaderMap};
use hyper::http::uri::Authority;
use std::net::{IpAddr, SocketAddr};

/// The longest chain of trusted proxies that is followed.
const HOPS_MAX: usize = 16;
const HOST_BYTES_MAX: usize = 300;

/// The original caller's address, scheme and host, as reported by trusted proxies.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Forwarded {
    pub(crate) client: Option<IpAddr>,
    pub(crate) is_https: Option<bool>,
    pub(crate) host: Option<String>,
}

impl Forwarded {
    /// Reads the forwarding headers; the result is empty unless the connection's `peer` is trusted.
    pub(crate) fn of(headers: &HeaderMap, peer: IpAddr, trusted: &[Network]) -> Self {
        let is_trusted = |address| trusted.iter().any(|network| network.contains(address));
        if !is_trusted(peer) {
            return Self::default();
        }
        let standard = Self::from_forwarded_header(headers, &is_trusted);
        let customary = Self::from_x_forwarded_headers(headers, &is_trusted);
        // A proxy writes either `Forwarded` or `X-Forwarded-*`, and forwards the other kind unchanged. If the two
        // disagree, the caller forged one of them.
        Self {
            client: merge_unless_conflicting(standard.client, customary.client),
            is_https: merge_unless_conflicting(standard.is_https, customary.is_https),
            host: merge_unless_conflicting(standard.host, customary.host),
        }
    }

    fn from_forwarded_header(headers: &HeaderMap, is_trusted: &dyn Fn(IpAddr) -> bool) -> Self {
        let mut outermost = Self::default();
        for element in entries_right_to_left(headers, FORWARDED.as_str()) {
            let pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
            let value = |name: &str| {
                let (_, value) = pairs.clone().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
                Some(value.trim_matches('"'))
            };
            outermost = Self {
                client: value("for").and_then(address),
                is_https: value("proto").map(is_https).or(outermost.is_https),
                host: value("host").and_then(|it| host(it, None)).or(outermost.host),
            };
            if !outermost.client.is_some_and(is_trusted) {
                break;
            }
        }
        outermost
    }

    fn from_x_forwarded_headers(headers: &HeaderMap, is_trusted: &dyn Fn(IpAddr) -> bool) -> Self {
        let (mut client, mut hops) = (None, 0);
        for entry in entries_right_to_left(headers, "x-forwarded-for") {
            (client, hops) = (address(entry), hops + 1);
            if !client.is_some_and(is_trusted) {
                break;
            }
        }
        // Most proxies replace the other `X-Forwarded-*` headers instead of appending to them.
        let outermost = |name| entries_right_to_left(headers, name).take(hops.max(1)).last();
        let port = outermost("x-forwarded-port").and_then(|port| port.parse().ok());
        let is_https = outermost("x-forwarded-proto").map(is_https);
        let port = port.filter(|port| *port != if is_https == Some(true) { 443 } else { 80 });
        let name =
            outermost("x-forwarded-host").or_else(|| port.and(headers.get("host")?.to_str().ok()));
        Self { client, is_https, host: name.and_then(|it| host(it, port)) }
    }
}

/// The entries of a comma-separated header, last first. Quotes are ignored: no address, host or scheme has a comma, and
/// a caller's open quote must not swallow what a proxy appends.
fn entries_right_to_left<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = headers.get_all(name).into_iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    // Empty elements do not count (RFC 9110 §5.6.1).
    let entries = entries.filter(|entry| !entry.trim_ascii().is_empty());
    entries.take(HOPS_MAX).map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
}

fn merge_unless_conflicting<T: PartialEq>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => (one == other).then_some(one),
        (one, other) => one.or(other),
    }
}

fn is_https(scheme: &str) -> bool {
    scheme.eq_ignore_ascii_case("https")
}

fn address(text: &str) -> Option<IpAddr> {
    let with_port = text.parse::<SocketAddr>().ok().map(|it| it.ip());
    with_port.or_else(|| text.trim_matches(['[', ']']).parse().ok())
}

/// Validates a `Host` value, and appends `port` if it has none.
fn host(text: &str, port: Option<u16>) -> Option<String> {
    let authority = text.parse::<Authority>().ok();
    let authority = authority.filter(|_| text.len() <= HOST_BYTES_MAX && !text.contains('@'))?;
    Some(match port {
        Some(port) if authority.host() == text => format!("{text}:{port}"),
        _ => text.to_owned(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn read(lines: &[(&'static str, &str)]) -> (String, Option<bool>, Option<String>) {
        let headers =
            lines.iter().map(|it| (it.0.parse().unwrap(), it.1.parse().unwrap())).collect();
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        assert_eq!(Forwarded::of(&headers, [11, 0, 0, 1].into(), &trusted), Forwarded::default());
        let it = Forwarded::of(&headers, [10, 0, 0, 1].into(), &trusted);
        (it.client.map(|it| it.to_string()).unwrap_or_default(), it.is_https, it.host)
    }

    #[test]
    fn the_caller_is_the_last_address_that_is_no_trusted_proxy() {
        let expected = ("2001:db8::1".to_owned(), Some(true), Some("a:8443".to_owned()));
        let standard =
            r#"for="1.1.1.1;proto=http, For="[2001:db8::1]:7";proto=https;host="a:8443""#;
        assert_eq!(
            read(&[("forwarded", standard), ("forwarded", "for=10.0.0.2;proto=http, ")]),
            expected
        );
        let customary = [
            ("x-forwarded-for", "1.1.1.1, 2001:db8::1, 10.0.0.2"),
            ("x-forwarded-proto", "http, https, http"),
            ("x-forwarded-host", "a"),
            ("x-forwarded-port", "8443"),
        ];
        assert_eq!(read(&customary), expected);
        assert_eq!(read(&[("host", "a"), ("x-forwarded-port", "8443")]).2, expected.2);
    }

    #[test]
    fn headers_that_contradict_each_other_say_nothing() {
        let forged = ("forwarded", "for=1.1.1.1;proto=https");
        let lines = [forged, ("x-forwarded-for", "2.2.2.2"), ("x-forwarded-proto", "http")];
        assert_eq!(read(&lines), (String::new(), None, None));
    }
}
