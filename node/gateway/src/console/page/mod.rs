//! The console's page, built into the binary and served with restrictive security headers. Next: `main.js`.

use crate::exchange::{Response, respond};
use crate::setting_table::SettingTable;
use client::QueueSettings;
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// The Content-Security-Policy: only this node's files run, no other site may frame them, and the browser refuses to
/// parse a string as markup.
const CSP_HEADER_VALUE: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";
const SCRIPT_CONTENT_TYPE: &str = "text/javascript; charset=utf-8";

/// The table of queue settings, from which `settings.js` builds its forms and lists.
static SETTINGS: LazyLock<String> = LazyLock::new(|| {
    let (mut settings, mut defaults) = (QueueSettings::default(), json!({}));
    settings.add_to_json(&mut defaults);
    let rows = QueueSettings::SETTINGS.iter().map(|it| {
        let (kind, default) = ((it.field)(&mut settings).value_name(), &defaults[it.json_name]);
        json!({"name": it.name, "field": it.json_name, "kind": kind, "default": default, "help": it.help})
    });
    Value::from_iter(rows).to_string()
});

/// Serves a static file, without authentication: the files contain no cluster data. `base` is their URL prefix as the
/// browser sees it.
pub(super) fn file(path: &str, base: &str) -> Option<Response> {
    let (kind, text) = find(path)?;
    if kind != HTML_CONTENT_TYPE || base.is_empty() {
        return Some(response_with_security_headers(kind, text.to_owned()));
    }
    // Relative links would resolve outside `base` if the page's URL has no trailing slash.
    Some(response_with_security_headers(kind, text.replace("=\"./", &format!("=\"{base}/"))))
}

pub(super) fn response_with_security_headers(kind: &'static str, body: String) -> Response {
    let mut response = respond(StatusCode::OK, kind, body);
    response
        .headers_mut()
        .insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP_HEADER_VALUE));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The content type and the text of the file at a path.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" | "/console" => (HTML_CONTENT_TYPE, include_str!("index.html")),
        "/console/style.css" => ("text/css; charset=utf-8", include_str!("style.css")),
        "/console/icon.svg" => ("image/svg+xml", include_str!("icon.svg")),
        "/console/actions.js" => (SCRIPT_CONTENT_TYPE, include_str!("actions.js")),
        "/console/api.js" => (SCRIPT_CONTENT_TYPE, include_str!("api.js")),
        "/console/cluster.js" => (SCRIPT_CONTENT_TYPE, include_str!("cluster.js")),
        "/console/depth.js" => (SCRIPT_CONTENT_TYPE, include_str!("depth.js")),
        "/console/dialog.js" => (SCRIPT_CONTENT_TYPE, include_str!("dialog.js")),
        "/console/dom.js" => (SCRIPT_CONTENT_TYPE, include_str!("dom.js")),
        "/console/dropped.js" => (SCRIPT_CONTENT_TYPE, include_str!("dropped.js")),
        "/console/format.js" => (SCRIPT_CONTENT_TYPE, include_str!("format.js")),
        "/console/jobs.js" => (SCRIPT_CONTENT_TYPE, include_str!("jobs.js")),
        "/console/losses.js" => (SCRIPT_CONTENT_TYPE, include_str!("losses.js")),
        "/console/main.js" => (SCRIPT_CONTENT_TYPE, include_str!("main.js")),
        "/console/message.js" => (SCRIPT_CONTENT_TYPE, include_str!("message.js")),
        "/console/messages.js" => (SCRIPT_CONTENT_TYPE, include_str!("messages.js")),
        "/console/parts.js" => (SCRIPT_CONTENT_TYPE, include_str!("parts.js")),
        "/console/queue.js" => (SCRIPT_CONTENT_TYPE, include_str!("queue.js")),
        "/console/queues.js" => (SCRIPT_CONTENT_TYPE, include_str!("queues.js")),
        "/console/receivers.js" => (SCRIPT_CONTENT_TYPE, include_str!("receivers.js")),
        "/console/route.js" => (SCRIPT_CONTENT_TYPE, include_str!("route.js")),
        "/console/schedules.js" => (SCRIPT_CONTENT_TYPE, include_str!("schedules.js")),
        "/console/search.js" => (SCRIPT_CONTENT_TYPE, include_str!("search.js")),
        "/console/settings.js" => (SCRIPT_CONTENT_TYPE, include_str!("settings.js")),
        "/console/settings.json" => ("application/json", &SETTINGS),
        "/console/tenants.js" => (SCRIPT_CONTENT_TYPE, include_str!("tenants.js")),
        "/console/topics.js" => (SCRIPT_CONTENT_TYPE, include_str!("topics.js")),
        "/console/users.js" => (SCRIPT_CONTENT_TYPE, include_str!("users.js")),
        _ => return None,
    })
}
