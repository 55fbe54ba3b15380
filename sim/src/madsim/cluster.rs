//! The course of a run: start, break, repair, converge, drain, judge.
//!
//! Runs on madsim's supervisor, which no fault touches. Next: `faults` for what breaks, `actor` for
//! what clients do, `explain` for the judgement.

use super::actor::{Actor, CLIENTS_MAX, Probe};
use super::admin::Admin;
use super::disk::DiskOfMachine;
use super::faults::Faults;
use super::flow_control::Writer;
use super::machine::{Process, WallClock, address_behind};
use super::watcher::Watcher;
use super::world::{Shared, World, is_secured, kind};
use super::{Run, explain, stranger, tcp_faults, time_servers};
use crate::history::History;
use crate::oracle::excuses::{self, Excuse};
use crate::oracle::progress::{ClientState, stuck};
use crate::oracle::{self, Rule, Violation, nothing_lost};
use crate::scenario::{Fault, Scenario};
use crate::trace::{Sign, Trace};
use engine::ids::NodeId;
use engine::queue::Reply;
use madsim::runtime::Handle;
use madsim::task::NodeId as Host;
use madsim_tokio::time::sleep;
use node::claims::Claims;
use node::security::{Secret, Security};
use node::{NodeError, Ports, RunOptions};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the cluster, in microseconds.
pub(super) const POLL_INTERVAL_US: u64 = 20_000;
/// Time for the runtime to drop killed tasks.
pub(super) const TEARDOWN_DELAY: Duration = Duration::from_millis(2);

/// Runs a scenario, from the start to the verdict.
pub(super) async fn run(scenario: Scenario, trace: Trace) -> Run {
    let shared = Shared::new(scenario.clone(), trace);
    shared.lock().secret = is_secured(&scenario).then(|| Secret::from([5; 32]));
    let nodes: Vec<Host> =
        (1..=scenario.machines()).map(|node| build_node(&shared, node)).collect();
    let clients = scenario.workload.clients.min(CLIENTS_MAX);
    let actors: Vec<Actor> = (0..clients).map(|client| Actor::start(&shared, client)).collect();
    let probe = Probe::new(&shared, clients);
    let admin = Admin::start(&shared);
    let _stranger = stranger::start(&shared);
    let _time_servers = time_servers::start(&shared);
    let clients = actors.iter().map(Actor::host).chain([probe.host(), admin.host()]).collect();
    let mut faults = Faults::new(&shared, nodes, clients);

    let mut result = run_faults(&shared, &mut faults, &scenario).await;
    if result.is_ok() {
        faults.repair();
        admin.stop();
        result = converge(&shared, &mut faults, (&actors, &probe, &admin), &scenario).await;
    }
    faults.end();
    sleep(TEARDOWN_DELAY).await;
    judge(&mut shared.lock(), result)
}

pub(super) fn build_node(shared: &Shared, node: u64) -> Host {
    let shared = shared.clone();
    let name = format!("n{node}");
    let last = u8::try_from(node).expect("nodes are few");
    let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 0, last));
    let handle = Handle::current();
    let builder = handle.create_node().name(name).ip(ip);
    builder.init(move || live(shared.clone(), node)).build().id()
}

/// One life of a node's process.
async fn live(shared: Shared, node: u64) {
    let (config, ports, options, relay) = {
        let world = &mut *shared.lock();
        let ordinal = usize::try_from(node - 1).expect("nodes are few");
        let now_us = world.now_us();
        let (mut config, seed) = world.machines[ordinal].begin_life(&world.scenario, now_us);
        let life = world.machines[ordinal].life;
        let mut options = RunOptions::default();
        options.level_max = world.scenario.level(NodeId(node), life);
        options.time_servers = time_servers::names(world.time_servers.len());
        options.security = world.secret.as_ref().map(|secret| {
            Security::new(secret, &config.identity, false).expect("deriving keys needs no entropy")
        });
        world.event(kind::START, node, [life, seed]);
        world.trace_sign(node, Sign::Starts, &format!("starts, life {life}"));
        let ports = Ports {
            disk: DiskOfMachine::new(&shared, node),
            claims: Claims::default(),
            clock: WallClock::new(&shared, node),
            seed,
            shutdown: Box::pin(std::future::pending()),
            window: (world.scenario.streams.window_bytes > 0)
                .then(|| Arc::new(Writer { shared: shared.clone(), node }) as Arc<_>),
            observer: Some(Box::new(Watcher::new(&shared, NodeId(node), life)) as Box<_>),
        };
        let relay = tcp_faults::needs_relays(&world.scenario).then(|| {
            let public = core::mem::replace(&mut config.listen, address_behind(node));
            tcp_faults::relay(shared.clone(), node, life, public, config.listen.clone())
        });
        (config, ports, options, relay)
    };
    let relay = relay.map(madsim_tokio::spawn);
    let result = node::run_with(config, ports, options).await;
    relay.inspect(|relay| relay.abort());
    let mut world = shared.lock();
    world.trace_sign(node, Sign::Refuses, &format!("ends: {result:?}"));
    world.event(kind::STOP, node, [3, 0]);
    let result = end(&mut world, node, result);
    world.judge(result);
}

/// Handles a process that exited by itself, which is allowed only after a disk fault.
fn end(world: &mut World, node: u64, result: Result<(), NodeError>) -> Result<(), Violation> {
    let now_us = world.now_us();
    let machine = world.machine(node);
    let violation = |what: String| Err(Violation::new(Rule::Recovery, now_us, what));
    match result {
        Err(NodeError::Disk { reason }) if machine.has_broken_disk || machine.is_struck => {
            // The same failure twice means that restarts do not help: the node must be replaced.
            let stopped_before = machine.last_failure.as_ref() == Some(&reason);
            machine.last_failure = Some(reason.clone());
            machine.end_life(match stopped_before {
                true => Process::Refuses(Excuse::StopsAgain),
                false => Process::DiskFailed(reason),
            });
            Ok(())
        }
        Err(NodeError::Open(error)) => {
            let excuse = excuses::check(now_us, machine.id, &error, &machine.disk)?;
            machine.end_life(Process::Refuses(excuse));
            Ok(())
        }
        Err(error) => violation(format!("node {node} stopped, and its disk is sound: {error}")),
        Ok(()) => violation(format!("node {node} stopped, and nobody asked it to")),
    }
}

/// The fault phase.
pub(super) async fn run_faults(
    shared: &Shared,
    faults: &mut Faults,
    scenario: &Scenario,
) -> Result<(), Violation> {
    let timed = scenario.faults.iter().enumerate();
    let timed = timed.map(|(ordinal, timed)| ((timed.at_ms, ordinal), timed.fault.clone()));
    let mut due: BTreeMap<(u64, usize), Fault> = timed.collect();
    let mut ordinals = due.len()..;
    while let Some(((at_ms, ordinal), fault)) = due.pop_first() {
        if at_ms >= scenario.faults_ms {
            break;
        }
        wait_until(shared, at_ms * 1_000).await?;
        for (after_ms, end) in faults.inject(ordinal, &fault) {
            let ordinal = ordinals.next().expect("the range is unbounded");
            due.insert((at_ms + after_ms, ordinal), end);
        }
    }
    wait_until(shared, scenario.healed_us()).await
}

/// Waits until `until_us`, polling for violations.
pub(super) async fn wait_until(shared: &Shared, until_us: u64) -> Result<(), Violation> {
    loop {
        let now_us = {
            let world = shared.lock();
            world.violation.clone().map_or(Ok(()), Err)?;
            world.now_us()
        };
        let Some(left_us) = until_us.checked_sub(now_us).filter(|left_us| *left_us > 0) else {
            return Ok(());
        };
        sleep(Duration::from_micros(left_us.min(POLL_INTERVAL_US))).await;
    }
}

/// After the repair: the clients' last calls end, a fresh client is served and empties all queues,
/// and all nodes come to the same state.
async fn converge(
    shared: &Shared,
    faults: &mut Faults,
    (actors, probe, admin): (&[Actor], &Probe, &Admin),
    scenario: &Scenario,
) -> Result<(), Violation> {
    actors.iter().for_each(Actor::stop);
    probe.begin();
    let mut is_draining = false;
    loop {
        let now_us = shared.lock().now_us();
        wait_until(shared, now_us + POLL_INTERVAL_US).await?;
        let unanswered = actors.iter().map(|actor| (actor.client(), actor.unanswered()));
        let unanswered: Vec<(u64, usize)> =
            unanswered.chain([(probe.client(), probe.unanswered())]).collect();
        if !is_draining && unanswered[..actors.len()].iter().all(|(_, count)| *count == 0) {
            is_draining = true;
            probe.drain();
        }
        faults.restart_failed_or_outdated();
        let clients: Vec<ClientState> = unanswered
            .into_iter()
            .map(|(client, unanswered)| ClientState { client, unanswered })
            .collect();
        let mut found = shared.lock().obstacles(&clients, probe.has_served());
        if admin.is_busy() {
            found.push("the operator waits for an answer".to_owned());
        }
        if found.is_empty() {
            return Ok(());
        }
        let now_us = shared.lock().now_us();
        if now_us >= scenario.end_us() + probe.extra_us() {
            return Err(stuck(now_us, scenario.healed_us(), &found));
        }
    }
}

/// Checks all rules over the whole run.
fn judge(world: &mut World, result: Result<(), Violation>) -> Run {
    let explained = explain::explain(
        &world.calls,
        world.committed.log(),
        &world.applied_us,
        world.scenario.engine.dedup_window_millis,
        world.scenario.engine.sessions_max,
    );
    let (history, explained) = match explained {
        Ok(history) => (history, Ok(())),
        Err(violation) => (History::default(), Err(violation)),
    };
    // A safety violation takes precedence over a liveness violation.
    let is_slow = result.as_ref().is_err_and(|violation| violation.rule == Rule::Progress);
    let verdict = match result {
        Err(violation) if !is_slow => Err(violation),
        result => explained.and_then(|()| verify(world, &history, result.is_ok())).and(result),
    };
    let outcome = world.outcome(verdict);
    Run { outcome, history, log: world.committed.log().clone() }
}

fn verify(world: &World, history: &History, has_converged: bool) -> Result<(), Violation> {
    let engine = &world.scenario.engine;
    let model = oracle::check_history(
        history,
        Some(world.committed.log()),
        engine.dedup_window_millis,
        engine.sessions_max,
    )?;
    let model = model.expect("there was a log");
    let memberships = world.committed.memberships();
    memberships.check_answers(&world.changes, world.committed.log())?;
    let (_, membership) = memberships.newest();
    let members = world.machines.iter().filter(|machine| membership.contains(machine.id));
    for machine in members.filter(|_| has_converged) {
        let Some(seen) = &machine.seen else { continue };
        nothing_lost::check(world.now_us(), machine.id, &model, |question| {
            let known = seen.answers.iter().find(|(query, _)| query == question);
            known.map_or(Reply::Browsed(Vec::new()), |(_, reply)| reply.clone())
        })?;
    }
    Ok(())
}
