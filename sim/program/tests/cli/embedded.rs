//! The workloads of embedded nodes, and their checker.

use crate::sim;
use client::ReadFrom;
use sim::scenario::{WorkloadKind, World};
use sim::trace::Trace;
use simulator::embedded::history::{Call, Entries, History, Watched, Write};
use simulator::embedded::map;

#[test]
fn a_map_and_its_locks_keep_their_promises_and_replay_alike() {
    for workload in ["--workload=map", "--workload=locks"] {
        for command in [["run", "--seeds=0..3"], ["replay", "1"]] {
            let output = sim(&[&command[..], &["--world=madsim", workload]].concat());
            assert!(output.status.success(), "{command:?} {workload}: {output:?}");
        }
    }
}

#[test]
fn the_checker_finds_the_stale_reads_of_a_simulated_client() {
    assert!((0..100).any(|seed| {
        let scenario = World::Madsim.draw_with(seed, &[WorkloadKind::Map]).unwrap();
        map::run(&scenario, ReadFrom::Stale, Trace::hash_only())
            .verdict
            .to_string()
            .contains("Illegal")
    }));
}

fn with_two_writes() -> History {
    let history = History::default();
    for value in 1..=2 {
        history.answer(
            history.now(),
            Call::Write(Write { when: vec![], then: vec![(0, Some(value))] }, Some(value)),
        );
    }
    history
}

#[test]
fn a_stale_read_is_rejected() {
    for value in 1..=2 {
        let history = with_two_writes();
        history.answer(history.now(), Call::Get(0, Some((value, value))));
        assert_eq!(history.check().is_ok(), value == 2);
    }
}

#[test]
fn a_watch_that_skips_repeats_or_reorders_a_change_is_rejected() {
    for revisions in [&[1, 2][..], &[2], &[1, 1, 2], &[2, 1]] {
        let (history, changes) =
            (with_two_writes(), revisions.iter().map(|it| (*it, 0, Some(*it))).collect());
        history.watch(Watched { keys: 0..1, before: Entries::new(), after: 0, up_to: 2, changes });
        assert_eq!(history.check().is_ok(), revisions == [1, 2]);
    }
}

#[test]
fn a_node_that_cannot_start_on_a_full_disk_does_not_fail_its_service() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/corruption-on-a-full-disk.toml");
    let output = sim(&["replay", file, "--world", "madsim"]);
    let trace = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && trace.contains("no space left"), "{trace}");
}
