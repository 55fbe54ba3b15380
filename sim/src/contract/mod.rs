//! Tests the delivery contract (docs/guide/delivery.md) from the outside.
//!
//! Whole `applications` run against a cluster, each `user` writes down what it did and was told, and the `checker` judges
//! that history without knowing the engine. A world only has to be a `broker`: see `lockstep::contract`,
//! `madsim::gateway::contract`, and `native` for the client library on simulated or real nodes.

mod applications;
pub(crate) mod broker;
mod checker;
#[cfg(any(feature = "sim", feature = "processes"))]
pub mod native;
pub(crate) mod schedules;
mod tick_checker;
mod user;

pub use crate::scenario::contract::{SCHEDULE_SEEDS, SEEDS};
pub use applications::Application;
pub use checker::Span;

use crate::scenario::Scenario;
use broker::Broker;
use std::cell::RefCell;
use user::{User, join_all};

/// What runs on a cluster.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The source of the applications' choices.
    pub seed: u64,
    /// These run side by side.
    pub applications: Vec<Application>,
    /// Producers stop at this time, and consumers once their queues are empty.
    pub until_ms: u64,
    /// The most messages in one call of the pipeline.
    pub batch: u32,
    /// Whether the applications use rejections and delivery dates.
    pub uses_level_9: bool,
}

/// What the users of a run did and were told.
#[derive(Debug)]
pub struct History(Vec<checker::Event>);

impl Workload {
    /// The applications of a scenario.
    #[must_use]
    pub fn of(scenario: &Scenario) -> Self {
        Self {
            seed: scenario.seed,
            applications: Application::draw(scenario),
            until_ms: scenario.faults_ms,
            batch: 20,
            uses_level_9: true,
        }
    }

    /// Runs the applications through the client library.
    #[cfg(any(feature = "sim", feature = "processes"))]
    pub async fn run_natively(&self, broker: &native::Native) -> History {
        self.run(broker).await
    }

    /// Ends when every queue is drained, which is never if the cluster is stuck.
    pub(crate) async fn run(&self, broker: &dyn Broker) -> History {
        let events = RefCell::default();
        let user = User::new(broker, &events, self.seed, self.until_ms, self.uses_level_9);
        join_all(self.applications.iter().map(|it| it.run(&user, self.batch)).collect()).await;
        History(events.take())
    }
}

impl History {
    /// Judges the history, given the times during which all nodes were down. Returns the number of messages that were owed.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self, outages: &[Span]) -> Result<u64, String> {
        checker::check(&self.0, outages)
    }

    pub(crate) fn check_in(&self, scenario: &Scenario) -> Result<(), String> {
        self.check(&Vec::from_iter(scenario.outages_ms().map(|(from, to)| Span { from, to })))
            .map(drop)
    }
}
