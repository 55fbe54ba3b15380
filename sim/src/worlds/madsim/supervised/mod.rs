//! The workload `volumes`: nodes under a supervisor that gives all of them one start command, as Kubernetes does.
//!
//! They begin with empty volumes, so the real code bootstraps, joins and replaces them. Next: `pod` for that command,
//! `checker` for the rules, `clients` for the messages, `operator` for what a person has to do after the faults.

mod checker;
mod clients;
mod operator;
pub(super) mod pod;

use super::admin::Admin;
use super::cluster::Cluster;
use super::course::RunningCluster;
use super::faults::Faults;
use super::hosts::Subnet;
use super::volume::Volumes;
use super::world::{SharedWorld, World};
use crate::checkers::outcome::Outcome;
use crate::hardware::disk::SimDisk;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::worlds::real_nodes::lock;
use checker::Deployment;
use std::sync::atomic::Ordering;

pub(super) async fn run(scenario: Scenario, trace: Trace) -> Outcome {
    let shared = SharedWorld::new(scenario.clone(), trace);
    let (cluster, machines) = (Cluster::new(&shared), 1..=scenario.machines());
    let secret = cluster.stream("secured").one_in(8).then(|| [5; 32].into());
    {
        let mut world = shared.lock();
        world.secret = secret;
        world.volumes =
            machines.clone().map(|it| Volumes::new(it as u8, it <= scenario.nodes)).collect();
        world.machines.iter_mut().for_each(|it| it.disk = SimDisk::new());
    }
    let deployment = Deployment::new(cluster.clone(), &scenario);
    let nodes = Vec::from_iter(machines.map(|machine| {
        let deployment = deployment.clone();
        Subnet::Nodes
            .spawn_host(machine, &format!("n{machine}"), move || {
                pod::run(deployment.clone(), machine)
            })
            .id()
    }));
    let (clients, duplicate) =
        (Subnet::Application.host(1, "clients"), Subnet::Application.host(2, "duplicate"));
    clients.spawn(Box::pin(clients::run(deployment.clone())));
    if cluster.stream("duplicate").one_in(4) {
        duplicate.spawn(Box::pin(pod::run_duplicate(deployment.clone())));
    }
    let operator = madsim::task::spawn(operator::run(deployment.clone(), nodes.clone()));
    let faults = Faults::new(&shared, nodes, [&clients, &duplicate].into_iter());

    let deadline_us = scenario.end_us();
    let on_repair = || cluster.is_repaired.store(true, Ordering::Relaxed);
    let obstacles = |world: &World| {
        let checker = lock(&deployment.checker);
        let mut found = checker.missing_voters(world);
        found.extend((!checker.is_verified).then(|| "the messages cannot be read".to_owned()));
        Ok(if checker.is_excused { Vec::new() } else { found })
    };
    let stage =
        RunningCluster { shared: shared.clone(), scenario, faults, admin: Admin::start(&shared) };
    let result = stage.run_to_convergence(deadline_us, on_repair, obstacles).await;
    operator.abort();
    let mut outcome = shared.lock().outcome(result);
    lock(&deployment.checker).add_counts(&mut outcome.counts);
    outcome.counts.damaged = shared.lock().volumes.iter().map(|it| it.corrupted() as u64).sum();
    shared.release();
    outcome
}
