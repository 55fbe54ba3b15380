//! A client's options, and its view of the cluster.

use engine::ids::{ClusterId, NodeId, Term};
use engine::limits;
use engine::wire::client::Health;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A client's configuration.
#[derive(Clone)]
pub struct Options {
    /// Deadline of every call that sets none of its own. Default 10 s.
    pub timeout: Duration,
    /// How long [`Client::connect`](crate::Client::connect) looks for a node. Default 5 s. Raise it to wait for a
    /// cluster that is starting: `connect` retries even while every address refuses the connection.
    pub connect_timeout: Duration,
    /// The maximum number of commands in flight, 1 to 4,096. Default 1,024. Further commands wait.
    pub window: usize,
    /// The only cluster to talk to; `None` accepts whichever cluster answers first.
    pub cluster: Option<ClusterId>,
    /// Seeds ids and jitter. `None`, the default, asks the operating system; only a simulation gives a seed, as two
    /// clients with one seed may generate the same message ids.
    pub seed: Option<u64>,
    /// The wall clock, in milliseconds since 1970-01-01 UTC. Provides the `sent_at` timestamps of messages until a node
    /// has reported the cluster time.
    pub now_millis: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
            window: 1_024,
            cluster: None,
            seed: None,
            now_millis: Arc::new(system_millis),
        }
    }
}

impl Options {
    /// The `window` option, clamped to its valid range.
    pub(crate) fn max_commands_in_flight(&self) -> usize {
        self.window.clamp(1, limits::bounds::SESSION_WINDOW.get())
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("window", &self.window)
            .field("cluster", &self.cluster)
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}

fn system_millis() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The cluster as a client sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cluster {
    /// The cluster's id; `None` until a node has answered.
    pub cluster: Option<ClusterId>,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The highest Raft term that the client has seen.
    pub term: Term,
    /// Every member, ordered by node number.
    pub nodes: Vec<Node>,
}

/// A member as a client sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The member's node number.
    pub node: NodeId,
    /// The member's `host:port`, as reported by the cluster.
    pub address: String,
    /// Whether this member is the leader.
    pub leader: bool,
    /// Whether this client has a working connection to it.
    pub connected: bool,
    /// The member's health, from the newest view that a node reported.
    pub health: Health,
}
