//! The benchmarks of both programs.

use crate::support::{Cluster, parse_json_lines, posthaste, run, stderr_of, stdout_of_success};

#[test]
fn only_an_unoptimised_build_warns_before_it_measures_speed() {
    let cluster = Cluster::start(1, &[]);
    let nodes = cluster.addresses.join(",");
    for output in [
        posthaste(&["--nodes", &nodes, "bench", "send", "--messages=10", "--json"]),
        run(&["bench", "backlog", "--messages=1000", "--json"]),
    ] {
        assert!(!parse_json_lines(&stdout_of_success(&output)).is_empty(), "{output:?}");
        let warns = stderr_of(&output).contains("unoptimised build");
        assert_eq!(warns, cfg!(debug_assertions), "{output:?}");
    }
}
