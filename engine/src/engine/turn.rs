//! The work budgets (*rations*) of a turn, and the count of the work done in it.
//!
//! A member with much to apply or to answer, as after a restart, must still answer heartbeats. So entries and queries
//! are handled in *steps* (a command, a query, the passing of time) until the turn's ration is spent, and the next turn
//! follows at once. Next: `apply` and `read`, which spend the rations, and `work` for the units.

use super::Engine;
use crate::limits::bounds::{APPLY_BYTES_PER_TURN, APPLY_WORK_PER_TURN};
use crate::state_machine::StateMachine;
use crate::work::Work;

/// The steps of one kind in this turn.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Steps {
    units: u64,
    /// The largest work allowance of any one step. Only the last step can exceed the turn's ration, so allowances are
    /// not summed.
    allowed_max: u64,
}

impl Steps {
    /// Adds a step in which `work` was done.
    #[inline]
    pub(super) fn add(&mut self, work: Work) {
        self.units += work.units + 1;
        self.allowed_max = self.allowed_max.max(work.allowed + 1);
    }

    pub(super) fn units(&self) -> u64 {
        self.units
    }

    #[inline]
    pub(super) fn is_spent(&self) -> bool {
        APPLY_WORK_PER_TURN.is_reached_by(self.units)
    }

    /// Whether twice the ration is spent. An entry in progress may go on until then, so that only expensive entries are
    /// split across turns.
    #[inline]
    pub(super) fn is_double_ration_spent(&self) -> bool {
        APPLY_WORK_PER_TURN.is_reached_by(self.units / 2)
    }
}

/// What this turn has spent.
#[derive(Default, Debug)]
pub(super) struct Turn {
    pub(super) applied_bytes: usize,
    /// Whether this turn resumed a paused entry. It then begins no other, because queries and snapshots run only
    /// between entries.
    pub(super) has_resumed: bool,
    pub(super) applying: Steps,
    pub(super) querying: Steps,
    other: Work,
}

impl Turn {
    pub(super) fn may_begin_entry(&self) -> bool {
        !self.has_resumed
            && !self.applying.is_spent()
            && !APPLY_BYTES_PER_TURN.is_reached_by(self.applied_bytes)
    }
}

impl<S: StateMachine> Engine<S> {
    /// Adds what the state machine has done outside the steps of a turn.
    pub(super) fn collect_work(&mut self) {
        self.turn.other += self.machine.take_work();
    }

    /// Charges work that has a bound of its own, such as an input.
    #[inline]
    pub(crate) fn charge_bounded(&mut self, units: u64) {
        self.turn.other += Work::bounded(units);
    }

    /// Discards the work metered between two turns, such as by a driver that inspects the state machine.
    pub(crate) fn discard_work(&mut self) {
        self.machine.take_work();
        self.work.take();
    }

    /// Totals this turn's work and resets the rations. Inputs before the next `Input::Turn` count towards that next
    /// turn.
    pub(super) fn end_turn(&mut self) {
        self.collect_work();
        let Turn { applying, querying, mut other, .. } = core::mem::take(&mut self.turn);
        for Steps { units, allowed_max } in [applying, querying] {
            other += Work { units, allowed: allowed_max };
        }
        other += self.work.take();
        self.turn_work = other;
    }

    /// The work of the last turn, with the inputs before it.
    pub(crate) fn turn_work(&self) -> Work {
        self.turn_work
    }
}
