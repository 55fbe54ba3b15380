//! A replicated ordered map, and the calls on it.

use crate::handle::{Error, Handle, unexpected};
use crate::machine::{Data, Machine};
use crate::watch::Watch;
use engine::hlc::Hlc;
use engine::state_machine::CommandContext;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

/// The most entries in one page of a range.
const PAGE_ENTRIES_MAX: usize = 1_024;
/// The most entries that expire with one entry of the log; the rest follow with the next.
const EXPIRIES_PER_LOG_ENTRY_MAX: usize = 1_024;
/// A longer time to live is cut to this, about a hundred years.
const TTL_MILLIS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;

/// An ordered map with compare-and-set and entries that expire. Its calls are those of [`Handle`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "K: Data + Ord, V: Data")]
pub struct ReplicatedMap<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    deadlines: BTreeSet<(u64, K)>,
    /// The revision of the latest write.
    revision: u64,
}

/// A value of a [`ReplicatedMap`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry<V> {
    /// The value.
    pub value: V,
    /// Identifies the write. Revisions rise across the whole map, so they serve as fencing tokens.
    pub revision: u64,
    /// When the entry expires, in milliseconds of log time since 1970.
    pub expires_at_millis: Option<u64>,
}

/// A command of a [`ReplicatedMap`]; see the methods of [`Handle`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum MapCommand<K, V> {
    Insert { key: K, value: V, ttl_millis: Option<u64> },
    CompareAndSet { key: K, revision: Option<u64>, value: V, ttl_millis: Option<u64> },
    Remove { key: K },
    CompareAndRemove { key: K, revision: u64 },
}

/// A query of a [`ReplicatedMap`]; see the methods of [`Handle`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum MapQuery<K> {
    Get { key: K },
    Range { start: Bound<K>, end: Bound<K>, max: usize },
}

/// A reply of a [`ReplicatedMap`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MapReply<K, V> {
    /// The revision of the new entry.
    Written(u64),
    /// Whether there was an entry to remove.
    Removed(bool),
    /// The key's entry: the answer to a query, or the reason why a comparison has failed.
    Found(Option<Entry<V>>),
    /// A page of a range.
    Page(Vec<(K, Entry<V>)>),
}

impl<K, V> Default for ReplicatedMap<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), deadlines: BTreeSet::new(), revision: 0 }
    }
}

impl<K: Data + Ord, V: Data> ReplicatedMap<K, V> {
    fn write(&mut self, now: Hlc, key: K, value: V, ttl_millis: Option<u64>) -> MapReply<K, V> {
        self.remove(&key);
        self.revision += 1;
        let expires_at_millis = ttl_millis.map(|ttl| now.millis() + ttl.min(TTL_MILLIS_MAX));
        self.deadlines.extend(expires_at_millis.map(|at| (at, key.clone())));
        self.entries.insert(key, Entry { value, revision: self.revision, expires_at_millis });
        MapReply::Written(self.revision)
    }

    fn remove(&mut self, key: &K) -> bool {
        let Some((key, entry)) = self.entries.remove_entry(key) else { return false };
        if let Some(at) = entry.expires_at_millis {
            self.deadlines.remove(&(at, key));
        }
        true
    }

    fn revision_of(&self, key: &K) -> Option<u64> {
        self.entries.get(key).map(|entry| entry.revision)
    }
}

impl<K: Data + Ord, V: Data> Machine for ReplicatedMap<K, V> {
    const NAME: &'static str = "posthaste.map";
    type Command = MapCommand<K, V>;
    type Query = MapQuery<K>;
    type Reply = MapReply<K, V>;

    fn apply(&mut self, at: CommandContext, command: Self::Command) -> Self::Reply {
        match command {
            MapCommand::CompareAndSet { key, revision, .. }
                if self.revision_of(&key) != revision =>
            {
                self.query(MapQuery::Get { key })
            }
            MapCommand::CompareAndRemove { key, revision }
                if self.revision_of(&key) != Some(revision) =>
            {
                MapReply::Removed(false)
            }
            MapCommand::Insert { key, value, ttl_millis }
            | MapCommand::CompareAndSet { key, value, ttl_millis, .. } => {
                self.write(at.log_time, key, value, ttl_millis)
            }
            MapCommand::Remove { key } | MapCommand::CompareAndRemove { key, .. } => {
                MapReply::Removed(self.remove(&key))
            }
        }
    }

    fn query(&self, query: Self::Query) -> Self::Reply {
        match query {
            MapQuery::Get { key } => MapReply::Found(self.entries.get(&key).cloned()),
            MapQuery::Range { start, end, max } => {
                // `range` would panic at an end that is before the start.
                let before_end = (Bound::Unbounded, end);
                let entries = self
                    .entries
                    .range((start, Bound::Unbounded))
                    .take_while(|(key, _)| before_end.contains(key));
                let page = entries.take(max.min(PAGE_ENTRIES_MAX));
                MapReply::Page(page.map(|(key, entry)| (key.clone(), entry.clone())).collect())
            }
        }
    }

    fn advance(&mut self, now: Hlc) {
        for _ in 0..EXPIRIES_PER_LOG_ENTRY_MAX {
            let Some((_, key)) = self.deadlines.first().filter(|(at, _)| *at <= now.millis())
            else {
                break;
            };
            self.remove(&key.clone());
        }
    }

    fn next_deadline(&self) -> Option<Hlc> {
        self.deadlines.first().map(|(at, _)| Hlc::from_millis(*at))
    }
}

type Page<K, V> = Vec<(K, Entry<V>)>;

impl<K: Data, V: Data> MapReply<K, V> {
    fn into_entry(self) -> Result<Option<Entry<V>>, Error> {
        if let Self::Found(entry) = self { Ok(entry) } else { Err(unexpected(&self)) }
    }

    fn into_page(self) -> Result<Page<K, V>, Error> {
        if let Self::Page(page) = self { Ok(page) } else { Err(unexpected(&self)) }
    }
}

fn range_query<K: Clone>(keys: impl RangeBounds<K>, max: usize) -> MapQuery<K> {
    MapQuery::Range { start: keys.start_bound().cloned(), end: keys.end_bound().cloned(), max }
}

fn millis(ttl: Option<Duration>) -> Option<u64> {
    ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

/// The calls on a [`ReplicatedMap`]. They fail as [`command`](Self::command) and [`query`](Self::query) do.
impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// The entry of `key`.
    pub async fn get(&self, key: K) -> Result<Option<Entry<V>>, Error> {
        self.query(MapQuery::Get { key }).await?.into_entry()
    }

    /// Watches the entry of `key`, which also changes when it expires.
    #[must_use]
    pub fn watch_key(&self, key: K) -> Watch<ReplicatedMap<K, V>, Option<Entry<V>>> {
        self.watch_as(&MapQuery::Get { key }, MapReply::into_entry)
    }

    /// The first `max` entries in a range of keys, and at most 1,024. For the next page, begin after the last key.
    pub async fn range(
        &self,
        keys: impl RangeBounds<K>,
        max: usize,
    ) -> Result<Vec<(K, Entry<V>)>, Error> {
        self.query(range_query(keys, max)).await?.into_page()
    }

    /// Watches what [`range`](Self::range) returns.
    #[must_use]
    pub fn watch_range(
        &self,
        keys: impl RangeBounds<K>,
        max: usize,
    ) -> Watch<ReplicatedMap<K, V>, Page<K, V>> {
        self.watch_as(&range_query(keys, max), MapReply::into_page)
    }

    /// Sets the value of `key` for good, and returns its revision.
    pub async fn insert(&self, key: K, value: V) -> Result<u64, Error> {
        self.insert_with(key, value, None).await
    }

    /// Sets the value of `key` until `ttl` has passed in log time, and returns its revision.
    pub async fn insert_for(&self, key: K, value: V, ttl: Duration) -> Result<u64, Error> {
        self.insert_with(key, value, Some(ttl)).await
    }

    async fn insert_with(&self, key: K, value: V, ttl: Option<Duration>) -> Result<u64, Error> {
        match self.command(MapCommand::Insert { key, value, ttl_millis: millis(ttl) }).await? {
            MapReply::Written(revision) => Ok(revision),
            other => Err(unexpected(&other)),
        }
    }

    /// Sets the value of `key` if its entry has this `revision`; `None` asks that it has no entry. Returns the new
    /// revision, or else the entry that is there. With a `ttl` the new entry expires, as that of a lock should.
    pub async fn compare_and_set(
        &self,
        key: K,
        revision: Option<u64>,
        value: V,
        ttl: Option<Duration>,
    ) -> Result<Result<u64, Option<Entry<V>>>, Error> {
        match self
            .command(MapCommand::CompareAndSet { key, revision, value, ttl_millis: millis(ttl) })
            .await?
        {
            MapReply::Written(revision) => Ok(Ok(revision)),
            MapReply::Found(entry) => Ok(Err(entry)),
            other => Err(unexpected(&other)),
        }
    }

    /// Removes the entry of `key`, and returns whether there was one.
    pub async fn remove(&self, key: K) -> Result<bool, Error> {
        self.remove_by(MapCommand::Remove { key }).await
    }

    /// Removes the entry of `key` if it has this `revision`, and returns whether it had.
    pub async fn compare_and_remove(&self, key: K, revision: u64) -> Result<bool, Error> {
        self.remove_by(MapCommand::CompareAndRemove { key, revision }).await
    }

    async fn remove_by(&self, command: MapCommand<K, V>) -> Result<bool, Error> {
        match self.command(command).await? {
            MapReply::Removed(was_there) => Ok(was_there),
            other => Err(unexpected(&other)),
        }
    }
}
