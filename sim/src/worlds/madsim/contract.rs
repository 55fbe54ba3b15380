//! The applications of the delivery contract on real nodes under madsim.

use super::app::{Cluster, Simulation};
use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::workloads::contract::broker::{Answer, Broker, Request, Task};
use crate::workloads::contract::native::Native;
use crate::workloads::contract::{Observations, Workload};
use crate::worlds::lockstep::clock::EPOCH_US;
use madsim::task::spawn_local;
use madsim::time::Instant;
use std::cell::RefCell;
use std::time::Duration;

/// Puts another interface in front of the client library.
pub(super) type Gateway = fn(Native, Cluster) -> Box<dyn Broker>;

pub(super) fn run(scenario: &Scenario, gateway: Option<Gateway>, trace: Trace) -> Outcome {
    let mut simulation =
        Simulation::of(scenario.clone()).limit(Duration::from_millis(scenario.healing_ms));
    simulation.has_gateways = gateway.is_some();
    let scenario = scenario.clone();
    simulation.run_traced(trace, move |cluster| async move {
        let applications = spawn_local(async move {
            let native = Native {
                client: cluster.connect().await,
                origin: Instant::now() - cluster.elapsed(),
                origin_utc_ms: EPOCH_US / 1_000,
            };
            let broker = match gateway {
                Some(gateway) => gateway(native, cluster.clone()),
                None => Box::new(native),
            };
            let observations = Observations::new(&scenario).into();
            let broker = Traced { broker, cluster, observations };
            let history = Workload::of(&scenario).run(&broker).await;
            history.check_in(&scenario, &broker.observations.borrow(), false, None).map(drop)
        });
        applications.await.expect("a panic ends the run")
    })
}

struct Traced {
    broker: Box<dyn Broker>,
    cluster: Cluster,
    observations: RefCell<Observations>,
}

impl Broker for Traced {
    fn now_ms(&self) -> u64 {
        self.broker.now_ms()
    }

    fn utc_ms(&self) -> u64 {
        self.broker.utc_ms()
    }

    fn sleep(&self, millis: u64) -> Task<'_> {
        self.broker.sleep(millis)
    }

    fn has_level_11(&self) -> bool {
        self.observations.borrow().has_level_11()
    }

    fn releases_unseen_leases(&self) -> bool {
        self.broker.releases_unseen_leases()
    }

    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer> {
        Box::pin(async move {
            let (asked_ms, call) = (self.now_ms(), self.broker.call(request));
            let answer = self.cluster.shared.cancellable(call).await.unwrap_or(Answer::Unknown);
            self.cluster.note("user", &format!("{request}, requested at {asked_ms} ms: {answer}"));
            let now_ms = self.now_ms();
            let committed = &self.cluster.shared.lock().committed;
            self.observations
                .borrow_mut()
                .update(now_ms, committed.log(), |it| committed.memberships().at(it));
            answer
        })
    }
}
