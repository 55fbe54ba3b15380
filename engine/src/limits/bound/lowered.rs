//! The bounds that the simulated run on this thread has lowered, and those that it has reached.

// `std` is needed only for the thread-local: each simulated run has one thread, and runs execute in parallel.
extern crate std;

use alloc::collections::{BTreeMap, BTreeSet};
use core::cell::RefCell;
use core::sync::atomic::{AtomicBool, Ordering};
use hashbrown::HashTable;

/// The name of a bound. Bounds are looked up many times in a turn, so they go by a hash that the compiler computes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Name {
    pub(super) hash: u64,
    text: &'static str,
}

impl Name {
    pub(super) const fn new(text: &'static str) -> Self {
        // FNV-1a.
        let (mut hash, mut rest) = (0xcbf2_9ce4_8422_2325_u64, text.as_bytes());
        while let [byte, others @ ..] = rest {
            (hash, rest) = ((hash ^ *byte as u64).wrapping_mul(0x100_0000_01b3), others);
        }
        Self { hash, text }
    }
}

#[derive(Default)]
struct SimulationBounds {
    /// The lowered values by the hash of their name.
    values: HashTable<(u64, u64)>,
    reached: BTreeMap<u64, &'static str>,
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
        let mut run = SimulationBounds::default();
        for (name, value) in values {
            let hash = Name::new(name).hash;
            run.values.entry(hash, |it| it.0 == hash, |it| it.0).insert((hash, value));
        }
        Self { outer: RUN.replace(Some(run)) }
    }
}

impl Drop for LoweredBoundsGuard {
    fn drop(&mut self) {
        RUN.set(self.outer.take());
    }
}

/// The names of the probes and limits that the simulation on this thread has hit so far, whether or not they were lowered.
#[must_use]
pub fn reached_limit_names() -> BTreeSet<&'static str> {
    RUN.with_borrow(|run| {
        run.as_ref().map(|run| run.reached.values().copied().collect()).unwrap_or_default()
    })
}

/// How many names [`reached_limit_names`] would return.
#[must_use]
pub fn reached_count() -> usize {
    RUN.with_borrow(|run| run.as_ref().map_or(0, |run| run.reached.len()))
}

#[inline]
pub(super) fn is_simulator() -> bool {
    IS_SIMULATOR.load(Ordering::Relaxed)
}

#[cold]
pub(super) fn lowered_value(hash: u64) -> Option<u64> {
    RUN.with_borrow(|run| run.as_ref()?.values.find(hash, |it| it.0 == hash).map(|it| it.1))
}

#[cold]
pub(super) fn note_reached(name: Name) {
    RUN.with_borrow_mut(|run| run.as_mut().map(|run| run.reached.insert(name.hash, name.text)));
}

#[cold]
pub(crate) fn note_probe(name: &'static str) {
    if is_simulator() {
        note_reached(Name::new(name));
    }
}
