//! The client of a typed machine.

use crate::codec::{self, Refusal, TypedReply};
use crate::disk::DiskMachine;
use crate::host::Hosted;
use crate::host::reply::DeferredReply;
use crate::machine::Data;
use crate::replicable::Replicable;
use bytes::Bytes;
use client::{CallError, Client, Invalid, MachineName, ReadFrom, Rejected, Unknown};
use std::fmt;
use std::marker::PhantomData;

/// Why a call has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call was rejected, or its outcome is unknown.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The request has not reached the machine.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The reply to a query does not fit a frame.
    #[error("the reply is too large to be sent; ask for less at a time")]
    ReplyTooLarge,
    /// The cluster replicates something else.
    #[error(
        "this cluster replicates {found}, and the client is for the state machine `{own}`; check the addresses"
    )]
    OtherMachine {
        /// The name of the client's machine.
        own: &'static str,
        /// What the nodes announce.
        found: MachineName,
    },
}

impl Error {
    /// Whether the call had no effect and never will, so that it can be made again.
    #[must_use]
    pub fn has_no_effect(&self) -> bool {
        !matches!(self, Self::Call(CallError::Unknown(_)))
    }
}

/// A client of a cluster that replicates `M`.
///
/// Clones share one session and its connections. Concurrent calls are batched and pipelined, and follow the leader.
pub struct Handle<M> {
    client: Client,
    from: ReadFrom,
    machine: PhantomData<fn() -> M>,
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), ..*self }
    }
}

impl<M> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("from", &self.from).finish_non_exhaustive()
    }
}

impl<M: Replicable> Handle<M> {
    /// Calls the machine through a connected client, with its credentials and its timeout.
    ///
    /// # Errors
    /// [`Error::OtherMachine`].
    pub fn new(client: Client) -> Result<Self, Error> {
        let found = client.custom_machine().cloned().unwrap_or(MachineName::Queues);
        if found != MachineName::of::<Hosted<M>>() {
            return Err(Error::OtherMachine { own: M::Store::NAME, found });
        }
        Ok(Self { client, from: ReadFrom::Leader, machine: PhantomData })
    }

    /// The client beneath, for calls on members, users and time.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// A handle whose queries go to the nodes that `from` selects.
    #[must_use]
    pub fn reading_from(&self, from: ReadFrom) -> Self {
        Self { from, ..self.clone() }
    }

    /// Applies a command, and retries it until the client's timeout. It takes effect at most once.
    ///
    /// # Errors
    /// See [`Error`]: [`has_no_effect`](Error::has_no_effect) tells whether it can be repeated.
    pub async fn command(&self, command: M::Command) -> Result<M::Reply, Error> {
        let bytes = codec::encode_command::<M::Store>(&command).into();
        own_reply(&self.client.typed_command::<Hosted<M>>(bytes).await?)
    }

    /// Runs a query. Unless it is [stale](ReadFrom::Stale), it sees every command that any client has seen answered.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn query(&self, query: M::Query) -> Result<M::Reply, Error> {
        own_reply(&self.encoded_query(codec::encode_query(&query).into()).await?)
    }

    pub(crate) async fn encoded_query(
        &self,
        query: Bytes,
    ) -> Result<DeferredReply<M::Reply>, Error> {
        self.client.typed_query::<Hosted<M>>(query, self.from).await.map_err(|error| match error {
            CallError::Rejected(Rejected::Invalid(Invalid::Undecodable)) => Error::ReplyTooLarge,
            error => error.into(),
        })
    }
}

pub(crate) fn own_reply<R: Data>(reply: &DeferredReply<R>) -> Result<R, Error> {
    match codec::decode_reply(reply.bytes()) {
        Ok(TypedReply::Done(reply)) => Ok(reply),
        Ok(TypedReply::Refused(refusal)) => Err(refusal.into()),
        Err(reason) => Err(Error::Call(Unknown::Reply { reason }.into())),
    }
}

/// The error for a reply that belongs to another kind of request.
pub(crate) fn unexpected(reply: &impl fmt::Debug) -> Error {
    Error::Call(Unknown::Reply { reason: format!("{reply:?}").chars().take(80).collect() }.into())
}
