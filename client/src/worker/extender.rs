//! Extends the leases that a worker holds.

use super::event::WorkEvent;
use super::options::WorkOptions;
use crate::leases::Leases;
use crate::queue::Queue;
use std::convert::Infallible;
use tokio::time::{Instant, sleep};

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
                let mut is_in_doubt = false;
                for (lease, is_held) in due.iter().zip(held) {
                    match is_held {
                        true => lease.renew(asked_at),
                        // The acknowledgement may be what has ended the lease.
                        false if lease.has_ack_in_flight() => is_in_doubt = true,
                        false => lease.revoke(),
                    }
                }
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
