//! Reconstructs a request as its caller made it, before reverse proxies rewrote it.
//!
//! Trusts only the operator's settings, and the headers of the proxies listed there. Next: `public_url` and `network`
//! for the settings, `forwarded` for the headers.

pub(crate) mod forwarded;
mod network;
mod public_url;

pub use network::Network;
pub use public_url::PublicUrl;

use crate::exchange::{ConnectionInfo, Request, header};
use bytes::Bytes;
use forwarded::Forwarded;
use hyper::Uri;
use hyper::header::{HOST, HeaderValue};
use hyper::http::request::Parts;
use std::sync::Arc;

/// The reverse proxies in front of the listener, as the operator has configured them.
pub(crate) struct Ingress {
    public_url: Option<Arc<PublicUrl>>,
    trusted_proxies: Vec<Network>,
}

/// A request's original target, the public URL, and the values from trusted proxies' headers. Stored in the request's
/// extensions unless empty.
#[derive(Clone)]
struct ProxyInfo {
    public_url: Option<Arc<PublicUrl>>,
    forwarded: Forwarded,
    /// The request target as received, including the public URL's path prefix if the proxy did not strip it.
    target: Uri,
}

impl Ingress {
    pub(crate) fn new(public_url: Option<PublicUrl>, trusted_proxies: Vec<Network>) -> Self {
        Self { public_url: public_url.map(Arc::new), trusted_proxies }
    }

    /// Makes a request, as yet without a body, of a head. Strips the public URL's path from its target.
    pub(crate) fn resolve(&self, mut head: Parts, mut arrival: ConnectionInfo) -> Request {
        // RFC 9112 §3.2.2: the authority of an absolute target replaces `Host`.
        if let Some(Ok(host)) = head.uri.authority().map(|it| HeaderValue::try_from(it.as_str())) {
            head.headers.insert(HOST, host);
        }
        if self.public_url.is_some() || !self.trusted_proxies.is_empty() {
            let forwarded =
                Forwarded::of(&head.headers, arrival.remote.ip(), &self.trusted_proxies);
            arrival.is_encrypted |= forwarded.is_https == Some(true);
            let target = head.uri.clone();
            if let Some(inner) = self.public_url.as_ref().and_then(|url| url.strip_path(&target)) {
                head.uri = inner;
            }
            let public_url = self.public_url.clone();
            head.extensions.insert(ProxyInfo { public_url, forwarded, target });
        }
        Request::new(hyper::Request::from_parts(head, Bytes::new()), arrival)
    }
}

fn proxy_info<B>(request: &hyper::Request<B>) -> Option<&ProxyInfo> {
    request.extensions().get()
}

pub(crate) fn public_url<B>(request: &hyper::Request<B>) -> Option<&PublicUrl> {
    proxy_info(request)?.public_url.as_deref()
}

/// The path below which callers reach the listener, like `/mq`; empty for the root.
pub(crate) fn base_path<B>(request: &hyper::Request<B>) -> &str {
    public_url(request).map_or("", PublicUrl::path)
}

/// The `Host` that the caller sent, before any trusted proxy rewrote it.
pub(crate) fn host(request: &Request) -> Option<&str> {
    proxy_info(request)
        .and_then(|it| it.forwarded.host.as_deref())
        .or_else(|| header(request, HOST))
}

/// The URL under which this caller reaches the listener, without a slash at its end.
pub(crate) fn base_url(request: &Request) -> String {
    if let Some(url) = public_url(request) {
        return url.to_string();
    }
    // `X-Forwarded-Proto` is trusted from any peer here, since it only affects URLs in that peer's own response.
    let is_claimed = header(request, "x-forwarded-proto") == Some("https");
    let scheme = if is_claimed || request.arrival.is_encrypted { "https" } else { "http" };
    match host(request) {
        Some(host) => format!("{scheme}://{host:.300}"),
        None => format!("{scheme}://{}", request.arrival.local),
    }
}

/// The hosts that the caller may have named, starting with the `Host` header as it arrived.
pub(crate) fn possible_hosts(request: &Request) -> Vec<&str> {
    let arrived = header(request, HOST).or(Some(""));
    let all = [arrived, host(request), public_url(request).map(PublicUrl::authority)];
    let mut hosts = Vec::from_iter(all.into_iter().flatten());
    hosts.dedup();
    hosts
}

/// The paths that the caller may have asked for, starting with the path as it arrived.
pub(crate) fn possible_paths(request: &Request) -> Vec<String> {
    let arrived = proxy_info(request).map_or(request.uri(), |it| &it.target).path();
    let (base, inner) = (base_path(request), request.uri().path());
    let mut paths = vec![arrived.to_owned(), [base, inner].concat()];
    if inner == "/" && !base.is_empty() {
        paths.push(base.to_owned());
    }
    paths.dedup();
    paths
}

/// Where a request came from, for the audit log.
pub(crate) fn describe_request_source(request: &Request) -> String {
    let peer = request.arrival.remote;
    match proxy_info(request).and_then(|it| it.forwarded.client) {
        Some(client) => format!("{client} through {peer}"),
        None => peer.to_string(),
    }
}
