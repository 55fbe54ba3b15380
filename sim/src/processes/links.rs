//! The state of all links: cuts, lag and latency.
//!
//! Owns no socket. A link has one direction. Data on a cut link waits silently, as in TCP, until one end gives up.
//! Next: `proxy`, which consults the links for every piece that it forwards.

use crate::scenario::{Network, Shape};
use crate::streams::{MILLION, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// TCP's minimum retransmission timeout.
const RESEND_AFTER: Duration = Duration::from_millis(200);
/// Highest latency after the repair, in microseconds.
const HEALED_LATENCY_US_MAX: u64 = 2_000;

/// Who is at the end of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum End {
    /// A node, by its number.
    Node(u64),
    /// A client, by its number.
    Client(u64),
}

/// A growing delay on a node's incoming traffic.
#[derive(Clone, Copy, Debug)]
struct Lag {
    since: Instant,
    by: Duration,
    until: Instant,
}

#[derive(Debug)]
struct State {
    network: Network,
    stream: Stream,
    cut: BTreeSet<(End, End)>,
    lags: BTreeMap<u64, Lag>,
    /// How often the connections between two ends, the lesser first, were reset.
    resets: BTreeMap<(End, End), u64>,
    /// Pieces that were passed on.
    pieces: u64,
}

/// All links of a run.
#[derive(Debug)]
pub(super) struct Links {
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

impl Links {
    /// Links that all work.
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

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// The earliest arrival time of a piece sent now.
    pub(super) fn due(&self, from: End, to: End) -> Instant {
        let now = Instant::now();
        let mut state = self.lock();
        state.pieces += 1;
        let loss_ppm = state.network.loss_ppm;
        let (straggler_ppm, straggler_us_max) =
            (state.network.straggler_ppm.min(MILLION), state.network.straggler_us_max);
        let State { network, stream, .. } = &mut *state;
        let mut way_us = network.draw_way_us(None, stream);
        if state.stream.chance(straggler_ppm) {
            way_us += state.stream.between(0, straggler_us_max);
        }
        let mut due = now + Duration::from_micros(way_us);
        if state.stream.chance(loss_ppm) {
            due += RESEND_AFTER;
        }
        match (from, to) {
            (End::Node(_), End::Node(to)) => due + state.lag(to, now),
            _ => due,
        }
    }

    /// Number of pieces sent so far.
    pub(super) fn pieces(&self) -> u64 {
        self.lock().pieces
    }

    fn is_cut(&self, from: End, to: End) -> bool {
        self.lock().cut.contains(&(from, to))
    }

    /// Waits until a link works.
    pub(super) async fn works(&self, from: End, to: End) {
        let mut changed = self.changed.subscribe();
        while self.is_cut(from, to) && changed.changed().await.is_ok() {}
    }

    /// How often the connections between two ends were reset so far.
    pub(super) fn resets(&self, one: End, other: End) -> u64 {
        self.lock().resets.get(&pair(one, other)).copied().unwrap_or(0)
    }

    /// Waits until the connections between two ends are reset once more.
    pub(super) async fn is_reset(&self, one: End, other: End, before: u64) {
        let mut changed = self.changed.subscribe();
        while self.resets(one, other) == before && changed.changed().await.is_ok() {}
    }

    fn notify(&self) {
        self.changed.send_replace(());
    }

    /// Cuts a link.
    pub(super) fn cut(&self, from: End, to: End) {
        if from != to {
            self.lock().cut.insert((from, to));
        }
    }

    /// Resets the connections between two ends, as a restarted firewall does.
    pub(super) fn reset(&self, one: End, other: End) {
        *self.lock().resets.entry(pair(one, other)).or_default() += 1;
        self.notify();
    }

    /// Repairs the links that match the predicate.
    pub(super) fn repair_where(&self, is_meant: impl Fn(End, End) -> bool) {
        self.lock().cut.retain(|(from, to)| !is_meant(*from, *to));
        self.notify();
    }

    /// Starts delaying the traffic from other nodes to `node`.
    pub(super) fn lag(&self, node: u64, by: Duration, lasts: Duration) {
        let since = Instant::now();
        self.lock().lags.insert(node, Lag { since, by, until: since + lasts });
    }

    /// A node hears the others without lag again.
    pub(super) fn catch_up(&self, node: u64) {
        self.lock().lags.remove(&node);
    }

    /// Ends all cuts, lag and loss, and caps the latency.
    pub(super) fn repair(&self) {
        {
            let state = &mut *self.lock();
            state.cut.clear();
            state.lags.clear();
            let network = &mut state.network;
            (network.loss_ppm, network.straggler_ppm) = (0, 0);
            network.shape = Shape::Uniform;
            network.latency_us_min = network.latency_us_min.min(HEALED_LATENCY_US_MAX / 2);
            network.latency_us_max = network.latency_us_max.min(HEALED_LATENCY_US_MAX);
        }
        self.notify();
    }
}

impl State {
    fn lag(&self, node: u64, now: Instant) -> Duration {
        match self.lags.get(&node) {
            Some(lag) if now < lag.until => lag.by.min(now - lag.since),
            Some(_) | None => Duration::ZERO,
        }
    }
}

fn pair(one: End, other: End) -> (End, End) {
    (one.min(other), one.max(other))
}
