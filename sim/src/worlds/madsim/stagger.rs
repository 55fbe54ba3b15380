//! Starts calls of the client library while its earlier ones are being retried. Random pauses seldom hit those moments.

use super::client_beliefs::Retries;
use crate::support::streams::Stream;
use crate::worlds::real_nodes::lock;
use crate::worlds::real_nodes::pause::pause_us;
use engine::probes::Probe;
use madsim_tokio::select;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Most pauses of one client that a retry cuts short. A client without a leader retries a hundred times a second.
const EARLY_CALLS_MAX: u32 = 50;
/// Longest delay from the start of a retry to the call; the library backs off for about as long.
const OFFSET_US_MAX: u64 = 20_000;
/// Longest pause within a pipeline: the few round trips in which a refused publish is repeated.
const PIPELINE_PAUSE_US_MAX: u64 = 30_000;

/// Chooses when one client starts its calls.
pub(super) struct Stagger {
    retries: Retries,
    stream: Mutex<Stream>,
    early_calls: AtomicU32,
}

impl Stagger {
    pub(super) fn new(seed: u64, client: u64, retries: Retries) -> Self {
        let stream = Mutex::new(Stream::of(seed, "stagger", client));
        Self { retries, stream, early_calls: AtomicU32::new(0) }
    }

    /// Pauses for this long, or until just after a client of this host begins to retry.
    pub(super) async fn pause_until_retry(&self, span_us: u64) {
        let retry = self.retries.of_this_host();
        select! {
            biased;
            () = pause_us(span_us) => return,
            () = retry.notified(), if self.early_calls.load(Relaxed) < EARLY_CALLS_MAX => {}
        }
        self.early_calls.fetch_add(1, Relaxed);
        Probe("a call is aimed at a retry of its client").hit();
        let offset_us = lock(&self.stream).skewed(0, OFFSET_US_MAX);
        pause_us(offset_us).await;
    }

    /// Pauses before some calls of a pipeline.
    pub(super) async fn pause_within_pipeline(&self) {
        let span_us = {
            let stream = &mut *lock(&self.stream);
            stream.one_in(2).then(|| stream.between(0, PIPELINE_PAUSE_US_MAX))
        };
        if let Some(span_us) = span_us {
            self.pause_until_retry(span_us).await;
        }
    }
}
