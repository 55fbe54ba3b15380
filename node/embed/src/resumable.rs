//! Lets a call make progress although its caller cancels every wait for it.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};

type Call<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A call that outlasts a cancelled wait, and is cancelled when this is dropped.
// The mutex is never locked; it makes this `Sync`.
pub(crate) struct Resumable<T>(Option<Mutex<Call<T>>>);

impl<T> fmt::Debug for Resumable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Resumable").finish_non_exhaustive()
    }
}

impl<T> Resumable<T> {
    pub(crate) const IDLE: Self = Self(None);

    /// Waits for the call in progress, or else for the one that `start` makes.
    pub(crate) async fn resume_or(&mut self, start: impl FnOnce() -> Call<T>) -> T {
        let call = self.0.get_or_insert_with(|| Mutex::new(start()));
        let result = call.get_mut().unwrap_or_else(PoisonError::into_inner).await;
        self.0 = None;
        result
    }
}
