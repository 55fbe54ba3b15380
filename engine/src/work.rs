//! The work meter: what a turn has done, in units that do not depend on the processor.
//!
//! One unit is roughly the cost of handling one message in the state. Loops *charge* the work that they do. Separately,
//! code that knows a loop's bound (the size of a request, the ration of an entry) *allows* the work that this bound
//! permits. So an unbounded loop shows up as work that was charged but not allowed. Next: `engine::turn` for the
//! rations of a turn.

use crate::limits::bounds::APPLY_WORK_PER_TURN;
use core::ops::AddAssign;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Bytes whose copying or hashing counts as one unit.
pub const BYTES_PER_UNIT: usize = 256;

/// The most units that one message costs in one step, including all the work that it triggers.
const UNITS_PER_ITEM_MAX: u64 = 8;

/// An amount of work.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Work {
    /// All work that was charged, in units.
    pub units: u64,
    /// The part of `units` that a known bound covers, such as the size of a request.
    pub allowed: u64,
}

impl Work {
    /// Work that a known bound covers entirely.
    #[must_use]
    pub fn bounded(units: u64) -> Self {
        Self { units, allowed: units }
    }

    /// For the work of one turn: the most units that it may have, under the bounds in force.
    #[must_use]
    pub fn max(self) -> u64 {
        self.allowed + turn_ration()
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        self.units += other.units;
        self.allowed += other.allowed;
    }
}

/// The units that a turn may take beyond what was allowed: two rations for entries, and one for queries.
#[must_use]
pub fn turn_ration() -> u64 {
    3 * APPLY_WORK_PER_TURN.get()
}

/// Counts work, also that of methods that take `&self`.
// Atomics keep the owner `Sync`. One thread charges, so a plain load and store do.
#[derive(Default, Debug)]
pub(crate) struct Meter {
    units: AtomicU64,
    allowed: AtomicU64,
}

impl Meter {
    #[inline]
    pub(crate) fn charge(&self, units: u64) {
        self.units.store(self.units.load(Relaxed).wrapping_add(units), Relaxed);
    }

    /// Adds the allowance for `items` messages or records, a count that a known bound limits.
    #[inline]
    pub(crate) fn allow(&self, items: u64) {
        let units = items.saturating_mul(UNITS_PER_ITEM_MAX);
        self.allowed.store(self.allowed.load(Relaxed).saturating_add(units), Relaxed);
    }

    /// Charges the work of a loop over `items` items, and adds the allowance for at most `ration` of them.
    #[inline]
    pub(crate) fn charge_rationed(&self, items: u64, ration: u64) {
        self.charge(items);
        self.allow(items.min(ration));
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Work {
        let units = core::mem::take(self.units.get_mut());
        Work { units, allowed: core::mem::take(self.allowed.get_mut()).min(units) }
    }
}
