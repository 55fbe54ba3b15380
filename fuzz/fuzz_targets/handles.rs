//! See `fuzz::handles`.
#![no_main]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::handles::run(bytes));
