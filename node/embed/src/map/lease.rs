//! The calls on leases and locks, and their guards. Next: `keeper`, which renews and revokes them.

use super::keeper::{self, Grant, Guard};
use super::keys::owned_range;
use super::machine::ReplicatedMap;
use super::protocol::{Entry, LeaseId, LeaseInfo, MapCommand, MapQuery, MapReply};
use super::store::TTL_MILLIS_MAX;
use super::transaction::{Condition, Operation, Transaction};
use crate::codec::{self, opaque::Opaque};
use crate::error::{Error, MapError, Refusal};
use crate::handle::{Handle, unexpected};
use crate::machine::Data;
use bytes::Bytes;
use std::ops::{Deref, RangeBounds};
use std::time::Duration;

const TTL_MIN: Duration = Duration::from_millis(100);

type Map<K, V> = Handle<ReplicatedMap<K, V>>;

/// A lease, whose keys are removed together when it ends. It is renewed until it is dropped, which revokes it.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
pub struct Lease<K, V> {
    map: Map<K, V>,
    id: LeaseId<K>,
    guard: Guard,
}

/// A held lock, or a won election. It dereferences to its [`Lease`].
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock<K, V>(Lease<K, V>);

/// Leases and locks. Their time to live is at least 100 ms. A call that fails or is cancelled leaves no lease.
impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// Grants a lease that ends `ttl` after its last renewal. Those who may write the key `name` may use it; it gets no
    /// entry, and need not be unique.
    pub async fn grant_lease(&self, name: K, ttl: Duration) -> Result<Lease<K, V>, Error> {
        let command = |name, ttl_millis| MapCommand::GrantLease { name, ttl_millis };
        self.acquire(name, ttl, command).await?.map_err(|reply| unexpected(&reply))
    }

    /// Locks `key` by giving it `value` under a new lease, or returns the entry that it has already.
    pub async fn try_lock(
        &self,
        key: K,
        value: V,
        ttl: Duration,
    ) -> Result<Result<Lock<K, V>, Entry<V>>, Error> {
        match self
            .acquire(key, ttl, |key, ttl_millis| MapCommand::Lock { key, value, ttl_millis })
            .await?
        {
            Ok(lease) => Ok(Ok(Lock(lease))),
            Err(MapReply::Found(Some(holder))) => Ok(Err(holder)),
            Err(other) => Err(unexpected(&other)),
        }
    }

    /// Waits until it has locked `key`. Waiters get the lock in the order of their arrival. One that cannot renew its
    /// place for `ttl` goes to the end of the queue. To bound the wait, use a timeout.
    pub async fn lock(&self, key: K, value: V, ttl: Duration) -> Result<Lock<K, V>, Error> {
        loop {
            let own = value.clone();
            let command = |key, ttl_millis| MapCommand::LockOrWait { key, value: own, ttl_millis };
            let attempt = match self.acquire(key.clone(), ttl, command).await {
                Ok(lease) => return lease.map(Lock).map_err(|reply| unexpected(&reply)),
                Err(Error::Refused(Refusal::Version { .. })) => {
                    self.lock_or_watch(key.clone(), value.clone(), ttl).await
                }
                Err(error) => Err(error),
            };
            match attempt {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) | Err(Error::Map(MapError::LeaseEnded { .. })) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The leases with names in a range, oldest first: for a lock, its holder and then its waiters in order. Many are
    /// read in pages, and so not as of one revision.
    pub async fn leases(&self, names: impl RangeBounds<K>) -> Result<Vec<LeaseInfo<K, V>>, Error> {
        let (names, mut all, mut rest) = (owned_range(names), Vec::new(), Some(0));
        while let Some(from) = rest {
            let (start, end) = names.clone();
            let query = codec::encode_query(&MapQuery::Leases { start, end, from })?;
            let reply = self.query_once_upgraded(query).await?;
            let MapReply::Leases { leases, next } = reply else { return Err(unexpected(&reply)) };
            all.extend(leases);
            rest = next;
        }
        Ok(all)
    }

    /// Returns the reply if the command grants no lease.
    async fn acquire(
        &self,
        name: K,
        ttl: Duration,
        command: impl FnOnce(K, u64) -> MapCommand<K, V>,
    ) -> Result<Result<Lease<K, V>, MapReply<K, V>>, Error> {
        let ttl_millis = checked_millis(ttl)?;
        let command = command(name.clone(), ttl_millis);
        let command = Bytes::from(codec::encode_command(command.version(), &command)?);
        let (encoded_name, ttl) = (Opaque::of(&name)?, Duration::from_millis(ttl_millis));
        let guard = self.once_upgraded(|| async {
            match keeper::acquire(self.cast(), command.clone(), encoded_name.clone(), ttl).await? {
                Grant::Granted(guard) => Ok(Ok(guard)),
                Grant::Declined(reply) => {
                    Self::reply_to_command(&command, &reply)?.unless_refused().map(Err)
                }
            }
        });
        Ok(guard.await?.map(|guard| Lease {
            map: self.clone(),
            id: LeaseId::new(name, guard.number),
            guard,
        }))
    }
}

fn checked_millis(ttl: Duration) -> Result<u64, MapError> {
    let millis = ttl.as_millis().min(TTL_MILLIS_MAX.into()) as u64;
    if ttl >= TTL_MIN { Ok(millis) } else { Err(MapError::TtlTooShort { millis }) }
}

impl<K: Data + Ord, V: Data> Lease<K, V> {
    /// Names the lease in [`Operation::PutLeased`] and [`Condition::Held`].
    #[must_use]
    pub fn id(&self) -> LeaseId<K> {
        self.id.clone()
    }

    /// Whether the last renewal is recent enough. The process may be paused right after, so guard writes with
    /// [`Condition::Held`] or with a [fencing token](Lock::token).
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.guard.is_held()
    }

    /// Completes when the lease was ended by another, or a renewal has not succeeded in time. It is then not renewed again.
    pub async fn lost(&self) {
        self.guard.lost().await;
    }

    /// Sets the value of `key` until the lease ends, and returns its revision.
    ///
    /// # Errors
    /// As [`Handle::commit`].
    pub async fn insert(&self, key: K, value: V) -> Result<u64, Error> {
        let put = Transaction::new().then(Operation::PutLeased(key, value, self.id()));
        Ok(self.map.commit(put).await.inspect_err(|it| self.guard.on_error(it))?.revision)
    }

    /// Ends the lease now, and returns whether it had lasted until then.
    ///
    /// # Errors
    /// As [`Handle::command`]. It is then retried in the background, as after a cancellation.
    pub async fn revoke(self) -> Result<bool, Error> {
        self.guard.revoke().await
    }
}

impl<K, V> Deref for Lock<K, V> {
    type Target = Lease<K, V>;

    fn deref(&self) -> &Lease<K, V> {
        &self.0
    }
}

impl<K: Data + Ord, V: Data> Lock<K, V> {
    /// The fencing token. It stays the same while the lock is held, and every later holder has a higher one. Others see it
    /// as the [`lease`](Entry::lease) of the lock's entry.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.id.number
    }

    /// A transaction that succeeds only while this lock is held.
    pub fn transaction(&self) -> Transaction<K, V> {
        Transaction::new().when(Condition::Held(self.id()))
    }

    /// Replaces the value that observers of the lock's key see, and keeps the token.
    ///
    /// # Errors
    /// As [`Handle::commit`].
    pub async fn proclaim(&self, value: V) -> Result<u64, Error> {
        self.insert(self.id.name.clone(), value).await
    }

    /// Releases the lock, and returns whether it was held until then.
    ///
    /// # Errors
    /// As [`Lease::revoke`].
    pub async fn unlock(self) -> Result<bool, Error> {
        self.0.revoke().await
    }
}
