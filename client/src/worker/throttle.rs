//! Applies the rules of `admission` to a stream of jobs, for its intake and its settler.

use super::admission::{Admission, Candidate, Change, Decision, Ending, Ticket, needs_reserve};
use super::event::WorkEvent;
use super::options::WorkOptions;
use crate::leases::lock;
use crate::message::Delivery;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

pub(super) struct Throttle<'a> {
    options: &'a WorkOptions,
    epoch: Instant,
    admission: Mutex<Admission>,
    ended: Notify,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(options: &'a WorkOptions) -> Self {
        Self { options, epoch: Instant::now(), admission: Mutex::default(), ended: Notify::new() }
    }

    pub(super) fn decide(&self, delivery: &Delivery, is_first_of_several: bool) -> Decision {
        let (mut admission, now) = (lock(&self.admission), self.epoch.elapsed());
        let (kind, tenant) =
            (delivery.message.task().unwrap_or_default(), delivery.message.tenant());
        if !self.options.deferrals.is_there() {
            return Decision::Start(admission.start(now, kind, tenant));
        }
        let needs_reserve = self.options.runs_jobs_apart
            && needs_reserve(admission.running(), self.options.concurrency);
        admission.decide(now, Candidate { kind, tenant, is_first_of_several, needs_reserve })
    }

    /// Waits for the end of a job, for at most `time`.
    pub(super) async fn wait(&self, time: Duration) {
        let _has_ended = timeout(time, self.ended.notified()).await.is_ok();
    }

    pub(super) fn deferral(&self, delivery: &Delivery) -> Duration {
        let kind = delivery.message.task().unwrap_or_default();
        lock(&self.admission).deferral(self.epoch.elapsed(), kind, delivery.message.tenant())
    }

    pub(super) fn has_deferred_messages(&self) -> bool {
        // Log time runs slow while it is corrected, and a deferral takes a round trip.
        let until = lock(&self.admission).deferred_until();
        until.is_some_and(|it| self.epoch.elapsed() < it + Duration::from_secs(1))
    }

    pub(super) fn end(&self, ticket: Ticket, ending: Ending) {
        let change = lock(&self.admission).end(self.epoch.elapsed(), ticket, ending);
        self.ended.notify_waiters();
        change.into_iter().for_each(|it| self.options.report(&it.into()));
    }
}

impl From<Change> for WorkEvent {
    fn from(change: Change) -> Self {
        match change {
            Change::Throttled { kind, tenant, failures, interval_max } => {
                let task = (!kind.is_empty()).then(|| kind.to_string());
                Self::Throttled {
                    failures,
                    interval_max,
                    task,
                    tenant: tenant.as_deref().map(Into::into),
                }
            }
            Change::Recovered { .. } => Self::Recovered,
        }
    }
}
