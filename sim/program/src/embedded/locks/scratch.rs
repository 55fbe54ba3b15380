//! Moves keys between deadlines, leases and locks, so that the audit of the store meets all of its indexes.

use super::{Key, Map};
use crate::embedded::clients::pause;
use crate::embedded::service::New;
use embed::{Error, Handle, Lease, MapCommand};
use sim::app::Cluster;
use sim::streams::Stream;
use std::time::Duration;

pub(super) async fn write(cluster: &Cluster, map: &Handle<Map<New>>) {
    let (mut stream, mut lease) = (cluster.stream("scratch"), None);
    while !cluster.is_repaired() {
        pause(&mut stream, 150).await;
        drop(cluster.cancellable(step(map, &mut lease, &mut stream)).await);
    }
}

async fn step(
    map: &Handle<Map<New>>,
    lease: &mut Option<Lease<Key, New>>,
    stream: &mut Stream,
) -> Result<(), Error> {
    let (key, value) = (Key::Scratch(stream.between(0, 3) as u8), stream.between(0, 9).into());
    let ttl_millis = stream.between(100, 1_500);
    let ttl = Duration::from_millis(ttl_millis);
    match (stream.weighted(&[4, 4, 1, 3, 2, 2, 1, 1]), &*lease) {
        (0, _) => map.insert_for(key, value, ttl).await.map(drop),
        (1, Some(lease)) => lease.insert(key, value).await.map(drop),
        (1 | 2, _) => map.grant_lease(key, ttl).await.map(|it| *lease = Some(it)),
        (3, _) => map.remove(key).await.map(drop),
        // Nobody renews these, or believes in them.
        (4, _) => map.command(MapCommand::Lock { key, value, ttl_millis }).await.map(drop),
        (5, _) => map.command(MapCommand::LockOrWait { key, value, ttl_millis }).await.map(drop),
        (6, _) => map.set_history_limit(stream.pick(&[0, 300, 2_000, 20_000, 20_000])).await,
        _ => map.insert(key, value).await.map(drop),
    }
}
