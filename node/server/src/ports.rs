//! A node's interfaces to the outside world, which a simulator can replace.
//!
//! Time comes from `tokio::time`, which madsim replaces; everything that it cannot replace is here.
//! Next: `disk` and `clock` for the real ones.

use crate::disk::claims::DirectoryIdRegistry;
use crate::metrics::LoopTime;
use crate::monitor::{Monitor, Monitored};
use engine::api::Token;
use engine::engine::Status;
use engine::replica::Replica;
use engine::replica::driver::{Input, Output};
use engine::time::{Micros, Now};
use engine::wire::client::ClusterView;
use engine::wire::evidence::Condition;
use queues::{Queues, Reply};
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

pub use crate::disk::port::DiskPort;

/// A reading of the wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WallClockReading {
    /// Microseconds since 1970-01-01 UTC, as far as the clock knows.
    pub time: Micros,
    /// The maximum error of `time`.
    pub error: Micros,
}

/// The clocks that `tokio::time` does not provide. Timers are not included: the simulator replaces tokio's timers
/// directly.
pub trait ClockPort: Send + 'static {
    /// Reads the wall clock. It may jump; the cluster then follows the majority of the members' clocks.
    fn wall(&mut self) -> WallClockReading;

    /// Time since some moment before the node started, on a monotonic clock that keeps running during suspend. The
    /// engine measures durations with it: a leader that has slept must not believe that its lease is still valid.
    /// `None`, the default, falls back to `tokio::time::Instant`.
    fn since_boot(&mut self) -> Option<Duration> {
        None
    }

    /// Time since an arbitrary origin, on a monotonic clock that is never adjusted and keeps running during suspend. It
    /// extrapolates true time between samples from peers and time servers. `None`, the default, falls back to
    /// [`since_boot`](Self::since_boot).
    fn steady(&mut self) -> Option<Duration> {
        None
    }

    /// How long the calling thread has waited for a processor since its last call. Only metrics use it.
    #[doc(hidden)]
    fn take_scheduler_delay(&mut self) -> Micros {
        Micros::ZERO
    }
}

/// Callbacks that observe a node, for the simulator's oracles and for metrics.
pub trait Observer: Send + 'static {
    /// Called before the replica gets an input.
    fn on_input(&mut self, now: Now, input: &Input) {
        let _ = (now, input);
    }

    /// Called when a request begins to wait for `query`. Unlike [`on_input`](Self::on_input), also for the users of
    /// a secured cluster.
    #[doc(hidden)]
    fn on_watch(&mut self, token: Token, query: &[u8]) {
        let _ = (token, query);
    }

    /// Called before the driver performs an effect.
    fn on_output(&mut self, now: Now, output: &Output<Reply>) {
        let _ = (now, output);
    }

    /// Called with the current leader and the reachable members: at every change, and once per election timeout.
    fn on_view(&mut self, view: &ClusterView) {
        let _ = view;
    }

    /// Called along with [`on_view`](Self::on_view). `is_up` is false if the node receives messages from a leader but
    /// cannot connect to it.
    #[doc(hidden)]
    fn on_leader_link(&mut self, is_up: bool) {
        let _ = is_up;
    }

    /// Called when the node catches up or falls behind, and when a loss is proven or dismissed.
    #[doc(hidden)]
    fn on_condition(&mut self, condition: &Condition) {
        let _ = condition;
    }

    /// Called before each iteration of the driver's loop.
    #[doc(hidden)]
    fn on_loop_time(&mut self, loop_time: LoopTime) {
        let _ = loop_time;
    }

    /// Called after each iteration of the driver's loop, once its effects are performed; the replica may be inspected.
    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        let _ = (now, replica);
    }

    /// The log is recovered and the node is about to serve.
    fn on_open(&mut self, status: &Status) {
        let _ = status;
    }
}

/// Flow control: limits the bytes that the other end of a connection has not read yet.
pub trait FlowControlPort: Send + Sync + fmt::Debug + 'static {
    /// Completes when the connection opened by `caller` is writable, with the number of bytes that it accepts: 1 to
    /// `wanted`. The node writes them at once.
    fn room(&self, caller: SocketAddr, wanted: usize) -> WriteCreditFuture;
}

/// A future that resolves to the number of bytes that may be written.
pub type WriteCreditFuture = Pin<Box<dyn Future<Output = usize> + Send>>;

/// Completes when the node shall stop.
pub type Shutdown = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A node's interfaces to the outside world.
pub struct Ports<D, C> {
    /// The node's data directory.
    pub disk: D,
    /// The ids by which nodes recognise each other's data directories.
    pub claims: DirectoryIdRegistry,
    /// The node's wall clock.
    pub clock: C,
    /// The seed of all the node's randomness. Give a real node a fresh one at every start.
    pub seed: u64,
    /// A future that completes when the node must stop.
    pub shutdown: Shutdown,
    /// Simulated flow control; `None` on a real network, which has its own.
    pub window: Option<Arc<dyn FlowControlPort>>,
    /// Optional callbacks that observe the node.
    pub observer: Option<Box<dyn Observer>>,
}

impl<D, C> fmt::Debug for Ports<D, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").field("seed", &self.seed).finish_non_exhaustive()
    }
}

/// The ports of a node that serves a custom state machine; see [`run_machine`](crate::run_machine).
#[non_exhaustive]
pub struct MachinePorts<D, C> {
    /// The node's data directory.
    pub disk: D,
    /// The ids by which nodes recognise each other's data directories.
    pub claims: DirectoryIdRegistry,
    /// The node's wall clock.
    pub clock: C,
    /// The seed of all the node's randomness. Give a real node a fresh one at every start.
    pub seed: u64,
    /// A future that completes when the node must stop.
    pub shutdown: Shutdown,
    /// Simulated flow control; `None`, the default, on a real network.
    pub window: Option<Arc<dyn FlowControlPort>>,
    pub(crate) wake: Arc<Notify>,
    pub(crate) monitored: Option<Monitored>,
}

impl<D, C> MachinePorts<D, C> {
    /// Creates ports without simulated flow control.
    #[must_use]
    pub fn new(
        disk: D,
        claims: DirectoryIdRegistry,
        clock: C,
        seed: u64,
        shutdown: Shutdown,
    ) -> Self {
        Self {
            disk,
            claims,
            clock,
            seed,
            shutdown,
            window: None,
            wake: Arc::default(),
            monitored: None,
        }
    }

    /// A handle for the metrics and the health of the node that will run on these ports. It replaces an earlier one.
    pub fn monitor(&mut self) -> Monitor {
        let (monitor, monitored) = Monitor::new(self.wake.clone());
        self.monitored = Some(monitored);
        monitor
    }

    /// Connects a monitor that was made before these ports, with its way to make the loop turn.
    #[doc(hidden)]
    pub fn attach(&mut self, monitored: Monitored) {
        self.wake = monitored.wake.clone();
        self.monitored = Some(monitored);
    }
}

impl<D, C> fmt::Debug for MachinePorts<D, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachinePorts").field("seed", &self.seed).finish_non_exhaustive()
    }
}
