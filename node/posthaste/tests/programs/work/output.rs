//! What becomes of a program's standard output and standard error.

use super::{node_with_jobs, waiting_and_leased, work};
use crate::support::{
    Cluster, Process, assert_contains, output_of, send_all, stderr_of, stderr_of_failure,
    stdout_of_success, until,
};
use client::{Client, NewMessage, Queue, QueueSettings, Retention, SubscriptionSettings};

async fn deliver_only_once(queue: &Queue) {
    let dead_letter = Some("dead".to_owned());
    let retention = Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() };
    queue.set_retention(retention).await.unwrap();
}

async fn reasons(client: &Client) -> Vec<String> {
    let dead = client.queue("dead");
    let ids = Vec::from_iter(dead.browse(None, 9).await.unwrap().iter().map(|it| it.message.id));
    let failures = dead.failures(&ids).await.unwrap().into_iter();
    failures.map(|it| it.unwrap().cause.reason().unwrap().to_owned()).collect()
}

async fn results(client: &Client) -> Vec<Vec<u8>> {
    let stored = client.queue("results").browse(None, 4_096).await.unwrap();
    stored.into_iter().map(|it| it.message.body).collect()
}

#[tokio::test]
async fn standard_error_is_passed_on_and_a_dead_letter_keeps_its_end() {
    let coloured = r"printf 'at line 7\n  \033[31mno stock\033[0m\377\n' >&2; exit 3";
    let long = "yes €€€ | head -n 50000 >&2; echo the end >&2; exit 1";
    let (cluster, client, queue) = node_with_jobs(&[coloured, long]).await;
    deliver_only_once(&queue).await;
    let mut command = work(&cluster, "--until-empty", &["sh"]);
    let log = cluster.file("log");
    assert!(command.stderr(std::fs::File::create(&log).unwrap()).status().unwrap().success());
    assert_eq!(
        String::from_utf8_lossy(&std::fs::read(log).unwrap()).matches("€€€\n").count(),
        50_000
    );
    let [coloured, long] = reasons(&client).await.try_into().unwrap();
    assert_eq!(coloured, "`sh` exited with code 3: at line 7 no stock\u{fffd}");
    assert!(
        long.starts_with("`sh` exited with code 1: ...") && long.ends_with("€€€ the end"),
        "{long}"
    );
}

#[tokio::test]
async fn only_the_complete_output_of_a_successful_program_is_sent() {
    let scripts = [
        "echo partial; exit 1",
        "true",
        "yes",
        "head -c 2000000 /dev/zero",
        "head -c 300000 /dev/zero; echo",
    ];
    let (cluster, client, queue) = node_with_jobs(&scripts).await;
    deliver_only_once(&queue).await;
    let output = output_of(work(&cluster, "--until-empty --result-queue results", &["sh"]));
    assert_eq!(stdout_of_success(&output), "");
    assert!(
        results(&client).await == [[vec![0; 300_000], vec![b'\n']].concat()],
        "{}",
        stderr_of(&output)
    );
    let [_, endless, large] = reasons(&client).await.try_into().unwrap();
    assert_contains(&endless, "output exceeds 16777216 bytes");
    assert_contains(&large, "cannot send the result to `results`");
}

#[tokio::test]
async fn a_daemon_that_inherits_the_pipes_does_not_hold_up_its_job() {
    // The daemon ends at the latest with the test's folder.
    let script = "touch held; setsid sh -c 'touch up; while [ -e held ]; do sleep 0.05; done; echo late >&2' & \
        until [ -e up ]; do sleep 0.01; done; printf done";
    let (cluster, client, queue) = node_with_jobs(&[script]).await;
    let worker = Process::spawn(work(&cluster, "--result-queue results", &["sh"]));
    until("the job is done", async || waiting_and_leased(&queue).await == (0, 0)).await;
    assert_eq!(results(&client).await, [b"done"]);
    std::fs::remove_file(cluster.file("held")).unwrap();
    worker.wait_for_line("late");
}

#[tokio::test]
async fn a_missing_or_full_destination_costs_no_delivery() {
    let (cluster, client, queue) = node_with_jobs(&[]).await;
    queue
        .send(
            NewMessage::default().body("job").header("tracestate", "a=b").header("c", "d"),
            Default::default(),
        )
        .await
        .unwrap();
    deliver_only_once(&queue).await;
    let command = || work(&cluster, "--until-empty --result-topic done", &["cat"]);
    assert_contains(
        &stderr_of_failure(6, &output_of(command())),
        "cannot send the result to `done`",
    );

    let (full, mut settings) = (client.queue("results"), QueueSettings::default());
    full.send(NewMessage::default(), Default::default()).await.unwrap();
    client.topic("done").subscribe(SubscriptionSettings::to_queue("results")).await.unwrap();
    settings.share_bytes = Some(1);
    full.set(settings).await.unwrap();
    let mut worker = Process::spawn(command());
    worker.wait_for_line("retrying");
    full.update(|it| it.share_bytes = None).await.unwrap();
    assert!(worker.wait().success());
    let [_, result] = full.browse(None, 9).await.unwrap().try_into().unwrap();
    assert_eq!(result.message.body, b"job");
    assert_eq!(result.message.headers, [("tracestate".into(), "a=b".into())]);
}

#[tokio::test]
async fn each_job_has_one_result_through_killed_workers_and_nodes() {
    let (mut cluster, client, _) = Cluster::with_leader(&[]).await;
    until("the level has risen", async || client.topics().await.is_ok()).await;
    let (queue, bodies) = (client.queue("jobs"), Vec::from_iter((0..=255).map(|it| vec![it])));
    send_all(&queue, bodies.clone()).await.unwrap();
    let flags = "--concurrency 8 --lease 3s --result-queue results";
    let start =
        |cluster: &Cluster| Process::spawn(work(cluster, flags, &["sh", "-c", "cat; sleep 0.05"]));
    for left in [200, 100] {
        let mut worker = start(&cluster);
        until("more is done", async || waiting_and_leased(&queue).await.0 <= left).await;
        let leader = cluster.leader(&client).await;
        cluster.kill(leader);
        worker.kill();
        cluster.start_node(leader, &[]);
    }
    let _worker = start(&cluster);
    until("all is done", async || waiting_and_leased(&queue).await == (0, 0)).await;
    let mut results = results(&client).await;
    results.sort();
    assert_eq!(results, bodies);
}

#[tokio::test]
async fn a_closed_standard_error_stops_the_worker_and_costs_no_delivery() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let (cluster, _client, queue) = node_with_jobs(&["echo report >&2"; 2]).await;
    deliver_only_once(&queue).await;
    let status = work(&cluster, "--until-empty", &["sh"]).stderr(writer).status().unwrap();
    assert_eq!((status.code(), waiting_and_leased(&queue).await), (Some(6), (2, 0)));
}

#[tokio::test]
async fn a_job_lasts_until_its_process_group_is_empty() {
    // The second part exceeds a pipe, and is read after the program has exited.
    let script = format!("(sleep 3; wc -c <&3) &\n{}", "x".repeat(200_000));
    let (cluster, client, queue) = node_with_jobs(&[&script]).await;
    let program = ["sh", "-c", r#"exec 3<&0; read -r line; eval "$line""#];
    let output = output_of(work(&cluster, "--until-empty --result-queue results", &program));
    assert_eq!(results(&client).await.concat().trim_ascii(), b"200000");
    assert_eq!(waiting_and_leased(&queue).await, (0, 0));
    assert_contains(&stderr_of(&output), "start daemons with `setsid`");
}

#[tokio::test]
async fn a_process_that_is_left_behind_counts_towards_the_time_limit() {
    let (cluster, client, queue) = node_with_jobs(&["sleep 600 > /dev/null &"]).await;
    deliver_only_once(&queue).await;
    output_of(work(&cluster, "--until-empty --time-limit 3s", &["sh"]));
    assert_contains(&reasons(&client).await.concat(), "exceeded its time limit");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_process_that_nobody_reaps_does_not_hold_up_its_job() {
    // The inner shell starts a child, and then leaves the group as a program that never waits for it.
    let script = "sh -c 'sleep 1 & exec setsid sleep 30' > /dev/null 2>&1 &";
    let (cluster, _client, queue) = node_with_jobs(&[script]).await;
    let flags = "--until-empty --exit-code --time-limit 20s";
    stdout_of_success(&output_of(work(&cluster, flags, &["sh"])));
    assert_eq!(waiting_and_leased(&queue).await, (0, 0));
}

#[tokio::test]
async fn empty_output_gets_one_warning() {
    let (cluster, _client, queue) = node_with_jobs(&[""; 2]).await;
    let output = output_of(work(&cluster, "--until-empty --result-queue results", &["cat"]));
    assert_eq!(stderr_of(&output).matches("nothing is sent to `results`").count(), 1);
    assert_eq!(waiting_and_leased(&queue).await, (0, 0));
}
