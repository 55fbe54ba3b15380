//! What the tests of real nodes share.

use embed::{Handle, Node, Replicable, replicate};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Directories and addresses for nodes 1 to 4.
pub(crate) struct Hosts {
    pub(crate) home: tempfile::TempDir,
    pub(crate) addresses: Vec<String>,
}

impl Hosts {
    pub(crate) fn new() -> Self {
        // Each test has a loopback address of its own, so that nobody takes the port of a node that is down.
        static TESTS: AtomicU8 = AtomicU8::new(1);
        let host = format!(
            "127.77.{}.{}:0",
            std::process::id() % 256,
            TESTS.fetch_add(1, Ordering::Relaxed)
        );
        let listeners = [(); 4].map(|()| TcpListener::bind(&host).unwrap());
        let addresses = listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
        Self { home: tempfile::tempdir().unwrap(), addresses }
    }

    pub(crate) fn data(&self, node: u64) -> PathBuf {
        self.home.path().join(node.to_string())
    }

    pub(crate) async fn start<M: Replicable>(&self, node: u64, founders: usize) -> Node<M> {
        replicate(self.data(node)).founder(node, &self.addresses[..founders]).start().await.unwrap()
    }

    /// Three nodes that have all joined, and agree on their feature level.
    pub(crate) async fn three<M: Replicable>(&self) -> Vec<Node<M>> {
        let nodes = vec![self.start(1, 3).await, self.start(2, 3).await, self.start(3, 3).await];
        all_have_met(&nodes[0]).await;
        nodes
    }
}

/// Waits until the leader has heard from every member. One that is still bootstrapping needs all others to answer.
pub(crate) async fn all_have_met<M: Replicable>(node: &Node<M>) {
    until("all have met", async || {
        let Ok(status) = node.client().admin().agreement().await else { return false };
        status.agreement.level == status.level_max
            && status.members.iter().all(|it| it.level.is_some())
    })
    .await;
}

/// Waits until the cluster has all features of this build.
pub(crate) async fn upgraded<M: Replicable>(node: Node<M>) -> Node<M> {
    all_have_met(&node).await;
    node
}

pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !is_so().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), wait).await.expect(what);
}

/// The position of the leader among `nodes`.
pub(crate) async fn leader_of<M: Replicable>(nodes: &[Node<M>]) -> usize {
    let mut leader = None;
    until("one leads", async || {
        leader = nodes.iter().position(|node| node.leadership().is_some());
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

pub(crate) async fn transfer_to<M: Replicable>(node: &Node<M>) {
    until("it leads", async || node.client().admin().transfer(Some(node.id())).await.is_ok()).await;
}

pub(crate) fn impatient<M: Replicable>(handle: &Handle<M>) -> Handle<M> {
    Handle::new(handle.client().with_timeout(Duration::from_secs(3))).unwrap()
}
