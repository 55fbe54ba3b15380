//! Spreads the serialising of the state, for a snapshot or a digest, over time while the member is busy.
//!
//! All members begin at the same entry. At full speed they would take the processor and the disk from the requests at
//! once, and no quorum would be left to answer quickly. So a busy member serialises at a steady rate, plus one byte for
//! each that it applies: it ends before the next snapshot is due. Next: `snapshots` and `state_checks`, which ask.

use crate::limits::bounds::SNAPSHOT_BYTES_PER_MILLI;
use crate::time::Micros;

/// A member that has applied nothing for this long goes on at full speed.
const IDLE_AFTER: Micros = Micros::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the member was last seen to apply entries, and their bytes since then.
    busy_at: Micros,
    applied_bytes: u64,
    /// When the bytes that were serialised are paid for.
    next_at: Micros,
}

impl Pace {
    pub(super) fn on_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes as u64;
    }

    /// Whether a slice is due; called once in each turn. Time in which none was wanted gives no credit for later ones.
    pub(super) fn on_turn(&mut self, now: Micros) -> bool {
        if self.applied_bytes > 0 {
            self.busy_at = now;
            self.next_at = self.next_at.since(time_for(core::mem::take(&mut self.applied_bytes)));
        }
        !SNAPSHOT_BYTES_PER_MILLI.note_if(self.deadline() > now)
    }

    pub(super) fn on_serialised(&mut self, now: Micros, bytes: usize) {
        // A turn serialises one slice, however much it has applied. What is left of that credit is for the next turns.
        let earliest = now.since(time_for(CREDIT_SLICES_MAX * bytes as u64));
        self.next_at = self.next_at.clamp(earliest, now) + time_for(bytes as u64);
    }

    /// When the next slice is due at the latest.
    pub(super) fn deadline(&self) -> Micros {
        self.next_at.min(self.busy_at + IDLE_AFTER)
    }
}

/// The most slices that are serialised in a row while the member is busy.
const CREDIT_SLICES_MAX: u64 = 2;

fn time_for(bytes: u64) -> Micros {
    Micros(bytes * 1_000 / SNAPSHOT_BYTES_PER_MILLI.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: usize = 128 * 1024;

    /// The slices of a second in which each millisecond applies `applied` bytes, and has as many turns as are due.
    fn slices_in_a_second(applied: usize) -> usize {
        let (mut pace, mut slices) = (Pace::default(), 0);
        for now in (1_000..2_000).map(Micros::from_millis) {
            pace.on_applied(applied);
            while slices < 10_000 && pace.on_turn(now) {
                pace.on_serialised(now, SLICE);
                slices += 1;
            }
        }
        slices
    }

    #[test]
    fn a_busy_member_serialises_steadily_and_faster_than_it_applies_and_an_idle_one_at_once() {
        assert!((125..130).contains(&slices_in_a_second(1)));
        assert!((1_125..1_130).contains(&slices_in_a_second(SLICE)));
        assert!((2_000..2_130).contains(&slices_in_a_second(2 * SLICE)));
        assert_eq!(slices_in_a_second(0), 10_000);
    }
}
