//! Cancels calls whose result is no longer wanted, such as the gateway's calls for an HTTP client that has
//! disconnected.
//!
//! A withdrawn call ends as if it had timed out: an unsent request is never sent, and a sent one is not retried. Only a
//! receive that was sent still gets its answer, so that its messages can be given back. Next: `driver`.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;

/// A cancellation token that ends calls before their deadline; see
/// [`Client::with_cancellation`](crate::Client::with_cancellation).
#[derive(Clone, Debug, Default)]
pub struct Withdrawal(Arc<WithdrawalState>);

#[derive(Debug, Default)]
struct WithdrawalState {
    is_withdrawn: AtomicBool,
    /// Channels that wake the background task of each client that may have calls to cancel.
    drivers: Mutex<Vec<mpsc::Sender<()>>>,
    guards: Mutex<Vec<Box<dyn Any + Send>>>,
}

impl Withdrawal {
    /// Cancels all current and future calls that use this token.
    pub fn withdraw(&self) {
        self.0.is_withdrawn.store(true, Ordering::Release);
        for driver in self.lock_drivers().drain(..) {
            // Errors are harmless: a full channel already holds a wake-up, and a closed one means that the driver has
            // ended.
            let _ = driver.try_send(());
        }
    }

    /// Whether [`withdraw`](Self::withdraw) was called.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.0.is_withdrawn.load(Ordering::Acquire)
    }

    /// Keeps `guard` until this token is dropped, and no client holds a large command that was sent with it.
    #[doc(hidden)]
    pub fn hold(&self, guard: impl Any + Send) {
        self.0.guards.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(guard));
    }

    pub(crate) fn register(&self, driver: &mpsc::Sender<()>) {
        let mut drivers = self.lock_drivers();
        if !drivers.iter().any(|known| known.same_channel(driver)) {
            drivers.push(driver.clone());
        }
    }

    fn lock_drivers(&self) -> MutexGuard<'_, Vec<mpsc::Sender<()>>> {
        self.0.drivers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
