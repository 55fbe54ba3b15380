//! Whole embedded nodes under madsim: a map with transactions and watches, and a lock service. Every other seed begins with
//! a rolling upgrade of the engine and of the values.

use crate::history::{Call, History};
use crate::simulated::seeds;
use crate::store::{Command, Store};
use crate::workload::{
    Map, Value, keep_watching, keep_writing, pause, plain, read_and_write, scan,
};
use client::{ReadFrom, Term};
use embed::{Error, Handle, MapReply, Node, OnDisk, Operation, Replicable, replicate};
use serde::{Deserialize, Serialize};
use sim::app::{Cluster, Host, ServiceError, Simulation, each_seed};
use sim::outcome::Outcome;
use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Old {
    number: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct New {
    number: u64,
    #[serde(default)]
    tags: HashSet<u64>,
}

impl From<u64> for Old {
    fn from(number: u64) -> Self {
        Self { number }
    }
}

impl From<u64> for New {
    fn from(number: u64) -> Self {
        Self { number, tags: (0..number % 5).collect() }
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

type Leaders = Arc<Mutex<BTreeMap<Term, u64>>>;

/// Runs a node with `work` beside it until it is asked to stop, and checks that no term has two leaders.
async fn serve<M: Replicable>(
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
                known.and_then(|term| leaders.lock().unwrap().insert(term, host.number())),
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

fn with_mixed_versions(seed: u64, simulation: Simulation) -> Simulation {
    if seed % 2 == 1 { simulation.rolling_upgrade() } else { simulation }
}

async fn retry<T, E, F: Future<Output = Result<T, E>>>(call: impl Fn() -> F) -> T {
    loop {
        if let Ok(value) = call().await {
            return value;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Connects, and transfers leadership now and then until the faults are over.
async fn operate<M: Replicable>(cluster: &Cluster) -> Handle<M> {
    let (client, mut stream) = (cluster.connect().await, cluster.stream("transfers"));
    while !cluster.is_repaired() {
        pause(&mut stream, 3_000).await;
        drop(client.transfer(None).await);
    }
    Handle::new(client).unwrap()
}

async fn map_service<V: Value>(
    host: Host,
    leaders: Leaders,
    history: History,
) -> Result<(), ServiceError> {
    serve(&host, &leaders, async |node: &Node<Map<V>>| {
        tokio::spawn(keep_writing(Handle::clone(node), history.clone(), host.stream("writes")));
        tokio::spawn(keep_watching(Handle::clone(node), history.clone(), host.stream("watches")));
        let mut stream = host.stream("local reads");
        loop {
            let called_at = history.now();
            let all = |map: &Map<V>| {
                Call::Scan(
                    map.range(..).flatten().map(|(key, it)| (*key, plain(it))).collect(),
                    map.revision(),
                )
            };
            if let Ok(call) = node.read_linearizable(all).await {
                history.answer(called_at, call);
            }
            drop(timeout(Duration::from_millis(stream.between(1, 600)), check_feed(node)).await);
            pause(&mut stream, 10).await;
        }
    })
    .await
}

/// A feed has every revision after the state that it follows.
async fn check_feed<V: Value>(node: &Node<Map<V>>) -> Result<(), Error> {
    let (mut last, mut feed) = node.follow(Map::revision).await?;
    loop {
        let revision = match feed.next().await?.reply {
            MapReply::Written(revision) => revision,
            MapReply::Committed(outcome) if outcome.succeeded => outcome.revision,
            _ => continue,
        };
        last += 1;
        assert_eq!(revision, last);
    }
}

fn run_map(seed: u64, history: &History, from: ReadFrom) -> Outcome {
    let (leaders, [of_nodes, of_client, history]) =
        (Leaders::default(), [(); 3].map(|()| history.clone()));
    let simulation = Simulation::service(seed, move |host| {
        let (leaders, history) = (leaders.clone(), of_nodes.clone());
        async {
            if host.is_upgraded() {
                map_service::<New>(host, leaders, history).await
            } else {
                map_service::<Old>(host, leaders, history).await
            }
        }
    });
    let client = move |cluster: Cluster| {
        let (history, mut stream) =
            (of_client.clone(), cluster.stream(&format!("client {}", of_client.now())));
        async move {
            let map = Handle::<Map<New>>::new(cluster.connect().await).unwrap();
            loop {
                if stream.one_in(10) {
                    drop(map.set_history_limit(stream.pick(&[0, 300, 2_000, 20_000])).await);
                }
                drop(read_and_write(&map, from, &history, &mut stream).await);
                pause(&mut stream, 100).await;
            }
        }
    };
    with_mixed_versions(seed, simulation).program("client", client).run(async move |cluster| {
        let map = operate::<Map<New>>(&cluster).await;
        let (_, revision) = retry(|| scan(&map, &history)).await;
        // A waiting watch is woken, and not left to its timeout.
        let mut watch = map.watch_changes(.., revision);
        drop(timeout(Duration::from_secs(25), watch.next()).await?);
        let folder = tempfile::tempdir()?;
        retry(|| map.backup(folder.path().join("backup"))).await;
        let mut rest = bytes::Bytes::from(std::fs::read(folder.path().join("backup"))?);
        engine::backup::check(
            |len| Ok::<_, std::io::Error>(rest.split_to(len.min(rest.len()))),
            drop,
        )?;
        Ok::<(), ServiceError>(())
    })
}

#[test]
fn a_map_is_linearizable_and_its_watches_are_complete() {
    let (seeds, totals) = (seeds(30), Cell::new((0, 0)));
    each_seed(seeds.clone(), |seed| {
        let history = History::default();
        let outcome = run_map(seed, &history, ReadFrom::Anywhere);
        let (calls, changes) =
            history.check().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        totals.update(|it| (it.0 + calls, it.1 + changes));
        outcome
    });
    let (calls, changes) = totals.get();
    println!("{calls} calls and {changes} watched changes");
    assert!(calls.min(changes) > 20 * seeds.count());
}

#[test]
fn the_checker_finds_the_stale_reads_of_a_simulated_client() {
    assert!((0..100).any(|seed| {
        let history = History::default();
        drop(run_map(seed, &history, ReadFrom::Stale));
        history.check().is_err_and(|error| error.contains("Illegal"))
    }));
}

/// What the holders of a lock have done.
#[derive(Default)]
struct Turns {
    tokens: HashSet<u64>,
    /// The tokens of those who believed to hold the lock, in the order of time.
    believed: Vec<u64>,
    /// The token of each guarded write, by its revision.
    writes: BTreeMap<u64, u64>,
}

async fn take_turns<V: Value>(host: &Host, map: &Handle<Map<V>>, turns: &Mutex<Turns>) {
    let mut stream = host.stream("turns");
    loop {
        pause(&mut stream, 300).await;
        let Ok(lock) = map
            .lock(0, host.number().into(), Duration::from_millis(stream.between(100, 1_500)))
            .await
        else {
            continue;
        };
        let token = lock.token();
        assert!(turns.lock().unwrap().tokens.insert(token), "token {token} was issued twice");
        // It goes on after losing the lock, as a paused process would.
        while !stream.one_in(5) {
            let leased = |key| Operation::PutLeased(key, token.into(), lock.id());
            let step = lock
                .transaction()
                .then(Operation::Get(1))
                .then(Operation::Get(2))
                .then(leased(1))
                .then(leased(2));
            if let Ok(outcome) = map.commit(step).await
                && outcome.succeeded
            {
                assert!(
                    outcome.entries.iter().flatten().all(|it| it.lease == Some(token)),
                    "a key has outlived its lease"
                );
                turns.lock().unwrap().writes.insert(outcome.revision, token);
            }
            pause(&mut stream, 200).await;
            turns.lock().unwrap().believed.extend(lock.is_held().then_some(token));
        }
        if stream.one_in(2) {
            drop(lock.unlock().await);
        }
    }
}

#[test]
fn a_lock_has_one_holder_and_its_tokens_rise() {
    let total = Cell::new(0);
    each_seed(seeds(30), |seed| {
        let (leaders, turns) = (Leaders::default(), Arc::<Mutex<Turns>>::default());
        let (of_nodes, of_story) = (turns.clone(), turns.clone());
        let simulation = Simulation::service(seed, move |host| {
            let (leaders, turns) = (leaders.clone(), of_nodes.clone());
            async move {
                match host.is_upgraded() {
                    true => {
                        serve(&host, &leaders, async |node| {
                            take_turns::<New>(&host, node, &turns).await
                        })
                        .await
                    }
                    false => {
                        serve(&host, &leaders, async |node| {
                            take_turns::<Old>(&host, node, &turns).await
                        })
                        .await
                    }
                }
            }
        });
        let has_clock_faults = simulation.has_clock_faults();
        let outcome = with_mixed_versions(seed, simulation).run(async move |cluster| {
            operate::<Map<New>>(&cluster).await;
            let before = of_story.lock().unwrap().tokens.len();
            while of_story.lock().unwrap().tokens.len() < before + 2 {
                sleep(Duration::from_millis(100)).await;
            }
            let Turns { believed, writes, .. } = &*of_story.lock().unwrap();
            assert!(writes.values().is_sorted(), "an earlier holder has written: {writes:?}");
            assert!(
                has_clock_faults || believed.is_sorted(),
                "two have held the lock at once: {believed:?}"
            );
            Ok::<(), ServiceError>(())
        });
        total.update(|it| it + turns.lock().map_or(0, |turns| turns.tokens.len()));
        outcome
    });
    println!("{} holders", total.get());
}

#[test]
fn a_service_with_a_store_keeps_what_was_acknowledged() {
    each_seed(0..5, |seed| {
        let idle = async |_: &Node<OnDisk<Store>>| std::future::pending().await;
        Simulation::service(seed, move |host| async move {
            serve(&host, &Leaders::default(), idle).await
        })
        .run(async |cluster| {
            let store = Handle::<OnDisk<Store>>::new(cluster.connect().await)?;
            retry(|| store.command(Command::Put("a".into(), "b".into()))).await;
            cluster.repaired().await;
            assert_eq!(retry(|| store.query("a".into())).await.as_deref(), Some("b"));
            Ok::<(), Error>(())
        })
    });
}
