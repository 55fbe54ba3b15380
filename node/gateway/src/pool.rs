//! A memory quota from which requests reserve bytes.
//!
//! Unlike a semaphore it serves the smallest waiter first, and shows when there are waiters, so that stalled transfers
//! can be aborted. Next: `budget` for the gateway's pools.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

#[derive(Clone)]
pub(crate) struct Pool(Rc<State>);

struct State {
    bytes_max: usize,
    used: Cell<usize>,
    waiters: RefCell<BTreeMap<WaiterKey, Waker>>,
    tickets: Cell<u64>,
}

/// A waiter's sort key: the bytes that it wants, then its order of arrival.
type WaiterKey = (usize, u64);

/// Bytes that count against a pool until this is dropped.
pub(crate) struct MemoryReservation {
    pool: Pool,
    bytes: usize,
}

/// An entry in the pool's list of waiters, removed on drop.
struct WaiterGuard<'a>(&'a Pool, WaiterKey);

impl Pool {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let (used, waiters, tickets) = Default::default();
        Self(Rc::new(State { bytes_max, used, waiters, tickets }))
    }

    /// Waits until `bytes` are free. A request larger than the pool is granted once the pool is empty.
    pub(crate) async fn reserve(&self, bytes: usize) -> MemoryReservation {
        let state = &self.0;
        let waiting = WaiterGuard(self, (bytes, state.tickets.replace(state.tickets.get() + 1)));
        poll_fn(|cx| {
            let mut waiters = state.waiters.borrow_mut();
            let is_first = waiters.keys().next().is_none_or(|first| *first >= waiting.1);
            if is_first && state.used.get() + bytes.min(state.bytes_max) <= state.bytes_max {
                return Poll::Ready(());
            }
            waiters.insert(waiting.1, cx.waker().clone());
            Poll::Pending
        })
        .await;
        self.force_reserve(bytes)
    }

    /// Reserves without waiting, if enough bytes are free and no other reservation is waiting.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<MemoryReservation> {
        let has_room = self.0.used.get() + bytes <= self.0.bytes_max && !self.is_contended();
        has_room.then(|| self.force_reserve(bytes))
    }

    /// Reserves bytes that are already allocated, without waiting, even if that exceeds the pool's limit.
    pub(crate) fn force_reserve(&self, bytes: usize) -> MemoryReservation {
        self.0.used.update(|used| used + bytes);
        MemoryReservation { pool: self.clone(), bytes }
    }

    /// Whether a reservation is waiting, or the pool is over its limit.
    pub(crate) fn is_contended(&self) -> bool {
        self.0.used.get() > self.0.bytes_max || !self.0.waiters.borrow().is_empty()
    }

    fn wake_first_waiter(&self) {
        self.0.waiters.borrow().values().take(1).for_each(Waker::wake_by_ref);
    }
}

impl MemoryReservation {
    pub(crate) fn is_contended(&self) -> bool {
        self.pool.is_contended()
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.pool.0.used.update(|used| used - self.bytes);
        self.pool.wake_first_waiter();
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if self.0.0.waiters.borrow_mut().remove(&self.1).is_some() {
            self.0.wake_first_waiter();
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
    fn more_than_the_bound_is_granted_alone_and_a_waiter_that_leaves_holds_up_nobody() {
        let pool = Pool::new(10);
        let huge = granted(pin!(pool.reserve(99))).expect("the pool is empty");
        let mut gone = Box::pin(pool.reserve(1));
        assert!(granted(gone.as_mut()).is_none());
        drop((gone, huge));
        assert!(granted(pin!(pool.reserve(10))).is_some());
    }
}
