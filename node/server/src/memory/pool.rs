//! A memory quota from which the requests of all edges reserve bytes.
//!
//! Unlike a semaphore it serves the smallest waiter first, and shows when there are waiters, so that stalled transfers
//! can be aborted.

use crate::locked::Locked;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, MutexGuard};
use std::task::{Poll, Waker};

#[derive(Clone, Debug)]
pub struct Pool(Arc<Locked<State>>);

#[derive(Default, Debug)]
struct State {
    bytes_max: usize,
    used: usize,
    waiters: BTreeMap<WaiterKey, Waker>,
    tickets: u64,
}

/// A waiter's sort key: its rank, then its order of arrival.
type WaiterKey = (usize, u64);

/// Bytes that count against a pool until this is dropped.
#[derive(Debug)]
pub struct MemoryReservation {
    pool: Pool,
    bytes: usize,
}

/// The entry in the pool's list of waiters, if a reservation has had to wait; removed on drop.
struct WaiterGuard<'a>(&'a Pool, Option<WaiterKey>);

impl Pool {
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Locked::new(State { bytes_max, ..State::default() })))
    }

    /// Waits until `bytes` are free. A request larger than the pool is granted once the pool is empty.
    pub async fn reserve(&self, bytes: usize) -> MemoryReservation {
        self.reserve_with_rank(bytes, bytes).await
    }

    /// Like [`reserve`](Self::reserve), but waits as if it wanted `rank` bytes. Equal ranks are served in order of arrival.
    pub(crate) async fn reserve_with_rank(&self, bytes: usize, rank: usize) -> MemoryReservation {
        let mut waiting = WaiterGuard(self, None);
        poll_fn(|cx| {
            let mut state = self.0.lock();
            let key = waiting.1.unwrap_or((rank, state.tickets));
            let is_first = state.waiters.keys().next().is_none_or(|first| *first >= key);
            if is_first && state.used + bytes.min(state.bytes_max) <= state.bytes_max {
                return Poll::Ready(self.take(state, bytes));
            }
            state.tickets += 1;
            state.waiters.insert(*waiting.1.insert(key), cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Reserves without waiting, if enough bytes are free and no other reservation is waiting.
    pub fn try_reserve(&self, bytes: usize) -> Option<MemoryReservation> {
        let state = self.0.lock();
        let has_room = state.used + bytes <= state.bytes_max && state.waiters.is_empty();
        has_room.then(|| self.take(state, bytes))
    }

    /// Reserves bytes that are already allocated, without waiting, even if that exceeds the pool's limit.
    pub fn force_reserve(&self, bytes: usize) -> MemoryReservation {
        self.take(self.0.lock(), bytes)
    }

    /// Whether a reservation is waiting, or the pool is over its limit.
    pub fn is_contended(&self) -> bool {
        let state = self.0.lock();
        state.used > state.bytes_max || !state.waiters.is_empty()
    }

    /// Takes the lock under which the room was found, so that no other edge finds the same room.
    fn take(&self, mut state: MutexGuard<'_, State>, bytes: usize) -> MemoryReservation {
        state.used += bytes;
        MemoryReservation { pool: self.clone(), bytes }
    }
}

/// Unlocks first: waking a task of another edge may be a system call.
fn wake_first_waiter(state: MutexGuard<'_, State>) {
    let first = state.waiters.values().next().cloned();
    drop(state);
    first.into_iter().for_each(Waker::wake);
}

impl MemoryReservation {
    pub fn has_waiters(&self) -> bool {
        !self.pool.0.lock().waiters.is_empty()
    }

    pub fn is_contended(&self) -> bool {
        self.pool.is_contended()
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let mut state = self.pool.0.lock();
        state.used -= self.bytes;
        wake_first_waiter(state);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if let Some(key) = &self.1 {
            let mut state = self.0.0.lock();
            state.waiters.remove(key);
            wake_first_waiter(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::{Pin, pin};
    use std::task::Context;

    fn granted(
        reservation: Pin<&mut impl Future<Output = MemoryReservation>>,
    ) -> Option<MemoryReservation> {
        match reservation.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(charge) => Some(charge),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_smallest_waiter_is_served_first_and_holders_learn_that_somebody_waits() {
        let pool = Pool::new(10);
        let all = pool.force_reserve(10);
        assert!(!all.is_contended());
        let (mut large, mut small) = (pin!(pool.reserve(9)), pin!(pool.reserve(2)));
        assert!(granted(large.as_mut()).is_none() && granted(small.as_mut()).is_none());
        assert!(all.is_contended());
        drop(all);
        assert!(granted(large.as_mut()).is_none());
        let small = granted(small).expect("it is first");
        assert!(granted(large.as_mut()).is_none());
        drop(small);
        assert!(granted(large).is_some() && !pool.is_contended());
    }

    #[test]
    fn whoever_will_not_wait_gets_only_free_room_and_overtakes_nobody() {
        let pool = Pool::new(10);
        let _held = pool.try_reserve(8).expect("the pool is empty");
        assert!(pool.try_reserve(3).is_none() && pool.try_reserve(2).is_some());
        let mut waiter = pin!(pool.reserve(3));
        assert!(granted(waiter.as_mut()).is_none() && pool.try_reserve(2).is_none());
    }

    #[test]
    fn a_release_on_one_thread_wakes_the_waiter_on_another() {
        struct Alarm(std::sync::mpsc::Sender<()>);
        impl std::task::Wake for Alarm {
            fn wake(self: Arc<Self>) {
                self.0.send(()).expect("the test listens");
            }
        }
        let (pool, (alarm, woken)) = (Pool::new(10), std::sync::mpsc::channel());
        let (all, waker) = (pool.force_reserve(10), Waker::from(Arc::new(Alarm(alarm))));
        let mut waiter = pin!(pool.reserve(1));
        assert!(waiter.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        std::thread::spawn(|| drop(all)).join().expect("a release does not panic");
        assert!(woken.try_recv().is_ok() && granted(waiter).is_some());
    }

    #[test]
    fn more_than_the_bound_is_granted_alone_and_a_waiter_that_leaves_holds_up_nobody() {
        let pool = Pool::new(10);
        let huge = granted(pin!(pool.reserve(99))).expect("the pool is empty");
        let mut gone = Box::pin(pool.reserve(1));
        assert!(granted(gone.as_mut()).is_none());
        drop((gone, huge));
        assert!(granted(pin!(pool.reserve(10))).is_some());
    }
}
