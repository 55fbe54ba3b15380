//! Tests the delivery contract (docs/guide/delivery.md) from the outside.
//!
//! Whole `applications` run against a cluster, each `user` writes down what it did and was told, and the `checker` judges
//! that history without knowing the engine. A world only has to be a `broker`: see `lockstep::queues::applications`,
//! `madsim::gateway::contract`, and `native` for the client library on simulated or real nodes.

mod applications;
pub(crate) mod broker;
pub(crate) mod checker;
mod cleanup;
mod clock_faults;
mod deadlines;
mod generated;
pub(crate) mod job_checker;
mod jobs;
#[cfg(any(feature = "sim", feature = "processes"))]
pub mod native;
mod observations;
mod schedules;
mod tenants;
mod tick_checker;
mod user;

pub use checker::facts::{Scrutiny, Span};
pub(crate) use observations::Observations;

use crate::scenario::{Scenario, WorkloadKind};
use applications::CANARY;
use broker::Broker;
use checker::clocks::ClockErrors;
use checker::facts::{Conditions, Event, Fact};
use std::cell::RefCell;
use user::{User, join_all};

/// What runs on a cluster.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The source of the applications' choices.
    pub seed: u64,
    /// These run side by side.
    pub applications: Vec<WorkloadKind>,
    /// Producers stop at this time, and consumers once their queues are empty.
    pub until_ms: u64,
    /// From this time on the applications pause longer, which keeps long runs cheap.
    pub quiet_from_ms: u64,
    /// The most messages in one call of the pipeline.
    pub batch: u32,
    /// Whether the applications use rejections and delivery dates.
    pub uses_level_9: bool,
    /// Whether they list and restore dropped messages, and let size limits reject.
    pub uses_level_10: bool,
    /// Whether the cluster's clocks may be wrong, so that dates mean nothing.
    pub has_wrong_clocks: bool,
    /// How long consumers lease a message, in milliseconds.
    pub lease_ms: u64,
}

/// What the users of a run did and were told.
#[derive(Debug)]
pub struct History {
    events: Vec<Event>,
    /// For how long a receive without an answer holds its messages at least.
    unseen_lease_ms: u64,
}

/// The applications go on with a restored backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restore {
    /// The last time that the backup reflects.
    pub(crate) at_ms: u64,
    /// The time until the restore, which the users' clocks skip.
    pub(crate) late_ms: u64,
    /// When the operator resumes expiry.
    pub(crate) resumed_ms: u64,
}

impl Workload {
    /// The applications of a scenario.
    #[must_use]
    pub fn of(scenario: &Scenario) -> Self {
        let outlook = scenario.fault_outlook();
        Self {
            seed: scenario.seed,
            applications: scenario.workloads(),
            until_ms: scenario.faults_ms,
            quiet_from_ms: outlook.quiet_from_ms.unwrap_or(u64::MAX),
            batch: 20,
            uses_level_9: true,
            uses_level_10: true,
            has_wrong_clocks: outlook.has_clock_faults,
            lease_ms: scenario.workload.request_timeout_ms.max(1_000) * 3 / 2,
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
        let user = User::new(broker, &events, self);
        join_all(
            self.applications.iter().map(|it| applications::run(*it, &user, self.batch)).collect(),
        )
        .await;
        let unseen_lease_ms = if broker.releases_unseen_leases() { 0 } else { self.lease_ms };
        History { events: events.take(), unseen_lease_ms }
    }
}

impl History {
    /// Judges the history, given the times during which all nodes were down. Returns the number of messages that were owed.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self, outages: &[Span]) -> Result<u64, String> {
        checker::check(&self.events, Conditions { outages, ..Conditions::default() })
            .map(|it| it.acknowledged)
    }

    /// Judges the history, also by the progress that the scenario requires.
    pub(crate) fn check_in(
        mut self,
        scenario: &Scenario,
        observations: &Observations,
        expects_leap_second: bool,
        restore: Option<Restore>,
    ) -> Result<Scrutiny, String> {
        let mut errors = clock_faults::errors(scenario);
        errors.extend(restore.map(clock_faults::error_of_restore));
        if restore.is_none() {
            self.require_progress(scenario, observations);
        }
        // The faults after a backup do not reach the restored node.
        let end_ms = restore.map_or(u64::MAX, |it| it.at_ms);
        let outages = scenario.outages_ms().filter(|(from, _)| *from < end_ms);
        let outages = outages.map(|(from, to)| Span { from, to: to.min(end_ms) });
        let conditions = Conditions {
            outages: &Vec::from_iter(outages),
            may_stall_unseen: scenario.may_delay_reads(),
            hanging_reads: scenario
                .only_hanging_reads_ms()
                .map(|(from, to)| Span { from, to: to.min(end_ms) }),
            clocks: ClockErrors(&errors),
            expects_leap_second,
            elections_ms: &observations.elections_ms,
            steady_until_ms: match expects_leap_second {
                true => 0,
                false => clock_faults::steady_until_ms(scenario).min(end_ms),
            },
            level_11_from_ms: observations.level_11_from_ms,
            unseen_lease_ms: self.unseen_lease_ms,
        };
        let without_leap = Conditions { expects_leap_second: false, ..conditions };
        engine::probes::Probe("only a leap second explains what applications have seen")
            .hit_if(expects_leap_second && checker::check(&self.events, without_leap).is_err());
        let at_level_11 = Conditions { level_11_from_ms: 0, ..conditions };
        engine::probes::Probe("only level 10 explains what applications have seen").hit_if(
            (1..u64::MAX).contains(&conditions.level_11_from_ms)
                && checker::check(&self.events, at_level_11).is_err(),
        );
        checker::check(&self.events, conditions)
    }

    fn require_progress(&mut self, scenario: &Scenario, observations: &Observations) {
        let limit_ms = scenario.progress_limit_ms();
        for period in scenario.steady_periods_under(&observations.memberships) {
            let facts = [
                (period.reliable_span_ms(), Fact::Reliable),
                (
                    period.has_majority.then_some(period.span_ms),
                    Fact::Available { limit_ms, has_all_nodes: period.is_complete },
                ),
            ];
            self.events.extend(facts.into_iter().filter_map(|(span, fact)| {
                Some(Event {
                    queue: CANARY,
                    span: span.map(|it| Span { from: it.start, to: it.end })?,
                    fact,
                })
            }));
        }
    }
}
