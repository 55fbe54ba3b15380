//! The leases that a worker holds, and until when each is certain.
//!
//! A lease is counted from when it was asked for, which is before the cluster began to count. Once lost it is
//! never renewed.

mod early_acks;

pub(crate) use early_acks::WorkerLeases;

use crate::message::Handle;
use engine::ids::{MessageId, Position};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// One message's lease, as the worker knows it.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) id: MessageId,
    pub(crate) handle: Handle,
    duration: Duration,
    /// When the last confirmed receive or extension was asked for; `None` once the cluster has ended the lease.
    renewed_at: Mutex<Option<Instant>>,
    /// Also tells of a cancellation.
    revoked: Notify,
    acks_in_flight: AtomicUsize,
    /// Nobody else can get the message any more, so the lease cannot be lost.
    is_acknowledged: AtomicBool,
    is_deleted: AtomicBool,
    /// It cannot be extended any more.
    is_cancelled: AtomicBool,
    /// What the job has reported since the cluster was last told.
    progress: Mutex<Option<String>>,
}

impl Lease {
    pub(crate) fn is_lost(&self) -> bool {
        self.time_left().is_none()
    }

    pub(crate) fn is_acknowledged(&self) -> bool {
        self.is_acknowledged.load(Ordering::SeqCst)
    }

    pub(crate) fn has_ack_in_flight(&self) -> bool {
        self.acks_in_flight.load(Ordering::SeqCst) > 0
    }

    fn begin_ack(&self) {
        self.acks_in_flight.fetch_add(1, Ordering::SeqCst);
    }

    fn end_ack(&self, is_done: bool) {
        self.is_acknowledged.fetch_or(is_done, Ordering::SeqCst);
        self.acks_in_flight.fetch_sub(1, Ordering::SeqCst);
    }

    /// Completes when the lease is lost.
    pub(crate) async fn lost(&self) {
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
        if self.is_acknowledged() {
            return Some(self.duration);
        }
        // Log time runs fast by up to an eighth while it is corrected.
        (self.duration * 7 / 8).checked_sub(self.age()?).filter(|left| !left.is_zero())
    }

    fn is_due(&self) -> bool {
        !(self.is_acknowledged() || self.is_lost() || self.is_cancelled())
            && self.age() >= Some(self.duration / 4)
    }

    pub(crate) fn renew(&self, asked_at: Instant) {
        if !self.is_lost() {
            lock(&self.renewed_at).iter_mut().for_each(|at| *at = asked_at);
            #[cfg(feature = "sim")]
            self.report_belief(None);
        }
    }

    #[cfg(feature = "sim")]
    pub(crate) fn report_belief(&self, leased_until: Option<engine::hlc::Hlc>) {
        let Some(since) = *lock(&self.renewed_at) else { return };
        let (lease, duration) = (self.handle.0, self.duration);
        let belief = crate::beliefs::LeaseBelief { lease, since, duration, leased_until };
        crate::beliefs::report(|observer| observer.on_lease(&belief));
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::SeqCst)
    }

    pub(crate) fn revoke_as_deleted(&self) {
        self.is_deleted.store(true, Ordering::SeqCst);
        self.revoke();
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::SeqCst)
    }

    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::SeqCst);
        self.revoked.notify_waiters();
    }

    pub(crate) async fn cancelled(&self) {
        loop {
            let changed = self.revoked.notified();
            if self.is_cancelled() {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn set_progress(&self, text: String) {
        *lock(&self.progress) = Some(text);
    }

    pub(crate) fn take_progress(&self) -> Option<String> {
        lock(&self.progress).take()
    }

    pub(crate) fn revoke(&self) {
        *lock(&self.renewed_at) = None;
        self.revoked.notify_waiters();
    }
}

/// The leases to extend, by their messages. Bounded by the worker's concurrency.
#[derive(Default, Debug)]
pub(crate) struct Leases(Mutex<BTreeMap<Position, Arc<Lease>>>);

impl Leases {
    pub(crate) fn insert(
        &self,
        id: MessageId,
        handle: Handle,
        duration: Duration,
        asked_at: Instant,
    ) -> Arc<Lease> {
        let renewed_at = Mutex::new(Some(asked_at));
        let (revoked, acks_in_flight, is_acknowledged, is_deleted) = Default::default();
        let lease = Arc::new(Lease {
            id,
            is_deleted,
            is_cancelled: AtomicBool::default(),
            progress: Mutex::default(),
            handle,
            duration,
            renewed_at,
            revoked,
            acks_in_flight,
            is_acknowledged,
        });
        // A message that is delivered again has lost its earlier lease.
        if let Some(earlier) = lock(&self.0).insert(handle.0.position, Arc::clone(&lease)) {
            earlier.revoke();
        }
        lease
    }

    fn find(&self, handle: Handle) -> Option<Arc<Lease>> {
        lock(&self.0).get(&handle.0.position).filter(|lease| lease.handle == handle).cloned()
    }

    pub(crate) fn remove(&self, handle: Handle) {
        let mut all = lock(&self.0);
        if all.get(&handle.0.position).is_some_and(|lease| lease.handle == handle) {
            all.remove(&handle.0.position);
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Lease>> {
        lock(&self.0).values().cloned().collect()
    }

    pub(crate) fn is_held(&self, lease: &Lease) -> bool {
        self.find(lease.handle).is_some() && !lease.is_lost() && !lease.is_acknowledged()
    }

    pub(crate) fn due(&self) -> Vec<Arc<Lease>> {
        lock(&self.0).values().filter(|it| it.is_due()).cloned().collect()
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
