//! Embedded nodes in three real processes that are killed, paused, and told to hand over leadership.

use crate::hosts::{Hosts, until};
use crate::ledger::{Counting, v1, v2};
use client::{Client, NodeId, Options};
use embed::{Error, Handle, Replicable, ReplicatedMap, replicate};
use rustix::process::{Pid, Signal, kill_process};
use sim::streams::Stream;
use simulator::embedded::clients::{Map, keep_watching, keep_writing, scan};
use simulator::embedded::history::History;
use std::collections::{BTreeMap, BTreeSet};
use std::env::{current_exe, var};
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

#[path = "../../examples/singleton.rs"]
mod singleton;

/// This program runs itself with this test, as one of the three processes.
#[test]
#[ignore = "it is a part of the tests below"]
fn child() {
    let Ok(program) = var("PROGRAM") else { return };
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    match &*program {
        "singleton" => singleton::main().unwrap(),
        "ledger 1" => serve::<v1::Ledger>(),
        "ledger 2" => serve::<v2::Ledger>(),
        "ledger 3" => serve::<Counting>(),
        "ledger 3 alone" => serve::<Counting<false>>(),
        "texts" => serve::<Map<String>>(),
        _ => serve::<Map<u64>>(),
    }
}

fn serve<M: Replicable>() {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).init();
    let (number, members) = (
        var("NODE").unwrap(),
        Vec::from_iter(var("MEMBERS").unwrap().split(',').map(String::from)),
    );
    let mut node = replicate::<M>(&number).founder(number.parse().unwrap(), &members);
    if var("PROGRAM").unwrap().starts_with("ledger") {
        node = node.snapshot_log_bytes(1 << 20);
    }
    panic!(
        "{}",
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(async { node.start().await.unwrap().serve().await })
    );
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

struct Processes {
    running: BTreeMap<u64, Process>,
    program: &'static str,
    hosts: Hosts,
}

impl Processes {
    async fn start(program: &'static str) -> (Self, Client) {
        let mut all = Self { running: BTreeMap::new(), program, hosts: Hosts::new() };
        (1..=3).for_each(|node| all.restart(node));
        let minute = Duration::from_secs(60);
        let options = Options { connect_timeout: minute, timeout: minute, ..Options::default() };
        let client = Client::connect(&all.hosts.addresses[..3], options).await.unwrap();
        (all, client)
    }

    fn restart(&mut self, node: u64) {
        if let Some(mut old) = self.running.remove(&node) {
            assert_eq!(old.0.try_wait().unwrap(), None, "node {node} has exited");
        }
        let output = File::options()
            .create(true)
            .append(true)
            .open(self.hosts.home.path().join("output"))
            .unwrap();
        let mut command = Command::new(current_exe().unwrap());
        command
            .args(["processes::child", "--exact", "--ignored", "--nocapture", "--quiet"])
            .current_dir(&self.hosts.home);
        command
            .env("PROGRAM", self.program)
            .env("NODE", node.to_string())
            .env("MEMBERS", self.hosts.addresses[..3].join(","));
        self.running
            .insert(node, Process(command.stdin(Stdio::piped()).stdout(output).spawn().unwrap()));
    }

    /// Kills `node`, pauses it for longer than the lock lasts, or transfers leadership.
    async fn strike(&mut self, fault: u64, node: u64, client: &Client) {
        let pid = Pid::from_child(&self.running[&node].0);
        match fault % 3 {
            0 => self.restart(node),
            1 => {
                kill_process(pid, Signal::STOP).unwrap();
                tokio::time::sleep(Duration::from_millis(1_500)).await;
                kill_process(pid, Signal::CONT).unwrap();
            }
            _ => {
                until("leadership has moved", async || client.admin().transfer(None).await.is_ok())
                    .await
            }
        }
    }
}

/// `.ci/run embedded` asks for 100.
fn faults() -> u64 {
    var("FAULTS").map_or(9, |count| count.parse().unwrap())
}

#[tokio::test]
async fn no_two_holders_of_the_singleton_share_a_token() {
    let (mut processes, client) = Processes::start("singleton").await;
    let map = Handle::<ReplicatedMap<String, u64>>::new(client.clone()).unwrap();
    for fault in 0..=faults() {
        let before = map.get("count".into()).await.unwrap();
        until("the job runs", async || map.get("count".into()).await.unwrap() != before).await;
        let holder = map.get("job".into()).await.unwrap().map_or(1, |it| it.value);
        if fault < faults() {
            processes.strike(fault, holder, &client).await;
        }
    }
    processes.running.clear();
    let (mut tokens, mut counts) = (BTreeSet::new(), BTreeMap::new());
    for line in fs::read_to_string(processes.hosts.home.path().join("output")).unwrap().lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["node", _, "holds", "token", token] => {
                assert!(tokens.insert(token.to_owned()), "{line}")
            }
            ["counted", count, "with", "token", token] => {
                assert_eq!(
                    counts.insert(count.parse::<u64>().unwrap(), token.parse::<u64>().unwrap()),
                    None,
                    "{line}"
                );
            }
            _ => {}
        }
    }
    println!("{} faults, {} holders, {} steps", faults(), tokens.len(), counts.len());
    assert!(counts.values().is_sorted() && tokens.len() as u64 > faults() / 3, "{counts:?}");
}

#[tokio::test]
async fn four_hundred_contenders_with_timeouts_get_a_lock_in_order_through_leader_kills() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let (mut processes, client) = Processes::start("map").await;
    let map = Handle::<Map<u64>>::new(client.clone()).unwrap();
    map.leases(..).await.unwrap();
    let (mut tasks, turns) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
    let (tickets, holder) = (Arc::new(AtomicU64::new(0)), Arc::new(tokio::sync::Mutex::new(())));
    for contender in 0..400 {
        let (map, turns, tickets, holder) =
            (map.clone(), turns.clone(), tickets.clone(), holder.clone());
        let mut stream = Stream::new(contender, "timeouts");
        tasks.spawn(async move {
            loop {
                // One thread and one session keep the order of the tickets.
                let ticket = tickets.fetch_add(1, Ordering::Relaxed);
                let patience = Duration::from_millis(stream.skewed(1, 60_000));
                let Ok(lock) = tokio::time::timeout(patience, map.lock(0, ticket, HOUR)).await
                else {
                    continue;
                };
                let (lock, alone) = (lock.unwrap(), holder.try_lock().expect("two hold the lock"));
                turns.lock().unwrap().push((contender, ticket, lock.token()));
                assert!(map.commit(lock.transaction()).await.unwrap().succeeded);
                drop(alone);
            }
        });
    }
    let count = || turns.lock().unwrap().len();
    for _ in 0..faults() / 3 {
        let before = count();
        until("the lock is handed over", async || count() > before + 100).await;
        processes.restart(client.admin().members().await.unwrap().leader.0);
    }
    let served = || BTreeSet::from_iter(turns.lock().unwrap().iter().map(|it| it.0)).len();
    while let before @ ..400 = served() {
        until("all have their turn", async || served() > before).await;
    }
    assert!(tasks.try_join_next().is_none(), "a contender has panicked");
    tasks.shutdown().await;
    until("no lease is left", async || map.leases(..).await.unwrap().is_empty()).await;
    let timeouts = tickets.load(Ordering::Relaxed).saturating_sub(400 + count() as u64);
    println!("{} leader kills, {} turns, {timeouts} timeouts", faults() / 3, count());
    assert!(timeouts > 0 && turns.lock().unwrap().is_sorted_by(|a, b| a.1 < b.1 && a.2 < b.2));
}

#[test]
fn the_manual_shows_the_singleton_that_is_tested() {
    assert!(
        include_str!("../../../../docs/guide/locks.md")
            .contains(include_str!("../../examples/singleton.rs"))
    );
}

#[tokio::test]
async fn the_history_of_a_map_on_real_processes_is_linearizable() {
    let (mut processes, client) = Processes::start("map").await;
    let (map, history, mut tasks) =
        (Handle::<Map<u64>>::new(client.clone()).unwrap(), History::default(), JoinSet::new());
    for number in 0..6 {
        let own = Handle::<Map<u64>>::new(
            Client::connect(&processes.hosts.addresses[..3], Options::default()).await.unwrap(),
        )
        .unwrap();
        tasks.spawn(keep_writing(own.clone(), history.clone(), Stream::new(number, "writes")));
        tasks.spawn(keep_watching(own, history.clone(), Stream::new(number, "watches")));
    }
    for fault in 0..faults() {
        let before = scan(&map, &history).await.unwrap().1;
        until("writes go on", async || scan(&map, &history).await.unwrap().1 > before + 10).await;
        processes.strike(fault, client.admin().members().await.unwrap().leader.0, &client).await;
    }
    assert!(tasks.try_join_next().is_none(), "a client has panicked");
    tasks.shutdown().await;
    let (calls, changes) = history.check().unwrap();
    println!("{} faults, {calls} calls, {changes} watched changes", faults());
    assert!(changes > 0);
}

#[tokio::test]
async fn two_migrations_and_a_rollback_under_load_keep_all_states_equal() {
    let (mut processes, client) = Processes::start("ledger 1").await;
    let (ledger, admin) = (Handle::<v2::Ledger>::new(client.clone()).unwrap(), client.admin());
    let (mut savers, deposits) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
    for account in 0..8 {
        let (ledger, deposits) = (ledger.clone(), deposits.clone());
        savers.spawn(async move {
            for balance in 1.. {
                assert_eq!(ledger.command((format!("{account:2000}"), 1)).await, Ok(balance));
                deposits.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let status = async |node| admin.status(NodeId(node)).await.ok();
    // Each process writes a snapshot of its own, which the next build has to read.
    let mut deploy = async |program, node| {
        let leader = admin.members().await.unwrap().leader.0;
        let before = status(leader).await.unwrap().last_index;
        processes.program = program;
        processes.restart(node);
        let count = deposits.load(Ordering::Relaxed);
        until("it has caught up, and has a new snapshot", async || {
            deposits.load(Ordering::Relaxed) > count + 500
                && status(node).await.is_some_and(|it| it.snapshot_index > before)
        })
        .await;
    };
    let version = async || match ledger.query(v2::Query::Highest).await {
        Err(Error::Refused(_)) => 1,
        _ => 2 + ledger.query(v2::Query::Balance("deposits".into())).await.unwrap().min(1),
    };
    let lead = async |node| {
        until("it leads", async || admin.transfer(Some(NodeId(node))).await.is_ok()).await;
    };
    deploy("ledger 1", 3).await;
    deploy("ledger 2", 1).await;
    lead(1).await;
    deploy("ledger 1", 3).await;
    deploy("ledger 1", 1).await;
    for (from, program) in [(1, "ledger 2"), (2, "ledger 3")] {
        for node in 1..=3 {
            assert_eq!(version().await, from);
            lead(node).await;
            deploy(program, node).await;
        }
        until("they agree", async || version().await == from + 1).await;
    }
    let migrated = status(admin.members().await.unwrap().leader.0).await.unwrap().last_index;
    for node in 1..=3 {
        until("it has compacted", async || status(node).await.unwrap().snapshot_index > migrated)
            .await;
        deploy("ledger 3 alone", node).await;
    }
    assert!(savers.try_join_next().is_none(), "a balance was wrong");
    savers.shutdown().await;
    for node in 1..=3 {
        let checks = async || admin.state_checks(NodeId(node)).await.unwrap();
        until("the states are compared", async || checks().await.confirmed_at > migrated).await;
        assert_eq!(checks().await.diverged, []);
    }
    println!("{deposits:?} deposits");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn many_large_ranges_neither_fill_the_memory_nor_disconnect_a_slow_client() {
    let (processes, client) = Processes::start("texts").await;
    let map = Handle::<Map<String>>::new(client).unwrap();
    for key in 0..100 {
        map.insert(key, "x".repeat(100_000)).await.unwrap();
    }
    let mut ranges = JoinSet::new();
    for map in vec![map; 64] {
        ranges.spawn(async move { map.range(.., 100).await.unwrap().len() });
    }
    assert_eq!(ranges.join_next().await.unwrap().unwrap(), 100);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(ranges.join_all().await, [100; 63]);
    let log = fs::read_to_string(processes.hosts.home.path().join("output")).unwrap();
    assert!(!log.contains("the client at"), "{log}");
    for process in processes.running.values() {
        let status = fs::read_to_string(format!("/proc/{}/status", process.0.id())).unwrap();
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap();
        let mib = kib.parse::<u64>().unwrap() / 1024;
        assert!(mib < 305, "{mib} MiB is over half of all replies");
    }
}
