//! The driver's reports on connections to other members: round-trip times, and progress in transferring long messages.
//!
//! Next: `raft::timeout` and `raft::liveness` for how the reports are used.

use super::Engine;
use crate::ids::NodeId;
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};

impl<S: StateMachine> Engine<S> {
    /// See [`Replica::set_adaptive_timeout`](crate::replica::Replica::set_adaptive_timeout).
    pub fn set_adaptive_timeout(&mut self, is_adaptive: bool) {
        self.raft.set_adaptive_timeout(is_adaptive);
    }

    /// See [`Replica::note_round_trip`](crate::replica::Replica::note_round_trip).
    pub fn note_round_trip(&mut self, now: Now, node: NodeId, round_trip: Micros) {
        self.raft.on_round_trip(node, round_trip, now.monotonic);
    }

    /// See [`Replica::note_long_message_progress`](crate::replica::Replica::note_long_message_progress).
    pub fn note_long_message_progress(&mut self, now: Now, node: NodeId) {
        let membership = self.raft.membership();
        self.moved_at.insert(node, now.monotonic);
        self.moved_at.retain(|node, _| membership.contains(*node));
        self.repair.extend_request_timeout(node, now.monotonic + self.twice_election_timeout());
        // Raft's outputs stay queued until the next `Input::Turn` handles them.
        self.raft.on_bytes_moving(node, now.monotonic, &mut self.outputs);
    }

    pub(crate) fn long_message_progress_at(&self) -> Option<Micros> {
        self.moved_at.values().copied().max()
    }

    /// Handles a round-trip time measured by clock synchronisation. A probe that may have been queued behind a long
    /// message gives only an upper bound.
    pub(super) fn on_time_round_trip(&mut self, now: Now, node: NodeId, round_trip: Micros) {
        let asked_at = now.monotonic.since(round_trip);
        let has_waited = self.moved_at.get(&node).is_some_and(|at| *at >= asked_at);
        if !has_waited || self.raft.round_trip(node).is_none_or(|known| round_trip < known) {
            self.note_round_trip(now, node, round_trip);
        }
    }

    /// The timeout of waits for peers, such as a transfer request's wait for the new leader.
    pub(super) fn twice_election_timeout(&self) -> Micros {
        self.raft.election_timeout() + self.raft.election_timeout()
    }
}
