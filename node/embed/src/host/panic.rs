//! Contains the panics of a user's code.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A message may quote a request, so it is cut to this.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The error is the panic's message.
pub(super) fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref().copied());
        text.unwrap_or("without a message").chars().take(MESSAGE_CHARS_MAX).collect()
    })
}
