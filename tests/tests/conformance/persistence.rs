//! Asynchronous persistence (thesis §10.2.1: writing to the leader's disk in parallel; Figure 2: "updated on stable
//! storage before responding"). Completions arrive late, coalesced, or after a term change; no message may report state
//! that is not durable yet.

use engine::ids::{LogIndex, NodeId};
use engine::raft::{AppendOutcome, Body, RoleName};
use engine::storage::IoId;
use tests::group::{Group, settings};
use tests::messages::{
    append, matched, outcome_of, position, pre_vote_response, vote_request, vote_response,
};
use tests::raft_disk::records;
use tests::single_raft::SingleRaft;

/// The match index of each acknowledgement sent.
fn acknowledged(solo: &mut SingleRaft) -> Vec<u64> {
    let sent = solo.take_sent();
    let outcomes = sent.iter().filter_map(|(_, message)| outcome_of(message));
    let index = |outcome| match outcome {
        AppendOutcome::Matched { match_index } => Some(match_index.0),
        _ => None,
    };
    outcomes.filter_map(index).collect()
}

fn slow_follower() -> SingleRaft {
    let mut solo = SingleRaft::following();
    solo.is_disk_slow = true;
    solo.sent.clear();
    solo
}

/// Figure 2: a follower acknowledges an entry only once it is durable. Until then it answers heartbeats with its
/// durable index.
#[test]
fn a_follower_acknowledges_what_is_durable_as_it_becomes_durable() {
    let mut solo = slow_follower();
    for index in 2..5 {
        solo.hear(2, append(1, position(1, index - 1), 1, records(index, &[1])));
    }
    assert_eq!((solo.log().len(), solo.unsynced.len()), (4, 3));
    assert_eq!(acknowledged(&mut solo), [0; 0]);
    solo.hear(2, append(1, position(1, 4), 1, Vec::new()));
    assert_eq!(acknowledged(&mut solo), [1]);
    solo.flush(1);
    assert_eq!(acknowledged(&mut solo), [2]);
    solo.flush(2);
    assert_eq!(acknowledged(&mut solo), [4], "two at once are one answer");
}

/// Case: coalesced and repeated completions. A disk completion covers all earlier writes. Late and repeated completions
/// change nothing, and none covers a write that is not issued yet.
#[test]
fn completions_may_be_coalesced_repeated_and_out_of_order() {
    let mut solo = slow_follower();
    for index in 2..5 {
        solo.hear(2, append(1, position(1, index - 1), 1, records(index, &[1])));
    }
    let ios: Vec<IoId> = solo.unsynced.iter().map(|persist| persist.io).collect();
    solo.report(ios[1]);
    assert_eq!(acknowledged(&mut solo), [3]);
    for io in [ios[0], ios[1], IoId::default()] {
        solo.report(io);
        assert_eq!((acknowledged(&mut solo), solo.raft.durable_index()), (vec![], LogIndex(3)));
    }
    solo.report(IoId(ios[2].0 + 99));
    assert_eq!((acknowledged(&mut solo), solo.raft.durable_index()), (vec![4], LogIndex(4)));
    // A disk completion whose id was higher than any issued write does not cover writes issued after it.
    solo.hear(2, append(1, position(1, 4), 1, records(5, &[1])));
    assert_eq!((acknowledged(&mut solo), solo.raft.durable_index()), (vec![], LogIndex(4)));
}

/// Case: completions out of order with term changes. A completion counts only for the entries that were not replaced
/// while being written.
#[test]
fn a_late_completion_counts_only_for_what_was_not_replaced() {
    let mut solo = slow_follower();
    solo.hear(2, append(1, position(1, 1), 1, records(2, &[1, 1, 1])));
    solo.hear(3, append(2, position(1, 2), 1, records(3, &[2])));
    assert_eq!(solo.log(), [1, 1, 2]);
    solo.flush(1);
    assert_eq!(solo.raft.durable_index(), LogIndex(2), "of three entries one is still there");
    assert_eq!(acknowledged(&mut solo), [0; 0], "in term 2, which is not durable, it says nothing");
    solo.flush(1);
    assert_eq!(solo.raft.durable_index(), LogIndex(3));
    assert_eq!(acknowledged(&mut solo), [2, 3], "one after the other, as the disk had them");
}

/// Case: the append ABA race. Entries are replaced and then put back by a later leader while all three writes are in
/// flight. The first write's completion must not count for the third: in between the disk holds the second.
#[test]
fn a_completion_does_not_vouch_for_equal_entries_that_were_written_again() {
    let mut solo = slow_follower();
    solo.hear(2, append(1, position(1, 1), 1, records(2, &[1, 1])));
    solo.hear(3, append(2, position(1, 1), 1, records(2, &[2])));
    solo.hear(2, append(3, position(1, 1), 1, records(2, &[1, 1])));
    assert_eq!((solo.log(), solo.unsynced.len()), (vec![1, 1, 1], 3));
    for (flushed, durable) in [(1, 1), (1, 1), (1, 3)] {
        solo.flush(flushed);
        assert_eq!(solo.raft.durable_index(), LogIndex(durable));
        // A crash now keeps at least the entries reported as durable.
        let again = SingleRaft::on_disk(settings(1, 3, 2), solo.disk.clone());
        assert_eq!(again.log()[..durable as usize], [1, 1, 1][..durable as usize]);
    }
    assert_eq!(acknowledged(&mut solo), [1, 3]);
}

/// Case: the ABA race on durable entries. A pending replacement lowers the durable index, and the old entries, once put
/// back, are durable only after they are written again.
#[test]
fn durable_entries_that_are_being_replaced_are_durable_no_more() {
    let mut solo = slow_follower();
    solo.hear(2, append(1, position(1, 1), 1, records(2, &[1, 1])));
    solo.flush(9);
    assert_eq!(acknowledged(&mut solo), [3]);
    solo.hear(3, append(2, position(1, 1), 1, records(2, &[2])));
    solo.hear(2, append(3, position(1, 1), 1, records(2, &[1, 1])));
    assert_eq!(solo.raft.durable_index(), LogIndex(1));
    solo.flush(1);
    assert_eq!(solo.raft.durable_index(), LogIndex(1));
    solo.flush(1);
    assert_eq!((solo.raft.durable_index(), acknowledged(&mut solo)), (LogIndex(3), vec![1, 3]));
}

/// Thesis §10.2.1: "the leader may even commit an entry before it has been written to its own disk, if a majority of
/// followers have written it"; if its own copy is needed for the majority, it waits for its disk.
#[test]
fn a_leader_counts_itself_only_for_what_is_durable() {
    let mut solo = SingleRaft::replicating(5, 1, &[]);
    solo.is_disk_slow = true;
    solo.propose();
    assert_eq!(solo.entries_sent_to(2), [[2]], "it goes out before it is durable");
    solo.hear(2, matched(1, 2));
    solo.hear(3, matched(1, 2));
    assert_eq!(solo.commit(), 1, "two followers and a leader that may forget");
    solo.flush(9);
    assert_eq!(solo.commit(), 2, "the leader is the third");
    solo.propose();
    for follower in 2..=4 {
        solo.hear(follower, matched(1, 3));
    }
    assert_eq!((solo.commit(), solo.raft.durable_index()), (3, LogIndex(2)));
}

/// Case: a leader with an unpersisted tail. The leader crashes, restarts without the entries that the others committed,
/// and gets them from the next leader.
#[test]
fn a_leader_that_forgets_its_tail_gets_it_back_from_the_others() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.propose(1);
    group.propose(1);
    while !group.network.is_empty() {
        group.deliver(0);
        group.flush(2, 9);
        group.flush(3, 9);
    }
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(3));
    group.crash(1, 0);
    assert_eq!(group.log(1), [1]);
    group.elect(2);
    group.time_out(2);
    group.settle();
    assert_eq!(group.log(1), [1, 1, 1, 2]);
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(4));
}

/// Case: a follower with an unpersisted tail. A crash may drop its unacknowledged entries; the leader never counted
/// them, and resends them.
#[test]
fn a_follower_that_forgets_its_tail_was_not_counted_for_it() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    group.propose(1);
    group.drop_packets_between(1, 3);
    while !group.network.is_empty() {
        group.deliver(0);
        group.flush(1, 9);
    }
    assert_eq!((group.log(2), group.member(1).raft.commit_index()), (vec![1, 1], LogIndex(1)));
    group.crash(2, 0);
    assert_eq!(group.log(2), [1]);
    group.time_out(1);
    group.settle();
    assert_eq!((group.log(2), group.member(1).raft.commit_index()), (vec![1, 1], LogIndex(2)));
}

/// Case: a new leader with an unpersisted tail. A candidate neither counts its own vote nor sends vote requests, which
/// describe its log, before term, vote and tail are durable.
#[test]
fn a_candidate_with_an_unpersisted_tail_asks_when_it_is_durable() {
    let mut solo = slow_follower();
    solo.hear(2, append(1, position(1, 1), 1, records(2, &[1, 1])));
    solo.time_out();
    solo.hear(3, pre_vote_response(2, true));
    let asks = |solo: &SingleRaft| {
        solo.sent.iter().any(|(_, message)| matches!(message.body, Body::VoteRequest { .. }))
    };
    assert_eq!((solo.raft.role(), asks(&solo)), (RoleName::Candidate, false));
    solo.flush(1);
    assert!(!asks(&solo), "the tail alone is not enough");
    solo.flush(1);
    assert!(solo.sent.contains(&(3, vote_request(2, position(1, 3)))));
    solo.hear(3, vote_response(2, true));
    assert_eq!((solo.raft.role(), solo.raft.durable_index()), (RoleName::Leader, LogIndex(3)));
}

/// Case: a new leader with an unpersisted tail. The leader does not count itself towards the quorum for its first entry
/// until that entry is durable.
#[test]
fn a_new_leader_commits_its_first_entry_when_a_majority_has_it_durably() {
    let mut solo = SingleRaft::in_role(RoleName::Candidate, 3, 2, &[1]);
    solo.is_disk_slow = true;
    solo.hear(2, vote_response(2, true));
    solo.hear(2, matched(2, 2));
    assert_eq!((solo.raft.role(), solo.commit()), (RoleName::Leader, 0));
    solo.flush(1);
    assert_eq!(solo.commit(), 2);
}

/// Figure 2: a vote is durable before it is sent. Votes for two candidates in successive terms are sent in term order,
/// one per term.
#[test]
fn votes_wait_for_the_disk_each_for_its_own_term() {
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    solo.is_disk_slow = true;
    solo.hear(2, vote_request(2, position(1, 1)));
    solo.hear(3, vote_request(3, position(1, 1)));
    assert_eq!(solo.take_sent(), []);
    solo.flush(1);
    assert_eq!(solo.take_sent(), [(2, vote_response(2, true))]);
    assert_eq!(solo.durable().voted_for, Some(NodeId(2)));
    solo.flush(1);
    assert_eq!(solo.take_sent(), [(3, vote_response(3, true))]);
    assert_eq!(solo.durable().voted_for, Some(NodeId(3)));
}

/// Figure 2: a member that crashes before its vote is durable has not voted, and no other member has received that
/// vote.
#[test]
fn a_vote_that_was_not_durable_was_not_given() {
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    solo.is_disk_slow = true;
    solo.hear(2, vote_request(2, position(1, 1)));
    assert_eq!(solo.take_sent(), []);
    let mut solo = solo.restarted(settings(1, 3, 2));
    assert_eq!(solo.standing(), (RoleName::Follower, 1, None));
    let answer = solo.ask(3, vote_request(2, position(1, 1)));
    assert_eq!(answer, [(3, vote_response(2, true))]);
}

/// §5.3: the persisted commit index survives a restart, but is capped at the end of the recovered log.
#[test]
fn the_noted_commit_index_never_exceeds_the_recovered_log() {
    let mut disk = tests::raft_disk::RaftDisk::with_log(1, &[1, 1]);
    for (noted, expected) in [(0, 0), (1, 1), (2, 2), (9, 2)] {
        disk.hard_state.commit = LogIndex(noted);
        let solo = SingleRaft::on_disk(settings(1, 3, 1), disk.clone());
        assert_eq!(solo.commit(), expected);
    }
}
