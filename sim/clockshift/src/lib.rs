//! Shifts the system clock of one thread, so that simulated nodes in one process disagree about the date.
//!
//! A program that links this crate gets its `clock_gettime` in place of glibc's. On other systems, and in static
//! builds, a [`Shift`] has no effect.

use std::cell::Cell;

thread_local! {
    static SECONDS: Cell<u64> = const { Cell::new(0) };
}

/// While it lives, this thread's system clock is ahead. Monotonic clocks are not.
#[derive(Debug)]
#[must_use]
pub struct Shift {
    earlier_seconds: u64,
}

impl Shift {
    /// Ahead of the true clock by `seconds`.
    pub fn by_seconds(seconds: u64) -> Self {
        Self { earlier_seconds: SECONDS.replace(seconds) }
    }
}

impl Drop for Shift {
    fn drop(&mut self) {
        SECONDS.set(self.earlier_seconds);
    }
}

#[cfg(all(
    target_os = "linux",
    target_env = "gnu",
    target_pointer_width = "64",
    not(target_feature = "crt-static")
))]
mod glibc {
    use libc::{c_int, c_void, clockid_t, timespec};
    use std::sync::atomic::{AtomicPtr, Ordering};

    type ClockGettime = unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int;

    /// No lock guards it, because allocators read the clock too.
    static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

    /// # Safety
    /// `time` is valid for a write.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        let mut original = ORIGINAL.load(Ordering::Relaxed);
        if original.is_null() {
            // SAFETY: the name is a C string.
            original = unsafe { libc::dlsym(libc::RTLD_NEXT, c"clock_gettime".as_ptr()) };
            ORIGINAL.store(original, Ordering::Relaxed);
        }
        // SAFETY: glibc has this function, with this signature, and the caller keeps its contract.
        let result =
            unsafe { std::mem::transmute::<*mut c_void, ClockGettime>(original)(clock, time) };
        if result == 0 && matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE) {
            // SAFETY: the call has written `time`.
            unsafe { (*time).tv_sec += super::SECONDS.get().cast_signed() };
        }
        result
    }
}
