//! The HTTP request and response types that all routes share, and helpers for them.

use bytes::Bytes;
use client::{ErrorKind, Withdrawal};
use hyper::StatusCode;
use hyper::header::{
    ACCEPT_ENCODING, AUTHORIZATION, AsHeaderName, CACHE_CONTROL, CONTENT_TYPE, HeaderMap,
    HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::ops::Deref;

/// A request with its whole body.
pub(crate) struct Request {
    pub(crate) http: hyper::Request<Bytes>,
    pub(crate) arrival: ConnectionInfo,
    /// Cancels the calls that are made for this request.
    pub(crate) withdrawal: Withdrawal,
}

impl Request {
    pub(crate) fn new(http: hyper::Request<Bytes>, arrival: ConnectionInfo) -> Self {
        Self { http, arrival, withdrawal: Withdrawal::default() }
    }

    /// A request that came on no connection, for fuzzing.
    pub(crate) fn unconnected(http: &hyper::Request<Bytes>) -> Self {
        let local = SocketAddr::from(([0; 4], 0));
        Self::new(
            http.clone(),
            ConnectionInfo { is_encrypted: false, local, remote: local, edge: 0 },
        )
    }
}

impl Deref for Request {
    type Target = hyper::Request<Bytes>;

    fn deref(&self) -> &Self::Target {
        &self.http
    }
}

pub(crate) type Response = hyper::Response<String>;

/// How a request arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionInfo {
    /// Whether the caller used TLS, to the listener or to a trusted proxy.
    pub(crate) is_encrypted: bool,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    /// The number of the edge that serves the connection.
    pub(crate) edge: usize,
}

/// The status code and the reason with which a request is refused.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) status: StatusCode,
    pub(crate) kind: ErrorKind,
    pub(crate) reason: String,
}

impl Rejection {
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        let kind = match status {
            StatusCode::UNAUTHORIZED => ErrorKind::Unauthenticated,
            StatusCode::FORBIDDEN => ErrorKind::PermissionDenied,
            StatusCode::NOT_FOUND => ErrorKind::NotFound,
            StatusCode::PRECONDITION_FAILED => ErrorKind::FailedPrecondition,
            StatusCode::PAYLOAD_TOO_LARGE => ErrorKind::TooLarge,
            StatusCode::REQUEST_TIMEOUT | StatusCode::SERVICE_UNAVAILABLE => ErrorKind::Unavailable,
            _ => ErrorKind::InvalidArgument,
        };
        Self::with_kind(status, kind, reason.into())
    }

    /// For the error of a call to the cluster, which the status does not identify.
    pub(crate) fn with_kind(status: StatusCode, kind: ErrorKind, reason: String) -> Self {
        Self { status, kind, reason: truncate_middle(reason) }
    }

    pub(crate) fn into_response(self) -> Response {
        let body = format!("{}\n", error_json(self.kind, &self.reason));
        let mut response = respond(self.status, "application/json", body);
        let advice = match self.status {
            StatusCode::UNAUTHORIZED => Some((WWW_AUTHENTICATE, "Bearer")),
            StatusCode::UNSUPPORTED_MEDIA_TYPE => Some((ACCEPT_ENCODING, "identity")),
            StatusCode::SERVICE_UNAVAILABLE => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        // A cache may keep a 404 unless it is told otherwise (RFC 9110 §15.1).
        for (name, value) in advice.into_iter().chain([(CACHE_CONTROL, "no-store")]) {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// An error as HTTP and `--json` report it.
#[must_use]
pub fn error_json(kind: ErrorKind, message: &str) -> Value {
    json!({"error": message, "code": kind.code(), "effect": kind.effect().name(), "retryable": kind.is_retryable()})
}

/// Shortens a long error message by cutting out its middle, where it quotes the caller's input. This keeps the cause at
/// its start and the remedy at its end.
pub(crate) fn truncate_middle(text: String) -> String {
    const BYTES_KEPT_PER_END: usize = 320;
    if text.len() <= 2 * BYTES_KEPT_PER_END + " ... ".len() {
        return text;
    }
    let boundary =
        |from| (from..text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    format!(
        "{} ... {}",
        &text[..boundary(BYTES_KEPT_PER_END)],
        &text[boundary(text.len() - BYTES_KEPT_PER_END)..]
    )
}

pub(crate) fn respond(status: StatusCode, content_type: &'static str, body: String) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The value of the first header with this name; empty if it is not ASCII. A name that is given as text is parsed at
/// every call, so those that each request looks up are statics.
pub(crate) fn header(request: &Request, name: impl AsHeaderName) -> Option<&str> {
    request.headers().get(name).map(ascii_or_empty)
}

/// Faster on long values than `to_str`, which looks at one byte at a time.
fn ascii_or_empty(value: &HeaderValue) -> &str {
    // A header's value has no control characters but tabs.
    str::from_utf8(value.as_bytes()).ok().filter(|text| text.is_ascii()).unwrap_or_default()
}

pub(crate) fn is_encrypted(request: &Request) -> bool {
    request.arrival.is_encrypted
}

/// Whether a header has an AWS signature, valid or not.
pub(crate) fn is_signed(request: &Request) -> bool {
    header(request, AUTHORIZATION).is_some_and(|value| value.starts_with("AWS4-"))
}

/// The bearer token of a request.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<[u8; 32]> {
    let (scheme, digits) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let mut token = [0; 32];
    hex::decode_to_slice(digits.trim(), &mut token).ok()?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_reads_as_the_library_would_read_it() {
        let singles = (0..=255).map(|byte| vec![b'a', byte]);
        for bytes in singles.chain(["é".into()]) {
            let Ok(value) = HeaderValue::from_bytes(&bytes) else { continue };
            assert_eq!(ascii_or_empty(&value), value.to_str().unwrap_or_default());
        }
    }
}
