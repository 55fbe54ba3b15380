//! Edges: where connections run, so that sockets, TLS and the decoding of frames take no time from the event loop.
//!
//! Clients are spread over several edges, and peers have one of their own. Each is a thread; in the simulator it is a
//! group of tasks. Both directions are batched: an edge hands the loop all that it has read in one round, and the loop
//! wakes an edge once per turn. Never orders requests: only the loop gives positions. A node without threads has a
//! single edge, whose tasks share the loop's thread and need no hand-over.
//!
//! Next: `listener` and `dialer` for the tasks, `outbound` for the way out, `executor` for the threads.

#[cfg_attr(feature = "sim", path = "edge/simulated.rs")]
mod executor;

use crate::net::connection::Inbound;
use crate::net::outbound::{DeferredWakes, Outbound};
use crate::task::AbortOnDrop;
use engine::limits::bounds::network as bounds;
use executor::{EdgeThread, Executor};
use std::io;
use std::sync::Arc;
use std::task::Waker;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// How many times an edge yields when the node stops, so that its connections can write their queued bytes.
const YIELDS_AFTER_STOP: usize = 8;

/// One edge. Each of its connections holds a reference, so their number is its load.
#[derive(Debug)]
pub(crate) struct Edge {
    /// The way to the loop. It is closed when the node stops.
    pub(crate) inbox: mpsc::Sender<Inbound>,
    /// The writers for which the loop has queued bytes in this turn; `None` if they are woken at once.
    pub(crate) wakes: Option<Arc<DeferredWakes>>,
    executor: Executor,
}

/// All edges of a node. Dropping this ends their threads.
#[derive(Debug)]
pub(crate) struct Edges {
    pub(crate) clients: Vec<Arc<Edge>>,
    pub(crate) peers: Arc<Edge>,
    _running: Vec<(AbortOnDrop, EdgeThread)>,
}

impl Edges {
    /// Starts `threads` edges for clients and one for peers, which all deliver to the loop's `inbox`.
    pub(crate) fn start(threads: usize, inbox: mpsc::Sender<Inbound>) -> Self {
        if threads == 0 {
            let edge = Arc::new(Edge { inbox, wakes: None, executor: Executor::default() });
            return Self { clients: vec![edge.clone()], peers: edge, _running: Vec::new() };
        }
        let mut running = Vec::new();
        let mut start = |name: String| {
            let (executor, thread) = Executor::start(name);
            let (events, gathered) = mpsc::channel(bounds::INBOX_BATCHES_MAX.get());
            running.push((AbortOnDrop(executor.spawn(hand_over(gathered, inbox.clone()))), thread));
            Arc::new(Edge { inbox: events, wakes: Some(Arc::default()), executor })
        };
        let clients = (0..threads).map(|number| start(format!("edge-{number}"))).collect();
        let peers = start("edge-peers".to_owned());
        Self { clients, peers, _running: running }
    }

    /// Peers come first: a commit waits for them.
    fn all(&self) -> impl Iterator<Item = &Arc<Edge>> {
        std::iter::once(&self.peers).chain(&self.clients)
    }

    /// Ends a turn of the loop.
    pub(crate) fn wake_writers(&self) {
        self.all().for_each(|edge| edge.wake_writers());
    }

    /// Gives all connections a last chance to write.
    pub(crate) async fn flush(&self) {
        for edge in self.all() {
            let yields = edge.spawn(async {
                for _ in 0..YIELDS_AFTER_STOP {
                    tokio::task::yield_now().await;
                }
            });
            // A failure means that the edge has ended.
            let _ = yields.await;
        }
    }
}

impl Edge {
    /// The edge with the fewest connections.
    pub(crate) fn least_loaded(edges: &[Arc<Self>]) -> &Arc<Self> {
        edges.iter().min_by_key(|edge| Arc::strong_count(edge)).expect("a node has an edge")
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.executor.spawn(task)
    }

    /// Completes when a connection of this edge has to end: it is aborted, or the node stops.
    pub(crate) async fn wait_until_dropped(&self, outbound: &Outbound) {
        client::poll_when_woken(async {
            tokio::select! {
                biased;
                () = outbound.wait_until_aborted() => {}
                () = self.inbox.closed() => {}
            }
        })
        .await;
    }

    /// Has this edge watch a socket in place of the edge that did.
    pub(crate) fn adopt(&self, socket: &mut TcpStream) -> io::Result<()> {
        self.executor.adopt(socket)
    }

    /// Wakes all writers that have got bytes, by one message to the edge: to wake a task from another thread costs a
    /// system call.
    pub(crate) fn wake_writers(&self) {
        let wakers = self.wakes.as_ref().map(|wakes| wakes.take()).unwrap_or_default();
        if !wakers.is_empty() {
            self.spawn(async { wakers.into_iter().for_each(Waker::wake) });
        }
    }
}

/// Passes an edge's events on to the loop, in their order. This task runs after the connections that were ready together
/// with the one that woke it, so one hand-over has the events of all of them.
async fn hand_over(mut events: mpsc::Receiver<Inbound>, inbox: mpsc::Sender<Inbound>) {
    loop {
        let mut batch = Vec::new();
        let count = events.recv_many(&mut batch, bounds::TURN_INPUTS_MAX.get()).await;
        if count == 0 || inbox.send(Inbound::Batch(batch)).await.is_err() {
            return;
        }
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests;
