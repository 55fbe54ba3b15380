//! The calls on a map's entries.

use super::keys::owned_range;
use super::machine::ReplicatedMap;
use super::protocol::{Entry, MapCommand, MapQuery, MapReply, Page};
use super::transaction::{Transaction, TransactionOutcome};
use crate::codec::{self, opaque::Opaque};
use crate::error::{DecodeError, Error, MapError, Refusal};
use crate::handle::{Handle, unexpected};
use crate::machine::Data;
use crate::watch::Watch;
use bytes::Bytes;
use std::ops::RangeBounds;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const UPGRADE_POLL_INTERVAL: Duration = Duration::from_millis(50);

type Entries<K, V> = Vec<(K, Entry<V>)>;

impl<K: Data, V: Data> MapReply<K, V> {
    pub(super) fn unless_refused(self) -> Result<Self, Error> {
        if let Self::Refused(error) = self { Err(error.into()) } else { Ok(self) }
    }

    fn into_entry(self) -> Result<Option<Entry<V>>, Error> {
        if let Self::Found(entry) = self { Ok(entry) } else { Err(unexpected(&self)) }
    }

    fn into_page(self) -> Result<Entries<K, V>, Error> {
        if let Self::Page(page) = self { Ok(page) } else { Err(unexpected(&self)) }
    }
}

fn range_query<K: Clone>(keys: impl RangeBounds<K>, max: usize) -> MapQuery<K> {
    let (start, end) = owned_range(keys);
    MapQuery::Range { start, end, max }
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

    /// The first `max` entries in a range of keys, or all if they are fewer, as of one revision. Beyond 16 MiB it fails
    /// with [`Error::ReplyTooLarge`]; [`scan`](Self::scan) reads in pages.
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
    ) -> Watch<ReplicatedMap<K, V>, Entries<K, V>> {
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
    /// revision, or else the entry that is there. With a `ttl` the new entry expires.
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

    /// Runs a transaction. It has no effect if it is refused, as for a put under a lease that has ended.
    pub async fn commit(
        &self,
        transaction: Transaction<K, V>,
    ) -> Result<TransactionOutcome<V>, Error> {
        match self.command_once_upgraded(MapCommand::Commit(transaction)).await? {
            MapReply::Committed(outcome) => Ok(outcome),
            other => Err(unexpected(&other)),
        }
    }

    /// The first entries in a range of keys, with the map's revision: at most `max` and 1,024, and about 1 MiB.
    pub async fn scan(&self, keys: impl RangeBounds<K>, max: usize) -> Result<Page<K, V>, Error> {
        let (start, end) = owned_range(keys);
        let query = codec::encode_query(&MapQuery::Scan { start, end, max })?;
        match self.query_once_upgraded(query).await? {
            MapReply::Scanned(page) => Ok(page),
            other => Err(unexpected(&other)),
        }
    }

    /// As [`scan`](Self::scan), with an error in place of each value that is not of this build's type.
    pub async fn scan_each(
        &self,
        keys: impl RangeBounds<K>,
        max: usize,
    ) -> Result<Page<K, Result<V, DecodeError>>, Error> {
        let Page { entries, revision, has_more } =
            self.cast::<ReplicatedMap<K, Opaque>>().scan(keys, max).await?;
        let entries = entries.into_iter().map(|(key, it)| (key, it.with_value(it.value.decode())));
        Ok(Page { entries: entries.collect(), revision, has_more })
    }

    /// Sets how many bytes of recent changes every node keeps for watches: 16 MiB by default, and at most 1 GiB. Only for
    /// administrators.
    pub async fn set_history_limit(&self, bytes: u64) -> Result<(), Error> {
        self.command_once_upgraded(MapCommand::SetHistoryLimit { bytes }).await.map(drop)
    }

    pub(super) async fn command_once_upgraded(
        &self,
        command: MapCommand<K, V>,
    ) -> Result<MapReply<K, V>, Error> {
        let command = Bytes::from(codec::encode_command(command.version(), &command)?);
        self.once_upgraded(|| async {
            self.encoded_command(command.clone()).await?.unless_refused()
        })
        .await
    }

    pub(super) async fn query_once_upgraded(
        &self,
        query: Vec<u8>,
    ) -> Result<MapReply<K, V>, Error> {
        let query = Bytes::from(query);
        self.once_upgraded(|| async { self.encoded_query(query.clone()).await?.unless_refused() })
            .await
    }

    /// Retries a call until the client's timeout, since even a new cluster takes a moment to leave version 1.
    pub(super) async fn once_upgraded<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut refused_at = None;
        loop {
            match call().await {
                Err(
                    Error::Map(MapError::NotUpgraded)
                    | Error::Refused(Refusal::Version { agreed: 1, .. }),
                ) => {}
                result => return result,
            }
            if refused_at.get_or_insert_with(Instant::now).elapsed() >= self.client().timeout() {
                return Err(MapError::NotUpgraded.into());
            }
            sleep(UPGRADE_POLL_INTERVAL).await;
        }
    }

    async fn remove_by(&self, command: MapCommand<K, V>) -> Result<bool, Error> {
        match self.command(command).await? {
            MapReply::Removed(was_there) => Ok(was_there),
            other => Err(unexpected(&other)),
        }
    }
}
