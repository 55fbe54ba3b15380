//! What both workloads share: two versions of a value, the life of a node, and an operator.

use super::clients::pause;
use client::admin::Term;
use embed::{Handle, Node, Replicable, replicate};
use serde::{Deserialize, Serialize};
use sim::app::{Cluster, Host, ServiceError};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

pub(super) const UNPOISONED: &str = "a panic ends the run";

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Old {
    number: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct New {
    number: u64,
    #[serde(default)]
    tags: HashSet<u64>,
    #[serde(default)]
    rule: Rule,
}

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
enum Rule {
    #[default]
    Any,
    And(Box<Rule>, u8),
}

impl From<u64> for Old {
    fn from(number: u64) -> Self {
        Self { number }
    }
}

impl From<u64> for New {
    fn from(number: u64) -> Self {
        // Now and then on either side of each limit on nesting.
        let depth = if number % 23 == 22 { number % 70 } else { 0 };
        let rule = (0..depth).fold(Rule::Any, |rule, _| Rule::And(rule.into(), 0));
        Self { number, tags: (0..number % 5).collect(), rule }
    }
}

impl From<Old> for u64 {
    fn from(value: Old) -> Self {
        value.number
    }
}

impl From<New> for u64 {
    fn from(value: New) -> Self {
        value.number
    }
}

pub(super) type Leaders = Arc<Mutex<BTreeMap<Term, u64>>>;

/// Runs a node with `work` beside it until it is asked to stop, and checks that no term has two leaders.
pub(super) async fn serve<M: Replicable>(
    host: &Host,
    leaders: &Leaders,
    work: impl AsyncFnOnce(&Node<M>),
) -> Result<(), ServiceError> {
    let node =
        replicate::<M>("data").founder(host.number(), &host.cluster().addresses()).start().await?;
    let leadership = async {
        let mut known = None;
        loop {
            known = node.leadership_changed(known).await;
            assert_eq!(
                known
                    .and_then(|term| leaders.lock().expect(UNPOISONED).insert(term, host.number())),
                None,
                "{known:?}"
            );
        }
    };
    tokio::select! {
        biased;
        () = host.stop_requested() => {}
        _ = node.stopped() => {}
        () = leadership => {}
        () = work(&node) => {}
    }
    node.shutdown().await?;
    assert_eq!(node.leadership(), None);
    Ok(())
}

pub(super) async fn retry<T, E, F: Future<Output = Result<T, E>>>(call: impl Fn() -> F) -> T {
    loop {
        if let Ok(value) = call().await {
            return value;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Connects, and transfers leadership now and then until the faults are over.
pub(super) async fn operate<M: Replicable>(cluster: &Cluster) -> Handle<M> {
    let (client, mut stream) = (cluster.connect().await, cluster.stream("transfers"));
    while !cluster.is_repaired() {
        pause(&mut stream, 3_000).await;
        drop(client.admin().transfer(None).await);
    }
    Handle::new(client).expect("the cluster replicates this machine")
}
