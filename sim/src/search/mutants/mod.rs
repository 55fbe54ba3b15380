//! Mutation testing: plants bugs into a copy of this workspace, and measures how soon the simulator sees each.
//!
//! Owns the catalogue (`sim/mutants/NAME.patch`), the scratch copy, and what is counted. Only the copy has switches for
//! bugs; the workspace is never changed. The simulator that is built from the copy runs as a child process.
//! Next: [`patch`] for patch headers, `sample` for mechanical mutants, [`scratch`] for the copy, `schemata` for the
//! switches, [`hunt`] for the search, [`score`] for the figures, [`command`] for `sim mutants`.

pub mod command;
pub mod hunt;
pub mod patch;
mod sample;
mod schemata;
pub mod score;
pub mod scratch;

use std::path::Path;

/// Why a mutant could not be built or tested. The message says how to fix the problem.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file of the workspace or of the scratch copy cannot be read or written.
    #[error("{what}: {error}")]
    File {
        /// The file and the failed operation.
        what: String,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// A patch's header is incomplete or invalid.
    #[error("{name}.patch: {reason}")]
    Header {
        /// The mutant's name.
        name: String,
        /// What is missing, and how to write it.
        reason: String,
    },
    /// The patch no longer applies.
    #[error(
        "{name}.patch does not apply any more: make the same mistake in the present code.\n{output}"
    )]
    Apply {
        /// The mutant's name.
        name: String,
        /// The output of git.
        output: String,
    },
    /// The patched code does not compile.
    #[error("{name} does not build:\n{output}")]
    Build {
        /// The mutant, or `control`.
        name: String,
        /// The output of Cargo.
        output: String,
    },
    /// A child program behaved unexpectedly.
    #[error("{what}:\n{output}")]
    Program {
        /// The program and what was expected of it.
        what: String,
        /// What it printed.
        output: String,
    },
}

impl Error {
    /// Returns a closure for `map_err` that reports an I/O error as a failure to `verb` the file at `path`.
    fn from_io_error(verb: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let what = format!("cannot {verb} {}", path.display());
        move |error| Self::File { what, error }
    }
}
