//! An embedded node with a store of its own, under madsim. The simulator's workloads `map` and `locks` run further services.

use crate::store::{Command, Store};
use embed::{Error, Handle, OnDisk, replicate};
use sim::app::{Simulation, each_seed};
use std::time::Duration;
use tokio::time::sleep;

async fn retry<T, E, F: Future<Output = Result<T, E>>>(call: impl Fn() -> F) -> T {
    loop {
        if let Ok(value) = call().await {
            return value;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn a_service_with_a_store_keeps_what_was_acknowledged() {
    each_seed(0..5, |seed| {
        let simulation = Simulation::service(seed, |host| async move {
            let addresses = host.cluster().addresses();
            let node = replicate::<OnDisk<Store>>("data")
                .founder(host.number(), &addresses)
                .start()
                .await?;
            tokio::select! {
                biased;
                () = host.stop_requested() => {}
                _ = node.stopped() => {}
            }
            Ok(node.shutdown().await?)
        });
        if seed % 2 == 1 { simulation.rolling_upgrade() } else { simulation }.run(async |cluster| {
            let store = Handle::<OnDisk<Store>>::new(cluster.connect().await)?;
            retry(|| store.command(Command::Put("a".into(), "b".into()))).await;
            cluster.repaired().await;
            assert_eq!(retry(|| store.query("a".into())).await.as_deref(), Some("b"));
            Ok::<(), Error>(())
        })
    });
}
