//! Injects faults, and repairs everything at the end of the fault phase.
//!
//! Cuts and restores links, and stops and restarts processes. A power failure pauses a node's tasks and drops them only
//! at the restart: madsim notifies the peers of a killed node at once, but a real power failure is silent.
//! Next: `scenario::cuts` for the links that a fault cuts, `damage` for disks.

use super::machine::{Machine, ProcessState};
use super::volume::Volumes;
use super::world::{SharedWorld, kind};
use crate::hardware::damage::Decay;
use crate::scenario::Fault;
use crate::scenario::cuts::{Endpoint, LinkCut, links_cut_by};
use crate::trace::{NodeEventKind, Party, TraceEventKind};
use crate::worlds::injector::{Injection, Runner, Steps};
use crate::worlds::real_nodes::node_index;
use engine::storage::Store;
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId as Host;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// For how many consecutive writes a pending misdirected-write fault is attempted before it is dropped.
const MISDIRECT_ATTEMPTS_MAX: u32 = 20;

/// How often a pending restart checks whether the node's graceful shutdown has finished, in milliseconds.
const RESTART_POLL_MS: u64 = 50;

/// Highest network latency after the fault phase: no leader can be elected if a round trip takes longer than the
/// election timeout.
const HEALED_LATENCY_MAX: Duration = Duration::from_millis(2);

/// The fault injector.
pub(super) struct Faults {
    shared: SharedWorld,
    handle: Handle,
    net: Arc<NetSim>,
    /// The nodes, in the order of their numbers.
    nodes: Vec<Host>,
    clients: Vec<Host>,
    cut: BTreeSet<(Host, Host)>,
}

impl Faults {
    /// Creates a fault injector with no active faults.
    pub(super) fn new<'a>(
        shared: &SharedWorld,
        nodes: Vec<Host>,
        clients: impl Iterator<Item = &'a NodeHandle>,
    ) -> Self {
        let (handle, net) = (Handle::current(), NetSim::current());
        let clients = clients.map(NodeHandle::id).collect();
        Self { shared: shared.clone(), handle, net, nodes, clients, cut: BTreeSet::new() }
    }

    fn host(&self, node: u64) -> Host {
        self.nodes[node_index(node)]
    }

    /// Injects a fault or its repair.
    pub(super) fn inject(&mut self, number: usize, fault: &Fault) -> Steps {
        if matches!(*fault, Fault::Restart { node } if self.with_machine(node, |it| it.is_stopping()))
        {
            return vec![(RESTART_POLL_MS, fault.clone())];
        }
        self.shared.lock().hash_event(kind::FAULT, 0, [number as u64, 0]);
        let leader = self.shared.lock().last_leader.map(|(_, leader)| leader);
        let injection = Runner::Madsim.resolve(fault, self.nodes.len() as u64, leader);
        self.shared
            .lock()
            .trace_step(Party::World, || TraceEventKind::Fault(injection.describe(fault)));
        let now_us = self.shared.lock().now_us();
        self.shared.lock().injected.push((now_us, fault.clone()));
        if injection != Injection::Primitive {
            return injection.into_steps();
        }
        match *fault {
            Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::CutPair { .. }
            | Fault::Bridge { .. }
            | Fault::Chain { .. }
            | Fault::Deafen { .. }
            | Fault::Mute { .. }
            | Fault::HideFromClients { .. } => self.cut_links(fault),
            // A cut link only delays TCP data, so a temporary cut simulates lag.
            Fault::Lag { node, by_ms: 0, .. } => self.repair_incoming_links(node),
            Fault::Lag { node, by_ms, .. } => {
                self.cut_links(&Fault::Deafen { node });
                return vec![(by_ms, Fault::Lag { node, by_ms: 0, for_ms: 0 })];
            }
            Fault::Rejoin { node } => self.restore_links_of(node),
            Fault::Heal => self.repair_links(|_, _| true),
            Fault::Crash { node } => self.crash(node),
            Fault::Kill { node } => self.kill(node),
            Fault::Stop { node } => self.with_machine(node, |it| it.ask_to_stop(now_us)),
            Fault::Restart { node } => self.restart(node),
            Fault::Pause { node } => self.pause(node),
            Fault::Resume { node } => self.resume(node),
            Fault::WrongTime { walls, by_ms, .. } => {
                let (mut world, ahead_us) = (self.shared.lock(), by_ms.saturating_mul(1_000));
                world.time_servers.set_clock_error(ahead_us);
                let machines = world.machines.iter_mut().filter(|_| walls);
                machines.for_each(|machine| machine.clock.set_wall_offset(now_us, ahead_us));
            }
            Fault::Outage { for_ms } => {
                (1..=self.nodes.len() as u64).for_each(|node| self.crash(node));
                let (mut world, span_us) = (self.shared.lock(), for_ms.saturating_mul(1_000));
                world.time_servers.skipped_us += span_us;
                world
                    .machines
                    .iter_mut()
                    .for_each(|machine| machine.clock.skip_true_time(now_us, span_us));
            }
            // The operator (`admin`) sends this request.
            Fault::DecideOnTime { .. } => {}
            Fault::ClockJump { node, by_ms } => {
                self.with_machine(node, |it| it.clock.jump(now_us, by_ms.saturating_mul(1_000)));
            }
            Fault::ClockRate { node, ppm } => {
                self.with_machine(node, |it| it.clock.set_rate(now_us, ppm))
            }
            Fault::ClockFreeze { node } => self.with_machine(node, |it| it.clock.freeze(now_us)),
            Fault::ClockRepair { node } => self.with_machine(node, |it| it.clock.repair(now_us)),
            Fault::DiskSlow { node, by_us } => {
                self.with_machine(node, |it| it.disk_slow_us = by_us)
            }
            Fault::SlowIo { node, io, delay_ms, for_ms } => {
                let until_us = self.shared.lock().scenario.fault_end_us(now_us, for_ms);
                self.with_machine(node, |it| it.slow_io.add(io, delay_ms, until_us));
            }
            Fault::DiskError { node } => {
                self.with_machine(node, |it| it.fails_next_operation = true)
            }
            Fault::DiskFull { node, room_bytes } => {
                self.with_machine(node, |it| it.disk.set_room(Some(room_bytes)));
            }
            Fault::DiskFree { node } => self.with_machine(node, |it| it.disk.set_room(None)),
            Fault::DiskRot { node, how } => self.corrupt_disk(node, how),
            Fault::CorruptLastWrite { node, byte, blanks_sector } => {
                self.shared.lock().corrupt_last_write(node, byte, blanks_sector);
            }
            Fault::DiskMisdirect { node } => {
                self.with_machine(node, |it| it.misdirects = MISDIRECT_ATTEMPTS_MAX)
            }
            Fault::DiskLies { node, lies } => {
                self.with_machine(node, |it| it.set_ignores_syncs(lies))
            }
            Fault::DiskVanish { node } => self.wipe_disk(node),
            Fault::VolumeLoss { node } => self.swap_volume(node, false),
            Fault::VolumeReturn { node } => self.swap_volume(node, true),
            _ => unreachable!("{fault:?} is no primitive fault"),
        }
        Vec::new()
    }

    /// Reads or changes a node's machine.
    fn with_machine<T>(&self, node: u64, action: impl FnOnce(&mut Machine) -> T) -> T {
        action(self.shared.lock().machine(node))
    }

    fn cut_links(&mut self, fault: &Fault) {
        let (nodes, clients) = (self.nodes.len() as u64, self.clients.len() as u64);
        for LinkCut { from, to, is_mutual } in links_cut_by(fault, nodes, clients) {
            let [from, to] = [from, to].map(|end| match end {
                Endpoint::Node(node) => self.host(node),
                Endpoint::Client(client) => self.clients[client as usize],
            });
            self.cut.insert((from, to));
            self.cut.extend(is_mutual.then_some((to, from)));
        }
        self.cut.iter().for_each(|(from, to)| self.net.clog_link(*from, *to));
    }

    /// Repairs all links of a node.
    fn restore_links_of(&mut self, node: u64) {
        let host = self.host(node);
        self.repair_links(|from, to| from == host || to == host);
    }

    /// Repairs the links from all other nodes to this one.
    fn repair_incoming_links(&mut self, node: u64) {
        let host = self.host(node);
        self.repair_links(|_, to| to == host);
    }

    fn repair_links(&mut self, is_meant: impl Fn(Host, Host) -> bool) {
        let meant = self.cut.iter().filter(|(from, to)| is_meant(*from, *to));
        meant.for_each(|(from, to)| self.net.unclog_link(*from, *to));
        self.cut.retain(|(from, to)| !is_meant(*from, *to));
    }

    /// Damages durable bytes. If a whole file disappears, the process is killed first, so that it has no open handle.
    fn corrupt_disk(&mut self, node: u64, how: Decay) {
        if !self.shared.lock().try_allow_damage(node, how) {
            return;
        }
        if how == Decay::File {
            self.kill(node);
        }
        self.shared.lock().inject_corruption(node, |it| it.corrupt_durable_bytes(how));
    }

    /// Erases the machine's whole disk, if the cluster can survive that.
    fn wipe_disk(&mut self, node: u64) {
        if self.shared.lock().try_mark_damaged(node) {
            self.kill(node);
            self.with_machine(node, Machine::wipe_disk);
        }
    }

    fn swap_volume(&mut self, node: u64, is_return: bool) {
        let mut world = self.shared.lock();
        if !Volumes::may_swap(&world.volumes, node_index(node), world.now_us()) {
            let what = format_args!("exchange skipped: the cluster could not survive it");
            return world.trace_text(Party::Node(node), what);
        }
        let place = match world.volumes[node_index(node)].detached.len() as u64 {
            _ if !is_return => None,
            0 => {
                return world.trace_text(
                    Party::Node(node),
                    format_args!("exchange skipped: it has lost no volume"),
                );
            }
            count => Some(world.machine(node).stream.between(0, count - 1) as usize),
        };
        drop(world);
        self.crash(node);
        self.shared.lock().swap_volume(node, place);
    }

    /// Cuts the power. Unsynced writes are at risk even if the process is already dead. A disk that ignores syncs also
    /// drops acknowledged writes, so unless other nodes hold them, the process is only killed.
    fn crash(&mut self, node: u64) {
        if self.with_machine(node, |it| it.is_lying) && !self.shared.lock().try_mark_damaged(node) {
            return self.kill(node);
        }
        let mut world = self.shared.lock();
        let is_torn = world.scenario.disk.torn_writes;
        let machine = world.machine(node);
        if machine.is_alive() {
            machine.end_incarnation(ProcessState::PowerLost);
            self.handle.pause(self.host(node));
            world.trace_node_event(node, NodeEventKind::Crashes, "loses power");
        }
        world.machine(node).lose_power(is_torn);
        world.hash_event(kind::STOP, node, [1, 0]);
    }

    /// Kills the node's process: its connections close, but its unsynced writes are not lost.
    fn kill(&mut self, node: u64) {
        if self.with_machine(node, |it| it.is_alive()) {
            self.with_machine(node, |it| it.end_incarnation(ProcessState::Killed));
            self.shared.lock().hash_event(kind::STOP, node, [2, 0]);
            self.shared.lock().trace_node_event(node, NodeEventKind::Crashes, "is killed");
            self.handle.kill(self.host(node));
        }
    }

    /// Restarts the process if it is dead.
    fn restart(&mut self, node: u64) {
        if !self.with_machine(node, |it| it.is_alive()) {
            // Frees the ports, which madsim keeps bound after a process exits by itself.
            self.handle.kill(self.host(node));
            self.handle.restart(self.host(node));
        }
    }

    fn pause(&mut self, node: u64) {
        let mut world = self.shared.lock();
        let machine = world.machine(node);
        if machine.process == ProcessState::Running {
            machine.process = ProcessState::Paused;
            self.handle.pause(self.host(node));
            world.trace_node_event(node, NodeEventKind::Pauses, "is paused");
        }
    }

    fn resume(&mut self, node: u64) {
        let mut world = self.shared.lock();
        let machine = world.machine(node);
        if machine.process == ProcessState::Paused {
            machine.process = ProcessState::Running;
            self.handle.resume(self.host(node));
            world.trace_node_event(node, NodeEventKind::Resumes, "resumes");
        }
    }

    /// Ends the fault phase by repairing everything.
    pub(super) fn repair(&mut self) {
        self.repair_links(|_, _| true);
        self.net.update_config(|config| {
            config.packet_loss_rate = 0.0;
            config.send_latency.start = config.send_latency.start.min(HEALED_LATENCY_MAX / 2);
            config.send_latency.end = config.send_latency.end.min(HEALED_LATENCY_MAX);
        });
        self.shared.lock().is_healed = true;
        self.shared.lock().time_servers.set_clock_error(0);
        let now_us = self.shared.lock().now_us();
        for node in 1..=self.nodes.len() as u64 {
            self.with_machine(node, |it| it.repair(now_us));
            self.shared.lock().hash_event(kind::REPAIR, node, [0, 0]);
            self.resume(node);
            // Restart a process that may not have noticed its damage, so that recovery finds it.
            if self.shared.lock().is_damaged(node) {
                self.kill(node);
            }
            self.restart(node);
        }
    }

    /// Restarts nodes that exited (by disk failure or graceful shutdown) only after the fault phase, and upgrades nodes
    /// whose build is too old for the cluster.
    pub(super) fn restart_failed_or_outdated(&mut self) {
        for node in 1..=self.nodes.len() as u64 {
            let (id, life, process) =
                self.with_machine(node, |it| (it.id, it.life, it.process.clone()));
            let level = self.shared.lock().scenario.level(id, life);
            let is_too_old = level < self.shared.lock().agreed;
            if is_too_old && process == ProcessState::Running {
                self.kill(node);
                self.restart(node);
            }
            if let ProcessState::DiskFailed(_) | ProcessState::Stopped = process {
                self.restart(node);
            }
        }
    }

    /// Does what the manual tells an operator whose cluster waits for a node that is lost for good.
    pub(super) fn discard_torn_writes(&mut self) {
        let nodes = 1..=self.nodes.len() as u64;
        let logs = Vec::from_iter(nodes.clone().map(|node| self.with_machine(node, |it| it.log)));
        for node in nodes {
            let awaited = self.with_machine(node, |it| std::mem::take(&mut it.awaited_voters));
            let is_forbidden = self.shared.lock().corruption.forbids_operator();
            if !is_forbidden
                && awaited.iter().any(|voter| {
                    self.with_machine(voter.0, |it| {
                        it.refuses_damaged_disk() || it.log.is_beyond_repair(&logs)
                    })
                })
            {
                self.kill(node);
                let discarded =
                    self.with_machine(node, |it| Store::discard_torn_write(&mut it.disk));
                self.shared.lock().trace_text(
                    Party::Node(node),
                    format_args!("{}", crate::trace::format::discarded_torn_write(&discarded)),
                );
                self.restart(node);
            }
        }
    }

    /// Ends all processes, so that nothing of the run is left behind.
    pub(super) fn kill_all_hosts(&self) {
        for host in self.nodes.iter().chain(&self.clients) {
            self.handle.kill(host);
        }
    }
}
