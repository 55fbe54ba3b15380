//! Detects a run that hangs.
//!
//! Owns a sweep's only real-time limit, and the thread that checks it. An engine step that never returns leaves no
//! outcome, so its seed would stay unknown. Never influences a run. Next: `cli::run`, which handles the alarm.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

/// Number of checks per timeout period.
const CHECKS_PER_TIMEOUT: u32 = 16;

/// The runs in progress by seed, each with the number of checks that have seen it. Unlike elapsed time, that number does
/// not grow while the whole process is suspended.
type Runs = Mutex<BTreeMap<u64, u32>>;

/// Watches runs until it is dropped.
#[derive(Debug)]
pub struct Watchdog {
    begun: Arc<Runs>,
}

impl Watchdog {
    /// Calls `alarm` with the seed of the first run that takes longer than `patience`.
    #[must_use]
    pub fn new(patience: Duration, alarm: impl FnOnce(u64) + Send + 'static) -> Self {
        let begun = Arc::new(Runs::default());
        let watched = Arc::downgrade(&begun);
        thread::spawn(move || {
            while let Some(begun) = watched.upgrade() {
                let late = lock(&begun).iter_mut().find_map(|(seed, checks)| {
                    *checks += 1;
                    (*checks > CHECKS_PER_TIMEOUT).then_some(*seed)
                });
                if let Some(seed) = late {
                    return alarm(seed);
                }
                drop(begun);
                thread::sleep(patience / CHECKS_PER_TIMEOUT);
            }
        });
        Self { begun }
    }

    /// Calls `run`, and raises the alarm with `seed` if it exceeds the time limit.
    pub fn watch<T>(&self, seed: u64, run: impl FnOnce() -> T) -> T {
        lock(&self.begun).insert(seed, 0);
        let result = run();
        lock(&self.begun).remove(&seed);
        result
    }
}

fn lock(begun: &Runs) -> MutexGuard<'_, BTreeMap<u64, u32>> {
    begun.lock().expect("the lock is not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_run_that_does_not_end_is_told_by_its_seed() {
        let (alarm, alarms) = mpsc::channel();
        let watchdog = Watchdog::new(Duration::from_millis(1), move |seed| {
            alarm.send(seed).expect("somebody waits");
        });
        // This run blocks until the watchdog raises its alarm.
        let told = watchdog.watch(7, || alarms.recv_timeout(Duration::from_secs(60)));
        assert_eq!(told, Ok(7));
        assert!(lock(&watchdog.begun).is_empty(), "a run that has ended raises no alarm");
    }
}
