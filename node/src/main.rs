//! The `node` binary of the checkout. The installed binary is `posthasted`: see node/posthaste.
//!
//! Next: [`node::cli`], which implements it.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    node::cli::main()
}
