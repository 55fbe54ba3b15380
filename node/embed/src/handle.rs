//! The client of a typed machine.

use crate::codec::{self, TypedReply, opaque::Opaque};
use crate::disk::DiskMachine;
use crate::error::{Error, Refusal};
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
        let bytes = encode_command::<M>(&command)?;
        self.encoded_command(bytes.into()).await
    }

    pub(crate) async fn encoded_command(&self, command: Bytes) -> Result<M::Reply, Error> {
        Self::reply_to_command(&command, &self.client.typed_command(command.clone()).await?)
    }

    pub(crate) fn reply_to_command(command: &[u8], reply: &[u8]) -> Result<M::Reply, Error> {
        command_reply(reply).map_err(|error| {
            Self::explain(error, command, reply, codec::decode_command::<M::Command>)
        })
    }

    /// Runs a query. Unless it is [stale](ReadFrom::Stale), it sees every command that any client has seen answered.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn query(&self, query: M::Query) -> Result<M::Reply, Error> {
        let query = codec::encode_query(&query)?;
        self.encoded_query(query.into()).await
    }

    pub(crate) async fn encoded_query(&self, query: Bytes) -> Result<M::Reply, Error> {
        let reply = self.client.typed_query(query.clone(), self.from).await?;
        Self::reply_to_query(&query, &reply.ok_or(Error::ReplyTooLarge)?)
    }

    pub(crate) fn reply_to_query(query: &[u8], reply: &[u8]) -> Result<M::Reply, Error> {
        own_reply(reply)
            .map_err(|error| Self::explain(error, query, reply, codec::decode_query::<M::Query>))
    }

    /// Names the value because of which a request or its reply was not decoded.
    fn explain<R>(
        error: Error,
        request: &[u8],
        reply: &[u8],
        decode: fn(&[u8]) -> Result<R, String>,
    ) -> Error {
        let cause = match error {
            // The types are not to blame for differing if this build cannot decode the request either.
            Error::Refused(Refusal::Undecodable(_)) => {
                decode(request).err().map(codec::unencodable::<R>)
            }
            Error::Call(_) | Error::UndecodableReply { .. } => {
                M::HOOKS.and_then(|it| (it.undecodable_entry)(request, reply))
            }
            _ => None,
        };
        cause.unwrap_or(error)
    }

    /// The same machine with other types.
    pub(crate) fn cast<N>(&self) -> Handle<N> {
        Handle { client: self.client.clone(), from: self.from, machine: PhantomData }
    }
}

/// Encodes a command with the version that it needs. One that an older type would cut short needs the migration, whatever
/// `version_of` says.
pub(crate) fn encode_command<M: Replicable>(command: &M::Command) -> Result<Vec<u8>, Error> {
    let mut bytes = codec::encode_command(M::Store::version_of(command), command)?;
    bytes[0] = bytes[0].max(M::UNTYPED_MIGRATION.map_or(0, |it| (it.first_version)(&bytes)));
    Ok(bytes)
}

/// Checks that the client's cluster replicates the machine named `own`.
pub(crate) fn check_machine(client: &Client, own: &'static str) -> Result<(), Error> {
    match client.custom_machine().unwrap_or(&MachineName::Queues) {
        MachineName::Named(name) if name == own => Ok(()),
        found => Err(Error::OtherMachine { own, found: found.clone() }),
    }
}

pub(crate) fn own_reply<R: Data>(reply: &[u8]) -> Result<R, Error> {
    let reason = match codec::decode_reply(reply) {
        Ok(TypedReply::Done(reply)) => return Ok(reply),
        Ok(TypedReply::Refused(refusal)) => return Err(refusal.into()),
        Ok(TypedReply::TooLarge) => return Err(Error::ReplyTooLarge),
        Ok(TypedReply::Unencodable(reason)) => reason,
        Err(reason) => format!("cannot decode the reply as `{}`: {reason}", type_name::<R>()),
    };
    Err(Error::Call(Unknown::Reply { reason }.into()))
}

/// As [`own_reply`], for a command: one whose reply is too large, or of another type, has taken effect.
pub(crate) fn command_reply<R: Data>(reply: &[u8]) -> Result<R, Error> {
    own_reply(reply).map_err(|error| match error {
        Error::ReplyTooLarge => Error::Call(Unknown::ReplyForgotten.into()),
        Error::Call(_) => {
            own_reply::<Opaque>(reply).and_then(|it| it.decode_result::<R>()).err().unwrap_or(error)
        }
        error => error,
    })
}

/// The error for a reply that belongs to another kind of request.
pub(crate) fn unexpected(reply: &impl fmt::Debug) -> Error {
    Error::Call(Unknown::Reply { reason: format!("{reply:?}").chars().take(80).collect() }.into())
}
