//! Parses and writes text for people.

pub mod addresses;
#[doc(hidden)]
pub mod escape;
pub mod program;
pub mod quantities;
pub mod shell;
#[doc(hidden)]
pub mod time_findings;
