//! `posthaste work`, with real programs and nodes.
//!
//! `WORK_JOBS=10000` sets the number of jobs that are done through killed nodes.

mod blame;
mod output;

use crate::secured::{as_user, pass_file, run_ok_as_user, start_secured};
use crate::support::{
    Cluster, Process, assert_contains, output_of, parse_json_lines, posthaste, send_all, stderr_of,
    stderr_of_failure, stdout_of_success, until,
};
use client::{Client, FailureCause, NewMessage, Queue, Retention};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_posthaste");
/// Starts a grandchild, prints its id and the worker's, and waits for it.
const HANGS: &str = "sleep 600 & echo started $! $PPID >&2; wait";

/// `posthaste work jobs FLAGS -- COMMAND`, in the cluster's temporary folder.
fn work(cluster: &Cluster, flags: &str, command: &[&str]) -> Command {
    let mut work = Command::new(PROGRAM);
    work.args(["work", "jobs"]).args(flags.split_whitespace()).arg("--").args(command);
    work.env("POSTHASTE_NODES", cluster.addresses.join(",")).current_dir(cluster.file(""));
    work.stdin(Stdio::null());
    work
}

async fn node_with_jobs(bodies: &[&str]) -> (Cluster, Client, Queue) {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    until("the level has risen", async || client.topics().await.is_ok()).await;
    let queue = client.queue("jobs");
    for body in bodies {
        queue.send(NewMessage::default().body(*body), Default::default()).await.unwrap();
    }
    (cluster, client, queue)
}

/// The numbers of available or delayed messages, and of leased ones.
async fn waiting_and_leased(queue: &Queue) -> (u64, u64) {
    let info = queue.describe().await.unwrap().info;
    (info.available + info.delayed, info.leased)
}

/// The ids of the two processes that a program has named after `started`.
fn started(worker: &Process) -> [Pid; 2] {
    let line = worker.wait_for_line("started");
    let mut ids = line.split(' ').skip(1).map(|id| Pid::from_raw(id.parse().unwrap()).unwrap());
    [ids.next().unwrap(), ids.next().unwrap()]
}

async fn until_ended(process: Pid) {
    let stat = format!("/proc/{}/stat", process.as_raw_nonzero());
    // An orphan stays a zombie in a container without an init.
    let has_ended = async || std::fs::read_to_string(&stat).map_or(true, |it| it.contains(") Z "));
    until("the process has ended", has_ended).await;
}

#[tokio::test]
async fn all_jobs_are_done_through_killed_nodes() {
    const KILLS: usize = 3;
    let jobs: usize = std::env::var("WORK_JOBS").map_or(400, |count| count.parse().unwrap());
    let (mut cluster, client, _) = Cluster::with_leader(&[]).await;
    for some in Vec::from_iter(0..jobs).chunks(1_000) {
        send_all(&client.queue("jobs"), some.iter().map(|number| format!("{number}\n")))
            .await
            .unwrap();
    }
    // One job in a hundred fails at first.
    let script = r#"read n; case $n.$POSTHASTE_ATTEMPT in *37.1) exit 1;; esac; echo $n >> done"#;
    let flags = "--concurrency 8 --backoff 50ms";
    let mut worker = Process::spawn(work(&cluster, flags, &["sh", "-c", script]));
    let (queue, file) = (client.queue("jobs"), cluster.file("done"));
    let left = async || {
        let info = queue.describe().await.map(|it| it.info);
        info.map_or(jobs, |it| (it.available + it.leased + it.delayed) as usize)
    };
    // The steps are small, as each wait has a deadline.
    let steps = (KILLS + 1) * jobs.div_ceil(2_000);
    for step in 1..=steps {
        until("more is done", async || left().await <= jobs - jobs * step / steps).await;
        if step < steps {
            let leader = cluster.leader(&client).await;
            cluster.kill(leader);
            cluster.start_node(leader, &[]);
        }
    }
    assert!(worker.terminate().success());
    let done = std::fs::read_to_string(file).unwrap();
    let numbers = BTreeSet::from_iter(done.lines().map(|line| line.parse::<usize>().unwrap()));
    assert!(numbers.iter().copied().eq(0..jobs), "{} of {jobs} jobs are done", numbers.len());
    eprintln!(
        "{jobs} jobs, {} leaders killed, {} done twice",
        steps - 1,
        done.lines().count() - jobs
    );
}

#[tokio::test]
async fn a_program_gets_the_body_and_the_messages_properties() {
    let (cluster, client, queue) = node_with_jobs(&[]).await;
    let (ids, trace) = (
        [client.mint_id(), client.mint_id()],
        "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    );
    let traced = NewMessage::default().header("traceparent", trace).header("tracestate", "a=b");
    queue
        .send(traced.id(ids[0]).from("ann").body(vec![7; 1_000_000]), Default::default())
        .await
        .unwrap();
    queue.send(NewMessage::default().id(ids[1]).from("nul\0"), Default::default()).await.unwrap();
    let script = "echo $(wc -c) $POSTHASTE_QUEUE $POSTHASTE_MESSAGE_ID $POSTHASTE_ATTEMPT \
        ${POSTHASTE_FROM-none} ${TRACEPARENT-none} ${TRACESTATE-none} \"$POSTHASTE_HEADERS\"";
    let mut command = work(&cluster, "--until-empty", &["sh", "-c", script]);
    command.env("TRACEPARENT", "the worker's own");
    let headers = format!(r#"[["traceparent","{trace}"],["tracestate","a=b"]]"#);
    let [first, second] = ids;
    assert_eq!(
        stdout_of_success(&output_of(command)),
        format!(
            "1000000 jobs {first} 1 ann {trace} a=b {headers}\n0 jobs {second} 1 none none none []\n"
        )
    );
    assert_eq!(waiting_and_leased(&queue).await, (0, 0));
}

#[tokio::test]
async fn a_failure_is_reported_and_becomes_the_reason_of_the_dead_letter() {
    let (cluster, client, queue) = node_with_jobs(&["exit 3", "kill -9 $$"]).await;
    // This program succeeds without reading all of its input.
    let unread = format!("exit 0\n{}", "#\n".repeat(400_000));
    queue.send(unread.into(), Default::default()).await.unwrap();
    let dead_letter = Some("dead".to_owned());
    let retention = Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() };
    queue.set_retention(retention).await.unwrap();
    let output = output_of(work(&cluster, "--until-empty --json", &["sh"]));
    stdout_of_success(&output);
    let reasons = ["`sh` exited with code 3", "`sh` was killed by signal 9"];
    let events = parse_json_lines(&stderr_of(&output));
    assert_eq!(Vec::from_iter(events.iter().map(|it| it["reason"].clone())), reasons);
    let dead = client.queue("dead");
    let ids = Vec::from_iter(dead.browse(None, 9).await.unwrap().iter().map(|it| it.message.id));
    let causes = dead.failures(&ids).await.unwrap().into_iter().map(|it| it.unwrap().cause);
    let expected = reasons.map(|it| FailureCause::Nacked { reason: Some(it.into()) });
    assert_eq!(Vec::from_iter(causes), expected);
}

#[tokio::test]
async fn a_deletion_kills_the_program_and_its_children() {
    let (cluster, _client, queue) = node_with_jobs(&["job"]).await;
    let worker = Process::spawn(work(&cluster, "--lease 2s", &["sh", "-c", HANGS]));
    let [grandchild, _] = started(&worker);
    queue.purge().await.unwrap();
    worker.wait_for_line("was deleted, so attempt 1 is cancelled");
    until_ended(grandchild).await;
}

#[tokio::test]
async fn a_program_is_killed_at_its_time_limit() {
    let (cluster, _client, _) = node_with_jobs(&["job"]).await;
    let flags = "--time-limit 50ms --backoff 1h --until-empty";
    let output = output_of(work(&cluster, flags, &["sleep", "600"]));
    stdout_of_success(&output);
    assert_contains(&stderr_of(&output), "exceeded its time limit of 50ms");
}

#[tokio::test]
async fn a_signal_lets_the_running_program_finish() {
    let (cluster, _client, queue) = node_with_jobs(&["first", "second"]).await;
    let mut worker = Process::spawn(work(&cluster, "", &["sh", "-c", HANGS]));
    let [grandchild, worker_id] = started(&worker);
    kill_process(worker_id, Signal::INT).unwrap();
    worker.wait_for_line("stopping");
    // The program's `wait` then succeeds.
    kill_process(grandchild, Signal::KILL).unwrap();
    assert!(worker.wait().success());
    assert_eq!(waiting_and_leased(&queue).await, (1, 0));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_hangup_stops_a_worker_gracefully_unless_it_is_ignored() {
    let (cluster, _client, queue) = node_with_jobs(&["job"; 4]).await;
    for (disposition, signal, left) in
        [("default", "HUP", 3), ("default", "QUIT", 2), ("ignore", "HUP", 0)]
    {
        let job = format!("sh -c 'kill -{signal} $PPID; sleep 0.2; kill -HUP $PPID'");
        let script =
            format!("env --{disposition}-signal=HUP posthaste work jobs --until-empty -- {job}");
        crate::shell::sh(&cluster.addresses, &script).await.expect_code(0);
        assert_eq!(waiting_and_leased(&queue).await, (left, 0), "{script}");
    }
}

#[tokio::test]
async fn the_end_of_the_grace_period_or_a_second_signal_kills_the_program() {
    let (cluster, _client, queue) = node_with_jobs(&["job"]).await;
    let mut worker = Process::spawn(work(&cluster, "--grace 10ms", &["sh", "-c", HANGS]));
    let [grandchild, _] = started(&worker);
    assert!(worker.terminate().success());
    until_ended(grandchild).await;
    assert_eq!(waiting_and_leased(&queue).await, (1, 0));

    let mut worker = Process::spawn(work(&cluster, "--grace 1h", &["sh", "-c", HANGS]));
    let [grandchild, worker_id] = started(&worker);
    kill_process(worker_id, Signal::TERM).unwrap();
    worker.wait_for_line("stopping");
    assert_eq!(worker.terminate().code(), Some(7));
    until_ended(grandchild).await;
}

#[test]
fn the_right_to_receive_is_enough_and_a_worker_without_it_ends() {
    let cluster = start_secured(1);
    let (admin, pass) = (pass_file(&cluster), cluster.file("worker.pass"));
    run_ok_as_user(&admin, &["user", "add", "worker", "--receive", "jobs", "--out", &pass]);
    run_ok_as_user(&admin, &["send", "jobs", "boots"]);
    assert_eq!(run_ok_as_user(&pass, &["work", "jobs", "--until-empty", "--", "cat"]), "boots");
    stderr_of_failure(1, &as_user(&pass, &["work", "others", "--", "cat"]));
}

#[test]
fn a_missing_program_or_a_wrong_option_is_refused_before_connecting() {
    for (line, complaint) in [
        ("-- no-such-program", "there is no program `no-such-program` in PATH"),
        ("-- ./no-such-program", "there is no program `./no-such-program`"),
        ("-- ./Cargo.toml", "is not executable"),
        ("-- Cargo.toml", "write ./Cargo.toml"),
        ("--result-queue= -- true", "the name has 0 bytes; it must have 1 to 255"),
        ("--lease 1ms -- true", "lease is 1ms; it must be 100ms to 12h"),
        ("--backoff 1m --max-backoff 1s -- true", "back-off is 60s to 1s"),
    ] {
        let line = format!("work jobs --pass no-such-file {line}");
        let output = posthaste(&Vec::from_iter(line.split(' ')));
        assert_contains(&stderr_of_failure(2, &output), complaint);
    }
}

#[tokio::test]
async fn a_program_that_cannot_be_started_stops_the_worker() {
    let (cluster, _client, queue) = node_with_jobs(&["job"; 5]).await;
    let script = cluster.file("script");
    // Another process writes it: a file that a forked child of this one has open for writing cannot be executed.
    let mut write = Command::new("sh");
    write.args(["-c", "echo '#!/no/such/interpreter' > \"$0\"", &script]);
    stdout_of_success(&output_of(write));
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let output = output_of(work(&cluster, "", &["./script"]));
    assert_contains(&stderr_of_failure(6, &output), "must name an interpreter that exists");
    let attempts = queue.browse(None, 9).await.unwrap().into_iter().map(|it| it.attempts);
    assert_eq!(attempts.sum::<u32>(), 0);
}

#[tokio::test]
async fn the_commands_of_the_page_on_workers_do_what_they_say() {
    let (cluster, _client, _) = node_with_jobs(&[]).await;
    let page = include_str!("../../../../docs/guide/workers.md");
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let (programs, path) = (Path::new(PROGRAM).parent().unwrap(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-ec", &String::from_iter(blocks)]).current_dir(cluster.file(""));
    shell.env("PATH", format!("{}:{path}", programs.display())).stdin(Stdio::null());
    shell.env("POSTHASTE_NODES", &cluster.addresses[0]);
    assert_contains(&stdout_of_success(&output_of(shell)), "attempt 1: one pair of boots\n");
}
