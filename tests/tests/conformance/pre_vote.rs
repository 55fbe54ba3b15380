//! Pre-vote (thesis §9.6).

use engine::ids::NodeId;
use engine::raft::RoleName;
use engine::storage::HardState;
use engine::time::Micros;
use tests::group::Group;
use tests::messages::{append, position, pre_vote_request, pre_vote_response};
use tests::raft_disk::RaftDisk;
use tests::single_raft::SingleRaft;

/// Fires the earliest timer and delivers all messages among `reachable`, until they agree on a leader. Fails after
/// twenty elections' worth of timeouts.
fn elect_somebody(group: &mut Group, reachable: &[u64]) -> u64 {
    for _ in 0..20 * reachable.len() {
        let due = reachable.iter().min_by_key(|node| group.member(**node).raft.next_deadline());
        group.time_out(*due.expect("somebody is reachable"));
        group.settle_among(reachable);
        let leaders: Vec<_> =
            reachable.iter().map(|node| group.member(*node).raft.leader()).collect();
        if leaders[0].is_some_and(|leader| leaders.iter().all(|other| *other == Some(leader))) {
            return leaders[0].expect("just seen").0;
        }
    }
    panic!("no leader: {:?} in {:?}", group.roles(), group.terms());
}

/// Case: split vote. A pre-vote round that only half the group grants starts no election and raises no term; the next
/// round succeeds.
#[test]
fn a_split_pre_vote_raises_no_term_and_is_resolved() {
    let mut group = Group::new(4).with_manual_timers();
    group.time_out(1);
    group.time_out(2);
    // Member 3 answers only member 1, and member 4 only member 2: each pre-candidate has two of four pre-votes,
    // including its own.
    group.drop_packets_between(1, 2);
    group.drop_packets_between(2, 3);
    group.drop_packets_between(1, 4);
    group.settle();
    assert_eq!(group.roles()[..2], [RoleName::PreCandidate; 2]);
    assert_eq!(group.terms(), [0, 0, 0, 0]);
    elect_somebody(&mut group, &[1, 2, 3, 4]);
}

/// Case: split vote. After a split vote the candidates return to pre-voting, so only real elections use up terms.
#[test]
fn a_split_vote_is_resolved_in_a_later_term() {
    let mut group = Group::new(2).with_manual_timers();
    group.time_out(1);
    group.time_out(2);
    // The two members grant each other a pre-vote, so both vote for themselves in term 1.
    group.settle();
    assert_eq!(group.terms(), [1, 1]);
    assert_eq!(group.roles(), [RoleName::Follower; 2], "each refused the other");
    elect_somebody(&mut group, &[1, 2]);
    assert_eq!(group.terms(), [2, 2]);
}

/// Thesis §4.2.3 and §9.6: within the minimum election timeout of hearing from a leader, a pre-vote is refused however
/// up to date the candidate's log is; afterwards it is granted (case: with check-quorum).
#[test]
fn no_promise_is_given_while_a_leader_is_heard() {
    for (waited_ms, is_granted) in [(0, false), (99, false), (100, true)] {
        let mut solo = SingleRaft::with_log(3, 1, &[1]);
        solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
        solo.now = solo.now + Micros::from_millis(waited_ms);
        let answer = solo.ask(3, pre_vote_request(2, position(1, 1)));
        let expected = pre_vote_response(if is_granted { 2 } else { 1 }, is_granted);
        assert_eq!(answer, [(3, expected)], "after {waited_ms} ms");
    }
}

/// An addition to the thesis: a leader that cannot commit has to learn that it keeps a rival from being elected.
#[test]
fn a_refusal_is_copied_to_the_leader_while_an_entry_is_uncommitted() {
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    solo.hear(2, append(1, position(1, 1), 0, Vec::new()));
    let answers = solo.ask(3, pre_vote_request(2, position(1, 1)));
    assert_eq!(answers, [3, 2].map(|to| (to, pre_vote_response(1, false))));
}

/// Thesis §9.6: a pre-vote requires a later term and a log that is at least as up to date.
#[test]
fn a_promise_needs_a_later_term_and_a_log_as_good() {
    let cases = [
        (3, position(2, 2), true),
        (9, position(2, 2), true),
        (3, position(2, 3), true),
        (3, position(3, 1), true),
        (2, position(2, 2), false),
        (1, position(2, 2), false),
        (3, position(2, 1), false),
        (3, position(1, 9), false),
    ];
    for (term, last, is_granted) in cases {
        let mut solo = SingleRaft::with_log(3, 2, &[1, 2]);
        let answer = solo.ask(3, pre_vote_request(term, last));
        // A grant carries the requested term, a refusal the responder's own (thesis §9.6).
        let expected = pre_vote_response(if is_granted { term } else { 2 }, is_granted);
        assert_eq!(answer, [(3, expected)], "{term} {last:?}");
    }
}

/// Thesis §9.6: a majority of refusals ends the attempt; the member waits for a leader again.
#[test]
fn a_majority_of_refusals_ends_the_attempt() {
    let mut solo = SingleRaft::in_role(RoleName::PreCandidate, 5, 3, &[1]);
    for (voter, role) in
        [(2, RoleName::PreCandidate), (3, RoleName::PreCandidate), (4, RoleName::Follower)]
    {
        solo.hear(voter, pre_vote_response(3, false));
        assert_eq!(solo.standing(), (role, 3, None));
    }
    // Late pre-votes for the finished attempt are ignored.
    solo.hear(5, pre_vote_response(4, true));
    assert_eq!(solo.raft.role(), RoleName::Follower);
}

/// Thesis §9.6: pre-votes are not binding. A member may grant several, and keeps its real vote.
#[test]
fn a_promise_binds_to_nothing() {
    let mut solo = SingleRaft::with_log(3, 1, &[]);
    for from in [2, 3, 2] {
        let answer = solo.ask(from, pre_vote_request(2, position(0, 0)));
        assert_eq!(answer, [(from, pre_vote_response(2, true))]);
    }
    assert_eq!(solo.standing(), (RoleName::Follower, 1, None));
    assert_eq!(solo.durable(), HardState { term: engine::ids::Term(1), ..HardState::default() });
}

/// Case: migration from no pre-vote. A member that raised its term without a pre-vote brings the leader up to that term
/// and rejoins the group.
#[test]
fn a_member_that_campaigned_without_asking_comes_back() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.propose(1);
    group.settle();
    let member = group.member(3);
    member.disk.hard_state.term = engine::ids::Term(40);
    member.disk.hard_state.voted_for = Some(NodeId(3));
    group.crash(3, 0);
    group.time_out(3);
    group.settle();
    let leader = elect_somebody(&mut group, &[1, 2, 3]);
    assert!(group.terms().iter().all(|term| *term >= 40), "{:?}", group.terms());
    assert_eq!(group.member(leader).raft.commit_index(), group.member(leader).raft.last_index());
}

/// Case: stuck pre-candidate is freed. A member with a higher term than the leader's gets no pre-votes, since the
/// others hear from the leader. The leader learns the term when the member rejects a heartbeat.
#[test]
fn a_stuck_pre_candidate_is_freed() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.member(3).disk.hard_state.term = engine::ids::Term(7);
    group.crash(3, 0);
    // Pre-vote requests do not help: the others do not even adopt the term.
    group.run_among(&[1, 2], 200);
    for node in [1, 2] {
        group.say(3, node, pre_vote_request(8, position(1, 1)));
    }
    group.settle();
    assert_eq!((group.leader(), group.terms()), (Some(1), vec![1, 1, 7]));
    // The rejected heartbeat tells the leader the higher term, so that the pre-candidate can rejoin.
    group.time_out(1);
    group.settle();
    assert_eq!(group.terms()[0], 7);
    let leader = elect_somebody(&mut group, &[1, 2, 3]);
    assert!(group.member(leader).raft.term().0 > 7);
}

/// Case: no election deadlock. Whatever terms and logs three members start with, any two of them elect a leader whose
/// log is at least as up to date as the other's.
#[test]
fn no_mixture_of_terms_and_logs_is_a_deadlock() {
    let logs: [&[u64]; 4] = [&[], &[1], &[1, 1], &[2]];
    let kinds: Vec<(u64, &[u64])> =
        [2, 3, 7].into_iter().flat_map(|term| logs.map(|log| (term, log))).collect();
    for first in &kinds {
        for second in &kinds {
            let disks = [first, second, first];
            let disks = disks.iter().map(|(term, log)| RaftDisk::with_log(*term, log)).collect();
            let mut group = Group::on_disks(disks).with_manual_timers();
            group.kill(3, 0);
            let leader = elect_somebody(&mut group, &[1, 2]);
            let newness = |log: &[u64]| (log.last().copied(), log.len());
            let (won, lost) = if leader == 1 { (first, second) } else { (second, first) };
            assert!(newness(won.1) >= newness(lost.1), "{first:?} {second:?}: {leader} leads");
            assert_eq!(group.log(1), group.log(2));
        }
    }
}
