//! The phases of a run: start, inject faults, repair, converge, drain, judge.
//!
//! Runs in madsim's main task, which faults do not affect. Next: `real_nodes::course` for the phases, `faults` for what
//! breaks, `explain` for the judgement.

use super::admin::Admin;
use super::explain::build_history_from_log;
use super::faults::Faults;
use super::world::{SharedWorld, World, is_secured};
use super::{Run, clients, process, stranger, time_servers};
use crate::checkers::oracle::model::Model;
use crate::checkers::oracle::{Violation, check_history, nothing_lost};
use crate::history::History;
use crate::scenario::{EngineSettings, Fault, Scenario};
use crate::trace::{Party, Trace, TraceEventKind, format};
use crate::worlds::injector::Steps;
use crate::worlds::real_nodes::course::RunPhases;
use crate::worlds::real_nodes::verdict::{final_verdict, look_up};
use madsim_tokio::time::sleep;
use node::security::Secret;
use std::sync::Arc;
use std::time::Duration;

/// Time for the runtime to drop killed tasks.
const TEARDOWN_DELAY: Duration = Duration::from_millis(2);
/// Time allowed for draining the queues in addition to the longest lease, to cover the delay before a redelivery.
const DRAIN_SLACK_US: u64 = 5_000_000;

/// Runs a scenario with its own clients, from the start to the verdict.
pub(super) async fn run(scenario: Scenario, trace: Trace) -> Run {
    let shared = SharedWorld::new(scenario.clone(), trace);
    shared.lock().secret = is_secured(&scenario).then(|| Secret::from([5; 32]));
    let nodes = process::start_all(&shared);
    let (clients, hosts) = clients::start(&shared);
    let admin = Admin::start(&shared);
    stranger::start(&shared);
    time_servers::start(&shared);
    let faults = Faults::new(&shared, nodes, hosts.iter().chain([&admin.host]));

    let deadline_us = scenario.end_us() + scenario.workload.lease_ms_max * 1_000 + DRAIN_SLACK_US;
    let on_repair = || {
        clients.stop();
        hosts
            .last()
            .expect("the probe has a host")
            .spawn(Arc::clone(&clients).run_liveness_probe());
    };
    let obstacles = |world: &World| {
        Ok(world.convergence_blockers(&clients.poll_client_states(), clients.is_drained()))
    };
    let stage = RunningCluster { shared: shared.clone(), scenario, faults, admin };
    let result = stage.run_to_convergence(deadline_us, on_repair, obstacles).await;
    let run = judge(&shared.lock(), result);
    shared.release();
    run
}

/// A running cluster with its fault injector and operator, independent of the kind of clients.
pub(super) struct RunningCluster {
    pub(super) shared: SharedWorld,
    pub(super) scenario: Scenario,
    pub(super) faults: Faults,
    pub(super) admin: Arc<Admin>,
}

impl RunningCluster {
    /// Runs the fault phase, repairs everything, waits until `obstacles` lists nothing that prevents convergence, and
    /// ends all processes.
    pub(super) async fn run_to_convergence(
        mut self,
        deadline_us: u64,
        on_repair: impl FnOnce(),
        obstacles: impl Fn(&World) -> Result<Vec<String>, Violation>,
    ) -> Result<(), Violation> {
        let all_obstacles = async |stage: &mut Self| {
            stage.faults.restart_failed_or_outdated();
            stage.faults.discard_torn_writes();
            let mut found = {
                let world = &mut *stage.shared.lock();
                let remaining_us = deadline_us.saturating_sub(world.now_us());
                world.physics.let_timers_settle(remaining_us, world.committed.log());
                obstacles(world)?
            };
            if stage.admin.is_busy() {
                found.push("the operator waits for an answer".to_owned());
            }
            Ok(found)
        };
        for timed in
            self.scenario.faults.iter().filter(|timed| timed.fault.is_performance_setting())
        {
            self.shared
                .lock()
                .trace_step(Party::World, || TraceEventKind::Fault(format::fault(&timed.fault)));
        }
        let mut result = self.run_faults().await;
        if result.is_ok() {
            self.faults.repair();
            self.admin.stop();
            self.admin.resume_expiry_from_now_on();
            on_repair();
            result = self.converge(deadline_us, all_obstacles).await;
        }
        self.faults.kill_all_hosts();
        sleep(TEARDOWN_DELAY).await;
        result
    }
}

impl RunPhases for RunningCluster {
    type AbortReason = Violation;

    fn scenario(&self) -> &Scenario {
        &self.scenario
    }

    fn now_us(&self) -> u64 {
        self.shared.lock().now_us()
    }

    fn violation(&mut self) -> Option<Violation> {
        self.shared.lock().violation.clone()
    }

    async fn inject(&mut self, number: usize, fault: &Fault) -> Result<Steps, Violation> {
        if let Fault::DecideOnTime { decision } = *fault {
            self.admin.send_time_request(decision.into());
        }
        Ok(self.faults.inject(number, fault))
    }
}

/// Checks all rules over the whole run.
fn judge(world: &World, result: Result<(), Violation>) -> Run {
    let (engine, log) = (&world.scenario.engine, world.committed.log());
    let model = Model::new(engine.dedup_window_millis, engine.sessions_max);
    let history = build_history_from_log(&world.calls, log, &world.applied_us, model);
    let has_converged = result.is_ok();
    let checks = || verify(world, history.as_ref().map_err(Violation::clone)?, has_converged);
    let mut outcome = world.outcome(final_verdict(result, checks));
    let history = history.unwrap_or_default();
    outcome.coverage.add_outcomes(&history);
    Run { outcome, history, log: log.clone() }
}

fn verify(world: &World, history: &History, has_converged: bool) -> Result<(), Violation> {
    let EngineSettings { dedup_window_millis, sessions_max, .. } = world.scenario.engine;
    let log = world.committed.log();
    let model = check_history(history, Some(log), dedup_window_millis, sessions_max)?;
    let model = model.expect("there was a log");
    world.true_time.check_expiries(world.now_us(), log, &model)?;
    world.committed.memberships().check_answers(&world.changes, log)?;
    for machine in world.members().filter(|_| has_converged) {
        let Some(seen) = &machine.seen else { continue };
        nothing_lost::check(world.now_us(), machine.id, &model, |it| look_up(&seen.contents, it))?;
    }
    Ok(())
}
