//! Linearizable reads (thesis §6.4), and reads under a lease (thesis §6.4.1).

use engine::host::HEALTHY_FOLLOWER_STATUS;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{
    AppendOutcome, Body, Change, ChangeRequest, HealthFlags, Leave, Membership, Message, RoleName,
    Settings, Standing, Step,
};
use engine::time::Micros;
use tests::group::{Group, settings};
use tests::messages::{
    append, matched, matched_in_round, position, pre_vote_request, pre_vote_response, read_request,
    read_response, rejected, transfer_vote_request, vote_request, vote_response,
};
use tests::raft_disk::RaftDisk;
use tests::single_raft::SingleRaft;

/// The read-confirmation round number in each append that was sent to `to`.
fn rounds(solo: &mut SingleRaft, to: u64) -> Vec<u64> {
    let round = |(receiver, message): (u64, Message)| match message.body {
        Body::Append { round, .. } if receiver == to => Some(round),
        _ => None,
    };
    solo.take_sent().into_iter().filter_map(round).collect()
}

/// Sets the read round of an append response.
fn in_round(round: u64, mut answer: Message) -> Message {
    if let Body::AppendResponse { round: answered, .. } = &mut answer.body {
        *answered = round;
    }
    answer
}

/// Thesis §6.4: "the leader issues a new round of heartbeats and waits for their acknowledgments from a
/// majority of the cluster"; the read sees what was committed when it came.
#[test]
fn a_read_is_answered_once_a_quorum_has_confirmed_its_round() {
    let mut solo = SingleRaft::replicating(5, 1, &[]);
    solo.read(7);
    let receivers: Vec<u64> = solo.sent.iter().map(|(to, _)| *to).collect();
    assert_eq!((receivers, rounds(&mut solo, 5)), (vec![2, 3, 4, 5], vec![1]));
    solo.hear(2, matched_in_round(1, 1, 1));
    assert_eq!(solo.reads, [], "two of five");
    solo.hear(2, matched_in_round(1, 1, 1));
    assert_eq!(solo.reads, [], "an answer that comes twice counts once");
    // An append rejection also confirms leadership.
    solo.hear(3, in_round(1, rejected(1, 9, position(0, 0))));
    assert_eq!(solo.reads, [(7, 1)]);
}

/// Thesis §6.4: heartbeats sent before a read arrived do not confirm it. Reads that arrive during a round share the
/// next round.
#[test]
fn a_round_that_began_before_the_read_does_not_count_for_it() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.hear(2, matched_in_round(1, 1, 0));
    solo.read(1);
    solo.read(2);
    solo.read(3);
    assert_eq!(rounds(&mut solo, 2), [1], "one round is under way at a time");
    solo.hear(2, matched_in_round(1, 1, 0));
    assert_eq!(solo.reads, []);
    solo.hear(2, matched_in_round(1, 1, 1));
    assert_eq!(solo.reads, [(1, 1)]);
    assert_eq!(rounds(&mut solo, 2), [2], "the others share the next");
    solo.hear(3, matched_in_round(1, 1, 1));
    assert_eq!(solo.reads, [(1, 1)], "a late answer to the first round");
    solo.hear(3, matched_in_round(1, 1, 2));
    assert_eq!(solo.reads, [(1, 1), (2, 1), (3, 1)]);
    // A response for a round that has not begun confirms nothing.
    solo.read(4);
    solo.hear(2, matched_in_round(1, 1, 99));
    assert_eq!(solo.reads.len(), 3);
}

/// §8 and thesis §6.4: "a leader must have the latest information on which entries are committed", which it lacks until
/// its first entry is committed.
#[test]
fn a_new_leader_answers_no_read_before_its_first_commit() {
    let mut solo = SingleRaft::in_role(RoleName::Leader, 3, 5, &[1, 1]);
    solo.read(1);
    assert_eq!(rounds(&mut solo, 2), [0; 0], "not even a round begins");
    solo.hear(2, matched_in_round(5, 2, 0));
    assert_eq!((solo.commit(), solo.reads.clone()), (0, vec![]));
    solo.hear(2, matched_in_round(5, 3, 0));
    solo.wait(0);
    assert_eq!((solo.commit(), rounds(&mut solo, 2).last().copied()), (3, Some(1)));
    solo.hear(2, matched_in_round(5, 3, 1));
    assert_eq!(solo.reads, [(1, 3)]);
}

/// A single member is its own majority.
#[test]
fn a_single_member_answers_reads_at_once() {
    let mut solo = SingleRaft::replicating(1, 1, &[]);
    solo.read(1);
    assert_eq!(solo.reads, [(1, 1)]);
}

/// Case: with learners. Learners get the round's heartbeats, but their responses confirm no read (thesis §4.2.1: "not
/// counted towards majorities").
#[test]
fn learners_do_not_confirm_reads() {
    let founding = Membership::new([1, 2, 3].map(NodeId).to_vec());
    let founding = founding.with_learners(vec![NodeId(4), NodeId(5)]);
    let mut solo = SingleRaft::leader(Settings { founding, ..settings(1, 3, 1) }, 3);
    for follower in 2..=5 {
        solo.hear(follower, matched(1, 1));
    }
    solo.read(1);
    for learner in [4, 5] {
        solo.hear(learner, matched_in_round(1, 1, 1));
        assert_eq!(solo.reads, []);
    }
    solo.hear(3, matched_in_round(1, 1, 1));
    assert_eq!(solo.reads, [(1, 1)]);
}

/// Case: reads released when the quorum shrinks. Once the silent members are removed, the smaller quorum confirms the
/// read without a further response.
#[test]
fn reads_are_released_when_the_quorum_shrinks() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.read(1);
    let steps = vec![Step::Remove(NodeId(2)), Step::Remove(NodeId(3))];
    let change = Change { steps, leave: Leave::Automatic };
    solo.change(&ChangeRequest::Change(change)).expect("a legal change");
    assert_eq!(solo.reads, []);
    // Member 2 acknowledges the joint membership, in a round from before the read.
    solo.hear(2, matched_in_round(1, 2, 0));
    solo.wait(0);
    assert!(!solo.raft.membership().is_joint(), "the leader left the joint membership by itself");
    solo.wait(0);
    assert_eq!(solo.reads.first().map(|(token, _)| *token), Some(1));
}

/// Case: memory of pending reads is freed. A deposed leader fails all reads, both in the current round and queued.
#[test]
fn reads_of_a_deposed_leader_fail() {
    for message in [append(2, position(0, 0), 0, Vec::new()), vote_response(2, false)] {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        for token in 1..=3 {
            solo.read(token);
        }
        solo.hear(2, message);
        solo.reads_failed.sort_unstable();
        assert_eq!((solo.reads_failed.clone(), solo.reads.clone()), (vec![1, 2, 3], vec![]));
        // Late responses to the deposed leader's heartbeat rounds have no effect.
        solo.hear(2, matched_in_round(1, 1, 1));
        assert_eq!(solo.reads, []);
    }
}

/// Read-confirmation rounds are numbered per term: responses from an earlier term do not confirm a re-elected leader.
#[test]
fn a_round_of_an_earlier_term_confirms_nothing() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.read(1);
    solo.hear(2, vote_response(2, false));
    solo.campaign(3);
    solo.hear(2, matched(3, 2));
    solo.read(2);
    solo.hear(2, matched_in_round(1, 2, 1));
    assert_eq!((solo.raft.is_leader(), solo.reads.clone()), (true, vec![]));
    solo.hear(2, matched_in_round(3, 2, 1));
    assert_eq!(solo.reads, [(2, 2)]);
}

fn follower() -> SingleRaft {
    let mut solo = SingleRaft::following();
    solo.sent.clear();
    solo
}

/// The id of the only read request sent to member 2.
fn request_id(solo: &mut SingleRaft) -> u64 {
    match &solo.take_sent()[..] {
        [(2, Message { body: Body::ReadRequest { id }, .. })] => *id,
        other => panic!("not one request to the leader: {other:?}"),
    }
}

/// Thesis §6.4: "followers can ... issue a request to the leader that just asks for its current readIndex": one request
/// serves all waiting reads, it is retried if unanswered, and only the response with its id counts.
#[test]
fn a_follower_asks_the_leader_from_where_on_it_may_answer() {
    let mut solo = follower();
    solo.read(1);
    let id = request_id(&mut solo);
    solo.read(2);
    assert_eq!(solo.take_sent(), [], "one request at a time");
    solo.wait(10);
    assert_eq!(request_id(&mut solo), id, "the same again, as no answer came");
    solo.hear(2, read_response(1, id.wrapping_sub(1), 9));
    assert_eq!(solo.reads, [], "an answer to something else");
    solo.hear(2, read_response(1, id, 4));
    assert_eq!(solo.reads, [(1, 4)]);
    let next = request_id(&mut solo);
    assert_ne!(next, id);
    solo.hear(2, read_response(1, id, 4));
    assert_eq!(solo.reads, [(1, 4)], "the first answer once more");
    solo.hear(2, read_response(1, next, 5));
    assert_eq!(solo.reads, [(1, 4), (2, 5)]);
}

/// The leader's side: a follower's request waits for a heartbeat round like any read, and a duplicated request is
/// answered once.
#[test]
fn a_leader_answers_a_follower_after_a_round() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    let sent = solo.ask(2, read_request(1, 70));
    assert!(sent.iter().all(|(_, message)| matches!(message.body, Body::Append { round: 1, .. })));
    solo.hear(2, read_request(1, 71));
    solo.hear(2, read_request(1, 71));
    let answers = |sent: Vec<(u64, Message)>| -> Vec<_> {
        let is_answer =
            |(_, message): &(u64, Message)| matches!(message.body, Body::ReadResponse { .. });
        sent.into_iter().filter(is_answer).collect()
    };
    let sent = solo.ask(3, matched_in_round(1, 1, 1));
    assert_eq!(answers(sent), [(2, read_response(1, 70, 1))]);
    let sent = solo.ask(3, matched_in_round(1, 1, 2));
    assert_eq!(answers(sent), [(2, read_response(1, 71, 1))]);
}

/// Case: memory of pending reads is freed, on followers. A new leader knows nothing of requests to the old one, and a
/// candidate has no leader to ask.
#[test]
fn reads_of_a_follower_fail_when_its_leader_is_gone() {
    let mut solo = follower();
    solo.read(1);
    solo.read(2);
    solo.hear(3, append(2, position(1, 1), 1, Vec::new()));
    solo.reads_failed.sort_unstable();
    assert_eq!(solo.reads_failed, [1, 2]);
    solo.read(3);
    solo.time_out();
    while solo.raft.role() == RoleName::Follower {
        solo.time_out();
    }
    assert_eq!(
        (solo.raft.role(), solo.reads_failed.clone()),
        (RoleName::PreCandidate, vec![1, 2, 3])
    );
    solo.read(4);
    assert_eq!(solo.reads_failed, [1, 2, 3, 4], "at once");
}

/// A read on any member sees everything committed before the read arrived; the `Group` fixture asserts this.
#[test]
fn every_member_answers_reads_linearizably() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    for token in 0..30 {
        let node = token % 3 + 1;
        group.propose(1);
        group.settle();
        group.read(node, token);
        group.settle();
        assert_eq!(group.member(node).reads.last().map(|(token, _)| *token), Some(token));
    }
}

fn lease_settings(drift_ppm: u32) -> Settings {
    Settings { lease_drift_ppm: Some(drift_ppm), ..settings(1, 3, 1) }
}

/// An append response in `round`, from a follower that promises to elect no other leader for `promise_ms`.
fn promising(promise_ms: u32, round: u64) -> Message {
    let standing = Standing { promise_ms, ..HEALTHY_FOLLOWER_STATUS };
    let outcome = AppendOutcome::Matched { match_index: LogIndex(1) };
    Message { term: Term(1), body: Body::AppendResponse { round, standing, outcome } }
}

/// A leader with read leases enabled, whose first entry is committed and whose lease began just now.
fn leaseholder(drift_ppm: u32) -> SingleRaft {
    let mut solo = SingleRaft::leader(lease_settings(drift_ppm), 3);
    solo.hear(2, matched(1, 1));
    solo.time_out();
    let round = rounds(&mut solo, 2).last().copied().expect("a heartbeat");
    solo.hear(2, promising(100, round));
    solo
}

/// Thesis §6.4.1: under a read lease no heartbeat round is needed. The lease lasts one election timeout, minus clock
/// drift, from the sending of a heartbeat that a quorum confirmed.
#[test]
fn under_a_lease_a_read_is_answered_at_once() {
    for (drift_ppm, waited_ms, is_held) in
        [(0, 0, true), (0, 99, true), (0, 100, false), (100_000, 89, true), (100_000, 90, false)]
    {
        let mut solo = leaseholder(drift_ppm);
        solo.now = solo.now + Micros::from_millis(waited_ms);
        solo.read(1);
        assert_eq!(!solo.reads.is_empty(), is_held, "{drift_ppm} ppm, {waited_ms} ms");
    }
}

/// Thesis §6.4.1: a lease is not used where it may be invalid: from the start of a leadership transfer to the end of
/// the term, with a faulty clock, and before the first commit.
#[test]
fn a_lease_is_given_up_with_a_transfer_or_a_bad_clock() {
    let mut solo = leaseholder(0);
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    solo.read(1);
    assert_eq!(solo.reads, []);
    for _ in 0..20 {
        solo.wait(10);
        let round = rounds(&mut solo, 2).last().copied().unwrap_or(0);
        solo.hear(2, promising(100, round));
    }
    assert_eq!((solo.transfers_ended.len(), solo.reads.len()), (1, 1));
    solo.read(2);
    assert_eq!(solo.reads.len(), 1, "member 2 may still be told late");
    // The lease is given up as soon as a transfer starts, even before `TimeoutNow` is sent.
    let mut solo = leaseholder(0);
    solo.propose();
    assert_eq!(solo.transfer(Some(2)), Ok(Some(2)));
    solo.read(1);
    assert_eq!(solo.reads, []);
    let mut solo = leaseholder(0);
    solo.raft.set_handicap(HealthFlags { is_clock_bad: true, ..HealthFlags::default() });
    solo.read(1);
    assert_eq!(solo.reads, []);
}

/// Thesis §6.4.1 relies on a quorum's promises to elect no other leader for a while. During a rolling change that
/// enables leases or alters the election timeout, some nodes promise nothing, or a shorter time.
#[test]
fn a_lease_rests_on_those_who_promised_as_much() {
    for (promise_ms, is_held) in [(0, false), (99, false), (100, true), (150, true)] {
        let mut solo = leaseholder(0);
        solo.time_out();
        let round = rounds(&mut solo, 2).last().copied().expect("a heartbeat");
        solo.hear(2, promising(promise_ms, round));
        solo.read(1);
        assert_eq!(!solo.reads.is_empty(), is_held, "{promise_ms} ms");
    }
}

/// Thesis §6.4.1 relies on §4.2.3: a member that heard from a leader elects no other for an election timeout, even
/// after a message from a later term or a restart.
#[test]
fn a_voter_keeps_its_word_to_a_leader_that_reads_under_a_lease() {
    let heard = || {
        let mut solo = SingleRaft::on_disk(lease_settings(0), RaftDisk::with_log(1, &[1]));
        solo.now = solo.now + Micros::from_millis(150);
        solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
        solo
    };
    let refuses = |solo: &mut SingleRaft| {
        let term = solo.raft.term().0;
        // The voter must refuse in its current term too, in which another member may be a candidate.
        for asked in [term, term + 1] {
            let promise = solo.ask(3, pre_vote_request(asked, position(9, 9)));
            let vote = solo.ask(3, vote_request(asked, position(9, 9)));
            assert!(!promise.contains(&(3, pre_vote_response(asked, true))));
            assert!(!vote.contains(&(3, vote_response(asked, true))), "term {asked}");
        }
    };
    let mut solo = heard();
    refuses(&mut solo);
    // A late refusal of the voter's own earlier pre-vote request raises the voter's term.
    let mut solo = heard();
    solo.hear(3, pre_vote_response(9, false));
    assert_eq!(solo.raft.term().0, 9);
    refuses(&mut solo);
    // After a restart the voter cannot know whether it just heard from a leader.
    let mut solo = heard().restarted(lease_settings(0));
    refuses(&mut solo);
    solo.now = solo.now + Micros::from_millis(100);
    let answer = solo.ask(3, vote_request(2, position(9, 9)));
    assert_eq!(answer, [(3, vote_response(2, true))]);
    // A transfer releases the voter from its promise (thesis §3.10); the leader then uses no lease.
    let mut solo = heard();
    let answer = solo.ask(3, transfer_vote_request(2, position(9, 9)));
    assert_eq!(answer, [(3, vote_response(2, true))]);
}
