//! What the tests of real nodes share.

use embed::{Node, Replicable, replicate};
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
}

pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !is_so().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), wait).await.expect(what);
}
