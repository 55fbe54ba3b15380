//! Requests and responses, as every route sees them.

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{
    AUTHORIZATION, AsHeaderName, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};

/// A request with its whole body.
pub(super) type Request = hyper::Request<Bytes>;
pub(super) type Response = hyper::Response<String>;

/// How a request arrived; an extension of each.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) is_encrypted: bool,
    pub(super) local: std::net::SocketAddr,
    pub(super) remote: std::net::SocketAddr,
}

/// Why the listener does not serve a request.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) status: StatusCode,
    pub(super) reason: String,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status, reason: reason.into() }
    }

    pub(super) fn into_response(self) -> Response {
        let body = format!("{}\n", serde_json::json!({ "error": self.reason }));
        let mut response = respond(self.status, "application/json", body);
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

pub(super) fn respond(status: StatusCode, content_type: &'static str, body: String) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The first header of this name; empty if it is not ASCII.
pub(super) fn header(request: &Request, name: impl AsHeaderName) -> Option<&str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

pub(super) fn arrival(request: &Request) -> Arrival {
    *request.extensions().get().expect("its connection adds it to every request")
}

pub(super) fn is_encrypted(request: &Request) -> bool {
    arrival(request).is_encrypted
}

/// Whether a header has an AWS signature, valid or not.
pub(super) fn is_signed(request: &Request) -> bool {
    header(request, AUTHORIZATION).is_some_and(|value| value.starts_with("AWS4-"))
}
