//! Embedded nodes under madsim. The simulator's workloads `map` and `locks` run further services.

use crate::store::{Command, Store};
use client::{Client, Options};
use embed::{Error, Handle, OnDisk, ReplicatedMap, replicate};
use sim::app::{ServiceError, Simulation, each_seed};
use sim::scenario::Scenario;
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

#[test]
fn a_distant_holder_keeps_its_lock_behind_its_own_backlog() {
    type Map = ReplicatedMap<u8, u8>;
    let mut scenario =
        Scenario::parse("seed = 1\nnodes = 1\nfaults_ms = 30000\nhealing_ms = 20000").unwrap();
    (scenario.network.latency_us_min, scenario.network.latency_us_max) = (100_000, 100_000);
    let simulation = Simulation::service_in(scenario, |host| async move {
        let node = replicate::<Map>("data").founder(1, &host.cluster().addresses()).start().await?;
        Ok(node.stopped().await?)
    });
    let outcome = simulation.run(async |cluster| {
        let options = Options { window: 4, timeout: Duration::from_secs(60), ..cluster.options() };
        let map = Handle::<Map>::new(Client::connect(&cluster.addresses(), options).await?)?;
        let lock = map.lock(0, 0, Duration::from_secs(3)).await?;
        let insert = |map: Handle<Map>| tokio::spawn(async move { map.insert(1, 1).await });
        for insert in Vec::from_iter(vec![map; 200].into_iter().map(insert)) {
            insert.await.unwrap()?;
        }
        assert!(lock.is_held() && lock.unlock().await?);
        Ok::<(), ServiceError>(())
    });
    assert!(outcome.verdict.is_ok(), "{}", outcome.verdict);
}
