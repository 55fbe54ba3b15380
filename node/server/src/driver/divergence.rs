//! Logs the health of the state machine and what comparisons of states show, and turns a failed replica into an error.

use super::Driver;
use crate::driver::service::Service;
use crate::error::NodeError;
use crate::log;
use crate::monitor::MACHINE_STALLED;
use crate::ports::{ClockPort, DiskPort};

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn log_machine_health(&mut self) {
        let health = self.replica.machine_health();
        match (self.logged_health.is_stalled, health.is_stalled) {
            (false, true) => log::error!("{MACHINE_STALLED}"),
            (true, false) => log::info!("the state machine responds again"),
            _ => {}
        }
        if let (None, Some(error)) = (&self.logged_health.snapshot_error, &health.snapshot_error) {
            log::error!("the log cannot be compacted: {error}");
        }
        self.logged_health = health;
    }

    pub(super) fn log_state_checks(&mut self) {
        let checks = self.replica.state_checks();
        let is_new = |node| self.logged_checks.diverged.iter().all(|(known, _)| *known != node);
        for (node, index) in checks.diverged.iter().filter(|(node, _)| is_new(*node)) {
            log::error!(
                "the state of node {node} has DIVERGED: after entry {index} it differed from that of a majority"
            );
        }
        if let Some(index) = checks.disputed_at.filter(|_| self.logged_checks.disputed_at.is_none())
        {
            log::error!(
                "the states of the voters have DIVERGED after entry {index}, and no majority agrees"
            );
        }
        self.logged_checks = checks;
    }

    /// The error with which the node stops after the replica has failed for `reason`.
    pub(super) fn stop_error(&self, reason: String) -> NodeError {
        match self.replica.diverged_at() {
            Some(index) => {
                let reason = self.dialling.claims.record_diverged(self.node, index).to_string();
                NodeError::Halted { reason }
            }
            None if self.replica.has_disk_failed() => NodeError::Disk { reason },
            None => NodeError::Halted { reason },
        }
    }
}
