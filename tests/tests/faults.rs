//! The faults of the lockstep simulator: each one takes effect, and the cluster tolerates it.

use sim::cli::World;
use sim::coverage::Coverage;
use sim::damage::Decay;
use sim::lockstep::{record, run_scenario, run_traced};
use sim::outcome::Outcome;
use sim::scenario::{
    BuggifyPoint, Fault, InjectionPoints, IoKind, LatencyDistribution, LeaderFault, Network,
    PoorLink, Scenario,
};
use sim::trace::{NodeState, Party, Step, Trace, TraceEventKind};
use sim::workload::ClientOperation;
use std::collections::BTreeSet;
use tests::scenarios::{calm, run_well};

fn run(scenario: &Scenario) -> Outcome {
    run_well(scenario, World::Lockstep, run_scenario, |outcome| &outcome.verdict)
}

/// The run's trace, line by line.
fn lines(scenario: &Scenario) -> Vec<String> {
    let (sender, lines) = std::sync::mpsc::channel();
    let trace = Trace::readable(Box::new(move |line| {
        let _ = sender.send(line.to_owned());
    }));
    assert!(run_traced(scenario, trace).outcome.verdict.is_ok());
    lines.iter().collect()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_power_goes_after_each_operation_of_a_write_and_the_node_comes_back() {
    for node in 1..=3 {
        for operations in 0..6 {
            let fault = Fault::CrashAtWrite { node, operations, for_ms: 300 };
            let outcome = run(&calm(operations, vec![(1_000, fault)]));
            assert_eq!(outcome.counts.lives, 4, "node {node}, {operations} operations");
        }
    }
}

#[test]
fn a_node_whose_turns_take_long_turns_seldom_and_holds_nobody_up() {
    let slow = Fault::TurnSlow { node: 2, by_us: 150_000 };
    let scenario = calm(1, vec![(100, slow)]);
    let applies = |line: &&String| line.contains(" n2 ") && line.contains(" applies ");
    let times_us = lines(&scenario).iter().filter(applies).map(|line| time_us(line)).collect();
    let mut times_us: Vec<u64> = times_us;
    times_us.retain(|at_us| (500_000..4_000_000).contains(at_us));
    times_us.dedup();
    assert!(times_us.len() > 5, "it keeps up: {times_us:?}");
    assert!(times_us.is_sorted_by(|one, next| one + 150_000 <= *next), "{times_us:?}");
    assert!(run(&scenario).counts.answered > 100);
}

/// Parses the timestamp at the start of a trace line, in microseconds.
fn time_us(line: &str) -> u64 {
    let time = line.split_whitespace().next().expect("a line begins with its time");
    time.replace('.', "").parse().expect("seconds and microseconds")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_time_server_that_lies_loses_and_doubles_nothing() {
    for (by_ms, slew_ppm) in [(86_400_000, 0), (-86_400_000, 0), (100, 50_000), (-100, 50_000)] {
        for nodes in [vec![1, 2, 3], vec![1], vec![2, 3]] {
            let truth = Fault::TimeServer { nodes: nodes.clone(), by_ms: 0, slew_ppm: 0 };
            let lie = Fault::TimeServer { nodes, by_ms, slew_ppm };
            run(&calm(3, vec![(1_000, lie), (3_000, truth)]));
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_leader_that_is_cut_off_first_and_crashes_then_loses_nothing_acknowledged() {
    for seed in 0..5 {
        let blow = Fault::StrikeLeader { blow: LeaderFault::IsolateAndCrash, for_ms: 800 };
        let outcome = run(&calm(seed, vec![(1_000, blow.clone()), (2_500, blow)]));
        assert_eq!(outcome.counts.lives, 5, "two leaders have come back");
        assert!(outcome.counts.leaders >= 3, "two were deposed");
    }
}

#[test]
fn a_leader_that_cannot_commit_stays_while_no_rival_is_alive() {
    for stalled in [&[1][..], &[2], &[1, 2]] {
        let stall =
            |&node| Fault::SlowIo { node, io: IoKind::Sync, delay_ms: 2_000, for_ms: 2_000 };
        let faults = stalled.iter().map(stall).chain([Fault::Stop { node: 3 }]);
        let mut scenario = calm(1, faults.map(|it| (2_000, it)).collect());
        (scenario.engine.priorities, scenario.faults_ms) = (vec![2, 0, 0], 4_000);
        let lines = lines(&scenario);
        let is_follower =
            |it: &&String| it.contains(" n1  F ") && (2_000_000..4_000_000).contains(&time_us(it));
        assert_eq!(lines.iter().find(is_follower), None, "the disks of {stalled:?} stall");
    }
}

#[test]
fn a_failover_to_a_restarted_node_does_not_make_lagging_log_time_leap() {
    for jumps_s in [[180, 180, 180], [180, 360, 540]] {
        let jump = |(node, seconds): (u64, i64)| Fault::ClockJump { node, by_ms: seconds * 1_000 };
        let servers = Fault::WrongTime { servers: 3, walls: false, by_ms: 180_000 };
        let mut faults =
            Vec::from_iter((1..).zip(jumps_s).map(jump).chain([servers]).map(|it| (1_000, it)));
        for (at_ms, node) in [(3_000, 2), (4_000, 3)] {
            faults.extend([(at_ms, Fault::Kill { node }), (at_ms + 100, Fault::Restart { node })]);
        }
        faults.push((9_000, Fault::Kill { node: 1 }));
        let mut scenario = calm(1, faults);
        (scenario.engine.priorities, scenario.faults_ms) = (vec![2, 0, 0], 13_000);
        let run = run_traced(&scenario, Trace::hash_only());
        assert!(run.outcome.verdict.is_ok(), "{}", run.outcome.verdict);
        let stamps = Vec::from_iter(run.log.entries().iter().map(|it| it.stamp.millis()));
        let longest_gap = stamps.array_windows().map(|[one, next]| next - one).max();
        assert!(longest_gap.is_some_and(|it| it < 5_000), "{longest_gap:?} with {jumps_s:?}");
    }
}

#[test]
fn poor_links_and_long_tails_are_borne() {
    for shape in [
        LatencyDistribution::Uniform,
        LatencyDistribution::Exponential,
        LatencyDistribution::Bimodal,
    ] {
        let link = |from, to| PoorLink {
            slower: 100,
            loss_ppm: 300_000,
            duplicate_ppm: 300_000,
            straggler_ppm: 300_000,
            ..PoorLink::calm(from, to)
        };
        let poor_links = vec![link(1, 2), link(2, 3)];
        let network = Network { shape, poor_links, ..Network::default() };
        let outcome = run(&Scenario { network, ..calm(2, Vec::new()) });
        assert!(outcome.counts.answered > 100, "{shape:?}: {:?}", outcome.counts);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_injection_point_changes_the_run_and_breaks_nothing() {
    let hash = |seed, point, ppm| {
        let mut scenario = calm(seed, Vec::new());
        scenario.turns.points = InjectionPoints { ppm, on: vec![point] };
        run(&scenario).trace_hash
    };
    let without: Vec<_> = (0..8).map(|seed| run(&calm(seed, Vec::new())).trace_hash).collect();
    for point in BuggifyPoint::ALL {
        // Try several seeds: a fault-free run may have no simultaneous inputs whose order affects the trace.
        let differs = |(seed, without): (u64, &u64)| hash(seed, point, 300_000) != *without;
        assert!((0..).zip(&without).any(differs), "{point:?}");
        assert_eq!(hash(0, point, 0), without[0], "{point:?} is off");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_a_running_node_cannot_read_it_gets_from_the_others() {
    let bad = |at_ms| (at_ms, Fault::DiskRot { node: 2, how: Decay::Sectors });
    for seed in 1..=3 {
        let mut scenario = calm(seed, (2..39).map(|turn| bad(100 * turn)).collect());
        scenario.engine.log_cache_bytes_max = 0;
        let lines = lines(&scenario);
        let said =
            |what| lines.iter().rposition(|line| line.contains(" n2 ") && line.contains(what));
        let lost = said("finds entry").expect("it reads its log all the time");
        assert!(said("repair complete") > Some(lost), "seed {seed}: it is whole again");
    }
}

/// The scenario's recorded choices (its tape) determine where a disk is damaged, although each run has a different
/// seed, and thus different random draws and different files.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_disk_is_struck_where_the_tape_says() {
    let rot = |at_ms, how| (at_ms, Fault::DiskRot { node: 2, how });
    // By 2.5 s the initial wait for unresponsive time servers is over, and commands have filled a segment.
    let misdirect = (2_500, Fault::DiskMisdirect { node: 2 });
    let faults = vec![misdirect, rot(3_000, Decay::Bit), rot(3_500, Decay::Page)];
    let mut scenario = calm(1, faults);
    // Node 2 must not lead: a leader's writes have no other copy yet, so the simulator does not damage them.
    scenario.engine.priorities = vec![1, 0, 0];
    let struck = |scenario: &Scenario| {
        let read = Scenario::parse(&scenario.to_text()).expect("a scenario");
        let lines = record(&read).1.damages.into_iter().map(|line| line.to_string());
        lines.collect::<Vec<_>>()
    };
    let mut taped = scenario.with_tape(record(&scenario).1);
    let drawn = struck(&taped);
    let edited = [
        "n2 misdirect 1 strikes segment~1 byte 55",
        "n2 bit 1 strikes segment~1 byte 77 bit 5",
        "n2 page 1 strikes segment byte 99",
    ];
    let damages = edited.iter().map(|line| line.parse().expect("a line")).collect();
    taped.tape.get_or_insert_default().damages = damages;
    for seed in 1..5 {
        taped.seed = seed;
        taped.engine.segment_bytes_max = 8_192 * seed;
        assert_eq!(struck(&taped), edited, "seed {seed}");
        let flips = |line: &String| line.contains("bit 5 of byte 77 of ");
        assert!(lines(&taped).iter().any(flips), "seed {seed}: the bit is really flipped");
    }
    taped.tape.get_or_insert_default().damages.clear();
    let from_seed = struck(&taped);
    assert_eq!((drawn.len(), from_seed.len()), (3, 3));
    assert!(from_seed.iter().all(|line| !drawn.contains(line) && !edited.contains(&&**line)));
}

/// The last entry that node 2 finds in its log when it starts for the second time.
fn recovered(scenario: &Scenario) -> u64 {
    let (sender, found) = std::sync::mpsc::channel();
    let trace = Trace::read_by(Box::new(move |step: Step| {
        if let (Party::Node(2), TraceEventKind::State(NodeState { life: 2, log, .. })) =
            (step.who, step.what)
        {
            let _ = sender.send(log.1);
        }
    }));
    assert!(run_traced(scenario, trace).outcome.verdict.is_ok());
    found.iter().next().expect("it starts again")
}

/// The scenario's recorded choices (its tape) determine what a power failure leaves on disk. Without them, each run's
/// seed would give a different crash state.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_power_failure_leaves_what_the_tape_says() {
    let fault = Fault::CrashAtWrite { node: 2, operations: 1, for_ms: 300 };
    let mut scenario = Scenario { faults_ms: 1_500, ..calm(1, vec![(1_000, fault)]) };
    scenario.disk.torn_writes = true;
    let mut taped = scenario.with_tape(record(&scenario).1);
    let mut drawn = BTreeSet::new();
    for seed in 8..13 {
        taped.seed = seed;
        let mut recovered_with = |word: &str| {
            let line = format!("n2 crash 1 leaves {word}");
            taped.tape.get_or_insert_default().crashes = vec![line.parse().expect("a line")];
            let read = Scenario::parse(&taped.to_text()).expect("a scenario");
            let followed = record(&read).1.crashes.into_iter().map(|it| it.to_string());
            assert_eq!(followed.collect::<Vec<_>>(), [line], "seed {seed}");
            recovered(&read)
        };
        let whole = recovered_with("kept");
        assert_eq!(recovered_with("first=1000000"), whole, "seed {seed}: no more than there is");
        for word in ["lost", "first=20", "sectors="] {
            assert_eq!(recovered_with(word) + 1, whole, "seed {seed}: {word}");
        }
        taped.tape.get_or_insert_default().crashes.clear();
        drawn.extend(record(&taped).1.crashes.iter().map(ToString::to_string));
    }
    assert!(drawn.len() > 2, "too few distinct crash states: {drawn:?}");
}

#[test]
fn clients_that_die_come_back_in_their_old_sessions() {
    let mut scenario = calm(5, Vec::new());
    scenario.workload.session_resume_ppm = 100_000;
    scenario.workload.rest_ppm = 50_000;
    scenario.workload.hot_queue_ppm = 900_000;
    let (outcome, tape) = record(&scenario);
    assert!(outcome.verdict.is_ok() && outcome.counts.answered > 100, "{outcome:?}");
    let deaths = tape.operations.iter().filter(|one| one.ask == ClientOperation::Resume).count();
    let sessions = run_traced(&scenario, Trace::hash_only()).history.sessions.len();
    assert!(deaths > 20 && sessions < 8, "{deaths} deaths, {sessions} sessions");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn seeds_reach_many_states_of_the_protocol_and_no_impossible_one() {
    let mut reached = Coverage::default();
    (0..40).for_each(|seed| reached.merge(&run(&Scenario::from_seed(seed)).coverage));
    assert!(reached.len() > 400, "{} states", reached.len());
    let report = reached.report();
    let impossible: Vec<&str> = report.lines().filter(|line| line.contains("though")).collect();
    assert!(impossible.is_empty(), "{impossible:#?}");
}
