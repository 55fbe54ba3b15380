//! The `posthaste` command line: see `cli`.

#[cfg(not(feature = "sim"))]
mod cli;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(not(feature = "sim"))]
fn main() -> std::process::ExitCode {
    // Asks for no huge pages. Unlike the server, it does not disable them: the children of `work` would inherit that.
    mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 0);
    cli::main()
}

/// A simulator build has no real clock or network, so it cannot run commands.
#[cfg(feature = "sim")]
fn main() -> std::process::ExitCode {
    eprintln!("this build of posthaste is for the simulator; build it without feature `sim`");
    std::process::ExitCode::FAILURE
}
