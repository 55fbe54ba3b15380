//! Elections after recovery has removed a last write that was either torn or corrupt.

use engine::ids::LogIndex;
use engine::raft::RoleName;
use tests::group::settings;
use tests::messages::{append, position, pre_vote_request, vote_request, vote_response};
use tests::raft_disk::{RaftDisk, records};
use tests::single_raft::SingleRaft;

/// A member of three in term 2, with two entries, that may have acknowledged up to entry `end`.
fn uncertain(end: u64) -> SingleRaft {
    let mut solo = SingleRaft::with_log(3, 2, &[2, 2]);
    solo.raft.note_possibly_acknowledged(position(2, end));
    solo
}

fn votes_for_log_up_to(solo: &mut SingleRaft, index: u64) -> bool {
    solo.take_sent();
    solo.ask(2, vote_request(4, position(2, index))) == [(2, vote_response(4, true))]
}

#[test]
fn while_a_voter_is_unheard_only_a_log_with_the_whole_write_gets_the_vote() {
    let mut solo = uncertain(5);
    solo.hear(2, pre_vote_request(4, position(2, 4)));
    solo.wait(300);
    assert_eq!(solo.raft.role(), RoleName::Follower);
    assert_eq!([4, 5].map(|index| votes_for_log_up_to(&mut solo, index)), [false, true]);
}

#[test]
fn once_all_voters_are_heard_the_best_log_gets_the_vote() {
    let mut solo = uncertain(5);
    [(2, 2), (3, 3)]
        .into_iter()
        .for_each(|(node, end)| solo.hear(node, pre_vote_request(4, position(2, end))));
    assert_eq!([2, 3].map(|index| votes_for_log_up_to(&mut solo, index)), [false, true]);
}

#[test]
fn reports_from_the_term_of_the_write_end_that_term_and_do_not_count() {
    let mut solo = uncertain(5);
    (2..=3).for_each(|node| solo.hear(node, pre_vote_request(3, position(2, 2))));
    assert_eq!(solo.raft.term().0, 3);
    assert!(!votes_for_log_up_to(&mut solo, 2));
}

#[test]
fn the_leader_resends_a_write_whose_end_is_known_without_an_election() {
    let mut solo = uncertain(3);
    solo.hear(2, append(2, position(2, 2), 2, records(3, &[2])));
    assert_eq!((solo.raft.term().0, solo.raft.has_uncertain_tail()), (2, false));
}

#[test]
fn a_write_whose_end_is_unknown_needs_a_new_term() {
    let mut solo = uncertain(u64::MAX);
    solo.hear(2, append(2, position(2, 2), 2, records(3, &[2])));
    assert_eq!((solo.raft.term().0, solo.raft.has_uncertain_tail()), (3, true));
    solo.hear(2, append(4, position(2, 2), 2, records(3, &[2, 4])));
    assert!(!solo.raft.has_uncertain_tail());
}

#[test]
fn a_member_that_may_not_campaign_tells_an_asker_how_far_its_log_reached() {
    let mut disk = RaftDisk::with_log(3, &[2, 2, 2]);
    disk.rot(LogIndex(2));
    let mut solo = SingleRaft::on_disk(settings(1, 3, 1), disk);
    solo.ask(3, pre_vote_request(4, position(2, 3)));
    solo.wait(300);
    assert_eq!(solo.take_sent(), [(3, pre_vote_request(4, position(2, 3)))]);
}

#[test]
fn a_member_that_has_lost_a_change_of_voters_does_not_rely_on_the_old_ones() {
    for (changed_at, does_vote) in [(1, true), (3, false)] {
        let mut disk = RaftDisk::with_log(2, &[2, 2, 2]);
        disk.rot(LogIndex(2));
        let mut solo = SingleRaft::on_disk(settings(1, 3, 1), disk);
        solo.raft.note_possibly_acknowledged(position(2, 5));
        solo.raft.note_reconfiguration(position(2, changed_at));
        (2..=3).for_each(|node| solo.hear(node, pre_vote_request(4, position(2, 3))));
        assert_eq!(votes_for_log_up_to(&mut solo, 3), does_vote);
    }
}
