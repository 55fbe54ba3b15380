//! The no-op entries that mark outages for the state machine: one begins each term, and others follow a leader's
//! [stalls](crate::time::stall).
//!
//! While a stall lasts, a no-op precedes each batch and replaces each tick, so no time limit runs out during it. A last
//! one starts the grace period. Next: `queues::verbs::outage` for what follows from a mark.

use super::Engine;
use crate::agreement::LEVEL_DELIVERY_CONTRACT;
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::record::EntryKind;
use crate::state_machine::StateMachine;
use crate::time::stall::{SERVICE_PATIENCE, Wait};
use crate::time::{Micros, Now};

#[derive(Default, Debug)]
pub(super) struct OutageMonitor {
    /// When a stall was last seen, if no no-op has been appended since.
    unmarked_at: Option<Micros>,
    /// When the last no-op was appended.
    marked_at: Option<Micros>,
    /// Commands that wait at an applied index.
    commands: Wait<LogIndex>,
    /// When the last turn was taken.
    awake_at: Micros,
}

/// A leader takes a turn at least this often, whatever its heartbeat interval, so that a longer gap shows a freeze.
const TURN_INTERVAL_MAX: Micros = Micros(SERVICE_PATIENCE.0 / 4);

impl<S: StateMachine> Engine<S> {
    /// Notes a turn, or that a test harness has moved the clocks to `now` in one jump, which is no freeze.
    pub(crate) fn note_awake(&mut self, now: Now) {
        self.outages.awake_at = now.monotonic;
    }

    pub(super) fn freeze_check_deadline(&self) -> Option<Micros> {
        self.raft.is_leader().then(|| self.outages.awake_at + TURN_INTERVAL_MAX)
    }

    /// At the start of a leader's turn. A no-op begins its term, to commit the entries of earlier terms (Raft §5.4.2 and
    /// §8).
    pub(super) fn append_noop_if_due(&mut self, now: Now) {
        let was_frozen = self.was_frozen(now);
        self.watch_for_stalls(now, was_frozen);
        // Otherwise the mark waits for the next batch, to share its write: on a slow disk it would hold the batch up.
        let is_due = |seen_at: Micros| {
            was_frozen
                || self.is_tick_due(now)
                || self.proposals.pending_request_count() == 0
                    && self.raft.last_index() == self.applied_index
                    && now.monotonic.since(seen_at) >= SERVICE_PATIENCE
        };
        let has_stalled = self.outages.unmarked_at.is_some_and(is_due);
        // A further entry would delay a transfer, and the successor marks the outage anyway.
        let is_transferring = self.raft.transferring_to().is_some();
        self.append_noop_if(
            (has_stalled || self.has_missed_deadline(now)) && !is_transferring,
            now,
        );
    }

    /// Before an entry by which a time limit may run out. A batch may fill up before the turn in which this member is
    /// elected, or wakes from a freeze.
    pub(super) fn append_noop_before_batch(&mut self, now: Now) {
        self.watch_for_stalls(now, self.was_frozen(now));
        let has_stalled = self.outages.unmarked_at.is_some() || self.has_missed_deadline(now);
        crate::probes::Probe("a stalled leader appends a batch after a transfer has begun")
            .hit_if(has_stalled && self.raft.transferring_to().is_some());
        self.append_noop_if(has_stalled, now);
    }

    fn append_noop_if(&mut self, has_stalled: bool, now: Now) {
        let marks_stall = has_stalled && self.agreement().level >= LEVEL_DELIVERY_CONTRACT;
        if marks_stall || self.raft.wants_first_entry() {
            (self.outages.unmarked_at, self.outages.marked_at) = (None, Some(now.monotonic));
            let previous = self.previous_term_to_record();
            self.append_entry_with_payload(now, EntryKind::Noop, |payload| {
                payload.extend(previous.iter().flat_map(|term| term.0.to_le_bytes()));
            });
        }
    }

    fn watch_for_stalls(&mut self, now: Now, was_frozen: bool) {
        let (now, applied) = (now.monotonic, self.applied_index);
        let has_commands = self.proposals.pending_request_count() > 0;
        let is_reading = self.bodies.longest_wait(now) >= SERVICE_PATIENCE;
        let it = &mut self.outages;
        it.commands.observe(has_commands.then_some(applied), now);
        let is_blocked = it.commands.has_lasted(SERVICE_PATIENCE, now)
            || !has_commands && self.raft.is_unanswered_for(SERVICE_PATIENCE, now);
        if (was_frozen || is_blocked || is_reading) && it.marked_at != Some(now) {
            it.unmarked_at = Some(now);
        }
    }

    fn was_frozen(&self, now: Now) -> bool {
        now.monotonic.since(self.outages.awake_at) > SERVICE_PATIENCE
    }

    /// Whether a deadline has long passed without an entry. This also notices a suspend that stops the monotonic clock.
    fn has_missed_deadline(&self, now: Now) -> bool {
        let is_overdue =
            |at: Hlc| at.millis() + SERVICE_PATIENCE.as_millis() < self.log_time(now).as_millis();
        is_overdue(self.raft.last_stamp()) && self.machine.next_deadline().is_some_and(is_overdue)
    }
}
