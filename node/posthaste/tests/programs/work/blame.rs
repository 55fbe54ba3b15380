//! Which failures count against a message, and what a worker does when all of its jobs fail.

use super::{PROGRAM, node_with_jobs, waiting_and_leased, work};
use crate::secured::{as_user, pass_file, run_ok_as_user, start_secured};
use crate::shell::sh;
use crate::support::{assert_contains, output_of, parse_json_lines, stderr_of, stdout_of_success};
use client::NewMessage;

/// Runs each script on a queue that drops a message at its first failure.
async fn assert_nothing_counts(cases: &[(&str, i32, &str)]) {
    let (cluster, _client, queue) = node_with_jobs(&["job"; 3]).await;
    queue.update(|it| it.retention.max_deliveries = Some(1)).await.unwrap();
    for (script, code, expected) in cases {
        let work = r#"work() { posthaste work jobs --until-empty "$@"; }"#;
        let script = format!("exec 2>&1; cd {}; {work}; {script}", cluster.file(""));
        let ran = sh(&cluster.addresses, &script).await;
        assert_eq!(waiting_and_leased(&queue).await, (3, 0), "{script}");
        assert_contains(&ran.expect_code(*code).out, expected);
    }
}

#[tokio::test]
async fn a_missing_interpreter_or_command_costs_no_delivery() {
    assert_nothing_counts(&[
        ("echo '#!/usr/bin/env python2.9' > job; chmod +x job; work -- ./job", 6, "cannot start"),
        ("work --concurrency 3 -- sh -c 'exec python2.9 job.py'", 6, "code 127"),
        ("touch plain; work -- env ./plain", 6, "code 126"),
    ])
    .await;
}

#[tokio::test]
async fn a_failure_during_a_stop_costs_no_delivery() {
    assert_nothing_counts(&[
        (r#"work -- sh -c 'trap "exit 1" TERM; kill $PPID $$'"#, 0, "the worker was stopped"),
        ("work --reject-on 1 -- sh -c 'kill $PPID; exit 1'", 0, "the worker was stopped"),
        ("work -- sh -c 'kill $PPID; kill -USR1 $$'", 0, "the worker was stopped"),
    ])
    .await;
}

#[tokio::test]
async fn an_output_that_cannot_be_written_costs_no_delivery() {
    assert_nothing_counts(&[
        ("work -- cat > /dev/full", 6, "cannot write to the worker's output"),
        ("work -- cat > /dev/full 2>&1", 6, ""),
        ("(ulimit -c 0; ulimit -f 0; work -- cat > log) 2>&1 | cat", 0, "output: File too large"),
    ])
    .await;
}

#[tokio::test]
async fn a_missing_command_that_the_message_names_counts_against_it() {
    let (cluster, _client, queue) = node_with_jobs(&["no-such-command"]).await;
    queue.update(|it| it.retention.max_deliveries = Some(1)).await.unwrap();
    stdout_of_success(&output_of(work(&cluster, "--until-empty", &["sh"])));
    for (flags, subjects) in [("", ["true", "no-such"]), ("--reject-on 127", ["no-such", "true"])] {
        for subject in subjects {
            let job = NewMessage::default().subject(subject).body("job");
            queue.send(job, Default::default()).await.unwrap();
        }
        let flags = format!("--until-empty {flags}");
        stdout_of_success(&output_of(work(&cluster, &flags, &["sh", "-c", "$POSTHASTE_SUBJECT"])));
    }
    assert_eq!(waiting_and_leased(&queue).await, (0, 0));
}

#[tokio::test]
async fn a_worker_whose_jobs_all_fail_slows_down_until_one_succeeds() {
    let jobs = [&["false"; 9][..], &["true"], &["false"; 11], &["true", "false"]].concat();
    let (cluster, _client, _) = node_with_jobs(&jobs).await;
    let output = output_of(work(&cluster, "--until-empty --json --backoff 1h", &["sh"]));
    let events = parse_json_lines(&stderr_of(&output));
    assert_eq!(
        Vec::from_iter(events.iter().map(|it| it["event"].as_str().unwrap())),
        [&["failed"; 19][..], &["throttled", "failed", "recovered", "failed"]].concat()
    );
}

#[test]
fn a_worker_that_is_locked_out_during_a_job_costs_no_delivery() {
    let cluster = start_secured(1);
    let (admin, renewed) = (pass_file(&cluster), cluster.file("renewed.pass"));
    for (name, change) in [
        ("a", &["renew", "a", "--at-once", "--out", &renewed][..]),
        ("b", &["remove", "b"]),
        ("c", &["set", "c", "--receive", "other"]),
    ] {
        let pass = cluster.file(name);
        run_ok_as_user(&admin, &["user", "add", name, "--receive", name, "--out", &pass]);
        run_ok_as_user(&admin, &["queue", "create", name, "--max-deliveries", "1"]);
        run_ok_as_user(&admin, &["send", name, "boots"]);
        let job = ["sh", "-c", r#""$0" "$@" && sleep 600"#, PROGRAM, "--pass", &admin, "user"];
        as_user(
            &pass,
            &[&["work", name, "--lease", "4s", "--until-empty", "--"], &job[..], change].concat(),
        );
        assert_contains(&run_ok_as_user(&admin, &["receive", name, "--wait", "20s"]), "boots");
    }
}
