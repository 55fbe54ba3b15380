//! Keeps last deliveries apart, so that a job that kills its process makes no dead letters of the others.
//!
//! Messages that were held together are redelivered together, and would reach the delivery limit together. So the intake
//! pauses while a last delivery runs. Ordinary failures lead to last deliveries too, so the pauses have a budget.

use crate::queue::Queue;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A worker that has just been restarted has all of it.
const BUDGET_MAX: Duration = Duration::from_secs(5 * 60);
/// The budget refills by one second in this many seconds without a pause.
const REFILL_DIVISOR: u32 = 10;
const DELIVERY_LIMIT_CACHE_TIME: Duration = Duration::from_secs(10);

pub(super) struct Isolation {
    /// The queue's delivery limit, and when it was read.
    delivery_limit: Option<(Option<u32>, Instant)>,
    /// What the last pause left, and when it ended.
    budget: (Duration, Instant),
}

impl Isolation {
    pub(super) fn new() -> Self {
        Self { delivery_limit: None, budget: (BUDGET_MAX, Instant::now()) }
    }

    /// The first attempt that has to run apart, if any.
    pub(super) async fn last_attempt(&mut self, queue: &Queue) -> Option<u32> {
        if self.budget() < PAUSE_MAX {
            return None;
        }
        self.delivery_limit(queue).await
    }

    pub(super) async fn delivery_limit(&mut self, queue: &Queue) -> Option<u32> {
        if self.delivery_limit.is_none_or(|(_, at)| at.elapsed() >= DELIVERY_LIMIT_CACHE_TIME) {
            let Ok(description) = queue.describe().await else { return self.delivery_limit?.0 };
            let limit = description.settings.retention.max_deliveries;
            self.delivery_limit = Some((limit, Instant::now()));
        }
        self.delivery_limit?.0
    }

    /// Waits for the end of a last delivery, at the expense of the budget.
    pub(super) async fn pause(&mut self, ended: impl Future) {
        let (budget, began) = (self.budget(), Instant::now());
        let _has_ended = timeout(PAUSE_MAX, ended).await.is_ok();
        self.budget = (budget.saturating_sub(began.elapsed()), Instant::now());
    }

    fn budget(&self) -> Duration {
        let (left, since) = self.budget;
        (left + since.elapsed() / REFILL_DIVISOR).min(BUDGET_MAX)
    }
}
