//! The bounds that the simulated run on this thread has lowered, and those that it has reached.

// `std` is needed only for the thread-local: each simulated run has one thread, and runs execute in parallel.
extern crate std;

use alloc::collections::{BTreeMap, BTreeSet};
use core::cell::RefCell;
use core::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
struct SimulationBounds {
    values: BTreeMap<&'static str, u64>,
    reached: BTreeSet<&'static str>,
}

/// Whether this process has started any simulated run. A workspace build links this module into the production binaries
/// too, and this flag lets them skip the thread-local lookup.
static IS_SIMULATOR: AtomicBool = AtomicBool::new(false);

std::thread_local! {
    static RUN: RefCell<Option<SimulationBounds>> = const { RefCell::new(None) };
}

/// Keeps bounds lowered on this thread until it is dropped.
#[must_use]
pub struct LoweredBoundsGuard {
    outer: Option<SimulationBounds>,
}

impl LoweredBoundsGuard {
    /// Overrides the named limits with these values on this thread. All other limits keep their defaults.
    pub fn new(values: impl IntoIterator<Item = (&'static str, u64)>) -> Self {
        IS_SIMULATOR.store(true, Ordering::Relaxed);
        let run = SimulationBounds {
            values: values.into_iter().collect(),
            ..SimulationBounds::default()
        };
        Self { outer: RUN.replace(Some(run)) }
    }
}

impl Drop for LoweredBoundsGuard {
    fn drop(&mut self) {
        RUN.set(self.outer.take());
    }
}

/// The names of the limits that the simulation on this thread has hit so far, whether or not they were lowered.
#[must_use]
pub fn reached_limit_names() -> BTreeSet<&'static str> {
    RUN.with_borrow(|run| run.as_ref().map(|run| run.reached.clone()).unwrap_or_default())
}

#[inline]
pub(super) fn is_simulator() -> bool {
    IS_SIMULATOR.load(Ordering::Relaxed)
}

#[cold]
pub(super) fn lowered_value(name: &str) -> Option<u64> {
    RUN.with_borrow(|run| run.as_ref()?.values.get(name).copied())
}

#[cold]
pub(super) fn note_reached(name: &'static str) {
    RUN.with_borrow_mut(|run| run.as_mut().map(|run| run.reached.insert(name)));
}
