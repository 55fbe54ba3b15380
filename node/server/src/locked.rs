//! State that the edges share. A lock is never held across an `await`.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A mutex that ignores poisoning: a request that panics must not take all later ones with it.
#[derive(Debug, Default)]
pub struct Locked<T>(Mutex<T>);

impl<T> Locked<T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
