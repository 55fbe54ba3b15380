//! The leases that a worker holds: until when each is certain, and their extension.
//!
//! A lease is counted from when it was asked for, which is before the cluster began to count. Once lost it stays lost.

use super::event::WorkEvent;
use super::options::WorkOptions;
use crate::message::Handle;
use crate::queue::Queue;
use engine::ids::Position;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// One message's lease, as the worker knows it.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) handle: Handle,
    duration: Duration,
    /// When the last confirmed receive or extension was asked for; `None` once the cluster has ended the lease.
    renewed_at: Mutex<Option<Instant>>,
    revoked: Notify,
}

impl Lease {
    pub(super) fn is_lost(&self) -> bool {
        self.time_left().is_none()
    }

    /// Completes when the lease is lost.
    pub(super) async fn lost(&self) {
        loop {
            let revoked = self.revoked.notified();
            let Some(left) = self.time_left() else { return };
            let _in_time = timeout(left, revoked).await;
        }
    }

    fn age(&self) -> Option<Duration> {
        lock(&self.renewed_at).map(|at| at.elapsed())
    }

    fn time_left(&self) -> Option<Duration> {
        // Log time runs fast by up to an eighth while it is corrected.
        (self.duration * 7 / 8).checked_sub(self.age()?).filter(|left| !left.is_zero())
    }

    fn is_due(&self) -> bool {
        !self.is_lost() && self.age() >= Some(self.duration / 4)
    }

    fn renew(&self, asked_at: Instant) {
        if !self.is_lost() {
            lock(&self.renewed_at).iter_mut().for_each(|at| *at = asked_at);
        }
    }

    fn revoke(&self) {
        *lock(&self.renewed_at) = None;
        self.revoked.notify_waiters();
    }
}

/// The leases to extend, by their messages. Bounded by the worker's concurrency.
#[derive(Default, Debug)]
pub(super) struct Leases(Mutex<BTreeMap<Position, Arc<Lease>>>);

impl Leases {
    pub(super) fn insert(
        &self,
        handle: Handle,
        duration: Duration,
        asked_at: Instant,
    ) -> Arc<Lease> {
        let renewed_at = Mutex::new(Some(asked_at));
        let lease = Arc::new(Lease { handle, duration, renewed_at, revoked: Notify::new() });
        // A message that is delivered again has lost its earlier lease.
        if let Some(earlier) = lock(&self.0).insert(handle.0.position, Arc::clone(&lease)) {
            earlier.revoke();
        }
        lease
    }

    pub(super) fn remove(&self, handle: Handle) {
        let mut all = lock(&self.0);
        if all.get(&handle.0.position).is_some_and(|lease| lease.handle == handle) {
            all.remove(&handle.0.position);
        }
    }

    /// Extends all leases that are due with one call, again and again. An extension is asked for when at most three
    /// eighths of a lease have passed, which leaves half of it for a fail-over.
    pub(super) async fn keep_extending(&self, queue: &Queue, options: &WorkOptions) -> Infallible {
        loop {
            let due: Vec<_> = lock(&self.0).values().filter(|it| it.is_due()).cloned().collect();
            if due.is_empty() {
                sleep(options.lease / 8).await;
                continue;
            }
            let handles: Vec<_> = due.iter().map(|lease| lease.handle).collect();
            let asked_at = Instant::now();
            match queue.extend(&handles, options.lease).await {
                Ok(held) => {
                    for (lease, is_held) in due.iter().zip(held) {
                        if is_held { lease.renew(asked_at) } else { lease.revoke() }
                    }
                }
                Err(error) => {
                    options.report(&WorkEvent::CallFailed(error));
                    sleep(options.lease / 32).await;
                }
            }
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
