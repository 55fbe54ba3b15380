//! The course of a run: start, break, repair, converge, drain, judge.
//!
//! Next: `faults` for what breaks, `clients` for what is asked, `judge` for the verdict.

use super::clients::{Actor, Probe};
use super::faults::Faults;
use super::judge::{self, Evidence, Questions};
use super::links::Links;
use super::nodes::{Member, free_addresses, mint_cluster, setup};
use super::proxy::{Proxy, listen};
use super::tap::Recorder;
use super::{Report, direct};
use crate::coverage::Coverage;
use crate::history::CommittedLog;
use crate::oracle::progress::{ClientState, NodeState, obstacles, stuck};
use crate::oracle::{Rule, Violation};
use crate::outcome::{Counts, Outcome, Verdict};
use crate::scenario::{Fault, GROUP, Scenario};
use engine::ids::{ClusterId, LogIndex, NodeId};
use engine::storage::Identity;
use engine::wire::client::NodeStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// Interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Extra time for convergence, in microseconds, because a real machine has other load. It also covers the longest delay
/// of a message beyond its lease.
const SLACK_US: u64 = 20_000_000;

/// Everything that a run owns. The field order kills the processes before their directory is deleted.
struct Stage<'a> {
    scenario: &'a Scenario,
    faults: Faults,
    links: Arc<Links>,
    recorder: Arc<Mutex<Recorder>>,
    cluster: ClusterId,
    /// By client: its addresses of the nodes.
    addresses: Vec<Vec<String>>,
    dedup_window_millis: u64,
    home: TempDir,
}

/// Why a run ended early: a violation, or an error of the host machine.
enum Halt {
    Violation(Violation),
    Machine(String),
}

impl From<Violation> for Halt {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

impl From<String> for Halt {
    fn from(what: String) -> Self {
        Self::Machine(what)
    }
}

/// Runs a scenario, from the start to the verdict.
pub(super) async fn run(scenario: &Scenario, binary: &Path) -> Result<Report, String> {
    let mut stage = Stage::build(scenario, binary).await?;
    match stage.play().await {
        Ok(settled) => Ok(stage.judge(Ok(()), Some(settled))),
        Err(Halt::Violation(violation)) => Ok(stage.judge(Err(violation), None)),
        Err(Halt::Machine(what)) => Err(what),
    }
}

/// The final answers of all nodes, and their common applied index.
struct Settled {
    at: LogIndex,
    answers: Vec<(NodeId, Questions)>,
}

impl<'a> Stage<'a> {
    async fn build(scenario: &'a Scenario, binary: &Path) -> Result<Self, String> {
        let prefix = format!("posthaste-sim-{}-", scenario.seed);
        let home = tempfile::Builder::new().prefix(&prefix).tempdir();
        let home = home.map_err(|error| format!("cannot make a temporary directory: {error}"))?;
        let links = Arc::new(Links::new(scenario.seed, &scenario.network));
        let recorder = Arc::new(Mutex::new(Recorder::new()));
        let proxy = Proxy { links: Arc::clone(&links), recorder: Arc::clone(&recorder) };
        let targets = free_addresses(scenario.nodes)?;
        let mut founders = Vec::new();
        for (node, target) in (1..).zip(&targets) {
            let (listener, address) = listen().await?;
            proxy.serve_nodes(listener, node, target.clone());
            founders.push((NodeId(node), address));
        }
        let mut addresses = Vec::new();
        for client in 0..=scenario.workload.clients {
            let mut own = Vec::new();
            for (node, target) in (1..).zip(&targets) {
                let (listener, address) = listen().await?;
                proxy.serve_client(listener, client, node, target.clone());
                own.push(address);
            }
            addresses.push(own);
        }
        let cluster = mint_cluster(&founders)?;
        let setup = setup(scenario);
        let priorities = &scenario.engine.priorities;
        let mut members = Vec::new();
        for (ordinal, (node, target)) in founders.iter().zip(targets).enumerate() {
            let identity = Identity::founder(cluster, GROUP, node.0, founders.clone());
            let mut flags = setup.flags.clone();
            let priority = priorities.get(ordinal % priorities.len().max(1));
            flags.extend(priority.map(|priority| format!("--priority={priority}")));
            members.push(Member::prepare(home.path(), binary, &identity, target, &flags)?);
        }
        let clients = scenario.workload.clients + 1;
        let faults = Faults::new(scenario, Arc::clone(&links), members, clients);
        let dedup_window_millis = setup.dedup_window_millis;
        Ok(Self {
            scenario,
            faults,
            links,
            recorder,
            cluster,
            addresses,
            dedup_window_millis,
            home,
        })
    }

    fn now_us(&self) -> u64 {
        self.recorder.lock().expect("the lock is not poisoned").now_us()
    }

    /// Everything up to the verdict.
    async fn play(&mut self) -> Result<Settled, Halt> {
        *self.recorder.lock().expect("the lock is not poisoned") = Recorder::new();
        for node in 1..=self.scenario.nodes {
            self.inject(&Fault::Restart { node }).await?;
        }
        let began = Instant::now() - Duration::from_micros(self.now_us());
        let clients = 0..self.scenario.workload.clients;
        let actors: Vec<Actor> = clients
            .zip(&self.addresses)
            .map(|(client, own)| {
                Actor::start(self.scenario, client, self.cluster, own.clone(), began)
            })
            .collect();
        self.run_faults().await?;
        self.faults.repair()?;
        self.note_lives();
        actors.iter().for_each(Actor::stop);
        self.converge(&actors).await
    }

    async fn inject(&mut self, fault: &Fault) -> Result<Vec<(u64, Fault)>, String> {
        let follows = self.faults.inject(fault).await?;
        self.note_lives();
        Ok(follows)
    }

    fn note_lives(&self) {
        let mut recorder = self.recorder.lock().expect("the lock is not poisoned");
        for member in &self.faults.members {
            recorder.lives(member.node, member.lives);
        }
    }

    /// The fault phase.
    async fn run_faults(&mut self) -> Result<(), Halt> {
        let timed = self.scenario.faults.iter().enumerate();
        let timed = timed.map(|(ordinal, timed)| ((timed.at_ms, ordinal), timed.fault.clone()));
        let mut due: BTreeMap<(u64, usize), Fault> = timed.collect();
        let mut ordinals = due.len()..;
        while let Some(((at_ms, _), fault)) = due.pop_first() {
            if at_ms >= self.scenario.faults_ms {
                break;
            }
            self.wait_until(at_ms * 1_000).await?;
            for (after_ms, end) in self.inject(&fault).await? {
                let ordinal = ordinals.next().expect("the range is unbounded");
                due.insert((at_ms + after_ms, ordinal), end);
            }
        }
        self.wait_until(self.scenario.healed_us()).await
    }

    /// Waits until `until_us`, polling for violations.
    async fn wait_until(&mut self, until_us: u64) -> Result<(), Halt> {
        loop {
            let (now_us, violation) = {
                let recorder = self.recorder.lock().expect("the lock is not poisoned");
                (recorder.now_us(), recorder.violation())
            };
            violation.map_or(Ok(()), Err)?;
            if let Some(words) = self.faults.ended() {
                return Err(Violation::new(Rule::Recovery, now_us, words).into());
            }
            let Some(left_us) = until_us.checked_sub(now_us).filter(|left_us| *left_us > 0) else {
                return Ok(());
            };
            sleep(Duration::from_micros(left_us).min(POLL_INTERVAL)).await;
        }
    }

    /// After the repair: the clients' last calls end, a fresh client is served and empties all queues,
    /// and all nodes come to the same state.
    async fn converge(&mut self, actors: &[Actor]) -> Result<Settled, Halt> {
        let scenario = self.scenario;
        let number = scenario.workload.clients;
        let own = self.addresses.last().expect("the probe has addresses, too").clone();
        let probe = Probe::start(scenario.seed, number, self.cluster, own);
        let deadline_us = scenario.end_us() + scenario.workload.lease_ms_max * 1_000 + SLACK_US;
        loop {
            let now_us = self.now_us();
            self.wait_until(now_us + POLL_INTERVAL.as_micros() as u64).await?;
            let clients = actors.iter().map(|actor| ClientState {
                client: actor.client(),
                unanswered: actor.unanswered(),
            });
            let clients: Vec<ClientState> = clients.collect();
            if clients.iter().all(|client| client.unanswered == 0) {
                probe.drain();
            }
            let states = self.states().await;
            let mut found = obstacles(&states, &clients, probe.has_served());
            if found.is_empty() {
                match self.answers().await {
                    Ok(settled) => return Ok(settled),
                    Err(what) => found.push(what),
                }
            }
            let now_us = self.now_us();
            if now_us >= deadline_us {
                return Err(stuck(now_us, scenario.healed_us(), &found).into());
            }
        }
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
    async fn answers(&self) -> Result<Settled, String> {
        let mut at = BTreeSet::new();
        let mut answers = Vec::new();
        for member in &self.faults.members {
            let silent = || format!("node {} does not answer reads", member.node);
            let (places, questions) = judge::question(&member.address).await.ok_or_else(silent)?;
            at.extend(places);
            answers.push((NodeId(member.node), questions));
        }
        match (at.first(), at.len()) {
            (Some(first), 1) => Ok(Settled { at: *first, answers }),
            _ => Err(format!("nodes answer reads after entries {at:?}")),
        }
    }

    /// Kills all processes, and judges all that was seen.
    fn judge(mut self, result: Result<(), Violation>, settled: Option<Settled>) -> Report {
        self.faults.members.iter_mut().for_each(Member::kill);
        let at_us = self.now_us();
        let (at, answers) = match settled {
            Some(Settled { at, answers }) => (Some(at), answers),
            None => (None, Vec::new()),
        };
        let log = judge::committed_log(at_us, &self.faults.members, at);
        let (log, read) = match log {
            Ok(log) => (log, Ok(())),
            Err(violation) => (CommittedLog::default(), Err(violation)),
        };
        let counts = self.recorder.lock().expect("the lock is not poisoned").counts();
        let (history, placeholders) =
            self.recorder.lock().expect("the lock is not poisoned").take();
        let limits = (self.dedup_window_millis, self.scenario.engine.sessions_max);
        let history = judge::resolve_placeholders(history, &placeholders, &log, limits);
        let evidence = Evidence {
            history,
            log,
            dedup_window_millis: self.dedup_window_millis,
            sessions_max: self.scenario.engine.sessions_max,
            answers,
            at_us,
        };
        // A safety violation takes precedence over a liveness violation.
        let is_slow = result.as_ref().is_err_and(|violation| violation.rule == Rule::Progress);
        let verdict = match result {
            Err(violation) if !is_slow => Err(violation),
            result => read.and_then(|()| judge::judge(&evidence)).and(result),
        };
        let outcome = self.outcome(verdict, counts, &evidence);
        let kept = (!outcome.verdict.is_ok()).then(|| {
            judge::write_evidence(self.home.path(), self.scenario, &evidence, &outcome.verdict);
            self.home.keep()
        });
        let Faults { skipped, replaced, .. } = self.faults;
        Report { outcome, skipped, replaced, evidence: Some(evidence), kept }
    }

    fn outcome(
        &self,
        verdict: Result<(), Violation>,
        (operations, answered): (u64, u64),
        evidence: &Evidence,
    ) -> Outcome {
        let terms: BTreeSet<_> = evidence.log.entries().iter().map(|entry| entry.term).collect();
        let plan = serde_json::to_vec(self.scenario).expect("numbers, names and lists");
        Outcome {
            seed: self.scenario.seed,
            verdict: verdict.map_or_else(Verdict::from, |()| Verdict::Ok),
            trace_hash: xxh3_64(&plan),
            counts: Counts {
                events: self.links.pieces(),
                simulated_us: evidence.at_us,
                operations,
                answered,
                entries: evidence.log.last_index().0,
                leaders: terms.len() as u64,
                lives: self.faults.members.iter().map(|member| member.lives).sum(),
                ..Counts::default()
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
