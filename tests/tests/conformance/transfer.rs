//! Leadership transfer (thesis §3.10).

use engine::api::{Rejection, Request, Response, TransferError};
use engine::host::HEALTHY_FOLLOWER_STATUS;
use engine::ids::{LogIndex, NodeId};
use engine::limits::Limits;
use engine::raft::{
    Body, Change, ChangeRequest, Leave, Membership, RoleName, Settings, Standing, Step,
};
use queues::{Command, ReceiveMode};
use tests::commands::{proposal, send};
use tests::group::{Group, settings};
use tests::messages::{
    append, matched, matched_by, position, timeout_now, transfer_vote_request, vote_response,
};
use tests::single_raft::SingleRaft;
use tests::single_replica::SingleReplica;

/// The recipients of `TimeoutNow` since the last call.
fn timeout_now_targets(solo: &mut SingleRaft) -> Vec<u64> {
    let sent = solo.take_sent().into_iter();
    let orders = sent.filter(|(_, message)| matches!(message.body, Body::TimeoutNow));
    orders.map(|(to, _)| to).collect()
}

/// Case: transfer to an up-to-date node, which is sent `TimeoutNow` at once.
#[test]
fn a_follower_that_has_everything_is_told_at_once() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    assert_eq!(
        (timeout_now_targets(&mut solo), solo.raft.transferring_to()),
        (vec![2], Some(NodeId(2)))
    );
    assert!(solo.raft.is_leader(), "until another is");
}

/// Case: transfer to a lagging node, which first gets all entries. `TimeoutNow` is repeated, since it may be dropped.
#[test]
fn a_follower_that_lags_is_told_when_it_has_everything() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose();
    solo.sent.clear();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    assert_eq!(timeout_now_targets(&mut solo), [0; 0]);
    solo.hear(2, matched(1, 2));
    solo.wait(0);
    assert_eq!(timeout_now_targets(&mut solo), [2]);
    solo.wait(5);
    assert_eq!(timeout_now_targets(&mut solo), [0; 0]);
    solo.wait(5);
    assert_eq!(timeout_now_targets(&mut solo), [2], "once more");
}

/// Thesis §3.10: the target "starts a new election, incrementing its term and becoming a candidate" with no pre-vote,
/// and the other members vote even though they still hear from their leader.
#[test]
fn the_target_campaigns_at_once_and_the_others_do_not_stay_true() {
    let mut solo = SingleRaft::following();
    let sent = solo.ask(2, timeout_now(1));
    let asks = transfer_vote_request(2, position(1, 1));
    assert_eq!(sent, [(2, asks.clone()), (3, asks)]);
    assert_eq!(solo.standing(), (RoleName::Candidate, 2, Some(1)));
    // A voter grants this vote even while it hears from its leader.
    let mut solo = SingleRaft::following();
    let answer = solo.ask(3, transfer_vote_request(2, position(1, 1)));
    assert_eq!(answer, [(3, vote_response(2, true))]);
    // A leader handles the request too, and still refuses a less up-to-date log.
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    let answer = solo.ask(3, transfer_vote_request(2, position(0, 0)));
    assert_eq!(answer, [(3, vote_response(2, false))]);
    assert_eq!(solo.standing(), (RoleName::Follower, 2, None));
}

/// `TimeoutNow` is ignored unless it comes from the leader of the current term.
#[test]
fn only_the_leader_gives_the_order() {
    for (from, term) in [(3, 1), (2, 0), (3, 2)] {
        let mut solo = SingleRaft::following();
        solo.hear(from, timeout_now(term));
        assert_eq!(solo.raft.role(), RoleName::Follower, "{from} in {term}");
    }
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    assert_eq!(solo.ask(2, timeout_now(1)), []);
    assert!(solo.raft.is_leader());
}

/// Cases: transfer to the leader itself, to a non-member, and to a learner.
#[test]
fn only_another_voter_can_be_handed_over_to() {
    let founding = Membership::new([1, 2, 3].map(NodeId).to_vec()).with_learners(vec![NodeId(4)]);
    let mut solo = SingleRaft::leader(Settings { founding, ..settings(1, 3, 1) }, 3);
    for follower in 2..=4 {
        solo.hear(follower, matched(1, 1));
    }
    assert_eq!(solo.transfer(Some(1)), Ok(None), "it leads already");
    for to in [4, 9] {
        let error = TransferError::NotAVoter { to: NodeId(to) };
        assert_eq!(solo.transfer(Some(to)), Err(error));
    }
    assert_eq!((timeout_now_targets(&mut solo), solo.raft.transferring_to()), (vec![], None));
}

/// Case: timeout. If the transfer takes longer than an election timeout, the leader stays and reports the failure.
#[test]
fn a_transfer_that_does_not_come_about_ends_after_an_election_timeout() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    for waited_ms in (10..=90).step_by(10) {
        solo.wait(10);
        solo.hear(3, matched(1, 2));
        assert_eq!(solo.raft.transferring_to(), Some(NodeId(2)), "{waited_ms} ms");
    }
    solo.wait(10);
    let timed_out = TransferError::TimedOut { to: NodeId(2) };
    assert_eq!(
        (solo.transfers_ended.clone(), solo.raft.transferring_to()),
        (vec![timed_out], None)
    );
    // No `TimeoutNow` is sent afterwards.
    solo.hear(2, matched(1, 2));
    solo.wait(10);
    assert_eq!((timeout_now_targets(&mut solo), solo.raft.is_leader()), (vec![], true));
}

/// Cases: a second transfer to the same node continues the first; one to another node replaces it.
#[test]
fn a_second_transfer_goes_on_or_takes_the_place_of_the_first() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    solo.wait(60);
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    solo.hear(3, matched(1, 2));
    assert_eq!(solo.transfers_ended, []);
    solo.wait(40);
    assert_eq!(solo.transfers_ended.len(), 1, "the timeout was not reset");
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    assert_eq!(solo.transfer(Some(3)), Ok(Some(3)));
    assert_eq!(solo.transfers_ended, [TransferError::Replaced { to: NodeId(3) }]);
    solo.hear(2, matched(1, 2));
    solo.hear(3, matched(1, 2));
    solo.wait(0);
    assert_eq!(timeout_now_targets(&mut solo), [3]);
}

/// Case: removed or demoted target. The leadership transfer ends, since its target is no longer a voter.
#[test]
fn a_transfer_ends_when_its_target_votes_no_more() {
    for step in [Step::Remove(NodeId(3)), Step::Demote(NodeId(3))] {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        let change = Change { steps: vec![step], leave: Leave::Explicit };
        solo.change(&ChangeRequest::Change(change)).expect("legal");
        for follower in [2, 3] {
            solo.hear(follower, matched(1, 2));
        }
        solo.propose();
        assert_eq!(solo.transfer(Some(3)), Ok(Some(3)), "it still votes");
        solo.change(&ChangeRequest::Leave).expect("it is joint");
        assert_eq!(solo.transfers_ended, [TransferError::NotAVoter { to: NodeId(3) }]);
        assert_eq!((solo.raft.transferring_to(), timeout_now_targets(&mut solo)), (None, vec![]));
    }
}

/// Case: a message with a higher term arrives. The leader steps down, which ends the transfer.
#[test]
fn a_transfer_ends_with_the_term() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    solo.hear(3, vote_response(7, false));
    assert_eq!((solo.raft.role(), solo.raft.transferring_to()), (RoleName::Follower, None));
    solo.hear(2, matched(1, 2));
    assert_eq!(timeout_now_targets(&mut solo), [0; 0]);
}

/// Without a target, the leader picks the healthy, reachable follower with the highest priority, then the longest log.
#[test]
fn the_best_of_those_that_can_lead_is_chosen() {
    let standing = |priority, is_fit| Standing { priority, is_fit, ..HEALTHY_FOLLOWER_STATUS };
    let cases = [
        ([(2, standing(0, true)), (2, standing(0, true))], Some(3)),
        ([(2, standing(0, true)), (1, standing(0, true))], Some(2)),
        ([(1, standing(5, true)), (2, standing(4, true))], Some(2)),
        ([(2, standing(5, false)), (1, standing(0, true))], Some(3)),
        ([(2, standing(5, false)), (2, standing(5, false))], None),
    ];
    for (answers, expected) in cases {
        let mut solo = SingleRaft::leader(Settings { priority: 9, ..settings(1, 3, 1) }, 3);
        solo.propose();
        for (follower, (index, standing)) in (2..).zip(answers) {
            solo.hear(follower, matched_by(1, index, standing));
        }
        let outcome = expected.map(Some).ok_or(TransferError::NoCandidate);
        assert_eq!(solo.transfer(None), outcome, "{answers:?}");
    }
    // A follower that has not responded counts as unreachable.
    let mut solo = SingleRaft::leader(settings(1, 3, 1), 3);
    assert_eq!(solo.transfer(None), Err(TransferError::NoCandidate));
}

/// A leader transfers automatically to a healthy, caught-up follower with a higher priority, and backs off if the
/// transfer fails.
#[test]
fn leadership_goes_to_the_highest_priority_by_itself() {
    let preferred = Standing { priority: 7, ..HEALTHY_FOLLOWER_STATUS };
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    for _ in 0..3 {
        solo.wait(10);
        solo.hear(2, matched_by(1, 1, preferred));
        solo.hear(3, matched(1, 1));
    }
    solo.wait(0);
    assert_eq!(solo.raft.transferring_to(), Some(NodeId(2)));
    assert!(timeout_now_targets(&mut solo).contains(&2));
    let mut attempts = 1;
    for _ in 0..50 {
        let before = solo.raft.transferring_to();
        solo.wait(10);
        solo.hear(2, matched_by(1, 1, preferred));
        solo.hear(3, matched(1, 1));
        attempts += u64::from(before.is_none() && solo.raft.transferring_to().is_some());
    }
    assert_eq!(attempts, 1, "one in ten election timeouts");
}

/// Cases: in a full group, leadership is transferred to another member and then back.
#[test]
fn leadership_can_be_handed_there_and_back_again() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.propose(1);
    group.settle();
    group.time_out(1);
    group.settle();
    for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 2), (2, 1)] {
        let term = group.member(from).raft.term();
        assert_eq!(group.transfer(from, Some(to)), Ok(Some(to)));
        group.settle();
        assert_eq!((group.leader(), group.member(to).raft.term()), (Some(to), term.next()));
        group.time_out(to);
        group.settle();
    }
    assert_eq!(group.log(1), group.log(3));
}

/// Case: after a snapshot. A target that needs a snapshot gets it first, within the transfer's timeout.
#[test]
fn a_target_that_needs_a_snapshot_gets_it_first() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    for _ in 0..3 {
        for _ in 0..8 {
            group.propose(1);
            group.settle_among(&[1, 2]);
        }
        group.time_out(1);
        group.settle_among(&[1, 2]);
        group.snapshot(1, 500);
    }
    // The target missed the snapshot chunks sent so far; wait until they are resent.
    for _ in 0..12 {
        group.time_out(1);
        group.settle_among(&[1, 2]);
    }
    assert_eq!(group.transfer(1, Some(3)), Ok(Some(3)));
    for _ in 0..12 {
        if group.member(1).raft.is_leader() {
            group.time_out(1);
        }
        group.settle();
    }
    assert!(group.member(3).raft.base().index > LogIndex(0), "it began anew from the snapshot");
    assert_eq!(group.leader(), Some(3));
}

/// Case: proposals during a transfer. They are rejected with the target's id, and accepted again if the transfer fails.
#[test]
fn proposals_during_a_transfer_are_refused_with_its_target() {
    let mut node = SingleReplica::leading(3, Limits::default());
    assert_eq!(node.propose(1), None);
    assert_eq!(node.ask(2, Request::Transfer { to: Some(NodeId(2)) }), None);
    let refused = Response::Rejected(Rejection::Transferring { to: NodeId(2) });
    assert_eq!(node.propose(3), Some(refused));
    node.acknowledge_all();
    assert!(matches!(node.answer(1), Some(Response::SessionOpened(_))), "what was taken counts");
    for _ in 0..11 {
        node.wait(10);
        node.acknowledge_all();
    }
    let timed_out = TransferError::TimedOut { to: NodeId(2) };
    assert_eq!(node.answer(2), Some(Response::Rejected(Rejection::Transfer(timed_out))));
    assert_eq!(node.propose(4), None);
    // A successful transfer is reported to its requester.
    assert_eq!(node.ask(5, Request::Transfer { to: Some(NodeId(3)) }), None);
    node.hear(3, append(2, position(0, 0), 0, Vec::new()));
    assert_eq!(node.answer(5), Some(Response::Transferred { leader: NodeId(3) }));
}

/// A message lease that expires during a transfer is left to the next leader. Each expiry entry from the old leader
/// would have to be replicated to the target first, which could delay the transfer forever.
#[test]
fn a_lease_that_ends_during_a_transfer_waits_for_the_next_leader() {
    let mut node = SingleReplica::leading(3, Limits::default());
    let session = node.open_session();
    let (queue, mode) = ("queue".to_owned(), ReceiveMode::Lease { millis: 30 });
    let commands = [send("queue", 1, 0), Command::Receive { queue, max: 1, mode }];
    node.ask(2, proposal(session, 1, 1, &commands));
    node.acknowledge_all();
    let last_index = node.raft().last_index();
    node.ask(3, Request::Transfer { to: Some(NodeId(2)) });
    for _ in 0..9 {
        node.wait(10);
        node.acknowledge_all();
        assert_eq!(node.raft().last_index(), last_index);
    }
    // The target did not campaign, so this leader stays and ends the lease.
    node.wait(10);
    node.wait(10);
    assert_eq!(node.raft().last_index(), last_index.next());
}

/// If the target does not respond, the transfer times out, the old leader stays, and nothing is lost.
#[test]
fn a_group_survives_a_target_that_dies() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.propose(1);
    group.settle();
    assert_eq!(group.transfer(1, Some(2)), Ok(Some(2)));
    group.kill(2, 0);
    group.run_among(&[1, 3], 150);
    assert_eq!(group.leader(), Some(1));
    assert_eq!(group.member(1).transfers_ended, [TransferError::TimedOut { to: NodeId(2) }]);
    group.propose(1);
    group.settle_among(&[1, 3]);
    assert_eq!(group.member(1).raft.commit_index(), group.member(1).raft.last_index());
}
