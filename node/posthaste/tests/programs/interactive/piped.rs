//! The shell with commands from a pipe.

use crate::fake_cluster::FakeCluster;
use crate::secured::{pass_file, run_ok_as_user, start_secured};
use crate::shell::{run, sh};
use crate::support::{Cluster, assert_contains, parse_json_lines, until};

#[tokio::test]
async fn the_commands_of_the_page_do_what_it_says() {
    let page = include_str!("../../../../../docs/guide/shell.md");
    let block = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    let cluster = FakeCluster::start().await;
    let shown = run(&cluster, &format!("set -e\n{block}")).await.expect_code(0).out;
    assert_contains(&shown, "sent in all");
    assert_contains(&shown, "Z  ann: hello\n");
    assert!(shown.ends_with("Z  ann: lunch at noon?\n") && !shown.contains("ann>"), "{shown}");
    assert!(cluster.shared_state().bodies("bob").is_empty());

    let help = run(&cluster, "echo help | posthaste shell --as ann").await.expect_code(0).out;
    let commands = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    assert_eq!(commands.filter(|command| page.contains(&format!("| `{command}"))).count(), 7);
}

#[tokio::test]
async fn the_first_failure_ends_a_script_and_names_its_line() {
    let cluster = FakeCluster::start().await;
    for (wrong, code) in [("sned q 2", 2), ("send q", 2), ("send \"\" 2", 1)] {
        let script = format!("# a note\\n\\nreceive\\nsend q 1\\n{wrong}\\nsend q 3\\n");
        let line = format!("printf '{script}' | posthaste shell --as ann");
        assert_contains(&run(&cluster, &line).await.expect_code(code).err, "error: line 5: ");
    }
    assert_eq!(cluster.shared_state().bodies("q"), ["1", "1", "1"]);
    assert_contains(&run(&cluster, "posthaste shell").await.expect_code(2).err, "--as ann");
}

#[tokio::test]
async fn a_line_that_is_too_long_is_refused_and_not_cut() {
    let cluster = FakeCluster::start().await;
    let text = format!("head -c {} /dev/zero | tr '\\0' x", engine::limits::BODY_BYTES_MAX);
    let line = format!("(printf 'send q '; {text}) | posthaste shell --as ann");
    assert_contains(&run(&cluster, &line).await.expect_code(6).err, "no end within 16MiB");
    assert!(cluster.shared_state().bodies("q").is_empty());
}

#[tokio::test]
async fn all_commands_run_though_nobody_reads_the_output() {
    let (cluster, home) = (FakeCluster::start().await, tempfile::tempdir().unwrap());
    // The commands are given only after the reader has closed the pipe.
    let line = format!(
        "cd {} && mkfifo done && (cat done; echo 'send q 1'; echo 'send q 2') | \
         posthaste shell --as ann | (exec <&-; : > done)",
        home.path().display()
    );
    run(&cluster, &line).await.expect_code(0);
    assert_eq!(cluster.shared_state().bodies("q"), ["1", "2"]);
}

#[tokio::test]
async fn messages_are_shown_as_they_come_while_the_pipe_is_open() {
    let (cluster, home) = (Cluster::start(1, &[]), tempfile::tempdir().unwrap());
    // The input ends only after a receipt and a message were read from the output.
    let line = format!(
        "cd {} && mkfifo done && (echo 'send ann to myself'; cat done) | \
         timeout 60 posthaste shell --as ann --json | (head -n 2; : > done; cat)",
        home.path().display()
    );
    let shown = parse_json_lines(&sh(&cluster.addresses, &line).await.expect_code(0).out);
    assert_eq!(shown[0]["id"], shown[1]["id"]);
    assert_eq!((&shown[1]["from"], &shown[1]["body"]), (&"ann".into(), &"to myself".into()));
    assert_eq!(cluster.connect().await.queue("ann").browse(None, 1).await.unwrap(), []);
}

#[tokio::test]
async fn a_message_that_cannot_be_written_stays_in_its_queue() {
    let cluster = FakeCluster::start().await;
    let line = "posthaste send ann hi && echo receive | posthaste shell --as ann > /dev/full";
    run(&cluster, line).await.expect_code(6);
    assert_eq!(cluster.shared_state().queue("ann").available, 1);
}

#[tokio::test]
async fn a_user_who_may_not_receive_can_still_send() {
    let cluster = start_secured(1);
    let (admin, pass, done) = (pass_file(&cluster), cluster.file("pass"), cluster.file("done"));
    until("a user is added", async || {
        let add = format!("posthaste --pass {admin} user add shop --send q --out {pass}");
        sh(&cluster.addresses, &add).await.code == Some(0)
    })
    .await;
    // The command is given only after the first line of the output was read.
    let line = format!(
        "mkfifo {done} && (cat {done}; echo 'send q boots') | \
         timeout 60 posthaste shell --as shop --pass {pass} 2>&1 | (read -r line; echo \"$line\"; : > {done}; cat)"
    );
    let shown = sh(&cluster.addresses, &line).await.expect_code(0).out;
    assert_contains(&shown, "cannot show incoming messages of `shop`");
    let stored = parse_json_lines(&run_ok_as_user(&admin, &["browse", "q", "--json"]));
    assert_eq!(stored[0]["from"], "shop");
}

#[tokio::test]
async fn credentials_give_the_name_of_the_sender_and_consume_no_queue() {
    let cluster = start_secured(1);
    let (admin, pass) = (pass_file(&cluster), cluster.file("pass"));
    until("a user is added", async || {
        let add = format!(
            "posthaste --pass {admin} user add billing --send q --receive billing --out {pass}"
        );
        sh(&cluster.addresses, &add).await.code == Some(0)
    })
    .await;
    run_ok_as_user(&admin, &["send", "billing", "job"]);
    let line = format!("(sleep 2; echo 'send q boots') | posthaste shell --pass {pass}");
    sh(&cluster.addresses, &line).await.expect_code(0);
    let stored = |queue| parse_json_lines(&run_ok_as_user(&admin, &["browse", queue, "--json"]));
    assert_eq!(stored("q")[0]["from"], "billing");
    assert_eq!(stored("billing")[0]["attempts"], 0);
}
