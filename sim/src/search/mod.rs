//! Finding failures and making them small: the guided search, its corpus, shrinking, and mutation testing.

pub mod determinism;
pub(crate) mod explore;
#[cfg(feature = "cli")]
pub mod mutants;
pub mod shrink;
pub mod watchdog;
