//! The records that a snapshot references are fetched from the members that have them.

use engine::ids::{LogIndex, NodeId};
use engine::limits::Limits;
use engine::raft::{Body, Message};
use engine::replica::driver::Input;
use tests::cluster::{Cluster, small_limits};

#[test]
fn a_member_that_was_left_behind_pulls_the_bodies_and_can_lead_and_deliver_them() {
    let mut cluster = Cluster::with_laggard(1);
    cluster.run_until("it lacks bodies", |cluster| cluster.status(3).missing > 20);
    assert!(cluster.status(3).applied_index > LogIndex(20), "its state came at once");
    cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
    assert!(cluster.reports(3).installs > 0 && cluster.pulled >= 20);
    cluster.hand_over(3);
    cluster.take_all(1..=60);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_pull_survives_crashes_another_leader_and_a_bad_network() {
    for seed in 1..=6 {
        let mut cluster = Cluster::with_laggard(seed);
        cluster.trouble = 2;
        for round in 0..4 {
            cluster.run_until("it lacks bodies, or has them all", |cluster| {
                let status = cluster.status(3);
                status.missing > 0 || cluster.is_complete(3)
            });
            (0..round * 7).for_each(|_| cluster.pass());
            cluster.crash(3);
            cluster.hand_over(1 + round % 2);
        }
        cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
        assert!((1..=3).all(|node| cluster.reports(node).lost.is_empty()));
        cluster.trouble = 0;
        cluster.hand_over(3);
        cluster.take_all(1..=60);
    }
}

/// A joining node is sent only the state. It fetches the bodies itself, and is not promoted until it has them.
#[test]
fn a_learner_that_joins_ends_with_every_body_that_is_live() {
    for seed in 1..=3 {
        let mut cluster = Cluster::new(seed);
        cluster.send(1..=70);
        cluster.take_all(1..=10);
        let leader = cluster.leader().expect("a leader exists");
        assert!(cluster.status(leader).first_index > LogIndex(40), "the log's beginning is gone");
        let learner = cluster.join();
        cluster.send(71..=80);
        cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(learner));
        assert!(cluster.reports(learner).installs > 0 && cluster.pulled >= 30);
        assert_eq!(cluster.browse(learner), (11..=80).collect::<Vec<u64>>());
        // The new member still has all message bodies after a restart, which empties its cache.
        cluster.crash(learner);
        cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(learner));
        let pulled = cluster.pulled;
        assert_eq!(cluster.browse(learner), (11..=80).collect::<Vec<u64>>());
        assert_eq!(cluster.pulled, pulled, "all of it was durable");
    }
}

/// Three members, two of which relocated the live bodies of old entries while member 3 was cut off.
fn thinned(seed: u64) -> Cluster {
    let limits = Limits { slack_bytes: 4_096, ..small_limits() };
    let mut cluster = Cluster::of(seed, 3, limits);
    if cluster.leader() == Some(3) {
        cluster.hand_over(1);
    }
    cluster.cut_off(3);
    for first in (0..400).step_by(10) {
        cluster.send_together(first..first + 10);
        cluster.delete(first + 1..first + 10);
    }
    cluster.nodes.cut_off.clear();
    cluster
}

#[test]
fn bodies_that_were_moved_are_pulled_and_repaired_as_all_others() {
    for seed in 1..=3 {
        let mut cluster = thinned(seed);
        cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
        assert!(cluster.reports(3).installs > 0);
        assert!(cluster.pulled > 0 && cluster.pulled < 40, "{} records", cluster.pulled);
        let kept: Vec<u64> = (0..400).step_by(10).collect();
        // The damaged body is repaired, although its original entry is no longer on any disk.
        cluster.rot(3, 50);
        cluster.crash(3);
        cluster.run_until("it is back", |cluster| cluster.is_complete(3));
        assert_eq!(cluster.browse(3), kept);
        cluster.hand_over(3);
        cluster.take_all(kept);
        assert!((1..=3).all(|node| cluster.reports(node).lost.is_empty()));
    }
}

/// One member is down permanently, and the others at first report the missing record as absent.
#[test]
fn who_did_not_have_a_record_is_asked_again_though_another_never_answers() {
    for silent in [2, 4] {
        let mut cluster = Cluster::of(2, 4, small_limits());
        cluster.send(1..=40);
        cluster.hand_over(1);
        cluster.run_until("it has all", |cluster| cluster.is_complete(3));
        cluster.cut_off(silent);
        assert!(cluster.rot(3, 36) > 0);
        cluster.is_dropped = |body| matches!(body, Body::Records { .. });
        cluster.crash(3);
        cluster.run_until("it lacks one", |cluster| cluster.status(3).missing > 0);
        for other in [1, 2, 4].into_iter().filter(|other| *other != silent) {
            let (absent, applied) = ((1..=100).map(LogIndex).collect(), LogIndex(1));
            let body = Body::Records { records: Vec::new(), absent, applied };
            let message = Message { term: cluster.status(3).term, body };
            cluster.step(3, Input::Packet { from: NodeId(other), packet: message.into() });
        }
        cluster.is_dropped = |_| false;
        cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
    }
}

/// Under load, long messages of the leader arrive all the time, and none of them is the answer.
#[test]
fn a_request_that_was_lost_is_repeated_though_long_messages_never_pause() {
    let mut cluster = Cluster::new(2);
    cluster.send(1..=40);
    cluster.hand_over(1);
    cluster.run_until("it has all", |cluster| cluster.is_complete(3));
    assert!(cluster.rot(3, 36) > 0);
    cluster.is_dropped = |body| matches!(body, Body::RecordsRequest { .. });
    cluster.crash(3);
    cluster.run_until("it lacks one", |cluster| cluster.status(3).missing > 0);
    (0..100).for_each(|_| cluster.pass());
    cluster.is_dropped = |_| false;
    for _ in 0..2_000 {
        cluster.member(3).act(|replica, now, _| {
            [1, 2]
                .into_iter()
                .for_each(|node| replica.note_long_message_progress(now, NodeId(node)));
        });
        cluster.pass();
    }
    assert_eq!(cluster.status(3).missing, 0);
}

/// A flush cannot record that its own entries are committed.
#[test]
fn a_snapshot_does_not_discard_the_only_intact_copy_at_the_end_of_the_old_log() {
    let mut cluster = Cluster::new(1);
    cluster.hand_over(1);
    cluster.send(1..=3);
    let end = cluster.status(1).last_index;
    cluster.run_until("it has the message", |cluster| cluster.status(3).durable_index == end);
    cluster.cut_off(3);
    cluster.send(4..=60);
    cluster.run_until("the log is purged", |cluster| cluster.status(1).first_index.0 > end.0 + 20);
    assert!((1..=2).all(|node| cluster.rot(node, 3) > 0));
    cluster.nodes.cut_off.clear();
    cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
    cluster.take_all(1..=60);
}
