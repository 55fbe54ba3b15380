//! Everything that differs between operating systems. The rest of the server and of the programs needs only POSIX.
//!
//! `linux` and `posix` have the same interface. The feature `portable` selects `posix` on Linux too, so that it can be
//! tested there. Windows is refused by `build.rs`. See docs/reference/platforms.md.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
pub(crate) mod ownership;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod posix;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use posix::*;

#[cfg(test)]
mod tests;
