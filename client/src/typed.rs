//! Calls to a custom state machine. `machine` and the crate `embed` encode and decode them.

use crate::api::Client;
use crate::error::{CallError, Rejected, Unknown, client_closed_error, unexpected};
use crate::freshness::ReadFrom;
use crate::handover::{IdempotentRequest, Payload, RawAnswer, ReplySize, WaitingCaller};
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::api::Rejection;
use engine::ids::NodeId;
use engine::wire::client::Call;
use queues::wire::Answer;
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Applies a command of a typed machine at most once. The encoded reply may also be the machine's refusal.
    #[doc(hidden)]
    pub async fn typed_command(&self, command: Bytes) -> Result<Bytes, CallError> {
        self.typed_call(command, ReplySize::Items(1)).await
    }

    /// For a command that acquires something. Like a receive, it still gets its reply if it is cancelled after it was sent.
    #[doc(hidden)]
    pub async fn typed_acquire(&self, command: Bytes) -> Result<Bytes, CallError> {
        self.typed_call(command, ReplySize::Deliveries(1)).await
    }

    async fn typed_call(&self, command: Bytes, reply: ReplySize) -> Result<Bytes, CallError> {
        let bytes = command.len();
        let answer = self.hand_over(Payload::Encoded(command), bytes, reply).await?;
        unframe(&answer.await.map_err(client_closed_error)??.1)
    }

    /// Runs a query on a node that `from` selects. Returns `None` if the reply exceeds the size of a frame.
    #[doc(hidden)]
    pub async fn typed_query(
        &self,
        query: Bytes,
        from: ReadFrom,
    ) -> Result<Option<Bytes>, CallError> {
        let request = |caller| IdempotentRequest::Raw {
            call: from.call(),
            tail: query,
            unanswered: 0,
            caller,
        };
        let RawAnswer { answer, tail, .. } = self.send_sessionless_request(request).await?;
        match answer {
            Answer::Answer { .. } | Answer::Stale { .. } => unframe(&tail).map(Some),
            Answer::TooLarge { .. } => Ok(None),
            Answer::Rejected(Rejection::Malformed { reason }) => {
                Err(Rejected::of_malformed(reason).into())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Retries a request until it is answered, `until` passes or the future is dropped.
    pub(crate) async fn raw_call(
        &self,
        call: Call,
        tail: Bytes,
        until: Instant,
    ) -> Result<RawAnswer, CallError> {
        self.with_timeout(until.saturating_duration_since(Instant::now()))
            .request_until_dropped(|caller| IdempotentRequest::Raw {
                call,
                tail,
                unanswered: 0,
                caller,
            })
            .await
    }

    /// Waits until `node` has applied all that was committed before this call.
    #[doc(hidden)]
    pub async fn read_barrier(&self, node: NodeId) -> Result<(), CallError> {
        self.send_sessionless_request(|caller| IdempotentRequest::Barrier { node, caller }).await
    }

    /// Waits until the leader's machine finds a watch ready, or for `wait`, and returns whether it was ready. Dropping
    /// the future ends the watch on the leader.
    #[doc(hidden)]
    pub async fn typed_watch(&self, query: Bytes, wait: Duration) -> Result<bool, CallError> {
        let until = Instant::now() + wait;
        self.with_timeout(self.timeout() + wait)
            .request_until_dropped(|caller| IdempotentRequest::Watch { query, until, caller })
            .await
    }

    async fn request_until_dropped<R>(
        mut self,
        request: impl FnOnce(WaitingCaller<R>) -> IdempotentRequest,
    ) -> Result<R, CallError> {
        let mut guard = CancelOnDrop(None);
        if !self.is_cancellable() {
            self = self.with_cancellation(guard.0.insert(Withdrawal::default()));
        }
        let answer = self.send_sessionless_request(request).await;
        guard.0.take();
        answer
    }
}

/// Cancels the calls of a token, unless that is taken out first.
#[derive(Debug)]
pub struct CancelOnDrop(pub Option<Withdrawal>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(Withdrawal::withdraw);
    }
}

/// The reply of a typed machine follows a count of no message bodies, and its length.
fn unframe(tail: &[Bytes]) -> Result<Bytes, CallError> {
    if let [frame] = tail
        && let [0, 0, 0, 0, a, b, c, d, reply @ ..] = &frame[..]
        && u32::from_le_bytes([*a, *b, *c, *d]) as usize == reply.len()
    {
        return Ok(frame.slice_ref(reply));
    }
    Err(Unknown::Reply { reason: "the reply is not that of a typed state machine".to_owned() }
        .into())
}
