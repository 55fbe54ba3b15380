//! The client of a typed machine.

use crate::codec::{self, TypedReply};
use crate::disk::DiskMachine;
use crate::error::{Error, Refusal};
use crate::host::Hosted;
use crate::host::reply::DeferredReply;
use crate::machine::Data;
use crate::replicable::Replicable;
use bytes::Bytes;
use client::{Client, MachineName, ReadFrom, Unknown};
use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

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
        const { MachineName::assert_valid(M::Store::NAME) };
        check_machine(&client, M::Store::NAME)?;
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
        let bytes = codec::encode_command(M::Store::version_of(&command), &command)?;
        self.encoded_command(bytes.into()).await
    }

    pub(crate) async fn encoded_command(&self, command: Bytes) -> Result<M::Reply, Error> {
        command_reply(&self.client.typed_command::<Hosted>(command.clone()).await?).map_err(
            |error| match error {
                // The types are not to blame for differing if this build cannot decode the command either.
                Error::Refused(Refusal::Undecodable(_)) => {
                    codec::decode_command::<M::Command>(&command)
                        .err()
                        .map_or(error, codec::unencodable::<M::Command>)
                }
                error => error,
            },
        )
    }

    /// Runs a query. Unless it is [stale](ReadFrom::Stale), it sees every command that any client has seen answered.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn query(&self, query: M::Query) -> Result<M::Reply, Error> {
        let query = Bytes::from(codec::encode_query(&query)?);
        own_reply(&self.encoded_query(query.clone()).await?).map_err(|error| match error {
            Error::Refused(Refusal::Undecodable(_)) => codec::decode_query::<M::Query>(&query)
                .err()
                .map_or(error, codec::unencodable::<M::Query>),
            error => error,
        })
    }

    pub(crate) async fn encoded_query(&self, query: Bytes) -> Result<DeferredReply, Error> {
        self.client.typed_query::<Hosted>(query, self.from).await?.ok_or(Error::ReplyTooLarge)
    }
}

/// Checks that the client's cluster replicates the machine named `own`.
pub(crate) fn check_machine(client: &Client, own: &'static str) -> Result<(), Error> {
    match client.custom_machine().unwrap_or(&MachineName::Queues) {
        MachineName::Named(name) if name == own => Ok(()),
        found => Err(Error::OtherMachine { own, found: found.clone() }),
    }
}

pub(crate) fn own_reply<R: Data>(reply: &DeferredReply) -> Result<R, Error> {
    let reason = match reply.decode() {
        Ok(TypedReply::Done(reply)) => return Ok(reply),
        Ok(TypedReply::Refused(refusal)) => return Err(refusal.into()),
        Ok(TypedReply::TooLarge) => return Err(Error::ReplyTooLarge),
        Ok(TypedReply::Unencodable(reason)) => reason,
        Err(reason) => format!("cannot decode the reply as `{}`: {reason}", type_name::<R>()),
    };
    Err(Error::Call(Unknown::Reply { reason }.into()))
}

/// As [`own_reply`], for a command: one whose reply is too large has taken effect.
pub(crate) fn command_reply<R: Data>(reply: &DeferredReply) -> Result<R, Error> {
    let reason =
        "the command was applied, and its reply exceeds 16 MiB or the memory for cached replies";
    own_reply(reply).map_err(|error| match error {
        Error::ReplyTooLarge => Error::Call(Unknown::Reply { reason: reason.to_owned() }.into()),
        error => error,
    })
}

/// The error for a reply that belongs to another kind of request.
pub(crate) fn unexpected(reply: &impl fmt::Debug) -> Error {
    Error::Call(Unknown::Reply { reason: format!("{reply:?}").chars().take(80).collect() }.into())
}
