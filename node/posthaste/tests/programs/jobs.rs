//! Jobs, through the library and the programs.

use crate::delivery::Node;
use crate::secured::{as_user, connect, pass_file, run_ok_as_user, start_secured};
use crate::shell::sh;
use crate::support::*;
use client::{Client, JobState, NodeId, Options, Pass, SendOptions, Settlement};

#[tokio::test]
async fn the_command_line_shows_awaits_and_cancels_jobs() {
    let node = Node::start().await;
    let work = "work q --until-empty --store-result --reject-on 65 -- sh -c";
    #[rustfmt::skip]
    let steps: &[(&str, &[&str])] = &[
        ("job list q", &["--track", "exit 5"]),
        ("send q boots --key a --track", &[]),
        ("job wait q --key a --wait 10ms", &["is still waiting", "exit 7"]),
        (&format!("{work} 'posthaste job progress q $POSTHASTE_HANDLE half; tr a-z A-Z'"), &[]),
        ("job show q --key a", &["state      completed", "progress   half", "result     BOOTS", "attempt    1 at"]),
        ("job wait q --key a | sed 's/.*/<&>/'", &["<BOOTS>"]),
        ("job wait q --key a --json", &[r#""result":"BOOTS""#]),
        ("job cancel q --key a", &["has completed already", "exit 1"]),
        ("send q hat --key b --wait 0s", &["is still waiting", "exit 7"]),
        (&format!("{work} 'echo torn >&2; exit 65'"), &[]),
        ("job wait q --key b", &["has failed", "torn", "exit 7"]),
        ("send q large --key c --track", &[]),
        (&format!("{work} 'head -c 20000000 /dev/zero'"), &[]),
        ("job wait q --key c", &["has completed without its result", "exit 7"]),
        ("send q later --key d --delay 1h --track", &[]),
        ("job cancel q --key d", &["is cancelled"]),
        ("job wait q --key d", &["was cancelled", "exit 7"]),
        ("job list q --state failed", &["failed", "torn"]),
        ("job list q --max 1", &["cancelled", "raise --max"]),
        ("dropped restore q --cause cancelled", &["restored 1"]),
        ("job show q --key d", &["delayed"]),
        ("send q by-hand --key e --track; p ack q $(p receive q | cut -f1) --result fine", &[]),
        ("job list q --state completed", &["fine", "BOOTS"]),
        ("job show q order-17", &["use --key", "exit 2"]),
        ("send u hat --key a; p send u hat --key a --wait 1s", &["an untracked message", "exit 7"]),
        ("job show q --key none", &["no such job", "exit 5"]),
        ("queue show q", &["records     3 completed job(s), kept for 24h; they reach back to"]),
        ("purge q", &["3 completed job(s) were removed too"]),
        ("job wait q --key a", &["exit 5"]),
    ];
    for (command, expected) in steps {
        node.run(&format!("p {command} || echo exit $?"), expected).await;
    }
}

#[tokio::test]
async fn apply_erases_no_completed_job_without_consent() {
    let node = Node::start().await;
    node.run("p send q hat --key a --track; p work q --until-empty --store-result -- cat", &[])
        .await;
    for (file, option) in [
        ("queues.q.keep_finished = \"1ms\"", ""),
        ("queues.q.keep_dropped = \"0s\"", ""),
        ("settings.keep_dropped = \"0s\"\n[queues.q]", ""),
        ("settings.keep_dropped = \"0s\"", ""),
        ("[queues.other]", "--prune"),
    ] {
        let script = format!("echo '{file}' > f; ! p apply f {option}");
        node.run(&script, &["erases up to 1 completed job(s) of queue `q`"]).await;
    }
    let script = "echo 'queues.q.keep_finished = \"1h\"' | p apply -; p job wait q --key a
        p apply f --prune --delete-messages; ! p job show q --key a";
    node.run(script, &["hat", "no such job"]).await;
}

#[tokio::test]
async fn apply_guards_the_records_that_have_outlived_their_queue() {
    let script = "p send q hat --track; p receive q --ack; p queue change q --max-unused 1s
        while p list | grep -qw q; do sleep 0.2; done
        echo 'queues.q.keep_finished = \"1ms\"' > f; ! p apply f && ! p apply f --prune && p job list q";
    Node::start().await.run(script, &["erases up to 1 completed job(s)", "  completed  "]).await;
}

#[tokio::test]
async fn a_record_hides_why_its_job_failed_in_a_queue_that_the_reader_may_not_browse() {
    let cluster = start_secured(1);
    let (admin, user) = (pass_file(&cluster), cluster.file("user"));
    run_ok_as_user(&admin, &["user", "add", "u", "--browse", "q", "--out", &user]);
    run_ok_as_user(
        &admin,
        &["queue", "create", "q", "--max-deliveries", "1", "--dead-letter", "private"],
    );
    let client = connect(&cluster).await;
    let id =
        client.queue("q").send("hat".into(), SendOptions::default().tracked()).await.unwrap().id;
    for (name, reason) in [("q", "own"), ("private", "secret")] {
        let queue = client.queue(name);
        let handle = queue.receive(1, LEASE).await.unwrap()[0].delivery.handle;
        queue.settle(&[(handle, Settlement::Reject)]).reason(reason).await.unwrap();
    }
    let reader =
        Client::connect_as(Pass::read(user.as_ref()).unwrap(), Options::default()).await.unwrap();
    for (client, sees_it) in [(client, true), (reader, false)] {
        let shown = format!("{:?}", client.queue("q").record(id).await.unwrap());
        assert_eq!((shown.contains("own"), shown.contains("secret")), (true, sees_it), "{shown}");
    }
}

#[tokio::test]
async fn a_cancelled_program_gets_sigterm_and_does_not_run_again() {
    let node = Node::start().await;
    let script = "p send q hat --key a --track
        p work q --until-empty -- sh -c 'trap \"echo is told; exit 0\" TERM; posthaste job cancel q --key a; sleep 600 & wait'
        p job show q --key a; p list";
    node.run(
        script,
        &["is told", "was cancelled, so attempt 1 is stopped", "state      cancelled"],
    )
    .await;
}

#[tokio::test]
async fn a_worker_does_not_start_if_the_cluster_would_discard_its_results() {
    let cluster = Cluster::start(1, &["--hold-feature-level=10"]);
    let client = cluster.connect().await;
    let level = async || client.admin().agreement().await.unwrap().agreement.level;
    until("the level is 10", async || level().await == 10).await;
    client.queue("q").send("hat".into(), SendOptions::default()).await.unwrap();
    let script = "posthaste work q --until-empty --store-result -- cat || posthaste receive q";
    assert_contains(&sh(&cluster.addresses, script).await.out, "hat");
}

#[tokio::test]
async fn a_wait_outlasts_its_leader_and_a_result_a_restart() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let queue = client.queue("q");
    until("the level has risen", async || queue.completed_jobs().await.is_ok()).await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        ids.push(queue.send("hat".into(), SendOptions::default().tracked()).await.unwrap().id);
    }
    let work = async {
        let leader = cluster.leader(&client).await;
        cluster.kill(leader);
        let received = queue.receive(2, LEASE).await.unwrap();
        for (it, bytes) in received.iter().zip([1 << 20, (1 << 20) + 1]) {
            queue.complete(it.delivery.handle, vec![7; bytes]).await.unwrap();
        }
    };
    let wait = |at: usize| queue.wait_for(ids[at], TEST_TIMEOUT);
    let (first, again, second, ()) = tokio::join!(wait(0), wait(0), wait(1), work);
    let second = second.unwrap().unwrap();
    assert_eq!((second.info.state, second.result), (JobState::Completed, None));
    assert_contains(&second.info.result_omitted.unwrap(), "the result has 1048577 bytes");
    cluster.kill_all();
    cluster.start_all(&[]);
    for it in [first, again, queue.record(ids[0]).await] {
        assert!(it.unwrap().unwrap().result == Some(vec![7; 1 << 20]));
    }
}

#[tokio::test]
async fn a_result_is_as_secret_as_a_body_and_a_cancellation_is_audited() {
    let mut cluster = start_secured(1);
    let (admin, user) = (pass_file(&cluster), cluster.file("user"));
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    run_ok_as_user(&admin, &["user", "add", "u", "--observe", "--out", &user]);
    run_ok_as_user(&admin, &words("send q hat --key a --track"));
    let commands = ["job show q --key a", "job list q", "job cancel q --key a"];
    for (grant, allowed) in [
        ("user set u --observe --send q --receive q --browse other --manage other", 0..0),
        ("user set u --browse q", 0..2),
        ("user set u --manage q", 2..3),
        ("user set u --browse q --send q", 0..3),
    ] {
        run_ok_as_user(&admin, &words(grant));
        for (at, command) in commands.into_iter().enumerate() {
            let output = as_user(&user, &words(command));
            match allowed.contains(&at) {
                true => drop(stdout_of_success(&output)),
                false => assert_contains(&stderr_of_failure(1, &output), "may not"),
            }
        }
    }
    cluster.process(NodeId(1)).wait_for_line("u cancels the job with the key \"a\" of \"q\"");
}
