//! Tests `posthaste receive` with piped output: messages that are not read from the pipe stay in the queue.

use super::run;
use crate::fake_cluster::FakeCluster;
use crate::support::assert_contains;
use node::cli::platform::IS_PORTABLE;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

/// A cluster with this many messages in `q`.
async fn cluster_with_messages(count: u64) -> FakeCluster {
    let cluster = FakeCluster::start().await;
    run(&cluster, &format!("seq 1 {count} | posthaste send q -")).await.expect_code(0);
    cluster
}

#[tokio::test]
async fn unread_messages_are_given_back_when_the_reader_exits() {
    for flags in ["--follow --ack", "--max 100 --ack", "--follow --ack --raw"] {
        let cluster = cluster_with_messages(100).await;
        let line = format!("posthaste receive q {flags} | head -n 2");
        let received = run(&cluster, &line).await;
        assert_eq!(received.out.lines().count(), 2, "{}", received.err);
        let left = cluster.shared_state().queue("q");
        // Only Linux tells whether a reader that has exited read its last line.
        let expected = if IS_PORTABLE { 98..=99 } else { 98..=98 };
        assert!(
            expected.contains(&left.available) && left.leased == 0,
            "{flags}: {left:?} {}",
            received.err
        );
    }
}

#[tokio::test]
async fn a_slow_consumer_leaves_the_remaining_messages_to_other_consumers() {
    let cluster = cluster_with_messages(100).await;
    let other = "posthaste receive q --max 200 --take";
    let line = format!("posthaste receive q --follow --ack | (read line; {other})");
    let received = run(&cluster, &line).await;
    // The first worker has read one message, and another may wait in its pipe.
    let count = received.out.lines().count();
    assert!((98..=99).contains(&count), "{count} of 100: {}", received.err);
}

#[tokio::test]
async fn the_redelivery_note_is_printed_in_text_output_and_not_in_json() {
    let cluster = cluster_with_messages(9).await;
    let held = run(&cluster, "posthaste receive q --max 2").await;
    assert_eq!(held.err.matches("leased for 30s, then redelivered").count(), 1, "{}", held.err);
    assert!(held.err.contains("posthaste ack q ") && held.err.contains("--take"), "{}", held.err);
    for flags in ["--ack", "--take", "--json"] {
        let received = run(&cluster, &format!("posthaste receive q {flags}")).await;
        assert_eq!((received.code, received.err.as_str()), (Some(0), ""), "{flags}");
    }
}

#[tokio::test]
async fn a_reader_that_reads_only_after_the_command_exits_gets_everything_that_needs_no_proof() {
    let cluster = cluster_with_messages(10).await;
    let home = tempfile::tempdir().unwrap();
    let start =
        format!("cd {} && rm -f pipe && mkfifo pipe && exec 3<>pipe", home.path().display());
    let line = format!("{start} && posthaste receive q --max 5 --take > pipe && head -n 5 <&3");
    let received = run(&cluster, &line).await;
    assert_eq!(received.out.lines().count(), 5, "{}", received.err);

    let line = format!("{start} && posthaste receive q --max 5 --ack --lease 2s > pipe");
    assert_contains(&run(&cluster, &line).await.err, "nothing has read the pipe for 2s");
    assert_eq!(cluster.shared_state().queue("q").available, 5);
    let line = format!("{start} && posthaste receive q --max 5 --ack > file && cat file");
    assert_eq!(run(&cluster, &line).await.out.lines().count(), 5);
}

#[tokio::test]
async fn a_reader_that_starts_slowly_and_fails_loses_no_message() {
    let cluster = cluster_with_messages(5).await;
    run(&cluster, "posthaste receive q --max 5 --ack | sleep 2").await;
    assert_eq!(cluster.shared_state().queue("q").available, 5);
}

#[tokio::test]
async fn a_pipe_gets_the_columns_that_scripts_rely_on() {
    let cluster = FakeCluster::start().await;
    let id = "8590d130-3b5b-4025-9360-d9fcb5734fc5";
    run(&cluster, &format!("posthaste send q boots --from ann --id {id}")).await.expect_code(0);
    let browsed = run(&cluster, "posthaste browse q").await.out;
    let words = Vec::from_iter(browsed.split_whitespace());
    assert_eq!(words, ["id", "attempts", "state", "body", id, "0", "available", "boots"]);
    assert_eq!(run(&cluster, "posthaste receive q --take").await.out, format!("-\t{id}\tboots\n"));
}

#[tokio::test]
async fn a_reader_that_exits_within_a_batch_loses_no_message() {
    let cluster = cluster_with_messages(2_000).await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_posthaste"));
    command.args([
        "receive",
        "q",
        "--follow",
        "--ack",
        "--raw",
        "--nodes",
        &cluster.addresses.join(","),
    ]);
    // Like `head`, the reader empties the pipe, and exits having used only the first of several lines.
    let read = move || {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let (mut pipe, mut chunk, mut used) = (child.stdout.take().unwrap(), [0; 4_096], 0);
        loop {
            std::thread::sleep(Duration::from_millis(5));
            let len = pipe.read(&mut chunk).unwrap();
            used += 1;
            assert!(used < 2_000, "no write had several messages");
            if chunk[..len].iter().filter(|it| **it == b'\n').count() > 1 {
                break;
            }
        }
        drop(pipe);
        child.wait().unwrap();
        used
    };
    let used = tokio::task::spawn_blocking(read).await.unwrap();
    let left = cluster.shared_state().queue("q");
    assert!(2_000 - left.available <= used && left.leased == 0, "{used}: {left:?}");
}
