//! One node is down, the other two acknowledge messages and stop, and the last write of one of them is corrupted.

use super::support::*;
use super::{QUEUE, receive_all};
use crate::advice::{bodies, drain, finding, follow, send_each};
use crate::support::{send_all, wait_for_feature_level};
use client::NewMessage;
use engine::ids::{MessageId, NodeId};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

const MARKER: &[u8] = b"the last write";

struct Stopped {
    cluster: Cluster,
    /// The node that lacks the messages, the corrupted one, and the one with the intact copy.
    nodes: [NodeId; 3],
    acknowledged: Vec<MessageId>,
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    BodyBit,
    HeaderBit,
    BlankEnd,
    /// The log ends before the write, which only a graceful shutdown can reveal.
    Truncation,
}

fn corrupt(data: &str, how: Corruption) {
    let path = format!("{data}/0000000000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    let body = bytes.windows(MARKER.len()).rposition(|it| it == MARKER).unwrap();
    let header =
        64 * bytes[..body].as_chunks::<64>().0.iter().rposition(|it| &it[8..11] == b"PHF").unwrap();
    match how {
        Corruption::BodyBit => bytes[body] ^= 1,
        Corruption::HeaderBit => bytes[header + 30] ^= 1,
        Corruption::BlankEnd => bytes[body..].fill(0),
        Corruption::Truncation => bytes.truncate(header),
    }
    std::fs::write(path, bytes).unwrap();
}

async fn stop_and_corrupt(is_graceful: bool, how: Corruption, hits_leader: bool) -> Stopped {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let [behind, follower] = [0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1));
    let [victim, keeper] = if hits_leader { [leader, follower] } else { [follower, leader] };
    wait_for_feature_level(&client).await;
    cluster.kill(behind);
    let acknowledged = Vec::from_iter((0..100).map(|_| client.mint_id()));
    // Zeros look like sectors that were never written.
    let message = |id: &MessageId| NewMessage::default().id(*id).body([MARKER, &[0; 200]].concat());
    send_all(&client.queue(QUEUE), acknowledged.iter().map(message)).await.unwrap();
    for node in [follower, leader].into_iter().filter(|_| is_graceful) {
        assert!(cluster.process(node).terminate().success());
    }
    cluster.kill_all();
    corrupt(&cluster.data(victim), how);
    Stopped { cluster, nodes: [behind, victim, keeper], acknowledged }
}

async fn loses_nothing(run_number: u64) {
    use Corruption::{BlankEnd, BodyBit, HeaderBit, Truncation};
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(run_number);
    let (is_graceful, how) = (
        run_number % 7 < 4,
        [BodyBit, HeaderBit, BlankEnd, Truncation][run_number as usize % 7 % 4],
    );
    let Stopped { mut cluster, mut nodes, acknowledged } =
        stop_and_corrupt(is_graceful, how, rng.random()).await;
    let report = run(&["inspect", "--verify", &cluster.data(nodes[1])]);
    assert!(!String::from_utf8_lossy(&report.stdout).contains("No corruption found"), "{how:?}");
    assert!(!is_graceful || !report.status.success(), "a sealed log proves corruption: {how:?}");
    // The first seven runs start the intact copy last, and the others take each order in turn.
    nodes.swap(0, run_number as usize / 7 % 2);
    nodes.rotate_left(run_number as usize / 7 % 3);
    eprintln!("run {run_number}: graceful {is_graceful}, {how:?}, starts {nodes:?}");
    nodes[..2].iter().for_each(|node| cluster.start_node(*node, &[]));
    let client = cluster.connect().await;
    // Gives the two time to elect a leader, which they must not do without the intact copy.
    let _answer = client.with_timeout(std::time::Duration::from_millis(1_500)).list().await;
    cluster.start_node(nodes[2], &[]);
    assert_eq!(Vec::from_iter(receive_all(&client).await.into_iter().map(|it| it.0)), acknowledged);
}

#[tokio::test]
async fn nothing_is_lost_while_one_intact_copy_exists() {
    for run_number in [3, 4] {
        loses_nothing(run_number).await;
    }
}

#[tokio::test]
#[ignore = "takes a minute; `.ci/run full` runs it"]
async fn fifty_runs_with_both_signals_and_every_start_order_lose_nothing() {
    for run_number in 0..50 {
        loses_nothing(run_number).await;
    }
}

#[tokio::test]
async fn a_node_names_the_voter_that_it_waits_for_and_an_operator_can_end_the_wait() {
    let Stopped { mut cluster, nodes: [behind, victim, keeper], .. } =
        stop_and_corrupt(false, Corruption::BlankEnd, false).await;
    [behind, victim].into_iter().for_each(|node| cluster.start_node(node, &[]));
    let line = cluster.process(victim).wait_for_line("discard-torn-write");
    assert_contains(&line, &format!("{keeper} may have the only copy"));
    let discard = ["discard-torn-write", "--data", &cluster.data(victim)];
    assert_contains(&stderr_of_failure(1, &run(&discard)), "is in use");
    cluster.process(victim).terminate();
    assert_contains(&stdout_of_success(&run(&discard)), "is discarded");
    assert_contains(&stdout_of_success(&run(&discard)), "no torn write");
    cluster.start_node(victim, &[]);
    cluster
        .connect()
        .await
        .queue(QUEUE)
        .send(NewMessage::default(), Default::default())
        .await
        .unwrap();
}

#[tokio::test]
async fn the_doctor_names_the_torn_write_and_the_awaited_voter_and_its_remedy_ends_the_wait() {
    let Stopped { mut cluster, nodes: [behind, victim, keeper], .. } =
        stop_and_corrupt(false, Corruption::BlankEnd, false).await;
    [behind, victim].into_iter().for_each(|node| cluster.start_node(node, &[]));
    let (advice, all) = finding(&cluster, &format!("last write of node {victim} is torn")).await;
    assert_contains(&advice, &format!("node {keeper} may have the only copy"));
    assert!(!all.contains("members replace") && !all.contains("start more nodes"), "{all}");
    cluster.process(victim).terminate();
    stdout_of_success(&follow(&advice, "discard-torn-write", &[("DIR", &cluster.data(victim))]));
    cluster.start_node(victim, &[]);
    let client = cluster.connect().await;
    send_each(&client, 0..1).await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..1));
}
