//! Measures flush latency for each way of writing a segment: the basis for the design of the log writer.
//!
//! Writes small, medium and large flushes to one file per write strategy, in rotating order, so that other load on the
//! machine affects all strategies alike; compares medians within the run. The cost of preparing a file, such as filling
//! it with zeros, is reported separately. Needs no privileges.
//!
//! The store pre-fills a segment only when flushes are small; docs/internals/decisions.md#log-and-disk says why.
//!
//! ```text
//! cargo run --release -p node --example flush -- DIRECTORY [ROUNDS]
//! ```

#[cfg(target_os = "linux")]
mod linux;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    #[cfg(target_os = "linux")]
    return linux::run();
    #[cfg(not(target_os = "linux"))]
    Err("this benchmark compares system calls of Linux, and runs only there".into())
}
