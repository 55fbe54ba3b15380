//! The replicated state of a list, and its commands.

use crate::built_in::{BuiltIn, EntryContext, VERSION};
use crate::codec::fingerprint::chain;
use crate::codec::opaque::Opaque;
use crate::codec::{self, REPLY_BYTES_MAX, STATE_DEPTH_MAX};
use crate::context::CommandContext;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;

/// What an item is taken to occupy besides its bytes.
const ITEM_BYTES: u64 = 48;

/// A command of a list; see the methods of [`Handle`](crate::Handle).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum ListCommand<T> {
    PushFront(T),
    PushBack(T),
    PopFront,
    PopBack,
}

/// A query of a list; see the methods of [`Handle`](crate::Handle).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum ListQuery {
    Len,
    Items { start: usize, max: usize },
}

/// A reply of a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ListReply<T> {
    /// The number of items.
    Len(usize),
    /// The items that were read or removed.
    Items(Vec<T>),
}

/// Nodes keep `T` as [`Opaque`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Store<T> {
    pub(super) items: VecDeque<T>,
    /// The positions of the items from before version 2; `None` until then.
    #[serde(default)]
    older: Option<Range<usize>>,
    #[serde(skip)]
    bytes: u64,
}

impl Store<Opaque> {
    pub(super) fn new() -> Self {
        Self { items: VecDeque::new(), older: None, bytes: 0 }
    }

    pub(super) fn apply(&mut self, command: ListCommand<Opaque>) -> ListReply<Opaque> {
        let (shift, reply) = match command {
            ListCommand::PushFront(item) => (1, self.push(item, VecDeque::push_front)),
            ListCommand::PushBack(item) => (0, self.push(item, VecDeque::push_back)),
            ListCommand::PopFront => (-1, self.pop(VecDeque::pop_front)),
            ListCommand::PopBack => (0, self.pop(VecDeque::pop_back)),
        };
        let moved = |at: usize| at.saturating_add_signed(shift).min(self.items.len());
        self.older = self.older.take().map(|it| moved(it.start)..moved(it.end));
        reply
    }

    fn push(&mut self, item: Opaque, push: fn(&mut VecDeque<Opaque>, Opaque)) -> ListReply<Opaque> {
        self.bytes += item.bytes();
        push(&mut self.items, item);
        ListReply::Len(self.items.len())
    }

    fn pop(&mut self, pop: fn(&mut VecDeque<Opaque>) -> Option<Opaque>) -> ListReply<Opaque> {
        ListReply::Items(Vec::from_iter(
            pop(&mut self.items).inspect(|item| self.bytes -= item.bytes()),
        ))
    }

    pub(super) fn query(&self, query: ListQuery) -> ListReply<Opaque> {
        match query {
            ListQuery::Len => ListReply::Len(self.items.len()),
            ListQuery::Items { start, max } => {
                ListReply::Items(self.items.iter().skip(start).take(max).cloned().collect())
            }
        }
    }
}

impl BuiltIn for Store<Opaque> {
    fn begin_entry(&mut self, context: EntryContext) {
        if context.version >= VERSION {
            self.older.get_or_insert(0..self.items.len());
        }
    }

    fn apply_encoded(
        &mut self,
        _: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, String> {
        Ok(codec::encode_reply(&self.apply(codec::decode_committed(command)?), reply_bytes_max))
    }

    fn query_encoded(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        Ok(codec::encode_reply(&self.query(codec::decode_query(query)?), REPLY_BYTES_MAX))
    }

    fn save(&self) -> Result<Vec<u8>, String> {
        codec::encode(self, Vec::new())
    }

    fn load(&mut self, snapshot: &[u8]) -> Result<(), String> {
        *self = codec::decode(snapshot, STATE_DEPTH_MAX)?;
        self.bytes = self.items.iter().map(Opaque::bytes).sum();
        Ok(())
    }

    fn checksum(&self) -> u64 {
        let newer = self
            .items
            .iter()
            .enumerate()
            .filter(|(at, _)| self.older.as_ref().is_some_and(|it| !it.contains(at)));
        newer.fold(self.items.len() as u64, |hash, (_, item)| chain(hash, item.checksum()))
    }

    fn bytes(&self) -> u64 {
        self.bytes + self.items.len() as u64 * ITEM_BYTES
    }
}
