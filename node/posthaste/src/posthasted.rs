//! `posthasted`, the server. It is the same program as `node`, under a name that does not clash with Node.js.

node::main_with_mimalloc!();
