//! Schedules in definitions files and on the command line.

use super::Site;
use crate::support::{assert_contains, parse_json_lines, stderr_of_failure, stdout_of_success};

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
