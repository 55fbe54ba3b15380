//! The state of all links: cuts, lag and latency.
//!
//! Owns no socket. A link has one direction. Data on a cut link waits silently, as in TCP, until one end gives up.
//! Next: `proxy`, which consults the links for every chunk of bytes that it forwards.

use crate::scenario::cuts::Endpoint;
use crate::scenario::{LatencyDistribution, Network};
use crate::support::streams::{MILLION, Stream};
use crate::worlds::real_nodes::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// TCP's minimum retransmission timeout.
const RESEND_AFTER: Duration = Duration::from_millis(200);
/// Highest latency after the fault phase has ended, in microseconds.
const HEALED_LATENCY_US_MAX: u64 = 2_000;

/// A growing delay on a node's incoming traffic.
#[derive(Clone, Copy, Debug)]
struct InboundDelay {
    since: Instant,
    by: Duration,
    until: Instant,
}

#[derive(Debug)]
struct State {
    network: Network,
    stream: Stream,
    cut: BTreeSet<(Endpoint, Endpoint)>,
    lags: BTreeMap<u64, InboundDelay>,
    /// How often the connections between two endpoints were reset. The key has the smaller endpoint first.
    resets: BTreeMap<(Endpoint, Endpoint), u64>,
    /// Number of chunks of bytes that the proxy has forwarded.
    pieces: u64,
}

/// The fault state of all network links between nodes and clients.
#[derive(Debug)]
pub(super) struct Links {
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

impl Links {
    /// Creates the links, with none cut or lagging.
    pub(super) fn new(seed: u64, network: &Network) -> Self {
        let state = State {
            network: network.clone(),
            stream: Stream::new(seed, "links"),
            cut: BTreeSet::new(),
            lags: BTreeMap::new(),
            resets: BTreeMap::new(),
            pieces: 0,
        };
        Self { state: Mutex::new(state), changed: watch::Sender::new(()) }
    }

    /// The earliest arrival time of a chunk of bytes sent now.
    pub(super) fn draw_arrival_time(&self, from: Endpoint, to: Endpoint) -> Instant {
        let now = Instant::now();
        let State { network, stream, lags, pieces, .. } = &mut *lock(&self.state);
        *pieces += 1;
        let mut way_us = network.draw_way_us(None, stream);
        if stream.chance(network.straggler_ppm.min(MILLION)) {
            way_us += stream.between(0, network.straggler_us_max);
        }
        let mut due = now + Duration::from_micros(way_us);
        if stream.chance(network.loss_ppm) {
            due += RESEND_AFTER;
        }
        if let (Endpoint::Node(_), Endpoint::Node(to)) = (from, to)
            && let Some(lag) = lags.get(&to).filter(|lag| now < lag.until)
        {
            due += lag.by.min(now - lag.since);
        }
        due
    }

    /// Number of chunks of bytes sent over all links so far.
    pub(super) fn chunks_sent(&self) -> u64 {
        lock(&self.state).pieces
    }

    fn is_cut(&self, from: Endpoint, to: Endpoint) -> bool {
        lock(&self.state).cut.contains(&(from, to))
    }

    /// Waits until the link from `from` to `to` is not cut.
    pub(super) async fn wait_until_uncut(&self, from: Endpoint, to: Endpoint) {
        let mut changed = self.changed.subscribe();
        while self.is_cut(from, to) && changed.changed().await.is_ok() {}
    }

    /// How often the connections between two endpoints were reset so far.
    pub(super) fn reset_count(&self, one: Endpoint, other: Endpoint) -> u64 {
        lock(&self.state).resets.get(&ordered_pair(one, other)).copied().unwrap_or(0)
    }

    /// Waits until the connections between two endpoints have been reset more than `before` times.
    pub(super) async fn until_reset(&self, one: Endpoint, other: Endpoint, before: u64) {
        let mut changed = self.changed.subscribe();
        while self.reset_count(one, other) == before && changed.changed().await.is_ok() {}
    }

    /// Cuts a link.
    pub(super) fn cut(&self, from: Endpoint, to: Endpoint) {
        lock(&self.state).cut.insert((from, to));
    }

    /// Resets the connections between two endpoints, as a restarted firewall does.
    pub(super) fn reset(&self, one: Endpoint, other: Endpoint) {
        *lock(&self.state).resets.entry(ordered_pair(one, other)).or_default() += 1;
        self.changed.send_replace(());
    }

    /// Repairs the links that match the predicate.
    pub(super) fn repair_where(&self, is_meant: impl Fn(Endpoint, Endpoint) -> bool) {
        lock(&self.state).cut.retain(|(from, to)| !is_meant(*from, *to));
        self.changed.send_replace(());
    }

    /// Starts delaying the traffic from other nodes to `node`.
    pub(super) fn lag(&self, node: u64, by: Duration, lasts: Duration) {
        let since = Instant::now();
        lock(&self.state).lags.insert(node, InboundDelay { since, by, until: since + lasts });
    }

    /// Ends the delay of the traffic to `node`.
    pub(super) fn end_lag(&self, node: u64) {
        lock(&self.state).lags.remove(&node);
    }

    /// Ends all cuts, lag and loss, and caps the latency.
    pub(super) fn repair(&self) {
        self.repair_where(|_, _| true);
        let State { network, lags, .. } = &mut *lock(&self.state);
        lags.clear();
        (network.loss_ppm, network.straggler_ppm) = (0, 0);
        network.shape = LatencyDistribution::Uniform;
        network.latency_us_min = network.latency_us_min.min(HEALED_LATENCY_US_MAX / 2);
        network.latency_us_max = network.latency_us_max.min(HEALED_LATENCY_US_MAX);
    }
}

fn ordered_pair(one: Endpoint, other: Endpoint) -> (Endpoint, Endpoint) {
    (one.min(other), one.max(other))
}
