//! Extends the leases that a worker holds, reports progress, and notices when jobs are cancelled or deleted.

use super::calls::start;
use super::event::WorkEvent;
use super::options::WorkOptions;
use crate::leases::{Lease, Leases};
use crate::queue::Queue;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Jobs that end sooner cost no read.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Extends all leases that are due with one call, again and again. An extension is asked for when at most three
/// eighths of a lease have passed, which leaves half of it for a fail-over.
pub(super) async fn keep_extending(
    leases: &Leases,
    queue: &Queue,
    options: &WorkOptions,
) -> Infallible {
    loop {
        let due = leases.due();
        if due.is_empty() {
            sleep(options.lease / 8).await;
            continue;
        }
        let handles: Vec<_> = due.iter().map(|lease| lease.handle).collect();
        let asked_at = Instant::now();
        match queue.extend(&handles, options.lease).await {
            Ok(held) => {
                let (mut is_in_doubt, mut refused) = (false, Vec::new());
                for (lease, is_held) in due.iter().zip(held) {
                    match is_held {
                        true => lease.renew(asked_at),
                        // The acknowledgement may be what has ended the lease.
                        false if lease.has_ack_in_flight() => is_in_doubt = true,
                        false => refused.push(Arc::clone(lease)),
                    }
                }
                let asking = async {
                    tokio::join!(biased; note_cancelled(&refused, queue), revoke_deleted(&refused, queue))
                };
                let _in_time = timeout(options.lease / 32, asking).await;
                refused.iter().filter(|it| !it.is_cancelled()).for_each(|it| it.revoke());
                if is_in_doubt {
                    sleep(options.lease / 32).await;
                }
            }
            Err(error) => {
                options.report(&WorkEvent::CallFailed(error));
                sleep(options.lease / 32).await;
            }
        }
    }
}

/// Looks whether long jobs are still wanted, since the next extension may be hours away.
pub(super) async fn watch_long_jobs(leases: &Leases, queue: &Queue) -> Infallible {
    loop {
        let earlier = leases.all();
        sleep(WATCH_INTERVAL).await;
        let lasting = Vec::from_iter(earlier.into_iter().filter(|it| leases.is_held(it)));
        let positions = Vec::from_iter(lasting.iter().map(|it| it.handle.0.position));
        note_cancelled(&lasting, queue).await;
        if !lasting.is_empty()
            && let Ok(found) = queue.leases(&positions).await
        {
            let ended = lasting.into_iter().zip(found).filter(|(_, lease)| lease.is_none());
            revoke_deleted(&Vec::from_iter(ended.map(|(own, _)| own)), queue).await;
        }
    }
}

pub(super) async fn keep_reporting_progress(leases: &Leases, queue: &Queue) -> Infallible {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let mut calls = Vec::new();
        for lease in leases.all() {
            calls.push(begin_progress_report(&lease, queue).await);
        }
        for call in calls.into_iter().flatten() {
            call.await;
        }
    }
}

/// Queues what a job has reported, before any later call. If that fails, the record shows an earlier progress.
pub(super) async fn begin_progress_report<'a>(
    lease: &Lease,
    queue: &'a Queue,
) -> Option<impl Future<Output = ()> + use<'a>> {
    let (handle, text) = (lease.handle, lease.take_progress()?);
    Some(start(async move { drop(queue.report_progress(handle, &text).await) }).await)
}

async fn note_cancelled(leases: &[Arc<Lease>], queue: &Queue) {
    if !leases.is_empty() && queue.supports_jobs().await == Ok(true) {
        let handles = Vec::from_iter(leases.iter().map(|it| it.handle));
        let found = queue.cancelled_among(&handles).await.unwrap_or_default();
        leases.iter().filter(|it| found.contains(&it.handle)).for_each(|it| it.cancel());
    }
}

/// Revokes those of these ended leases whose messages have left the queue.
async fn revoke_deleted(ended: &[Arc<Lease>], queue: &Queue) {
    let messages = Vec::from_iter(ended.iter().map(|it| (it.id, it.handle.0.position)));
    let found = queue.details(&messages).await.unwrap_or_default();
    for (lease, _) in ended.iter().zip(found).filter(|(_, details)| details.is_none()) {
        if !lease.has_ack_in_flight() && !lease.is_lost() {
            lease.revoke_as_deleted();
        }
    }
}
