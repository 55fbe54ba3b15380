//! Fencing for changes to a queue, so that a change does no harm if it reaches the cluster late.
//!
//! A command that is on the wire cannot be taken back, and may be applied long after its caller has gone, repeated the
//! call elsewhere, and sent new messages. So the command carries a log index from the time when its caller was still
//! connected, and affects nothing committed after that index. Next: `aws::invocation` for calls that have an id as
//! well.

use crate::account::CALL_TIMEOUT;
use crate::caller::Caller;
use client::{Queue, QueueError, Refusal};
use tokio::time::Instant;

/// A queue handle fenced at the current log index: its changes affect nothing that is committed later.
pub(crate) async fn fenced_queue(caller: &Caller, queue: &str) -> Result<Queue, QueueError> {
    let queue = caller.client.queue(queue);
    let index = queue.read_index().await?;
    Ok(queue.as_of(index))
}

/// Runs a change on a handle from [`fenced_queue`], and retries if the queue was created or deleted in between.
pub(crate) async fn run_fenced_change<T>(
    caller: &Caller,
    queue: &str,
    change: impl AsyncFn(Queue) -> Result<T, QueueError>,
) -> Result<T, QueueError> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        match change(fenced_queue(caller, queue).await?).await {
            Err(QueueError::Refused { refusal: Refusal::Changed, .. })
                if Instant::now() < deadline => {}
            done => return done,
        }
    }
}
