//! Generates a scenario's random schedule of faults.
//!
//! Owns the classes of faults, of which each seed draws its own subset, and the patterns in which they come. Settings
//! are generated in `draw`. Next: `fault` for what each fault is.

use super::{Fault, IsolationTrigger, LeaderFault, Scenario, TimedFault};
use crate::hardware::damage::Decay;
use crate::support::streams::Stream;

/// Clock drifts, in parts per million.
const CLOCK_RATES_PPM: [i64; 6] = [-200_000, -20_000, -500, 500, 20_000, 200_000];
/// Clock drifts for runs with read leases: any two differ by less than the lease's drift bound.
const READ_LEASE_CLOCK_RATES_PPM: [i64; 4] = [-20_000, -500, 500, 20_000];

/// A function that schedules one occurrence of a class of faults, such as a crash and the restart after it.
type FaultClass = fn(&mut FaultPlan, FaultEpisode);

/// One occurrence of a fault: its start time, its end time, and the node that it affects by default.
#[derive(Clone, Copy)]
struct FaultEpisode {
    node: u64,
    at_ms: u64,
    until_ms: u64,
}

/// The classes of faults; each seed enables a random subset. Reordering this list changes the seeds' scenarios.
const FAULT_CLASSES: [FaultClass; 17] = [
    FaultPlan::draw_partition,
    FaultPlan::draw_rotating_partition,
    FaultPlan::draw_crash,
    FaultPlan::draw_crash_in_write,
    |plan, it| plan.add_outage(Fault::Kill { node: it.node }, it.at_ms, it.until_ms),
    FaultPlan::draw_power_loss,
    FaultPlan::draw_pause,
    FaultPlan::draw_slow_turns,
    FaultPlan::draw_clock_fault,
    FaultPlan::draw_wrong_time_server,
    FaultPlan::draw_slow_disk,
    |plan, it| plan.add_outage(Fault::DiskError { node: it.node }, it.at_ms, it.until_ms),
    FaultPlan::draw_full_disks,
    FaultPlan::draw_leader_isolations,
    |plan, it| plan.draw_leader_fault(it.at_ms, it.until_ms - it.at_ms),
    FaultPlan::draw_lag,
    FaultPlan::draw_isolation_at_event,
];

impl Scenario {
    /// An empty fault schedule for this scenario's cluster.
    pub(super) fn plan(&self, stream: Stream) -> FaultPlan {
        FaultPlan {
            stream,
            nodes: self.machines(),
            end_ms: self.faults_ms,
            election_timeout_ms: self.engine.election_timeout_ms,
            has_lease: self.engine.lease_drift_ppm.is_some(),
            has_churn: self.admin.pause_ms > 0,
            faults: Vec::new(),
        }
    }

    /// Adds random faults from `from_ms` on.
    pub(crate) fn add_faults_from(&mut self, from_ms: u64, stream: &mut Stream) {
        let drawn = self
            .plan(Stream::new(stream.next_u64(), "faults"))
            .draw_with_mean_pause(self.faults_ms / 8 + 1);
        self.faults.extend(drawn.into_iter().filter(|it| it.at_ms >= from_ms));
        self.faults.sort_by_key(|it| it.at_ms);
    }
}

/// Collects timed faults. Each lasting fault is scheduled with its repair; the runner repairs whatever is left when the
/// fault phase ends.
pub(super) struct FaultPlan {
    stream: Stream,
    nodes: u64,
    end_ms: u64,
    election_timeout_ms: u64,
    /// Whether read leases are enabled, which limits the allowed clock drift.
    has_lease: bool,
    /// Whether the operator changes the membership, so that faults can target those changes.
    has_churn: bool,
    pub(super) faults: Vec<TimedFault>,
}

impl FaultPlan {
    pub(super) fn draw(mut self) -> Vec<TimedFault> {
        let timeout_ms = self.election_timeout_ms;
        let mean_pause_ms = self.stream.pick(&[timeout_ms, 200, 700, 2_000, 5_000]);
        self.draw_with_mean_pause(mean_pause_ms)
    }

    /// Draws a schedule with few faults, for runs that last minutes.
    pub(super) fn draw_sparse(mut self) -> Vec<TimedFault> {
        let mean_pause_ms = self.stream.pick(&[10_000, 30_000, 100_000]);
        self.draw_with_mean_pause(mean_pause_ms)
    }

    pub(super) fn draw_with_mean_pause(mut self, mean_pause_ms: u64) -> Vec<TimedFault> {
        let enabled: Vec<FaultClass> =
            FAULT_CLASSES.into_iter().filter(|_| self.stream.one_in(3)).collect();
        if enabled.is_empty() {
            return Vec::new();
        }
        let mut at_ms = self.stream.between(0, 2 * mean_pause_ms);
        while at_ms < self.end_ms {
            let class = enabled[self.stream.below(enabled.len())];
            self.draw_fault(class, at_ms);
            at_ms += self.stream.between(1, 2 * mean_pause_ms);
        }
        self.into_sorted_faults()
    }

    /// Applies a fault to the leader about once per election, with crashes in between.
    pub(super) fn draw_election_storm(mut self) -> Vec<TimedFault> {
        let timeout_ms = self.election_timeout_ms;
        let pause_ms = self.stream.pick(&[timeout_ms / 2, timeout_ms, 3 * timeout_ms]);
        let others = [Self::draw_crash, Self::draw_leader_isolations, Self::draw_leader_isolations];
        let other = self.stream.pick(&others);
        let mut at_ms = 5 * timeout_ms;
        while at_ms < self.end_ms {
            if self.stream.one_in(3) {
                self.draw_fault(other, at_ms);
            } else {
                let for_ms = self.stream.between(1, 3 * timeout_ms);
                self.draw_leader_fault(at_ms, for_ms);
            }
            at_ms += self.stream.between(1, 4 * pause_ms);
        }
        self.into_sorted_faults()
    }

    /// Repeatedly isolates a leader just as it begins a transfer, and reconnects it later.
    pub(super) fn draw_interrupted_leader_transfers(mut self) -> Vec<TimedFault> {
        let timeout_ms = self.election_timeout_ms;
        let mut at_ms = 3 * timeout_ms;
        while at_ms < self.end_ms {
            self.add(at_ms, Fault::Heal);
            let moments = vec![IsolationTrigger::TransferBegun];
            self.add(at_ms, Fault::Ambush { moments, blink: false });
            at_ms += timeout_ms * self.stream.between(3, 6);
        }
        self.into_sorted_faults()
    }

    /// Repeatedly deposes a leader without its noticing. These faults never overlap, because another fault would make
    /// the old leader notice too soon.
    pub(super) fn draw_stale_leaders(mut self) -> Vec<TimedFault> {
        let timeout_ms = self.election_timeout_ms;
        let mut at_ms = 5 * timeout_ms;
        while at_ms < self.end_ms {
            let for_ms = timeout_ms * self.stream.between(8, 20);
            self.add(at_ms, Fault::StrikeLeader { blow: LeaderFault::Delude, for_ms });
            at_ms += for_ms + timeout_ms * self.stream.between(2, 6);
        }
        self.into_sorted_faults()
    }

    pub(super) fn draw_damage(mut self) -> Vec<TimedFault> {
        let mean_pause_ms = self.stream.pick(&[300, 1_000, 3_000]);
        let mut at_ms = self.stream.between(0, 2 * mean_pause_ms);
        while at_ms < self.end_ms {
            let (node, until_ms) = (self.draw_node(), at_ms + self.draw_duration_ms());
            match self.stream.weighted(&[12, 4, 4, 1]) {
                0 => {
                    let how = self.stream.pick(&Decay::SILENT);
                    self.add(at_ms, Fault::DiskRot { node, how });
                    // Sometimes there is no restart, so the damage stays unnoticed until the bytes are read.
                    if !self.stream.one_in(3) {
                        self.add_outage(Fault::Kill { node }, at_ms, until_ms);
                    }
                }
                1 => {
                    self.add(at_ms, Fault::DiskMisdirect { node });
                    self.add(until_ms, Fault::Kill { node });
                    self.add(until_ms, Fault::Restart { node });
                }
                2 => {
                    self.add(at_ms, Fault::DiskLies { node, lies: true });
                    self.add(until_ms, Fault::Crash { node });
                    self.add(until_ms, Fault::DiskLies { node, lies: false });
                    self.add(until_ms, Fault::Restart { node });
                }
                _ => self.add_outage(Fault::DiskVanish { node }, at_ms, until_ms),
            }
            at_ms += self.stream.between(1, 2 * mean_pause_ms);
        }
        self.into_sorted_faults()
    }

    /// Draws disk damage, mostly unreadable sectors. Usually the running process finds it; sometimes recovery after a
    /// restart does.
    pub(super) fn draw_bad_sectors(mut self) -> Vec<TimedFault> {
        let mean_pause_ms = self.stream.pick(&[100, 300, 1_000, 3_000]);
        let mut at_ms = self.stream.between(0, 2 * mean_pause_ms);
        while at_ms < self.end_ms {
            let (node, until_ms) = (self.draw_node(), at_ms + self.draw_duration_ms());
            let other = self.stream.pick(&Decay::OTHERS);
            let how = if self.stream.one_in(4) { other } else { Decay::Sectors };
            self.add(at_ms, Fault::DiskRot { node, how });
            if self.stream.one_in(6) {
                self.add_outage(Fault::Kill { node }, at_ms, until_ms);
            }
            at_ms += self.stream.between(1, 2 * mean_pause_ms);
        }
        self.into_sorted_faults()
    }

    /// The faults sorted by time. Simultaneous faults stay in the order in which they were drawn.
    fn into_sorted_faults(mut self) -> Vec<TimedFault> {
        self.faults.sort_by_key(|fault| fault.at_ms);
        self.faults
    }

    fn add(&mut self, at_ms: u64, fault: Fault) {
        if at_ms < self.end_ms {
            self.faults.push(TimedFault { at_ms, fault });
        }
    }

    /// Adds a fault that stops one node, and the restart of that node.
    fn add_outage(&mut self, fault: Fault, at_ms: u64, until_ms: u64) {
        let node = fault.nodes()[0];
        self.add(at_ms, fault);
        self.add(until_ms, Fault::Restart { node });
    }

    fn draw_node(&mut self) -> u64 {
        self.stream.between(1, self.nodes)
    }

    /// How long a fault lasts: around the election timeout, where races are most likely, or far longer.
    fn draw_duration_ms(&mut self) -> u64 {
        let timeout = self.election_timeout_ms;
        match self.stream.weighted(&[2, 3, 1]) {
            0 => self.stream.between(1, timeout),
            1 => self.stream.between(timeout, 4 * timeout),
            _ => self.stream.between(4 * timeout, 20 * timeout),
        }
    }

    fn draw_fault(&mut self, class: FaultClass, at_ms: u64) {
        let (node, until_ms) = (self.draw_node(), at_ms + self.draw_duration_ms());
        class(self, FaultEpisode { node, at_ms, until_ms });
    }

    fn draw_crash(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        self.add_outage(Fault::Crash { node }, at_ms, until_ms);
    }

    fn draw_crash_in_write(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        // Crash within a write job's first 8 disk operations; only jobs that save a snapshot or delete segments have
        // more.
        let operations = self.stream.skewed(0, 8);
        let for_ms = until_ms - at_ms;
        self.add(at_ms, Fault::CrashAtWrite { node, operations, for_ms });
    }

    fn draw_power_loss(&mut self, FaultEpisode { at_ms, .. }: FaultEpisode) {
        self.add(at_ms, Fault::CrashAll);
        for node in 1..=self.nodes {
            let back_ms = at_ms + self.draw_duration_ms();
            self.add(back_ms, Fault::Restart { node });
        }
    }

    fn draw_pause(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        self.add(at_ms, Fault::Pause { node });
        self.add(until_ms, Fault::Resume { node });
    }

    fn draw_slow_turns(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        let by_us = self.stream.pick(&[1_000, 20_000, 200_000, 1_000_000]);
        self.add(at_ms, Fault::TurnSlow { node, by_us });
        self.add(until_ms, Fault::TurnSlow { node, by_us: 0 });
    }

    fn draw_slow_disk(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        let by_us = self.stream.pick(&[5_000, 50_000, 500_000, 5_000_000]);
        self.add(at_ms, Fault::DiskSlow { node, by_us });
        self.add(until_ms, Fault::DiskSlow { node, by_us: 0 });
    }

    fn draw_isolation_at_event(&mut self, FaultEpisode { at_ms, until_ms, .. }: FaultEpisode) {
        let moments = [
            IsolationTrigger::JointEntered,
            IsolationTrigger::SnapshotSent,
            IsolationTrigger::TransferBegun,
        ];
        let moments = vec![self.stream.pick(&moments)];
        let blink = self.stream.one_in(2);
        self.add(at_ms, Fault::Ambush { moments, blink });
        self.add(until_ms, Fault::Heal);
    }

    fn draw_lag(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        let by_ms = self.draw_duration_ms();
        self.add(at_ms, Fault::Lag { node, by_ms, for_ms: until_ms - at_ms + by_ms });
    }

    fn draw_full_disks(&mut self, FaultEpisode { node, at_ms, until_ms }: FaultEpisode) {
        let room_bytes = self.stream.pick(&[0, 0, 100, 3_000, 30_000]);
        let is_everywhere = self.stream.one_in(3);
        let nodes = if is_everywhere { 1..=self.nodes } else { node..=node };
        for node in nodes {
            self.add(at_ms, Fault::DiskFull { node, room_bytes });
            self.add(until_ms, Fault::DiskFree { node });
        }
    }

    fn draw_leader_fault(&mut self, at_ms: u64, for_ms: u64) {
        let blows = [
            LeaderFault::Crash,
            LeaderFault::Crash,
            LeaderFault::Kill,
            LeaderFault::Pause,
            LeaderFault::Isolate,
            LeaderFault::IsolateAndCrash,
            LeaderFault::Deafen,
            LeaderFault::Mute,
        ];
        let blow = self.stream.pick(&blows);
        self.add(at_ms, Fault::StrikeLeader { blow, for_ms });
    }

    /// Schedules the isolation of successive leaders, each just after it is elected or commits an entry.
    fn draw_leader_isolations(&mut self, FaultEpisode { at_ms, .. }: FaultEpisode) {
        let count = self.stream.between(4, 12);
        let of_changes = [
            IsolationTrigger::JointEntered,
            IsolationTrigger::SnapshotSent,
            IsolationTrigger::TransferBegun,
        ];
        let of_leaders =
            [IsolationTrigger::Elected, IsolationTrigger::Elected, IsolationTrigger::Committed];
        let moments = (0..count).map(|_| {
            let is_of_change = self.has_churn && self.stream.one_in(2);
            self.stream.pick(if is_of_change { &of_changes } else { &of_leaders })
        });
        let moments: Vec<IsolationTrigger> = moments.collect();
        let blink = self.stream.one_in(2);
        self.add(at_ms, Fault::Ambush { moments, blink });
        self.add(at_ms + count * 4 * self.election_timeout_ms, Fault::Heal);
    }

    /// Isolates each node in turn, alone or with a neighbour, so that newly elected leaders are hit too.
    fn draw_rotating_partition(&mut self, FaultEpisode { at_ms, until_ms, .. }: FaultEpisode) {
        let (first, step_ms) =
            (self.draw_node(), self.stream.between(1, 3 * self.election_timeout_ms));
        let size = self.stream.between(1, 2);
        let mut moved = 0;
        let mut step_at_ms = at_ms;
        while step_at_ms <= until_ms && step_at_ms < self.end_ms {
            let group = (0..size).map(|member| 1 + (first + moved + member) % self.nodes).collect();
            self.add(step_at_ms, Fault::Heal);
            self.add(step_at_ms, Fault::Partition { group });
            moved += 1;
            step_at_ms += step_ms;
        }
        self.add(step_at_ms, Fault::Heal);
    }

    /// Schedules a period in which most nodes synchronise with a time server that reports a wrong time.
    fn draw_wrong_time_server(&mut self, FaultEpisode { at_ms, until_ms, .. }: FaultEpisode) {
        let nodes: Vec<u64> = (1..=self.nodes).filter(|_| !self.stream.one_in(4)).collect();
        let by_ms = self.stream.skewed_signed(1, 86_400_000);
        // 500 ppm is the kernel's slew limit; some daemons use 20,000.
        let slew_ppm = self.stream.pick(&[0, 0, 500, 20_000]);
        self.add(at_ms, Fault::TimeServer { nodes: nodes.clone(), by_ms, slew_ppm });
        self.add(until_ms, Fault::TimeServer { nodes, by_ms: 0, slew_ppm: 0 });
    }

    fn draw_partition(&mut self, FaultEpisode { at_ms, until_ms, .. }: FaultEpisode) {
        let node = self.draw_node();
        match self.stream.weighted(&[8, 4, 4, 2, 2, 2, 2, 1, 1]) {
            0 => {
                let group = (1..=self.nodes).filter(|_| self.stream.one_in(2)).collect();
                self.add(at_ms, Fault::Partition { group });
            }
            1 => self.add(at_ms, Fault::Partition { group: vec![node] }),
            2 => {
                let to = self.draw_node();
                self.add(at_ms, Fault::OneWay { from: node, to });
            }
            3 => self.add(at_ms, Fault::Deafen { node }),
            4 => self.add(at_ms, Fault::Mute { node }),
            5 => self.add(at_ms, Fault::HideFromClients { node }),
            6 => {
                let other = self.draw_node();
                self.add(at_ms, Fault::CutPair { one: node, other });
            }
            7 => self.add(at_ms, Fault::Bridge { node }),
            _ => {
                let mut nodes: Vec<u64> = (1..=self.nodes).collect();
                let (first, second) =
                    (self.stream.below(nodes.len()), self.stream.below(nodes.len()));
                nodes.swap(first, second);
                self.add(at_ms, Fault::Chain { nodes });
            }
        }
        // Sometimes leave the partition in place, so that the next partition cuts further links.
        if !self.stream.one_in(4) {
            self.add(until_ms, Fault::Heal);
        }
    }

    fn draw_clock_fault(&mut self, FaultEpisode { at_ms, until_ms, .. }: FaultEpisode) {
        let node = self.draw_node();
        match self.stream.weighted(&[3, 3, 2, 2]) {
            0 => {
                let by_ms = self.stream.skewed_signed(1, 3_600_000);
                self.add(at_ms, Fault::ClockJump { node, by_ms });
            }
            1 => {
                let ppm = if self.has_lease {
                    self.stream.pick(&READ_LEASE_CLOCK_RATES_PPM)
                } else {
                    self.stream.pick(&CLOCK_RATES_PPM)
                };
                self.add(at_ms, Fault::ClockRate { node, ppm });
                self.add(until_ms, Fault::ClockRate { node, ppm: 0 });
            }
            2 => self.add(at_ms, Fault::ClockFreeze { node }),
            _ => self.add(at_ms, Fault::ClockRepair { node }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_drawn_by_some_seed() {
        let faults: Vec<_> = (0..500).flat_map(|seed| Scenario::from_seed(seed).faults).collect();
        let drawn = |is_it: fn(&Fault) -> bool| faults.iter().any(|timed| is_it(&timed.fault));
        assert!(drawn(|fault| matches!(fault, Fault::Partition { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::OneWay { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::CrashAll)));
        assert!(drawn(|fault| matches!(fault, Fault::Kill { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::Pause { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::ClockJump { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::DiskError { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::DiskFull { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::Ambush { .. })));
        assert!(drawn(|fault| matches!(
            fault,
            Fault::StrikeLeader { blow: LeaderFault::Delude, .. }
        )));
        assert!(drawn(|fault| matches!(fault, Fault::Lag { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::CrashAtWrite { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::TurnSlow { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::TimeServer { slew_ppm: 0, .. })));
        assert!(drawn(|fault| matches!(fault, Fault::TimeServer { slew_ppm: 1.., .. })));
        assert!(drawn(|fault| matches!(
            fault,
            Fault::StrikeLeader { blow: LeaderFault::IsolateAndCrash, .. }
        )));
        assert!(drawn(|fault| matches!(fault, Fault::CutPair { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::Bridge { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::Chain { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::DiskMisdirect { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::DiskLies { .. })));
        assert!(drawn(|fault| matches!(fault, Fault::DiskVanish { .. })));
        for how in Decay::SILENT.into_iter().chain(Decay::OTHERS) {
            let rots = Fault::DiskRot { node: 1, how };
            assert!(faults.iter().any(|timed| timed.fault == rots), "{how:?}");
        }
    }

    #[test]
    fn faults_come_in_the_order_of_time_and_end_with_their_phase() {
        for seed in 0..200 {
            let scenario = Scenario::from_seed(seed);
            assert!(scenario.faults.is_sorted_by_key(|fault| fault.at_ms), "seed {seed}");
            assert!(scenario.faults.iter().all(|fault| fault.at_ms < scenario.faults_ms));
        }
    }
}
