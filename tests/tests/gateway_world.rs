//! The real gateway on simulated nodes, checked against the responses that its HTTP clients received.
//!
//! The rules are those of `sim::madsim::gateway`. Nothing waits for real time, and every failure is reproducible.

#![cfg(feature = "sim")]

use sim::cli::World;
use sim::madsim::gateway::run_scenario;
use sim::outcome::Outcome;
use sim::scenario::{Fault, Scenario, WorkloadKind};
use tests::scenarios::{run_regressions, run_well};

/// Runs a scenario that must pass, and whose replay must be bit-identical.
fn run(scenario: &Scenario) -> Outcome {
    let outcome = run_well(scenario, World::Gateway, run_scenario, |outcome| &outcome.verdict);
    assert_eq!(run_scenario(scenario), outcome, "seed {}", scenario.seed);
    outcome
}

/// The first scenario whose faults are all of one kind.
fn first_with(is_of_kind: fn(&Fault) -> bool) -> Scenario {
    let is_such = |it: &Scenario| {
        it.faults.len() >= 2 && it.faults.iter().all(|timed| is_of_kind(&timed.fault))
    };
    (0..200).map(Scenario::for_gateway).find(is_such).expect("a fifth of all seeds are")
}

#[test]
fn a_short_sweep_is_clean_and_replays_to_the_bit() {
    let seeds = u64::from(tests::runs(6));
    let answered: u64 =
        (0..seeds).map(|seed| run(&Scenario::for_gateway(seed)).counts.answered).sum();
    assert!(answered > 17 * seeds, "only {answered} calls were answered");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn orderly_restarts_lose_no_answer() {
    let scenario = first_with(|fault| matches!(fault, Fault::Stop { .. } | Fault::Restart { .. }));
    let counts = run(&scenario).counts;
    assert!(counts.lives > scenario.nodes, "no node was restarted");
}

#[test]
fn calls_at_a_node_that_is_cut_off_take_no_effect_after_their_answer() {
    let is_cut = |it: &Fault| matches!(it, Fault::Mute { .. } | Fault::Deafen { .. } | Fault::Heal);
    let counts = run(&first_with(is_cut)).counts;
    assert!(counts.answered > 20, "only {} calls were answered", counts.answered);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn publishes_at_nodes_that_are_cut_off_reach_the_matching_queues_once() {
    let has_cuts =
        |it: &Scenario| it.faults.iter().any(|it| matches!(it.fault, Fault::Mute { .. }));
    let mut scenarios = (0..200).map(Scenario::for_gateway);
    let scenario = scenarios.find(|it| it.has_topic() && has_cuts(it)).expect("one seed in 15 is");
    assert!(run(&scenario).counts.answered > 20);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_tour_is_clean_and_replays_to_the_bit_open_and_secured() {
    for seed in [2, 3] {
        run(&World::Gateway.draw_with(seed, &[WorkloadKind::Tour]).expect("it speaks HTTP"));
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_was_found_once_stays_repaired() {
    let count = run_regressions("regressions_gateway", World::Gateway, run_scenario);
    assert!(count >= 5, "{count} scenarios");
}
