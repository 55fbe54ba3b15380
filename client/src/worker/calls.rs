//! How a worker makes its calls: pipelined, and repeated after errors that pass.

use crate::error::{CallError, Rejected};
use crate::queue::QueueError;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// The pause before a failed call is repeated. The client has usually tried for its whole timeout by then.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Polls `call` once, which queues it in the client, and returns a future for its result. Calls that are started one
/// after the other travel together.
pub(super) async fn start<F: Future>(call: F) -> impl Future<Output = F::Output> {
    let mut call = Box::pin(call);
    let first = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await;
    async move {
        match first {
            Poll::Ready(result) => result,
            Poll::Pending => call.await,
        }
    }
}

pub(super) fn is_cluster_replaced(error: &QueueError) -> bool {
    matches!(error, QueueError::Call(error) if error.is_cluster_replaced())
}

/// Whether the same call may succeed later.
pub(super) fn is_transient(error: &QueueError) -> bool {
    !is_cluster_replaced(error)
        && matches!(
            error,
            QueueError::Full(_)
                | QueueError::Call(
                    CallError::Unknown(_)
                        | CallError::Rejected(
                            Rejected::Deadline { .. }
                                | Rejected::NoSpace(_)
                                | Rejected::BodyLost { .. },
                        ),
                )
        )
}
