//! Failures of real, released systems, reproduced in the lockstep simulator.
//!
//! All oracles check every run, and each test adds assertions of its own. Other suites cover similar failures:
//!
//! | what broke | suite |
//! |---|---|
//! | a late answer confirms a newer read; leases outlive a transfer | `conformance`, `reads` |
//! | the commit index is wrong for some order of answers; a stale refusal cuts committed entries | `conformance`, `replication` |
//! | a late disk report counts for entries that replaced the flushed ones; stepping down forgets the vote | `raft` |
//! | two changes of the membership at once; a change before the leader's first commit | `conformance`, `membership` |
//! | a crash between two writes forgets a vote, or leaves state and data out of step | `crash_points`, `recovery` |
//! | a damaged record in the middle is cut like a torn tail | `recovery` |
//! | a disk fills up in the middle of a record; a failed sync is followed by one that succeeds | `full_disk` |
//! | a node starts on another's directory, on an older copy, or with a new disk under its old name | `conformance`, `healing`; on real processes `programs` in `node/posthaste` |
//! | two lists of founders make two clusters of one name | `programs` |

use sim::damage::Decay;
use sim::history::Outcome as Ended;
use sim::lockstep::Run;
use sim::scenario::{Fault, IsolationTrigger, LeaderFault, Scenario, Workload};
use std::ops::Range;
use tests::scenarios::{calm, run_lockstep as run};

/// The duration of the fault phase in these runs, in milliseconds.
const FAULTS_MS: u64 = 6_000;

/// A healthy network and disks, three clients, and these faults.
fn scenario(seed: u64, nodes: u64, faults: Vec<(u64, Fault)>) -> Scenario {
    let workload = Workload { read_here_ppm: 300_000, ..Workload::default() };
    Scenario { nodes, faults_ms: FAULTS_MS, healing_ms: 20_000, workload, ..calm(seed, faults) }
}

/// The number of client operations that were answered between `from_ms` and `to_ms`.
fn answered(run: &Run, from_ms: u64, to_ms: u64) -> usize {
    let times = from_ms * 1_000..to_ms * 1_000;
    let operations = run.history.operations.iter();
    let is_answered = |ended: &Ended| matches!(ended, Ended::Replied { .. });
    operations.filter(|one| is_answered(&one.outcome) && times.contains(&one.returned_us)).count()
}

/// Checks that clients are served in every second, and that at most four leaders are elected.
fn assert_calm(run: &Run, seed: u64) {
    for from_ms in (1_000..FAULTS_MS - 1_000).step_by(1_000) {
        let count = answered(run, from_ms, from_ms + 1_000);
        assert!(count > 10, "seed {seed}: {count} answers in the second from {from_ms} ms on");
    }
    let leaders = run.outcome.counts.leaders;
    assert!(leaders <= 4, "seed {seed}: {leaders} leaders");
}

/// A deposed leader keeps receiving heartbeat responses from its own term for seconds.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_deposed_leader_that_hears_late_answers_confirms_no_read() {
    for seed in 0..10 {
        let strike =
            |at_ms| (at_ms, Fault::StrikeLeader { blow: LeaderFault::Delude, for_ms: 2_000 });
        let mut scenario = scenario(seed, 3, vec![strike(600), strike(3_000)]);
        scenario.network.duplicate_ppm = 200_000;
        scenario.workload.mix.list = 40;
        scenario.workload.request_timeout_ms = 200;
        let run = run(&scenario);
        assert!(run.outcome.counts.leaders >= 2, "seed {seed}: nobody was deposed");
        assert!(answered(&run, 2_200, 2_600) > 0, "seed {seed}: another one served meanwhile");
    }
}

/// The leader is cut off at the moment when the membership becomes joint.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_joint_change_outlives_the_leader_that_began_it() {
    let mut changed = 0;
    for seed in 0..10 {
        let ambush = |at_ms| {
            let moments = vec![IsolationTrigger::JointEntered; 3];
            (at_ms, Fault::Ambush { moments, blink: seed % 2 == 0 })
        };
        let heals = (1..6).map(|second| (second * 1_000 + 900, Fault::Heal));
        let mut scenario = scenario(seed, 3, heals.chain([ambush(500), ambush(3_000)]).collect());
        scenario.faults.sort_by_key(|fault| fault.at_ms);
        scenario.spares = 3;
        scenario.admin.pause_ms = 100;
        // The convergence check ensures that no membership stays joint, and that all final members agree.
        changed += run(&scenario).history.changes.len();
    }
    assert!(changed > 20, "{changed} changes were answered");
}

/// Four topologies: 1, 2 and 3 connected, with 4 linked only to 2 and 5 only to 3; a chain; a bridge; one-way links.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn partial_links_lead_to_no_endless_elections() {
    let pair = |one, other| (100, Fault::CutPair { one, other });
    let arms = vec![pair(4, 1), pair(4, 3), pair(4, 5), pair(5, 1), pair(5, 2)];
    let chain = vec![(100, Fault::Chain { nodes: vec![1, 2, 3, 4, 5] })];
    let bridge = vec![(100, Fault::Bridge { node: 3 })];
    let one_way = |from, to| (100, Fault::OneWay { from, to });
    let ways = vec![one_way(1, 2), one_way(3, 4), one_way(5, 1)];
    for faults in [arms, chain, bridge, ways] {
        for seed in 0..5 {
            let run = run(&scenario(seed, 5, faults.clone()));
            // Service depends on which node a client contacts, but some clients are served until the end.
            let late = answered(&run, FAULTS_MS - 1_000, FAULTS_MS);
            assert!(late > 10, "seed {seed}, {faults:?}: {late} answers in the last second");
            let leaders = run.outcome.counts.leaders;
            assert!(leaders <= 3, "seed {seed}, {faults:?}: {leaders} leaders");
        }
    }
}

/// Members are repeatedly down while the leader purges as much of the log as it may.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_is_away_while_the_log_is_purged_comes_back_by_a_snapshot() {
    for seed in 0..10 {
        let faults = (0..6).flat_map(|round| {
            let (at_ms, node) = (300 + round * 900, 1 + round % 3);
            [
                (at_ms, Fault::Crash { node }),
                (at_ms + 600, Fault::Restart { node }),
                (at_ms + 700, Fault::StrikeLeader { blow: LeaderFault::Isolate, for_ms: 150 }),
            ]
        });
        let mut scenario = scenario(seed, 3, faults.collect());
        scenario.engine.snapshot_log_bytes = 2_000;
        scenario.engine.snapshot_chunk_bytes_max = 500;
        scenario.engine.segment_bytes_max = 4_096;
        scenario.workload.mix.take = 40;
        let installs = run(&scenario).outcome.counts.installs;
        assert!(installs > 0, "seed {seed}: the log sufficed");
    }
}

/// Every operation on the leader's disk takes seconds, while its heartbeats continue.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_leader_whose_disk_stalls_hands_leadership_over() {
    for seed in 0..5 {
        let slow = |node| (1_500, Fault::DiskSlow { node, by_us: 5_000_000 });
        let mut leaders = [0; 3];
        for node in 1..=3 {
            let run = run(&scenario(seed, 3, vec![slow(node)]));
            let late = answered(&run, FAULTS_MS - 2_000, FAULTS_MS);
            assert!(late > 10, "seed {seed}, node {node}: {late} answers in the last seconds");
            leaders[node as usize - 1] = run.outcome.counts.leaders;
        }
        // Only the run that stalls the leader's disk sees a second leader; stalling a follower's disk changes nothing.
        leaders.sort_unstable();
        assert_eq!(leaders, [1, 1, 2], "seed {seed}: a leader with a healthy disk stays");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_stall_of_all_disks_at_once_causes_no_election() {
    let stall = |at_ms: u64| {
        (1..=3)
            .map(move |node| (at_ms, Fault::DiskSlow { node, by_us: 400_000 }))
            .chain((1..=3).map(move |node| (at_ms + 100, Fault::DiskSlow { node, by_us: 0 })))
    };
    for seed in 0..30 {
        let faults = (1_500..FAULTS_MS - 100).step_by(700).flat_map(stall).collect();
        assert_eq!(run(&scenario(seed, 3, faults)).outcome.counts.leaders, 1, "seed {seed}");
    }
}

/// All nodes lose power in the same instant, again and again, in the middle of whatever
/// their disks are doing.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn power_failures_of_all_nodes_at_once_lose_nothing_acknowledged() {
    for seed in 0..10 {
        let faults = (0..5).flat_map(|round| {
            // Space the power failures out: after a start, commands wait up to 1.5 s for unresponsive time servers.
            let at_ms = 700 + round * 2_500;
            let back = (1..=3).map(move |node| (at_ms + 20 * node, Fault::Restart { node }));
            std::iter::once((at_ms, Fault::CrashAll)).chain(back)
        });
        let run = run(&Scenario { faults_ms: 12_000, ..scenario(seed, 3, faults.collect()) });
        for at_ms in (700..10_700).step_by(2_500) {
            let count = answered(&run, at_ms, at_ms + 2_500);
            assert!(count > 0, "seed {seed}: nothing between two failures");
        }
    }
}

/// One node repeatedly loses its unsynced writes, while the others pause in turn.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_node_that_forgets_what_was_not_synced_lets_nobody_split_the_cluster() {
    for seed in 0..10 {
        let faults = (0..12).flat_map(|round| {
            let (at_ms, other) = (400 + round * 400, 2 + round % 2);
            [
                (at_ms, Fault::Pause { node: other }),
                (at_ms + 10, Fault::Crash { node: 1 }),
                (at_ms + 30, Fault::Restart { node: 1 }),
                (at_ms + 390, Fault::Resume { node: other }),
            ]
        });
        let mut scenario = scenario(seed, 3, faults.collect());
        scenario.disk.torn_writes = false;
        scenario.disk.latency_us_max = 20_000;
        // The oracles check for one leader per term, one vote per term and matching logs.
        run(&scenario);
    }
}

/// Damages each node's disk in turn, only while the others are intact, and restarts the node.
fn decaying(seed: u64, how: Decay) -> Run {
    let faults = (0..5).flat_map(|round| {
        let (at_ms, node) = (900 + round * 1_000, 1 + (seed + round) % 3);
        [
            (at_ms, Fault::DiskRot { node, how }),
            (at_ms, Fault::Kill { node }),
            (at_ms + 100, Fault::Restart { node }),
        ]
    });
    let mut scenario = scenario(seed, 3, faults.collect());
    scenario.engine.segment_bytes_max = 16_384;
    scenario.engine.snapshot_log_bytes = 8_000;
    scenario.engine.snapshot_chunk_bytes_max = 2_000;
    // The run converges only if all nodes are repaired by its end.
    run(&scenario)
}

/// Over these runs, at least `damaged_min` disks are damaged, and every node comes back.
fn assert_heals(decays: &[Decay], seeds: Range<u64>, damaged_min: u64) {
    let mut damaged = 0;
    for how in decays {
        for seed in seeds.clone() {
            let counts = decaying(seed, *how).outcome.counts;
            assert_eq!(counts.excused, 0, "seed {seed}, {how:?}");
            damaged += counts.damaged;
        }
    }
    assert!(damaged >= damaged_min, "{damaged} disks were damaged");
}

/// Bits flip, pages are zeroed and log segments are truncated, at any offset.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_log_that_decays_on_a_minority_heals_from_the_others() {
    assert_heals(&[Decay::Bit, Decay::Page, Decay::Truncation], 0..8, 20);
}

/// Bits flip, pages become zeros and files are truncated, in snapshots.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_snapshot_that_decays_on_a_minority_heals_from_the_others() {
    assert_heals(&[Decay::SnapshotBit, Decay::SnapshotPage, Decay::SnapshotTruncation], 0..4, 20);
}

/// Bits flip in the vote file.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_vote_that_decays_is_written_again() {
    assert_heals(&[Decay::VoteBit], 0..8, 32);
}

/// A machine returns with an empty disk. Its node refuses to start, and the others keep serving.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_node_whose_disk_vanished_does_not_come_back_under_its_name() {
    for seed in 0..5 {
        for node in 1..=3 {
            let vanishing = |at_ms| {
                let restart = |at_ms| (at_ms, Fault::Restart { node });
                let faults =
                    vec![(at_ms, Fault::DiskVanish { node }), restart(2_000), restart(3_000)];
                run(&scenario(seed, 3, faults))
            };
            // The simulator does not wipe a disk while other nodes lack some of its entries, so try several times until
            // the fault takes effect.
            let mut runs = (1_500..2_000).step_by(25).map(vanishing);
            let run = runs.find(|run| run.outcome.counts.damaged == 1).expect("the disk vanishes");
            assert_eq!(run.outcome.counts.excused, 1, "seed {seed}, node {node}");
            let late = answered(&run, FAULTS_MS - 2_000, FAULTS_MS);
            assert!(late > 10, "seed {seed}, node {node}: {late} answers in the last seconds");
        }
    }
}

/// All disks fill up together, immediately or after a few more bytes, in the middle of any write. No node stops, reads
/// are answered, and service resumes when space is freed.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn full_disks_everywhere_hold_the_cluster_up_until_there_is_space() {
    for seed in 0..6 {
        for room_bytes in [0, 700, 20_000] {
            let full = (1..=3).map(|node| (1_500, Fault::DiskFull { node, room_bytes }));
            let free = (1..=3).map(|node| (4_000, Fault::DiskFree { node }));
            // A retried write must be as durable as any other.
            let back = (1..=3).map(|node| (4_600, Fault::Restart { node }));
            let loss = core::iter::once((4_500, Fault::CrashAll)).chain(back);
            let mut scenario = scenario(seed, 3, full.chain(free).chain(loss).collect());
            scenario.engine.segment_bytes_max = 4_096;
            scenario.engine.snapshot_log_bytes = 8_000;
            scenario.engine.snapshot_chunk_bytes_max = 500;
            scenario.workload.mix.send = 80;
            // Extend the run: after many rejections, a client waits three seconds for a response lost in the power
            // failure.
            scenario.faults_ms = FAULTS_MS + 3_000;
            let run = run(&scenario);
            assert_eq!(run.outcome.counts.lives, 6, "seed {seed}: no process stopped by itself");
            let late = answered(&run, FAULTS_MS + 2_000, FAULTS_MS + 3_000);
            assert!(late > 10, "seed {seed}, {room_bytes}: {late} answers in the last second");
        }
    }
}

/// One node's disk is full, possibly the leader's. The others keep serving.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_full_disk_on_one_node_stops_nobody() {
    for seed in 0..4 {
        for node in 1..=3 {
            let full = vec![(1_500, Fault::DiskFull { node, room_bytes: 300 })];
            let run = run(&scenario(seed, 3, full));
            assert_eq!(run.outcome.counts.lives, 3, "seed {seed}: no process stopped");
            for from_ms in [2_500, 3_500, 4_500] {
                let count = answered(&run, from_ms, from_ms + 1_000);
                assert!(count > 10, "seed {seed}, node {node}: {count} from {from_ms} ms on");
            }
        }
    }
}

/// One node's syncs do nothing, and it loses power twice. The others hold all acknowledged data, and the node's data
/// loss is detected, so it does not count towards a quorum for entries that it lacks.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_lying_disk_on_a_minority_that_loses_power_costs_nothing_acknowledged() {
    for seed in 0..6 {
        for node in 1..=3 {
            let loss = |at_ms| {
                let lies = Fault::DiskLies { node, lies: true };
                let (crash, restart) = (Fault::Crash { node }, Fault::Restart { node });
                [(at_ms - 1_000, lies), (at_ms, crash), (at_ms + 900, restart)]
            };
            let run = run(&scenario(seed, 3, [loss(1_500), loss(3_500)].concat()));
            let count = answered(&run, 2_000, FAULTS_MS);
            assert!(count > 10, "seed {seed}, node {node}: {count} answers after the first loss");
        }
    }
}

/// A node, leader or not, cannot receive or cannot send.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_deaf_node_and_a_mute_one_do_not_disturb_the_others() {
    for seed in 0..5 {
        for node in 1..=3 {
            for fault in [Fault::Deafen { node }, Fault::Mute { node }] {
                assert_calm(&run(&scenario(seed, 3, vec![(2_500, fault)])), seed);
            }
        }
    }
}

/// Nodes are removed while they are cut off, and return with their old state.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_removed_node_that_comes_back_disturbs_nobody() {
    let mut removed = 0;
    for seed in 0..10 {
        let faults = (0..4).flat_map(|round| {
            let node = 1 + (seed + round) % 5;
            let at_ms = 500 + round * 1_200;
            [(at_ms, Fault::Partition { group: vec![node] }), (at_ms + 900, Fault::Heal)]
        });
        let mut scenario = scenario(seed, 5, faults.collect());
        scenario.spares = 2;
        scenario.admin.pause_ms = 60;
        let run = run(&scenario);
        let last = run.history.changes.last().map(|answer| answer.membership.clone());
        removed += last.map_or(0, |last| {
            (1..=5).filter(|id| !last.contains(engine::ids::NodeId(*id))).count()
        });
    }
    assert!(removed > 5, "{removed} nodes were removed");
}
