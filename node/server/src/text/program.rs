//! The name of the server's program, for messages.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The program name to use in printed commands: `node` in a source checkout, and `posthasted` when installed, to avoid
/// a clash with Node.js.
pub fn program() -> &'static str {
    let called = std::env::args_os().next().unwrap_or_default();
    if Path::new(&called).file_stem() == Some("node".as_ref()) { "node" } else { "posthasted" }
}

static IS_COMMAND_LINE: AtomicBool = AtomicBool::new(false);

/// Declares that this process is the server's own program, and not one that embeds a node.
pub fn set_command_line() {
    IS_COMMAND_LINE.store(true, Ordering::Relaxed);
}

/// How to add this process's node to a cluster. `flags` follow the server's command.
pub(crate) fn join_instruction(flags: &str) -> String {
    match IS_COMMAND_LINE.load(Ordering::Relaxed) {
        true => format!("run `{} join{flags}`", program()),
        false => "start it with `joining` or `DataDirectory::join`".to_owned(),
    }
}
