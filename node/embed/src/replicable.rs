//! Makes one thing of both kinds of machine: one in memory is served as a store that keeps nothing.

use crate::built_in::{BuiltIn, Hooks};
use crate::codec::dropped::dropped_field;
use crate::codec::fingerprint::{Fingerprint, check_lossless};
use crate::codec::{self, STATE_DEPTH_MAX};
use crate::context::CommandContext;
use crate::disk::{DiskMachine, OnDisk, Records, StoreError};
use crate::machine::{Data, Machine};
use crate::migration::UntypedMigration;
use crate::storage::Storage;
use bytes::Bytes;
use engine::access::User;
use engine::hlc::Hlc;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// The size of the records that a serialised [`Machine`] is cut into.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// What a node can replicate: every [`Machine`], and every [`DiskMachine`] as [`OnDisk`]. Not for you to implement.
pub trait Replicable: 'static {
    /// What changes the state.
    type Command: Serialize + DeserializeOwned;
    /// What reads the state.
    type Query: Serialize + DeserializeOwned;
    /// The answer to both.
    type Reply: Data;
    /// The type that implements the machine's trait.
    type State;

    #[doc(hidden)]
    type Store: DiskMachine<Command = Self::Command, Query = Self::Query, Reply = Self::Reply>;
    #[doc(hidden)]
    const KEEPS_STATE: bool;
    #[doc(hidden)]
    const HOOKS: Option<Hooks> = None;
    #[doc(hidden)]
    const UNTYPED_MIGRATION: Option<UntypedMigration> = None;
    #[doc(hidden)]
    fn state(store: &Self::Store) -> &Self::State;
    #[doc(hidden)]
    fn in_memory(_: &Self::Store) -> Option<&dyn MemoryState> {
        None
    }
    #[doc(hidden)]
    fn built_in_of(_: &mut Self::Store) -> Option<&mut dyn BuiltIn> {
        None
    }
}

impl<D: DiskMachine> Replicable for OnDisk<D> {
    type Command = D::Command;
    type Query = D::Query;
    type Reply = D::Reply;
    type State = D;
    type Store = D;
    const KEEPS_STATE: bool = true;

    fn state(store: &D) -> &D {
        store
    }
}

impl<M: Machine> Replicable for M {
    type Command = M::Command;
    type Query = M::Query;
    type Reply = M::Reply;
    type State = M;
    type Store = InMemory<M>;
    const KEEPS_STATE: bool = false;
    const HOOKS: Option<Hooks> = M::BUILT_IN_HOOKS;
    const UNTYPED_MIGRATION: Option<UntypedMigration> = match M::MIGRATION {
        Some(migration) => Some(migration.untyped),
        None => None,
    };

    fn state(store: &InMemory<M>) -> &M {
        &store.state
    }

    fn in_memory(store: &InMemory<M>) -> Option<&dyn MemoryState> {
        Some(store)
    }

    fn built_in_of(store: &mut InMemory<M>) -> Option<&mut dyn BuiltIn> {
        store.state.built_in_mut()
    }
}

/// A [`Machine`] as a store.
#[derive(Default, Debug)]
pub struct InMemory<M> {
    pub(crate) state: M,
    /// The snapshot that is being restored, so far.
    restored: Vec<u8>,
    /// Its empty chunks.
    empty_chunks: usize,
}

/// What can be done with a whole state at once.
pub trait MemoryState {
    fn built_in(&self) -> Option<&dyn BuiltIn>;
    fn fingerprint(&self) -> Fingerprint;
    /// A snapshot that has been decoded once, or why there is none.
    fn verified_snapshot(&self) -> Result<Records<Chunk>, String>;
}

impl<M: Machine> InMemory<M> {
    pub(crate) fn new(state: M) -> Self {
        Self { state, restored: Vec::new(), empty_chunks: 0 }
    }

    fn save(&self) -> Result<Vec<u8>, String> {
        self.state.built_in().map_or_else(|| codec::encode(&self.state, Vec::new()), BuiltIn::save)
    }

    fn load(snapshot: &[u8]) -> Result<M, String> {
        let mut state = M::default();
        match state.built_in_mut() {
            Some(built_in) => built_in.load(snapshot).map(|()| state),
            None => codec::decode(snapshot, STATE_DEPTH_MAX),
        }
    }
}

/// A custom state begins with an empty chunk for each version of its writer after the first. Release 0.1.3 skips those.
fn chunks<M: Machine>(snapshot: Vec<u8>) -> Records<Chunk> {
    let versions = if M::BUILT_IN_HOOKS.is_some() { 1..1 } else { 1..M::VERSION };
    let mut rest = Bytes::from(snapshot);
    Box::new(versions.map(|_| Ok(Chunk::default())).chain(std::iter::from_fn(move || {
        (!rest.is_empty()).then(|| Ok(Chunk(rest.split_to(rest.len().min(CHUNK_BYTES)))))
    })))
}

impl<M: Machine> MemoryState for InMemory<M> {
    fn built_in(&self) -> Option<&dyn BuiltIn> {
        self.state.built_in()
    }

    /// A state that cannot be serialised is reported by its next snapshot.
    fn fingerprint(&self) -> Fingerprint {
        match self.built_in() {
            Some(built_in) => Fingerprint::new(built_in.checksum(), built_in.bytes()),
            None => Fingerprint::of(&self.state).unwrap_or_default(),
        }
    }

    fn verified_snapshot(&self) -> Result<Records<Chunk>, String> {
        if self.built_in().is_none() {
            check_lossless(&self.state)?;
        }
        let snapshot = self.save()?;
        Self::load(&snapshot)?;
        Ok(chunks::<M>(snapshot))
    }
}

impl<M: Machine> DiskMachine for InMemory<M> {
    const NAME: &'static str = M::NAME;
    const VERSION: u8 = M::VERSION;
    const VERSION_MIN: u8 = M::VERSION_MIN;
    type Command = M::Command;
    type Query = M::Query;
    type Reply = M::Reply;
    type Record = Chunk;

    fn open(_: Storage) -> Result<Self, StoreError> {
        Ok(Self::default())
    }

    fn apply(&mut self, at: CommandContext, command: M::Command) -> Result<M::Reply, StoreError> {
        Ok(self.state.apply(at, command))
    }

    fn query(&self, query: M::Query) -> Result<M::Reply, StoreError> {
        Ok(self.state.query(query))
    }

    fn checkpoint(&mut self, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Result<Records<Chunk>, StoreError> {
        Ok(chunks::<M>(self.save()?))
    }

    fn clear(&mut self) -> Result<(), StoreError> {
        *self = Self::default();
        Ok(())
    }

    fn restore(&mut self, Chunk(bytes): Chunk) -> Result<(), StoreError> {
        self.restored.extend_from_slice(&bytes);
        self.empty_chunks += usize::from(bytes.is_empty());
        Ok(())
    }

    fn finish_restore(&mut self) -> Result<(), StoreError> {
        let snapshot = std::mem::take(&mut self.restored);
        self.state = Self::load(&snapshot)
            .map_err(|why| format!("the snapshot does not decode as this build's state: {why}"))?;
        // Only an older build may skip a field: one that a newer build has added, and does not use yet.
        let is_from_newer = std::mem::take(&mut self.empty_chunks) >= M::VERSION.into();
        if !is_from_newer
            && M::BUILT_IN_HOOKS.is_none()
            && let Some(field) = dropped_field(&snapshot, &self.save()?)
        {
            return Err(format!(
                "the snapshot has the field `{field}`, which this build would drop; to rename or remove a field, use a \
                 migration. If it is from a build that was rolled back, start the old build, send a command, and take a backup from this node"
            )
            .into());
        }
        Ok(())
    }

    fn version_of(command: &M::Command) -> u8 {
        M::version_of(command)
    }

    fn grows(command: &M::Command) -> bool {
        M::grows(command)
    }

    fn advance(&mut self, now: Hlc) -> Result<(), StoreError> {
        self.state.advance(now);
        Ok(())
    }

    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        Ok(self.state.next_deadline())
    }

    fn permits(user: &User, command: &M::Command) -> bool {
        M::permits(user, command)
    }

    fn permits_query(user: &User, query: &M::Query) -> bool {
        M::permits_query(user, query)
    }
}

/// A part of a serialised state. Serde would write a `Vec<u8>` number by number.
#[derive(Default, Debug)]
pub struct Chunk(pub(crate) Bytes);

impl Serialize for Chunk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Chunk {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self::default())
    }
}

impl de::Visitor<'_> for Chunk {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }
}
