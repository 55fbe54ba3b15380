//! Pipelined calls to a typed state machine, for the crate `embed`, which encodes and decodes them.
//!
//! Such a machine takes an empty command as a no-op, replies to that with a length of 0, and refers to no bodies. So
//! the background task can serve it as it serves the queues.

use crate::api::Client;
use crate::error::{CallError, Unknown, client_closed_error};
use crate::freshness::ReadFrom;
use crate::handover::{IdempotentRequest, Payload, ReplySize, ReplyWithBodies};
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::ids::NodeId;
use engine::state_machine::StateMachine;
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

    /// Runs a query on a node that `from` selects.
    #[doc(hidden)]
    pub async fn typed_query<M: StateMachine>(
        &self,
        query: Bytes,
        from: ReadFrom,
    ) -> Result<M::Reply, CallError> {
        let read = self.send_sessionless_request(|caller| IdempotentRequest::Query {
            query,
            from,
            caller,
        });
        decode::<M>(read.await?.value)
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
        let (until, mut patient) =
            (Instant::now() + wait, self.with_timeout(self.timeout() + wait));
        let mut guard = CancelOnDrop(None);
        if !patient.is_cancellable() {
            patient = patient.with_cancellation(guard.0.insert(Withdrawal::default()));
        }
        let is_ready = patient
            .send_sessionless_request(|caller| IdempotentRequest::Watch { query, until, caller })
            .await;
        guard.0.take();
        is_ready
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
