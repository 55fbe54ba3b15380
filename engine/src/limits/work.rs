//! The work meter: counts the work of one event loop turn, in units that do not depend on the processor.
//!
//! One unit is roughly the cost of handling one message in the state. Loops *charge* the work that they do. Separately,
//! code that knows a loop's bound (the size of a request, the work budget of an entry) *allows* the work that this
//! bound permits. So an unbounded loop shows up as work that was charged but not allowed. Next: `engine::turn` for the
//! work budgets of a turn.

use crate::limits::bounds::APPLY_WORK_PER_TURN;
use core::ops::AddAssign;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Copying or hashing this many bytes counts as one unit of work.
pub const BYTES_PER_UNIT: usize = 256;

/// The most work units that handling one message may cost in one step, including all the work that it triggers.
const UNITS_PER_ITEM_MAX: u64 = 8;

/// An amount of work.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WorkAmount {
    /// All work that was charged, in units.
    pub units: u64,
    /// The part of `units` that is known to be bounded, for example by the size of a request.
    pub allowed: u64,
}

impl WorkAmount {
    /// Creates an amount of work that is all known to be bounded: `allowed` equals `units`.
    #[must_use]
    pub fn from_bounded_units(units: u64) -> Self {
        Self { units, allowed: units }
    }

    /// The upper limit for `units` in one event loop turn: the work known to be bounded (`allowed`) plus the per-turn
    /// budget.
    #[must_use]
    pub fn units_max(self) -> u64 {
        self.allowed + turn_work_budget()
    }
}

impl AddAssign for WorkAmount {
    fn add_assign(&mut self, other: Self) {
        self.units += other.units;
        self.allowed += other.allowed;
    }
}

/// The work units that one event loop turn may use on top of [`WorkAmount::allowed`]: twice `APPLY_WORK_PER_TURN` for
/// applying entries, and once more for queries.
#[must_use]
pub fn turn_work_budget() -> u64 {
    3 * APPLY_WORK_PER_TURN.get()
}

/// A work counter with interior mutability, so that methods that take `&self` can add to it.
// The fields are atomic only to keep the owning type `Sync`. One thread updates them, so a plain load and store
// suffice.
#[derive(Default, Debug)]
pub struct WorkMeter {
    units: AtomicU64,
    allowed: AtomicU64,
}

impl WorkMeter {
    /// Counts work that was done.
    #[inline]
    pub fn charge(&self, units: u64) {
        self.units.store(self.units.load(Relaxed).wrapping_add(units), Relaxed);
    }

    /// Adds the worst-case cost of `items` messages or records to this turn's work limit. `items` itself must be
    /// bounded.
    #[inline]
    pub fn add_allowance(&self, items: u64) {
        let units = items.saturating_mul(UNITS_PER_ITEM_MAX);
        self.allowed.store(self.allowed.load(Relaxed).saturating_add(units), Relaxed);
    }

    /// Counts the work of a loop over `items` items, and raises this turn's work limit by the cost of at most `ration`
    /// items, the loop's budget.
    #[inline]
    pub fn charge_with_limit(&self, items: u64, ration: u64) {
        self.charge(items);
        self.add_allowance(items.min(ration));
    }

    /// The work since the last call.
    #[inline]
    pub fn take_work(&mut self) -> WorkAmount {
        let units = core::mem::take(self.units.get_mut());
        WorkAmount { units, allowed: core::mem::take(self.allowed.get_mut()).min(units) }
    }
}
