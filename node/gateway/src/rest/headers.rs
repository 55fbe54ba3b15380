//! How the REST API interprets standard HTTP request headers.

use super::body::Body;
use crate::exchange::{Rejection, Request, header};
use engine::ids::MessageId;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, IF_MATCH, TRANSFER_ENCODING};
use hyper::{StatusCode, Version};
use queues::CallId;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Longer trace headers are dropped, as W3C Trace Context allows, since each message of a batch would get a copy.
const TRACE_BYTES_MAX: usize = 512;

/// Refuses a request with headers that the gateway does not support, if ignoring them would change its meaning.
pub(super) fn check(request: &Request, body: Body) -> Result<(), Rejection> {
    let has = |name| request.headers().contains_key(name);
    // In HTTP/1.0 a body without a length ends only with the connection, so hyper reads none. But proxies also forward
    // bodiless requests in that form.
    let may_have_body = body == Body::Message || body != Body::None && has(CONTENT_TYPE);
    if request.version() == Version::HTTP_10 && may_have_body && !has(CONTENT_LENGTH) {
        let reason = "with HTTP/1.0 a body needs its length; send Content-Length";
        return Err(Rejection::new(StatusCode::LENGTH_REQUIRED, reason));
    }
    // Only the transfer coding `chunked` is supported (RFC 9112 §6.1).
    let codings = request.headers().get_all(TRANSFER_ENCODING);
    if codings.iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) {
        let reason = "unsupported Transfer-Encoding; use chunked, and specify compression in Content-Encoding";
        return Err(Rejection::new(StatusCode::NOT_IMPLEMENTED, reason));
    }
    // There are no entity tags, so only `*` can match (RFC 9110 §13.1.1).
    if header(request, IF_MATCH).is_some_and(|tags| tags != "*") {
        let reason = "If-Match is not supported, because resources have no entity tags; omit it";
        return Err(Rejection::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    Ok(())
}

/// The compression of the body, if it has one.
pub(super) fn content_encoding(request: &Request) -> Option<String> {
    let lines =
        request.headers().get_all(CONTENT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    let codings =
        Vec::from_iter(lines.filter(|it| !it.is_empty() && !it.eq_ignore_ascii_case("identity")));
    (!codings.is_empty()).then(|| codings.join(", "))
}

/// The headers that a receiver needs in order to read the body.
pub(super) fn content_headers(request: &Request) -> Vec<(String, String)> {
    // `curl -d` and many libraries label every body as a form, so that content type is ignored.
    let kind = header(request, CONTENT_TYPE)
        .filter(|it| !["", "application/x-www-form-urlencoded"].contains(it));
    let all =
        [(CONTENT_TYPE, kind.map(str::to_owned)), (CONTENT_ENCODING, content_encoding(request))];
    all.into_iter().filter_map(|(name, value)| Some((name.to_string(), value?))).collect()
}

/// The headers with which a receiver continues the sender's trace.
pub(super) fn trace_headers(request: &Request) -> Vec<(String, String)> {
    let pair = |name: &str| {
        let lines = request.headers().get_all(name).iter().filter_map(|it| it.to_str().ok());
        let value = Vec::from_iter(lines.filter(|it| !it.is_empty())).join(",");
        let is_valid = name != "traceparent" || client::is_valid_traceparent(&value);
        (is_valid && (1..=TRACE_BYTES_MAX).contains(&value.len())).then(|| (name.to_owned(), value))
    };
    ["traceparent", "tracestate"].into_iter().map_while(pair).collect()
}

/// A hash that identifies a request with an `Idempotency-Key`; it is the same for all retries of that request.
#[derive(Clone, Copy)]
pub(super) struct IdempotencyHash(u128);

impl IdempotencyHash {
    /// Hashes the whole request, so that different messages sent under a reused key are not dropped as duplicates.
    pub(super) fn from_request(request: &Request, user: &str, queue: &str) -> Option<Self> {
        let key = request.headers().get("idempotency-key")?.as_bytes();
        // The standard puts the key in quotes; most clients do not.
        let key = key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(key);
        if key.is_empty() {
            return None;
        }
        let (query, mut hash) = (request.uri().query().unwrap_or_default(), Xxh3::new());
        for part in [key, user.as_bytes(), queue.as_bytes(), query.as_bytes(), request.body()] {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        Some(Self(hash.digest128()))
    }

    /// The idempotency key of the request as a whole.
    pub(super) fn call_id(self) -> CallId {
        CallId(self.0.to_le_bytes())
    }

    /// Derives the id of the request's message at this index. The engine deduplicates messages by id.
    pub(super) fn message_id(self, index: usize) -> MessageId {
        let hash = xxh3_128([self.0, index as u128].map(u128::to_le_bytes).as_flattened());
        MessageId(uuid::Builder::from_random_bytes(hash.to_le_bytes()).into_uuid().into_bytes())
    }
}
