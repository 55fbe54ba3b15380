//! Skips the polls of a source that has not woken its task.
//!
//! A task that waits for several sources polls all of them whenever one is ready. For a busy task, the idle ones then
//! cost as much as the work. Also used by the server.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Gives one source a waker of its own, which is passed on to the task.
#[derive(Debug)]
pub(crate) struct WakeFilter {
    shared: Arc<Shared>,
    /// `shared` as a waker.
    waker: Waker,
    /// A copy of the task's waker, which can be compared without the lock.
    task: Waker,
}

#[derive(Debug)]
struct Shared {
    is_woken: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.lock().unwrap_or_else(PoisonError::into_inner).wake_by_ref();
    }
}

impl WakeFilter {
    pub(crate) fn new() -> Self {
        let task = Waker::noop().clone();
        let shared =
            Arc::new(Shared { is_woken: AtomicBool::new(true), task: task.clone().into() });
        Self { waker: shared.clone().into(), shared, task }
    }

    /// The context in which to poll the source, if it is new or has woken the task. The caller must poll until the
    /// source is pending or finished, or else wake this context.
    #[inline]
    pub(crate) fn context_if_woken(&mut self, task: &Context<'_>) -> Option<Context<'_>> {
        if !self.task.will_wake(task.waker()) {
            self.set_task(task.waker());
        }
        let is_woken = &self.shared.is_woken;
        (is_woken.load(Ordering::Relaxed) && is_woken.swap(false, Ordering::AcqRel))
            .then(|| Context::from_waker(&self.waker))
    }

    #[cold]
    fn set_task(&mut self, waker: &Waker) {
        self.task = waker.clone();
        *self.shared.task.lock().unwrap_or_else(PoisonError::into_inner) = waker.clone();
    }
}

/// Awaits `future`, and polls it only when it has asked for that.
pub async fn poll_when_woken<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut filter) = (pin!(future), WakeFilter::new());
    std::future::poll_fn(|task| match filter.context_if_woken(task) {
        Some(mut own) => future.as_mut().poll(&mut own),
        None => Poll::Pending,
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_polled_once_for_each_wake_which_reaches_the_latest_task() {
        let [mut first, mut second, mut filter] = [(); 3].map(|()| WakeFilter::new());
        let waker_of = |it: &mut WakeFilter| {
            it.context_if_woken(&Context::from_waker(Waker::noop())).map(|it| it.waker().clone())
        };
        let tasks = [&mut first, &mut second].map(|it| waker_of(it).expect("it is new"));
        let [old_task, task] = tasks.each_ref().map(Context::from_waker);
        let source = filter.context_if_woken(&old_task).expect("it is new").waker().clone();
        assert!(filter.context_if_woken(&task).is_none());
        source.wake();
        assert!(waker_of(&mut first).is_none() && waker_of(&mut second).is_some());
        assert!(filter.context_if_woken(&task).is_some());
        assert!(filter.context_if_woken(&task).is_none());
    }
}
