//! The workload `map`: nodes and a client read, write and watch a map. Next: `history`, which judges them.

use super::clients::{Map, Value, keep_watching, keep_writing, pause, plain, read_and_write, scan};
use super::history::{Call, History};
use super::members::{operate, without_operator};
use super::service::{Leaders, New, Old, retry, serve};
use client::ReadFrom;
use embed::{Error, Handle, MapReply, Node};
use sim::app::{Cluster, Host, ServiceError, Simulation};
use sim::oracle::{Rule, Violation};
use sim::outcome::Outcome;
use sim::scenario::Scenario;
use sim::trace::Trace;
use std::time::Duration;
use tokio::time::timeout;

/// The client reads `from` these nodes.
#[must_use]
pub fn run(scenario: &Scenario, from: ReadFrom, trace: Trace) -> Outcome {
    let history = History::default();
    let mut outcome = record(scenario, &history, from, trace);
    if outcome.verdict.is_ok() {
        match history.check() {
            Ok((calls, _)) => outcome.counts.operations = calls as u64,
            Err(error) => {
                let at_us = outcome.counts.simulated_us;
                outcome.verdict = Violation::new(Rule::Linearizability, at_us, error).into();
            }
        }
    }
    outcome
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
            if let Some(Ok(call)) = host.cluster().cancellable(node.read_linearizable(all)).await {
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

fn record(scenario: &Scenario, history: &History, from: ReadFrom, trace: Trace) -> Outcome {
    let (leaders, [of_nodes, of_client, history]) =
        (Leaders::default(), [(); 3].map(|()| history.clone()));
    let simulation = Simulation::service_in(without_operator(scenario), move |host| {
        embed::audit::enable(());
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
            let map = Handle::<Map<New>>::new(cluster.connect().await)
                .expect("the cluster replicates a map");
            loop {
                if stream.one_in(10) {
                    drop(map.set_history_limit(stream.pick(&[0, 300, 2_000, 20_000])).await);
                }
                drop(cluster.cancellable(read_and_write(&map, from, &history, &mut stream)).await);
                pause(&mut stream, 100).await;
            }
        }
    };
    let scenario = scenario.clone();
    simulation.program("client", client).run_traced(trace, async move |cluster| {
        let map = operate::<Map<New>>(&cluster, &scenario).await;
        let (_, revision) = retry(|| scan(&map, &history)).await;
        // A waiting watch is woken, and not left to its timeout, however often its wait is cancelled.
        let mut watch = map.watch_changes(.., revision);
        let busy =
            async { while timeout(Duration::from_millis(1), watch.next()).await.is_err() {} };
        timeout(Duration::from_secs(25), busy).await.map_err(|_| "a watch has not delivered")?;
        let folder = tempfile::tempdir()?;
        retry(|| map.backup(folder.path().join("backup"))).await;
        let mut rest = bytes::Bytes::from(std::fs::read(folder.path().join("backup"))?);
        queues::backup::check(
            |len| Ok::<_, std::io::Error>(rest.split_to(len.min(rest.len()))),
            drop,
        )?;
        Ok::<(), ServiceError>(())
    })
}
