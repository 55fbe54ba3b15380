//! What a user's code sees of a simulated run. Next: `app`, which runs it.

use super::world::{SharedWorld, options_with_clock};
use crate::support::streams::Stream;
use crate::trace::Party;
use crate::worlds::real_nodes::course::POLL_INTERVAL_US;
use crate::worlds::real_nodes::pause::pause_us;
use client::{Client, Options};
use madsim_tokio::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Your code's handle on the simulated cluster. Clones share their state.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(super) shared: SharedWorld,
    origin: Instant,
    clients: Arc<AtomicU64>,
    pub(super) is_repaired: Arc<AtomicBool>,
}

impl Cluster {
    pub(super) fn new(shared: &SharedWorld) -> Self {
        Self {
            shared: shared.clone(),
            origin: Instant::now(),
            clients: Arc::default(),
            is_repaired: Arc::default(),
        }
    }

    /// The seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.shared.lock().scenario.seed
    }

    /// The nodes' addresses, for [`Client::connect`].
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.shared.addresses()
    }

    /// Client options that use the run's entropy and clock. Each call returns a different seed.
    #[must_use]
    pub fn options(&self) -> Options {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        let seed = Some(Stream::of(self.seed(), "application's client", number).next_u64());
        Options { timeout: self.call_timeout(), seed, ..options_with_clock(self.origin, 0) }
    }

    /// How long a client waits for an answer.
    pub(crate) fn call_timeout(&self) -> Duration {
        let scenario = &self.shared.lock().scenario;
        let needed_ms =
            if scenario.has_applications() { scenario.workload.request_timeout_ms } else { 0 };
        Duration::from_millis(needed_ms.max(2_000))
    }

    /// Connects with [`options`](Self::options), retrying until it succeeds.
    pub async fn connect(&self) -> Client {
        loop {
            if let Some(client) = self.shared.connect(self.options()).await {
                return client;
            }
        }
    }

    /// A named stream of random numbers for your code; it is the same in every run of the seed.
    #[must_use]
    pub fn stream(&self, name: &str) -> Stream {
        Stream::new(self.seed(), &format!("application's {name}"))
    }

    /// Simulated time since the run began.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Whether the faults are over.
    #[must_use]
    pub fn is_repaired(&self) -> bool {
        self.is_repaired.load(Ordering::Relaxed)
    }

    /// Waits until the faults are over and everything is repaired.
    pub async fn repaired(&self) {
        while !self.is_repaired() {
            pause_us(POLL_INTERVAL_US).await;
        }
    }

    /// Writes your own line of text to the human-readable trace.
    pub fn note(&self, who: &str, what: &str) {
        self.shared.lock().trace_text(Party::Program(who.to_owned()), format_args!("{what}"));
    }
}
