//! The rations of a turn, and its account of work.
//!
//! A member with much to apply or to answer, as after a restart, must still answer heartbeats. So entries and queries
//! are handled in *steps* (a command, a query, the passing of time) until the turn's ration is spent, and the next turn
//! follows at once. Next: `apply` and `read` spend, `work` has the units.

use super::Engine;
use crate::limits::bounds::{APPLY_BYTES_PER_TURN, APPLY_WORK_PER_TURN};
use crate::state_machine::StateMachine;
use crate::work::Work;

/// The steps of one kind in this turn.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Steps {
    units: u64,
    /// A turn may exceed its ration by its last step, so only one step's bound counts.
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

    /// An entry that is begun gets a second ration, so that only an expensive one is ever split.
    #[inline]
    pub(super) fn is_spent_twice(&self) -> bool {
        APPLY_WORK_PER_TURN.is_reached_by(self.units / 2)
    }
}

/// What this turn has spent.
#[derive(Default, Debug)]
pub(super) struct Turn {
    pub(super) applied_bytes: usize,
    /// A turn that finishes a paused entry begins no other: queries and snapshots need a moment between two.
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

    /// Forgets what was done with the state machine between two turns, by whoever looked at it.
    pub(crate) fn discard_work(&mut self) {
        self.machine.take_work();
        self.work.take();
    }

    /// Closes the account of a turn, and renews the rations. The inputs before the next `Input::Turn` share them with it.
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
