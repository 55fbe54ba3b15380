//! Tests a [`Driver`] and its log store by deterministic simulation.
//!
//! A seed chooses a group of one to five members and two spares, their limits, and five seconds of requests and faults.
//! Then the faults end, and the group must converge. The kit sees only what crosses a [`Host`](super::ports::Host), and
//! brings its own state machine. It never looks into messages or files.
//!
//! Next: `world` for the faults, `disk` for what a power failure leaves, `oracle` for the checks.

mod disk;
mod failure;
mod host;
mod network;
mod oracle;
mod world;

pub use failure::{Check, Failure, Report};

use super::ports::Driver;
use world::World;

/// Runs the driver once for each seed. The same seed gives the same run, if the driver is deterministic.
///
/// # Errors
/// The first run that fails a check, or in which the driver panics.
pub fn check<D: Driver>(seeds: impl IntoIterator<Item = u64>) -> Result<Report, Failure> {
    let mut report = Report::default();
    for seed in seeds {
        World::<D>::new(seed, &mut report).run()?;
    }
    Ok(report)
}
