//! The program's output about clusters, about itself, and on errors.

use super::{run, sh};
use crate::fake_cluster::{FakeCluster, LeaderBehavior};
use crate::support::{Cluster, assert_contains, free_addresses, parse_json_lines};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

#[tokio::test]
async fn a_refused_connection_is_reported_at_once_with_a_remedy() {
    let start = Instant::now();
    let refused = sh(&free_addresses(3), "posthaste list").await;
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    assert_eq!(refused.code, Some(4));
    for what in ["refused", "--nodes", "POSTHASTE_NODES", "posthasted cluster"] {
        assert!(refused.err.contains(what), "{what}: {}", refused.err);
    }
}

#[tokio::test]
async fn an_empty_environment_variable_counts_as_unset() {
    sh(&[], "posthaste version").await.expect_code(0);
}

#[tokio::test]
async fn nodes_may_be_written_as_urls_and_with_spare_commas() {
    let cluster = FakeCluster::start().await;
    for form in ["NODE,", ",NODE", "NODE, NODE ", "http://NODE", "https://NODE/,"] {
        let nodes = form.replace("NODE", &cluster.addresses[0]);
        sh(&[], &format!("posthaste nodes --nodes '{nodes}'")).await.expect_code(0);
        sh(&[nodes], "posthaste nodes").await.expect_code(0);
    }
    for nodes in ["", ",", "http://127.0.0.1:1/queues", "http://127.0.0.1"] {
        let refused = sh(&[], &format!("posthaste version --nodes '{nodes}'")).await.expect_code(2);
        assert_contains(&refused.err, ":7400");
    }
}

#[tokio::test]
async fn global_options_stand_apart_in_the_help_of_every_command() {
    for command in ["", "send", "queue create"] {
        let help = sh(&[], &format!("posthaste {command} --help")).await.expect_code(0).out;
        let (own, global) = help.split_once("\nGlobal options:\n").expect(&help);
        let flags = global.lines().filter_map(|line| line.strip_prefix("      --"));
        let flags = Vec::from_iter(flags.filter_map(|line| line.split(' ').next()));
        assert_eq!(flags, ["nodes", "pass", "timeout", "connect-timeout", "json"], "{help}");
        assert!(!own.contains("--nodes <"), "{help}");
    }
}

#[tokio::test]
async fn the_connect_timeout_flag_waits_for_a_starting_cluster() {
    let mut cluster = Cluster::init(1);
    let nodes = cluster.addresses.clone();
    let asking = tokio::spawn(async move {
        sh(&nodes, "posthaste send q early --connect-timeout 1m --timeout 20s").await
    });
    tokio::task::yield_now().await;
    cluster.start_all(&[]);
    asking.await.unwrap().expect_code(0);
}

#[tokio::test]
async fn the_metrics_port_is_recognised_as_not_being_a_node_port() {
    let page = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = page.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in page.incoming().map_while(Result::ok) {
            let _read = stream.read(&mut [0; 1_024]);
            let _written =
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
        }
    });
    let refused = sh(&[address], "posthaste list").await.expect_code(4);
    assert_contains(&refused.err, "this port serves HTTP");
}

#[tokio::test]
async fn the_status_table_has_a_row_for_a_node_that_is_down() {
    let cluster = FakeCluster::start().await;
    cluster.kill(3);
    let shown = run(&cluster, "posthaste status").await.expect_code(0);
    let lines: Vec<&str> = shown.out.lines().collect();
    assert_eq!(lines.len(), 4, "{}", shown.out);
    assert!(lines.iter().all(|line| line.len() <= 80), "{}", shown.out);
    assert!(lines[3].contains("unreachable"), "{}", shown.out);

    let rows = parse_json_lines(&run(&cluster, "posthaste status --json").await.out);
    let reachable: Vec<&Value> = rows.iter().map(|row| &row["reachable"]).collect();
    assert_eq!(reachable, [&Value::from(true), &true.into(), &false.into()]);
    assert_eq!(rows[2]["state"], "unreachable");
    let named = run(&cluster, "posthaste status 3").await.expect_code(4);
    let why = format!("node 3 cannot be reached; {}: cannot connect", cluster.addresses[2]);
    assert_contains(&named.err, &why);
}

#[tokio::test]
async fn the_status_of_a_single_node_is_printed_one_field_per_line() {
    let cluster = FakeCluster::start().await;
    let shown = run(&cluster, "posthaste status 2").await.expect_code(0);
    for line in ["node        2", "role        follower", "damaged     5", "torn bytes  104"] {
        assert!(shown.out.lines().any(|shown| shown == line), "{line}: {}", shown.out);
    }
}

#[tokio::test]
async fn a_bench_ends_when_the_cluster_does_not_answer() {
    let cluster = FakeCluster::start().await;
    cluster.shared_state().mood = LeaderBehavior::Ignores;
    let line = "timeout 20 posthaste bench send --messages 100000 --window 10 --timeout 300ms";
    let ended = run(&cluster, line).await;
    assert!(matches!(ended.code, Some(3 | 4)), "{:?}: {}", ended.code, ended.err);
}

#[tokio::test]
async fn a_bench_reports_the_queues_and_messages_that_it_leaves_behind() {
    let cluster = FakeCluster::start().await;
    let sent = run(&cluster, "posthaste bench send --messages 10 --queues 2").await;
    assert_contains(&sent.err, "10 messages in queues bench-0 to bench-1");
    let received = run(&cluster, "posthaste bench receive --messages 10 --queues 2").await;
    assert_contains(&received.err, "remaining: queues bench-0 to bench-1");
}

#[tokio::test]
async fn a_membership_change_that_leaves_no_fault_tolerance_prints_a_warning() {
    let cluster = FakeCluster::start().await;
    let removed = run(&cluster, "posthaste members remove 3").await;
    assert!(removed.out.contains("now tolerates no failure"), "{}{}", removed.out, removed.err);
}

#[tokio::test]
async fn queue_limits_are_printed_in_the_units_in_which_they_were_given() {
    let (cluster, _client) = Cluster::with_client(1, &[]).await;
    let run = async |cluster: &Cluster, script| sh(&cluster.addresses, script).await;
    let set = run(&cluster, "posthaste queue set q --max-age 48h --max-bytes 2GB").await;
    assert_eq!(set.out, "q keeps: 48h, 2GB\n", "{}", set.err);
    let set = run(&cluster, "posthaste queue set q --max-age 7d --max-bytes 2G --json").await;
    assert_eq!(parse_json_lines(&set.out)[0]["max_age_ms"], 7 * 86_400_000);
    assert_eq!(parse_json_lines(&set.out)[0]["max_bytes"], 2_u64 << 30);
}

#[tokio::test]
async fn a_usage_error_is_printed_as_json_with_the_json_flag() {
    let cluster = FakeCluster::start().await;
    let wrong = run(&cluster, "posthaste --json send").await.expect_code(2);
    let told = &parse_json_lines(&wrong.err)[0];
    assert_eq!(told["exit_code"], 2);
    assert!(told["error"].as_str().unwrap().contains("<QUEUE>"), "{told}");
}

#[tokio::test]
async fn json_numbers_and_times_use_portable_formats() {
    let cluster = FakeCluster::start().await;
    let sent = parse_json_lines(&run(&cluster, "posthaste send q hi --json").await.out).remove(0);
    assert_eq!(sent["stamp_text"], sent["stamp"].to_string());
    let seen = parse_json_lines(&run(&cluster, "posthaste browse q --json").await.out).remove(0);
    assert!(seen["stored_at_millis"].is_u64() && seen["sent_at"].is_string(), "{seen}");
    let received =
        parse_json_lines(&run(&cluster, "posthaste receive q --json").await.out).remove(0);
    assert_eq!((&received["attempt"], &received["attempts"]), (&1.into(), &1.into()));
    assert!(received["leased_until_millis"].is_u64(), "{received}");
}

#[tokio::test]
async fn completions_and_manual_pages_are_generated() {
    let home = tempfile::tempdir().unwrap();
    let line = format!(
        "posthaste version && posthaste completions bash | bash -n && posthaste man | head -n 1 && posthaste man --folder {}",
        home.path().display()
    );
    let pages = sh(&free_addresses(1), &line).await.expect_code(0);
    assert!(pages.out.starts_with("posthaste 0."), "{}", pages.out);
    for page in
        ["posthaste.1", "posthaste-send.1", "posthaste.bash", "_posthaste", "posthaste.fish"]
    {
        assert!(home.path().join(page).exists(), "{page}");
    }
}

#[tokio::test]
async fn a_backup_written_to_a_pipe_passes_verification() {
    let cluster = Cluster::start(1, &[]);
    let line = "posthaste send q kept >&2 && posthaste backup - | posthaste backup --verify -";
    let checked = sh(&cluster.addresses, line).await.expect_code(0);
    assert!(checked.out.contains("intact: cluster") && checked.out.contains("1 messages"));
}
