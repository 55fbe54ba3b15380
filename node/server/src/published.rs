//! A value that tasks can wait on. Unlike tokio's watch channel, it wakes them in a deterministic order.

use std::sync::{Mutex, PoisonError};
use tokio::sync::Notify;

/// The latest value of something that changes.
#[derive(Default, Debug)]
pub struct Published<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T: Clone + PartialEq> Published<T> {
    /// The current value.
    pub fn get(&self) -> T {
        self.value.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the value, and wakes the waiters if it differs.
    pub fn set(&self, value: T) {
        let mut current = self.value.lock().unwrap_or_else(PoisonError::into_inner);
        if *current != value {
            *current = value;
            self.changed.notify_waiters();
        }
    }

    /// Waits for a value that `select` accepts. Brief values may be skipped.
    pub async fn wait_for<U>(&self, select: impl Fn(T) -> Option<U>) -> U {
        loop {
            let changed = self.changed.notified();
            if let Some(selected) = select(self.get()) {
                return selected;
            }
            changed.await;
        }
    }
}
