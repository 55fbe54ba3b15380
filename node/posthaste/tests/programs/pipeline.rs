//! A pipeline of three stages with transactions gives each input exactly one output, although its workers are stopped
//! beyond their leases and nodes are killed.
//!
//! `PIPELINE_INPUTS` and `PIPELINE_KILL_SECONDS` make it as large and as long as you like.

use crate::support::{Cluster, KillOnDrop, TEST_TIMEOUT, connect_to, send_all, until};
use client::{Client, NewMessage, QueueError, ReceiveMode, Refusal, SubscriptionSettings};
use engine::ids::NodeId;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const NAME: &str = "pipeline::each_input_has_one_output_however_late_its_workers_are";
const LEASE_MILLIS: u64 = 300;
const STAGES: u64 = 3;
/// The inputs are spread over this many periods between two kills.
const FEEDING_PERIODS: u32 = 4;

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap())
}

/// Passes the messages of a stage on to the next. The outputs get new ids, so nothing but the transaction keeps them
/// from being doubled. A worker that `stalls` stops its own process while it holds messages.
async fn work(nodes: &str, stage: u64, stalls: bool) {
    let client = connect_to(&Vec::from_iter(nodes.split(',').map(str::to_owned)), None).await;
    let (input, next, mut batches) =
        (client.queue(format!("stage-{stage}")), format!("stage-{}", stage + 1), 0_u64);
    loop {
        let _has_come = input.wait(Duration::from_millis(200)).await;
        let batch = input
            .receive(20, ReceiveMode::Lease { millis: LEASE_MILLIS })
            .await
            .unwrap_or_default();
        if batch.is_empty() {
            continue;
        }
        if stalls && batches.is_multiple_of(4) {
            kill_process(getpid(), Signal::STOP).unwrap();
        }
        batches += 1;
        let transaction = batch.iter().fold(client.transaction(), |all, it| {
            let output = NewMessage::default().body(it.delivery.message.body.clone());
            // The middle stage goes through a topic.
            if stage == 1 {
                all.ack(it).publish(&next, output)
            } else {
                all.ack(it).send(&next, output)
            }
        });
        if let Err(QueueError::Aborted(Refusal::LeaseLost { .. })) = transaction.commit().await {
            let _reported =
                client.queue("lost").send(NewMessage::default(), Default::default()).await;
        }
    }
}

async fn count(client: &Client, queue: &str) -> u64 {
    let info = client.queue(queue).describe().await.map(|it| it.info);
    info.map_or(0, |info| info.available + info.leased)
}

#[tokio::test]
async fn each_input_has_one_output_however_late_its_workers_are() {
    if let Some(worker) = setting("PIPELINE_WORKER") {
        return work(&std::env::var("PIPELINE_NODES").unwrap(), worker / 2, worker % 2 == 1).await;
    }
    let inputs = setting("PIPELINE_INPUTS").unwrap_or(1_200);
    let between_kills = Duration::from_secs(setting("PIPELINE_KILL_SECONDS").unwrap_or(1));
    let (mut cluster, client, _) = Cluster::with_leader(&[]).await;
    until("topics work", async || client.topics().await.is_ok()).await;
    client.topic("stage-2").subscribe(SubscriptionSettings::to_queue("stage-2")).await.unwrap();
    let workers = Vec::from_iter((0..2 * STAGES).map(|worker| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", NAME]).stdout(Stdio::null());
        command
            .env("PIPELINE_WORKER", worker.to_string())
            .env("PIPELINE_NODES", cluster.addresses.join(","));
        KillOnDrop(command.spawn().unwrap())
    }));

    let (start, output) = (Instant::now(), format!("stage-{STAGES}"));
    let (mut fed, mut kills, mut beat) =
        (0, 0, tokio::time::interval(Duration::from_millis(2 * LEASE_MILLIS)));
    let (feeding, mut killed_last) = (between_kills * FEEDING_PERIODS, start);
    while count(&client, &output).await < inputs || count(&client, "lost").await == 0 {
        assert!(start.elapsed() < 10 * (feeding + TEST_TIMEOUT), "the pipeline is stuck");
        beat.tick().await;
        workers.iter().for_each(|it| kill_process(Pid::from_child(&it.0), Signal::CONT).unwrap());
        let due = inputs.min((inputs as f64 * start.elapsed().div_duration_f64(feeding)) as u64);
        for some in Vec::from_iter(fed..due).chunks(1_000) {
            let queue = client.queue("stage-0").with_transient_ids();
            send_all(&queue, some.iter().map(|number| number.to_string())).await.unwrap();
        }
        fed = due;
        if killed_last.elapsed() > between_kills {
            let leader: NodeId = cluster.leader(&client).await;
            cluster.kill(leader);
            cluster.start_node(leader, &[]);
            (kills, killed_last) = (kills + 1, Instant::now());
        }
    }
    for stage in 0..STAGES {
        assert_eq!(
            client.queue(format!("stage-{stage}")).describe().await.unwrap().info.sent_total,
            inputs
        );
        assert_eq!(count(&client, &format!("stage-{stage}")).await, 0);
    }
    eprintln!(
        "{kills} leaders killed, {} transactions refused for a lost lease",
        count(&client, "lost").await
    );
    drop(workers);
    let mut numbers = Vec::new();
    while count(&client, &output).await > 0 {
        let batch = client.queue(&output).receive(4_096, ReceiveMode::Take).await.unwrap();
        numbers.extend(
            batch.iter().map(|it| {
                str::from_utf8(&it.delivery.message.body).unwrap().parse::<u64>().unwrap()
            }),
        );
    }
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(0..inputs), "{} outputs of {inputs} inputs", numbers.len());
}
