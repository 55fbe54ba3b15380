//! Elections that begin because the leader's connection has ended.

use engine::ids::NodeId;
use engine::raft::{RoleName, Settings};
use engine::time::Micros;
use tests::group::{Group, settings};
use tests::messages::{append, position, pre_vote_request, pre_vote_response};
use tests::raft_disk::RaftDisk;
use tests::single_raft::SingleRaft;

/// Tells `members` that their connections to node 1 have ended.
fn disconnect(group: &mut Group, members: &[u64]) {
    let now = group.now;
    members.iter().for_each(|node| group.member(*node).raft.on_disconnected(NodeId(1), now));
}

#[test]
fn the_first_voter_with_a_good_log_takes_over_before_any_timeout() {
    for has_the_entry in [2, 3] {
        let mut group = Group::new(3).led_by(1);
        group.propose(1);
        group.settle_among(&[1, has_the_entry]);
        disconnect(&mut group, &[2, 3]);
        group.run_among(&[2, 3], 90);
        assert!(group.member(has_the_entry).raft.is_leader(), "{:?}", group.roles());
        assert_eq!(group.terms()[1..], [2, 2], "no vote was split");
    }
}

#[test]
fn a_leader_stays_if_it_comes_back_or_a_majority_still_hears_it() {
    let mut group = Group::new(3).led_by(1);
    disconnect(&mut group, &[2, 3]);
    group.run_among(&[1, 2, 3], 90);
    disconnect(&mut group, &[2]);
    group.run_among(&[2, 3], 60);
    group.run_among(&[1, 2, 3], 90);
    assert_eq!((group.leader(), group.terms()), (Some(1), vec![1, 1, 1]));
}

#[test]
fn a_promise_for_a_read_lease_outlasts_the_connection() {
    let settings = Settings { lease_drift_ppm: Some(0), ..settings(1, 3, 0) };
    let mut solo = SingleRaft::on_disk(settings, RaftDisk::with_log(1, &[1]));
    solo.hear(2, append(1, position(1, 1), 1, Vec::new()));
    solo.raft.on_disconnected(NodeId(2), solo.now);
    assert_eq!(solo.raft.next_deadline(), solo.now + Micros::from_millis(100));
    solo.wait(99);
    assert_eq!(solo.raft.role(), RoleName::Follower);
    assert_eq!(
        solo.ask(3, pre_vote_request(2, position(1, 1))),
        [(3, pre_vote_response(1, false))]
    );
}
