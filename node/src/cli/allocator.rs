//! Gives free memory back to the system, off the node's thread.
//!
//! Left to itself, mimalloc returns all that was freed in the last seconds in one call, on whichever thread allocates
//! next. After a large purge that would stall the node for tens of milliseconds. The library links no allocator: a
//! binary brings it with [`main_with_mimalloc!`](crate::main_with_mimalloc).

use server::memory::{MemoryPort, SystemMemory};
use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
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
    /// Under a limit that counts mapped memory, replaces this process by one with these environment variables, unless they
    /// are set. An allocator maps its first arena before `main`, and may leave no room for the stacks of threads.
    pub fn restart_if_mapped_memory_is_limited(variables: &[(&str, &str)]) {
        let mut unset =
            variables.iter().copied().filter(|(name, _)| env::var_os(name).is_none()).peekable();
        let is_limited = SystemMemory.resource_limits().iter().any(Option::is_some);
        let mut args = env::args_os();
        if is_limited
            && unset.peek().is_some()
            && let (Ok(program), Some(name)) = (env::current_exe(), args.next())
        {
            // If that fails, this process runs with the arena that it has.
            let _ = Command::new(program).arg0(name).args(args).envs(unset).exec();
        }
    }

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
            $crate::cli::AllocatorHooks::restart_if_mapped_memory_is_limited(&[
                ("MIMALLOC_ARENA_EAGER_COMMIT", "0"),
                ("MIMALLOC_PAGE_COMMIT_ON_DEMAND", "1"),
                // By default both allocators reserve as much address space as they can get, and leave none for stacks.
                ("MIMALLOC_ARENA_RESERVE", "32MiB"),
                ("MALLOC_ARENA_MAX", "1"),
                ("RUST_MIN_STACK", "1048576"),
            ]);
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
