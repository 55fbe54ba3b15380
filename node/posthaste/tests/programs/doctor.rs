//! `posthaste doctor`: its findings fit their causes, and its exit code serves scripts.

use crate::secured::{pass_file, run_ok_as_user, secure_node, start_secured};
use crate::support::{Cluster, assert_contains, parse_json_lines, posthaste, run, until};
use engine::ids::NodeId;

/// Runs the doctor until it prints `what`, as a busy machine may cause other findings for a moment. Returns the exit
/// code, and a line `urgency: finding -> remedy` for each finding.
pub(crate) async fn doctor_until(flags: &[&str], what: impl Fn(&str) -> bool) -> (i32, String) {
    let mut last = (0, String::new());
    until("the doctor has the expected findings", async || {
        let output = posthaste(&[&["doctor", "--json"], flags].concat());
        let found = parse_json_lines(&String::from_utf8(output.stdout).unwrap());
        let lines = found.iter().filter(|it| it["finding"].is_string()).map(|it| {
            let [urgency, finding, remedy] =
                ["urgency", "finding", "remedy"].map(|field| it[field].as_str().unwrap());
            format!("{urgency}: {finding} -> {remedy}\n")
        });
        last = (output.status.code().unwrap(), lines.collect());
        eprintln!("{last:?}");
        !found.is_empty() && what(&last.1)
    })
    .await;
    last
}

#[tokio::test]
async fn a_dead_node_fails_the_doctor_only_for_a_script_that_asks_for_that() {
    let mut cluster = Cluster::start(3, &[]);
    let nodes = format!("--nodes={}", cluster.addresses.join(","));
    assert_eq!(doctor_until(&[&nodes, "--fail-on=later"], str::is_empty).await.0, 0);

    cluster.kill(NodeId(3));
    let is_only_that =
        |found: &str| found.contains("soon: node 3 does not answer") && !found.contains("now: ");
    let (code, found) = doctor_until(&[&nodes], is_only_that).await;
    assert_contains(&found, "-> start it: `posthasted start");
    assert_eq!(code, 0);
    for (urgency, code) in [("now", 0), ("soon", 1), ("later", 1)] {
        assert_eq!(doctor_until(&[&nodes, "--fail-on", urgency], is_only_that).await.0, code);
    }
}

#[tokio::test]
async fn a_node_that_runs_without_the_secret_or_with_another_is_not_to_be_started() {
    let mut cluster = Cluster::init(3);
    secure_node(&cluster, 1, &[]);
    assert!(run(&["secure", "--data", &cluster.data(NodeId(2))]).status.success());
    cluster.start_all(&[]);
    let names_all = |found: &str| {
        found.contains("node 2 runs with another secret")
            && found.contains("node 3 runs without the cluster's secret")
    };
    let (code, found) = doctor_until(&["--pass", &pass_file(&cluster)], names_all).await;
    assert_contains(&found, "`posthasted secure --data DIR --secret-file FILE`");
    assert!(!found.contains("-> start"), "{found}");
    assert_eq!(code, 1);

    // Seen from the open node, the others want a pass.
    let names_pass = |found: &str| found.contains("rejects this client's credentials");
    let (_, found) = doctor_until(&["--nodes", &cluster.addresses[2]], names_pass).await;
    assert!(!found.contains("-> start"), "{found}");
}

#[tokio::test]
async fn a_missing_right_and_a_missing_leader_are_not_taken_for_each_other() {
    let mut cluster = start_secured(3);
    let (admin, shop) = (pass_file(&cluster), cluster.file("shop.pass"));
    until("a user is added", async || {
        let add = ["--pass", &admin, "user", "add", "shop", "--send", "q", "--out", &shop];
        posthaste(&add).status.success()
    })
    .await;
    run_ok_as_user(&shop, &["send", "q", "boots"]);
    let is_about_rights = |found: &str| {
        !found.is_empty()
            && found
                .lines()
                .all(|line| line.contains("use credentials with the permission to observe"))
    };
    assert_eq!(doctor_until(&["--pass", &shop], is_about_rights).await.0, 1);

    cluster.kill(NodeId(2));
    cluster.kill(NodeId(3));
    let has_no_leader = |found: &str| found.contains("now: there is no leader");
    let (code, found) = doctor_until(&["--pass", &admin], has_no_leader).await;
    assert!(!found.contains("the permission to observe") && !found.contains("upgrade"), "{found}");
    assert_eq!(code, 1);
}
