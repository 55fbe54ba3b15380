//! The `sim` program, run as its users run it. `tests/readme` also builds and runs a mutant.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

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
