//! Flow control: how much unacknowledged data a follower is sent, and how many client requests a leader accepts (thesis
//! §10.2.1; no section covers the limits themselves).

use engine::api::{LimitedResource, Rejection, Request, Response};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::raft::{FlowStatus, RoleName, Settings};
use tests::group::settings;
use tests::messages::{append, append_of, matched, position, rejected};
use tests::single_raft::SingleRaft;
use tests::single_replica::SingleReplica;

/// The maximum number of entries in flight to one follower, in the tests' settings.
const WINDOW: u64 = 4;

fn flow(solo: &SingleRaft, follower: usize) -> FlowStatus {
    solo.raft.followers()[follower - 2].flow
}

/// Case: progress probe and replicate. The leader starts by probing a follower, switches to streaming entries once
/// their logs match, and returns to probing after a rejection.
#[test]
fn a_match_starts_the_flow_of_entries_and_a_refusal_stops_it() {
    let mut solo = SingleRaft::in_role(RoleName::Leader, 3, 2, &[1]);
    assert_eq!(flow(&solo, 2), FlowStatus::Probe);
    solo.hear(2, matched(2, 1));
    assert_eq!((flow(&solo, 2), flow(&solo, 3)), (FlowStatus::Replicate, FlowStatus::Probe));
    let answer = solo.ask(2, rejected(2, 2, position(1, 1)));
    assert_eq!(flow(&solo, 2), FlowStatus::Probe);
    assert_eq!(append_of(&answer[0].1), Some((position(1, 1), 0, vec![])), "it asks at once");
}

/// If the transport reorders messages, resending a full window after each rejection would cause ever more rejections.
#[test]
fn a_rejection_halves_the_appends_under_way_and_acknowledgements_add_to_them() {
    let mut solo = SingleRaft::leader(narrow_settings(1_000_000), 3);
    solo.hear(2, matched(1, 1));
    solo.propose_many(8);
    solo.hear(2, rejected(1, 2, position(1, 1)));
    solo.hear(2, matched(1, 9));
    solo.sent.clear();
    solo.propose_many(20);
    assert_eq!(solo.entries_sent_to(2), [[10], [11], [12], [13]]);
    solo.hear(2, matched(1, 13));
    solo.hear(2, matched(1, 29));
    solo.sent.clear();
    solo.propose_many(20);
    assert_eq!(solo.entries_sent_to(2).len(), 9);
}

/// Case: progress probe. While nothing is known of a follower's log, it gets one empty append for each
/// heartbeat, however much there is to send.
#[test]
fn a_probed_follower_costs_one_empty_append_a_heartbeat() {
    let mut solo = SingleRaft::in_role(RoleName::Leader, 3, 2, &[1]);
    for _ in 0..5 {
        solo.sent.clear();
        solo.propose_many(2);
        assert_eq!(solo.sent, []);
        solo.time_out();
        let sent: Vec<_> = solo.sent.iter().map(|(to, m)| (*to, append_of(m))).collect();
        let probe = Some((position(1, 1), 0, vec![]));
        assert_eq!(sent, [(2, probe.clone()), (3, probe)]);
    }
}

/// Case: in-flight window by count. The window limits the entries in flight. A response frees one slot for each entry
/// that it newly acknowledges.
#[test]
fn the_window_bounds_the_entries_under_way_and_slides() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose_many(10);
    assert_eq!(solo.entries_sent_to(2), [[2], [3], [4], [5]], "{WINDOW} entries");
    let sent = |solo: &mut SingleRaft, acknowledged| {
        solo.sent.clear();
        solo.hear(2, matched(1, acknowledged));
        solo.entries_sent_to(2).concat()
    };
    assert_eq!(sent(&mut solo, 1), [0; 0], "nothing new");
    assert_eq!(sent(&mut solo, 2), [6]);
    assert_eq!(sent(&mut solo, 2), [0; 0], "the same again");
    assert_eq!(sent(&mut solo, 5), [7, 8, 9]);
    assert_eq!(sent(&mut solo, 4), [0; 0], "overtaken by a later one");
    assert_eq!(sent(&mut solo, 9), [10, 11]);
    assert_eq!(sent(&mut solo, 11), [0; 0]);
    solo.sent.clear();
    solo.propose();
    assert_eq!(solo.entries_sent_to(2), [[12]], "free again");
}

/// Case: in-flight window. An unresponsive follower does not delay replication to the other followers.
#[test]
fn a_full_window_holds_up_its_own_follower_only() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    for index in 2..20 {
        solo.propose();
        solo.hear(3, matched(1, index));
        assert_eq!(solo.commit(), index);
    }
    assert_eq!(solo.entries_sent_to(2).concat().len() as u64, WINDOW);
    assert_eq!(solo.entries_sent_to(3).concat(), Vec::from_iter(2..20));
}

/// Case: in-flight window. If acknowledgements are lost, a heartbeat response frees the full window.
#[test]
fn a_heartbeats_answer_opens_a_full_window() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose_many(6);
    solo.sent.clear();
    solo.time_out();
    assert_eq!(append_of(&solo.sent[0].1), Some((position(1, 5), 1, vec![])));
    solo.hear(2, matched(1, 5));
    assert_eq!(solo.entries_sent_to(2), [[6, 7]]);
}

fn narrow_settings(inflight_bytes_max: usize) -> Settings {
    let limits = Limits { inflight_bytes_max, ..Limits::default() };
    Settings { limits, ..settings(1, 3, 1) }
}

/// Case: in-flight window by bytes. Sending pauses while the bytes in flight are at the limit. The last message may
/// exceed the limit, so that an entry of any size gets through.
#[test]
fn the_window_bounds_the_bytes_under_way() {
    let mut solo = SingleRaft::leader(narrow_settings(1_000), 3);
    solo.hear(2, matched(1, 1));
    for _ in 0..10 {
        solo.propose_sized(300);
    }
    assert_eq!(solo.entries_sent_to(2), [[2], [3], [4]], "three of 300 and more");
    let sent = |solo: &mut SingleRaft, acknowledged| {
        solo.sent.clear();
        solo.hear(2, matched(1, acknowledged));
        solo.entries_sent_to(2)
    };
    assert_eq!(sent(&mut solo, 2), [[5, 6]], "two were under way, and a message has room for two");
    assert_eq!(sent(&mut solo, 3), [[0; 0]; 0], "three are in flight");
    assert_eq!(sent(&mut solo, 6), [[7, 8], [9, 10]]);
    assert_eq!(sent(&mut solo, 10), [[11]]);
    // An entry that is larger than the whole window goes out alone.
    let mut solo = SingleRaft::leader(narrow_settings(1_000), 3);
    solo.hear(2, matched(1, 1));
    solo.propose_sized(5_000);
    solo.propose_sized(1);
    assert_eq!(solo.entries_sent_to(2), [[2]]);
    solo.hear(2, matched(1, 2));
    assert_eq!(solo.entries_sent_to(2), [[2], [3]]);
}

/// Case: in-flight window. A rejection empties the window.
#[test]
fn a_refusal_forgets_what_was_under_way() {
    let mut solo = SingleRaft::replicating(3, 1, &[]);
    solo.propose_many(6);
    solo.sent.clear();
    solo.hear(2, rejected(1, 4, position(1, 2)));
    solo.hear(2, matched(1, 2));
    assert_eq!(solo.entries_sent_to(2), [[3, 4, 5, 6]], "the whole window is free");
}

/// Case: uncommitted size limit. At the limit a leader rejects proposals with the reason; it accepts them again as soon
/// as entries commit.
#[test]
fn a_leader_refuses_what_exceeds_the_uncommitted_bytes_it_may_have() {
    let limits = Limits { uncommitted_bytes_max: 320, ..Limits::default() };
    let mut node = SingleReplica::leading(3, limits);
    // Each proposal takes 28 bytes plus a 4-byte length prefix, so ten reach the limit.
    for token in 0..10 {
        assert_eq!(node.propose(token), None, "{token}");
    }
    let full = Rejection::Full { what: LimitedResource::UncommittedBytes, used: 320, max: 320 };
    for token in 10..20 {
        assert_eq!(node.propose(token), Some(Response::Rejected(full.clone())));
    }
    node.acknowledge_all();
    assert_eq!(node.propose(20), None);
    node.acknowledge_all();
    for token in (0..10).chain([20]) {
        let answer = node.answer(token);
        assert!(matches!(answer, Some(Response::SessionOpened(_))), "{token}: {answer:?}");
    }
}

/// Case: a bounded log under partition. An isolated leader accepts no more than the limit, and answers every pending
/// request when it steps down.
#[test]
fn the_log_of_a_leader_that_is_cut_off_is_bounded() {
    let limits = Limits { uncommitted_bytes_max: 1_000, ..Limits::default() };
    let mut node = SingleReplica::leading(3, limits);
    let began = node.raft().last_index().0;
    let (mut token, mut refused) = (0, 0);
    while node.raft().is_leader() {
        for _ in 0..100 {
            token += 1;
            refused += u64::from(node.propose(token).is_some());
        }
        node.wait(10);
    }
    let taken = 1_000 / 32 + 1;
    assert!(token >= 1_000);
    assert!(node.raft().last_index().0 - began <= taken);
    assert_eq!(refused, token - taken);
    assert_eq!(node.host.responses.len() as u64, taken);
    assert!(node.host.responses.iter().all(|(_, r)| *r == Response::Unknown { leader: None }));
}

/// Case: uncommitted size limit. The number of requests is limited too, since some add no bytes to the log.
#[test]
fn a_leader_refuses_more_requests_than_may_wait() {
    let limits = Limits { waiting_requests_max: 3, ..Limits::default() };
    let mut node = SingleReplica::leading(3, limits);
    for token in 0..3 {
        assert_eq!(node.propose(token), None);
    }
    let full = Rejection::Full { what: LimitedResource::WaitingRequests, used: 3, max: 3 };
    assert_eq!(node.propose(3), Some(Response::Rejected(full)));
    node.acknowledge_all();
    assert_eq!(node.propose(4), None);
}

/// Case: rejection with a hint. A non-leader rejects requests, and names the leader if it knows one.
#[test]
fn whoever_does_not_lead_names_the_leader() {
    let mut node = SingleReplica::new(3, Limits::default());
    let refused = |leader| Some(Response::Rejected(Rejection::NotLeader { leader }));
    assert_eq!(node.propose(1), refused(None));
    node.hear(3, append(1, position(0, 0), 0, Vec::new()));
    assert_eq!(node.propose(2), refused(Some(NodeId(3))));
    assert_eq!(node.ask(3, Request::Query(bytes::Bytes::new())), refused(Some(NodeId(3))));
    node.hear(2, append(2, position(0, 0), 0, Vec::new()));
    assert_eq!(node.propose(4), refused(Some(NodeId(2))));
    // While the node campaigns, it knows no leader to name.
    node.time_out();
    assert_eq!(node.propose(5), refused(None));
}

/// Case: rejection with a hint. A deposed leader rejects proposals that it had not appended. Appended ones may still
/// commit, so it reports their outcome as unknown.
#[test]
fn a_deposed_leader_tells_refused_and_unknown_apart() {
    let mut node = SingleReplica::leading(3, Limits::default());
    assert_eq!(node.propose(1), None);
    node.hear(3, append(2, position(0, 0), 0, Vec::new()));
    assert_eq!(node.answer(1), Some(Response::Unknown { leader: Some(NodeId(3)) }));
    let refused = Response::Rejected(Rejection::NotLeader { leader: Some(NodeId(3)) });
    assert_eq!(node.propose(2), Some(refused));
}
