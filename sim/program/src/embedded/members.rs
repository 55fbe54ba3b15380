//! The operator of both workloads, who transfers leadership and changes the members through a map's handle.

use super::clients::pause;
use super::service::retry;
use client::Client;
use embed::{Handle, Replicable};
use engine::probes::Probe;
use engine::raft::{ChangeRequest, Leave, Membership, Step};
use sim::admin::{Operator, OperatorAction};
use sim::app::{Cluster, Host};
use sim::scenario::{Fault, Scenario};
use std::time::Duration;
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_millis(100);
const ADDITION_ATTEMPTS_MAX: u32 = 20;

/// The simulator's own operator has to see the committed log, so [`operate`] takes its place.
pub(super) fn without_operator(scenario: &Scenario) -> Scenario {
    Scenario { admin: Default::default(), ..scenario.clone() }
}

/// The fewest voters that the cluster may have. Corruption of one node needs three.
pub(super) fn voters_min(scenario: &Scenario) -> u64 {
    if scenario.admin.pause_ms == 0 {
        return scenario.nodes;
    }
    let has_corruption = scenario.faults.iter().any(|it| matches!(it.fault, Fault::DiskRot { .. }));
    if has_corruption { scenario.nodes.min(3) } else { 1 }
}

/// Connects, and operates the cluster until the faults are over.
pub(super) async fn operate<M: Replicable>(cluster: &Cluster, scenario: &Scenario) -> Handle<M> {
    let map = Handle::new(cluster.connect().await).expect("the cluster replicates this machine");
    if scenario.admin.pause_ms > 0 {
        change_members(cluster, scenario, map.client()).await;
    }
    let mut stream = cluster.stream("transfers");
    while !cluster.is_repaired() {
        pause(&mut stream, 3_000).await;
        drop(map.client().admin().transfer(None).await);
    }
    map
}

async fn change_members(cluster: &Cluster, scenario: &Scenario, client: &Client) {
    let mut operator = Operator::new(scenario, Host::address_of);
    let membership = async || retry(|| client.admin().members()).await.membership;
    while !cluster.is_repaired() {
        sleep(Duration::from_micros(operator.draw_pause_us())).await;
        let known = membership().await;
        match operator.draw(&known) {
            Some(OperatorAction::Transfer(to)) => drop(client.admin().transfer(to).await),
            Some(OperatorAction::Change(mut request)) => {
                keep_voters(&mut request, &known, voters_min(scenario));
                if !change(cluster, client, &request).await {
                    operator.forget_spares();
                }
            }
            None => {}
        }
    }
    while let known = membership().await
        && known.is_joint()
        && known.leave() == Leave::Explicit
    {
        drop(client.admin().change_membership(ChangeRequest::Leave).await);
        sleep(RETRY_DELAY).await;
    }
}

fn keep_voters(request: &mut ChangeRequest, known: &Membership, voters_min: u64) {
    if let ChangeRequest::Change(change) = request
        && known.changed(change).is_ok_and(|it| (it.incoming().len() as u64) < voters_min)
    {
        change.steps.retain(|it| !matches!(it, Step::Demote(_) | Step::Remove(_)));
    }
}

/// Returns false if it has given up an addition. The next spare would then get another id than its directory has.
async fn change(cluster: &Cluster, client: &Client, request: &ChangeRequest) -> bool {
    let steps = if let ChangeRequest::Change(it) = request { &it.steps[..] } else { &[] };
    for _ in 0..ADDITION_ATTEMPTS_MAX {
        let result = client.admin().change_membership(request.clone()).await;
        cluster.note("operator", &format!("{request:?}: {:?}", result.as_ref().map(|it| it.index)));
        if result.is_ok() {
            steps.iter().for_each(|it| probe_of(it).hit());
        }
        if result.is_ok() || !steps.iter().any(|it| matches!(it, Step::Add { .. })) {
            return true;
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

fn probe_of(step: &Step) -> Probe {
    Probe(match step {
        Step::Add { .. } => "an embedded node is added",
        Step::Promote(_) => "an embedded node is promoted",
        Step::Demote(_) => "an embedded node is demoted",
        Step::Remove(_) => "an embedded node is removed",
    })
}
