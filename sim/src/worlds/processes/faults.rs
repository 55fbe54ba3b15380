//! Injects a scenario's faults into a cluster of real processes.
//!
//! Next: `injector` for the faults that are skipped or approximated, `links` and `nodes` for what is done.

use super::direct;
use super::links::Links;
use super::nodes::Member;
use crate::scenario::cuts::{Endpoint, LinkCut, links_cut_by};
use crate::scenario::tape::Tape;
use crate::scenario::{Fault, Scenario};
use crate::support::streams::Stream;
use crate::workloads::workload::ClientOperation;
use crate::worlds::injector::{Injection, Runner, Steps};
use crate::worlds::real_nodes::node_index;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// One in this many link cuts also resets the TCP connections; the others only stall the traffic.
const RESET_ONE_IN: u32 = 4;
/// Longest duration of a `lag` fault.
const LAG_MAX: Duration = Duration::from_secs(600);

/// The fault injector.
pub(super) struct Faults {
    links: Arc<Links>,
    /// The nodes, in the order of their numbers.
    pub(super) members: Vec<Member>,
    /// The number of clients, including the one that probes the cluster after the fault phase.
    clients: u64,
    stream: Stream,
    /// Counts of skipped faults and settings, by name.
    pub(super) skipped: BTreeMap<String, u64>,
    /// How often each unsupported fault or operation was approximated, keyed by its name and what replaced it.
    pub(super) replaced: BTreeMap<String, u64>,
}

impl Faults {
    /// Creates an injector with no active faults.
    pub(super) fn new(scenario: &Scenario, links: Arc<Links>, members: Vec<Member>) -> Self {
        let clients = scenario.workload.clients + 1;
        let stream = Stream::new(scenario.seed, "resets");
        let (skipped, replaced) =
            (count_unsupported_features(scenario), count_approximated_operations(scenario));
        Self { links, members, clients, stream, skipped, replaced }
    }

    fn node_count(&self) -> u64 {
        self.members.len() as u64
    }

    fn member(&mut self, node: u64) -> &mut Member {
        &mut self.members[node_index(node)]
    }

    fn note_skipped(&mut self, name: &str) {
        *self.skipped.entry(name.to_owned()).or_default() += 1;
    }

    /// Injects a fault or its repair.
    ///
    /// # Errors
    /// A process cannot be started.
    pub(super) async fn inject(&mut self, fault: &Fault) -> Result<Steps, String> {
        if fault.nodes().iter().any(|node| *node > self.node_count()) {
            self.note_skipped("faults of spares");
            return Ok(Vec::new());
        }
        let needs_leader = matches!(fault, Fault::StrikeLeader { .. } | Fault::Ambush { .. });
        let leader = if needs_leader { self.leader().await } else { None };
        let injection = Runner::Processes.resolve(fault, self.node_count(), leader);
        match injection {
            Injection::Primitive => return self.inject_primitive(fault).map(|()| Vec::new()),
            Injection::Composite(_) => {}
            Injection::Approximated(how, _) => {
                *self.replaced.entry(format!("{}, by {how}", fault.name())).or_default() += 1;
            }
            Injection::Skipped => self.note_skipped(&fault.name()),
        }
        Ok(injection.into_steps())
    }

    fn inject_primitive(&mut self, fault: &Fault) -> Result<(), String> {
        match *fault {
            Fault::Kill { node } => self.member(node).kill(),
            Fault::Restart { node } => self.member(node).start()?,
            Fault::Pause { node } => self.member(node).pause(),
            Fault::Resume { node } => self.member(node).resume(),
            Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::CutPair { .. }
            | Fault::Bridge { .. }
            | Fault::Chain { .. }
            | Fault::Deafen { .. }
            | Fault::Mute { .. }
            | Fault::HideFromClients { .. } => self.cut_links(fault),
            Fault::Lag { node, by_ms, for_ms } => {
                let lasts = Duration::from_millis(for_ms).min(LAG_MAX);
                self.links.lag(node, Duration::from_millis(by_ms), lasts);
            }
            Fault::Rejoin { node } => {
                self.links.end_lag(node);
                let node = Endpoint::Node(node);
                self.links.repair_where(|from, to| from == node || to == node);
            }
            Fault::Heal => self.links.repair_where(|_, _| true),
            // Nothing to undo: the clock and disk faults that these would repair were skipped.
            Fault::ClockRepair { .. } | Fault::DiskFree { .. } => {}
            _ => unreachable!("{fault:?} is no primitive fault"),
        }
        Ok(())
    }

    fn cut_links(&mut self, fault: &Fault) {
        for LinkCut { from, to, is_mutual } in links_cut_by(fault, self.node_count(), self.clients)
        {
            self.links.cut(from, to);
            if is_mutual {
                self.links.cut(to, from);
            }
            if self.stream.one_in(RESET_ONE_IN) {
                self.links.reset(from, to);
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
}

/// The scenario's settings and recorded events that real processes do not support, counted by name.
fn count_unsupported_features(scenario: &Scenario) -> BTreeMap<String, u64> {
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
    nonzero_counts(asked)
}

/// Counts the scenario's recorded operations that the client library can only approximate.
fn count_approximated_operations(scenario: &Scenario) -> BTreeMap<String, u64> {
    let operations = || scenario.tape.iter().flat_map(|tape| &tape.operations);
    let placed = operations().filter(|operation| operation.place.node().is_some());
    let resumed = operations().filter(|operation| operation.ask == ClientOperation::Resume);
    nonzero_counts([
        ("reads from one node, by whichever the client chooses", placed.count() as u64),
        ("resume, in a new session", resumed.count() as u64),
    ])
}

/// Keeps the nonzero counts.
fn nonzero_counts<const N: usize>(counts: [(&str, u64); N]) -> BTreeMap<String, u64> {
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    counts.map(|(name, count)| (name.to_owned(), count)).collect()
}
