//! A replicated list, and the calls on it.

use crate::handle::{Error, Handle, unexpected};
use crate::machine::{Data, Machine};
use engine::state_machine::CommandContext;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The most items in one page.
const PAGE_ITEMS_MAX: usize = 1_024;

/// A list that grows and shrinks at both ends. Its calls are those of [`Handle`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicatedList<T> {
    items: VecDeque<T>,
}

/// A command of a [`ReplicatedList`]; see the methods of [`Handle`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum ListCommand<T> {
    PushFront(T),
    PushBack(T),
    PopFront,
    PopBack,
}

/// A query of a [`ReplicatedList`]; see the methods of [`Handle`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum ListQuery {
    Len,
    Items { start: usize, max: usize },
}

/// A reply of a [`ReplicatedList`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ListReply<T> {
    /// The number of items.
    Len(usize),
    /// The items that were read or removed.
    Items(Vec<T>),
}

impl<T> Default for ReplicatedList<T> {
    fn default() -> Self {
        Self { items: VecDeque::new() }
    }
}

impl<T: Data> Machine for ReplicatedList<T> {
    const NAME: &'static str = "posthaste.list";
    type Command = ListCommand<T>;
    type Query = ListQuery;
    type Reply = ListReply<T>;

    fn apply(&mut self, _: CommandContext, command: Self::Command) -> Self::Reply {
        match command {
            ListCommand::PushFront(item) => self.items.push_front(item),
            ListCommand::PushBack(item) => self.items.push_back(item),
            ListCommand::PopFront => {
                return ListReply::Items(Vec::from_iter(self.items.pop_front()));
            }
            ListCommand::PopBack => return ListReply::Items(Vec::from_iter(self.items.pop_back())),
        }
        ListReply::Len(self.items.len())
    }

    fn query(&self, query: ListQuery) -> Self::Reply {
        match query {
            ListQuery::Len => ListReply::Len(self.items.len()),
            ListQuery::Items { start, max } => ListReply::Items(
                self.items.iter().skip(start).take(max.min(PAGE_ITEMS_MAX)).cloned().collect(),
            ),
        }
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

    /// Removes the first item.
    pub async fn pop_front(&self) -> Result<Option<T>, Error> {
        Ok(self.command(ListCommand::PopFront).await?.into_items()?.pop())
    }

    /// Removes the last item.
    pub async fn pop_back(&self) -> Result<Option<T>, Error> {
        Ok(self.command(ListCommand::PopBack).await?.into_items()?.pop())
    }

    /// The number of items.
    pub async fn len(&self) -> Result<usize, Error> {
        self.query(ListQuery::Len).await?.into_len()
    }

    /// Whether there is no item.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }

    /// The `max` items from index `start` on, and at most 1,024.
    pub async fn items(&self, start: usize, max: usize) -> Result<Vec<T>, Error> {
        self.query(ListQuery::Items { start, max }).await?.into_items()
    }
}
