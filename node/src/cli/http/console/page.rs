//! The page's files, and the headers that confine them. The files are public: they hold nothing of the cluster.

use crate::cli::http::exchange::{Response, respond};
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue};

/// Only this node's files run, no other site may frame them, and the browser refuses to parse a string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const SCRIPT: &str = "text/javascript; charset=utf-8";

pub(super) fn file(path: &str) -> Option<Response> {
    let (kind, text) = match path {
        "/" | "/console" => ("text/html; charset=utf-8", include_str!("page/index.html")),
        "/console/style.css" => ("text/css; charset=utf-8", include_str!("page/style.css")),
        "/console/icon.svg" => ("image/svg+xml", include_str!("page/icon.svg")),
        "/console/actions.js" => (SCRIPT, include_str!("page/actions.js")),
        "/console/api.js" => (SCRIPT, include_str!("page/api.js")),
        "/console/cluster.js" => (SCRIPT, include_str!("page/cluster.js")),
        "/console/dom.js" => (SCRIPT, include_str!("page/dom.js")),
        "/console/format.js" => (SCRIPT, include_str!("page/format.js")),
        "/console/main.js" => (SCRIPT, include_str!("page/main.js")),
        "/console/parts.js" => (SCRIPT, include_str!("page/parts.js")),
        "/console/queue.js" => (SCRIPT, include_str!("page/queue.js")),
        "/console/queues.js" => (SCRIPT, include_str!("page/queues.js")),
        "/console/route.js" => (SCRIPT, include_str!("page/route.js")),
        _ => return None,
    };
    Some(confined(kind, text.to_owned()))
}

pub(super) fn confined(kind: &'static str, body: String) -> Response {
    let mut response = respond(StatusCode::OK, kind, body);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
