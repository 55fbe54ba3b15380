//! The typed face of a map's store. Nodes bypass it, and never decode a committed value.

use super::keys::{in_range, owned_range};
use super::permissions;
use super::protocol::{Entry, MapCommand, MapQuery, MapReply, QUEUEING_VERSION};
use super::store::Store;
use super::transaction::Operation;
use super::untyped::entries_of_reply;
use crate::built_in::{BuiltIn, Hooks};
use crate::codec::opaque::Opaque;
use crate::codec::shape::Shape;
use crate::codec::{self, OWN_TYPES, transcode};
use crate::context::CommandContext;
use crate::error::DecodeError;
use crate::machine::{Data, Machine};
use engine::access::User;
use engine::hlc::Hlc;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use std::borrow::Borrow;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// An ordered map with transactions, watches, leases and locks. Its calls are those of [`Handle`](crate::Handle); its own
/// methods are for local reads.
///
/// # Example
/// ```no_run
/// use posthaste::machine::{Error, Handle, ReplicatedMap, prefix};
///
/// async fn list_prices(prices: &Handle<ReplicatedMap<String, u64>>) -> Result<(), Error> {
///     prices.insert("shoes/boots".to_owned(), 90).await?;
///     let page = prices.scan(prefix("shoes/"), 100).await?;
///     println!("{:?} at revision {}", page.entries, page.revision);
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct ReplicatedMap<K, V>(Store<K, Opaque>, PhantomData<V>);

impl<K, V> Default for ReplicatedMap<K, V> {
    fn default() -> Self {
        Self(Store::default(), PhantomData)
    }
}

impl<K: Data + Ord, V: Data> ReplicatedMap<K, V> {
    /// The entry of `key`.
    ///
    /// # Errors
    /// A newer build has written a value that is no `V`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Option<Entry<V>>, DecodeError>
    where
        K: Borrow<Q>,
    {
        transcode(&self.0.entries.get(key))
    }

    /// The entries in a range of keys, in order. Each can fail as in [`get`](Self::get).
    pub fn range(
        &self,
        keys: impl RangeBounds<K>,
    ) -> impl Iterator<Item = Result<(&K, Entry<V>), DecodeError>> {
        in_range(&self.0.entries, owned_range(keys))
            .map(|(key, entry)| Ok((key, transcode(entry)?)))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.entries.len()
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.entries.is_empty()
    }

    /// The revision of the latest change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision
    }
}

impl<K: Data + Ord, V: Data> Serialize for ReplicatedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        transcode::<Store<K, V>>(&self.0).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, K: Data + Ord, V: Data> Deserialize<'de> for ReplicatedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (typed, mut map) = (Store::<K, V>::deserialize(deserializer)?, Self::default());
        codec::encode(&typed, Vec::new())
            .and_then(|bytes| map.0.load(&bytes))
            .map_err(de::Error::custom)?;
        Ok(map)
    }
}

impl<K: Data + Ord, V: Data> Machine for ReplicatedMap<K, V> {
    const NAME: &'static str = "posthaste.map";
    const VERSION: u8 = QUEUEING_VERSION;
    const BUILT_IN_HOOKS: Option<Hooks> = Some(Hooks {
        check_applicable: codec::check_applicable::<MapCommand<K, Opaque>>,
        missing_permission: |user, request| match codec::decode_query(request) {
            Ok(query) => permissions::missing_for_query::<K>(user, &query),
            Err(_) => permissions::missing::<K, V>(user, &codec::decode_command(request).ok()?),
        },
        undecodable_entry: |request, reply| {
            entries_of_reply(request, reply)?.iter().find_map(|it| it.decode::<K, V>().err())
        },
        key_shape: Shape::of::<K>,
    });
    type Command = MapCommand<K, V>;
    type Query = MapQuery<K>;
    type Reply = MapReply<K, V>;

    fn apply(&mut self, at: CommandContext, command: Self::Command) -> Self::Reply {
        transcode(&command)
            .and_then(|it| transcode(&self.0.apply(at.log_time, it)))
            .expect(OWN_TYPES)
    }

    fn query(&self, query: Self::Query) -> Self::Reply {
        transcode(&self.0.query(query)).expect(OWN_TYPES)
    }

    fn version_of(command: &Self::Command) -> u8 {
        command.version()
    }

    fn grows(command: &Self::Command) -> bool {
        match command {
            MapCommand::Insert { .. }
            | MapCommand::CompareAndSet { .. }
            | MapCommand::GrantLease { .. }
            | MapCommand::LockOrWait { .. }
            | MapCommand::Lock { .. } => true,
            MapCommand::Commit(it) => it
                .operations()
                .any(|it| matches!(it, Operation::Put(..) | Operation::PutLeased(..))),
            MapCommand::Remove { .. }
            | MapCommand::CompareAndRemove { .. }
            | MapCommand::RenewLease(_)
            | MapCommand::RevokeLease(_)
            | MapCommand::DeclareKeyType { .. }
            | MapCommand::SetHistoryLimit { .. } => false,
        }
    }

    fn advance(&mut self, now: Hlc) {
        self.0.advance(now);
    }

    fn next_deadline(&self) -> Option<Hlc> {
        self.0.next_deadline()
    }

    fn permits(user: &User, command: &Self::Command) -> bool {
        permissions::missing(user, command).is_none()
    }

    fn permits_query(user: &User, query: &Self::Query) -> bool {
        permissions::missing_for_query(user, query).is_none()
    }

    fn built_in(&self) -> Option<&dyn BuiltIn> {
        Some(&self.0)
    }

    fn built_in_mut(&mut self) -> Option<&mut dyn BuiltIn> {
        Some(&mut self.0)
    }
}
