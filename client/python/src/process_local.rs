//! Protection against `fork`, which copies the client's locks but not the thread that may hold them.

use crate::error::Error;
use posthaste::ErrorKind;
use std::process;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A value that a child process can neither use nor drop.
pub(crate) struct ProcessLocal<T> {
    owner: u32,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { owner: process::id(), value: Some(value) }
    }

    pub(crate) fn get(&self) -> Result<&T, Error> {
        self.value.as_ref().filter(|_| self.owner == process::id()).ok_or_else(|| {
            let owner = self.owner;
            let message = format!(
                "this connection belongs to process {owner}, and cannot be used after fork(); call \
                 posthaste.connect() in the child process"
            );
            Error::new(ErrorKind::Closed, message)
        })
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.owner != process::id() {
            std::mem::forget(self.value.take());
        }
    }
}

/// Never run Python code under such a lock: it could yield the GIL to a thread that then waits for the lock.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
