//! Runs the common commands across versions: the released `posthaste` against new nodes, and the reverse.

use super::builds::Build;
use crate::support::{Cluster, free_addresses, stderr_of};
use serde_json::Value;
use sim::releases::RELEASES;
use std::path::Path;
use std::process::{Command, Stdio};

const ID: &str = "8590d130-3b5b-4025-9360-d9fcb5734fc5";

#[test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
fn the_released_cli_works_with_new_nodes() {
    for released in RELEASES.iter().map(Build::released) {
        exercise_commands(&released, &Build::new());
    }
}

#[test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
fn the_new_cli_works_with_released_nodes() {
    for released in RELEASES.iter().map(Build::released) {
        exercise_commands(&Build::new(), &released);
    }
}

/// A `posthaste` binary and the addresses of the nodes that it connects to.
#[derive(Clone)]
struct Shell<'a> {
    posthaste: &'a Path,
    nodes: String,
}

impl Shell<'_> {
    /// Runs a command, and returns its exit code and the JSON objects on standard output and standard error.
    fn run_with_exit_code(&self, line: &str) -> (i32, Vec<Value>) {
        let mut command = Command::new(self.posthaste);
        command.args(line.split(' ')).args(["--json", "--nodes", &self.nodes]);
        let output = command.stdin(Stdio::null()).output().unwrap();
        let text = String::from_utf8(output.stdout.clone()).unwrap() + &stderr_of(&output);
        println!("posthaste {line}\n{text}");
        let objects = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        (output.status.code().unwrap(), objects)
    }

    fn run(&self, line: &str) -> Vec<Value> {
        let (code, objects) = self.run_with_exit_code(line);
        assert_eq!(code, 0, "posthaste {line}: {objects:?}");
        objects
    }
}

fn exercise_commands(client: &Build, nodes: &Build) {
    let mut cluster = Cluster::init_with_binary(&nodes.server, free_addresses(3));
    cluster.start_all(&[]);
    let shell = Shell { posthaste: &client.posthaste, nodes: cluster.addresses.join(",") };
    exercise_message_commands(&shell);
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

fn check_node_commands(shell: &Shell<'_>, cluster: &Cluster) {
    let id = Value::from(cluster.id.to_string());
    for (command, key, expected) in [("status", "cluster", id), ("members", "votes", true.into())] {
        let nodes = shell.run(command);
        let numbers: Vec<&Value> = nodes.iter().map(|node| &node["node"]).collect();
        assert_eq!(numbers, [1, 2, 3], "{command}");
        assert!(nodes.iter().all(|node| node[key] == expected), "{command}: {nodes:?}");
    }
}
