//! The `posthaste` command line: see `cli`.

#[cfg(not(feature = "sim"))]
mod cli;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(not(feature = "sim"))]
fn main() -> std::process::ExitCode {
    cli::main()
}

/// A simulator build has no real clock or network, so it cannot run commands.
#[cfg(feature = "sim")]
fn main() -> std::process::ExitCode {
    eprintln!("this build of posthaste is for the simulator; build it without feature `sim`");
    std::process::ExitCode::FAILURE
}
