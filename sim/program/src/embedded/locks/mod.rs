//! The workload `locks`: nodes take turns with a lock, and write under its protection. A client that never dies cancels
//! its calls for another lock. An operator deposes holders, and finally restores a backup. Next: `ledger` and
//! `margins`, which judge.

mod ledger;
mod margins;
mod operator;
mod scratch;

use super::clients::{Value, pause};
use super::members::{operate, without_operator};
use super::service::{Leaders, New, Old, serve};
use embed::{Error, Handle, MapError, Operation, ReplicatedMap};
use ledger::Ledger;
use serde::{Deserialize, Serialize};
use sim::app::{Cluster, Host, Simulation};
use sim::outcome::Outcome;
use sim::scenario::Scenario;
use sim::trace::Trace;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than any run, so a lease that leaks stays.
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum Key {
    OfNodes,
    Guarded(u8),
    Scratch(u8),
    OfClient,
    OfOperator,
}

type Map<V> = ReplicatedMap<Key, V>;

pub(super) fn run(scenario: &Scenario, trace: Trace) -> Outcome {
    let (leaders, ledger) = (Leaders::default(), Ledger::new(scenario));
    let of_nodes = ledger.clone();
    let simulation = Simulation::service_in(without_operator(scenario), move |host| {
        embed::audit::enable(of_nodes.margins.observer(host.cluster()));
        let (leaders, ledger) = (leaders.clone(), of_nodes.clone());
        async move {
            if host.is_upgraded() {
                serve(&host, &leaders, async |node| take_turns::<New>(&host, node, &ledger).await)
                    .await
            } else {
                serve(&host, &leaders, async |node| take_turns::<Old>(&host, node, &ledger).await)
                    .await
            }
        }
    });
    let scenario = scenario.clone();
    simulation.run_traced(trace, async move |cluster| {
        let map = operator::connect(&cluster).await;
        let (backup, ..) = tokio::join!(
            operator::back_up(&cluster, &map),
            operator::depose_holders(&cluster, &map, &ledger),
            operate::<Map<New>>(&cluster, &scenario),
            scratch::write(&cluster, &map),
            contend(&cluster, &map, "first contender"),
            contend(&cluster, &map, "second contender"),
        );
        ledger.two_more_turns().await;
        operator::check_nothing_leaked(&map).await?;
        operator::check_order_of_arrival(&map).await?;
        operator::check_restores(&cluster, backup, &ledger).await?;
        ledger.check_writes()
    })
}

/// Holds nothing when it returns.
async fn contend(cluster: &Cluster, map: &Handle<Map<New>>, name: &str) {
    let mut stream = cluster.stream(name);
    while !cluster.is_repaired() {
        pause(&mut stream, 300).await;
        let (kind, patience) = (stream.below(4), Duration::from_millis(stream.between(1, 3_000)));
        let turn = async {
            match kind {
                0 => map.grant_lease(Key::OfClient, HOUR).await?.revoke().await.map(drop),
                1 => map.try_lock(Key::OfClient, 0.into(), HOUR).await.map(drop),
                _ => {
                    let lock = map.lock(Key::OfClient, 0.into(), HOUR).await?;
                    pause(&mut stream, 300).await;
                    lock.unlock().await.map(drop)
                }
            }
        };
        drop(timeout(patience, cluster.cancellable(turn)).await);
    }
}

/// Tells the ledger what the cluster has granted.
async fn observe<V: Value>(map: Handle<Map<V>>, ledger: Ledger) {
    loop {
        sleep(Duration::from_millis(20)).await;
        let Ok(page) = map.scan(.., 0).await else { continue };
        let mut watch = map.watch_changes(..=Key::OfNodes, page.revision);
        let mut holder = None;
        loop {
            let changes = match watch.next().await {
                Err(Error::Map(MapError::Compacted { .. })) => break,
                changes => changes.unwrap_or_default(),
            };
            for change in changes {
                let next = change.entry.and_then(|it| it.lease);
                ledger.on_change(change.revision, holder, next);
                holder = next;
            }
        }
    }
}

async fn take_turns<V: Value>(host: &Host, map: &Handle<Map<V>>, ledger: &Ledger) {
    tokio::spawn(observe(map.clone(), ledger.clone()));
    let (mut stream, cluster) = (host.stream("turns"), host.cluster());
    loop {
        pause(&mut stream, 300).await;
        let ttl = Duration::from_millis(stream.between(100, 1_500));
        let call = map.lock(Key::OfNodes, host.number().into(), ttl);
        let Some(Ok(lock)) = cluster.cancellable(call).await else { continue };
        let (token, lock) = (lock.token(), Arc::new(lock));
        cluster.note(&format!("n{}", host.number()), &format!("holds token {token} for {ttl:?}"));
        let weak = Arc::downgrade(&lock);
        ledger.on_acquired(token, move || weak.upgrade().is_some_and(|it| it.is_held()));
        // It goes on after losing the lock, as a paused process would.
        while !stream.one_in(5) {
            let mut step = lock.transaction();
            for key in [Key::Guarded(1), Key::Guarded(2)] {
                step = step.then(Operation::Get(key)).then(Operation::PutLeased(
                    key,
                    token.into(),
                    lock.id(),
                ));
            }
            if let Some(Ok(outcome)) = cluster.cancellable(map.commit(step)).await
                && outcome.succeeded
            {
                assert!(
                    outcome.entries.iter().flatten().all(|it| it.lease == Some(token)),
                    "a key has outlived its lock"
                );
                ledger.on_write(outcome.revision, token);
            }
            pause(&mut stream, 200).await;
        }
        if let Some(lock) = Arc::into_inner(lock).filter(|_| stream.one_in(2)) {
            drop(cluster.cancellable(lock.unlock()).await);
        }
    }
}
