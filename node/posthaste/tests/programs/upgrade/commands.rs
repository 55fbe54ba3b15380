//! Runs the common commands across versions: the released `posthaste` against new nodes, and the reverse.

use super::builds::Build;
use crate::support::{Cluster, free_addresses, stderr_of};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};

const ID: &str = "8590d130-3b5b-4025-9360-d9fcb5734fc5";

#[test]
#[ignore = "builds the release: `.ci/run upgrades`"]
fn the_released_cli_works_with_new_nodes() {
    exercise_commands(&Build::released(), &Build::new());
}

#[test]
#[ignore = "builds the release: `.ci/run upgrades`"]
fn the_new_cli_works_with_released_nodes() {
    exercise_commands(&Build::new(), &Build::released());
}

/// A `posthaste` binary, and the flag that leads it to a cluster.
#[derive(Clone)]
pub(super) struct Shell<'a> {
    posthaste: &'a Path,
    flag: String,
}

impl<'a> Shell<'a> {
    pub(super) fn of(build: &'a Build, cluster: &Cluster) -> Self {
        let flag = format!("--nodes={}", cluster.addresses.join(","));
        Self { posthaste: &build.posthaste, flag }
    }

    pub(super) fn with_credentials(build: &'a Build, file: &str) -> Self {
        Self { posthaste: &build.posthaste, flag: format!("--pass={file}") }
    }

    /// Runs a command, and returns its exit code and the JSON objects on standard output and standard error.
    pub(super) fn run_with_exit_code(&self, line: &str) -> (i32, Vec<Value>) {
        let mut command = Command::new(self.posthaste);
        command.args(line.split(' ')).args(["--json", "--timeout=60s", &self.flag]);
        let output = command.stdin(Stdio::null()).output().unwrap();
        let text = String::from_utf8(output.stdout.clone()).unwrap() + &stderr_of(&output);
        println!("posthaste {line}\n{text}");
        let objects = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        (output.status.code().unwrap(), objects)
    }

    pub(super) fn run(&self, line: &str) -> Vec<Value> {
        let (code, objects) = self.run_with_exit_code(line);
        assert_eq!(code, 0, "posthaste {line}: {objects:?}");
        objects
    }
}

fn exercise_commands(client: &Build, nodes: &Build) {
    let mut cluster = Cluster::init_with_binary(&nodes.server, free_addresses(3));
    cluster.start_all(&[]);
    let shell = Shell::of(client, &cluster);
    exercise_message_commands(&shell);
    exercise_management_commands(&shell, "m");
    check_node_commands(&shell, &cluster);
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("all.posthaste").to_str().unwrap().to_owned();
    let (code, told) = shell.run_with_exit_code(&format!("backup {file}"));
    if code != 0 {
        // The cluster has agreed on a new protocol level by now, and the released version cannot verify a backup of
        // that level.
        assert!(client.posthaste != Build::new().posthaste, "{told:?}");
        let words = told.last().unwrap()["error"].as_str().unwrap();
        let refusals = ["unknown to this build; upgrade", "unsupported snapshot version"];
        return assert!(refusals.iter().any(|it| words.contains(it)), "{words}");
    }
    for posthaste in [&client.posthaste, &nodes.posthaste] {
        let verified = Shell { posthaste, ..shell.clone() }.run(&format!("backup --verify {file}"));
        assert_eq!((&verified[0]["is_whole"], &verified[0]["messages"]), (&true.into(), &1.into()));
    }
}

/// Exercises the message commands: sends two messages and consumes one.
fn exercise_message_commands(shell: &Shell<'_>) {
    let send = format!("send q one --id {ID} --from me --header a=b");
    assert_eq!(shell.run(&send)[0]["duplicate"], false);
    assert_eq!(shell.run(&send)[0]["duplicate"], true);
    shell.run("send q two");
    let got = shell.run(&format!("get q {ID}")).remove(0);
    assert_eq!((&got["body"], &got["from"]), (&"one".into(), &"me".into()));
    assert_eq!(got["headers"].to_string(), r#"[["a","b"]]"#);
    let bodies: Vec<Value> = shell.run("browse q").iter().map(|it| it["body"].clone()).collect();
    assert_eq!(bodies, ["one", "two"]);

    let received = shell.run("receive q").remove(0);
    assert_eq!((&received["id"], &received["attempt"]), (&ID.into(), &1.into()));
    let ack = format!("ack q {}", received["handle"].as_str().unwrap());
    assert_eq!(shell.run(&ack)[0]["held"], true);
    let (code, objects) = shell.run_with_exit_code(&ack);
    assert_eq!((code, &objects[0]["held"]), (5, &false.into()));
    assert!(objects[1]["error"].as_str().unwrap().contains("no longer held"), "{objects:?}");
    assert_eq!(shell.run_with_exit_code(&format!("get q {ID}")).0, 5);
    let queue = shell.run("queues").remove(0);
    assert_eq!((&queue["available"], &queue["sent_total"]), (&1.into(), &2.into()));
}

/// Exercises the commands that configure and destroy, on objects whose names begin with `name`. Leaves some of them,
/// without messages.
pub(super) fn exercise_management_commands(shell: &Shell<'_>, name: &str) {
    let run = |line: &str| shell.run(&line.replace('$', name));
    let first = |line: &str, key: &str| run(line)[0][key].clone();
    run("queue create $-q --max-messages 1 --overflow drop-oldest");
    for body in ["one", "two", "three"] {
        run(&format!("send $-q {body}"));
    }
    assert_eq!(run("dropped list $-q").len(), 2);
    run("queue change $-q --max-messages 9");
    assert_eq!(first("dropped restore $-q", "restored"), 2);
    assert_eq!(first("purge $-q", "purged"), 3);
    run("send $-q four");
    run(&format!("reject $-q {}", first("receive $-q", "handle").as_str().unwrap()));
    assert_eq!(first("dropped discard $-q", "discarded"), 1);
    run("queue set $-q --max-age 1h");

    run("queue create $-narrow --max-messages 1 --overflow reject");
    run("send $-narrow one");
    assert_eq!(shell.run_with_exit_code(&format!("send {name}-narrow two")).0, 1);
    assert_eq!(first("queue delete $-narrow", "removed"), 1);
    run("queue create $-limited --max-messages 5");

    for topic in ["$-t", "$-gone"] {
        run(&format!("topic create {topic} --max-age 1h"));
        run(&format!("subscribe $-copies {topic} --match eu.# --where kind=paid"));
    }
    run("topic set $-t --max-age 2h");
    assert_eq!(first("publish $-gone one --subject eu.de --header kind=paid", "copies"), 1);
    run("subscribe $-replay $-gone");
    run("seek $-replay $-gone --from start --purge");
    assert_eq!(first("receive $-replay --take --wait 30s", "body"), "one");
    run("unsubscribe $-replay $-gone");
    run("topic delete $-gone");
    assert_eq!(first("receive $-copies --take", "body"), "one");

    run("send $-later soon --at 2020-01-01T00:00:00Z");
    assert_eq!(first("receive $-later --take", "body"), "soon");
    for schedule in ["$-s", "$-ended"] {
        run(&format!("schedule add {schedule} --cron @yearly --queue $-later tick"));
    }
    run("schedule delete $-ended");
    run("settings set dedup_window=20m");

    // The file has all but a new, empty queue.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, first("export", "definitions").as_str().unwrap()).unwrap();
    run("queue create $-pruned");
    let changes = run(&format!("apply {} --prune", file.path().display()));
    assert_eq!(changes.last().unwrap()["changes"], 1, "{changes:?}");
}

fn check_node_commands(shell: &Shell<'_>, cluster: &Cluster) {
    let id = Value::from(cluster.id.to_string());
    for (command, key, expected) in [("status", "cluster", id), ("members", "votes", true.into())] {
        let nodes = shell.run(command);
        let numbers: Vec<&Value> = nodes.iter().map(|node| &node["node"]).collect();
        assert_eq!(numbers, [1, 2, 3], "{command}");
        assert!(nodes.iter().all(|node| node[key] == expected), "{command}: {nodes:?}");
    }
}
