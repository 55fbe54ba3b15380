//! Measures how late this machine wakes a thread that does no work. No system's latency can be steadier than that.

use crate::sample::{Latencies, Metrics};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(3);

/// Dropping it ends its thread.
pub struct JitterMeter {
    stop: Sender<()>,
    thread: JoinHandle<Latencies>,
}

impl JitterMeter {
    pub fn start() -> Self {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            // The schedule is fixed, so a pause counts against every wake-up that it delays.
            let (mut delays, mut due) = (Latencies::new(), Instant::now());
            while stopped.recv_timeout(due - Instant::now()) == Err(RecvTimeoutError::Timeout) {
                delays.record(due.elapsed());
                due += INTERVAL;
            }
            delays
        });
        Self { stop, thread }
    }

    pub fn finish(self) -> Metrics {
        drop(self.stop);
        let metrics = self.thread.join().expect("the thread only sleeps").metrics();
        metrics.into_iter().map(|(name, value)| (format!("wakeup_{name}"), value)).collect()
    }
}
