//! Logs what is wrong with clocks, time servers and log time.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::net::time_servers::TimeServers;
use crate::ports::{ClockPort, DiskPort};
use crate::text::time_findings::{self, TimeWarning};
use engine::time::Micros;
use engine::timekeeping::{ServerFault, TimelineStatus};

/// The delay before the node logs that message expiry is suspended after a time jump. A suspension that protects no
/// data ends before that.
const EXPIRY_SUSPENDED_LOG_DELAY: Micros = Micros::from_secs(1);
/// The interval at which a continuing suspension of message expiry is logged again.
const EXPIRY_SUSPENDED_LOG_INTERVAL: Micros = Micros::from_secs(3_600);

/// Which clock and time server problems this node has already logged.
#[derive(Debug, Default)]
pub(super) struct LoggedTimeProblems {
    is_wall_wrong: bool,
    is_disputed: bool,
    is_log_time_wrong: bool,
    /// When the suspension of message expiry is logged next, and whether it has been logged yet.
    hold: Option<(Micros, bool)>,
    /// The name of each time server, and the fault that was last logged for it.
    servers: Vec<(String, Option<ServerFault>)>,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn configure_time_servers(&mut self, servers: &[String]) {
        self.time_servers = TimeServers::new(servers, &self.dialling.edge.inbox);
        self.logged_time.servers = servers.iter().map(|name| (name.clone(), None)).collect();
    }

    /// Logs each problem with time once, when it begins.
    pub(super) fn warn_of_time_problems(&mut self) {
        let status = self.replica.timeline_status(self.now);
        let logged = &mut self.logged_time;
        warn_once(&mut logged.is_disputed, time_findings::time_server_mismatch_warning(&status));
        warn_once(&mut logged.is_log_time_wrong, time_findings::log_time_skew_warning(&status));
        for ((name, before), fault) in logged.servers.iter_mut().zip(&status.server_faults) {
            match (std::mem::replace(before, *fault) == *fault, fault) {
                (true, _) => {}
                (false, Some(fault)) => {
                    log::warn!("{}", time_findings::time_server_warning(name, *fault))
                }
                (false, None) => log::info!("the time server {name} has recovered"),
            }
        }
        self.log_expiry_suspension(&status);
        if !self.logged_time.is_disputed {
            self.log_wall_clock_changes();
        }
    }

    fn log_expiry_suspension(&mut self, status: &TimelineStatus) {
        let (now, logged) = (self.now.monotonic, &mut self.logged_time.hold);
        if status.timeline.hold().is_none() {
            if logged.take().is_some_and(|(_, is_announced)| is_announced) {
                log::info!("expiry has resumed for messages and unused queues");
            }
        } else if now >= logged.get_or_insert((now + EXPIRY_SUSPENDED_LOG_DELAY, false)).0 {
            *logged = Some((now + EXPIRY_SUSPENDED_LOG_INTERVAL, true));
            warn_once(&mut false, time_findings::expiry_suspended_warning(status));
        }
    }

    /// Logs when the wall clock turns out to be wrong, and when it is right again.
    fn log_wall_clock_changes(&mut self) {
        let Some(cluster) = self.replica.cluster_time(self.now) else { return };
        let wall = self.replica.time_report(self.now).wall;
        let is_wrong = wall.meet(&cluster.claim).is_none();
        if std::mem::replace(&mut self.logged_time.is_wall_wrong, is_wrong) == is_wrong {
            return;
        }
        let (wall, truth) = (wall.middle(), cluster.claim.middle());
        let (off, way) = match wall < truth {
            true => (truth.since(wall), "behind"),
            false => (wall.since(truth), "ahead of"),
        };
        let (off, within) = (off.as_millis(), cluster.claim.error().as_millis() + 1);
        if is_wrong {
            log::warn!(
                "the clock of this machine is {off} ms {way} the cluster's time, which is known within {within} ms; \
                 message timestamps are not affected. Check chronyd, ntpd or systemd-timesyncd here"
            );
        } else {
            log::info!("the clock of this machine is right again");
        }
    }
}

fn warn_once(is_logged: &mut bool, trouble: Option<TimeWarning>) {
    let was_logged = std::mem::replace(is_logged, trouble.is_some());
    if let Some(trouble) = trouble.filter(|_| !was_logged) {
        log::warn!("{trouble}");
    }
}
