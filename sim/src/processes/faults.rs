//! Injects faults on schedule, and repairs everything at the end of the fault phase.
//!
//! Owns the mapping of a scenario's faults to processes and links, and the list of unsupported faults.
//! Next: `links` and `nodes` for what is done.

use super::direct;
use super::links::{End, Links};
use super::nodes::Member;
use crate::scenario::tape::Tape;
use crate::scenario::{Fault, Scenario};
use crate::streams::Stream;
use crate::workload::Ask;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// One in this many cuts resets the connections; the others are silent.
const RESET_ONE_IN: u32 = 4;
/// Longest duration of a `lag` fault.
const LAG_MAX: Duration = Duration::from_secs(600);

/// The fault injector.
pub(super) struct Faults {
    links: Arc<Links>,
    /// The nodes, in the order of their numbers.
    pub(super) members: Vec<Member>,
    clients: u64,
    stream: Stream,
    /// Counts of skipped faults and settings, by name.
    pub(super) skipped: BTreeMap<String, u64>,
    /// Counts of approximated faults and operations, by name and substitute.
    pub(super) replaced: BTreeMap<String, u64>,
}

impl Faults {
    /// Nothing is broken yet. Clients are numbered below `clients`.
    pub(super) fn new(
        scenario: &Scenario,
        links: Arc<Links>,
        members: Vec<Member>,
        clients: u64,
    ) -> Self {
        let stream = Stream::new(scenario.seed, "resets");
        let (skipped, replaced) = (unsupported(scenario), approximated(scenario));
        Self { links, members, clients, stream, skipped, replaced }
    }

    fn count(&self) -> u64 {
        self.members.len() as u64
    }

    fn member(&mut self, node: u64) -> &mut Member {
        &mut self.members[usize::try_from(node - 1).expect("nodes are few")]
    }

    fn skip(&mut self, name: &str) {
        *self.skipped.entry(name.to_owned()).or_default() += 1;
    }

    fn replace(&mut self, how: &str) {
        *self.replaced.entry(how.to_owned()).or_default() += 1;
    }

    /// Injects a fault or a repair. Returns the follow-up faults, each with its delay in milliseconds.
    ///
    /// # Errors
    /// A process cannot be started.
    pub(super) async fn inject(&mut self, fault: &Fault) -> Result<Vec<(u64, Fault)>, String> {
        if fault.nodes().iter().any(|node| *node > self.count()) {
            self.skip("faults of spares");
            return Ok(Vec::new());
        }
        match *fault {
            Fault::StrikeLeader { blow, for_ms } => {
                let leader = self.leader().await;
                return Ok(leader.map_or(Vec::new(), |leader| blow.against(leader, for_ms)));
            }
            Fault::Ambush { .. } => {
                self.replace("ambush, by cutting off whoever leads at that time");
                self.links.repair_where(|_, _| true);
                if let Some(leader) = self.leader().await {
                    self.partition(&[leader]);
                }
            }
            Fault::Crash { node } => {
                self.replace("crash, by SIGKILL");
                self.member(node).kill();
            }
            Fault::CrashAtWrite { node, for_ms, .. } => {
                self.replace("crash_at_write, by SIGKILL at any time");
                self.member(node).kill();
                return Ok(vec![(for_ms, Fault::Restart { node })]);
            }
            Fault::CrashAll => {
                self.replace("crash_all, by SIGKILL");
                self.members.iter_mut().for_each(Member::kill);
            }
            Fault::Kill { node } => self.member(node).kill(),
            Fault::Restart { node } => self.member(node).start()?,
            Fault::Pause { node } => self.member(node).pause(),
            Fault::Resume { node } => self.member(node).resume(),
            Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::CutPair { .. }
            | Fault::Bridge { .. }
            | Fault::Chain { .. }
            | Fault::Lag { .. }
            | Fault::Rejoin { .. }
            | Fault::Deafen { .. }
            | Fault::Mute { .. }
            | Fault::HideFromClients { .. }
            | Fault::Heal => self.change_links(fault),
            Fault::TurnSlow { .. } => self.skip("turn_slow"),
            Fault::TimeServer { .. } => self.skip("time_server"),
            Fault::ClockJump { .. } => self.skip("clock_jump"),
            Fault::ClockRate { .. } => self.skip("clock_rate"),
            Fault::ClockFreeze { .. } => self.skip("clock_freeze"),
            Fault::DiskSlow { .. } => self.skip("disk_slow"),
            Fault::DiskError { .. } => self.skip("disk_error"),
            Fault::DiskFull { .. } => self.skip("disk_full"),
            Fault::DiskRot { .. } => self.skip("disk_rot"),
            Fault::DiskMisdirect { .. } => self.skip("disk_misdirect"),
            Fault::DiskLies { .. } => self.skip("disk_lies"),
            Fault::DiskVanish { .. } => self.skip("disk_vanish"),
            // These repair faults that were skipped.
            Fault::ClockRepair { .. } | Fault::DiskFree { .. } => {}
        }
        Ok(Vec::new())
    }

    fn change_links(&mut self, fault: &Fault) {
        let all = 1..=self.count();
        match *fault {
            Fault::Partition { ref group } => self.partition(group),
            Fault::OneWay { from, to } => self.cut(End::Node(from), End::Node(to)),
            Fault::CutPair { one, other } => self.cut_pair(End::Node(one), End::Node(other)),
            Fault::Bridge { node } => {
                let others: Vec<u64> = all.filter(|other| *other != node).collect();
                let (left, right) = others.split_at(others.len() / 2);
                for one in left {
                    right.iter().for_each(|it| self.cut_pair(End::Node(*one), End::Node(*it)));
                }
            }
            Fault::Chain { ref nodes } => {
                for (at, one) in nodes.iter().enumerate() {
                    let far = nodes.iter().skip(at + 2);
                    far.for_each(|it| self.cut_pair(End::Node(*one), End::Node(*it)));
                }
            }
            Fault::Deafen { node } => all.for_each(|it| self.cut(End::Node(it), End::Node(node))),
            Fault::Mute { node } => all.for_each(|it| self.cut(End::Node(node), End::Node(it))),
            Fault::HideFromClients { node } => {
                (0..self.clients).for_each(|it| self.cut_pair(End::Client(it), End::Node(node)));
            }
            Fault::Lag { node, by_ms, for_ms } => {
                let lasts = Duration::from_millis(for_ms).min(LAG_MAX);
                self.links.lag(node, Duration::from_millis(by_ms), lasts);
            }
            Fault::Rejoin { node } => {
                self.links.catch_up(node);
                let node = End::Node(node);
                self.links.repair_where(|from, to| from == node || to == node);
            }
            _ => self.links.repair_where(|_, _| true),
        }
    }

    fn cut(&mut self, from: End, to: End) {
        self.links.cut(from, to);
        if self.stream.one_in(RESET_ONE_IN) {
            self.links.reset(from, to);
        }
    }

    fn cut_pair(&mut self, one: End, other: End) {
        self.links.cut(other, one);
        self.cut(one, other);
    }

    /// Cuts all links between the group and the rest. Each client is on the side of one node: only clients that reach
    /// nothing but a deposed leader can detect its stale answers.
    fn partition(&mut self, group: &[u64]) {
        let count = self.count();
        let nodes = (1..=count).map(|node| (End::Node(node), group.contains(&node)));
        let nodes: Vec<(End, bool)> = nodes.collect();
        let clients = 0..self.clients;
        let clients = clients.map(|it| (End::Client(it), group.contains(&(it % count + 1))));
        let everybody: Vec<(End, bool)> = clients.chain(nodes.iter().copied()).collect();
        for (node, is_inside) in nodes {
            for (other, _) in everybody.iter().filter(|(_, inside)| *inside != is_inside) {
                self.cut_pair(node, *other);
            }
        }
    }

    /// The leader with the highest term among the nodes that answer.
    async fn leader(&self) -> Option<u64> {
        let mut asked = JoinSet::new();
        for member in self.members.iter().filter(|member| member.is_alive()) {
            let address = member.address.clone();
            asked.spawn(async move { direct::status(&address).await });
        }
        let statuses = asked.join_all().await.into_iter().flatten();
        let leaders = statuses.filter(|status| status.role == "leader");
        leaders.max_by_key(|status| status.term).map(|status| status.node.0)
    }

    /// Describes the first process that exited unexpectedly, with the end of its log.
    pub(super) fn ended(&mut self) -> Option<String> {
        self.members.iter_mut().find_map(Member::ended)
    }

    /// The fault phase is over: everything is repaired.
    ///
    /// # Errors
    /// A process cannot be started.
    pub(super) fn repair(&mut self) -> Result<(), String> {
        self.links.repair();
        for member in &mut self.members {
            member.resume();
            member.start()?;
        }
        Ok(())
    }
}

/// The scenario's settings and tape lines that real processes do not support.
fn unsupported(scenario: &Scenario) -> BTreeMap<String, u64> {
    let tape = scenario.tape.as_ref();
    let on_tape = |count: fn(&Tape) -> usize| tape.map_or(0, |tape| count(tape) as u64);
    let asked = [
        ("spares", scenario.spares),
        ("admin", u64::from(scenario.admin.pause_ms > 0)),
        ("network.poor_links", scenario.network.poor_links.len() as u64),
        ("network.duplicate_ppm", u64::from(scenario.network.duplicate_ppm > 0)),
        ("disk.stall_ppm", u64::from(scenario.disk.stall_ppm > 0)),
        ("disk.lying_sync", u64::from(scenario.disk.lying_sync)),
        ("tape.deeds", on_tape(|tape| tape.deeds.len())),
        ("tape.messages", on_tape(|tape| tape.messages.len())),
        ("tape.stalls", on_tape(|tape| tape.stalls.len())),
        ("tape.damages", on_tape(|tape| tape.damages.len())),
        ("tape.crashes", on_tape(|tape| tape.crashes.len())),
    ];
    counted(asked)
}

/// Tape operations that the client library can only approximate.
fn approximated(scenario: &Scenario) -> BTreeMap<String, u64> {
    let operations = || scenario.tape.iter().flat_map(|tape| &tape.operations);
    let placed = operations().filter(|operation| operation.place.node().is_some());
    let resumed = operations().filter(|operation| operation.ask == Ask::Resume);
    counted([
        ("reads from one node, by whichever the client chooses", placed.count() as u64),
        ("resume, in a new session", resumed.count() as u64),
    ])
}

/// Keeps the nonzero counts.
fn counted<const N: usize>(counts: [(&str, u64); N]) -> BTreeMap<String, u64> {
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    counts.map(|(name, count)| (name.to_owned(), count)).collect()
}
