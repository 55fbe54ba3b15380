//! Gives free memory back to the system, off the node's thread.
//!
//! Left to itself, mimalloc returns all that was freed in the last seconds in one call, on whichever thread allocates
//! next. After a large purge that would stall the node for tens of milliseconds. The library links no allocator: a
//! binary brings it with [`main_with_mimalloc!`](crate::main_with_mimalloc).

use std::sync::OnceLock;
use std::time::Duration;

const COLLECT_EVERY: Duration = Duration::from_secs(2);

static HOOKS: OnceLock<AllocatorHooks> = OnceLock::new();

/// Control of the binary's global allocator.
#[derive(Clone, Copy, Debug)]
pub struct AllocatorHooks {
    /// Stops the allocator from returning memory to the system by itself.
    pub disable_timed_release: fn(),
    /// Returns this thread's empty pages to the process-wide pool, without a system call.
    pub collect_thread: fn(),
    /// Returns all free memory to the system.
    pub release: fn(),
}

impl AllocatorHooks {
    /// Lets nodes of this process control the allocator.
    pub fn install(self) {
        // A huge page stays resident while any byte of it is in use.
        server::platform::disable_huge_pages();
        HOOKS.get_or_init(|| self);
    }
}

/// Defines the server's `main`, with mimalloc as the allocator. A macro, so that only the binary names that crate.
#[doc(hidden)]
#[macro_export]
macro_rules! main_with_mimalloc {
    () => {
        #[global_allocator]
        static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

        fn main() -> std::process::ExitCode {
            use mimalloc::{collect, option_set, sys};
            option_set(sys::mi_option_allow_thp, 0);
            let hooks = $crate::cli::AllocatorHooks {
                disable_timed_release: || {
                    option_set(sys::mi_option_purge_delay, std::ffi::c_long::MAX);
                    option_set(sys::mi_option_arena_purge_immediate_size, std::ffi::c_long::MAX);
                },
                collect_thread: || collect(false),
                release: || collect(true),
            };
            hooks.install();
            $crate::cli::main()
        }
    };
}

/// Disables the allocator's timed release of memory, and returns free memory from a blocking thread instead.
pub(super) async fn release_free_memory_periodically() {
    let Some(hooks) = HOOKS.get() else { return };
    (hooks.disable_timed_release)();
    loop {
        tokio::time::sleep(COLLECT_EVERY).await;
        (hooks.collect_thread)();
        // A failure means that the runtime is stopping.
        let _ = tokio::task::spawn_blocking(hooks.release).await;
    }
}
