//! Elections and leadership on disks whose persists take longer than the election timeout, which §5.6 rules out.

use engine::ids::NodeId;
use engine::raft::{Body, RoleName};
use tests::messages::{
    matched, position, pre_vote_request, pre_vote_response, vote_request, vote_response,
};
use tests::single_raft::SingleRaft;

/// A leader whose disk has taken 400 ms for each of its last entries. Its followers are as slow, or take no time.
fn leader_on_slow_disk(are_followers_fast: bool) -> SingleRaft {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.is_disk_slow = true;
    for _ in 0..3 {
        solo.propose();
        let index = solo.raft.last_index().0;
        pass(&mut solo, 400, if are_followers_fast { index } else { index - 1 });
        solo.flush(1);
        pass(&mut solo, 0, index);
    }
    solo
}

/// Lets time pass, in which both followers keep reporting this match index.
fn pass(solo: &mut SingleRaft, millis: u64, match_index: u64) {
    for step in 0..=millis / 10 {
        solo.wait(if step == 0 { 0 } else { 10 });
        (2..=3).for_each(|follower| solo.hear(follower, matched(1, match_index)));
    }
}

#[test]
fn a_candidate_waits_for_its_own_vote_however_long_that_takes() {
    let mut solo = SingleRaft::in_role(RoleName::PreCandidate, 3, 1, &[]);
    solo.is_disk_slow = true;
    solo.hear(2, pre_vote_response(2, true));
    (0..10).for_each(|_| solo.time_out());
    solo.flush(1);
    let is_vote_request = |body: &Body| matches!(body, Body::VoteRequest { .. });
    assert!(solo.sent.iter().all(|(_, message)| is_vote_request(&message.body)));
    solo.hear(2, vote_response(2, true));
    assert_eq!(solo.standing(), (RoleName::Leader, 2, Some(1)));
}

#[test]
fn a_late_vote_elects_a_candidate_until_it_leaves_the_term() {
    let mut solo = SingleRaft::in_role(RoleName::Candidate, 3, 2, &[]);
    (0..10).for_each(|_| solo.time_out());
    assert_eq!(solo.raft.role(), RoleName::PreCandidate);
    solo.hear(2, vote_response(2, true));
    assert_eq!(solo.standing(), (RoleName::Leader, 2, Some(1)));

    let mut solo = SingleRaft::in_role(RoleName::Candidate, 3, 2, &[]);
    solo.time_out();
    solo.hear(3, pre_vote_response(3, true));
    solo.hear(2, vote_response(2, true));
    assert_eq!(solo.standing(), (RoleName::Candidate, 3, Some(1)));
}

#[test]
fn a_late_vote_elects_a_candidate_whose_next_pre_vote_is_lost() {
    let mut solo = SingleRaft::in_role(RoleName::Candidate, 3, 2, &[]);
    solo.time_out();
    (2..=3).for_each(|voter| solo.hear(voter, pre_vote_response(2, false)));
    solo.hear(2, vote_response(2, true));
    assert_eq!(solo.standing(), (RoleName::Leader, 2, Some(1)));
}

#[test]
fn a_voter_helps_to_end_no_term_before_its_vote_is_sent() {
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    solo.is_disk_slow = true;
    solo.hear(2, vote_request(2, position(1, 1)));
    (0..10).for_each(|_| solo.time_out());
    solo.hear(3, pre_vote_request(3, position(1, 1)));
    solo.flush(1);
    assert_eq!(solo.take_sent(), [(2, vote_response(2, true)), (3, pre_vote_response(2, false))]);
    assert_eq!(solo.ask(3, pre_vote_request(3, position(1, 1))), [(3, pre_vote_response(3, true))]);
}

fn after_a_slow_vote() -> SingleRaft {
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    solo.is_disk_slow = true;
    solo.hear(2, vote_request(2, position(1, 1)));
    solo.wait(400);
    solo.flush(1);
    solo
}

fn grants(solo: &mut SingleRaft, to: u64) -> bool {
    solo.take_sent();
    solo.ask(to, pre_vote_request(3, position(1, 1))) == [(to, pre_vote_response(3, true))]
}

#[test]
fn a_voter_gives_the_first_pre_candidate_of_a_term_time_to_persist_its_candidacy() {
    let mut solo = after_a_slow_vote();
    assert_eq!([3, 2].map(|to| grants(&mut solo, to)), [true, false]);
    solo.wait(1_990);
    assert_eq!((solo.raft.role(), grants(&mut solo, 2)), (RoleName::Follower, false));
    solo.wait(10);
    assert_eq!([2, 3].map(|to| grants(&mut solo, to)), [true, true], "it waits only once");
}

#[test]
fn a_voter_does_not_wait_for_a_pre_candidate_that_asks_again() {
    let mut solo = after_a_slow_vote();
    assert_eq!([3, 2, 3, 2].map(|to| grants(&mut solo, to)), [true, false, true, true]);
}

#[test]
fn a_voter_does_not_wait_for_a_pre_candidate_that_has_disconnected() {
    let mut solo = after_a_slow_vote();
    assert_eq!([3, 2].map(|to| grants(&mut solo, to)), [true, false]);
    solo.raft.on_disconnected(NodeId(3), solo.now);
    assert!(grants(&mut solo, 2));
}

#[test]
fn a_disk_that_is_always_slow_stalls_only_after_ten_times_its_usual_latency() {
    let mut solo = leader_on_slow_disk(false);
    solo.propose();
    pass(&mut solo, 4_190, 4);
    assert!(solo.raft.is_fit());
    pass(&mut solo, 10, 4);
    assert!(!solo.raft.is_fit());
}

#[test]
fn a_leader_is_measured_by_the_disks_of_faster_followers() {
    let mut solo = leader_on_slow_disk(true);
    solo.propose();
    pass(&mut solo, 200, 5);
    assert!(!solo.raft.is_fit());
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_only_to_a_follower_that_is_ahead_of_it() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.is_disk_slow = true;
    solo.propose();
    pass(&mut solo, 250, 1);
    assert_eq!((solo.raft.is_fit(), solo.raft.transferring_to()), (false, None));
    pass(&mut solo, 40, 2);
    assert!(solo.raft.transferring_to().is_some());
}

/// All disks stall at once, after some followers have stored one entry more than the leader.
#[test]
fn a_leader_does_not_hand_over_while_the_others_cannot_commit_either() {
    for (matches, last_index) in [([2, 1], 2), ([2, 1], 3), ([2, 2], 3)] {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        solo.is_disk_slow = true;
        (1..last_index).for_each(|_| solo.propose());
        for _ in 0..100 {
            (2..).zip(matches).for_each(|(follower, index)| solo.hear(follower, matched(1, index)));
            solo.wait(10);
            assert_eq!(solo.raft.transferring_to(), None, "{matches:?} of {last_index}");
        }
        assert!(!solo.raft.is_fit());
    }
}

#[test]
fn a_leader_does_not_hand_over_if_its_disk_recovers_just_after_the_others() {
    for stall_ms in (200..300).step_by(10) {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        solo.is_disk_slow = true;
        solo.propose();
        pass(&mut solo, 10, 2);
        solo.propose();
        pass(&mut solo, stall_ms, 2);
        pass(&mut solo, 10, 3);
        assert_eq!((solo.raft.is_fit(), solo.raft.transferring_to()), (false, None), "{stall_ms}");
    }
}

#[test]
fn a_transfer_gets_the_time_that_slow_disks_need() {
    let mut solo = leader_on_slow_disk(false);
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    pass(&mut solo, 4_090, 4);
    assert_eq!(solo.transfers_ended, []);
    pass(&mut solo, 10, 4);
    assert_eq!(solo.transfers_ended.len(), 1);
}
