//! Commits the outputs of a job that has succeeded, together with its acknowledgement. The job is not repeated for that.

use super::calls::RETRY_PAUSE;
use crate::error::{ErrorKind, QueueError};
use crate::transaction::Transaction;
use tokio::time::sleep;

/// Repeats a transaction that acknowledges a delivery, which is safe because only one can use the lease. `on_wait` gets
/// each error that may pass.
///
/// # Errors
/// Only where trying again cannot help.
pub async fn commit_outputs(
    transaction: impl Fn() -> Transaction,
    mut on_wait: impl FnMut(&QueueError),
) -> Result<(), QueueError> {
    loop {
        match transaction().commit().await {
            Err(error) if error.kind().is_retryable() => on_wait(&error),
            Err(error) if error.kind() != ErrorKind::ReplyLost => return Err(error),
            _ => return Ok(()),
        }
        sleep(RETRY_PAUSE).await;
    }
}
