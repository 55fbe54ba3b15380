//! See `fuzz::forwarded`.
#![no_main]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::forwarded::run(bytes));
