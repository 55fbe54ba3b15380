//! The `node` binary of the checkout. The installed binary is `posthasted`: see node/posthaste.
//!
//! Next: [`node::cli`], which implements it.

#[cfg(feature = "mimalloc")]
node::main_with_mimalloc!();

#[cfg(not(feature = "mimalloc"))]
fn main() -> std::process::ExitCode {
    node::cli::main()
}
