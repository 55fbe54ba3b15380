//! The phases of a run: start, inject faults, repair, converge, drain, check.
//!
//! Next: `real_nodes::course` for the phases, `faults` for what breaks, `judge` for the verdict.

use super::clients::{self, ProxiedCaller};
use super::faults::Faults;
use super::judge::{self, Evidence};
use super::nodes::{Member, dedup_window_millis, free_addresses, generate_cluster_id};
use super::proxy::Proxy;
use super::tap::Recorder;
use super::{Report, direct};
use crate::checkers::coverage::Coverage;
use crate::checkers::oracle::progress::{NodeState, obstacles};
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::{Outcome, RunStats, Verdict};
use crate::scenario::{Fault, GROUP, Scenario};
use crate::worlds::injector::Steps;
use crate::worlds::real_nodes::clients::Clients;
use crate::worlds::real_nodes::course::RunPhases;
use crate::worlds::real_nodes::lock;
use crate::worlds::real_nodes::verdict::{
    LIST_ALL_QUEUES, QueueContentReplies, browse_queries, final_verdict,
};
use engine::ids::{LogIndex, NodeId};
use engine::storage::Identity;
use engine::wire::client::NodeStatus;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// Extra time for convergence, in microseconds, because a real machine has other load. It also covers the longest time
/// that a message stays delayed beyond its lease.
const CONVERGENCE_MARGIN_US: u64 = 20_000_000;

/// Everything that a run owns. The fields' drop order ensures that the processes are killed before their directory is
/// deleted.
struct ClusterRun<'a> {
    scenario: &'a Scenario,
    faults: Faults,
    proxy: Proxy,
    clients: Arc<Clients<ProxiedCaller>>,
    home: TempDir,
}

/// Why a run ended early: a violation, or an error of the host machine.
enum AbortReason {
    Violation(Violation),
    Machine(String),
}

impl From<Violation> for AbortReason {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

/// Runs a scenario, from the start to the verdict.
pub(super) async fn run(scenario: &Scenario, binary: &Path) -> Result<Report, String> {
    let mut stage = ClusterRun::build(scenario, binary).await?;
    match stage.run_phases().await {
        Ok(settled) => Ok(stage.judge(Ok(()), settled)),
        Err(AbortReason::Violation(violation)) => {
            Ok(stage.judge(Err(violation), ConvergedState::default()))
        }
        Err(AbortReason::Machine(what)) => Err(what),
    }
}

/// The final contents of all nodes, and their common applied index. Empty unless the cluster has converged.
#[derive(Default)]
struct ConvergedState {
    at: Option<LogIndex>,
    answers: Vec<(NodeId, QueueContentReplies)>,
}

impl RunPhases for ClusterRun<'_> {
    type AbortReason = AbortReason;

    fn scenario(&self) -> &Scenario {
        self.scenario
    }

    fn now_us(&self) -> u64 {
        lock(&self.proxy.recorder).now_us()
    }

    fn violation(&mut self) -> Option<Violation> {
        let recorded = lock(&self.proxy.recorder).violation.clone();
        recorded.or_else(|| {
            let last_words = self.faults.members.iter_mut().find_map(Member::exit_report)?;
            Some(Violation::new(Rule::Recovery, self.now_us(), last_words))
        })
    }

    async fn inject(&mut self, _: usize, fault: &Fault) -> Result<Steps, AbortReason> {
        let follow_ups = self.faults.inject(fault).await.map_err(AbortReason::Machine)?;
        self.record_incarnations();
        Ok(follow_ups)
    }
}

impl<'a> ClusterRun<'a> {
    async fn build(scenario: &'a Scenario, binary: &Path) -> Result<Self, String> {
        let prefix = format!("posthaste-sim-{}-", scenario.seed);
        let home = tempfile::Builder::new().prefix(&prefix).tempdir();
        let home = home.map_err(|error| format!("cannot make a temporary directory: {error}"))?;
        let proxy = Proxy::new(scenario);
        let targets = free_addresses(scenario.nodes)?;
        let founders: Vec<_> = (1..).map(NodeId).zip(proxy.listen(None, &targets).await?).collect();
        let cluster = generate_cluster_id(&founders)?;
        let mut addresses = Vec::new();
        for client in 0..=scenario.workload.clients {
            addresses.push(proxy.listen(Some(client), &targets).await?);
        }
        let caller =
            |client| ProxiedCaller { cluster, addresses: addresses[client as usize].clone() };
        let clients = Clients::new(scenario, scenario.workload.clients, caller);
        let mut members = Vec::new();
        for (node, target) in (1..).map(NodeId).zip(targets) {
            let identity = Identity::founder(cluster, GROUP, node, founders.clone());
            members.push(Member::create_data_directory(
                home.path(),
                binary,
                &identity,
                target,
                scenario,
            )?);
        }
        let faults = Faults::new(scenario, Arc::clone(&proxy.links), members);
        Ok(Self { scenario, faults, proxy, clients, home })
    }

    /// Runs all phases before the final checks.
    async fn run_phases(&mut self) -> Result<ConvergedState, AbortReason> {
        let scenario = self.scenario;
        // Restart the recorder's clock, so that the run's timestamps exclude the set-up.
        *lock(&self.proxy.recorder) = Recorder::new();
        let began = Instant::now();
        self.start_nodes()?;
        for actor in &self.clients.actors {
            clients::start(Arc::clone(actor), scenario, began);
        }
        self.run_faults().await?;

        self.proxy.links.repair();
        self.start_nodes()?;
        self.clients.stop();
        tokio::spawn(Arc::clone(&self.clients).run_liveness_probe());
        let mut settled = ConvergedState::default();
        let all_obstacles = async |stage: &mut Self| {
            let clients = stage.clients.poll_client_states();
            let mut found = obstacles(&stage.states().await, &clients, stage.clients.is_drained());
            if found.is_empty() {
                match stage.read_contents().await {
                    Ok(contents) => settled = contents,
                    Err(what) => found.push(what),
                }
            }
            Ok(found)
        };
        let deadline_us =
            scenario.end_us() + scenario.workload.lease_ms_max * 1_000 + CONVERGENCE_MARGIN_US;
        self.converge(deadline_us, all_obstacles).await?;
        Ok(settled)
    }

    /// Resumes or starts every node that is not running.
    fn start_nodes(&mut self) -> Result<(), AbortReason> {
        for member in &mut self.faults.members {
            member.resume();
            member.start().map_err(AbortReason::Machine)?;
        }
        self.record_incarnations();
        Ok(())
    }

    fn record_incarnations(&self) {
        lock(&self.proxy.recorder).lives = self.faults.members.iter().map(|it| it.lives).collect();
    }

    async fn states(&self) -> Vec<(NodeId, NodeState)> {
        let mut states = Vec::new();
        for member in &self.faults.members {
            let state = match direct::status(&member.address).await {
                Some(status) => state_of(&status),
                None => NodeState::Down { reason: "it does not answer".to_owned() },
            };
            states.push((NodeId(member.node), state));
        }
        states
    }

    /// Reads all queues on all nodes. Fails unless all answer at the same index.
    async fn read_contents(&self) -> Result<ConvergedState, String> {
        let mut at = BTreeSet::new();
        let mut answers = Vec::new();
        for member in &self.faults.members {
            let mut ask = async |query| {
                let silent = || format!("node {} does not answer reads", member.node);
                let (index, reply) =
                    direct::query(&member.address, &query).await.ok_or_else(silent)?;
                at.insert(index);
                Ok::<_, String>((query, reply))
            };
            let mut contents = vec![ask(LIST_ALL_QUEUES).await?];
            for browse in browse_queries(&contents[0].1) {
                contents.push(ask(browse).await?);
            }
            answers.push((NodeId(member.node), contents));
        }
        match at.len() {
            1 => Ok(ConvergedState { at: at.pop_first(), answers }),
            _ => Err(format!("nodes answer reads after entries {at:?}")),
        }
    }

    /// Kills all processes, and checks the recorded history and the nodes' logs against all rules.
    fn judge(mut self, result: Result<(), Violation>, settled: ConvergedState) -> Report {
        self.faults.members.iter_mut().for_each(Member::kill);
        let at_us = self.now_us();
        let log = judge::committed_log(at_us, &self.faults.members, settled.at);
        let recorder = std::mem::replace(&mut *lock(&self.proxy.recorder), Recorder::new());
        let mut evidence = Evidence {
            history: recorder.history,
            log: log.clone().unwrap_or_default(),
            dedup_window_millis: dedup_window_millis(self.scenario),
            sessions_max: self.scenario.engine.sessions_max,
            answers: settled.answers,
            at_us,
        };
        judge::resolve_placeholders(&mut evidence, &recorder.placeholders);
        let verdict = final_verdict(result, || log.and_then(|_| judge::judge(&evidence)));
        let outcome = self.outcome(verdict, &evidence);
        let kept = (!outcome.verdict.is_ok()).then(|| {
            judge::write_evidence(self.home.path(), self.scenario, &evidence, &outcome.verdict);
            self.home.keep()
        });
        let Faults { skipped, replaced, .. } = self.faults;
        Report { outcome, skipped, replaced, evidence: Some(evidence), kept }
    }

    fn outcome(&self, verdict: Result<(), Violation>, evidence: &Evidence) -> Outcome {
        let operations = &evidence.history.operations;
        let terms: BTreeSet<_> = evidence.log.entries().iter().map(|entry| entry.term).collect();
        let plan = serde_json::to_vec(self.scenario).expect("numbers, names and lists");
        Outcome {
            seed: self.scenario.seed,
            verdict: verdict.map_or_else(Verdict::from, |()| Verdict::Ok),
            trace_hash: xxh3_64(&plan),
            counts: RunStats {
                events: self.proxy.links.chunks_sent(),
                simulated_us: evidence.at_us,
                operations: operations.len() as u64,
                answered: operations.iter().filter(|it| it.returned_us != u64::MAX).count() as u64,
                entries: evidence.log.last_index().0,
                leaders: terms.len() as u64,
                lives: self.faults.members.iter().map(|member| member.lives).sum(),
                ..RunStats::default()
            },
            coverage: Coverage::default(),
        }
    }
}

/// Converts a node's status. The status has no digest, so a hash of its counters is used; queue contents are compared
/// at the end.
fn state_of(status: &NodeStatus) -> NodeState {
    let NodeStatus { messages, queues, sessions, log_time, .. } = *status;
    let numbers = [messages, queues, sessions, log_time].map(u64::to_le_bytes);
    NodeState::Up {
        term: status.term,
        leader: status.leader,
        last: status.last_index.max(status.durable_index),
        commit: status.commit_index,
        applied: status.applied_index.min(status.durable_index),
        digest: xxh3_64(numbers.as_flattened()),
    }
}
