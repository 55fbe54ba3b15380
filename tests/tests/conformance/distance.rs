//! High-latency and slow links: the election timeout follows the round trip (§5.6), and a partly transferred message
//! shows that its sender is alive.

use engine::host::HEALTHY_FOLLOWER_STATUS;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{
    AppendOutcome, Body, Change, ChangeRequest, Leave, Message, RoleName, Settings, Standing, Step,
};
use engine::time::Micros;
use std::collections::VecDeque;
use tests::group::{Group, Packet, settings};
use tests::messages::{append, matched, position, pre_vote_request, pre_vote_response};
use tests::raft_disk::RaftDisk;
use tests::single_raft::SingleRaft;

fn measure(solo: &mut SingleRaft, node: u64, millis: u64) {
    solo.raft.on_round_trip(NodeId(node), Micros::from_millis(millis), solo.now);
}

fn adaptive(mut solo: SingleRaft) -> SingleRaft {
    solo.raft.set_adaptive_timeout(true);
    solo
}

/// A follower of node 2 in term 1.
fn follower() -> SingleRaft {
    let mut solo = SingleRaft::on_disk(settings(1, 3, 0), RaftDisk::with_log(1, &[1]));
    solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
    solo
}

/// For ten election timeouts, delivers only fragments of one long message from `node`.
fn trickle(solo: &mut SingleRaft, node: u64) {
    for _ in 0..20 {
        let mut out = Vec::new();
        solo.raft.on_bytes_moving(NodeId(node), solo.now, &mut out);
        assert!(out.is_empty());
        solo.wait(50);
    }
}

/// Runs these members for `millis`, with a latency of 80 ms between them.
fn run_far_apart(group: &mut Group, members: &[u64], millis: u64) {
    let (end, mut in_flight) = (group.now + Micros::from_millis(millis), VecDeque::new());
    while group.now < end {
        group.now = group.now + Micros::from_millis(1);
        let now = group.now;
        while in_flight.front().is_some_and(|(at, _)| *at <= now) {
            let (_, Packet { from, to, message }) = in_flight.pop_front().expect("checked above");
            group.say(from.0, to.0, message);
        }
        for node in members {
            group.turn(*node);
            group.flush(*node, usize::MAX);
        }
        let sent = group.network.drain(..).filter(|packet| members.contains(&packet.to.0));
        in_flight.extend(sent.map(|packet| (now + Micros::from_millis(80), packet)));
    }
}

#[test]
fn far_members_elect_a_leader_keep_it_and_replace_it_without_a_split_vote() {
    let mut group = Group::new(3).led_by(1);
    let now = group.now;
    for member in &mut group.members {
        member.raft.set_adaptive_timeout(true);
        let others = (1..=3).map(NodeId).filter(|node| *node != member.raft.node());
        for node in others.collect::<Vec<_>>() {
            member.raft.on_round_trip(node, Micros::from_millis(160), now);
        }
    }
    run_far_apart(&mut group, &[1, 2, 3], 3_000);
    assert_eq!((group.leader(), group.terms()), (Some(1), vec![1, 1, 1]));

    let now = group.now;
    [2, 3].iter().for_each(|node| group.member(*node).raft.on_disconnected(NodeId(1), now));
    run_far_apart(&mut group, &[2, 3], 400);
    assert!(group.member(2).raft.is_leader(), "{:?}", group.roles());
    run_far_apart(&mut group, &[2, 3], 3_000);
    assert!(group.member(2).raft.is_leader(), "{:?}", group.roles());
    assert_eq!(group.terms()[1..], [2, 2]);
}

#[test]
fn the_timeout_follows_the_least_recent_round_trip_to_the_farthest_voter() {
    let mut solo = adaptive(follower());
    let mut timeout_after = |node, millis, times| {
        (0..times).for_each(|_| measure(&mut solo, node, millis));
        solo.raft.election_timeout().as_millis()
    };
    assert_eq!(timeout_after(2, 9, 1), 100, "a near link adds nothing");
    assert_eq!(timeout_after(9, 500, 1), 100, "nor does a stranger");
    assert_eq!(timeout_after(3, 64, 1), 400);
    assert_eq!(timeout_after(3, 900, 7), 400, "a queue is no distance");
    assert_eq!(timeout_after(3, 900, 1), 4_600);
    assert_eq!(timeout_after(3, 60_000, 8), 5_100);
}

#[test]
fn a_timer_that_a_slow_handshake_has_stretched_shrinks_with_the_next_sample() {
    let mut solo = adaptive(follower());
    measure(&mut solo, 3, 900);
    solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
    assert!(solo.raft.next_deadline().since(solo.now).as_millis() >= 4_600);
    measure(&mut solo, 3, 1);
    assert!((100..200).contains(&solo.raft.next_deadline().since(solo.now).as_millis()));
}

#[test]
fn a_timeout_that_is_set_stays_and_is_reported_if_it_is_too_short() {
    for (round_trip_ms, needed_ms) in [(30, None), (40, Some(350)), (160, Some(950))] {
        let mut solo = follower();
        measure(&mut solo, 3, round_trip_ms);
        let status = solo.raft.timeout_status();
        assert_eq!(status.election_timeout.as_millis(), 100);
        assert_eq!(status.needed().map(Micros::as_millis), needed_ms);
        assert_eq!(adaptive(solo).raft.timeout_status().needed(), None);
    }
}

#[test]
fn a_far_learner_gets_time_to_catch_up_and_slows_no_voter() {
    let mut solo = adaptive(SingleRaft::replicating(1, 1, &[]));
    let change =
        |step| ChangeRequest::Change(Change { steps: vec![step], leave: Leave::Automatic });
    let add = Step::Add { address: "far:1".to_owned(), claim: None, is_joining: false };
    solo.change(&change(add)).expect("allowed");
    solo.flush(usize::MAX);
    measure(&mut solo, 2, 160);
    assert_eq!(solo.raft.election_timeout().as_millis(), 100);
    for _ in 0..3 {
        let last = solo.raft.last_index().0;
        solo.wait(160);
        solo.hear(2, matched(solo.raft.term().0, last));
    }
    solo.change(&change(Step::Promote(NodeId(2)))).expect("it keeps up");
    solo.wait(1);
    assert_eq!(solo.raft.election_timeout().as_millis(), 900);
}

/// Thesis §6.4.1: read leases use the configured election timeout, since a follower's latency-adjusted one may shrink
/// at any time and is lost on restart.
#[test]
fn leases_and_promises_last_the_configured_timeout_however_far_the_members_are() {
    let leased = || Settings { lease_drift_ppm: Some(0), ..settings(1, 3, 1) };
    let mut solo = adaptive(SingleRaft::on_disk(leased(), RaftDisk::with_log(1, &[1])));
    measure(&mut solo, 2, 50);
    let answer = solo.ask(2, append(1, position(1, 1), 1, Vec::new()));
    let Body::AppendResponse { standing, .. } = answer[0].1.body else { panic!("{answer:?}") };
    assert_eq!(standing.promise_ms, 100);

    for (waited_ms, is_held) in [(99, true), (100, false)] {
        let mut solo = adaptive(SingleRaft::leader(leased(), 3));
        measure(&mut solo, 2, 50);
        solo.hear(2, matched(1, 1));
        solo.time_out();
        let sent = solo.take_sent();
        let rounds = sent.iter().filter_map(|(_, message)| match message.body {
            Body::Append { round, .. } => Some(round),
            _ => None,
        });
        let round = rounds.max().expect("a heartbeat");
        let standing = Standing { promise_ms: 1_000, ..HEALTHY_FOLLOWER_STATUS };
        let outcome = AppendOutcome::Matched { match_index: LogIndex(1) };
        solo.hear(
            2,
            Message { term: Term(1), body: Body::AppendResponse { round, standing, outcome } },
        );
        solo.now = solo.now + Micros::from_millis(waited_ms);
        solo.raft.on_bytes_moving(NodeId(2), solo.now, &mut Vec::new());
        solo.read(1);
        assert_eq!(!solo.reads.is_empty(), is_held, "{waited_ms} ms");
    }
}

#[test]
fn a_follower_stays_loyal_while_its_leaders_bytes_move_even_after_a_timeout() {
    for has_timed_out in [false, true] {
        let mut solo = follower();
        if has_timed_out {
            solo.time_out();
        }
        trickle(&mut solo, 2);
        assert_eq!(solo.raft.leader(), Some(NodeId(2)));
        solo.take_sent();
        let answer = solo.ask(3, pre_vote_request(2, position(1, 1)));
        assert_eq!(answer, [(3, pre_vote_response(1, false))]);
    }
}

#[test]
fn bytes_of_a_member_that_does_not_lead_put_no_election_off() {
    let mut solo = follower();
    trickle(&mut solo, 3);
    assert_eq!(solo.raft.role(), RoleName::PreCandidate);

    let mut solo = follower();
    solo.hear(2, pre_vote_request(2, position(1, 1)));
    trickle(&mut solo, 2);
    assert_eq!(solo.raft.role(), RoleName::PreCandidate, "node 2 has stepped down");
}

#[test]
fn a_leader_stays_while_its_bytes_reach_a_quorum_and_they_confirm_nothing() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    let committed = solo.commit();
    solo.propose();
    solo.read(1);
    trickle(&mut solo, 2);
    assert!(solo.raft.is_leader());
    assert_eq!((solo.commit(), solo.reads.len()), (committed, 0));
    solo.wait(100);
    assert!(!solo.raft.is_leader());
}

#[test]
fn after_a_stall_a_leader_waits_longer_for_its_quorum_for_a_minute() {
    // Each case gives how long node 3 was unresponsive, how long ago that ended, and how long the leader then remains
    // leader without any response.
    for (silence_ms, since_ms, stays_ms) in
        [(50, 0, 100), (250, 0, 600), (250, 60_000, 100), (2_000, 0, 100)]
    {
        let mut solo = adaptive(SingleRaft::replicating(3, 1, &[]));
        let run = |solo: &mut SingleRaft, millis| {
            for _ in 0..millis / 50 {
                solo.wait(50);
                solo.hear(2, matched(solo.raft.term().0, 1));
            }
        };
        run(&mut solo, silence_ms);
        solo.hear(3, matched(solo.raft.term().0, 1));
        run(&mut solo, since_ms);
        let began = solo.now;
        while solo.raft.is_leader() {
            solo.wait(10);
        }
        assert_eq!(solo.now.since(began).as_millis(), stays_ms + 10, "{silence_ms} ms");
    }
}
