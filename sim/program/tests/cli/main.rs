//! The `sim` program, run as its users run it. `.ci/checks/readme` also builds and runs a mutant.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

#[cfg(feature = "sim")]
mod embedded;

use serde_json::Value;
use std::fs;
use std::process::{Command, Output};

fn sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().unwrap()
}

#[test]
fn a_seed_replays_alike_in_two_processes() {
    let [first, second] = [(); 2].map(|()| sim(&["replay", "84", "--compact"]));
    assert!(first.status.success() && !first.stdout.is_empty(), "{first:?}");
    assert_eq!(first.stdout, second.stdout);
}

/// `.ci/run full` validates such traces with Quint.
#[test]
fn a_raft_trace_has_the_steps_of_an_election_and_of_a_commit_in_order() {
    let output = sim(&["raft-trace", "5000000002"]);
    assert!(output.status.success(), "{output:?}");
    let calls = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let mut actions = calls.map(|call| call.unwrap()[0].take());
    for expected in
        ["initWith", "recover", "winPreVote", "flush", "becomeLeader", "propose", "advanceCommit"]
    {
        assert!(actions.any(|it| it == expected), "no {expected}");
    }
}

#[test]
fn a_mutant_that_no_simulator_can_show_is_refused_before_anything_is_built() {
    for (name, reason) in [
        ("no-such-bug", "there is no sim/mutants/no-such-bug.patch"),
        ("states-compared-across-levels", "is found by the test suite divergence"),
    ] {
        let output = sim(&["mutants", "--build", name, "--dir", env!("CARGO_TARGET_TMPDIR")]);
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[test]
fn only_an_unoptimised_build_warns_before_it_measures_speed() {
    let output = sim(&["bench", "oracles", "--runs=1", "--json"]);
    assert!(serde_json::from_slice::<Value>(&output.stdout).is_ok(), "{output:?}");
    let warns = String::from_utf8_lossy(&output.stderr).contains("unoptimised build");
    assert_eq!(warns, cfg!(debug_assertions), "{output:?}");
}

fn empty_corpus(name: &str) -> String {
    let path = format!("{}/corpus-{name}", env!("CARGO_TARGET_TMPDIR"));
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(format!("{path}/lockstep")).unwrap();
    path
}

/// The exit code, and the summary without its time.
fn explore(corpus: &str, flags: &[&str]) -> (Option<i32>, Value) {
    let output =
        sim(&[&["explore", "--world=lockstep", "--jobs=1", "--json", "--corpus", corpus], flags]
            .concat());
    let last = str::from_utf8(&output.stdout)
        .unwrap()
        .lines()
        .last()
        .unwrap_or_else(|| panic!("{output:?}"));
    let mut summary: Value = serde_json::from_str(last).unwrap();
    summary["wall_s"].take();
    (output.status.code(), summary)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_search_repeats_from_its_seed_and_its_corpus_carries_its_coverage_to_another() {
    let [first, second, merged] = ["first", "second", "merged"].map(empty_corpus);
    let (code, found) = explore(&first, &["--seed=1", "--runs=20"]);
    assert_eq!(code, Some(0), "{found}");
    assert_eq!(
        explore(&second, &["--seed=1", "--runs=20", "--require-probes"]),
        (Some(1), found.clone())
    );

    let (_, again) = explore(&merged, &["--merge", &first, "--runs", &found["kept"].to_string()]);
    let (_, resumed) = explore(&merged, &["--runs", &again["kept"].to_string()]);
    assert_eq!([&again["features"], &resumed["features"]], [&found["features"]; 2]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_stored_scenario_names_the_probes_that_it_was_the_first_to_reach() {
    let corpus = empty_corpus("probes");
    let file = "../../tests/tests/regressions/a-backoff-replaces-a-delay.toml";
    let text = fs::read_to_string(file).unwrap();
    let line = text.lines().find(|it| it.starts_with("# Reaches: ")).unwrap();
    fs::write(format!("{corpus}/lockstep/a.toml"), text.replace(line, "")).unwrap();
    assert_eq!(explore(&corpus, &["--runs=1"]).0, Some(0));
    let mut files = fs::read_dir(format!("{corpus}/lockstep")).unwrap();
    assert!(files.any(|it| fs::read_to_string(it.unwrap().path()).unwrap().contains(line)));
}

#[test]
fn a_search_stops_at_a_failure_and_leaves_it_shrunk() {
    let corpus = empty_corpus("failing");
    // No cluster elects a leader within a millisecond.
    fs::write(
        format!("{corpus}/lockstep/a.toml"),
        "seed = 1\nnodes = 3\nfaults_ms = 50\nhealing_ms = 1\n",
    )
    .unwrap();
    let (code, found) = explore(&corpus, &[]);
    let failure = &found["failures"][0];
    assert_eq!(
        (code, &found["runs"], &failure["oracle"]),
        (Some(1), &1.into(), &"progress".into())
    );
    let file = failure["file"].as_str().unwrap();
    let replayed = String::from_utf8(sim(&["replay", file, "--quiet"]).stdout).unwrap();
    assert!(replayed.contains(failure["what"].as_str().unwrap()), "{replayed}");
    assert_eq!(sim(&["run", &file.replace(".toml", ".shrunk.toml")]).status.code(), Some(1));
}

#[test]
fn a_search_refuses_bad_input_before_it_begins() {
    let (corpus, empty) = (empty_corpus("bad"), empty_corpus("empty"));
    fs::write(format!("{corpus}/lockstep/a.toml"), "seed = ").unwrap();
    for (flags, reason) in [
        (["--for", "soon"], "invalid value 'soon'"),
        (["--world", "processes"], "cannot be replayed"),
        (["--world=lockstep", "--workload=tour"], "only the gateway world speaks HTTP"),
        (["--merge", &empty], "has no scenarios"),
        (["--runs", "1"], "a.toml: not a scenario"),
    ] {
        let output = sim(&[&["explore", "--corpus", &corpus], &flags[..]].concat());
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[test]
fn a_trace_is_text_and_shows_the_quota_that_its_line_names() {
    let file = format!("{}/a.toml", empty_corpus("text"));
    let tape =
        "tape.operations = ['1.0 c0 order q0 within 5 ms', '1.1 c0 on q1 create share 5000']";
    fs::write(
        &file,
        format!("seed = 2000000001\nnodes = 1\nfaults_ms = 2000\nhealing_ms = 20000\n{tape}"),
    )
    .unwrap();
    let trace = String::from_utf8(sim(&["replay", &file]).stdout).unwrap();
    assert!(
        trace.contains("sent at") && trace.contains("quota 5000 bytes") && !trace.contains('\0'),
        "{trace}"
    );
}

#[test]
fn workloads_are_chosen_by_name_and_shown_in_the_scenario() {
    let shown =
        String::from_utf8(sim(&["show", "7", "--workload", "workers,time-limits"]).stdout).unwrap();
    assert!(shown.contains("\"workers\",\n    \"time-limits\""), "{shown}");
    let file = format!("{}/a.toml", empty_corpus("workloads"));
    fs::write(&file, shown).unwrap();
    for (arguments, reason) in [
        (
            ["run", "7", "--workload=workers,operations"],
            "`workers` cannot be combined with `operations`",
        ),
        (["replay", "7", "--workload=definitions"], "cannot be combined with the lockstep world"),
        (["run", &file, "--workload=replay"], "names its own in the field `workloads`"),
    ] {
        let output = sim(&arguments);
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}
