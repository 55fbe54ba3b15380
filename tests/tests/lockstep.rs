//! Tests of the lockstep simulator: a short seed sweep passes, equal seeds give equal runs, and the oracles agree with
//! each other and detect violations.

use engine::record::EntryKind;
use sim::cli::World;
use sim::coverage::Coverage;
use sim::damage::Decay;
use sim::history::{History, Outcome};
use sim::lockstep::{Run, record, run_scenario, run_traced};
use sim::oracle::{self, Rule, Violation, search};
use sim::outcome::Verdict;
use sim::scenario::{Fault, IoKind, Mix, Scenario, TimedFault, Workload};
use sim::shrink::{self, Progress, Search, Target};
use sim::sweep::run_guarded;
use sim::trace::Trace;
use std::time::{Duration, Instant};
use tests::scenarios::{
    NOTHING, calm, run_lockstep, run_regressions, scenarios_for_all_outcomes,
    scenarios_with_topics, unseen,
};

#[test]
fn drawn_clusters_keep_every_rule_and_recover() {
    for seed in 0..tests::runs(25).into() {
        run_lockstep(&Scenario::from_seed(seed));
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn operations_keep_every_rule_and_have_every_outcome() {
    let runs = scenarios_for_all_outcomes().map(|scenario| run_lockstep(&scenario).outcome);
    assert_eq!(unseen(runs), [""; 0]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn topics_keep_every_rule_and_have_every_outcome() {
    let (mut coverage, mut scenarios) = (Coverage::default(), scenarios_with_topics());
    loop {
        let missing = coverage.topic_outcomes().filter(|(_, is_seen)| !is_seen);
        let missing: Vec<_> = missing.map(|(name, _)| name).collect();
        if missing.is_empty() {
            return;
        }
        let scenario = scenarios.next().unwrap_or_else(|| panic!("never seen: {missing:?}"));
        coverage.merge(&run_lockstep(&scenario).outcome.coverage);
    }
}

/// The workload has large sends of which few messages stay queued, and many snapshots, so that bodies are relocated.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_little_is_left_of_old_entries_is_moved_while_everything_breaks() {
    let moves = |seed| {
        let mut scenario = Scenario::from_seed(seed);
        scenario.engine.snapshot_log_bytes = 2_000;
        scenario.workload.send_messages_max = 40;
        scenario.workload.mix.set_operations_percent(0);
        let run = run_lockstep(&scenario);
        let entries = run.log.entries().iter();
        entries.filter(|entry| entry.kind == EntryKind::Relocation).count()
    };
    let moves: Vec<usize> = (0..16).map(moves).collect();
    assert!(moves.iter().filter(|moves| **moves > 0).count() >= 5, "{moves:?}");
}

/// A term and a vote take two fsyncs of a second. Rivals that split the vote would need many terms.
#[test]
fn slow_disks_elect_a_leader_in_the_first_term() {
    for seed in 0..tests::runs(20).into() {
        let slow = |node| Fault::SlowIo { node, io: IoKind::Sync, delay_ms: 1_000, for_ms: 60_000 };
        let mut scenario = calm(seed, (1..=3).map(|node| (0, slow(node))).collect());
        (scenario.faults_ms, scenario.workload.clients) = (40_000, 0);
        let term = run_lockstep(&scenario).log.entries().last().expect("a leader appends").term;
        assert_eq!(term.0, 1, "seed {seed}");
    }
}

/// Scenarios that once failed, as `sim show SEED` prints them: see
/// docs/guide/simulation.md#debugging-a-failure.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_was_found_once_stays_repaired() {
    let count = run_regressions("regressions", World::Lockstep, run_scenario);
    assert!(count >= 4, "{count} scenarios");
}

#[test]
fn equal_seeds_give_equal_runs_to_the_bit() {
    for seed in [1, 7, 12, 20] {
        let scenario = Scenario::from_seed(seed);
        let (first, second) = (run_scenario(&scenario), run_scenario(&scenario));
        assert!(first.counts.events > 0);
        assert_eq!(first, second, "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_run_goes_the_same_way_from_its_tape() {
    for seed in 0..15 {
        let drawn = Scenario::from_seed(seed);
        let (outcome, tape) = record(&drawn);
        let taped = Scenario::parse(&drawn.with_tape(tape).to_text()).expect("a scenario");
        let (from_tape, same_tape) = record(&taped);
        assert_eq!(from_tape.verdict, outcome.verdict, "seed {seed}");
        assert!(taped.tape.as_ref() == Some(&same_tape), "seed {seed}");
        let [first, second] = [&drawn, &taped].map(|it| run_traced(it, Trace::hash_only()));
        assert!(first.history == second.history && first.log == second.log, "seed {seed}");
    }
}

/// If every node's disk lies about syncs, a power failure loses acknowledged messages. One message and one power
/// failure suffice to show it, and the shrunk file reproduces it.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_failure_comes_down_to_a_few_events() {
    let mut scenario = Scenario::from_seed(4);
    scenario.disk.lying_sync = true;
    scenario.faults = vec![
        TimedFault { at_ms: 1_000, fault: Fault::Pause { node: 1 } },
        TimedFault { at_ms: 1_500, fault: Fault::Resume { node: 1 } },
        TimedFault { at_ms: 2_000, fault: Fault::CrashAll },
    ];
    let outcome = run_guarded(&scenario, run_scenario);
    let target = Target::of(&outcome.verdict, false).expect("acknowledged data is lost");
    let taped = shrink::with_recorded_events(&scenario, &target).expect("its tape fails as well");
    let events_before = shrink::events(&taped, &outcome);
    let until = Instant::now() + Duration::from_secs(20);
    let mut found = None;
    let mut report = |progress: Progress<'_>| {
        found = progress.found.map(|(scenario, _)| scenario.clone()).or(found.take());
    };
    let search = Search::new(run_scenario, target.clone(), (taped, outcome), until, &mut report);
    let (short, outcome, _) = search.run();
    assert_eq!(found.as_ref(), Some(&short), "progress reports include the result");
    let events = shrink::events(&short, &outcome);
    assert!(events_before > 50 && events <= 6, "{events_before} events made {events}");
    let read = Scenario::parse(&short.to_short_text()).expect("a scenario");
    assert!(target.is_hit(&run_guarded(&read, run_scenario).verdict), "{}", shrink::script(&short));
}

/// Tests the last step of `sim shrink`, which records the disk damage and crash states in the scenario. One disk is
/// damaged while still empty, and all disks lie about syncs.
#[test]
fn what_was_made_short_says_what_becomes_of_disks() {
    let rot = Fault::DiskRot { node: 2, how: Decay::IdentityBit };
    let mut scenario = calm(1, vec![(0, rot), (2_000, Fault::CrashAll)]);
    scenario.disk.lying_sync = true;
    let outcome = run_guarded(&scenario, run_scenario);
    let target = Target::of(&outcome.verdict, false).expect("two nodes have lost everything");
    let taped = shrink::with_recorded_events(&scenario, &target).expect("its tape fails as well");
    let mut short = taped.clone();
    let tape = short.tape.get_or_insert_default();
    assert!(!tape.damages.is_empty() && !tape.crashes.is_empty());
    tape.damages.clear();
    tape.crashes.clear();
    assert_eq!(shrink::with_recorded_disk_faults(&short, &target), Some(taped));
}

#[test]
fn a_reader_of_the_trace_changes_nothing() {
    let scenario = Scenario::from_seed(3);
    let (sender, lines) = std::sync::mpsc::channel();
    let sink = Box::new(move |line: &str| {
        let _ = sender.send(line.len());
    });
    let read = run_traced(&scenario, Trace::readable(sink)).outcome;
    assert_eq!(read, run_scenario(&scenario));
    assert!(lines.iter().count() > 100);
}

/// Many receivers wait for few messages, with 40% packet loss, so a wake-up notification is often lost.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn nobody_waits_behind_a_client_that_was_woken_in_vain() {
    // About one seed in seventeen loses a notification that no later one makes up for.
    for seed in 1..=100 {
        let text = format!(
            "seed = {seed}\nnodes = 1\nfaults_ms = 300000\nhealing_ms = 20000\n\
             [workload]\nclients = 6\nqueues = 1\npause_us = 4000000\nwindow = 32\nreceive_max = 1\n\
             request_timeout_ms = 10000\n\
             [workload.mix]\nsend = 10\nwatch = 20\nlease = 0\ntake = 0\nacknowledge = 0\nnack = 0\n\
             extend = 0\ndelete = 0\npurge = 0\nget = 0\nbrowse = 0\nlist = 0\n\
             [network]\nlatency_us_min = 500\nlatency_us_max = 2000\nloss_ppm = 400000\n"
        );
        let scenario = Scenario::parse(&text).expect("it is sound");
        run_lockstep(&scenario);
    }
}

#[test]
fn another_seed_for_the_faults_leaves_the_workload_as_it_was() {
    let calm = Scenario { faults: Vec::new(), ..Scenario::from_seed(5) };
    let mut broken = calm.clone();
    broken.faults.push(TimedFault { at_ms: calm.faults_ms - 1, fault: Fault::Crash { node: 1 } });
    let first = |run: &Run| run.history.operations[0].clone();
    let (calm, broken) =
        (run_traced(&calm, Trace::hash_only()), run_traced(&broken, Trace::hash_only()));
    assert_eq!(first(&calm).action, first(&broken).action);
    assert_eq!(first(&calm).invoked_us, first(&broken).invoked_us);
}

/// A few clients that only send, take, browse, delete and purge, so that the linearizability search is feasible.
fn small_scenario(seed: u64) -> Scenario {
    let mix = Mix { send: 5, take: 4, browse: 3, delete: 1, purge: 1, ..NOTHING };
    let workload = Workload {
        clients: 3,
        queues: 2,
        pause_us: 50_000,
        window: 2,
        duplicate_id_ppm: 200_000,
        receive_max: 3,
        mix,
        ..Workload::default()
    };
    let faults = vec![
        TimedFault { at_ms: 250, fault: Fault::Crash { node: 1 } },
        TimedFault { at_ms: 350, fault: Fault::Restart { node: 1 } },
    ];
    let scenario = Scenario { seed, nodes: 3, faults_ms: 400, faults, ..Scenario::from_seed(seed) };
    Scenario { workload, engine: Default::default(), healing_ms: 20_000, ..scenario }
}

fn check(run: &Run, history: &History) -> Result<(), Violation> {
    let engine = sim::scenario::EngineSettings::default();
    let (window, sessions) = (engine.dedup_window_millis, engine.sessions_max);
    oracle::check_history(history, Some(&run.log), window, sessions).map(drop)
}

fn small_runs() -> impl Iterator<Item = (u64, Run, Vec<search::Event>)> {
    (0..80).filter_map(|seed| {
        let run = run_lockstep(&small_scenario(seed));
        // The linearizability search, like a client, does not see log positions, so it omits browses that start after a
        // position.
        let events = search::events(&run.history)?;
        Some((seed, run, events))
    })
}

#[test]
fn the_search_finds_an_order_wherever_the_log_reveals_one() {
    let mut searched = 0;
    for (seed, run, events) in small_runs() {
        assert_eq!(check(&run, &run.history), Ok(()), "seed {seed}");
        assert!(search::is_linearizable(&events), "seed {seed}: {events:#?}");
        searched += 1;
    }
    assert!(searched >= 20, "only {searched} histories were small enough");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_message_that_is_delivered_twice_is_noticed_by_both_checks() {
    let mut corrupted = 0;
    for (seed, run, _) in small_runs() {
        let mut history = run.history.clone();
        if !deliver_twice(&mut history) {
            continue;
        }
        corrupted += 1;
        assert!(check(&run, &history).is_err(), "seed {seed}");
        let events = search::events(&history).expect("as small as before");
        assert!(!search::is_linearizable(&events), "seed {seed}: {events:#?}");
    }
    assert!(corrupted >= 10, "only {corrupted} histories could be corrupted");
}

/// Fakes a duplicate delivery in the history, by copying the messages of one receive into a receive that got none.
fn deliver_twice(history: &mut History) -> bool {
    let is_take = |ordinal: &usize| {
        let operation = &history.operations[*ordinal];
        let is_command =
            matches!(operation.action.compact(), Some(queues::Command::Receive { .. }));
        // Exclude the simulator's probe client, which uses a separate queue.
        is_command && operation.client < 3
    };
    let takes: Vec<usize> = (0..history.operations.len()).filter(is_take).collect();
    let got = |ordinal: usize| match &history.operations[ordinal].outcome {
        Outcome::Replied { messages, .. } => Some(messages.len()),
        Outcome::Unknown | Outcome::Failed { .. } => None,
    };
    let full = takes.iter().find(|ordinal| got(**ordinal) > Some(0));
    let empty = takes.iter().find(|ordinal| got(**ordinal) == Some(0));
    let (Some(full), Some(empty)) = (full, empty) else { return false };
    let Outcome::Replied { reply, messages, .. } = history.operations[*full].outcome.clone() else {
        return false;
    };
    if let Outcome::Replied { reply: other, messages: ids, .. } =
        &mut history.operations[*empty].outcome
    {
        (*other, *ids) = (reply, messages);
    }
    true
}

#[test]
fn disks_that_lie_on_every_node_are_found_out_when_the_power_fails() {
    let found = (0..20).any(|seed| {
        let mut scenario = Scenario { faults: Vec::new(), nodes: 3, ..Scenario::from_seed(seed) };
        scenario.disk.lying_sync = true;
        scenario.engine = Default::default();
        scenario.network = Default::default();
        scenario.faults_ms = 4_000;
        scenario.faults.push(TimedFault { at_ms: 2_000, fault: Fault::CrashAll });
        for node in 1..=3 {
            scenario.faults.push(TimedFault { at_ms: 2_010, fault: Fault::Restart { node } });
        }
        match run_guarded(&scenario, run_scenario).verdict {
            Verdict::Safety(violation) => violation.rule != Rule::Recovery,
            Verdict::Ok | Verdict::Liveness(_) | Verdict::Crash { .. } => false,
        }
    });
    assert!(found, "no oracle noticed that acknowledged messages were lost");
}

/// The scenario's links have high latency, so that a disk may stall for longer than two of the configured election
/// timeouts.
#[test]
fn the_patience_with_a_leaders_disk_follows_the_round_trip() {
    assert!(run_lockstep(&Scenario::from_seed(1419)).outcome.verdict.is_ok());
}
