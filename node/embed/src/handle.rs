//! The client of a typed machine.

use crate::machine::Machine;
use crate::typed::{Refusal, Typed, TypedReply};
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

impl<M: Machine> Handle<M> {
    /// Calls the machine through a connected client, with its credentials and its timeout.
    ///
    /// # Errors
    /// [`Error::OtherMachine`].
    pub fn new(client: Client) -> Result<Self, Error> {
        let found = client.custom_machine().cloned().unwrap_or(MachineName::Queues);
        if found != MachineName::of::<Typed<M>>() {
            return Err(Error::OtherMachine { own: M::NAME, found });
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
        let bytes = Typed::<M>::encode_command(&command).into();
        own_reply(self.client.typed_command::<Typed<M>>(bytes).await?)
    }

    /// Runs a query. Unless it is [stale](ReadFrom::Stale), it sees every command that any client has seen answered.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn query(&self, query: M::Query) -> Result<M::Reply, Error> {
        let bytes = Typed::<M>::encode_query(&query).into();
        match self.client.typed_query::<Typed<M>>(bytes, self.from).await {
            Err(CallError::Rejected(Rejected::Invalid(Invalid::Undecodable))) => {
                Err(Error::ReplyTooLarge)
            }
            reply => own_reply(reply?),
        }
    }
}

fn own_reply<R: fmt::Debug>(reply: TypedReply<R>) -> Result<R, Error> {
    match reply {
        TypedReply::Done(reply) => Ok(reply),
        TypedReply::Refused(refusal) => Err(refusal.into()),
        TypedReply::NoOp => Err(unexpected(&reply)),
    }
}

/// The error for a reply that belongs to another kind of request.
pub(crate) fn unexpected(reply: &impl fmt::Debug) -> Error {
    Error::Call(Unknown::Reply { reason: format!("{reply:?}").chars().take(80).collect() }.into())
}
