//! Membership changes: joint consensus (§6, thesis §4.3), learners (thesis §4.2.1), removal (thesis §4.2.2, §4.2.3). A
//! membership takes effect when its entry is appended, committed or not.

use engine::hlc::Hlc;
use engine::host::HEALTHY_FOLLOWER_STATUS;
use engine::ids::{LogIndex, NodeId};
use engine::raft::{
    Body, Change, ChangeError, ChangeRequest, Leave, Membership, RoleName, Settings, Standing, Step,
};
use tests::group::{Group, settings};
use tests::messages::{
    append, matched, matched_by, position, pre_vote_request, pre_vote_response, removed,
    vote_request, vote_response,
};
use tests::raft_disk::{membership_record, records};
use tests::single_raft::SingleRaft;

fn request(steps: Vec<Step>, leave: Leave) -> ChangeRequest {
    ChangeRequest::Change(Change { steps, leave })
}

fn automatic(steps: Vec<Step>) -> ChangeRequest {
    request(steps, Leave::Automatic)
}

fn explicit(steps: Vec<Step>) -> ChangeRequest {
    request(steps, Leave::Explicit)
}

fn add(address: &str) -> Step {
    Step::Add { address: address.into(), claim: None, is_joining: false }
}

fn add_joining(address: &str) -> Step {
    Step::Add { address: address.into(), claim: None, is_joining: true }
}

fn remove(node: u64) -> Step {
    Step::Remove(NodeId(node))
}

fn demote(node: u64) -> Step {
    Step::Demote(NodeId(node))
}

fn promote(node: u64) -> Step {
    Step::Promote(NodeId(node))
}

fn nodes(list: &[NodeId]) -> Vec<u64> {
    list.iter().map(|node| node.0).collect()
}

/// Voters, outgoing voters and learners of the newest membership.
fn parts(membership: &Membership) -> (Vec<u64>, Vec<u64>, Vec<u64>) {
    let learners: Vec<NodeId> = membership.learners().collect();
    (nodes(membership.incoming()), nodes(membership.outgoing()), nodes(&learners))
}

/// The `followers` acknowledge the whole log, and the leader runs a turn.
fn all_match(solo: &mut SingleRaft, followers: &[u64]) {
    for _ in 0..2 {
        let (term, last) = (solo.raft.term().0, solo.raft.last_index().0);
        for follower in followers {
            solo.hear(*follower, matched(term, last));
        }
        solo.wait(0);
    }
}

/// The leader of a four-member group in which node 4 is a caught-up learner.
fn with_learner() -> SingleRaft {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![add("four")])).expect("legal");
    all_match(&mut solo, &[2, 3, 4]);
    solo
}

/// Case: add. A new node gets the next id and becomes a learner through one non-joint entry, which takes effect when
/// appended and is committed by the voters alone.
#[test]
fn a_node_is_added_as_a_learner_by_one_plain_entry() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![add("four")])).expect("legal");
    let (index, membership) = (solo.raft.membership_index(), solo.raft.membership().clone());
    assert_eq!((index, parts(&membership)), (LogIndex(2), (vec![1, 2, 3], vec![], vec![4])));
    assert_eq!(solo.commit(), 1);
    solo.hear(4, matched(1, 2));
    assert_eq!(solo.commit(), 1, "a learner does not count");
    solo.hear(2, matched(1, 2));
    assert_eq!(solo.commit(), 2);
    assert!(solo.matched().contains(&(4, 2)), "and gets the log");
}

#[test]
fn a_member_is_replaced_at_its_own_address_only_while_it_is_silent() {
    let mut solo = with_learner();
    let replace = automatic(vec![Step::Remove(NodeId(4)), add("four")]);
    let taken = ChangeError::AddressTaken { address: "four".into(), node: NodeId(4) };
    assert_eq!(solo.change(&replace), Err(taken));
    for _ in 0..20 {
        solo.wait(20);
        all_match(&mut solo, &[2, 3]);
    }
    solo.change(&replace).expect("it is silent");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3], vec![], vec![5]));
}

/// Case: promote. Only a learner that keeps up becomes a voter, by way of a joint membership.
#[test]
fn a_learner_is_promoted_once_it_keeps_up() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![add("four")])).expect("legal");
    all_match(&mut solo, &[2, 3]);
    let error = ChangeError::NotCaughtUp { node: NodeId(4), matched: 0, last: 2 };
    assert_eq!(solo.change(&automatic(vec![promote(4)])), Err(error));
    all_match(&mut solo, &[2, 3, 4]);
    solo.change(&automatic(vec![promote(4)])).expect("it has caught up");
    let joint = (vec![1, 2, 3, 4], vec![1, 2, 3], vec![]);
    assert_eq!(parts(solo.raft.membership()), joint);
    all_match(&mut solo, &[2, 3, 4]);
    all_match(&mut solo, &[2, 3, 4]);
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3, 4], vec![], vec![]));
}

/// Thesis §4.2.1: a learner that falls behind again is not promoted.
#[test]
fn a_learner_that_no_longer_answers_is_not_promoted() {
    let mut solo = with_learner();
    for _ in 0..15 {
        solo.wait(10);
        for follower in [2, 3] {
            solo.hear(follower, matched(1, 2));
        }
    }
    let outcome = solo.change(&automatic(vec![promote(4)]));
    assert!(matches!(outcome, Err(ChangeError::NotCaughtUp { .. })), "{outcome:?}");
}

/// A learner that keeps up with the log but is missing archived records must not become a voter yet.
#[test]
fn a_learner_that_lacks_records_is_not_promoted() {
    for is_complete in [false, true] {
        let mut solo = with_learner();
        let standing = Standing { is_complete, ..HEALTHY_FOLLOWER_STATUS };
        for _ in 0..3 {
            all_match(&mut solo, &[2, 3]);
            let last = solo.raft.last_index().0;
            solo.hear(4, matched_by(1, last, standing));
        }
        let outcome = solo.change(&automatic(vec![promote(4)]));
        assert_eq!(outcome.is_ok(), is_complete, "{outcome:?}");
    }
}

/// A node that was added as joining is promoted without a further request.
#[test]
fn a_joining_learner_is_promoted_by_the_leader() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![add_joining("four")])).expect("legal");
    all_match(&mut solo, &[2, 3]);
    assert_eq!(parts(solo.raft.membership()).2, [4]);
    for _ in 0..4 {
        all_match(&mut solo, &[2, 3, 4]);
    }
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3, 4], vec![], vec![]));
}

/// Thesis §4.3 and Figure 4.9: while the membership is joint, commits need both majorities, and the leader
/// leaves it by itself once it is committed.
#[test]
fn a_joint_membership_commits_with_both_majorities_and_is_left() {
    let mut solo = with_learner();
    let index = solo.raft.last_index().0 + 1;
    // The old voters are 1, 2 and 3; the new voters are 1 and 4.
    let steps = vec![promote(4), remove(2), remove(3)];
    solo.change(&automatic(steps)).expect("legal");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 4], vec![1, 2, 3], vec![]));
    solo.hear(2, matched(1, index));
    solo.hear(3, matched(1, index));
    assert_eq!(solo.commit(), index - 1, "all old voters, and of the new only itself");
    solo.hear(4, matched(1, index));
    assert_eq!(solo.commit(), index);
    solo.wait(0);
    assert_eq!(parts(solo.raft.membership()), (vec![1, 4], vec![], vec![]));
    // The entry that ends the joint phase needs a majority of the new voters only.
    solo.hear(2, matched(1, index + 1));
    solo.hear(3, matched(1, index + 1));
    assert_eq!(solo.commit(), index);
    solo.hear(4, matched(1, index + 1));
    assert_eq!(solo.commit(), index + 1);
}

/// Case: joint with explicit leave. The joint membership stays until the operator completes the change or cancels it.
#[test]
fn an_explicit_joint_membership_stays_until_it_is_left_or_cancelled() {
    for (ending, voters) in
        [(ChangeRequest::Leave, vec![1, 2]), (ChangeRequest::Cancel, vec![1, 2, 3])]
    {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        assert_eq!(solo.change(&ChangeRequest::Leave), Err(ChangeError::NotJoint));
        assert_eq!(solo.change(&ChangeRequest::Cancel), Err(ChangeError::NotJoint));
        solo.change(&explicit(vec![remove(3)])).expect("legal");
        let pending = ChangeError::Pending { at: 2 };
        assert_eq!(solo.change(&ChangeRequest::Leave), Err(pending));
        for _ in 0..5 {
            all_match(&mut solo, &[2, 3]);
        }
        assert_eq!(parts(solo.raft.membership()), (vec![1, 2], vec![1, 2, 3], vec![]));
        assert_eq!(solo.change(&automatic(vec![add("four")])), Err(ChangeError::Joint));
        solo.change(&ending).expect("it is joint and committed");
        for _ in 0..3 {
            all_match(&mut solo, &[2, 3]);
        }
        assert_eq!(parts(solo.raft.membership()), (voters, vec![], vec![]), "{ending:?}");
    }
}

/// Cancelling a membership change: while its own joint entry is uncommitted, a leader reverts directly, since no member
/// can have left the joint phase. After the commit a member may have left it, so reverting needs both majorities again.
#[test]
fn a_change_is_cancelled_straight_only_before_it_is_committed() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&explicit(vec![remove(3)])).expect("legal");
    solo.change(&ChangeRequest::Cancel).expect("not committed yet");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3], vec![], vec![]));
    // After the joint entry is committed:
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&explicit(vec![remove(3)])).expect("legal");
    all_match(&mut solo, &[2, 3]);
    solo.change(&ChangeRequest::Cancel).expect("committed");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3], vec![1, 2], vec![]));
    // An earlier leader's joint entry may or may not be committed, so it cannot be cancelled yet.
    let voters = [1, 2].map(NodeId).to_vec();
    let joint = Membership::joint(voters, [1, 2, 3].map(NodeId).to_vec());
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    let entry = membership_record(2, 1, Hlc(900), &joint);
    solo.hear(2, append(1, position(1, 1), 1, vec![entry]));
    solo.campaign(3);
    solo.hear(2, matched(2, 1));
    assert_eq!(solo.change(&ChangeRequest::Cancel), Err(ChangeError::LeaderTooNew));
}

/// An address change affects no vote, so it is allowed while a membership change is pending, even one that waits for
/// the moved member. How the change is cancelled still depends on the joint entry, not on the address entry after it.
#[test]
fn a_member_moves_while_a_change_is_under_way_and_that_can_be_cancelled_as_before() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&explicit(vec![remove(3)])).expect("legal");
    solo.relocate(2, "elsewhere").expect("the change is not committed");
    assert_eq!(solo.raft.membership().member(NodeId(2)).expect("a member").address, "elsewhere");
    solo.change(&ChangeRequest::Cancel).expect("neither is committed");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3], vec![], vec![]));

    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&explicit(vec![remove(3)])).expect("legal");
    all_match(&mut solo, &[2, 3]);
    solo.relocate(2, "elsewhere").expect("it is joint");
    solo.change(&ChangeRequest::Cancel).expect("the change is committed, and the move is not");
    let both = (vec![1, 2, 3], vec![1, 2], vec![]);
    assert_eq!(parts(solo.raft.membership()), both, "the joint phase may have been left");
    for _ in 0..3 {
        all_match(&mut solo, &[2, 3]);
    }
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 3], vec![], vec![]));
    assert_eq!(solo.raft.membership().member(NodeId(2)).expect("a member").address, "elsewhere");
}

/// Case: one at a time (thesis §4.1). A further change waits until the newest membership is committed.
#[test]
fn changes_are_made_one_at_a_time() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![add("four")])).expect("legal");
    let pending = Err(ChangeError::Pending { at: 2 });
    assert_eq!(solo.change(&automatic(vec![add("five")])), pending);
    assert_eq!(solo.change(&automatic(vec![remove(3)])), pending);
    solo.hear(2, matched(1, 2));
    solo.change(&automatic(vec![add("five")])).expect("the first is committed");
}

/// The erratum to thesis §4.1: a leader makes no membership change before it has committed an entry of its own term.
#[test]
fn a_leader_changes_nothing_before_its_first_commit() {
    let mut solo = SingleRaft::in_role(RoleName::Leader, 3, 4, &[1, 1]);
    let change = automatic(vec![remove(3)]);
    assert_eq!(solo.change(&change), Err(ChangeError::LeaderTooNew));
    solo.hear(2, matched(4, 2));
    assert_eq!(solo.change(&change), Err(ChangeError::LeaderTooNew));
    solo.hear(2, matched(4, 3));
    assert_eq!(solo.change(&change), Ok(()));
}

/// Case: demote and replace. A learner replaces a voter in a single joint-consensus change.
#[test]
fn a_voter_is_replaced_by_a_learner_in_one_change() {
    let mut solo = with_learner();
    solo.change(&automatic(vec![promote(4), demote(3)])).expect("legal");
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 4], vec![1, 2, 3], vec![]));
    for _ in 0..3 {
        all_match(&mut solo, &[2, 3, 4]);
    }
    assert_eq!(parts(solo.raft.membership()), (vec![1, 2, 4], vec![], vec![3]));
    assert!(solo.raft.membership().contains(NodeId(3)), "it still gets the log");
}

/// Case: idempotent re-proposal. A change that is already in effect needs no entry. Removing a removed node succeeds;
/// promoting it fails, since ids are never reused.
#[test]
fn a_repeated_change_makes_no_second_entry() {
    let mut solo = with_learner();
    for change in [add("four"), demote(4), promote(3)] {
        let last = solo.raft.last_index();
        assert_eq!(solo.change(&automatic(vec![change.clone()])), Ok(()), "{change:?}");
        assert_eq!(solo.raft.last_index(), last, "{change:?}");
    }
    solo.change(&automatic(vec![remove(4)])).expect("legal");
    all_match(&mut solo, &[2, 3]);
    let last = solo.raft.last_index();
    assert_eq!(solo.change(&automatic(vec![remove(4)])), Ok(()));
    assert_eq!(solo.raft.last_index(), last);
    let gone = Err(ChangeError::Removed { node: NodeId(4) });
    assert_eq!(solo.change(&automatic(vec![promote(4)])), gone);
    solo.change(&automatic(vec![add("four")])).expect("a new node at the old address");
    assert_eq!(parts(solo.raft.membership()).2, [5]);
}

/// An invalid change is rejected with a reason, and nothing is appended.
#[test]
fn illegal_changes_are_refused() {
    let cases = [
        (vec![promote(9)], ChangeError::Unknown { node: NodeId(9) }),
        (vec![demote(9)], ChangeError::Unknown { node: NodeId(9) }),
        (vec![remove(9)], ChangeError::Unknown { node: NodeId(9) }),
        (vec![remove(1), remove(2), remove(3)], ChangeError::NoVoters),
        (vec![demote(1), demote(2), demote(3)], ChangeError::NoVoters),
    ];
    for (steps, error) in cases {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        assert_eq!(solo.change(&automatic(steps)), Err(error));
        assert_eq!(solo.log(), [1]);
    }
}

/// Case: remove the leader (thesis §4.2.2). It keeps leading, without counting itself, until the final membership is
/// committed, and then steps down.
#[test]
fn a_leader_that_is_removed_leads_until_that_is_committed_and_does_not_count() {
    for step in [remove(1), demote(1)] {
        let mut solo = SingleRaft::replicating(3, 1, &[]);
        solo.change(&automatic(vec![step.clone()])).expect("legal");
        for follower in [2, 3] {
            solo.hear(follower, matched(1, 2));
        }
        let last = solo.raft.last_index().0;
        assert_eq!((last, nodes(solo.raft.membership().incoming())), (3, vec![2, 3]));
        assert!(!solo.raft.membership().is_joint());
        solo.hear(2, matched(1, last));
        assert_eq!((solo.commit(), solo.raft.is_leader()), (2, true), "2 is one of two");
        solo.hear(3, matched(1, last));
        solo.wait(0);
        assert_eq!((solo.commit(), solo.raft.role()), (last, RoleName::Follower), "{step:?}");
        let is_out = matches!(step, Step::Remove(_));
        assert_eq!(solo.raft.is_removed(), is_out);
        // The removed leader no longer campaigns.
        for _ in 0..3 {
            solo.wait(300);
            assert_eq!(solo.raft.role(), RoleName::Follower);
        }
    }
}

/// Case: commit after removal. Pending entries commit once the quorum is smaller.
#[test]
fn what_waited_is_committed_when_the_silent_are_removed() {
    let mut group = Group::new(4).with_manual_timers().led_by(1);
    group.propose(1);
    // Members 3 and 4 are unreachable: nothing more is committed, and removing one of them needs three of the four
    // voters.
    group.settle_among(&[1, 2]);
    let before = group.member(1).raft.commit_index();
    group.change(1, &automatic(vec![remove(4)])).expect("legal");
    group.settle_among(&[1, 2]);
    assert_eq!(group.member(1).raft.commit_index(), before);
    // Member 3 is reachable again.
    for _ in 0..4 {
        group.time_out(1);
        group.settle_among(&[1, 2, 3]);
    }
    assert_eq!(nodes(group.member(1).raft.membership().incoming()), [1, 2, 3]);
    assert_eq!(group.member(1).raft.commit_index(), group.member(1).raft.last_index());
    // From now on, two of the three voters are a quorum.
    group.propose(1);
    group.settle_among(&[1, 2]);
    assert_eq!(group.member(1).raft.commit_index(), group.member(1).raft.last_index());
}

/// §6: "a server always uses the latest configuration in its log, regardless of whether the entry is committed", and
/// reverts to the previous one if the entry is replaced. (The case "no campaign on unapplied configuration" does not
/// arise, since a membership takes effect before it is applied.)
#[test]
fn a_membership_counts_from_its_entry_on_and_is_undone_with_it() {
    let new = Membership::new([1, 2, 3, 4, 5].map(NodeId).to_vec());
    let mut solo = SingleRaft::with_log(3, 1, &[1]);
    let entry = membership_record(2, 1, Hlc(900), &new);
    solo.hear(2, append(1, position(1, 1), 1, vec![entry]));
    assert_eq!((solo.raft.membership(), solo.commit()), (&new, 1));
    // The member requests votes under the new five-member configuration.
    solo.sent.clear();
    solo.time_out();
    assert_eq!(solo.take_sent().iter().map(|(to, _)| *to).collect::<Vec<_>>(), [2, 3, 4, 5]);
    // The membership also survives a restart.
    let mut solo = solo.restarted(settings(1, 3, 2));
    assert_eq!(solo.raft.membership(), &new);
    solo.hear(3, append(2, position(1, 1), 1, records(2, &[2])));
    assert_eq!(nodes(solo.raft.membership().incoming()), [1, 2, 3]);
    assert_eq!(solo.raft.membership_index(), LogIndex(0));
}

/// §6: with a joint membership an election needs both majorities.
#[test]
fn an_election_under_a_joint_membership_needs_both_majorities() {
    let joint = Membership::joint([1, 2, 3].map(NodeId).to_vec(), [1, 4, 5].map(NodeId).to_vec());
    for (voters, is_won) in
        [(&[2, 3][..], false), (&[4, 5], false), (&[2, 4], true), (&[3, 5], true)]
    {
        let mut solo = SingleRaft::with_log(3, 1, &[1]);
        let entry = membership_record(2, 1, Hlc(900), &joint);
        solo.hear(2, append(1, position(1, 1), 1, vec![entry]));
        solo.time_out();
        for voter in voters {
            solo.hear(*voter, pre_vote_response(2, true));
        }
        assert_eq!(solo.raft.role() == RoleName::Candidate, is_won, "{voters:?}");
        solo.hear(2, pre_vote_response(2, true));
        solo.hear(4, pre_vote_response(2, true));
        for voter in voters {
            solo.hear(*voter, vote_response(2, true));
        }
        assert_eq!(solo.raft.is_leader(), is_won, "{voters:?}");
    }
}

/// Case: learner election rules (thesis §4.2.1). A learner never campaigns, and its vote is not counted. It still votes
/// on request, since it may be about to become a voter.
#[test]
fn a_learner_never_campaigns_and_votes_when_it_is_asked() {
    let founding = Membership::new([2, 3].map(NodeId).to_vec()).with_learners(vec![NodeId(1)]);
    let mut solo = SingleRaft::on_disk(
        Settings { founding, ..settings(1, 3, 1) },
        tests::raft_disk::RaftDisk::with_log(1, &[1]),
    );
    for _ in 0..5 {
        solo.wait(300);
        assert_eq!((solo.raft.role(), solo.take_sent()), (RoleName::Follower, vec![]));
    }
    let answer = solo.ask(2, pre_vote_request(2, position(1, 1)));
    assert_eq!(answer, [(2, pre_vote_response(2, true))]);
    let answer = solo.ask(2, vote_request(2, position(1, 1)));
    assert_eq!(answer, [(2, vote_response(2, true))]);
    let answer = solo.ask(3, vote_request(2, position(1, 1)));
    assert_eq!(answer, [(3, vote_response(2, false))], "one vote a term, like everybody");
    // A candidate does not count a learner's vote.
    let founding = Membership::new([1, 2, 3].map(NodeId).to_vec());
    let founding = founding.with_learners(vec![NodeId(4), NodeId(5)]);
    let mut solo =
        SingleRaft::on_disk(Settings { founding, ..settings(1, 3, 1) }, Default::default());
    solo.time_out();
    let asked: Vec<u64> = solo.take_sent().iter().map(|(to, _)| *to).collect();
    assert_eq!(asked, [2, 3], "learners are not asked");
    for learner in [4, 5] {
        solo.hear(learner, pre_vote_response(1, true));
        assert_eq!(solo.raft.role(), RoleName::PreCandidate);
    }
    solo.hear(2, pre_vote_response(1, true));
    for learner in [4, 5] {
        solo.hear(learner, vote_response(1, true));
        assert_eq!(solo.raft.role(), RoleName::Candidate);
    }
    solo.hear(3, vote_response(1, true));
    assert!(solo.raft.is_leader());
}

/// Case: non-promotable voter. A node that knows no membership yet never campaigns, but accepts appends and votes on
/// request: it may be a voter without knowing it.
#[test]
fn a_node_that_knows_no_membership_yet_votes_and_follows() {
    let founding = Membership::new(Vec::new());
    let mut solo =
        SingleRaft::on_disk(Settings { founding, ..settings(4, 0, 4) }, Default::default());
    for _ in 0..3 {
        solo.wait(300);
        assert_eq!((solo.raft.role(), solo.take_sent()), (RoleName::Follower, vec![]));
    }
    assert!(!solo.raft.is_removed());
    let answer = solo.ask(2, vote_request(2, position(1, 1)));
    assert_eq!(answer, [(2, vote_response(2, true))]);
    let four = Membership::new([1, 2, 3, 4].map(NodeId).to_vec());
    let entry = membership_record(1, 2, Hlc(900), &four);
    solo.hear(2, append(2, position(0, 0), 1, vec![entry]));
    solo.time_out();
    assert_eq!((solo.raft.membership(), solo.raft.role()), (&four, RoleName::PreCandidate));
}

/// Case: a removed node causes no disruption (thesis §4.2.3). If it knows of its removal, it never campaigns. Otherwise
/// it is notified when it requests votes, and disrupts nothing until then.
#[test]
fn a_removed_node_is_quiet() {
    let mut group = Group::new(4).with_manual_timers().led_by(1);
    // The node learns of its removal:
    group.change(1, &automatic(vec![remove(4)])).expect("legal");
    for _ in 0..5 {
        group.time_out(1);
        group.settle();
    }
    assert!(group.member(4).raft.is_removed());
    group.time_out(2);
    for _ in 0..5 {
        group.now = group.now + engine::time::Micros::from_millis(300);
        group.turn(4);
        assert_eq!(group.member(4).raft.role(), RoleName::Follower);
    }
    // The node is unreachable during its removal:
    let mut group = Group::new(4).with_manual_timers().led_by(1);
    group.change(1, &automatic(vec![remove(4)])).expect("legal");
    for _ in 0..5 {
        group.time_out(1);
        group.settle_among(&[1, 2, 3]);
    }
    assert_eq!(nodes(group.member(1).raft.membership().incoming()), [1, 2, 3]);
    let term = group.member(1).raft.term();
    group.run_among(&[1, 2, 3], 400);
    assert_eq!(group.member(4).raft.role(), RoleName::PreCandidate);
    let last = group.member(4).raft.last_index().0;
    for node in 1..=3 {
        group.say(4, node, vote_request(term.0 + 5, position(9, last + 50)));
    }
    group.settle();
    assert!(group.member(4).raft.is_removed());
    assert_eq!((group.leader(), group.member(1).raft.term()), (Some(1), term));
    group.run_among(&[1, 2, 3], 400);
    assert_eq!(group.member(4).raft.role(), RoleName::Follower);
}

/// A member accepts a removal notice unless it has committed a membership that is at least as new. An uncommitted
/// membership entry of its own does not make it ignore the notice.
#[test]
fn the_news_of_a_removal_is_believed_unless_a_newer_membership_is_committed() {
    let members = |nodes: &[u64]| Membership::new(nodes.iter().map(|node| NodeId(*node)).collect());
    let with_entries = |commit| {
        let mut solo = SingleRaft::with_log(3, 1, &[1]);
        let entry = membership_record(2, 1, Hlc(900), &members(&[1, 2, 3, 4]));
        solo.hear(2, append(1, position(1, 1), commit, vec![entry]));
        solo
    };
    // The membership at index 2 is committed and includes this member, so it ignores a notice of removal at index 2 and
    // accepts one at index 3.
    for (told, is_removed) in [(1, false), (2, false), (3, true)] {
        let mut solo = with_entries(2);
        solo.hear(3, removed(1, told));
        assert_eq!(solo.raft.is_removed(), is_removed, "committed; told of {told}");
    }
    // The membership entry is not committed: another leader's entry replaced it and removed this member.
    let mut solo = with_entries(1);
    solo.hear(3, removed(2, 2));
    assert!(solo.raft.is_removed());
}

/// A leader keeps sending to a removed member until that member knows that the removal is committed.
#[test]
fn a_removed_member_still_learns_that_it_is_removed() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.change(&automatic(vec![remove(3)])).expect("legal");
    for _ in 0..2 {
        let last = solo.raft.last_index().0;
        solo.hear(2, matched(1, last));
        solo.wait(0);
    }
    let last = solo.raft.last_index().0;
    assert_eq!((nodes(solo.raft.membership().incoming()), solo.commit()), (vec![1, 2], last));
    let sends_to_three = |solo: &mut SingleRaft| {
        solo.sent.clear();
        solo.time_out();
        solo.hear(2, matched(1, last));
        let to_three = |(to, message): &(u64, engine::raft::Message)| {
            *to == 3 && matches!(message.body, Body::Append { .. })
        };
        solo.sent.iter().any(to_three)
    };
    for _ in 0..5 {
        assert!(sends_to_three(&mut solo));
    }
    solo.hear(3, matched(1, last));
    sends_to_three(&mut solo);
    assert!(!sends_to_three(&mut solo), "it knows");
}

/// A group grows and shrinks by joint consensus until three new members have replaced the three original ones.
#[test]
fn a_group_can_be_replaced_member_by_member() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    for (new, old) in [(4, 2), (5, 3), (6, 1)] {
        let leader = group.leader().expect("somebody leads");
        assert_eq!(group.join(), new);
        let address = format!("node {new}");
        group.change(leader, &automatic(vec![add_joining(&address)])).expect("legal");
        for _ in 0..20 {
            group.time_out(leader);
            group.settle();
        }
        assert!(group.member(leader).raft.membership().incoming().contains(&NodeId(new)));
        group.change(leader, &automatic(vec![remove(old)])).expect("legal");
        for _ in 0..6 {
            if group.member(leader).raft.is_leader() {
                group.time_out(leader);
            }
            group.settle();
        }
        group.kill(old, 0);
        if group.leader().is_none() {
            group.elect(4);
        }
    }
    let leader = group.leader().expect("somebody leads");
    assert_eq!(nodes(group.member(leader).raft.membership().incoming()), [4, 5, 6]);
    group.propose(leader);
    group.settle();
    assert_eq!(group.member(leader).raft.commit_index(), group.member(leader).raft.last_index());
}
