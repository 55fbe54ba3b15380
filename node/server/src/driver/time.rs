//! Performs the effects of timekeeping, and warns when the wall clock is wrong.

use super::Driver;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::service::Service;
use crate::time_servers::{self, TimeServers};
use engine::timekeeping::TimeEffect;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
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
