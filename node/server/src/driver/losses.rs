//! Logs the messages that limits drop and that topics cannot route: a line for each queue and cause, at a bounded rate.
//! Also logs the schedules that become blocked.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::text::escape::Escaped;
use engine::limits::SCHEDULES_PER_BATCH_MAX;
use engine::time::Micros;
use queues::Loss;

/// The shortest time between two rounds of lines.
const LOG_INTERVAL: Micros = Micros::from_secs(10);

#[derive(Default, Debug)]
pub(super) struct LossLog {
    /// The losses as of the last round.
    logged: Vec<Loss>,
    /// The queues and names of the first blocked schedules, as of the last round.
    blocked: Vec<(String, String)>,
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
        let is_known = |it: &Loss| {
            let is_same = |old: &&Loss| (old.cause, &old.name) == (it.cause, &it.name);
            before.iter().find(is_same).is_some_and(|old| old.last == it.last)
        };
        for loss in
            self.losses.logged.iter().filter(|it| it.last.millis() >= started && !is_known(it))
        {
            log::warn!(cause = loss.cause.name(), since = %loss.first.to_rfc3339(), "{}; see `posthaste doctor`", Escaped(loss));
            self.losses.quiet_until = self.now.monotonic + LOG_INTERVAL;
        }
        if self.replica.has_replayed_log() {
            self.log_blocked_schedules();
        }
    }

    fn log_blocked_schedules(&mut self) {
        let before = std::mem::take(&mut self.losses.blocked);
        for (queue, name, error) in
            S::blocked_schedules(self.replica.machine()).take(SCHEDULES_PER_BATCH_MAX)
        {
            let key = (queue.to_owned(), name.to_owned());
            if !before.contains(&key) {
                let what = format!("schedule `{name}` of queue `{queue}` is blocked: {error}");
                log::warn!("{}", Escaped(&what));
                self.losses.quiet_until = self.now.monotonic + LOG_INTERVAL;
            }
            self.losses.blocked.push(key);
        }
    }
}
