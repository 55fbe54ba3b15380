//! Schedules in definitions files and on the command line.

use super::{Site, sqs};
use crate::support::{assert_contains, parse_json_lines, stderr_of_failure, stdout_of_success};
use serde_json::json;

const FILE: &str = r#"[[schedules]]
name = "nightly"
queue = "reports"
cron = "0 3 * * *"
tz = "Europe/Berlin"
catch_up = "1h"
body_base64 = "/w=="
headers.kind = "daily"
priority = 2
ttl = "2h"
"#;

#[tokio::test]
async fn schedules_are_applied_exported_and_pruned_and_keep_their_pause() {
    let site = Site::open().await;
    let run = |line: &str| site.run(&Vec::from_iter(line.split(' ')));
    let json = |line: &str| parse_json_lines(&stdout_of_success(&run(&format!("{line} --json"))));
    // More than one page.
    let others = String::from_iter((0..20).map(|it| FILE.replace("reports", &format!("q{it}"))));
    assert_contains(
        &site.applied(&(others + FILE), &[]),
        "create schedule `nightly` of queue `reports`",
    );
    assert_eq!(json("schedule list").len(), 21);
    assert_contains(&stderr_of_failure(2, &run("schedule pause nightly")), "--queue");
    json("schedule pause nightly --queue reports");
    assert_contains(&site.export(), FILE);
    assert!(!site.applied(&site.export(), &[]).contains("schedule"));

    site.applied(&FILE.replace("0 3", "0 4"), &["--prune", "--delete-messages"]);
    let shown = &json("schedule show nightly")[0];
    assert_eq!(
        (shown["cron"].as_str(), shown["paused"].as_bool()),
        (Some("0 4 * * *"), Some(true))
    );
    let add = "schedule add nightly --queue reports --cron @daily run";
    assert_contains(&stderr_of_failure(1, &run(add)), "--replace");
    assert_eq!(json(&format!("{add} --replace"))[0]["body"], "run");
    site.applied("[queues.reports]", &["--prune"]);
    stderr_of_failure(5, &run("schedule delete nightly --queue reports"));
}

#[tokio::test]
async fn a_mistake_in_a_schedule_is_reported_with_its_line_and_changes_nothing() {
    let site = Site::open().await;
    for (text, expected) in [
        (FILE.replace("0 3", "0 33"), "line 4: cron: invalid cron expression"),
        (FILE.replace("Europe/", ""), "line 5: tz: unknown time zone"),
        (FILE.replace("queue = ", "# "), "`queue` is missing"),
        (FILE.replace("[[schedules]]", "[schedules.nightly]"), "[[schedules]]"),
        (FILE.replace("priority", "group"), "grouped queue"),
        (FILE.repeat(2), "line 11: the schedule in line 1"),
    ] {
        let output = site.apply(&text, &[]);
        assert!(!output.status.success());
        assert_contains(&String::from_utf8_lossy(&output.stderr), expected);
    }
    assert_eq!(site.client.list().await.unwrap(), []);
}

#[tokio::test]
async fn an_export_has_the_pause_of_a_schedule() {
    let site = Site::open().await;
    site.applied(FILE, &[]);
    site.ran("schedule pause nightly");
    let (export, schedule) = (site.export(), site.client.queue("reports").schedule("nightly"));
    schedule.delete().await.unwrap();
    site.applied(&export, &[]);
    assert!(schedule.describe().await.unwrap().paused);
    site.applied(&format!("{FILE}paused = false"), &[]);
    assert!(!schedule.describe().await.unwrap().paused);
}

#[tokio::test]
async fn an_sqs_consumer_gets_the_schedule_and_the_time_of_a_tick() {
    let site = Site::open().await;
    site.applied(&FILE.replace("0 3", "* * *"), &[]);
    let url = format!("http://{}/000000000000/reports", site.http);
    let input =
        json!({"QueueUrl": url, "WaitTimeSeconds": 20, "MessageAttributeNames": ["posthaste.*"]});
    let all = &sqs(&site.http, "ReceiveMessage", input)["Messages"][0]["MessageAttributes"];
    assert_eq!(all["posthaste.schedule"]["StringValue"], "nightly");
    assert!(all["posthaste.scheduled-at"]["StringValue"].as_str().unwrap().ends_with('Z'));
}

#[tokio::test]
async fn a_dry_run_refuses_more_schedules_than_a_cluster_holds() {
    let site = Site::open().await;
    site.applied(FILE, &[]);
    let table = |it| format!("[[schedules]]\nname = 's{it}'\nqueue = 'q'\ncron = '@daily'\n");
    let file = String::from_iter((0..10_000).map(table));
    let refusal = stderr_of_failure(1, &site.apply(&file, &["--dry-run"]));
    assert_eq!(refusal.matches("schedule `s").count(), 1, "{refusal}");
    assert_contains(&refusal, "10000");
}

#[test]
fn a_million_queues_are_refused_within_512_mib() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("many.toml");
    std::fs::write(&file, String::from_iter((0..1_000_000).map(|it| format!("[queues.q{it}]\n"))))
        .unwrap();
    let mut command = std::process::Command::new("sh");
    command.args([
        "-c",
        r#"ulimit -v 524288; exec "$0" apply "$1""#,
        env!("CARGO_BIN_EXE_posthaste"),
    ]);
    let refusal = stderr_of_failure(1, &command.arg(file).output().unwrap());
    assert_contains(
        &refusal,
        "line 150001: the file has more than 300000 keys and values; split it",
    );
}

#[tokio::test]
async fn the_metrics_have_the_version_of_the_time_zone_data() {
    assert_contains(&Site::open().await.metrics(), "posthaste_time_zone_data_info{version=\"20");
}

#[tokio::test]
async fn a_client_sets_more_schedules_at_once_than_fit_into_a_request() {
    let (site, mut calls) = (Site::open().await, tokio::task::JoinSet::new());
    for number in 0..50 {
        let it = site.client.queue("q").schedule(number.to_string());
        calls.spawn(async move { it.set(client::ScheduleSettings::new("@yearly")).await.unwrap() });
    }
    calls.join_all().await;
    assert_eq!(site.client.schedules().await.unwrap().len(), 50);
}
