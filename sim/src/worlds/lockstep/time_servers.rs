//! Simulated NTP servers, which may be correct or faulty.
//!
//! Owns their behaviour, which follows from the seed alone. Half of all scenarios have time servers. Next:
//! `queues::peers` delivers requests and replies.

use super::clock::{LEAP_SECOND_AT_US, utc_us};
use crate::scenario::{Fault, Scenario};
use crate::support::streams::Stream;
use engine::time::Micros;
use engine::timekeeping::PACKET_BYTES;

/// Microseconds from the NTP epoch (1900) to the Unix epoch (1970).
const NTP_EPOCH_US: u64 = 2_208_988_800_000_000;
/// The polling interval; a realistic one would be longer than most runs.
const POLL_INTERVAL: Micros = Micros::from_millis(700);
/// The most time servers that a node accepts.
const SERVERS_MAX: u64 = 8;
/// The checkers' tolerances cover a server's error up to this.
const TOLERATED_ERROR_US: u64 = 150_000;

/// The NTP leap indicator for an inserted leap second: the month's last minute has 61 seconds.
const LEAP_INSERTED: u8 = 0x40;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Behaviour {
    /// The server's error is within the bound that it states.
    Right { ahead_us: i64 },
    /// The server's error exceeds the bound that it states.
    Lying { ahead_us: i64 },
    /// The server alternates between a wrong time and the true time.
    Jumping { ahead_us: i64, every_us: u64 },
    /// Never replies.
    Silent,
    /// Refuses every request with NTP's rate-limit reply (`RATE`).
    Refusing,
}

/// The time servers that each node of a cluster asks.
#[derive(Clone, Debug)]
pub(crate) struct TimeServers {
    servers: Vec<Behaviour>,
    /// Whether the servers announce a leap second.
    pub(super) has_leap: bool,
    /// Total length of the simulated outages, in microseconds. True time advances by it, but simulated time does not.
    pub(crate) skipped_us: u64,
    /// The error in microseconds that a fault adds to all servers, and whether a fault has ever done so.
    lie: (i64, bool),
}

impl TimeServers {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut stream = Stream::new(seed, "time servers");
        let count = if stream.one_in(2) { stream.between(1, 5) } else { 0 };
        let servers: Vec<Behaviour> = (0..count).map(|_| draw_behaviour(&mut stream)).collect();
        let right = servers.iter().filter(|it| matches!(it, Behaviour::Right { .. })).count();
        // Insert a leap second only if most servers are correct; otherwise every node could end up a second off.
        let has_leap = 2 * right > servers.len() && Stream::new(seed, "leap second").one_in(3);
        Self { servers, has_leap, skipped_us: 0, lie: (0, false) }
    }

    /// The servers drawn from the scenario's seed, unless a `WrongTime` fault sets their number. Scenarios with such a
    /// fault or an outage get no leap second, which would conflict with their jump in time.
    pub(crate) fn of_scenario(scenario: &Scenario) -> Self {
        let drawn = Self::from_seed(scenario.seed);
        let servers = scenario.faults.iter().find_map(|timed| match timed.fault {
            Fault::WrongTime { servers, .. } => Some(
                (0..servers.min(SERVERS_MAX)).map(|_| Behaviour::Right { ahead_us: 0 }).collect(),
            ),
            Fault::Outage { .. } => Some(drawn.servers.clone()),
            _ => None,
        });
        match servers {
            Some(servers) => Self { servers, has_leap: false, ..drawn },
            None => drawn,
        }
    }

    /// Adds an error of `ahead_us` to the time of all servers; 0 removes it.
    pub(crate) fn set_clock_error(&mut self, ahead_us: i64) {
        self.lie = (ahead_us, self.lie.1 || ahead_us != 0 && !self.servers.is_empty());
    }

    #[cfg(feature = "sim")]
    pub(crate) fn without_leap_second(self) -> Self {
        Self { has_leap: false, ..self }
    }

    #[cfg(feature = "sim")]
    pub(crate) fn len(&self) -> usize {
        self.servers.len()
    }

    #[cfg(feature = "sim")]
    pub(crate) fn are_all_healthy(&self) -> bool {
        self.servers.iter().all(|it| matches!(it, Behaviour::Right { .. }))
    }

    /// The polling interval of each server.
    pub(super) fn intervals(&self) -> impl Iterator<Item = Micros> {
        self.servers.iter().map(|_| POLL_INTERVAL)
    }

    /// Whether fewer than half of the servers report a wrong time, and no fault has ever skewed all of them.
    pub(crate) fn is_majority_correct(&self) -> bool {
        let is_lying =
            |it: &&Behaviour| matches!(it, Behaviour::Lying { .. } | Behaviour::Jumping { .. });
        let lying = self.servers.iter().filter(is_lying).count();
        !self.lie.1 && lying <= self.servers.len().saturating_sub(1) / 2
    }

    /// Whether the cluster may follow a server that is far off, or be unable to agree on the time because of it.
    pub(crate) fn can_mislead(&self) -> bool {
        let is_far_off = |it: &Behaviour| match it {
            Behaviour::Lying { ahead_us } | Behaviour::Jumping { ahead_us, .. } => {
                ahead_us.unsigned_abs() > TOLERATED_ERROR_US
            }
            Behaviour::Right { .. } | Behaviour::Silent | Behaviour::Refusing => false,
        };
        let can_mislead = !self.is_majority_correct() && self.servers.iter().any(is_far_off);
        engine::probes::Probe("wrong time servers excuse the durations of a run")
            .hit_if(can_mislead);
        can_mislead
    }

    /// A server's reply to a request that arrives at `at_us`.
    pub(crate) fn answer(
        &self,
        server: usize,
        question: &[u8; PACKET_BYTES],
        at_us: u64,
    ) -> Option<[u8; PACKET_BYTES]> {
        let ahead_us = match *self.servers.get(server)? {
            Behaviour::Right { ahead_us } | Behaviour::Lying { ahead_us } => ahead_us,
            Behaviour::Jumping { every_us, .. } if at_us / every_us % 2 == 1 => 0,
            Behaviour::Jumping { ahead_us, .. } => ahead_us,
            Behaviour::Silent => return None,
            Behaviour::Refusing => {
                let mut refusal = self.reply(question, at_us, 0);
                refusal[1] = 0;
                refusal[12..16].copy_from_slice(b"RATE");
                return Some(refusal);
            }
        };
        Some(self.reply(question, at_us, ahead_us))
    }

    /// Builds an NTP reply packet (RFC 5905, figure 8) that states an error bound of 5.9 ms.
    fn reply(
        &self,
        question: &[u8; PACKET_BYTES],
        at_us: u64,
        ahead_us: i64,
    ) -> [u8; PACKET_BYTES] {
        let utc_us = utc_us(at_us, self.has_leap) + self.skipped_us;
        let time_us = utc_us.wrapping_add_signed(ahead_us + self.lie.0) + NTP_EPOCH_US;
        let part = ((time_us % 1_000_000) << 32) / 1_000_000;
        let stamp = ((time_us / 1_000_000) << 32 | part).to_be_bytes();
        let mut packet = [0; PACKET_BYTES];
        packet[..12].copy_from_slice(&[0x24, 2, 6, 0xec, 0, 0, 1, 0, 0, 0, 1, 0]);
        if self.has_leap && at_us < LEAP_SECOND_AT_US {
            packet[0] |= LEAP_INSERTED;
        }
        packet[24..32].copy_from_slice(&question[40..]);
        packet[32..40].copy_from_slice(&stamp);
        packet[40..].copy_from_slice(&stamp);
        packet
    }
}

impl Scenario {
    /// Whether a fault, or the time servers that the seed draws, can make log time wrong.
    #[cfg(feature = "sim")]
    pub(crate) fn has_wrong_time(&self) -> bool {
        self.has_clock_faults() || self.has_misleading_time_servers()
    }

    pub(crate) fn has_misleading_time_servers(&self) -> bool {
        TimeServers::of_scenario(self).can_mislead()
    }

    pub(crate) fn are_most_time_servers_right(&self) -> bool {
        TimeServers::of_scenario(self).is_majority_correct()
    }
}

fn draw_behaviour(stream: &mut Stream) -> Behaviour {
    let right = stream.skewed_signed(0, 3_900);
    let little = stream.skewed_signed(8_000, 60_000);
    let much = stream.skewed_signed(60_000, 3_600_000_000);
    let lie = if stream.one_in(2) { little } else { much };
    match stream.weighted(&[12, 3, 2, 1, 1]) {
        0 => Behaviour::Right { ahead_us: right },
        1 => Behaviour::Lying { ahead_us: lie },
        2 => Behaviour::Jumping { ahead_us: lie, every_us: stream.between(500_000, 4_000_000) },
        3 => Behaviour::Silent,
        _ => Behaviour::Refusing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_clusters_have_servers_and_some_of_these_lie() {
        let all: Vec<_> = (0..200).map(TimeServers::from_seed).collect();
        let count = |is: fn(&TimeServers) -> bool| all.iter().filter(|servers| is(servers)).count();
        let with_some = count(|it| !it.servers.is_empty());
        let sound = count(|it| !it.servers.is_empty() && it.is_majority_correct());
        assert!(
            (80..120).contains(&with_some) && sound > 40 && sound < with_some,
            "{with_some} {sound}"
        );
    }

    #[test]
    fn a_server_misleads_only_if_it_is_far_off_and_not_outvoted() {
        let can_mislead = |servers: &[Behaviour]| {
            TimeServers { servers: servers.to_vec(), ..TimeServers::from_seed(0) }.can_mislead()
        };
        let right = Behaviour::Right { ahead_us: 0 };
        let [near, far] = [-150_000, -150_001].map(|ahead_us| Behaviour::Lying { ahead_us });
        assert!(can_mislead(&[far]) && can_mislead(&[far, Behaviour::Silent]));
        assert!(!can_mislead(&[near]) && !can_mislead(&[far, right, right]));
    }
}
