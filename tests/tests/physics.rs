//! Limited bandwidth, latency and CPU time slow a cluster down and do no other harm. Also tests that the simulator's
//! checks (oracles) for this detect violations.

use sim::cli::World;
use sim::coverage::Coverage;
use sim::lockstep::{record, run_scenario};
use sim::scenario::{Fault, LeaderFault, Mix, PERFORMANCE_MODEL_SEEDS, Scenario, TimedFault};
use tests::scenarios::{NOTHING, calm, run_lockstep};

/// Three nodes with default settings and a few calls, under these conditions.
fn under(conditions: impl IntoIterator<Item = Fault>) -> Scenario {
    let mut scenario = calm(1, conditions.into_iter().map(|it| (0, it)).collect());
    (scenario.workload.clients, scenario.workload.pause_us) = (1, 100_000);
    scenario
}

const fn peers(round_trip_ms: u64, bytes_per_second: u64) -> Fault {
    Fault::PeerLinks { round_trip_ms, bytes_per_second, node: None }
}

/// For each simulator in this build, the name of the oracle that the scenario violates; empty if none.
fn broken(scenario: &Scenario) -> Vec<String> {
    let runners = [World::Lockstep, World::Madsim].into_iter().filter_map(|it| it.runner().ok());
    runners.map(|run| run(scenario).verdict.oracle().unwrap_or_default()).collect()
}

/// The time that the fastest send of a scenario takes.
fn send_us_min(mut scenario: Scenario) -> u64 {
    scenario.workload.mix = Mix { send: 1, ..NOTHING };
    let history = run_lockstep(&scenario).history;
    let answered = history.operations.iter().filter(|it| it.client == 0 && it.reply().is_some());
    answered.map(|it| it.returned_us - it.invoked_us).min().expect("sends are answered")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn drawn_clusters_keep_every_rule_under_every_strain() {
    let mut coverage = Coverage::default();
    let is_complete = PERFORMANCE_MODEL_SEEDS.take(60).any(|seed| {
        coverage.merge(&run_lockstep(&Scenario::from_seed(seed)).outcome.coverage);
        coverage.slow_events().all(|(_, is_met)| is_met)
    });
    assert!(is_complete, "{:?}", Vec::from_iter(coverage.slow_events()));
}

#[test]
fn a_send_takes_its_round_trips_and_its_work() {
    let clients = Fault::ClientLinks { round_trip_ms: 40, bytes_per_second: 0 };
    assert!(send_us_min(under([])) < 5_000);
    let far_us = send_us_min(under([peers(100, 0), clients]));
    assert!((140_000..145_000).contains(&far_us), "{far_us}");
    assert!(send_us_min(under([Fault::WorkPrice { unit_ns: 1_000_000 }])) > 5_000);
}

#[test]
fn equal_seeds_give_equal_runs_in_every_world_and_from_a_tape() {
    let mut scenario = under([peers(60, 64_000), Fault::WorkPrice { unit_ns: 100_000 }]);
    scenario.workload.body_bytes_max = 30_000;
    let worlds = [World::Lockstep, World::Madsim, World::Gateway];
    for run in worlds.into_iter().filter_map(|world| world.runner().ok()) {
        let outcome = run(&scenario);
        assert!(outcome.verdict.is_ok(), "{}", outcome.verdict);
        assert_eq!(outcome, run(&scenario));
    }
    let (outcome, tape) = record(&scenario);
    assert_eq!(run_scenario(&scenario.with_tape(tape)).counts.entries, outcome.counts.entries);
}

#[test]
fn far_nodes_fail_over_unless_somebody_has_set_too_short_a_timeout() {
    let mut scenario = under([peers(160, 0)]);
    let fault = Fault::StrikeLeader { blow: LeaderFault::Kill, for_ms: 1_000 };
    scenario.faults.push(TimedFault { at_ms: 2_500, fault });
    assert!(broken(&scenario).iter().all(String::is_empty));
    (scenario.engine.election_timeout_ms, scenario.engine.heartbeat_interval_ms) = (50, 10);
    let rules = broken(&scenario);
    assert!(rules.iter().all(|it| it == "fail-over" || it == "needless-election"), "{rules:?}");
}

#[test]
fn dear_work_costs_an_election_if_the_rations_stay_as_large_as_they_are() {
    let mut scenario = under([Fault::WorkPrice { unit_ns: 500_000 }]);
    let workload = &mut scenario.workload;
    workload.mix = Mix { send: 100, lease: 100, purge: 1, ..NOTHING };
    (workload.queues, workload.pause_us, workload.lease_ms_max) = (1, 30_000, 20_000);
    (workload.send_messages_max, workload.receive_max, workload.body_bytes_max) = (30, 30, 0);
    scenario.faults_ms = 30_000;
    let rules = broken(&scenario);
    assert!(rules.iter().all(|rule| rule == "needless-election"), "{rules:?}");
}

#[cfg(feature = "sim")]
#[test]
fn a_call_that_outlasts_its_timeout_on_a_sound_link_is_noticed() {
    let mut scenario = under([Fault::ClientLinks { round_trip_ms: 0, bytes_per_second: 16_000 }]);
    (scenario.workload.body_bytes_max, scenario.workload.request_timeout_ms) = (100_000, 500);
    scenario.faults_ms = 20_000;
    let verdict = sim::madsim::run_scenario(&scenario).verdict;
    assert_eq!(verdict.oracle().as_deref(), Some("calls-served"), "{verdict}");
}
