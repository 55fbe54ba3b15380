//! Faults against the real node and the real client, on a simulated network.
//!
//! Each test is a scenario, run by `sim::madsim` and checked twice: by the oracles, which replay the committed log, and
//! here from the clients' responses alone. Nothing waits for real time, and every failure is reproducible.

#![cfg(feature = "sim")]
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use engine::ids::{NodeId, Position};
use queues::{Command, ReceiveMode, Reply};
use sim::cli::World;
use sim::history::{Action, History, Operation};
use sim::madsim::{Run, run_scenario, run_traced};
use sim::scenario::{Fault, Mix, PoorLink, Scenario, TcpFaultSettings, Workload};
use sim::trace::Trace;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tests::scenarios::{
    NOTHING, calm, run_regressions, run_well, scenarios_for_all_outcomes, scenarios_with_topics,
    unseen, with_operations,
};

/// Three nodes under a busy workload of `mix`; each fault comes with its start time in milliseconds.
fn scenario(seed: u64, mix: Mix, faults: Vec<(u64, Fault)>) -> Scenario {
    let workload = Workload { pause_us: 10_000, mix, ..Workload::default() };
    Scenario { faults_ms: 6_000, healing_ms: 30_000, workload, ..calm(seed, faults) }
}

/// Runs a scenario that must pass.
fn run(scenario: &Scenario) -> Run {
    let run = |scenario: &Scenario| run_traced(scenario, Trace::hash_only());
    run_well(scenario, World::Madsim, run, |run| &run.outcome.verdict)
}

/// Injects a fault on each node in turn, and undoes it a while later.
fn in_turn(what: fn(u64) -> Fault, undo: fn(u64) -> Fault) -> Vec<(u64, Fault)> {
    (0..6)
        .flat_map(|turn| {
            let (at_ms, node) = (500 + 900 * turn, turn % 3 + 1);
            [(at_ms, what(node)), (at_ms + 700, undo(node))]
        })
        .collect()
}

/// The positions of all messages whose sends were acknowledged.
fn acknowledged(history: &History) -> BTreeSet<Position> {
    let replies = history.operations.iter().filter_map(Operation::reply);
    replies
        .flat_map(|(_, reply)| match reply {
            Reply::SentOne(sent) => vec![sent.receipt.position],
            Reply::SentMany(sent) => sent.iter().map(|sent| sent.receipt.position).collect(),
            _ => Vec::new(),
        })
        .collect()
}

/// The positions of the messages that clients took, in chronological order.
fn taken(history: &History) -> Vec<Position> {
    let takes = history.operations.iter().filter_map(|operation| {
        let Some(Command::Receive { mode: ReceiveMode::Take, .. }) = operation.action.compact()
        else {
            return None;
        };
        match operation.reply() {
            Some((_, Reply::Received { deliveries, .. })) => Some(deliveries),
            _ => None,
        }
    });
    takes.flatten().map(|delivered| delivered.position).collect()
}

fn answered(history: &History, is_it: fn(&Action) -> bool) -> usize {
    let operations = history.operations.iter();
    operations.filter(|operation| operation.reply().is_some() && is_it(&operation.action)).count()
}

/// For a send-only workload: checks that draining the queues at the end returns every acknowledged message exactly
/// once.
fn assert_every_acknowledged_message_came_out_once(run: &Run) {
    let (acknowledged, taken) = (acknowledged(&run.history), taken(&run.history));
    let distinct: BTreeSet<Position> = taken.iter().copied().collect();
    assert_eq!(distinct.len(), taken.len(), "a message was taken twice");
    assert!(acknowledged.len() > 200, "only {} messages were acknowledged", acknowledged.len());
    let lost: Vec<&Position> = acknowledged.difference(&distinct).collect();
    assert!(lost.is_empty(), "acknowledged, and lost: {lost:?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn connections_that_tear_stall_and_fall_silent_lose_and_double_nothing() {
    let mut scenario = scenario(21, Mix { send: 1, ..NOTHING }, Vec::new());
    scenario.streams = TcpFaultSettings {
        cut_ppm: 1_000_000,
        reset_ppm: 1_000,
        stall_ppm: 5_000,
        stall_us_max: 50_000,
        half_open_ppm: 200,
        ..TcpFaultSettings::default()
    };
    assert_every_acknowledged_message_came_out_once(&run(&scenario));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_killed_leader_is_replaced_sooner_than_any_election_timeout() {
    let kills = in_turn(|node| Fault::Kill { node }, |node| Fault::Restart { node });
    // Spread the kills out, so that all nodes have reconnected before the next one dies.
    let kills = kills.into_iter().map(|(at_ms, fault)| (4 * at_ms, fault)).take(6).collect();
    let mut scenario = scenario(21, Mix { send: 1, ..NOTHING }, kills);
    (scenario.faults_ms, scenario.engine.election_timeout_ms) = (12_000, 400);
    let run = run(&scenario);
    assert!(run.outcome.counts.leaders >= 2);
    let late = run.history.operations.iter().filter(|it| it.invoked_us > 1_500_000);
    let longest = late.map(|it| it.returned_us - it.invoked_us).max().unwrap();
    assert!(longest < 200_000, "a send took {longest} us");
}

/// TCP takes a quarter of an hour to detect a half-open connection, and two such connections can leave a cluster
/// without a quorum.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn connections_between_nodes_that_fall_half_open_are_made_anew() {
    let mut scenario = scenario(21, Mix { send: 1, ..NOTHING }, Vec::new());
    scenario.faults_ms = 12_000;
    scenario.streams = TcpFaultSettings { half_open_ppm: 1_000, ..TcpFaultSettings::default() };
    let run = run(&scenario);
    let sends = answered(&run.history, |action| matches!(action, Action::Command(_)));
    assert!(sends > 2_000, "only {sends} sends were answered while connections fell half open");
}

/// A reader that stalls blocks only its own connection.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn readers_that_stand_still_or_never_read_hold_up_nobody_else() {
    let mut scenario = scenario(21, Mix { send: 10, get: 1, browse: 1, ..NOTHING }, Vec::new());
    scenario.streams = TcpFaultSettings {
        stall_ppm: 3_000,
        stall_us_max: 1_000_000,
        half_open_ppm: 300,
        window_bytes: 1_024,
        ..TcpFaultSettings::default()
    };
    let waits = Arc::new(AtomicUsize::new(0));
    let counted = waits.clone();
    let trace = Trace::readable(Box::new(move |line| {
        counted.fetch_add(usize::from(line.contains("TCP window is full")), Ordering::Relaxed);
    }));
    let run = |scenario: &Scenario| run_traced(scenario, trace);
    let run = run_well(&scenario, World::Madsim, run, |run| &run.outcome.verdict);
    assert_every_acknowledged_message_came_out_once(&run);
    let waits = waits.load(Ordering::Relaxed);
    assert!(waits > 10, "nodes had to wait for their readers only {waits} times");
}

/// A frame with a wrong checksum ends its connection, and traffic resumes on a new connection.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn bits_that_flip_on_the_way_lose_double_and_change_nothing() {
    let mut scenario = scenario(21, Mix { send: 1, ..NOTHING }, Vec::new());
    scenario.streams = TcpFaultSettings { flip_ppm: 5_000, ..TcpFaultSettings::default() };
    assert_every_acknowledged_message_came_out_once(&run(&scenario));
}

#[test]
fn acknowledged_sends_survive_a_leader_crash() {
    let faults = in_turn(|node| Fault::Crash { node }, |node| Fault::Restart { node });
    let run = run(&scenario(1, Mix { send: 1, ..NOTHING }, faults));
    assert!(run.outcome.counts.leaders >= 3, "the leader was among those that crashed");
    assert_every_acknowledged_message_came_out_once(&run);
}

#[test]
fn all_nodes_lose_power_at_once_and_nothing_acknowledged_is_lost() {
    let faults = (0..4).flat_map(|time| {
        let at_ms = 700 + 1_200 * time;
        let back = (1..=3).map(move |node| (at_ms + 100 * node, Fault::Restart { node }));
        core::iter::once((at_ms, Fault::CrashAll)).chain(back)
    });
    let run = run(&scenario(2, Mix { send: 1, ..NOTHING }, faults.collect()));
    assert_eq!(run.outcome.counts.lives, 15, "three nodes were started five times each");
    assert_every_acknowledged_message_came_out_once(&run);
}

#[test]
fn a_partitioned_leader_serves_no_stale_read() {
    let cut_off = |node| Fault::Partition { group: vec![node] };
    let faults = in_turn(cut_off, |_| Fault::Heal);
    let mix = Mix { send: 10, take: 5, get: 20, browse: 20, list: 5, ..NOTHING };
    let run = run(&scenario(3, mix, faults));
    assert!(run.outcome.counts.leaders >= 3, "the leader was among those that were cut off");
    let reads = answered(&run.history, |action| matches!(action, Action::Query(_)));
    assert!(reads > 200, "only {reads} reads were answered");
}

/// Clients cannot reach the leader, so followers serve their reads with a read index from the leader.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn followers_answer_clients_that_do_not_reach_the_leader() {
    let faults = vec![(2_000, Fault::HideFromClients { node: 3 })];
    let mut scenario = scenario(10, Mix { send: 1, get: 1, list: 1, ..NOTHING }, faults);
    scenario.engine.priorities = vec![0, 0, 1];
    scenario.workload.read_here_ppm = 1_000_000;
    let run = run(&scenario);
    let answered =
        run.history.operations.iter().filter(|operation| {
            operation.invoked_us > 2_500_000 && operation.returned_us < 6_000_000
        });
    let (reads, commands): (Vec<_>, Vec<_>) = answered
        .filter(|operation| operation.reply().is_some())
        .partition(|operation| matches!(operation.action, Action::Query(_)));
    assert!(reads.len() > 50, "only {} reads were answered", reads.len());
    assert!(commands.is_empty(), "the node of the highest priority does not lead: {commands:?}");
}

#[test]
fn stale_reads_are_answered_by_all_nodes_also_without_a_leader() {
    let faults = in_turn(|node| Fault::Partition { group: vec![node] }, |_| Fault::Heal);
    let mix = Mix { send: 10, take: 5, get: 20, browse: 20, list: 5, ..NOTHING };
    let mut scenario = scenario(11, mix, faults);
    scenario.workload.read_stale_ppm = 1_000_000;
    let run = run(&scenario);
    let reads = &run.history.stale_reads;
    let nodes: BTreeSet<_> = reads.iter().map(|read| read.by.0).collect();
    assert!(reads.len() > 200 && nodes.len() == 3, "{} reads of {nodes:?}", reads.len());
}

/// With a read lease the leader needs no heartbeat round, so a read takes a single round trip.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn under_a_lease_reads_take_one_round_less() {
    let median_us = |lease_drift_ppm| {
        let mut scenario = scenario(12, Mix { send: 1, list: 10, ..NOTHING }, Vec::new());
        scenario.engine.lease_drift_ppm = lease_drift_ppm;
        (scenario.network.latency_us_min, scenario.network.latency_us_max) = (20_000, 20_000);
        let run = run(&scenario);
        let reads = run.history.operations.iter().filter(|operation| {
            operation.returned_us < 6_000_000 && matches!(operation.action, Action::Query(_))
        });
        let mut took_us: Vec<u64> = reads.map(|read| read.returned_us - read.invoked_us).collect();
        took_us.sort_unstable();
        took_us[took_us.len() / 2]
    };
    let (with, without) = (median_us(Some(50_000)), median_us(None));
    assert!(with + 30_000 < without, "{with} us with a lease, {without} us without");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_slow_link_makes_one_follower_late_and_not_the_other() {
    let mut scenario = scenario(16, Mix { send: 10, list: 10, ..NOTHING }, Vec::new());
    scenario.engine.priorities = vec![1, 0, 0];
    scenario.workload.read_stale_ppm = 1_000_000;
    scenario.network.poor_links = vec![PoorLink { slower: 200, ..PoorLink::calm(1, 2) }];
    let history = run(&scenario).history;
    // The mean age of the state that a node returned, offset by the leader's clock error.
    let age_ms = |node| {
        let reads = history.stale_reads.iter().filter(|read| read.by.0 == NodeId(node));
        let reads = reads.map(|read| (&history.operations[read.operation], read.log_time));
        let reads = reads.filter(|(read, _)| (3_000_000..6_000_000).contains(&read.invoked_us));
        let ages = reads.map(|(read, log_time)| {
            i64::try_from(read.invoked_us / 1_000).unwrap()
                - i64::try_from(log_time.millis()).unwrap()
        });
        let ages: Vec<i64> = ages.collect();
        assert!(ages.len() > 50, "only {} reads of node {node}", ages.len());
        ages.iter().sum::<i64>() / i64::try_from(ages.len()).unwrap()
    };
    let late_ms = age_ms(2) - age_ms(3);
    assert!((60..400).contains(&late_ms), "{late_ms} ms");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn clients_that_die_and_come_back_lose_and_double_nothing() {
    let faults = in_turn(|node| Fault::Kill { node }, |node| Fault::Restart { node });
    let mut scenario = scenario(13, Mix { send: 1, ..NOTHING }, faults);
    scenario.workload.session_resume_ppm = 50_000;
    let run = run(&scenario);
    assert_every_acknowledged_message_came_out_once(&run);
    let sends = run.history.operations.iter().filter(|operation| operation.client < 3);
    let unknown = sends.filter(|operation| operation.returned_us == u64::MAX).count();
    assert!(unknown > 10, "only {unknown} calls died with their client");
}

#[test]
fn a_retry_through_fail_over_takes_effect_once() {
    let faults = in_turn(|node| Fault::Kill { node }, |node| Fault::Restart { node });
    let mut scenario = scenario(4, Mix { send: 1, ..NOTHING }, faults);
    scenario.workload.request_timeout_ms = 3_000;
    // High latency, so that connections break between a request and its response.
    scenario.network.latency_us_min = 5_000;
    scenario.network.latency_us_max = 20_000;
    let run = run(&scenario);
    assert_every_acknowledged_message_came_out_once(&run);
    let sends = run
        .history
        .operations
        .iter()
        .filter(|operation| matches!(operation.action.compact(), Some(Command::Send { .. })));
    let slow = sends.filter(|operation| {
        operation.reply().is_some() && operation.returned_us - operation.invoked_us > 150_000
    });
    let slow = slow.count();
    assert!(slow > 10, "only {slow} sends waited for another leader");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn leases_are_fenced_while_leaders_pause_and_come_back() {
    let faults = in_turn(|node| Fault::Pause { node }, |node| Fault::Resume { node });
    let mix = Mix { send: 20, lease: 20, acknowledge: 15, nack: 5, extend: 5, ..NOTHING };
    let mut scenario = scenario(5, mix, faults);
    scenario.workload.lease_ms_max = 500;
    let run = run(&scenario);
    let settled = answered(&run.history, |action| {
        matches!(action.compact(), Some(Command::Acknowledge { .. }))
    });
    assert!(settled > 50, "only {settled} acknowledgements were answered");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn wall_clocks_that_jump_change_nothing_but_stamps() {
    let jump = |node| Fault::ClockJump { node, by_ms: if node == 2 { -3_600_000 } else { 90_000 } };
    let mut faults = in_turn(jump, |node| Fault::ClockFreeze { node });
    faults.extend([(5_800, Fault::Kill { node: 1 }), (5_900, Fault::Restart { node: 1 })]);
    faults.sort_by_key(|(at_ms, _)| *at_ms);
    let run = run(&scenario(6, Mix { send: 3, ..NOTHING }, faults));
    assert_every_acknowledged_message_came_out_once(&run);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_node_whose_disk_fails_stops_and_catches_up_after_its_restart() {
    let faults = in_turn(|node| Fault::DiskError { node }, |node| Fault::Restart { node });
    let run = run(&scenario(7, Mix { send: 1, ..NOTHING }, faults));
    assert_eq!(run.outcome.counts.lives, 9, "each node failed twice, and was started again");
    assert_every_acknowledged_message_came_out_once(&run);
}

/// Full disks with the real driver and the real client, whose sends are rejected meanwhile.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn full_disks_stop_no_process_and_lose_nothing() {
    let full = (1..=3).map(|node| (1_500, Fault::DiskFull { node, room_bytes: 3_000 }));
    let free = (1..=3).map(|node| (3_500, Fault::DiskFree { node }));
    let run = run(&scenario(9, Mix { send: 1, ..NOTHING }, full.chain(free).collect()));
    assert_eq!(run.outcome.counts.lives, 3, "no process stopped");
    assert_every_acknowledged_message_came_out_once(&run);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn disks_that_lie_about_syncs_are_found_out() {
    let faults = vec![
        (3_000, Fault::CrashAll),
        (3_100, Fault::Restart { node: 1 }),
        (3_100, Fault::Restart { node: 2 }),
        (3_100, Fault::Restart { node: 3 }),
    ];
    let mut scenario = scenario(8, Mix { send: 1, ..NOTHING }, faults);
    scenario.disk.lying_sync = true;
    scenario.disk.torn_writes = false;
    let outcome = run_scenario(&scenario);
    assert_eq!(outcome.verdict.word(), "safety", "{}", outcome.verdict);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn operations_through_the_library_have_every_outcome_and_replay_to_the_bit() {
    let mut runs = scenarios_for_all_outcomes().map(|scenario| run(&scenario).outcome).peekable();
    assert_eq!(Some(&run_scenario(&with_operations(0))), runs.peek());
    assert_eq!(unseen(runs), [""; 0]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn topics_through_the_library_keep_every_rule() {
    for scenario in scenarios_with_topics().take(2) {
        let coverage = run(&scenario).outcome.coverage;
        assert!(coverage.topic_outcomes().any(|seen| seen == ("copy delivered", true)));
    }
}

#[test]
fn a_short_sweep_is_clean() {
    for seed in 0..tests::runs(12).into() {
        run(&Scenario::from_seed(seed));
    }
}

/// Scenarios that once failed, as `sim show SEED` prints them: see
/// docs/guide/simulation.md#debugging-a-failure.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_was_found_once_stays_repaired() {
    let count = run_regressions("regressions_madsim", World::Madsim, run_scenario);
    assert!(count >= 3, "{count} scenarios");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_same_seed_gives_the_same_trace_and_another_seed_another() {
    let outcomes: Vec<_> = [20, 20, 21].map(Scenario::from_seed).iter().map(run_scenario).collect();
    assert_eq!(outcomes[0], outcomes[1]);
    assert_ne!(outcomes[0].trace_hash, outcomes[2].trace_hash);
}
