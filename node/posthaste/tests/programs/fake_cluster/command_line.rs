//! The `posthaste` program, as operators run it.

use super::FakeCluster;
use crate::shell::run;
use crate::support::{assert_contains, parse_json_lines};
use engine::ids::NodeId;
use engine::raft::{Change, ChangeError, Step};

/// Adds node 4 as a member that has yet to join.
fn reserve_node_4(cluster: &FakeCluster) {
    let step = Step::Add { address: "n4:1".to_owned(), claim: None, is_joining: false };
    let mut world = cluster.shared_state();
    let change = Change { steps: vec![step], ..Change::default() };
    world.membership = world.membership.changed(&change).unwrap();
}

#[tokio::test]
async fn status_shows_the_counts_of_disk_damage_and_repairs() {
    let cluster = FakeCluster::start().await;
    let shown = run(&cluster, "posthaste status --json").await;
    let row = &parse_json_lines(&shown.out)[0];
    let names = ["damaged_at_start", "damaged_since", "repaired", "torn_bytes"];
    assert_eq!(names.map(|name| row[name].as_u64().unwrap()), [3, 2, 77, 104]);

    let shown = run(&cluster, "posthaste status --wide").await;
    let lines: Vec<&str> = shown.out.lines().collect();
    let cells: Vec<&str> = lines[1].split_whitespace().collect();
    assert!(lines[0].contains("damaged") && lines[0].contains("repaired"), "{lines:?}");
    assert!(cells.windows(3).any(|cells| cells == ["5", "77", "104"]), "{lines:?}");
}

#[tokio::test]
async fn a_backup_that_fails_on_every_member_leaves_no_file_and_reports_why() {
    let cluster = FakeCluster::start().await;
    let home = std::env::temp_dir().join(format!("posthaste-backup-{}", std::process::id()));
    let line = format!("posthaste backup {} --timeout 5s", home.display());
    let unserved = run(&cluster, &line).await.expect_code(6);
    let said = unserved.err;
    for node in 1..=3 {
        assert_contains(
            &said,
            &format!("node {node}: node {node} discarded the backup's snapshot"),
        );
    }
    assert!(!home.exists() && !home.with_extension("tmp").exists());

    std::fs::write(&home, "no backup at all, but long enough").unwrap();
    let damaged = run(&cluster, &format!("posthaste backup --verify {}", home.display()))
        .await
        .expect_code(6);
    assert_contains(&damaged.err, "this is not a backup");
    let taken = run(&cluster, &line).await;
    std::fs::remove_file(&home).unwrap();
    assert_eq!(taken.code, Some(2), "a file that is there is left alone");
}

#[tokio::test]
async fn adding_a_node_reserves_its_id_and_prints_the_join_command() {
    let cluster = FakeCluster::start().await;
    for _ in 0..2 {
        let added = run(&cluster, "posthaste members add n4:1").await;
        let said = added.out;
        assert_contains(&said, "Node 4 is registered at n4:1");
        assert_contains(&said, "posthasted join --data DIR --address n4:1 --cluster-address");
    }
    let taken = cluster.addresses[0].clone();
    let refused = run(&cluster, &format!("posthaste members add {taken}")).await.expect_code(1);
    assert_contains(&refused.err, &format!("{taken} is the address of node 1"));
}

#[tokio::test]
async fn a_replacement_waits_for_the_newcomer_and_says_so() {
    let cluster = FakeCluster::start().await;
    reserve_node_4(&cluster);
    let lag = ChangeError::NotCaughtUp { node: NodeId(4), matched: 1, last: 10 };
    cluster.shared_state().refusals = [lag.clone(), lag].into();
    let replaced = run(&cluster, "posthaste members replace 3 n4:1").await.expect_code(0);
    assert_contains(&replaced.err, "waiting: node 4 has");
    assert_contains(&replaced.out, "the voters are 1, 2, 4");
    assert_eq!(cluster.shared_state().operations, 3);
}

#[tokio::test]
async fn a_pending_membership_change_times_out_with_the_reason() {
    let cluster = FakeCluster::start().await;
    reserve_node_4(&cluster);
    let lag = ChangeError::NotCaughtUp { node: NodeId(4), matched: 1, last: 10 };
    cluster.shared_state().refusals = std::iter::repeat_n(lag, 1_000).collect();
    let given_up =
        run(&cluster, "posthaste members promote 4 --timeout 700ms").await.expect_code(4);
    assert_contains(&given_up.err, "timed out after 700 ms: node 4 has");
}

#[tokio::test]
async fn invalid_membership_commands_fail_at_once_with_their_exit_codes() {
    let cluster = FakeCluster::start().await;
    for (line, code) in [
        ("posthaste members remove 9", 1),
        ("posthaste members leave", 1),
        ("posthaste members cancel", 1),
        ("posthaste members replace 3 3", 2),
        ("posthaste members replace 3 four", 2),
    ] {
        let refused = run(&cluster, line).await;
        assert_eq!(refused.code, Some(code), "{line}: {}", refused.err);
    }
}

#[tokio::test]
async fn leadership_is_transferred_and_reads_report_their_staleness() {
    let cluster = FakeCluster::start().await;
    let moved = run(&cluster, "posthaste transfer 2").await;
    assert_eq!(moved.out, "node 2 leads\n");
    for (line, expected) in [
        ("posthaste list --stale", "as of entry 1 of 1970-01-01T00:00:00.077Z"),
        ("posthaste browse q --here", "as of entry 1\n"),
    ] {
        let read = run(&cluster, line).await;
        assert_eq!(read.code, Some(5), "there is nothing");
        let said = read.err;
        assert!(said.contains("answered by node") && said.contains(expected), "{line}: {said}");
    }
}
