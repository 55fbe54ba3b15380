//! Waits for a lock in a map of version 2, which has no queues.

use super::lease::Lock;
use super::machine::ReplicatedMap;
use crate::error::Error;
use crate::handle::Handle;
use crate::machine::Data;
use std::time::Duration;

impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// Returns `None` when the lock's entry has changed. It need not be free: after an upgrade, it passes straight on.
    pub(super) async fn lock_or_watch(
        &self,
        key: K,
        value: V,
        ttl: Duration,
    ) -> Result<Option<Lock<K, V>>, Error> {
        let mut watch = self.watch_key(key.clone());
        let revision = match self.try_lock(key, value, ttl).await? {
            Ok(lock) => return Ok(Some(lock)),
            Err(holder) => holder.revision,
        };
        while watch.next().await?.is_some_and(|it| it.revision == revision) {}
        Ok(None)
    }
}
