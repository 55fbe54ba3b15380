//! Helpers shared by all subcommands: printing, and the number of threads.

use std::io::Write;

/// The requested number of threads, or one per processor.
pub(crate) fn threads(jobs: Option<usize>) -> usize {
    jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Prints a line; returns false if standard output is closed.
pub(crate) fn print_line(line: &str) -> bool {
    writeln!(std::io::stdout(), "{line}").is_ok()
}

/// Rounds to two decimal places, for JSON output.
pub(crate) fn round_to_hundredths(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
