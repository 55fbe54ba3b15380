//! The work budgets of one turn (iteration) of the event loop, and the count of the work done in it.
//!
//! A member with much to apply or to answer, as after a restart, must still answer heartbeats. So entries and queries
//! are handled in *steps* (a command, a query, the passing of time) until the turn's budget is spent, and the next turn
//! follows at once. Next: `apply` and `read`, which spend the budgets, and `work` for the units.

use super::Engine;
use crate::limits::bounds::{APPLY_BYTES_PER_TURN, APPLY_WORK_PER_TURN};
use crate::limits::work::WorkAmount;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;

/// The work done in this turn for one activity: applying entries, or answering queries.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct TurnStepCounter {
    units: u64,
    /// The most work that any single step was allowed by a known limit (see `WorkAmount::allowed`). This is a maximum
    /// and not a sum, because only the last step can overrun the turn's budget.
    allowed_max: u64,
}

impl TurnStepCounter {
    /// Counts one step, such as a command or a query, and the `work` that it took.
    #[inline]
    pub(super) fn add(&mut self, work: WorkAmount) {
        self.units += work.units + 1;
        self.allowed_max = self.allowed_max.max(work.allowed + 1);
    }

    pub(super) fn work_units(&self) -> u64 {
        self.units
    }

    #[inline]
    pub(super) fn is_budget_spent(&self) -> bool {
        APPLY_WORK_PER_TURN.is_reached_by(self.units)
    }

    /// Whether twice the turn's work budget is spent. An entry in progress may go on until then, so that only expensive
    /// entries are split across turns.
    #[inline]
    pub(super) fn has_spent_twice_budget(&self) -> bool {
        APPLY_WORK_PER_TURN.is_reached_by(self.units / 2)
    }
}

/// The work done so far in the current turn of the event loop.
#[derive(Default, Debug)]
pub(super) struct Turn {
    pub(super) applied_bytes: usize,
    /// Whether this turn resumed a paused entry. It then begins no other, because queries and snapshots run only
    /// between entries.
    pub(super) has_resumed: bool,
    pub(super) applying: TurnStepCounter,
    pub(super) querying: TurnStepCounter,
    other: WorkAmount,
}

impl Turn {
    pub(super) fn may_begin_entry(&self) -> bool {
        !self.has_resumed
            && !self.applying.is_budget_spent()
            && !APPLY_BYTES_PER_TURN.is_reached_by(self.applied_bytes)
    }
}

impl<S: StateMachine> Engine<S> {
    /// Adds to this turn's total the work that the state machine did outside of commands and queries.
    pub(super) fn collect_state_machine_work(&mut self) {
        self.turn.other += self.machine.take_work();
    }

    /// Adds work to this turn's total that is limited by other means, such as by the size of an input.
    #[inline]
    pub(crate) fn charge_bounded_work(&mut self, units: u64) {
        self.turn.other += WorkAmount::from_bounded_units(units);
    }

    /// Discards the work metered between two turns, such as by a driver that inspects the state machine.
    pub(crate) fn discard_work(&mut self) {
        self.machine.take_work();
        self.work.take_work();
    }

    /// Totals this turn's work and resets the work budgets. Inputs before the next `Input::Turn` count towards that
    /// next turn.
    pub(super) fn end_turn(&mut self) {
        self.collect_state_machine_work();
        let Turn { applying, querying, mut other, .. } = core::mem::take(&mut self.turn);
        for TurnStepCounter { units, allowed_max } in [applying, querying] {
            other += WorkAmount { units, allowed: allowed_max };
        }
        other += self.work.take_work();
        self.turn_work = other;
    }

    /// The work done in the last turn, including the inputs that preceded its `Input::Turn`.
    pub(crate) fn turn_work(&self) -> WorkAmount {
        self.turn_work
    }
}
