//! The console's page, built into the binary. Next: `main.js`, and `server::http::console` for the state that it shows.

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The content type and the text of the file at a path.
pub(super) fn file(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" | "/console" => ("text/html; charset=utf-8", include_str!("index.html")),
        "/console/style.css" => ("text/css; charset=utf-8", include_str!("style.css")),
        "/console/icon.svg" => ("image/svg+xml", include_str!("icon.svg")),
        "/console/actions.js" => (SCRIPT, include_str!("actions.js")),
        "/console/api.js" => (SCRIPT, include_str!("api.js")),
        "/console/cluster.js" => (SCRIPT, include_str!("cluster.js")),
        "/console/dom.js" => (SCRIPT, include_str!("dom.js")),
        "/console/format.js" => (SCRIPT, include_str!("format.js")),
        "/console/main.js" => (SCRIPT, include_str!("main.js")),
        "/console/parts.js" => (SCRIPT, include_str!("parts.js")),
        "/console/queue.js" => (SCRIPT, include_str!("queue.js")),
        "/console/queues.js" => (SCRIPT, include_str!("queues.js")),
        "/console/route.js" => (SCRIPT, include_str!("route.js")),
        _ => return None,
    })
}
