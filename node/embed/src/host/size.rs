//! Decides when to measure a custom state in memory, which takes a pass over all of it.

use crate::replicable::MemoryState;
use engine::hlc::Hlc;

/// The shortest time between two passes, and the bytes of state that add a millisecond to it.
const USUAL_PACE: (u64, u64) = (15_000, 2_000);
const PACE_WHEN_FULL: (u64, u64) = (1_000, 20_000);

#[derive(Default)]
pub(super) struct StateSize {
    bytes: u64,
    pub(super) bytes_max: u64,
    /// The size of the commands since the last pass.
    pub(super) growth: u64,
    measured_at: Hlc,
    now: Hlc,
}

impl StateSize {
    pub(super) fn begin_entry(&mut self, now: Hlc, bytes_max: u64) {
        (self.now, self.bytes_max) = (now, bytes_max);
    }

    /// Another state has taken its place.
    pub(super) fn expire(&mut self) {
        self.measured_at = Hlc::ZERO;
    }

    fn due_at(&self) -> Option<Hlc> {
        let (millis, bytes_per_milli) =
            if self.bytes < self.bytes_max { USUAL_PACE } else { PACE_WHEN_FULL };
        let may_have_changed = self.now > self.measured_at || self.growth > 0;
        may_have_changed
            .then(|| self.measured_at.after_millis(millis.max(self.bytes / bytes_per_milli)))
    }

    /// A full state that may have shrunk is measured even without traffic.
    pub(super) fn deadline(&self) -> Option<Hlc> {
        self.due_at().filter(|_| self.bytes >= self.bytes_max)
    }

    pub(super) fn estimate(&mut self, state: &dyn MemoryState) -> u64 {
        if let Some(built_in) = state.built_in() {
            return built_in.bytes();
        }
        let room = self.bytes_max.saturating_sub(self.bytes);
        if self.growth > room.max(self.bytes_max / 16)
            || self.due_at().is_some_and(|at| at <= self.now)
        {
            (self.bytes, self.growth, self.measured_at) = (state.fingerprint().bytes, 0, self.now);
        }
        self.bytes
    }
}
