//! The phases of a run: start the nodes and their HTTP clients, inject faults, repair, drain, judge.

use super::super::admin::Admin;
use super::super::course::RunningCluster;
use super::super::faults::Faults;
use super::super::hosts::Subnet;
use super::super::world::{SharedWorld, World};
use super::super::{client_beliefs, process, time_servers};
use super::context::{Context, Phase};
use super::sdk::{ClientBehaviour, HttpApi, Sdk};
use super::workload::Workload;
use super::{balancer, crowd, fan_out, greedy, judge, options};
use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use crate::trace::Trace;
use madsim::runtime::NodeHandle;
use node::security::Secret;

/// Limit on clients, each of which is a machine.
const CLIENTS_MAX: u64 = 50;

pub(super) async fn run(scenario: Scenario, trace: Trace) -> Outcome {
    let shared = SharedWorld::new(scenario.clone(), trace);
    shared.lock().has_gateways = true;
    shared.lock().secret = is_secured(&scenario).then(|| Secret::from([5; 32]));
    client_beliefs::check_from_now_on(&shared);
    let nodes = process::start_all(&shared);
    let context = Context::new(&shared);
    let hosts = start_clients(&context, &scenario);
    let admin = Admin::start(&shared);
    time_servers::start(&shared);
    let faults = Faults::new(&shared, nodes, hosts.iter().chain([&admin.host]));

    let deadline_us = scenario.end_us();
    let on_repair = || context.enter(Phase::Finishing);
    let obstacles =
        |world: &World| Ok(world.convergence_blockers(&[], context.phase() == Phase::Drained));
    let stage = RunningCluster { shared: shared.clone(), scenario, faults, admin };
    let result = stage.run_to_convergence(deadline_us, on_repair, obstacles).await;

    let (conditions, state) = (context.fault_summary(), context.lock());
    let result = result.and_then(|()| judge::check(&state.history, &conditions));
    let result = result.and_then(|()| state.crowd_violation.clone().map_or(Ok(()), Err));
    let mut outcome = shared.lock().outcome(result);
    let answered = state.history.calls.iter().filter(|call| call.reply.is_some());
    (outcome.counts.operations, outcome.counts.answered) =
        (state.calls as u64, answered.count() as u64);
    shared.release();
    outcome
}

/// Whether this run uses TLS and credentials. Never with simulated TCP flow control, whose byte counts encryption would
/// upset.
fn is_secured(scenario: &Scenario) -> bool {
    Stream::new(scenario.seed, "secured").one_in(4) && scenario.streams.window_bytes == 0
}

/// That client's requests are too large for slow links, and its model has no wrong clocks.
fn has_options_client(context: &Context, scenario: &Scenario) -> bool {
    scenario.has_varied_options()
        && !scenario.performance_model().is_enabled()
        && !scenario.has_clock_faults()
        && !context.shared.lock().time_servers.can_mislead()
}

/// Starts the workload's clients, the client that creates and drains the queues, the clients that overload a gateway,
/// and the load balancer. Returns their hosts.
fn start_clients(context: &Context, scenario: &Scenario) -> Vec<NodeHandle> {
    let count = scenario.workload.clients.min(CLIENTS_MAX);
    let host = |client| Subnet::Clients.host(client + 1, &format!("c{client}"));
    let mut hosts = Vec::from_iter((0..count).map(host));
    let workload = Workload::new(context, scenario);
    let work = |(client, host): (u64, &NodeHandle)| host.spawn(workload.clone().run_client(client));
    let mut workers = Vec::from_iter((0..).zip(&hosts).map(work));
    if scenario.has_topic() {
        let publishers = host(count + 2);
        workers.push(publishers.spawn(fan_out::run(workload.clone(), count + 2)));
        hosts.push(publishers);
    }
    if has_options_client(context, scenario) {
        let (number, host) = (count + 5, host(count + 5));
        workers.push(host.spawn(options::run(context.clone(), number)));
        hosts.push(host);
    }

    let (owner, greedy) = (host(count), host(count + 1));
    let mut sdk = Sdk::new(context, count, ClientBehaviour::well_behaved(HttpApi::Plain));
    owner.spawn(async move {
        workload.set_up(&mut sdk).await;
        for worker in workers {
            worker.await.expect("a client that panics ends the run");
        }
        workload.drain(&mut sdk).await;
    });
    greedy.spawn(greedy::generate_load(context.clone()));
    greedy.spawn(crowd::generate_load(context.clone(), scenario.clone()));
    let balancer = Subnet::Visitors.host(3, "balancer");
    for node in 1..=context.machines {
        balancer.spawn(balancer::poll_readiness(context.clone(), node));
    }
    hosts.extend([owner, greedy, balancer]);
    hosts
}
