//! Settings from a file, the environment and flags, and `start --check`.

use crate::support::{
    Cluster, Process, assert_contains, command, free_addresses, run, stderr_of, stderr_of_failure,
    stdout_of_success,
};
use engine::ids::NodeId;
use std::net::TcpStream;
use std::process::Output;

fn check(text: &str, variables: &[(&str, &str)]) -> Output {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    let mut command = command(&["start", "--check", "--config", file.to_str().unwrap()]);
    command.envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn a_configuration_check_reports_all_errors_without_starting_the_node() {
    let text = "data = \"/nowhere\"\npriority = 300\nbody_bytes_max = 4194304\nlistne = \"a:1\"\n";
    let variables = [("POSTHASTE_DEDUP_WINDOW", "30d"), ("POSTHASTE_HEARTBAET_INTERVAL", "1s")];
    let told = stderr_of_failure(1, &check(text, &variables));
    for part in [
        "4 settings are invalid",
        "node.toml, line 2: priority: `300` is not a number from 0 to 255",
        "node.toml, line 4: unknown key `listne`; did you mean `listen`?",
        "POSTHASTE_DEDUP_WINDOW: dedup_window is 30d, but it must be from 1s to 7d",
        "did you mean POSTHASTE_HEARTBEAT_INTERVAL?",
    ] {
        assert!(told.contains(part), "{part}: {told}");
    }
    stdout_of_success(&check("data = \"/nowhere\"\ndedup_window = \"36h\"", &[]));
}

#[test]
fn a_node_can_be_configured_by_its_environment_alone_and_flags_win() {
    let cluster = Cluster::init(1);
    let metrics = free_addresses(2);
    let variables =
        [("POSTHASTE_DATA", cluster.data(NodeId(1))), ("POSTHASTE_METRICS", metrics[0].clone())];
    let start = |flags: &[&str]| {
        let mut command = command(&["start"]);
        command.args(flags).envs(variables.iter().map(|(name, value)| (*name, value)));
        Process::spawn(command)
    };
    let reached = |address: &str| TcpStream::connect(address).is_ok();
    let mut node = start(&[]);
    node.wait_for_line("log recovered");
    assert!(reached(&metrics[0]));
    node.kill();
    start(&["--metrics", &metrics[1]]).wait_for_line("log recovered");
    assert!(!reached(&metrics[0]));
}

#[test]
fn an_undialable_member_address_is_refused_by_every_command_that_takes_one() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("node").to_str().unwrap().to_owned();
    let init = |members: &[&str]| {
        let start = ["init", "--data", &data, "--cluster", "new", "--node", "1"];
        let members = members.iter().flat_map(|member| ["--member", member]);
        run(&start.into_iter().chain(members).collect::<Vec<_>>())
    };
    // An unused local port, in case the program connects anyway.
    let cluster = format!("--cluster-address={}", free_addresses(1)[0]);
    let join = run(&["join", "--data", &data, "--address", "0.0.0.0:7400", &cluster]);
    for output in [init(&["1=0.0.0.0:7400"]), init(&["1=[::]:7400"]), join] {
        assert_contains(&stderr_of_failure(2, &output), "with --listen");
    }
    assert!(stderr_of(&init(&["1=a:0"])).contains("port 0"));
    // An address reserved for documentation (RFC 5737); `init` connects to no member.
    let output = init(&["1=localhost:7400", "2=198.51.100.2:7400"]);
    assert_contains(&stderr_of(&output), "is a loopback address");
    assert!(!home.path().join("node").exists(), "nothing was made");
}
