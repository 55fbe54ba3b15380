//! Reports the round trips and transfer progress of peer links to the engine, and logs changes of the election timeout.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::text::quantities::Span;
use engine::ids::NodeId;
use engine::replica::driver::LinkEvent;
use engine::time::Micros;
use std::time::Duration;

/// A new election timeout is logged once it has lasted this long: a first round-trip sample may come from a node that
/// was merely busy.
const LOG_DEBOUNCE: Micros = Micros::from_secs(3);

/// The election timeout as it was last logged, to detect changes.
#[derive(Debug)]
pub(super) struct LoggedElectionTimeout {
    timeout: Micros,
    is_too_short: bool,
    /// Since when the logged state has differed from the actual one.
    outdated_since: Option<Micros>,
}

impl LoggedElectionTimeout {
    pub(super) fn new(timeout: Micros) -> Self {
        Self { timeout, is_too_short: false, outdated_since: None }
    }

    /// Whether to log this election timeout now. A change of less than 25% is ignored as jitter.
    fn should_log(&mut self, now: Micros, timeout: Micros, is_too_short: bool) -> bool {
        let is_same = is_too_short == self.is_too_short
            && timeout.0.abs_diff(self.timeout.0) < self.timeout.0 / 4;
        if is_same {
            self.outdated_since = None;
            return false;
        }
        let is_settled = now.since(*self.outdated_since.get_or_insert(now)) >= LOG_DEBOUNCE;
        if is_settled {
            *self = Self { timeout, is_too_short, outdated_since: None };
        }
        is_settled
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn on_long_message_progress(&mut self, node: NodeId) {
        self.peers.on_heard(self.now.monotonic, node);
        self.on_link(node, LinkEvent::Progress);
    }

    pub(super) fn on_round_trip(&mut self, node: NodeId, round_trip: Duration) {
        let round_trip = Micros(u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX));
        self.on_link(node, LinkEvent::RoundTrip(round_trip));
    }

    /// Logs when the election timeout changes, when a configured timeout turns out to be too short, and when it no
    /// longer is.
    pub(super) fn log_election_timeout_changes(&mut self) {
        let status = self.replica.raft().timeout_status();
        let (timeout, needed) = (status.election_timeout, status.needed());
        self.peers.set_latency_allowance(self.replica.raft().distance_allowance());
        let Some((node, round_trip)) = status.farthest() else { return };
        if !self.logged_timeout.should_log(self.now.monotonic, timeout, needed.is_some()) {
            return;
        }
        let (timeout, millis) = (Span(timeout), round_trip.as_millis());
        match needed.map(Span) {
            Some(needed) => log::warn!(
                "election_timeout is set to {timeout}, which is too short for the round trip of {millis} ms to node \
                 {node}: leadership will be unstable, and failover may be slow. Leave it unset, so that it follows \
                 the round trip, or set it to {needed}"
            ),
            None => log::info!(
                "the election timeout is {timeout}; the longest round trip is {millis} ms, to node {node}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_change_is_logged_and_only_once() {
        let mut logged = LoggedElectionTimeout::new(Micros::from_millis(150));
        let mut should_log = |second, millis, is_too_short| {
            logged.should_log(Micros::from_secs(second), Micros::from_millis(millis), is_too_short)
        };
        assert!(
            !should_log(0, 900, false) && !should_log(1, 150, false) && !should_log(4, 900, false)
        );
        assert!(should_log(7, 950, false));
        assert!(!should_log(8, 900, false) && !should_log(20, 900, false));
        assert!(
            !should_log(21, 950, true) && should_log(24, 950, true) && !should_log(30, 950, true)
        );
    }
}
