//! `posthasted`, the server. It is the same program as `node`, under a name that does not clash with Node.js.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    node::cli::main()
}
