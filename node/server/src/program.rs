//! The name of the server's program, for messages.

use std::path::Path;

/// The program name to use in printed commands: `node` in a source checkout, and `posthasted` when installed, to avoid
/// a clash with Node.js.
pub fn program() -> &'static str {
    let called = std::env::args_os().next().unwrap_or_default();
    if Path::new(&called).file_stem() == Some("node".as_ref()) { "node" } else { "posthasted" }
}
