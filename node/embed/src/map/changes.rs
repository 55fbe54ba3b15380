//! A resumable stream of every change to a range of keys.

use super::keys::{KeyRange, owned_range};
use super::machine::ReplicatedMap;
use super::protocol::{Change, MapQuery, MapReply};
use super::untyped::{UntypedChange, UntypedMap, UntypedReply};
use crate::codec::{self, KnownReply};
use crate::error::Error;
use crate::handle::{Handle, unexpected};
use crate::machine::Data;
use crate::resumable::Resumable;
use crate::watch::WATCH_SPAN;
use client::ReadFrom;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// Every change to a range of keys, once and in order; see [`Handle::watch_changes`].
#[derive(Debug)]
pub struct ChangeStream<K, V> {
    map: UntypedMap,
    keys: KeyRange<K>,
    revision: u64,
    call: Resumable<Result<UntypedReply, Error>>,
    /// The changes after `revision`, up to `fetched_to`.
    fetched: VecDeque<UntypedChange>,
    fetched_to: u64,
    /// Whether the last query found nothing, so that the next one waits.
    is_idle: bool,
    values: PhantomData<fn() -> V>,
}

impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// Watches the changes to `keys` that come after the revision `after`, such as that of a [`scan`](Self::scan).
    #[must_use]
    pub fn watch_changes(&self, keys: impl RangeBounds<K>, after: u64) -> ChangeStream<K, V> {
        ChangeStream {
            map: self.reading_from(ReadFrom::Leader).cast(),
            keys: owned_range(keys),
            revision: after,
            call: Resumable::IDLE,
            fetched: VecDeque::new(),
            fetched_to: after,
            is_idle: false,
            values: PhantomData,
        }
    }
}

impl<K: Data + Ord, V: Data> ChangeStream<K, V> {
    /// Waits for the next changes. Those of one revision come together. It follows the leader, and is safe to cancel.
    ///
    /// # Errors
    /// After [`MapError::Compacted`](crate::MapError::Compacted), scan the keys and watch from there. After other errors
    /// the stream can be used again, and misses nothing. Each [`Error::UndecodableEntry`] stands for one change.
    pub async fn next(&mut self) -> Result<Vec<Change<K, V>>, Error> {
        loop {
            let changes = self.take_fetched()?;
            if !changes.is_empty() {
                return Ok(changes);
            }
            let query = codec::encode_query(&self.query())?;
            let Self { map, call, is_idle, .. } = self;
            let reply = call
                .resume_or(|| Box::pin(fetch(map.clone(), query, std::mem::take(is_idle))))
                .await?;
            let MapReply::Changes { changes, revision } = reply else {
                return Err(unexpected(&reply));
            };
            (self.is_idle, self.fetched, self.fetched_to) =
                (changes.is_empty(), changes.into(), revision);
        }
    }

    /// The whole revisions before the first change that does not decode, or else the error of that.
    fn take_fetched(&mut self) -> Result<Vec<Change<K, V>>, Error> {
        let mut changes = Vec::new();
        let decoded = self.fetched.iter().try_for_each(|it| it.decode().map(|it| changes.push(it)));
        if let Err(error) = decoded {
            let at = changes.len();
            changes.retain(|it| it.revision < self.fetched[at].revision);
            if changes.is_empty() {
                self.fetched.remove(at);
                return Err(error);
            }
        }
        self.fetched.drain(..changes.len());
        self.revision = self.fetched.front().map_or(self.fetched_to, |it| it.revision - 1);
        Ok(changes)
    }

    /// The revision up to which all changes were returned. A later watch resumes after it.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    fn query(&self) -> MapQuery<K> {
        let (start, end) = self.keys.clone();
        MapQuery::Changes { start, end, after: self.revision }
    }
}

async fn fetch(map: UntypedMap, query: Vec<u8>, waits: bool) -> Result<UntypedReply, Error> {
    if waits {
        let watch = codec::encode_watch(&query, KnownReply::of_bytes(&[]));
        map.client().typed_watch(watch.into(), WATCH_SPAN).await?;
    }
    map.query_once_upgraded(query).await
}
