//! See `fuzz::forms`.
#![no_main]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::forms::run(bytes));
