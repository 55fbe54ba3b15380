//! What commands print on standard output.
//!
//! Writes may fail, on a closed pipe or a full disk. By then the command has often created a directory or a cluster, so
//! it runs to its end and reports the failure there.

use super::Failure;
use std::fmt;
use std::io::{ErrorKind, Write};
use std::sync::OnceLock;

/// The first error in writing to standard output.
static FAILURE: OnceLock<String> = OnceLock::new();

/// Prints a line. `println!` and `anstream::println!` panic if the write fails; this does not.
macro_rules! say {
    () => { $crate::cli::print::print(format_args!("")) };
    ($($text:tt)+) => { $crate::cli::print::print(format_args!($($text)+)) };
}

pub(crate) fn print(line: fmt::Arguments<'_>) {
    match writeln!(anstream::stdout(), "{line}") {
        // A closed pipe is not an error: the reader, such as `head`, wants no more output.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            let _ = FAILURE.set(error.to_string());
        }
        Ok(()) | Err(_) => {}
    }
}

/// Fails if any write to standard output has failed.
pub(super) fn check_stdout_writes() -> Result<(), Failure> {
    match FAILURE.get() {
        Some(reason) => {
            Err(format!("cannot write the output: {reason}. The command itself succeeded").into())
        }
        None => Ok(()),
    }
}
