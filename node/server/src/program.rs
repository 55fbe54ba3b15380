//! The name of the server's program, for messages.

use std::path::Path;

/// The program name for printed commands: `node` in a checkout, `posthasted` when installed, where `node` is Node.js.
pub fn program() -> &'static str {
    let called = std::env::args_os().next().unwrap_or_default();
    if Path::new(&called).file_stem() == Some("node".as_ref()) { "node" } else { "posthasted" }
}
