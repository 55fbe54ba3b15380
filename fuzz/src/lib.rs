//! Fuzz targets: each module turns the fuzzer's bytes into a test case and asserts its properties.
//!
//! The binaries in `fuzz_targets/` only call `run` in the module of the same name, so that
//! the same code can be fed a saved input in a debugger. `fuzz/smoke` builds and runs them all; see
//! `docs/internals/testing.md#longer-searches`.
#![forbid(unsafe_code)]

pub mod cluster;
mod filters;
pub mod forms;
pub mod forwarded;
pub mod frames;
pub mod handles;
mod host;
pub mod hostile;
mod http;
pub mod messages;
pub mod parameters;
pub mod recovery;
pub mod restore;
pub mod signatures;
pub mod time_servers;
pub mod values;
