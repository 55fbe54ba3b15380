//! Calls to a custom state machine. `machine` and the crate `embed` encode and decode them.

use crate::api::Client;
use crate::error::{CallError, Rejected, Unknown, client_closed_error, unexpected};
use crate::freshness::ReadFrom;
use crate::handover::{
    IdempotentRequest, Payload, RawAnswer, ReplySize, ReplyWithBodies, WaitingCaller,
};
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::api::Rejection;
use engine::ids::NodeId;
use engine::state_machine::StateMachine;
use engine::wire::client::{Answer, Call};
use engine::wire::machine::read_reply;
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Applies a command at most once. The reply may also be the machine's refusal.
    #[doc(hidden)]
    pub async fn typed_command<M: StateMachine>(
        &self,
        command: Bytes,
    ) -> Result<M::Reply, CallError> {
        let bytes = command.len();
        let answer = self.hand_over(Payload::Encoded(command), bytes, ReplySize::Items(1)).await?;
        decode::<M>(answer.await.map_err(client_closed_error)??)
    }

    /// Runs a query on a node that `from` selects. Returns `None` if the reply exceeds the size of a frame.
    #[doc(hidden)]
    pub async fn typed_query<M: StateMachine>(
        &self,
        query: Bytes,
        from: ReadFrom,
    ) -> Result<Option<M::Reply>, CallError> {
        let request = |caller| IdempotentRequest::Raw {
            call: from.call(),
            tail: query,
            unanswered: 0,
            caller,
        };
        let RawAnswer { answer, tail, .. } = self.send_sessionless_request(request).await?;
        match answer {
            Answer::Answer { reply, .. } | Answer::Stale { reply, .. } => {
                decode::<M>((reply, tail)).map(Some)
            }
            Answer::TooLarge { .. } => Ok(None),
            Answer::Rejected(Rejection::Malformed { reason }) => {
                Err(Rejected::Malformed { reason }.into())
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

struct CancelOnDrop(Option<Withdrawal>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(Withdrawal::withdraw);
    }
}

fn decode<M: StateMachine>((placeholder, tail): ReplyWithBodies) -> Result<M::Reply, CallError> {
    let (reply, _) = read_reply::<M>(&placeholder, &mut tail.into_iter())
        .map_err(|error| Unknown::Reply { reason: error.to_string() })?;
    Ok(reply)
}
