//! Decides what becomes of a call after a failed attempt.

use super::app::Task;
use crate::worker::backoff::RetryDelays;
use crate::worker::settler::Verdict;
use engine::ids::MessageId;
use std::time::Duration;

/// For deliveries to workers that were killed, or did not know the task.
pub(super) const SPARE_DELIVERIES: u32 = 20;
/// From this many attempts beyond its retries on, an async call has a process to itself, so that a crash is its own.
pub(super) const SHARED_CRASHES_MAX: u32 = 2;

const MISMATCH_DELAY_FIRST: Duration = Duration::from_secs(2);
const MISMATCH_DELAY_MAX: Duration = Duration::from_secs(10 * 60);

/// After a failure of the call's own. `delay` is the task's choice.
pub(super) fn after_failure(
    task: &Task,
    (id, attempt): (MessageId, u32),
    reason: String,
    delay: Option<Duration>,
) -> Verdict {
    match attempt > task.retries {
        true => Verdict::Reject { reason },
        false => again(task, (id, attempt), reason, delay),
    }
}

/// Only the queue's delivery limit ends a series of these.
pub(super) fn again(
    task: &Task,
    (id, attempt): (MessageId, u32),
    reason: String,
    delay: Option<Duration>,
) -> Verdict {
    let backoff = task.backoff.map(|(first, max)| RetryDelays { first, max }.delay(id, attempt));
    Verdict::Nack { reason, delay: delay.or(backoff) }
}

/// Leaves a call to another version of the app.
pub(super) fn after_mismatch(attempt: u32, reason: String) -> Verdict {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    let delay = MISMATCH_DELAY_FIRST.saturating_mul(factor).min(MISMATCH_DELAY_MAX);
    Verdict::Nack { reason, delay: Some(delay) }
}
