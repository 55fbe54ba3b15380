//! Injects faults on schedule, and repairs everything at the end of the fault phase.
//!
//! Owns the links and the lives of processes. A power failure pauses a node's tasks and drops them only at the restart:
//! madsim notifies the peers of a killed node at once, but a real power failure is silent.

use super::machine::{Machine, Process};
use super::world::{Shared, kind};
use crate::damage::Decay;
use crate::scenario::{Fault, follow_time_server};
use crate::trace::{Party, Sign, What, phrase};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId as Host;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Number of consecutive writes that are tried for a misdirection.
const MISDIRECTIONS_TRIED_MAX: u32 = 20;

/// Highest latency after the repair: no leader can be elected if a round trip takes
/// longer than the election timeout.
const HEALED_LATENCY_MAX: Duration = Duration::from_millis(2);

/// The fault injector.
pub(super) struct Faults {
    shared: Shared,
    handle: Handle,
    net: Arc<NetSim>,
    /// The nodes, in the order of their numbers.
    nodes: Vec<Host>,
    clients: Vec<Host>,
    cut: BTreeSet<(Host, Host)>,
}

impl Faults {
    /// Nothing is broken yet.
    pub(super) fn new(shared: &Shared, nodes: Vec<Host>, clients: Vec<Host>) -> Self {
        Self {
            shared: shared.clone(),
            handle: Handle::current(),
            net: NetSim::current(),
            nodes,
            clients,
            cut: BTreeSet::new(),
        }
    }

    fn host(&self, node: u64) -> Host {
        self.nodes[usize::try_from(node - 1).expect("nodes are numbered from 1")]
    }

    /// Injects a fault or a repair. Returns the follow-up faults, each with its delay in milliseconds.
    pub(super) fn inject(&mut self, ordinal: usize, fault: &Fault) -> Vec<(u64, Fault)> {
        {
            let mut world = self.shared.lock();
            world.event(kind::FAULT, 0, [ordinal as u64, 0]);
            if world.trace.is_read() {
                world.trace_step(Party::World, What::Fault(phrase::fault(fault)));
            }
        }
        match *fault {
            Fault::Partition { ref group } => self.partition(group),
            Fault::OneWay { from, to } => self.cut(self.host(from), self.host(to)),
            Fault::Deafen { node } => self.cut_all(node, |it, other| (other, it)),
            Fault::Mute { node } => self.cut_all(node, |it, other| (it, other)),
            Fault::HideFromClients { node } => self.hide(node),
            Fault::Ambush { .. } => self.ambush(),
            Fault::StrikeLeader { blow, for_ms } => {
                let leader = self.shared.lock().last_leader;
                return leader.map_or(Vec::new(), |(_, leader)| blow.against(leader, for_ms));
            }
            Fault::CutPair { one, other } => self.cut_pair(one, other),
            Fault::Bridge { node } => {
                let others = (1..=self.nodes.len() as u64).filter(|other| *other != node);
                let others: Vec<u64> = others.collect();
                let (left, right) = others.split_at(others.len() / 2);
                for one in left {
                    right.iter().for_each(|other| self.cut_pair(*one, *other));
                }
            }
            Fault::Chain { ref nodes } => {
                for (at, one) in nodes.iter().enumerate() {
                    nodes.iter().skip(at + 2).for_each(|other| self.cut_pair(*one, *other));
                }
            }
            // A cut link only delays TCP data, so a temporary cut simulates lag.
            Fault::Lag { node, by_ms: 0, .. } => self.hear(node),
            Fault::Lag { node, by_ms, .. } => {
                self.cut_all(node, |it, other| (other, it));
                return vec![(by_ms, Fault::Lag { node, by_ms: 0, for_ms: 0 })];
            }
            Fault::Rejoin { node } => self.rejoin(node),
            Fault::Heal => self.heal(),
            Fault::Crash { node } => self.crash(node),
            // Jobs are done operation by operation here, so that any crash may come between two.
            Fault::CrashAtWrite { node, for_ms, .. } => {
                self.crash(node);
                return vec![(for_ms, Fault::Restart { node })];
            }
            Fault::CrashAll => (1..=self.nodes.len() as u64).for_each(|node| self.crash(node)),
            Fault::Kill { node } => self.kill(node),
            Fault::Restart { node } => self.restart(node),
            Fault::Pause { node } => self.pause(node),
            Fault::Resume { node } => self.resume(node),
            // A task cannot be slowed down, so it is paused instead.
            Fault::TurnSlow { node, by_us: 0 } => self.resume(node),
            Fault::TurnSlow { node, by_us } => {
                self.pause(node);
                return vec![(by_us.div_ceil(1_000), Fault::TurnSlow { node, by_us: 0 })];
            }
            Fault::TimeServer { ref nodes, by_ms, slew_ppm } => {
                return follow_time_server(nodes, by_ms, slew_ppm);
            }
            Fault::ClockJump { .. }
            | Fault::ClockRate { .. }
            | Fault::ClockFreeze { .. }
            | Fault::ClockRepair { .. } => self.set_clock(fault),
            Fault::DiskSlow { node, by_us } => {
                self.shared.lock().machine(node).disk_slow_us = by_us;
            }
            Fault::DiskError { node } => {
                self.shared.lock().machine(node).fails_next_operation = true;
            }
            Fault::DiskFull { node, room_bytes } => {
                self.shared.lock().machine(node).disk.set_room(Some(room_bytes));
            }
            Fault::DiskFree { node } => self.shared.lock().machine(node).disk.set_room(None),
            Fault::DiskRot { node, how } => self.rot(node, how),
            Fault::DiskMisdirect { node } => {
                self.shared.lock().machine(node).misdirects = MISDIRECTIONS_TRIED_MAX;
            }
            Fault::DiskLies { node, lies } => self.shared.lock().machine(node).set_lying(lies),
            Fault::DiskVanish { node } => self.vanish(node),
        }
        Vec::new()
    }

    fn cut_pair(&mut self, one: u64, other: u64) {
        let (one, other) = (self.host(one), self.host(other));
        self.cut(one, other);
        self.cut(other, one);
    }

    fn set_clock(&self, fault: &Fault) {
        let mut world = self.shared.lock();
        let now_us = world.now_us();
        match *fault {
            Fault::ClockJump { node, by_ms } => {
                world.machine(node).clock.jump(now_us, by_ms.saturating_mul(1_000));
            }
            Fault::ClockRate { node, ppm } => world.machine(node).clock.set_rate(now_us, ppm),
            Fault::ClockFreeze { node } => world.machine(node).clock.freeze(now_us),
            Fault::ClockRepair { node } => world.machine(node).clock.repair(now_us),
            _ => unreachable!("only faults of clocks come here"),
        }
    }

    fn cut(&mut self, from: Host, to: Host) {
        if from != to && self.cut.insert((from, to)) {
            self.net.clog_link(from, to);
        }
    }

    fn cut_all(&mut self, node: u64, way: fn(Host, Host) -> (Host, Host)) {
        for other in self.nodes.clone() {
            let (from, to) = way(self.host(node), other);
            self.cut(from, to);
        }
    }

    /// Cuts all links between the group and the rest. Each client is on the side of one node: only clients that reach
    /// nothing but a deposed leader can detect its stale answers.
    fn partition(&mut self, group: &[u64]) {
        let count = self.nodes.len();
        let is_inside = |ordinal: usize| group.contains(&((ordinal % count) as u64 + 1));
        let sides = |hosts: &[Host]| -> Vec<(Host, bool)> {
            hosts.iter().copied().zip((0..).map(is_inside)).collect()
        };
        let (nodes, mut everybody) = (sides(&self.nodes), sides(&self.clients));
        everybody.extend(&nodes);
        for (node, is_node_inside) in nodes {
            for (other, _) in everybody.iter().filter(|(_, inside)| *inside != is_node_inside) {
                self.cut(node, *other);
                self.cut(*other, node);
            }
        }
    }

    /// Isolates the latest leader. Faults follow a fixed schedule in this world, so the moment after an election is hit
    /// only by chance, and no follower loses power.
    fn ambush(&mut self) {
        self.heal();
        let leader = self.shared.lock().last_leader;
        if let Some((_, leader)) = leader {
            self.partition(&[leader]);
        }
    }

    /// All links of a node work again.
    fn rejoin(&mut self, node: u64) {
        let host = self.host(node);
        self.repair_links(|from, to| from == host || to == host);
    }

    /// A node hears all others again.
    fn hear(&mut self, node: u64) {
        let host = self.host(node);
        self.repair_links(|_, to| to == host);
    }

    fn repair_links(&mut self, is_meant: impl Fn(Host, Host) -> bool) {
        let (again, still) =
            std::mem::take(&mut self.cut).into_iter().partition(|(from, to)| is_meant(*from, *to));
        self.cut = still;
        let again: BTreeSet<(Host, Host)> = again;
        for (from, to) in again {
            self.net.unclog_link(from, to);
        }
    }

    fn hide(&mut self, node: u64) {
        for client in self.clients.clone() {
            self.cut(self.host(node), client);
            self.cut(client, self.host(node));
        }
    }

    fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.cut) {
            self.net.unclog_link(from, to);
        }
    }

    /// Damages durable bytes. If a whole file disappears, the process is killed first, so that it has no open handle.
    fn rot(&mut self, node: u64, how: Decay) {
        if !self.shared.lock().strike(node) {
            return;
        }
        if how == Decay::File {
            self.kill(node);
        }
        let mut world = self.shared.lock();
        if let Some(what) = world.machine(node).decay(how) {
            world.tell(Party::Node(node), format_args!("{what}"));
        }
    }

    /// The machine loses its disk.
    fn vanish(&mut self, node: u64) {
        if self.shared.lock().strike(node) {
            self.kill(node);
            self.shared.lock().machine(node).vanish();
        }
    }

    /// Cuts the power. Unsynced writes are at risk even if the process is already dead. A lying disk also drops
    /// acknowledged writes, so unless other nodes hold them, the process is only killed.
    fn crash(&mut self, node: u64) {
        let is_lying = self.shared.lock().machine(node).is_lying;
        if is_lying && !self.shared.lock().strike(node) {
            return self.kill(node);
        }
        let mut world = self.shared.lock();
        let is_torn = world.scenario.disk.torn_writes;
        let machine = world.machine(node);
        if machine.is_alive() {
            machine.end_life(Process::PowerLost);
            self.handle.pause(self.host(node));
            world.trace_sign(node, Sign::Crashes, "loses power");
        }
        world.machine(node).lose_power(is_torn);
        world.event(kind::STOP, node, [1, 0]);
    }

    /// The process is killed: its connections end, and what it wrote stays written.
    fn kill(&mut self, node: u64) {
        let is_alive = {
            let mut world = self.shared.lock();
            let is_alive = world.machine(node).is_alive();
            if is_alive {
                world.machine(node).end_life(Process::Killed);
                world.event(kind::STOP, node, [2, 0]);
                world.trace_sign(node, Sign::Crashes, "is killed");
            }
            is_alive
        };
        if is_alive {
            self.handle.kill(self.host(node));
        }
    }

    /// Restarts the process if it is dead.
    pub(super) fn restart(&mut self, node: u64) {
        let is_alive = self.shared.lock().machine(node).is_alive();
        if !is_alive {
            // Frees the ports, which madsim keeps bound after a process exits by itself.
            self.handle.kill(self.host(node));
            self.handle.restart(self.host(node));
        }
    }

    fn pause(&mut self, node: u64) {
        let mut world = self.shared.lock();
        let machine = world.machine(node);
        if machine.process == Process::Running {
            machine.process = Process::Paused;
            self.handle.pause(self.host(node));
            world.trace_sign(node, Sign::Pauses, "stands still");
        }
    }

    fn resume(&mut self, node: u64) {
        let mut world = self.shared.lock();
        let machine = world.machine(node);
        if machine.process == Process::Paused {
            machine.process = Process::Running;
            self.handle.resume(self.host(node));
            world.trace_sign(node, Sign::Resumes, "goes on");
        }
    }

    /// The fault phase is over: everything is repaired.
    pub(super) fn repair(&mut self) {
        self.heal();
        self.net.update_config(|config| {
            config.packet_loss_rate = 0.0;
            config.send_latency.start = config.send_latency.start.min(HEALED_LATENCY_MAX / 2);
            config.send_latency.end = config.send_latency.end.min(HEALED_LATENCY_MAX);
        });
        for node in 1..=self.nodes.len() as u64 {
            {
                let mut world = self.shared.lock();
                world.is_healed = true;
                let now_us = world.now_us();
                let machine = world.machine(node);
                machine.disk.set_room(None);
                machine.disk.mend();
                machine.fails_next_operation = false;
                machine.disk_slow_us = 0;
                machine.misdirects = 0;
                if machine.is_lying {
                    machine.set_lying(false);
                }
                machine.clock.repair(now_us);
                machine.clock.set_rate(now_us, 0);
                world.event(kind::REPAIR, node, [0, 0]);
            }
            self.resume(node);
            // Restart a process that may not have noticed its damage, so that recovery finds it.
            if self.shared.lock().is_damaged(node) {
                self.kill(node);
            }
            self.restart(node);
        }
    }

    /// Restarts nodes whose disk failure surfaced only after the repair, and upgrades nodes whose build is too old for
    /// the cluster.
    pub(super) fn restart_failed_or_outdated(&mut self) {
        for node in 1..=self.nodes.len() as u64 {
            let (process, is_too_old) = {
                let mut world = self.shared.lock();
                let Machine { id, life, ref process, .. } = *world.machine(node);
                let process = process.clone();
                (process, world.scenario.level(id, life) < world.agreed)
            };
            if is_too_old && process == Process::Running {
                self.kill(node);
                self.restart(node);
            }
            if let Process::DiskFailed(_) = process {
                self.restart(node);
            }
        }
    }

    /// Ends all processes, so that nothing of the run is left behind.
    pub(super) fn end(&self) {
        for host in self.nodes.iter().chain(&self.clients) {
            self.handle.kill(host);
        }
    }
}
