//! Locks, leases and watches under contention and cancellation, on real nodes.

use crate::hosts::{Hosts, until, upgraded};
use embed::{Error, MapCommand, MapError, Node, ReplicatedMap, replicate};
use std::future::ready;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Map = ReplicatedMap<char, u64>;

const HOUR: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(30);

async fn start() -> (Node<Map>, Hosts) {
    let hosts = Hosts::new();
    (upgraded(hosts.start(1, 1).await).await, hosts)
}

async fn poll_once<T>(call: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = call => Some(result),
        () = ready(()) => None,
    }
}

#[tokio::test]
async fn a_call_that_is_cancelled_after_its_grant_leaves_no_lock() {
    let (map, _hosts) = start().await;
    let mut calls = Box::pin(async {
        tokio::join!(map.grant_lease('c', HOUR), map.lock('a', 1, HOUR), map.try_lock('b', 1, HOUR))
    });
    assert!(poll_once(&mut calls).await.is_none());
    until("both are granted", async || map.read(Map::len).await == Ok(2)).await;
    drop(calls);
    until("both are free", async || map.read(Map::len).await == Ok(0)).await;
    until("no lease is left", async || map.leases(..).await == Ok(Vec::new())).await;
}

#[tokio::test]
async fn watches_deliver_although_every_wait_is_cancelled() {
    let (map, _hosts) = start().await;
    let (mut changes, mut latest) = (map.watch_changes(.., 0), map.watch_key('a'));
    for value in 1..=2 {
        map.insert('a', value).await.unwrap();
        until("the change comes", async || {
            poll_once(changes.next()).await.is_some_and(|it| it.unwrap()[0].revision == value)
        })
        .await;
        until("the entry comes", async || {
            poll_once(latest.next()).await.is_some_and(|it| it.unwrap().unwrap().value == value)
        })
        .await;
    }
}

#[tokio::test]
async fn equal_workers_take_turns() {
    let (map, _hosts) = start().await;
    let mut workers = JoinSet::new();
    for (worker, map) in (0..).zip(vec![(*map).clone(); 3]) {
        workers.spawn(async move {
            for _ in 0..5 {
                let lock = map.lock('l', worker, HOUR).await.unwrap();
                sleep(Duration::from_millis(20)).await;
                lock.unlock().await.unwrap();
            }
        });
    }
    workers.join_all().await;
    let changes = map.watch_changes(.., 0).next().await.unwrap();
    let holders = Vec::from_iter(changes.into_iter().filter_map(|it| Some(it.entry?.value)));
    assert_eq!(holders, [0, 1, 2].repeat(5));
}

#[tokio::test]
async fn a_deposed_holder_learns_it_before_its_next_renewal() {
    let (map, _hosts) = start().await;
    let lock = map.lock('l', 1, HOUR).await.unwrap();
    timeout(Duration::from_millis(100), lock.lost()).await.unwrap_err();
    map.remove('l').await.unwrap();
    timeout(PATIENCE, lock.lost()).await.unwrap();
    assert!(!lock.is_held());
}

#[tokio::test]
async fn the_keys_of_a_lock_end_with_it() {
    let (map, _hosts) = start().await;
    let lock = map.lock('l', 1, HOUR).await.unwrap();
    lock.insert('a', 1).await.unwrap();
    map.insert('l', 2).await.unwrap();
    assert_eq!(map.get('a').await, Ok(None));
    assert!(lock.proclaim(3).await.is_err() && !lock.is_held());
}

#[tokio::test]
async fn a_default_restore_repeats_no_token_and_fails_a_watch_from_a_lost_revision() {
    let (mut map, hosts) = start().await;
    // Twice from one backup, and then from a backup of a restored cluster.
    for (round, backup) in [(2, "first"), (3, "first"), (4, "second")] {
        let file = hosts.home.path().join(backup);
        if !file.exists() {
            map.backup(&file).await.unwrap();
        }
        let token = map.lock('l', 1, HOUR).await.unwrap().token();
        let revision = map.insert('a', 1).await.unwrap();
        map.stop().await.unwrap();
        let restored = replicate(hosts.data(round)).restoring(&hosts.addresses[1], file);
        map = restored.start().await.unwrap();
        let lock = map.lock('l', 1, HOUR).await.unwrap();
        assert!(lock.token() > token, "{} after {token}", lock.token());
        lock.unlock().await.unwrap();
        let watched = map.watch_changes(.., revision).next().await;
        assert!(matches!(watched, Err(Error::Map(MapError::Compacted { .. }))), "{watched:?}");
    }
}

#[tokio::test]
async fn a_waiter_that_is_cancelled_or_dead_gives_up_its_place() {
    let (map, _hosts) = start().await;
    let queue =
        async || Vec::from_iter(map.leases(..).await.unwrap().into_iter().flat_map(|it| it.value));
    let holder = map.lock('l', 0, HOUR).await.unwrap();
    let [mut cancelled, mut patient] = [1, 3].map(|value| Box::pin(map.lock('l', value, HOUR)));
    assert!(poll_once(&mut cancelled).await.is_none());
    map.command(MapCommand::LockOrWait { key: 'l', value: 2, ttl_millis: 100 }).await.unwrap();
    assert!(poll_once(&mut patient).await.is_none());
    until("the dead one has left", async || queue().await == [0, 1, 3]).await;
    drop(cancelled);
    until("the cancelled one has left", async || queue().await == [0, 3]).await;
    drop(holder);
    assert!(timeout(PATIENCE, patient).await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn a_start_that_is_cancelled_frees_its_directory_and_port() {
    let hosts = Hosts::new();
    for polls in 1..8 {
        let mut starting = Box::pin(hosts.start::<Map>(1, 1));
        for _ in 0..polls {
            sleep(Duration::from_millis(5)).await;
            if poll_once(&mut starting).await.is_some() {
                break;
            }
        }
    }
    assert_eq!(hosts.start::<Map>(1, 1).await.insert('a', 1).await, Ok(1));
}
