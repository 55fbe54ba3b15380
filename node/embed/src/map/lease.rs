//! Leases and locks on the client's side: a task renews each until it is dropped or lost.

use super::machine::ReplicatedMap;
use super::protocol::{Entry, LeaseId, MapCommand, MapReply};
use super::store::TTL_MILLIS_MAX;
use super::transaction::{Condition, Operation, Transaction};
use crate::error::{Error, MapError};
use crate::handle::{Handle, unexpected};
use crate::machine::Data;
use server::published::Published;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const TTL_MIN: Duration = Duration::from_millis(100);

type Map<K, V> = Handle<ReplicatedMap<K, V>>;
/// Until when the lease is certainly held; `None` once it is lost.
type Validity = Arc<Published<Option<Instant>>>;

/// A lease, whose keys are removed together when it ends. It is renewed until it is dropped, which revokes it.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
pub struct Lease<K, V> {
    map: Map<K, V>,
    id: LeaseId<K>,
    validity: Validity,
    _renewing: oneshot::Sender<()>,
}

/// A held lock, or a won election. It dereferences to its [`Lease`].
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock<K, V>(Lease<K, V>);

/// Leases and locks. Their time to live is at least 100 ms.
impl<K: Data + Ord, V: Data> Handle<ReplicatedMap<K, V>> {
    /// Grants a lease that ends `ttl` after its last renewal. Those who may write the key `name` may use it; it gets no
    /// entry, and need not be unique.
    pub async fn grant_lease(&self, name: K, ttl: Duration) -> Result<Lease<K, V>, Error> {
        let (ttl_millis, asked_at) = (checked_millis(ttl)?, Instant::now());
        let command = MapCommand::GrantLease { name: name.clone(), ttl_millis };
        match self.command_once_upgraded(command).await? {
            MapReply::Leased(number) => {
                Lease::start(self, LeaseId { name, number }, ttl_millis, asked_at).await
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Locks `key` by giving it `value` under a new lease, or returns the entry that it has already.
    pub async fn try_lock(
        &self,
        key: K,
        value: V,
        ttl: Duration,
    ) -> Result<Result<Lock<K, V>, Entry<V>>, Error> {
        let (ttl_millis, asked_at) = (checked_millis(ttl)?, Instant::now());
        let command = MapCommand::Lock { key: key.clone(), value, ttl_millis };
        match self.command_once_upgraded(command).await? {
            MapReply::Leased(number) => Ok(Ok(Lock(
                Lease::start(self, LeaseId { name: key, number }, ttl_millis, asked_at).await?,
            ))),
            MapReply::Found(Some(holder)) => Ok(Err(holder)),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until it has locked `key`. Those who wait get their turns in no particular order. If the call fails or is
    /// cancelled just as it gets the lock, that is free again after `ttl`.
    pub async fn lock(&self, key: K, value: V, ttl: Duration) -> Result<Lock<K, V>, Error> {
        loop {
            let attempt = self.try_lock(key.clone(), value.clone(), ttl);
            match attempt.await {
                Ok(Ok(lock)) => return Ok(lock),
                Ok(Err(_)) | Err(Error::Map(MapError::LeaseEnded { .. })) => {}
                Err(error) => return Err(error),
            }
            let mut holder = self.watch_key(key.clone());
            while holder.next().await?.is_some() {}
        }
    }
}

fn checked_millis(ttl: Duration) -> Result<u64, MapError> {
    let millis = ttl.as_millis().min(TTL_MILLIS_MAX.into()) as u64;
    if ttl >= TTL_MIN { Ok(millis) } else { Err(MapError::TtlTooShort { millis }) }
}

/// The cluster counts from a later moment than the request. A tenth is left for clocks that differ in rate.
fn valid_until(asked_at: Instant, ttl: Duration) -> Option<Instant> {
    Some(asked_at + ttl * 9 / 10)
}

fn time_left(validity: &Validity) -> Option<Duration> {
    validity.get()?.checked_duration_since(Instant::now()).filter(|it| !it.is_zero())
}

/// Returns when the lease is lost.
async fn keep_alive<K: Data + Ord, V: Data>(
    map: &Map<K, V>,
    id: LeaseId<K>,
    ttl: Duration,
    mut asked_at: Instant,
    validity: &Validity,
) {
    loop {
        sleep_until(asked_at + ttl / 3).await;
        loop {
            let Some(left) = time_left(validity) else { return };
            let renewal = MapCommand::RenewLease(id.clone());
            asked_at = Instant::now();
            match timeout(left, map.command_once_upgraded(renewal)).await {
                Ok(Ok(_)) if time_left(validity).is_some() => break,
                Ok(Err(Error::Call(_))) => {}
                _ => return,
            }
            sleep(time_left(validity).unwrap_or_default().min(TTL_MIN)).await;
        }
        validity.set(valid_until(asked_at, ttl));
    }
}

impl<K: Data + Ord, V: Data> Lease<K, V> {
    async fn start(
        map: &Map<K, V>,
        id: LeaseId<K>,
        ttl_millis: u64,
        mut asked_at: Instant,
    ) -> Result<Self, Error> {
        let ttl = Duration::from_millis(ttl_millis);
        // After a slow grant, as during an election, little of the time is certain.
        if asked_at.elapsed() > ttl / 3 {
            let renewal = MapCommand::RenewLease(id.clone());
            asked_at = Instant::now();
            map.command_once_upgraded(renewal).await?;
        }
        let ((renewing, dropped), validity, map) =
            (oneshot::channel(), Validity::default(), map.clone());
        validity.set(valid_until(asked_at, ttl));
        let lease = Self {
            map: map.clone(),
            id: id.clone(),
            validity: validity.clone(),
            _renewing: renewing,
        };
        tokio::spawn(async move {
            let renewals = keep_alive(&map, id.clone(), ttl, asked_at, &validity);
            tokio::select! {
                biased;
                _ = dropped => {
                    // If this fails, the lease expires.
                    drop(map.command_once_upgraded(MapCommand::RevokeLease(id)).await);
                }
                () = renewals => validity.set(None),
            }
        });
        Ok(lease)
    }

    /// Names the lease in [`Operation::PutLeased`] and [`Condition::Held`].
    #[must_use]
    pub fn id(&self) -> LeaseId<K> {
        self.id.clone()
    }

    /// Whether the last renewal is recent enough. The process may be paused right after, so guard writes with
    /// [`Condition::Held`] or with a [fencing token](Lock::token).
    #[must_use]
    pub fn is_held(&self) -> bool {
        time_left(&self.validity).is_some()
    }

    /// Completes when a renewal has been refused, or has not succeeded in time. The lease is then not renewed again.
    pub async fn lost(&self) {
        self.validity.wait_for(|it| it.is_none().then_some(())).await;
    }

    /// Sets the value of `key` until the lease ends, and returns its revision.
    ///
    /// # Errors
    /// As [`Handle::commit`].
    pub async fn insert(&self, key: K, value: V) -> Result<u64, Error> {
        Ok(self
            .map
            .commit(Transaction::new().then(Operation::PutLeased(key, value, self.id())))
            .await?
            .revision)
    }

    /// Ends the lease now, and returns whether it had lasted until then.
    ///
    /// # Errors
    /// As [`Handle::command`]. The lease then expires.
    pub async fn revoke(self) -> Result<bool, Error> {
        self.map.remove_by(MapCommand::RevokeLease(self.id)).await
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
