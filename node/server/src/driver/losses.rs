//! Logs the messages that limits drop and that topics cannot route: a line for each queue and cause, at a bounded rate.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::text::escape::Escaped;
use engine::queue::Loss;
use engine::time::Micros;

/// The shortest time between two rounds of lines.
const LOG_INTERVAL: Micros = Micros::from_secs(10);

#[derive(Default, Debug)]
pub(super) struct LossLog {
    /// The losses as of the last round.
    logged: Vec<Loss>,
    quiet_until: Micros,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn log_losses(&mut self) {
        if self.now.monotonic < self.losses.quiet_until {
            return;
        }
        let before =
            std::mem::replace(&mut self.losses.logged, S::recent_losses(self.replica.machine()));
        // An earlier process has logged what came before this one.
        let started = self.now.wall.as_millis().saturating_sub(self.now.monotonic.as_millis());
        for loss in self
            .losses
            .logged
            .iter()
            .filter(|it| it.last.millis() >= started && !before.contains(it))
        {
            log::warn!(cause = loss.cause.name(), since = %loss.first.to_rfc3339(), "{}; see `posthaste doctor`", Escaped(loss));
            self.losses.quiet_until = self.now.monotonic + LOG_INTERVAL;
        }
    }
}
