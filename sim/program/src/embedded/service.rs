//! What both workloads share: two versions of a value, and the life of a node.

use client::admin::Term;
use embed::{Node, Replicable, replicate};
use serde::{Deserialize, Serialize};
use sim::app::{Host, ServiceError};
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
    // A simulated host has its directory already, which for a spare is that of a node that waits to be added.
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
