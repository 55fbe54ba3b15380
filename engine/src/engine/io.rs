//! The inputs and effects of an engine. Next: `replica`, which handles the inputs and effects that concern the store.

use super::Event;
use crate::api::{Rejection, Request, Response, Token};
use crate::ids::{LogIndex, NodeId};
use crate::raft::{IoId, Message, Persist, Snapshot};
use crate::record::Record;
use crate::state_machine::StateMachine;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// An input to the engine.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// A message came from another member.
    Peer {
        /// The sending member.
        from: NodeId,
        /// The received message.
        message: Message,
    },
    /// A client request arrived.
    Client {
        /// The caller's id for the request, returned with the response.
        token: Token,
        /// The request to serve.
        request: Request,
    },
    /// The caller no longer wants the response to a request.
    Forget {
        /// The token of the request.
        token: Token,
    },
    /// Lets a request time out now, if it waits.
    EndWait {
        /// The token of the request.
        token: Token,
    },
    /// The [`Effect::Persist`] with this id, and all earlier ones, are durable.
    Persisted(IoId),
    /// Completes an [`Effect::Fetch`].
    Fetched {
        /// The id of the fetch.
        id: FetchId,
        /// The requested entries in order, as far as they could be read.
        records: Vec<Record>,
    },
    /// The snapshot whose last entry has this index is durable, and is now the newest snapshot.
    SnapshotSaved(LogIndex),
    /// Completes an [`Effect::ReadSnapshot`].
    SnapshotRead {
        /// The id of the read.
        id: FetchId,
        /// The chunk; empty if that snapshot is gone.
        bytes: Bytes,
    },
    /// The store is missing these entries (ascending), as found by [`Effect::Settle`], a read or a scrub.
    Missing(Vec<LogIndex>),
    /// The saved snapshot up to this entry is damaged and must be replaced.
    SnapshotDamaged(LogIndex),
    /// Records that were handed over with [`Effect::Archive`] are durable: the store has these entries again.
    Archived(Vec<LogIndex>),
    /// The result of [`Effect::Weigh`]: the entries that are mostly garbage, each with its number of unreferenced
    /// bytes.
    Sparse(Vec<(LogIndex, u64)>),
    /// Ends one iteration of the driver's event loop: appends the batched proposals and checks deadlines.
    Turn,
}

/// An action that the engine requests. Each is safe to perform at once.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect<R> {
    /// Write this to the store durably, after all earlier writes, and report it with [`Input::Persisted`].
    Persist(Persist),
    /// Read entries from the store.
    Fetch(Fetch),
    /// Write this snapshot in the background, make it durable, and report it with [`Input::SnapshotSaved`]. A
    /// [`Persist`] that resets the log to this snapshot must wait until the snapshot is durable.
    SaveSnapshot(Box<Snapshot>),
    /// Read a chunk of a saved snapshot.
    ReadSnapshot(SnapshotRead),
    /// Purge the log before `first`. Add the entries in `keep` to the archive, and remove those in `release`.
    Purge {
        /// The first entry of the log.
        first: LogIndex,
        /// Newly purged entries whose bodies are still needed, ascending.
        keep: Vec<LogIndex>,
        /// Archived entries that are no longer needed, ascending.
        release: Vec<LogIndex>,
    },
    /// After recovery or a log reset: of the entries that precede the log, keep exactly those in `live`. Answer with
    /// [`Input::Missing`], listing those that the store lacks and any that are missing from the log.
    Settle {
        /// The needed entries, ascending.
        live: Vec<LogIndex>,
    },
    /// Durably store missing records that were fetched from another member, and report that with [`Input::Archived`].
    /// They are committed entries, and go into the archive without changing the log.
    Archive {
        /// The records, by ascending index.
        records: Vec<Record>,
    },
    /// Find which of these archived entries have less than 1/`parts` of their bytes still referenced. Answer with
    /// [`Input::Sparse`].
    Weigh {
        /// The entries in any order, each with the number of its bytes that are still referenced.
        entries: Vec<(LogIndex, u32)>,
        /// An entry counts as sparse if less than 1/`parts` of its bytes is still referenced. The minimum value is 2.
        parts: u64,
    },
    /// Send a message to another member. Delivery need not be reliable.
    Send {
        /// The receiving member.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Send a response to a client.
    Respond {
        /// The token that came with the request.
        token: Token,
        /// The outcome of the request.
        response: Response<R>,
    },
    /// Report an event.
    Event(Event),
}

/// Identifies a fetch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FetchId(pub u64);

/// A request to read entries from `first` on: at least one, if the store has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// Returned in [`Input::Fetched`].
    pub id: FetchId,
    /// The first entry.
    pub first: LogIndex,
    /// The exclusive end of the range.
    pub end: LogIndex,
    /// Reading may stop after this many bytes.
    pub bytes_max: usize,
}

/// A request to read a snapshot chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotRead {
    /// Returned in [`Input::SnapshotRead`]; distinct from the ids of fetches.
    pub id: FetchId,
    /// The last entry in the snapshot.
    pub index: LogIndex,
    /// Byte offset in the snapshot's state.
    pub offset: u64,
    /// Bytes wanted.
    pub len: usize,
}

/// The effects of a step, in order.
pub(super) type Effects<S> = Vec<Effect<<S as StateMachine>::Reply>>;

/// The result of accepting a request. `Err` holds a response to send at once; after `Ok` the response is emitted later,
/// as an effect.
pub(super) type ServeResult<S, T = ()> = Result<T, Response<<S as StateMachine>::Reply>>;

/// Gives each of these requests the same response.
pub(super) fn respond_all<R: Clone>(
    tokens: impl IntoIterator<Item = Token>,
    response: &Response<R>,
    effects: &mut Vec<Effect<R>>,
) {
    let respond = |token| Effect::Respond { token, response: response.clone() };
    effects.extend(tokens.into_iter().map(respond));
}

pub(super) fn not_leader<R>(leader: Option<NodeId>) -> Response<R> {
    Response::Rejected(Rejection::NotLeader { leader })
}
