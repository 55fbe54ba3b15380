//! A member that finds a damaged record fetches it from the other members.

use engine::api::{DamageStats, Response, Token};
use engine::engine::Status;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId};
use engine::limits::Limits;
use engine::raft::{Body, Message};
use engine::record::EntryKind;
use engine::replica::driver::Input;
use engine::time::Micros;
use std::collections::BTreeSet;
use tests::cluster::{Cluster, small_limits};
use tests::commands::take;
use tests::raft_disk::sealed;

#[test]
fn a_rotten_record_is_healed_from_a_follower_and_the_receive_that_waited_is_answered() {
    for number in [1, 7, 30] {
        let mut cluster = Cluster::new(2);
        cluster.send(1..=40);
        let leader = cluster.leader().expect("a leader exists");
        assert!(cluster.rot(leader, number) > 0);
        cluster.take_all(1..=40);
        assert_eq!(cluster.pulled, 1, "exactly what was damaged");
        assert_eq!(cluster.reports(leader).damaged.len(), 1, "it is reported once");
        cluster.run_until("it is durable again", |cluster| cluster.is_complete(leader));
        assert!((1..=3).all(|node| cluster.reports(node).lost.is_empty()));
    }
}

/// The disk dropped an overwrite, so an older record with a valid checksum remains.
#[test]
fn an_earlier_record_in_the_place_of_one_is_damage_and_is_not_served() {
    // All entries stay in the log, where their terms are known, and few are cached.
    let limits = Limits { snapshot_log_bytes: 1 << 20, ..small_limits() };
    for number in [1, 7, 30] {
        let mut cluster = Cluster::of(2, 3, limits.clone());
        cluster.send(1..=40);
        let leader = cluster.leader().expect("a leader exists");
        assert!(cluster.lose_overwrite(leader, number) > 0);
        cluster.take_all(1..=40);
        assert_eq!(cluster.pulled, 1, "exactly what was lost");
        assert_eq!(cluster.reports(leader).damaged.len(), 1);
        cluster.run_until("it is durable again", |cluster| cluster.is_complete(leader));
    }
}

/// Damage and its repair are each reported once, and counted.
#[test]
fn a_repair_is_told_when_nothing_is_missing_any_more() {
    // The damage is found either by a read on a running node or by recovery.
    for is_restarted in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.send(1..=40);
        let leader = cluster.leader().expect("a leader exists");
        let node = if is_restarted { leader % 3 + 1 } else { leader };
        cluster.run_until("it has all", |cluster| cluster.is_complete(node));
        assert!(cluster.rot(node, 36) > 0);
        if is_restarted {
            cluster.crash(node);
            assert_eq!(cluster.member(node).replica.damaged_at_start().len(), 1);
        }
        cluster.take_all(1..=40);
        cluster.run_until("the repair is reported", |cluster| {
            !cluster.reports(node).repaired.is_empty()
        });
        assert_eq!(cluster.status(node).missing, 0, "not before it is true");
        cluster.wait(Micros::from_secs(2));
        let (repaired, replica) = (cluster.reports(node).repaired, &cluster.member(node).replica);
        let DamageStats { damaged_at_start, damaged_since, repaired: total, .. } = replica.wear();
        assert_eq!(repaired.as_slice(), [total], "once");
        assert!(total >= 1, "the damaged one, and after a start those behind it");
        assert_eq!([damaged_at_start, damaged_since], [is_restarted, !is_restarted].map(u64::from));
    }
}

#[test]
fn what_no_member_has_is_told_and_the_receive_is_refused_by_name() {
    let mut cluster = Cluster::new(3);
    cluster.send(1..=40);
    assert!((1..=3).all(|node| cluster.rot(node, 7) > 0));
    cluster.take_all(1..=6);
    let Response::BodyMissing { entry, is_lost: true } = cluster.take() else { panic!("lost") };
    // The leader may be about to transfer leadership, since it does not know yet that its peers lack the entry too.
    cluster.run_until("somebody leads who knows it", |cluster| {
        let status = cluster.leader().map(|leader| cluster.status(leader));
        status.is_some_and(|it| it.lost == 1 && it.missing == 0 && it.is_fit)
    });
    let leader = cluster.leader().expect("just seen");
    assert_eq!(cluster.reports(leader).lost, BTreeSet::from([entry]));
    cluster.take_all(8..=40);
}

#[test]
fn nothing_is_lost_while_a_member_that_may_have_it_is_away() {
    let mut cluster = Cluster::new(4);
    cluster.send(1..=40);
    let leader = cluster.leader().expect("a leader exists");
    let away = leader % 3 + 1;
    assert!((1..=3).filter(|node| *node != away).all(|node| cluster.rot(node, 7) > 0));
    cluster.cut_off(away);
    cluster.take_all(1..=6);
    let request = cluster.request(&take("q", 1));
    cluster.nodes.responses.clear();
    let leader = cluster.leader().expect("a leader exists");
    cluster.step(leader, Input::Request { token: Token(77), who: None, request });
    cluster.wait(Micros::from_secs(4));
    assert_eq!(cluster.nodes.responses, [], "it waits");
    assert!((1..=3).all(|node| cluster.reports(node).lost.is_empty()));
    cluster.nodes.cut_off.clear();
    cluster.run_until("an answer", |cluster| !cluster.nodes.responses.is_empty());
    assert!(matches!(cluster.nodes.responses[0], (Token(77), Response::Applied { .. })));
}

#[test]
fn a_leader_that_cannot_get_what_it_lacks_hands_over_to_one_that_lacks_nothing() {
    let mut cluster = Cluster::new(5);
    cluster.send(1..=40);
    let leader = cluster.leader().expect("a leader exists");
    assert!(cluster.rot(leader, 7) > 0);
    cluster.take_all(1..=6);
    cluster.is_dropped = |body| matches!(body, Body::Records { .. });
    let request = cluster.request(&take("q", 1));
    cluster.step(leader, Input::Request { token: Token(77), who: None, request });
    cluster.run_until("it is unfit", |cluster| {
        let Status { is_fit, missing, .. } = cluster.status(leader);
        !is_fit && missing == 1
    });
    // The retry is answered by the next leader, since the current leader never obtains the damaged message body.
    cluster.session.rewind();
    cluster.take_all(7..=12);
    assert_ne!(cluster.leader(), Some(leader));
    // The damaged message was consumed and its record is no longer needed, so the old leader is healthy again.
    cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(leader));
    cluster.is_dropped = |_| false;
    cluster.hand_over(leader);
    cluster.take_all(13..=40);
}

/// One of the entries that the leader reads back for a lagging follower is damaged.
#[test]
fn a_follower_catches_up_past_an_entry_that_its_leader_has_to_get_first() {
    for seed in 1..=4 {
        let mut cluster = Cluster::new(seed);
        cluster.send(1..=12);
        let leader = cluster.leader().expect("a leader exists");
        let follower = leader % 3 + 1;
        cluster.run_until("it has all", |cluster| cluster.is_complete(follower));
        cluster.cut_off(follower);
        cluster.send(13..=18);
        let first = cluster.status(leader).first_index;
        let last = cluster.status(follower).last_index;
        assert!(first <= last.next(), "it needs no snapshot");
        assert!(cluster.rot(leader, 14) > 0);
        let installs = cluster.reports(follower).installs;
        cluster.nodes.cut_off.clear();
        // Drop `TimeoutNow`, or the leader would transfer leadership to a member with an intact log.
        cluster.is_dropped = |body| matches!(body, Body::TimeoutNow);
        cluster.run_until("it has caught up", |cluster| cluster.is_complete(follower));
        assert_eq!(cluster.reports(follower).installs, installs, "entry by entry");
        assert_eq!(cluster.reports(leader).damaged.len(), 1);
        assert_eq!(cluster.pulled, 1);
        cluster.is_dropped = |_| false;
        cluster.hand_over(follower);
        cluster.take_all(1..=18);
    }
}

/// Returns a cluster, a restarted follower that has yet to reapply its log, and the number of a message in one of the
/// unapplied entries.
fn with_restarted_follower(seed: u64) -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(seed);
    let leader = cluster.leader().expect("a leader exists");
    let follower = leader % 3 + 1;
    let mut last = 0;
    let lags = |cluster: &Cluster| {
        let status = cluster.status(follower);
        status.applied_index.0 >= status.snapshot_index.0 + 6 && cluster.is_complete(follower)
    };
    while last < 20 || !lags(&cluster) {
        last += 1;
        cluster.send([last]);
        cluster.wait(Micros::from_millis(200));
    }
    cluster.crash(follower);
    (cluster, follower, last - 4)
}

#[test]
fn an_entry_that_is_damaged_before_it_is_applied_comes_from_the_others() {
    for seed in 1..=4 {
        let (mut cluster, follower, number) = with_restarted_follower(seed);
        assert!(cluster.rot(follower, number) > 0);
        cluster.run_until("it has applied it", |cluster| cluster.is_complete(follower));
        assert_eq!(cluster.reports(follower).damaged.len(), 1);
        assert_eq!(cluster.pulled, 1);
        assert_eq!(cluster.reports(follower).installs, 0);
        let (first, last) = (1, number + 4);
        cluster.hand_over(follower);
        cluster.take_all(first..=last);
    }
}

/// A peer's record is normally trusted, but it is rejected if its term differs from the entry's known term.
#[test]
fn a_record_of_another_term_takes_no_damaged_ones_place() {
    let (mut cluster, follower, number) = with_restarted_follower(1);
    assert!(cluster.rot(follower, number) > 0);
    cluster.is_dropped = |body| matches!(body, Body::Records { .. });
    cluster.run_until("it misses it", |cluster| cluster.status(follower).missing > 0);
    let (index, _) = cluster.reports(follower).damaged[0];
    let Status { term, applied_index: applied, .. } = cluster.status(follower);
    let forged = sealed(index.0, term.next().0, Hlc(1), EntryKind::Noop, &[]);
    let body = Body::Records { records: vec![forged], absent: Vec::new(), applied };
    let from = NodeId(follower % 3 + 1);
    cluster.step(follower, Input::Packet { from, packet: Message { term, body }.into() });
    cluster.wait(Micros::from_millis(100));
    assert!(cluster.status(follower).applied_index < index, "it waits for the right one");
    cluster.is_dropped = |_| false;
    cluster.run_until("it has applied it", |cluster| cluster.is_complete(follower));
    cluster.hand_over(follower);
    cluster.take_all(1..=number + 4);
}

/// An entry that a follower has yet to apply is lost, but its effect is in the other members' state.
#[test]
fn a_follower_that_can_get_an_entry_nowhere_takes_a_snapshot_instead() {
    for seed in 1..=4 {
        let (mut cluster, follower, number) = with_restarted_follower(seed);
        assert!((1..=3).all(|node| cluster.rot(node, number) > 0));
        cluster.run_until("it has asked everybody", |cluster| cluster.status(follower).missing > 0);
        // Append one more entry: the leader makes the requested snapshot only then.
        cluster.send([number + 5]);
        let leader = cluster.elect();
        let sent = cluster.status(leader).commit_index;
        cluster.run_until("it has that entry", |it| it.status(follower).applied_index >= sent);
        assert_eq!(cluster.reports(follower).installs, 1);
        // Later entries take a second snapshot, with which the leader's log begins after the lost entry.
        cluster.run_until("it has what the leader has", |cluster| {
            let commit = cluster.leader().map(|leader| cluster.status(leader).commit_index);
            Some(cluster.status(follower).applied_index) == commit
        });

        cluster.take_all(1..number);
        let Response::BodyMissing { is_lost: true, .. } = cluster.take() else { panic!("lost") };
        cluster.take_all(number + 1..=number + 5);
        assert!(cluster.status(follower).applied_index > LogIndex(number));
    }
}
