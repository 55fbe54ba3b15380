//! Keeps web pages of other sites from using a visitor's browser against the listener.
//!
//! An open cluster trusts whoever reaches its port, and any page can make a browser send requests there. Browsers mark
//! such requests with headers that a page cannot remove. Other clients send none of these headers, and are let through.

use crate::exchange::{Rejection, Request, header, is_signed};
use crate::proxy;
use hyper::header::{HOST, HeaderName, ORIGIN, REFERER, USER_AGENT};
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode};
use std::net::IpAddr;

static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

pub(crate) const UNKNOWN_HOST: &str = "the Host header does not match this node; use its IP address or localhost, or \
     configure that name with --http-names or --public-url";

/// The names under which a node's HTTP and metrics ports answer. Any other may come from DNS rebinding, where a site
/// points its own name at the node to share an origin with it.
#[derive(Clone, Default, Debug)]
pub struct HostNames(Vec<String>);

impl HostNames {
    /// Each address is `HOST` or `HOST:PORT`.
    #[must_use]
    pub fn new(addresses: impl IntoIterator<Item = String>) -> Self {
        Self(addresses.into_iter().filter_map(|address| host_name(&address)).collect())
    }

    /// Whether the value of a `Host` header is one of these names, or one that no website can have: an IP address, or a
    /// name without a dot, like those of containers and proxy upstreams.
    pub(crate) fn accepts(&self, host: &str) -> bool {
        host_name(host).is_some_and(|name| {
            name.parse::<IpAddr>().is_ok()
                || !name.contains('.')
                || name.ends_with(".localhost")
                || self.0.contains(&name)
        })
    }
}

/// Rejects cross-site browser requests and DNS rebinding, before a request is routed.
pub(crate) struct CrossSiteGuard {
    names: HostNames,
}

impl CrossSiteGuard {
    pub(crate) fn new(names: HostNames) -> Self {
        Self { names }
    }

    /// Refuses cross-site requests. `is_sqs` marks a request that may change something even as a GET.
    pub(crate) fn check(&self, request: &Request, is_sqs: bool) -> Result<(), Rejection> {
        // RFC 9112 §3.2: with two `Host` headers, a proxy may have used the one that is not checked here.
        if request.headers().get_all(HOST).iter().nth(1).is_some() {
            return Err(Rejection::new(StatusCode::BAD_REQUEST, "send only one Host header"));
        }
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let is_link = is_read && header(request, "sec-fetch-dest") == Some("document");
        let reason = if self.may_be_dns_rebinding(request) {
            UNKNOWN_HOST
        } else if is_cross_origin(request) && (is_sqs || !is_link) {
            "cross-origin requests from browsers are not allowed; send the request from a server"
        } else if is_sqs && is_read && is_from_browser(request) && !is_signed(request) {
            "a link in a browser may not run an SQS action; send it as a POST"
        } else {
            return Ok(());
        };
        Err(Rejection::new(StatusCode::FORBIDDEN, reason))
    }

    /// TLS rules out DNS rebinding. An SDK may use any name: unlike a browser, it posts without an `Origin`.
    fn may_be_dns_rebinding(&self, request: &Request) -> bool {
        let is_sdk = || {
            request.method() == Method::POST
                && is_signed(request)
                && !request.headers().contains_key(ORIGIN)
        };
        if request.arrival.is_encrypted || is_sdk() {
            return false;
        }
        let is_public = |host| {
            let public = proxy::public_url(request).and_then(|url| host_name(url.authority()));
            public.is_some() && public == host_name(host)
        };
        proxy::host(request).is_some_and(|host| !self.names.accepts(host) && !is_public(host))
    }
}

fn host_name(address: &str) -> Option<String> {
    Some(
        address
            .parse::<Authority>()
            .ok()?
            .host()
            .trim_matches(['[', ']'])
            .trim_end_matches('.')
            .to_lowercase(),
    )
}

fn is_cross_origin(request: &Request) -> bool {
    if let Some(site) = header(request, &FETCH_SITE) {
        return !matches!(site, "same-origin" | "none");
    }
    header(request, ORIGIN).is_some_and(|origin| {
        origin.split_once("://").is_none_or(|(_, host)| Some(host) != proxy::host(request))
            && proxy::public_url(request).is_none_or(|url| url.origin() != origin)
    })
}

/// Whether a browser sent the request. Over plain HTTP to a remote host, a link or an image sends neither `Origin` nor
/// `Sec-Fetch-Site`.
fn is_from_browser(request: &Request) -> bool {
    request.headers().contains_key(&FETCH_SITE)
        || request.headers().contains_key(REFERER)
        || header(request, USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::exchange::ConnectionInfo;
    use crate::proxy::Ingress;

    #[test]
    fn at_a_containers_address_unknown_names_are_refused() {
        let passes = |public_url: Option<&str>, host| {
            let (head, ()) =
                hyper::Request::get("/").header(HOST, host).body(()).unwrap().into_parts();
            let local = "172.17.0.2:9324".parse().unwrap();
            let ingress = Ingress::new(public_url.map(|url| url.parse().unwrap()), Vec::new());
            let arrival = ConnectionInfo { is_encrypted: false, local, remote: local, edge: 0 };
            CrossSiteGuard::new(HostNames::default())
                .check(&ingress.resolve(head, arrival), false)
                .is_ok()
        };
        let public_url = Some("http://mq.example.test");
        assert!(!passes(None, "site.test:9324"));
        assert!(!passes(public_url, "site.test:9324"));
        for host in [
            "mq.example.test",
            "mq.example.test.",
            "posthaste:9324",
            "localhost:9324",
            "172.17.0.2:9324",
        ] {
            assert!(passes(public_url, host), "{host}");
        }
    }
}
