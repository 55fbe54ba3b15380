//! Serves the page's files, under headers that confine them. Next: `node::cli::console_page`, which has the files.

use crate::http::exchange::{Response, respond};
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue};

/// Only this node's files run, no other site may frame them, and the browser refuses to parse a string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Finds the page's file at a path: its content type and its text. The files are public: they hold nothing of the cluster.
pub type Files = fn(&str) -> Option<(&'static str, &'static str)>;

pub(super) fn file(files: Files, path: &str) -> Option<Response> {
    files(path).map(|(kind, text)| confined(kind, text.to_owned()))
}

pub(super) fn confined(kind: &'static str, body: String) -> Response {
    let mut response = respond(StatusCode::OK, kind, body);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
