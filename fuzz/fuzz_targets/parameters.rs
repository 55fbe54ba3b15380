//! See `fuzz::parameters`.
#![no_main]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::parameters::run(bytes));
