//! What the operator of the workload `locks` does during the faults, and checks afterwards.

use super::ledger::Ledger;
use super::{HOUR, Key, Map};
use crate::embedded::clients::pause;
use crate::embedded::service::{New, retry};
use bytes::Bytes;
use client::NodeId;
use embed::{Error, Handle, MapError};
use engine::storage::backup::Header;
use sim::app::{Cluster, ServiceError};
use std::io::Write;
use std::time::Duration;
use tokio::time::{sleep, timeout};

type Client = Handle<Map<New>>;

/// Outlasts several stalls of a simulated worker.
const PATIENCE: Duration = Duration::from_secs(40);

pub(super) async fn connect(cluster: &Cluster) -> Client {
    Handle::new(cluster.connect().await).expect("the cluster replicates a map")
}

pub(super) async fn back_up(cluster: &Cluster, map: &Client) -> (Header, Bytes) {
    let mut stream = cluster.stream("backups");
    pause(&mut stream, 6_000).await;
    loop {
        let (node, mut bytes) =
            (NodeId(stream.between(1, cluster.addresses().len() as u64)), Vec::new());
        let backup = map.client().admin().backup(node, |it| bytes.write_all(it), drop);
        if let Some(Ok(header)) = cluster.cancellable(backup).await {
            return (header, bytes.into());
        }
        pause(&mut stream, 500).await;
    }
}

pub(super) async fn depose_holders(cluster: &Cluster, map: &Client, ledger: &Ledger) {
    let mut stream = cluster.stream("depositions");
    // The keys of a deposed holder end with it only in a map with queues, and only that lists its leases.
    retry(|| map.leases(..)).await;
    while !cluster.is_repaired() {
        pause(&mut stream, 2_000).await;
        if let Ok(Some(entry)) = map.get(Key::OfNodes).await {
            ledger.margins.on_deposing(entry.lease.expect("it is a lock"));
            drop(map.compare_and_remove(Key::OfNodes, entry.revision).await);
        }
    }
}

pub(super) async fn check_nothing_leaked(map: &Client) -> Result<(), ServiceError> {
    let none_is_left =
        retry(|| async { map.leases(Key::OfClient..).await.ok().filter(Vec::is_empty).ok_or(()) });
    timeout(PATIENCE, none_is_left).await.map_err(|_| "a cancelled call has left a lease")?;
    Ok(())
}

/// Each waiter also has to be woken long before its next renewal.
pub(super) async fn check_order_of_arrival(map: &Client) -> Result<(), ServiceError> {
    let map = &Client::new(map.client().with_timeout(PATIENCE))?;
    let turn = |place: u64| async move {
        sleep(Duration::from_millis(5 * place)).await;
        let _lock = map.lock(Key::OfOperator, place.into(), HOUR).await?;
        sleep(Duration::from_millis(20)).await;
        Ok::<_, Error>(tokio::time::Instant::now())
    };
    let all = timeout(PATIENCE, async { tokio::try_join!(turn(0), turn(1), turn(2), turn(3)) });
    let times: [_; 4] = all.await.map_err(|_| "a waiter was not woken")??.into();
    Ok(times.is_sorted().then_some(()).ok_or("a later waiter has got the lock first")?)
}

/// Restores one backup up to twice. The ledger checks the tokens that follow.
pub(super) async fn check_restores(
    cluster: &Cluster,
    (header, backup): (Header, Bytes),
    ledger: &Ledger,
) -> Result<(), ServiceError> {
    for _ in 0..cluster.stream("restores").below(3) {
        cluster.restore(&header, backup.clone()).await?;
        let lost = ledger.on_restore();
        ledger.two_more_turns().await;
        let map = Client::new(connect(cluster).await.client().with_timeout(PATIENCE))?;
        let watched = map.watch_changes(.., lost).next().await;
        if !matches!(watched, Err(Error::Map(MapError::Compacted { .. }))) {
            return Err(format!("a watch from the lost revision {lost} gives {watched:?}").into());
        }
    }
    Ok(())
}
