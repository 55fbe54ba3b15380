//! Measures a map on three processes; see docs/reference/measurements.md.
//!
//! `cargo run --release -p embed --example map_bench [-- locks [ETCD_PROGRAM] | snapshot]`

mod etcd;
mod locks;

use posthaste::machine::{
    Condition, Error, Handle, Operation, ReplicatedMap, Transaction, prefix, replicate,
};
use posthaste::{Client, Options};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CALLERS: usize = 1_024;
const WATCHES: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const DURATION: Duration = Duration::from_secs(5);

type Map = ReplicatedMap<String, String>;
type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Calls a second. Each caller puts its own key, or checks that key's revision and puts two.
async fn rate(map: &Handle<Map>, is_transaction: bool) -> Outcome<f64> {
    let (start, mut callers) = (Instant::now(), JoinSet::new());
    for caller in 0..CALLERS {
        let (map, value) = (map.clone(), "x".repeat(VALUE_BYTES));
        let [a, b] = ["a", "b"].map(|name| format!("k/{caller:05}/{name}"));
        callers.spawn(async move {
            let (mut revision, mut calls) = (map.insert(a.clone(), value.clone()).await?, 1.0);
            while start.elapsed() < DURATION {
                if is_transaction {
                    let put = |key: &String| Operation::Put(key.clone(), value.clone());
                    let unchanged =
                        Transaction::new().when(Condition::Revision(a.clone(), revision));
                    let outcome = map.commit(unchanged.then(put(&a)).then(put(&b))).await?;
                    assert!(outcome.succeeded);
                    revision = outcome.revision;
                } else {
                    map.insert(a.clone(), value.clone()).await?;
                }
                calls += 1.0;
            }
            Ok::<f64, Error>(calls)
        });
    }
    let calls: f64 = callers.join_all().await.into_iter().sum::<Result<_, _>>()?;
    Ok(calls / start.elapsed().as_secs_f64())
}

/// The put rate while watches wait on keys and prefixes that lie between those of the callers.
async fn rate_with_watches(map: &Handle<Map>, watcher: &Handle<Map>) -> Outcome<f64> {
    let (revision, mut watches) = (map.scan(.., 0).await?.revision, JoinSet::new());
    for number in 0..WATCHES {
        let (watcher, key) =
            (watcher.clone(), format!("k/{:05}/w{number}/", number % CALLERS as u64));
        watches.spawn(async move {
            if number % 2 == 0 {
                return watcher.watch_changes(prefix(&key), revision).next().await.map(drop);
            }
            let mut watch = watcher.watch_key(key);
            watch.next().await?;
            watch.next().await.map(drop)
        });
    }
    wait_for_watches(map, WATCHES).await?;
    let rate = rate(map, false).await?;
    assert!(watches.try_join_next().is_none(), "a watch has ended");
    drop(watches);
    wait_for_watches(map, 0).await.map(|()| rate)
}

async fn wait_for_watches(map: &Handle<Map>, count: u64) -> Outcome<()> {
    while map
        .client()
        .admin()
        .usage()
        .await?
        .pool(engine::limits::usage::Pool::Watches)
        .is_none_or(|it| it.used != count)
    {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn print_rates(map: &Handle<Map>, addresses: &[String]) -> Outcome<()> {
    let watcher = Handle::new(Client::connect(addresses, Options::default()).await?)?;
    println!("{:8.0} puts/s while warming up", rate(map, false).await?);
    println!("{:8.0} puts/s", rate(map, false).await?);
    println!("{:8.0} puts/s with {WATCHES} watches", rate_with_watches(map, &watcher).await?);
    println!("{:8.0} puts/s again without", rate(map, false).await?);
    println!("{:8.0} transactions/s", rate(map, true).await?);
    Ok(())
}

fn free_addresses(count: usize) -> Outcome<Vec<String>> {
    let listeners = Vec::from_iter((0..count).map(|_| TcpListener::bind("127.0.0.1:0")));
    listeners.into_iter().map(|it| Ok(it?.local_addr()?.to_string())).collect()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    if let [number, addresses @ ..] = &arguments[..]
        && addresses.len() == 3
    {
        let _node = replicate::<Map>(number).founder(number.parse()?, addresses).start().await?;
        // Standard input closes when the parent ends.
        tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await??;
        return Ok(());
    }
    let (home, addresses, mut nodes) = (tempfile::tempdir()?, free_addresses(3)?, Vec::new());
    for number in ["1", "2", "3"] {
        let mut command = Command::new(std::env::current_exe()?);
        nodes.push(
            command
                .arg(number)
                .args(&addresses)
                .current_dir(&home)
                .stdin(Stdio::piped())
                .spawn()?,
        );
    }
    let map = Handle::new(Client::connect(&addresses, Options::default()).await?)?;
    match arguments.first().map(String::as_str) {
        None => print_rates(&map, &addresses).await?,
        Some("locks") => locks::print_handovers(&map, &nodes, arguments.get(1)).await?,
        Some("snapshot") => locks::print_renewals_during_snapshot(&map).await?,
        Some(other) => return Err(format!("`{other}` is neither `locks` nor `snapshot`").into()),
    }
    nodes.iter_mut().try_for_each(|node| node.wait().map(drop))?;
    Ok(())
}
