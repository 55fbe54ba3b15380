//! Extends the leases that a worker holds, and notices when their messages are deleted.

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
                let _in_time = timeout(options.lease / 32, revoke_deleted(&refused, queue)).await;
                refused.iter().for_each(|lease| lease.revoke());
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

/// Looks whether the messages of long jobs still exist, since the next extension may be hours away.
pub(super) async fn watch_for_deletions(leases: &Leases, queue: &Queue) -> Infallible {
    loop {
        let earlier = leases.all();
        sleep(WATCH_INTERVAL).await;
        let lasting = Vec::from_iter(earlier.into_iter().filter(|it| leases.is_held(it)));
        let positions = Vec::from_iter(lasting.iter().map(|it| it.handle.0.position));
        if !lasting.is_empty()
            && let Ok(found) = queue.leases(&positions).await
        {
            let ended = lasting.into_iter().zip(found).filter(|(_, lease)| lease.is_none());
            revoke_deleted(&Vec::from_iter(ended.map(|(own, _)| own)), queue).await;
        }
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
