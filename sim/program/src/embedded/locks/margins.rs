//! While a holder believes that it has a lease until some time, the lease cannot end before then.
//!
//! That is checked when the holder computes the time, and after each step of the log. Only a jump of log time since the
//! last renewal can be excused, and only while a fault explains it. Next: `embed::audit`, which reports both sides.

use crate::embedded::members::voters_min;
use crate::embedded::service::UNPOISONED;
use embed::audit::{LeaseObserver, LeaseTimes, Step};
use engine::probes::Probe;
use sim::app::Cluster;
use sim::scenario::Scenario;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone)]
pub(super) struct Margins(Arc<Mutex<Facts>>);

#[derive(Default)]
struct Facts {
    voters_min: u64,
    /// The last step that any node has applied.
    step: Option<Step>,
    leases: BTreeMap<u64, Lease>,
    /// The leases that the map had after that step.
    live: Vec<u64>,
    /// The tokens that an operator ends. Their holders need a round trip to learn it.
    deposed: BTreeSet<u64>,
}

/// Its durations are true time, since the start of the run.
#[derive(Default)]
struct Lease {
    /// When it is due in log time, and the term of its renewal. A renewal changes at least one of them.
    renewal: (u64, Option<u64>),
    renewed_at: Duration,
    /// How long it lasts after that renewal, if log time does not jump.
    granted_until: Duration,
    /// The same after the last step, or when it has ended.
    lasts_until: Duration,
    is_ended_by_command: bool,
    /// Whether a map of version 2, which extends no lease, has had a failover since the renewal.
    has_missed_extension: bool,
    believed_until: Duration,
    is_excused: bool,
}

/// The least true time in which log time gains `millis`: slewed by an eighth, on a clock that is a tenth fast, and
/// rounded.
fn shortest_span(millis: u64) -> Duration {
    Duration::from_millis(millis.saturating_sub(1)) * 80 / 99
}

impl Margins {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self(Arc::new(Facts { voters_min: voters_min(scenario), ..Facts::default() }.into()))
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().expect(UNPOISONED)
    }

    pub(super) fn observer(&self, cluster: &Cluster) -> impl LeaseObserver + use<> {
        Observer { margins: self.clone(), cluster: cluster.clone() }
    }

    pub(super) fn on_deposing(&self, token: u64) {
        self.facts().deposed.insert(token);
    }

    /// The holders have ended with the old cluster.
    pub(super) fn on_restore(&self) {
        self.facts().leases.values_mut().for_each(|it| it.believed_until = Duration::ZERO);
    }

    /// Whether the holder's belief may outlast this lease.
    pub(super) fn is_excused(&self, number: u64) -> bool {
        self.facts().leases[&number].is_excused
    }
}

impl Facts {
    fn check(&mut self, number: u64, cluster: &Cluster) {
        let lease = self.leases.get_mut(&number).expect("a step has granted it");
        let Lease { believed_until, granted_until, lasts_until, renewed_at, .. } = *lease;
        assert!(
            believed_until <= granted_until,
            "the holder of lease {number} counts on it until {believed_until:?}, and its last renewal lasts only until \
             {granted_until:?}"
        );
        if lease.is_excused || believed_until <= lasts_until.max(cluster.elapsed()) {
            return;
        }
        lease.is_excused = if lease.is_ended_by_command {
            self.deposed.contains(&number)
        } else {
            let is_explained = lease.has_missed_extension
                || cluster.can_time_have_jumped(renewed_at, self.voters_min);
            Probe("a fault excuses a jump of log time within a lease").hit_if(is_explained);
            is_explained
        };
        assert!(
            lease.is_excused,
            "the holder of lease {number} counts on it until {believed_until:?}, and after {:?} it can end at \
             {lasts_until:?}",
            self.step
        );
    }
}

struct Observer {
    margins: Margins,
    cluster: Cluster,
}

impl LeaseObserver for Observer {
    /// Takes the first application of a step for the moment of its timestamp, which is earlier.
    fn on_applied(&self, step: Step, leases: &[LeaseTimes], has_queues: bool) {
        let (facts, now) = (&mut *self.margins.facts(), self.cluster.elapsed());
        if facts.step >= Some(step) {
            return;
        }
        let is_failover = facts.step.replace(step).is_some_and(|it| it.term < step.term);
        let before =
            std::mem::replace(&mut facts.live, leases.iter().map(|it| it.number).collect());
        for number in &before {
            let lease = facts.leases.get_mut(number).expect("it was live");
            lease.has_missed_extension |= is_failover && !has_queues;
            if !facts.live.contains(number) {
                (lease.lasts_until, lease.is_ended_by_command) = (now, step.command.is_some());
                facts.check(*number, &self.cluster);
            }
        }
        for &LeaseTimes { number, expires_at_millis, renewed_in, ends_at_millis } in leases {
            let lease = facts.leases.entry(number).or_default();
            let until = |millis: u64| now + shortest_span(millis.saturating_sub(step.log_millis));
            if step.command.is_some() && lease.renewal != (expires_at_millis, renewed_in) {
                let (granted_until, believed_until) =
                    (until(expires_at_millis), lease.believed_until);
                *lease =
                    Lease { renewed_at: now, granted_until, believed_until, ..Lease::default() };
            }
            (lease.renewal, lease.lasts_until) =
                ((expires_at_millis, renewed_in), until(ends_at_millis));
            facts.check(number, &self.cluster);
        }
    }

    fn on_belief(&self, number: u64, until: Option<Instant>) {
        let (facts, start) = (&mut *self.margins.facts(), Instant::now() - self.cluster.elapsed());
        let lease = facts.leases.get_mut(&number).expect("a step has granted it");
        lease.believed_until = until.map_or(Duration::ZERO, |it| it - start);
        facts.check(number, &self.cluster);
    }
}
