//! Helpers that corrupt data directories, and follow the advice that the programs print.

use crate::QUEUE;
use crate::support::*;
use client::Client;
use engine::ids::NodeId;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Output;

pub(crate) fn body(number: usize) -> String {
    format!("<message {number}>")
}

pub(crate) fn bodies(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(body).collect()
}

/// Sends each message in a log entry of its own.
pub(crate) async fn send_each(client: &Client, numbers: Range<usize>) {
    for body in bodies(numbers) {
        client.queue(QUEUE).send(body.into(), Default::default()).await.unwrap();
    }
}

pub(crate) async fn drain(client: &Client, queue: &str) -> Vec<String> {
    let (queue, mut bodies) = (client.queue(queue), Vec::new());
    loop {
        let batch = queue.receive(500, LEASE).await.unwrap();
        if batch.is_empty() {
            return bodies;
        }
        bodies.extend(
            batch.iter().map(|it| String::from_utf8(it.delivery.message.body.to_vec()).unwrap()),
        );
        acknowledge_all(&queue, &batch).await;
    }
}

/// Waits until every node has stored and applied what any has applied.
pub(crate) async fn wait_for_all(cluster: &Cluster, client: &Client) {
    let due = client.admin().status(cluster.leader(client).await).await.unwrap().applied_index;
    for node in (1..=cluster.addresses.len() as u64).map(NodeId) {
        let has_all = async || {
            client
                .admin()
                .status(node)
                .await
                .is_ok_and(|it| it.durable_index.min(it.applied_index) >= due)
        };
        until("the node has all entries", has_all).await;
    }
}

pub(crate) fn stop_all(cluster: &mut Cluster) {
    for node in (1..=cluster.addresses.len() as u64).map(NodeId) {
        assert!(cluster.process(node).terminate().success());
    }
}

/// The files with this extension, oldest first.
pub(crate) fn files_with(data: &str, extension: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(data).unwrap().map(|it| it.unwrap().path());
    let mut files =
        Vec::from_iter(all.filter(|it| it.extension().is_some_and(|it| it == extension)));
    files.sort();
    files
}

/// Changes the first segment that contains `text`; `change` gets its bytes and the offset of the text.
pub(crate) fn change_segment(data: &str, text: &str, change: impl FnOnce(&mut Vec<u8>, usize)) {
    for path in files_with(data, "seg") {
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
            change(&mut bytes, at);
            return std::fs::write(path, bytes).unwrap();
        }
    }
    panic!("no segment of {data} contains {text}");
}

pub(crate) fn flip_bit_in(data: &str, text: &str) {
    change_segment(data, text, |bytes, at| bytes[at] ^= 1);
}

/// Runs the command `posthasted NAME ...` that `advice` has in backticks or on a line of its own. Each value replaces the
/// next word that equals its placeholder.
#[track_caller]
pub(crate) fn follow(advice: &str, name: &str, values: &[(&str, &str)]) -> Output {
    let mut words = printed_arguments(advice, name);
    for (placeholder, value) in values {
        *words.iter_mut().find(|it| *it == placeholder).expect(advice) = value;
    }
    run(&words)
}

#[track_caller]
fn printed_arguments<'a>(advice: &'a str, name: &str) -> Vec<&'a str> {
    let start = advice.find(&format!("posthasted {name} ")).expect(advice);
    advice[start..].split(['`', '\n']).next().unwrap().split(' ').skip(1).collect()
}

/// Confirms a salvage or recovery as its dry run says, and starts the new node as the confirmation says.
pub(crate) async fn confirm_and_start(report: &str, name: &str) -> (Process, Client) {
    let done = follow(report, name, &[]);
    let text = stdout_of_success(&done);
    let data = printed_arguments(&text, "start")[2];
    assert_contains(
        &stdout_of_success(&run(&["inspect", "--verify", data])),
        "No corruption found",
    );
    let process = Process::start(&printed_arguments(&text, "start"), &[]);
    process.wait_for_line("log recovered");
    let address = printed_arguments(&text, "join").pop().unwrap().to_owned();
    let client = connect_to(&[address], Some(created_cluster_id(&done))).await;
    wait_for_feature_level(&client).await;
    (process, client)
}

/// The line of the doctor's finding that contains `what`, once there is one, and all its lines.
pub(crate) async fn finding(cluster: &Cluster, what: &str) -> (String, String) {
    let nodes = format!("--nodes={}", cluster.addresses.join(","));
    let (_, all) = crate::doctor::doctor_until(&[&nodes], |it| it.contains(what)).await;
    (all.lines().find(|it| it.contains(what)).unwrap().to_owned(), all)
}

/// The report of an `inspect --verify` that must fail.
#[track_caller]
pub(crate) fn failed_verification(data: &str) -> String {
    let output = run(&["inspect", "--verify", data]);
    let report = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(!report.contains("No corruption found"), "{report}");
    let json = stdout_of_success(&run(&["inspect", "--json", data]));
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["is_damaged"], true);
    report
}
