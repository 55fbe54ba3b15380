//! The server's output for people: messages, and commands to copy.

use crate::support::{
    Cluster, Process, assert_contains, free_addresses, run, single_node_init_arguments, stderr_of,
    stdout_of_success,
};
use engine::ids::NodeId;

/// Runs `posthasted cluster` until it is up, stops it with a signal, and returns its output.
fn run_local_cluster(arguments: &[&str]) -> Vec<String> {
    let mut cluster = Process::start_local_cluster(arguments);
    let lines = std::iter::repeat_with(|| cluster.wait_for_line(""));
    let told = lines.take_while(|line| !line.starts_with("Ctrl-C stops")).collect();
    assert!(cluster.terminate().success());
    told
}

#[test]
fn a_local_demo_cluster_uses_the_given_ports_and_prints_commands_to_copy() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("to play").to_str().unwrap().to_owned();
    let address = free_addresses(1).remove(0);
    let port = address.rsplit_once(':').unwrap().1;
    let told = run_local_cluster(&["--nodes", "1", "--port", port, "--data", &data]);
    let has = |line: &str| assert!(told.iter().any(|told| told == line), "{line}: {told:#?}");
    has(&format!("  export POSTHASTE_NODES={address}"));
    assert!(told.iter().any(|line| line.starts_with("  cluster time 20")), "{told:#?}");
    has(&format!("  posthaste --nodes {address} nodes"));
    run_local_cluster(&["--nodes", "1", "--port", port, "--data", &data]);

    let output = run(&["cluster", "--nodes", "1", "--port", "1", "--data", &data]);
    assert_contains(&stderr_of(&output), "leave out --port");
    let output = run(&["cluster", "--nodes", "3", "--port", "65534"]);
    assert_contains(&stderr_of(&output), "at most 65533");
}

#[test]
fn commands_to_copy_are_quoted_for_a_shell() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("it's mine").to_str().unwrap().to_owned();
    let told = stdout_of_success(&run(&single_node_init_arguments(&data, "127.0.0.1:7400")));
    let line = told.lines().find(|line| line.contains("start --data")).unwrap();
    let read = std::process::Command::new("sh")
        .arg("-c")
        .arg(format!("printf '%s\\n' {line}"))
        .output()
        .unwrap();
    assert_eq!(stdout_of_success(&read), format!("posthasted\nstart\n--data\n{data}\n"));
}

#[test]
fn a_directory_is_inspected_by_its_name_alone_or_after_a_flag() {
    let cluster = Cluster::init(1);
    let data = cluster.data(NodeId(1));
    assert_eq!(
        stdout_of_success(&run(&["inspect", "--data", &data])),
        stdout_of_success(&run(&["inspect", &data]))
    );
    assert_eq!(run(&["inspect"]).status.code(), Some(2));
    assert_eq!(run(&["inspect", &data, "--data", &data]).status.code(), Some(2));
}

#[test]
fn the_demo_waits_for_a_leader_of_a_later_term() {
    let told = stdout_of_success(&run(&["demo", "--messages", "500"]));
    let words = |part: &str| -> Vec<String> {
        let line = told.lines().find(|line| line.contains(part)).unwrap();
        line.split(|c: char| !c.is_ascii_alphanumeric()).map(str::to_owned).collect()
    };
    let after = |words: &[String], word: &str| -> u64 {
        let at = words.iter().position(|known| known == word).unwrap();
        words[at + 1].parse().unwrap()
    };
    let (first, second) = (words("is elected leader"), words("sends are stored again"));
    assert_ne!(after(&first, "node"), after(&second, "node"), "{told}");
    assert!(after(&first, "term") < after(&second, "term"), "{told}");
}

#[test]
fn completions_and_manual_pages_name_the_program_that_is_installed() {
    assert!(stdout_of_success(&run(&["completions", "bash"])).contains("_posthasted()"));
    assert!(stdout_of_success(&run(&["man"])).contains("posthasted"));
    let folder = tempfile::tempdir().unwrap();
    stdout_of_success(&run(&["man", "--folder", folder.path().to_str().unwrap()]));
    for file in ["posthasted.1", "posthasted-start.1", "posthasted.bash", "_posthasted"] {
        assert!(folder.path().join(file).exists(), "{file}");
    }
}

#[test]
fn log_lines_keep_the_targets_that_log_filters_rely_on() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").to_str().unwrap().to_owned();
    stdout_of_success(&run(&single_node_init_arguments(&data, &free_addresses(1)[0])));
    let node = Process::start(&["start", "--data", &data, "--log", "json"], &[]);
    assert_contains(&node.wait_for_line("log recovered"), r#""target":"node::driver""#);
}
