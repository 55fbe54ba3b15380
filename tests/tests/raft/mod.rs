//! Raft through its public API: the cases that the paper names, and random schedules of all possible events.

use engine::api::Token;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{AppendOutcome, Body, Change, ChangeRequest, Leave, LogPosition, RoleName};
use engine::time::Micros;
use proptest::prelude::*;
use tests::group::Group;
use tests::messages::{
    append, matched, position, pre_vote_request, pre_vote_response, rejected, vote_request,
    vote_response,
};
use tests::raft_disk::record;
use tests::single_raft::SingleRaft;

/// The position before the first entry.
const START: LogPosition = LogPosition { term: Term(0), index: LogIndex(0) };

#[test]
fn a_single_member_elects_itself_and_commits_once_durable() {
    let mut group = Group::new(1);
    group.time_out(1);
    assert_eq!(group.member(1).raft.role(), RoleName::Candidate);
    group.flush(1, 1);
    assert_eq!(group.member(1).raft.role(), RoleName::Leader);
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(0));
    group.settle();
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(1));
}

#[test]
fn a_vote_is_not_sent_before_it_is_durable() {
    let mut group = Group::new(3);
    group.time_out(1);
    group.now = group.now + Micros::from_millis(150);
    group.network.clear();
    group.say(1, 2, vote_request(1, START));
    assert!(group.network.is_empty(), "the vote must wait for the disk");
    group.flush(2, 1);
    assert_eq!(group.network[0].message, vote_response(1, true));
}

#[test]
fn a_vote_survives_a_crash_and_the_second_candidate_is_refused() {
    let mut group = Group::new(3);
    group.say(1, 3, vote_request(1, START));
    group.flush(3, 1);
    group.network.clear();
    group.crash(3, 0);
    group.say(2, 3, vote_request(1, START));
    assert_eq!(group.network[0].message, vote_response(1, false));
}

#[test]
fn stepping_down_in_the_same_term_keeps_the_vote() {
    let mut group = Group::new(3).led_by(1);
    let term = group.member(1).raft.term();
    // The leader hears from no follower for longer than an election timeout.
    group.now = group.now + Micros::from_millis(200);
    group.turn(1);
    let raft = &group.member(1).raft;
    assert_eq!((raft.role(), raft.term()), (RoleName::Follower, term));
    assert_eq!(raft.voted_for(), Some(NodeId(1)));
}

#[test]
fn an_acknowledgement_waits_for_the_followers_disk() {
    let mut group = Group::new(3).led_by(1);
    group.propose(1);
    group.drop_packets_of(3);
    group.deliver(0);
    let acknowledged = |group: &Group, index| {
        group.network.iter().any(|packet| {
            matches!(packet.message.body, Body::AppendResponse {
                outcome: AppendOutcome::Matched { match_index }, .. } if match_index.0 >= index)
        })
    };
    assert!(!acknowledged(&group, 2));
    // A heartbeat response must not acknowledge entries that are not durable either.
    group.time_out(1);
    group.drop_packets_of(3);
    while let Some(to_two) = group.network.iter().position(|packet| packet.to.0 == 2) {
        group.deliver(to_two);
    }
    assert!(acknowledged(&group, 1) && !acknowledged(&group, 2));
    group.flush(2, 1);
    assert!(acknowledged(&group, 2));
}

#[test]
fn a_leader_commits_by_its_followers_while_its_own_disk_is_slow() {
    let mut group = Group::new(3).led_by(1);
    group.propose(1);
    while !group.network.is_empty() {
        group.deliver(0);
        group.flush(2, 9);
        group.flush(3, 9);
    }
    assert!(group.member(1).raft.durable_index() < LogIndex(2));
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(2));
}

#[test]
fn a_late_completion_never_vouches_for_entries_that_replaced_the_flushed_ones() {
    let mut group = Group::new(3);
    // Three entries of term 1 are on their way to the disk when a leader of term 2 replaces them.
    group.say(1, 3, append(1, START, 0, vec![record(1, 1), record(2, 1), record(3, 1)]));
    group.say(2, 3, append(2, START, 0, vec![record(1, 2), record(2, 2)]));
    group.flush(3, 1);
    assert_eq!(
        group.member(3).raft.durable_index(),
        LogIndex(0),
        "the old flush counts for nothing"
    );
    group.flush(3, 1);
    assert_eq!(group.member(3).raft.durable_index(), LogIndex(2));
}

#[test]
fn an_entry_of_an_older_term_is_not_committed_by_counting() {
    // Figure 8, (a) to (c): an entry of term 2 reaches a majority in term 4.
    let mut group = Group::new(5).led_by(1);
    group.propose(1);
    let to_two = group.network.iter().position(|packet| packet.to.0 == 2).expect("sent to all");
    group.deliver(to_two);
    group.flush(1, 9);
    group.flush(2, 9);
    group.network.clear();
    group.now = group.now + Micros::from_millis(300);
    group.crash(1, 9);
    group.elect_among(2, &[1, 2, 3]);
    let raft = &group.member(2).raft;
    let old = raft.term_at(LogIndex(2)).expect("it has the old entry");
    let term = raft.term();
    assert!(old < term);
    // The leader replicates the earlier term's entry to a quorum, but not yet its own entry, so nothing is committed.
    for follower in [1, 3, 4] {
        group.say(follower, 2, matched(term.0, 2));
    }
    let matched = group.member(2).raft.followers();
    assert_eq!(matched.iter().filter(|f| f.match_index == LogIndex(2)).count(), 3);
    assert!(group.member(2).raft.commit_index() < LogIndex(2));
    group.settle();
    assert!(group.member(2).raft.commit_index() >= LogIndex(3));
}

#[test]
fn a_follower_commits_only_what_the_append_validated() {
    let mut group = Group::new(3);
    let entries = vec![record(1, 1), record(2, 1)];
    group.say(1, 2, append(1, START, 0, entries));
    // The leader of term 2 has committed two entries, but only the first is known to match.
    let first = LogPosition { term: Term(1), index: LogIndex(1) };
    group.say(3, 2, append(2, first, 2, Vec::new()));
    assert_eq!(group.member(2).raft.commit_index(), LogIndex(1));
}

#[test]
fn a_read_waits_for_a_round_that_began_after_it() {
    let mut group = Group::new(3).led_by(1);
    group.member(1).raft.read(Token(1));
    group.turn(1);
    // Answers to the first round may not confirm a read that comes in now.
    let first_round = std::mem::take(&mut group.network);
    group.member(1).raft.read(Token(2));
    group.turn(1);
    group.network.clear();
    group.network.extend(first_round);
    let to_two = group.network.iter().position(|packet| packet.to.0 == 2).expect("sent to all");
    group.deliver(to_two);
    let answer = group.network.iter().position(|packet| packet.to.0 == 1).expect("answered");
    group.duplicate(answer);
    group.deliver(answer);
    let reads = |group: &mut Group| -> Vec<u64> {
        group.member(1).reads.iter().map(|(token, _)| *token).collect()
    };
    assert_eq!(reads(&mut group), [1]);
    let again = group.network.iter().rposition(|packet| packet.to.0 == 1).expect("the duplicate");
    group.deliver(again);
    assert_eq!(reads(&mut group), [1], "a repeated answer of the old round confirms nothing new");
    group.settle();
    assert_eq!(reads(&mut group), [1, 2]);
}

#[test]
fn a_new_leader_takes_no_read_before_its_first_commit() {
    let mut group = Group::new(3);
    group.elect_among(1, &[1, 2, 3]);
    group.member(1).raft.read(Token(5));
    group.turn(1);
    // All messages arrive and are answered, but no follower's disk has the first entry yet.
    while !group.network.is_empty() {
        group.deliver(0);
    }
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(0));
    assert!(group.member(1).reads.is_empty());
    group.settle();
    group.time_out(1);
    group.settle();
    assert_eq!(group.member(1).reads.len(), 1);
}

#[test]
fn a_rejection_at_the_end_of_all_numbers_is_ignored() {
    let mut group = Group::new(3);
    group.elect_among(1, &[1, 2, 3]);
    group.say(2, 1, rejected(1, u64::MAX, START));
    group.settle();
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(1));
}

#[test]
fn what_waits_for_a_stalled_disk_does_not_pile_up() {
    let mut group = Group::new(3).led_by(1);
    // Member 3 learns of a new term, and then its disk stalls.
    group.say(2, 3, vote_response(9, false));
    for _ in 0..1_000 {
        group.say(1, 3, append(1, START, 0, Vec::new()));
        group.say(2, 3, append(9, START, 0, Vec::new()));
        assert!(group.network.is_empty(), "the answer rests on the term");
    }
    group.flush(3, 9);
    assert_eq!(group.network.len(), 2, "the latest answer to each, and no other");
    assert_eq!(group.network[0].to, NodeId(1));
    assert_eq!(group.network[1].to, NodeId(2));
}

#[test]
fn a_member_that_was_cut_off_does_not_raise_the_term_when_it_is_back() {
    let mut group = Group::new(3).led_by(1);
    let term = group.member(1).raft.term();
    for _ in 0..50 {
        group.turn(3);
        group.time_out(1);
        group.settle_among(&[1, 2]);
    }
    assert_eq!(group.member(3).raft.role(), RoleName::PreCandidate);
    // The pre-candidate's log is up to date, but members that hear from the leader still refuse the pre-vote.
    let last = LogPosition { term, index: group.member(3).raft.last_index() };
    group.say(3, 2, pre_vote_request(term.next().0, last));
    assert_eq!(group.network[0].message, pre_vote_response(term.0, false));
    group.time_out(1);
    group.settle();
    assert_eq!((group.leader(), group.member(1).raft.term()), (Some(1), term));
    assert_eq!(group.member(3).raft.term(), term);
}

#[test]
fn a_long_log_in_a_low_term_is_elected_over_a_short_log_in_a_high_term() {
    for terms_ahead in [1, 8] {
        let mut group = Group::new(3).led_by(1);
        group.propose(1);
        group.drop_packets_of(3);
        group.settle();
        // Member 3 missed an entry but learned of a higher term.
        let high = Term(group.member(1).raft.term().0 + terms_ahead);
        group.say(2, 3, vote_response(high.0, false));
        group.settle();
        group.crash(1, 9);
        for _ in 0..20 {
            group.now = group.now + Micros::from_millis(200);
            group.time_out(2);
            group.settle_among(&[2, 3]);
            if group.leader() == Some(2) {
                break;
            }
        }
        assert_eq!(group.leader(), Some(2), "{terms_ahead} terms ahead");
        assert!(group.member(2).raft.term() > high);
    }
}

#[test]
fn a_fetched_entry_that_the_log_has_replaced_is_not_sent() {
    // Entry 2 of term 1 is replaced. The member then leads, and must read its log for member 3.
    let mut solo = SingleRaft::with_log(3, 1, &[1, 1]);
    solo.hear(2, append(2, position(1, 1), 0, vec![record(2, 2)]));
    solo.campaign(3);
    solo.hear(3, rejected(3, 2, START));
    solo.hear(3, matched(3, 0));
    assert_eq!((solo.log(), &solo.fetches), (vec![1, 2, 3], &vec![(3, 1)]));
    solo.fetched(3, vec![record(1, 1), record(2, 1)]);
    assert!(solo.entries_sent_to(3).is_empty(), "the read returned the replaced entry");
    solo.fetched(3, vec![record(1, 1), record(2, 2)]);
    assert_eq!(solo.entries_sent_to(3)[0], [1, 2], "with the replacement, the same read is sent");
}

/// One event of a random schedule.
#[derive(Clone, Debug)]
enum Step {
    Deliver(prop::sample::Index),
    Drop(prop::sample::Index),
    Duplicate(prop::sample::Index),
    TimeOut(u64),
    Propose(u64),
    Flush(u64, usize),
    Crash(u64, usize),
    Read(u64),
    Snapshot(u64),
    Transfer(u64, u64),
    Join,
    Change(u64, ChangeRequest),
}

/// A random membership change of one or two steps, valid or not.
fn change(members: u64) -> impl Strategy<Value = ChangeRequest> {
    let node = move || (1..=members).prop_map(NodeId);
    let step = prop_oneof![
        1 => any::<bool>().prop_map(|is_joining| {
            engine::raft::Step::Add { address: String::new(), claim: None, is_joining }
        }),
        1 => node().prop_map(engine::raft::Step::Promote),
        1 => node().prop_map(engine::raft::Step::Demote),
        1 => node().prop_map(engine::raft::Step::Remove),
    ];
    let leave = prop_oneof![Just(Leave::Automatic), Just(Leave::Explicit)];
    prop_oneof![
        6 => (prop::collection::vec(step, 1..3), leave)
            .prop_map(|(steps, leave)| ChangeRequest::Change(Change { steps, leave })),
        1 => Just(ChangeRequest::Leave),
        1 => Just(ChangeRequest::Cancel),
    ]
}

fn step(members: u64) -> impl Strategy<Value = Step> {
    let node = move || 1..=members;
    prop_oneof![
        12 => any::<prop::sample::Index>().prop_map(Step::Deliver),
        2 => any::<prop::sample::Index>().prop_map(Step::Drop),
        1 => any::<prop::sample::Index>().prop_map(Step::Duplicate),
        2 => node().prop_map(Step::TimeOut),
        2 => node().prop_map(Step::Propose),
        6 => (node(), 1..4_usize).prop_map(|(node, count)| Step::Flush(node, count)),
        1 => (node(), 0..4_usize).prop_map(|(node, kept)| Step::Crash(node, kept)),
        1 => node().prop_map(Step::Read),
        1 => node().prop_map(Step::Snapshot),
        1 => (node(), node()).prop_map(|(node, to)| Step::Transfer(node, to)),
        1 => Just(Step::Join),
        2 => (node(), change(members)).prop_map(|(node, change)| Step::Change(node, change)),
    ]
}

fn perform(group: &mut Group, step: &Step, token: u64) {
    let packets = group.network.len();
    match step {
        Step::Deliver(at) if packets > 0 => group.deliver(at.index(packets)),
        Step::Drop(at) if packets > 0 => drop(group.network.remove(at.index(packets))),
        Step::Duplicate(at) if packets > 0 => group.duplicate(at.index(packets)),
        Step::Deliver(_) | Step::Drop(_) | Step::Duplicate(_) => {}
        Step::TimeOut(node) => group.time_out(*node),
        Step::Propose(node) => group.propose(*node),
        Step::Flush(node, count) => group.flush(*node, *count),
        Step::Crash(node, kept) => group.crash(*node, *kept),
        Step::Read(node) => group.read(*node, token),
        Step::Snapshot(node) => group.snapshot(*node, 150),
        // A node starts, whether or not its id has been assigned.
        Step::Join if group.members.len() < 7 => drop(group.join()),
        Step::Join => {}
        Step::Change(node, change) => {
            if group.member(*node).raft.is_leader() {
                let _ = group.change(*node, change);
            }
        }
        Step::Transfer(node, to) => {
            // The transfer may be rejected or fail, depending on the leader and the schedule.
            if group.member(*node).raft.is_leader() {
                let _ = group.transfer(*node, Some(*to));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tests::runs(400), max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    /// The five safety properties of Figure 3 hold after every step, reads see
    /// all that was committed before them, and once the faults end the group elects a leader and
    /// agrees.
    #[test]
    fn safety_holds_under_every_schedule_and_progress_returns(
        members in 1..=5_u64,
        steps in prop::collection::vec(step(7), 1..600),
    ) {
        let mut group = Group::new(members);
        for (token, step) in steps.iter().enumerate() {
            let is_present = |node: u64| node <= group.members.len() as u64;
            let concerns = match step {
                Step::TimeOut(n)
                | Step::Propose(n)
                | Step::Flush(n, _)
                | Step::Crash(n, _)
                | Step::Read(n)
                | Step::Snapshot(n)
                | Step::Transfer(n, _)
                | Step::Change(n, _) => is_present(*n),
                Step::Deliver(_) | Step::Drop(_) | Step::Duplicate(_) | Step::Join => true,
            };
            if concerns {
                perform(&mut group, step, token as u64);
            }
        }
        heal(&mut group);
    }
}

/// Ends the faults: timers fire in order, and all messages arrive.
fn heal(group: &mut Group) {
    group.settle();
    let count = group.members.len() as u64;
    for _ in 0..200 {
        let due = (1..=count).min_by_key(|node| group.member(*node).raft.next_deadline());
        group.time_out(due.expect("there are members"));
        group.settle();
    }
    let leader = group.leader().expect("a leader is elected once nothing fails");
    group.propose(leader);
    group.settle();
    for _ in 0..3 {
        group.time_out(leader);
        group.settle();
    }
    let raft = &group.member(leader).raft;
    let (last, membership) = (raft.last_index(), raft.membership().clone());
    for member in membership.members() {
        // Ids may have been given to nodes that never started.
        if member.node.0 <= group.members.len() as u64 {
            let commit = group.member(member.node.0).raft.commit_index();
            assert_eq!(commit, last, "member {} has caught up", member.node);
        }
    }
}
