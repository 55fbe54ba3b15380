//! The URL under which callers reach the listener.

use hyper::Uri;
use std::fmt;
use std::str::FromStr;

/// The maximum length of the public URL: enough for any DNS name and port, but bounded because every queue URL contains
/// it.
const BYTES_MAX: usize = 512;

/// A URL like `https://mq.example.com` or `http://example.com:8080/mq`, in the form that browsers and SDKs send: the
/// host in lower case, and no default port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicUrl {
    scheme: &'static str,
    host: String,
    authority: String,
    path: String,
}

impl PublicUrl {
    /// The name or IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// The URL's path: empty, or with a leading slash and no trailing one.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The scheme and authority, as in the header `Origin`.
    pub(crate) fn origin(&self) -> String {
        format!("{}://{}", self.scheme, self.authority)
    }

    /// Strips this URL's path prefix from a request target; `None` if the target has no such prefix.
    pub(super) fn strip_path(&self, target: &Uri) -> Option<Uri> {
        let whole = target.path_and_query().filter(|_| !self.path.is_empty())?;
        let rest = whole.as_str().strip_prefix(&self.path)?;
        match rest.bytes().next() {
            Some(b'/') => rest.parse().ok(),
            Some(b'?') | None => format!("/{rest}").parse().ok(),
            Some(_) => None,
        }
    }
}

impl FromStr for PublicUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "it must be an http:// or https:// URL with an optional port and path, like https://example.com/mq";
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._~".contains(it);
        if text.len() > BYTES_MAX || !text.chars().all(|it| is_plain(it) || ":/[]".contains(it)) {
            return Err(rule);
        }
        let uri: Uri = text.parse().map_err(|_| rule)?;
        let (scheme, default_port) = match uri.scheme_str() {
            Some("http") => ("http", 80),
            Some("https") => ("https", 443),
            _ => return Err(rule),
        };
        let (written, host) = uri.authority().map(|it| (it.as_str(), it.host())).ok_or(rule)?;
        let port = if written == host { Some(default_port) } else { uri.port_u16() };
        let (port, mut authority) = (port.ok_or(rule)?, host.to_ascii_lowercase());
        let host = match authority.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) if address.parse::<std::net::Ipv6Addr>().is_ok() => address.to_owned(),
            None if !host.is_empty() && host.chars().all(is_plain) => authority.clone(),
            _ => return Err(rule),
        };
        if port != default_port {
            authority += &format!(":{port}");
        }
        let path = uri.path().trim_end_matches('/');
        let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.chars().all(is_plain);
        if !path.split('/').skip(1).all(is_segment) {
            return Err(rule);
        }
        // It would be unclear whether a proxy has already stripped such a path from a request.
        if path.split('/').nth(1).is_some_and(is_first_segment) {
            return Err("its path conflicts with a route of the node; choose another, like /mq");
        }
        Ok(Self { scheme, host, authority, path: path.to_owned() })
    }
}

/// Writes the URL without a trailing slash.
impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.authority, self.path)
    }
}

/// Whether the path of any route begins with this segment: of the API as it describes itself, or of the pages beside it.
fn is_first_segment(segment: &str) -> bool {
    let api: serde_json::Value =
        serde_json::from_str(include_str!("../rest/openapi.json")).expect("it is JSON");
    let paths = api["paths"].as_object().expect("it has paths").keys().map(String::as_str);
    paths
        .chain(["/console", "/openapi.json", "/readyz", "/healthz"])
        .any(|path| path.split('/').nth(1) == Some(segment))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::PublicUrl;

    #[test]
    fn a_url_is_kept_as_clients_send_it() {
        for (given, kept, host) in [
            ("https://MQ.example.com:443/", "https://mq.example.com", "mq.example.com"),
            ("http://[::1]:443/a/B/", "http://[::1]:443/a/B", "::1"),
        ] {
            let url: PublicUrl = given.parse().unwrap();
            assert_eq!((&*url.to_string(), url.host()), (kept, host));
        }
        let tails = [
            "",
            ":1",
            "a:",
            "a:99999",
            "u@a",
            "[a]",
            "a/b?c",
            "a#b",
            "a//b",
            "a/..",
            "a/queues",
            "a/topics",
            "a/transactions",
        ];
        for wrong in tails.map(|it| format!("http://{it}")).into_iter().chain(["a:1".into()]) {
            assert!(wrong.parse::<PublicUrl>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn no_route_can_be_the_path() {
        let api: serde_json::Value =
            serde_json::from_str(include_str!("../rest/openapi.json")).unwrap();
        let documented = api["paths"].as_object().unwrap().keys().map(String::as_str);
        for path in documented.chain(["/console/a", "/openapi.json", "/healthz", "/readyz"]) {
            let path = path.replace(['{', '}'], "");
            assert!(format!("http://a{path}").parse::<PublicUrl>().is_err(), "{path}");
            assert!(format!("http://a/user{path}").parse::<PublicUrl>().is_ok(), "{path}");
        }
    }

    #[test]
    fn only_whole_segments_are_stripped() {
        let url: PublicUrl = "http://a/mq".parse().unwrap();
        let strip = |it: &str| url.strip_path(&it.parse().unwrap()).map(|it| it.to_string());
        for (target, inner) in [("/mq", "/"), ("/mq?a", "/?a"), ("/mq/queues?a", "/queues?a")] {
            assert_eq!(strip(target).as_deref(), Some(inner));
        }
        assert_eq!([strip("/mqtt"), strip("/queues")], [None, None]);
    }
}
