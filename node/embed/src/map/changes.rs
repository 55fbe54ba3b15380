//! A resumable stream of every change to a range of keys.

use super::keys::{KeyRange, owned_range};
use super::machine::ReplicatedMap;
use super::protocol::{Change, MapQuery, MapReply};
use crate::codec::{self, KnownReply};
use crate::error::Error;
use crate::handle::{Handle, unexpected};
use crate::machine::Data;
use crate::watch::LongPoll;
use client::ReadFrom;
use std::ops::RangeBounds;

/// Every change to a range of keys, once and in order; see [`Handle::watch_changes`].
#[derive(Debug)]
pub struct ChangeStream<K, V> {
    map: Handle<ReplicatedMap<K, V>>,
    keys: KeyRange<K>,
    revision: u64,
    poll: LongPoll,
}

impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// Watches the changes to `keys` that come after the revision `after`, such as that of a [`scan`](Self::scan).
    #[must_use]
    pub fn watch_changes(&self, keys: impl RangeBounds<K>, after: u64) -> ChangeStream<K, V> {
        ChangeStream {
            map: self.reading_from(ReadFrom::Leader),
            keys: owned_range(keys),
            revision: after,
            poll: LongPoll::default(),
        }
    }
}

impl<K: Data + Ord, V: Data> ChangeStream<K, V> {
    /// Waits for the next changes. Those of one revision come together. It follows the leader, and is safe to cancel.
    ///
    /// # Errors
    /// After [`MapError::Compacted`](crate::MapError::Compacted), scan the keys and watch from there. After other errors
    /// the stream can be used again, and misses nothing.
    pub async fn next(&mut self) -> Result<Vec<Change<K, V>>, Error> {
        loop {
            self.poll.wait().await?;
            let query = codec::encode_query(&self.query())?;
            let (changes, revision) = match self.map.query_once_upgraded(query).await? {
                MapReply::Changes { changes, revision } => (changes, revision),
                other => return Err(unexpected(&other)),
            };
            self.revision = revision;
            if !changes.is_empty() {
                return Ok(changes);
            }
            let watch = codec::encode_watch(
                &codec::encode_query(&self.query())?,
                KnownReply::of_bytes(&[]),
            );
            self.poll.start(self.map.client(), watch);
        }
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
