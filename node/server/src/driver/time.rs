//! Performs the effects of timekeeping, and warns when the wall clock is wrong.

use super::Driver;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::service::Service;
use crate::time_servers::{self, TimeServers};
use engine::agreement::LEVEL_TIME;
use engine::ids::NodeId;
use engine::time::Micros;
use engine::timekeeping::TimeEffect;

/// How long a restarted node waits for the time. The voters may never agree on one.
const TIME_TIMEOUT: Micros = Micros::from_secs(2);

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// Whether this node has restarted, and should neither seek election nor take commands before it knows the time.
    ///
    /// As a leader it would go on from the stamp on its disk, and its followers would take that for the present. Log time
    /// would later leap over the outage, and end the leases, delays and ages that began in between.
    pub(super) fn awaits_time(&mut self) -> bool {
        if self.replica.is_log_time_settled() || self.replica.agreement().level < LEVEL_TIME {
            return false;
        }
        let voters = self.replica.raft().membership().incoming();
        let is_reached = |voter: &&NodeId| **voter == self.node || self.peers.is_connected(**voter);
        if voters.iter().filter(is_reached).count() <= voters.len() / 2 {
            // The wait is bounded only once there are enough voters to tell the time.
            self.awaits_time_until = None;
        }
        let until = *self.awaits_time_until.get_or_insert(self.now.monotonic + TIME_TIMEOUT);
        self.now.monotonic < until && self.replica.cluster_time(self.now).is_none()
    }

    pub(super) fn ask_for_time(&mut self, servers: &[String]) {
        self.replica.set_time_servers(servers.iter().map(|name| time_servers::interval(name)));
        self.time_servers = TimeServers::new(servers, &self.dialling.inbox);
    }

    pub(super) fn perform_for_time(&mut self) {
        for effect in self.replica.take_time_effects() {
            match effect {
                TimeEffect::Send { to, message } => self.peers.send_time(to, &message),
                TimeEffect::AskServer { server, packet } => self.time_servers.ask(server, packet),
                _ => {}
            }
        }
    }

    /// One line when the wall clock turns out to be wrong, and one when it is right again.
    pub(super) fn watch_wall_clock(&mut self) {
        let Some(cluster) = self.replica.cluster_time(self.now) else { return };
        let wall = self.replica.time_report(self.now).wall;
        let is_wrong = wall.meet(&cluster.claim).is_none();
        if std::mem::replace(&mut self.is_wall_wrong, is_wrong) == is_wrong {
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
                 messages are stamped rightly all the same. Check chronyd, ntpd or systemd-timesyncd here"
            );
        } else {
            log::info!("the clock of this machine is right again");
        }
    }
}
