//! Receiving into pipes: what nobody reads stays in the queue.

use super::run;
use crate::fake_cluster::FakeCluster;

/// A cluster with this many messages in `q`.
async fn filled(count: u64) -> FakeCluster {
    let cluster = FakeCluster::start().await;
    run(&cluster, &format!("seq 1 {count} | posthaste send q -")).await.expect_code(0);
    cluster
}

#[tokio::test]
async fn what_a_reader_leaves_is_given_back_when_it_goes() {
    for flags in ["--follow --ack", "--max 100 --ack", "--follow --ack --raw"] {
        let cluster = filled(100).await;
        let line = format!("posthaste receive q {flags} | head -n 2");
        let received = run(&cluster, &line).await;
        assert_eq!(received.out.lines().count(), 2, "{}", received.err);
        let left = cluster.world().queue("q");
        assert_eq!((left.available, left.leased), (98, 0), "{flags}: {}", received.err);
    }
}

#[tokio::test]
async fn a_slow_worker_leaves_the_rest_to_others() {
    let cluster = filled(100).await;
    let other = "posthaste receive q --max 200 --take";
    let line = format!("posthaste receive q --follow --ack | (read line; {other})");
    let received = run(&cluster, &line).await;
    // The first worker has read one message, and another may wait in its pipe.
    let count = received.out.lines().count();
    assert!((98..=99).contains(&count), "{count} of 100: {}", received.err);
}

#[tokio::test]
async fn people_are_told_that_a_message_comes_again_and_programs_are_not() {
    let cluster = filled(9).await;
    let held = run(&cluster, "posthaste receive q --max 2").await;
    assert_eq!(held.err.matches("held for 30s, then it comes again").count(), 1, "{}", held.err);
    assert!(held.err.contains("posthaste ack q ") && held.err.contains("--take"), "{}", held.err);
    for flags in ["--ack", "--take", "--json"] {
        let received = run(&cluster, &format!("posthaste receive q {flags}")).await;
        assert_eq!((received.code, received.err.as_str()), (Some(0), ""), "{flags}");
    }
}

#[tokio::test]
async fn a_program_that_reads_when_all_is_over_gets_everything() {
    let cluster = filled(5).await;
    let home = tempfile::tempdir().unwrap();
    let line = format!(
        "cd {} && mkfifo pipe && exec 3<>pipe && posthaste receive q --max 5 --ack > pipe && head -n 5 <&3",
        home.path().display()
    );
    let received = run(&cluster, &line).await;
    assert_eq!(received.out.lines().count(), 5, "{}", received.err);
    assert_eq!(cluster.world().bodies("q").len(), 0);
}
