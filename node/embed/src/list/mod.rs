//! A replicated list, and the calls on it.

mod store;

pub use store::{ListCommand, ListQuery, ListReply};

use crate::built_in::{BuiltIn, Hooks, VERSION};
use crate::codec::opaque::Opaque;
use crate::codec::shape::Shape;
use crate::codec::{self, OWN_TYPES, transcode};
use crate::context::CommandContext;
use crate::error::{DecodeError, Error};
use crate::handle::{Handle, unexpected};
use crate::machine::{Data, Machine};
use engine::access::User;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use std::marker::PhantomData;
use store::Store;

/// A list that grows and shrinks at both ends. Its calls are those of [`Handle`].
#[derive(Debug)]
pub struct ReplicatedList<T>(Store<Opaque>, PhantomData<T>);

impl<T> Default for ReplicatedList<T> {
    fn default() -> Self {
        Self(Store::new(), PhantomData)
    }
}

impl<T: Data> ReplicatedList<T> {
    /// The items, for a local read. One fails if a newer build has written a value that is no `T`.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Result<T, DecodeError>> {
        self.0.items.iter().map(transcode)
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for ReplicatedList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        transcode::<Store<T>>(&self.0).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: Serialize + Deserialize<'de>> Deserialize<'de> for ReplicatedList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (typed, mut list) = (Store::<T>::deserialize(deserializer)?, Self::default());
        codec::encode(&typed, Vec::new())
            .and_then(|bytes| list.0.load(&bytes))
            .map_err(de::Error::custom)?;
        Ok(list)
    }
}

impl<T: Data> Machine for ReplicatedList<T> {
    const NAME: &'static str = "posthaste.list";
    const VERSION: u8 = VERSION;
    const BUILT_IN_HOOKS: Option<Hooks> = Some(Hooks {
        check_applicable: codec::check_applicable::<ListCommand<Opaque>>,
        missing_permission: |_, _| None,
        undecodable_entry: |_, _| None,
        key_shape: || Shape::Any,
    });
    type Command = ListCommand<T>;
    type Query = ListQuery;
    type Reply = ListReply<T>;

    fn apply(&mut self, _: CommandContext, command: Self::Command) -> Self::Reply {
        transcode(&command).and_then(|it| transcode(&self.0.apply(it))).expect(OWN_TYPES)
    }

    fn query(&self, query: ListQuery) -> Self::Reply {
        transcode(&self.0.query(query)).expect(OWN_TYPES)
    }

    fn grows(command: &Self::Command) -> bool {
        matches!(command, ListCommand::PushFront(_) | ListCommand::PushBack(_))
    }

    fn permits(user: &User, _: &Self::Command) -> bool {
        user.rights.write_keys.iter().any(|pattern| pattern == "*")
    }

    fn permits_query(user: &User, _: &ListQuery) -> bool {
        user.rights.read_keys.iter().chain(&user.rights.write_keys).any(|pattern| pattern == "*")
    }

    fn built_in(&self) -> Option<&dyn BuiltIn> {
        Some(&self.0)
    }

    fn built_in_mut(&mut self) -> Option<&mut dyn BuiltIn> {
        Some(&mut self.0)
    }
}

impl<T: Data> ListReply<T> {
    fn into_len(self) -> Result<usize, Error> {
        if let Self::Len(len) = self { Ok(len) } else { Err(unexpected(&self)) }
    }

    fn into_items(self) -> Result<Vec<T>, Error> {
        if let Self::Items(items) = self { Ok(items) } else { Err(unexpected(&self)) }
    }
}

/// The calls on a [`ReplicatedList`]. They fail as [`command`](Self::command) and [`query`](Self::query) do.
impl<T: Data> Handle<ReplicatedList<T>> {
    /// Adds an item before the first, and returns the new length.
    pub async fn push_front(&self, item: T) -> Result<usize, Error> {
        self.command(ListCommand::PushFront(item)).await?.into_len()
    }

    /// Adds an item after the last, and returns the new length.
    pub async fn push_back(&self, item: T) -> Result<usize, Error> {
        self.command(ListCommand::PushBack(item)).await?.into_len()
    }

    /// Removes the first item. If it is no `T`, [`Error::UndecodableReply`] holds it.
    pub async fn pop_front(&self) -> Result<Option<T>, Error> {
        self.pop(ListCommand::PopFront).await
    }

    /// Removes the last item, as [`pop_front`](Self::pop_front) does the first.
    pub async fn pop_back(&self) -> Result<Option<T>, Error> {
        self.pop(ListCommand::PopBack).await
    }

    async fn pop(&self, command: ListCommand<Opaque>) -> Result<Option<T>, Error> {
        let removed = self.cast::<ReplicatedList<Opaque>>().command(command).await?.into_items()?;
        removed.first().map(Opaque::decode_result).transpose()
    }

    /// The number of items.
    pub async fn len(&self) -> Result<usize, Error> {
        self.query(ListQuery::Len).await?.into_len()
    }

    /// Whether there is no item.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }

    /// The `max` items from index `start` on, or all that follow if they are fewer. Beyond 16 MiB it fails with
    /// [`Error::ReplyTooLarge`].
    pub async fn items(&self, start: usize, max: usize) -> Result<Vec<T>, Error> {
        self.query(ListQuery::Items { start, max }).await?.into_items()
    }
}
