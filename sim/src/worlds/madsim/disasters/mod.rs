//! The workload `disasters`: a clumsy operator copies, swaps, empties, reinstalls and restores the volumes of two sites,
//! while producers old and new keep sending.
//!
//! Next: `operator` for what it does, `pod` for the start command, `checker` for the rules, `sites` for the volumes.

mod checker;
mod operator;
mod pod;
mod sites;

use super::admin::Admin;
use super::cluster::Cluster;
use super::course::RunningCluster;
use super::faults::Faults;
use super::hosts::{Subnet, address};
use super::world::{SharedWorld, World};
use crate::checkers::oracle::Rule;
use crate::checkers::outcome::Outcome;
use crate::hardware::disk::SimDisk;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::worlds::real_nodes::lock;
use checker::Checker;
use client::{Client, NewMessage};
use madsim_tokio::time::sleep;
use sites::{Site, Sites};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const QUEUE: &str = "orders";
const SEND_INTERVAL: Duration = Duration::from_millis(200);
const BODY_BYTES: usize = 400;

/// What the tasks of a run share. Its state is locked before the world.
#[derive(Clone)]
struct Deployment {
    cluster: Cluster,
    state: Arc<Mutex<State>>,
}

struct State {
    sites: Sites,
    checker: Checker,
    /// The production site serves again, after the faults.
    is_recovered: bool,
    is_verified: bool,
}

impl Deployment {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn now_us(&self) -> u64 {
        self.cluster.shared.lock().now_us()
    }

    fn report(&self, result: Result<(), (Rule, String)>) {
        if let Err((rule, what)) = result {
            self.cluster.shared.lock().report_violation(rule, what);
        }
    }

    /// Connects with the addresses of one site.
    async fn connect(&self, site: Site) -> Client {
        let addresses = Vec::from_iter(site.machines().map(address));
        let secret = self.cluster.shared.lock().secret.clone();
        loop {
            let connected = match &secret {
                Some(secret) => {
                    let pass =
                        secret.administrator(addresses.clone()).expect("it needs no entropy");
                    Client::connect_as(pass, self.cluster.options()).await
                }
                None => Client::connect(&addresses, self.cluster.options()).await,
            };
            match connected {
                Ok(client) => return client,
                Err(_) => sleep(SEND_INTERVAL).await,
            }
        }
    }
}

pub(super) async fn run(scenario: Scenario, trace: Trace) -> Outcome {
    let shared = SharedWorld::new(scenario.clone(), trace);
    let cluster = Cluster::new(&shared);
    let secret = cluster.stream("secured").one_in(16).then(|| [5; 32].into());
    shared.lock().secret = secret;
    shared.lock().machines.iter_mut().for_each(|it| it.disk = SimDisk::new());
    let (checker, is_recovered, is_verified) = Default::default();
    let state = State { sites: Sites::new(), checker, is_recovered, is_verified };
    let deployment = Deployment { cluster: cluster.clone(), state: Arc::new(Mutex::new(state)) };
    let nodes = Vec::from_iter((1..=scenario.machines()).map(|machine| {
        let deployment = deployment.clone();
        let process = move || pod::run(deployment.clone(), machine);
        Subnet::Nodes.spawn_host(machine, &format!("n{machine}"), process).id()
    }));
    let producers = Subnet::Application.host(1, "producers");
    for (site, failures_max) in [(Site::Production, 2), (Site::Production, 12), (Site::Staging, 2)]
    {
        producers.spawn(Box::pin(produce(deployment.clone(), site, failures_max)));
    }
    producers.spawn(Box::pin(verify(deployment.clone())));
    let operator = madsim::task::spawn(Box::pin(operator::run(deployment.clone(), nodes.clone())));
    let faults = Faults::new(&shared, nodes, [&producers].into_iter());

    let deadline_us = scenario.end_us();
    let on_repair = || cluster.is_repaired.store(true, Ordering::Relaxed);
    let obstacles = |_: &World| {
        let state = deployment.lock();
        let what =
            if state.is_recovered { "the messages cannot be read" } else { "production is down" };
        Ok(Vec::from_iter((!state.is_verified).then(|| what.to_owned())))
    };
    let stage =
        RunningCluster { shared: shared.clone(), scenario, faults, admin: Admin::start(&shared) };
    let result = stage.run_to_convergence(deadline_us, on_repair, obstacles).await;
    operator.abort();
    let mut outcome = shared.lock().outcome(result);
    deployment.lock().checker.add_counts(&mut outcome.counts);
    // madsim never frees some tasks, and so what they share.
    let mut state = deployment.lock();
    (state.sites, state.checker) = (Sites::new(), Checker::default());
    shared.release();
    outcome
}

/// A program that keeps its client through so many failures in a row, and is then restarted.
async fn produce(deployment: Deployment, site: Site, failures_max: u32) {
    loop {
        let (client, mut failures) = (deployment.connect(site).await, 0);
        let cluster = client.admin().nodes().cluster.expect("it is connected");
        while failures < failures_max {
            if deployment.lock().is_recovered {
                return;
            }
            let id = client.mint_id();
            deployment.lock().checker.on_call(id);
            let message = NewMessage::default().id(id).body(vec![7; BODY_BYTES]);
            let receipt = client.queue(QUEUE).send(message, Default::default()).await.ok();
            failures = if receipt.is_some() { 0 } else { failures + 1 };
            let entry = receipt.map(|it| it.sent.receipt.position.index);
            let result = deployment.lock().checker.on_answer(id, (site, cluster), entry);
            deployment.report(result);
            sleep(SEND_INTERVAL).await;
        }
    }
}

/// In the end, reads every message that the history of the production site has to have.
async fn verify(deployment: Deployment) {
    'again: loop {
        sleep(SEND_INTERVAL).await;
        let required = {
            let State { sites, checker, is_recovered, .. } = &*deployment.lock();
            let history = sites.member(1).filter(|_| *is_recovered).map(|it| it.history);
            history.map(|it| checker.required(it))
        };
        let Some(mut missing) = required else { continue };
        let (queue, mut after) = (deployment.connect(Site::Production).await.queue(QUEUE), None);
        loop {
            let Ok(page) = queue.browse(after, 1_000).await else { continue 'again };
            page.iter().for_each(|it| _ = missing.remove(&it.message.id));
            let Some(last) = page.last() else { break };
            after = Some(last.place);
        }
        if !missing.is_empty() {
            let what = format!("{} acknowledged messages are gone", missing.len());
            deployment.report(Err((Rule::NothingLost, what)));
        }
        deployment.lock().is_verified = true;
        return;
    }
}
