//! The work meter: what a turn has done, in units that do not depend on the processor.
//!
//! A unit is about the handling of one message in the state. Loops *charge* what they do. Apart from that, whoever has
//! a bound for a loop (the size of a request, the ration of an entry) *allows* as much as the bound lets through. So a
//! loop without a bound shows as work that nobody allowed.
//! Next: `engine::turn` for the rations of a turn.

use crate::limits::bounds::APPLY_WORK_PER_TURN;
use core::ops::AddAssign;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Bytes whose copying or hashing counts as one unit.
pub const BYTES_PER_UNIT: usize = 256;

/// The most units that one message costs in one step, with all that it sets off.
const UNITS_PER_ITEM_MAX: u64 = 8;

/// An amount of work.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Work {
    /// All that was done.
    pub units: u64,
    /// The part of `units` that has a bound of its own.
    pub allowed: u64,
}

impl Work {
    /// Work that has a bound of its own.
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

    /// Allows the work for so many messages or records, which a bound has let through.
    #[inline]
    pub(crate) fn allow(&self, items: u64) {
        let units = items.saturating_mul(UNITS_PER_ITEM_MAX);
        self.allowed.store(self.allowed.load(Relaxed).saturating_add(units), Relaxed);
    }

    /// Charges a loop that did `items`, and allows those within its `ration`.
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
