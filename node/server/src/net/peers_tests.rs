//! Tests of which peers a node dials, and for how long.

use super::*;
use engine::engine::RoleName;
use engine::ids::{ClusterId, LogIndex, Term};
use engine::raft::{Body, Change, Step};
use engine::storage::Identity;

const START: Micros = Micros::from_secs(1);

fn address(node: u64) -> String {
    format!("10.0.0.{node}:7100")
}

fn founders() -> Vec<(NodeId, String)> {
    (1..=3).map(|node| (NodeId(node), address(node))).collect()
}

fn membership() -> Membership {
    Membership::founding(founders())
}

/// The peers of node 1 in a cluster of three.
fn peers() -> Peers {
    let identity = Identity::founder(ClusterId([1; 16]), GroupId(0), NodeId(1), founders());
    let mut peers = Peers::new(&NodeConfig::new(identity), &GivenAddresses::default(), START);
    peers.on_membership(START, &membership());
    peers
}

fn membership_after_steps(membership: &Membership, steps: Vec<Step>) -> Membership {
    let change = Change { steps, ..Change::default() };
    let next = membership.changed(&change).unwrap();
    if next.is_joint() { next.left().unwrap() } else { next }
}

fn status(leader: Option<u64>) -> Status {
    Status {
        node: NodeId(1),
        role: RoleName::Follower,
        term: Term(1),
        voted_for: None,
        leader: leader.map(NodeId),
        first_index: LogIndex(1),
        last_index: LogIndex(0),
        durable_index: LogIndex(0),
        commit_index: LogIndex(0),
        applied_index: LogIndex(0),
        membership: Membership::default(),
        membership_index: LogIndex(0),
        is_removed: false,
        is_fit: true,
        missing: 0,
        lost: 0,
        snapshot_index: LogIndex(0),
        followers: Vec::new(),
        transfer: None,
        sessions: 0,
        waiting_requests: 0,
        room: Default::default(),
    }
}

fn health(peers: &Peers, now: Micros, leader: Option<u64>) -> Vec<Health> {
    peers.view(now, &status(leader)).nodes.iter().map(|node| node.health).collect()
}

/// Connects to a node at its first candidate address, which it also advertises.
fn connect(peers: &mut Peers, node: u64) -> DialerId {
    let at = peers.peers[&NodeId(node)].places[0].clone();
    connect_at(peers, node, &at)
}

fn connect_at(peers: &mut Peers, node: u64, at: &str) -> DialerId {
    let peer = &peers.peers[&NodeId(node)];
    peer.outbound.reopen();
    let dialer = peer.dialer;
    peers.on_dialled(START, dialer, NodeId(node), dialled_addresses(at));
    dialer
}

fn dialled_addresses(at: &str) -> Option<DialledAddresses> {
    Some(DialledAddresses {
        at: at.to_owned(),
        own: Some(at.to_owned()),
        caller: None,
        all: Vec::new(),
    })
}

fn dialled_nodes(peers: &Peers) -> Vec<u64> {
    peers.peers.keys().map(|node| node.0).collect()
}

fn is_open(peers: &Peers, node: u64) -> bool {
    peers.peers[&NodeId(node)].outbound.is_open()
}

fn vote() -> Message {
    Message { term: Term(1), body: Body::VoteResponse { granted: true } }
}

#[test]
fn a_silent_leader_is_unreachable_while_a_connected_follower_is_not() {
    let mut peers = peers();
    let dialers: Vec<DialerId> = [2, 3].map(|node| connect(&mut peers, node)).to_vec();
    for node in [2, 3] {
        peers.on_heard(START, NodeId(node));
    }
    let later = START + Micros::from_millis(301);
    use Health::{Itself, Reachable, Unreachable};
    assert_eq!(health(&peers, START, Some(2)), [Itself, Reachable, Reachable]);
    assert_eq!(health(&peers, later, Some(2)), [Itself, Unreachable, Reachable]);
    assert_eq!(health(&peers, later, Some(1)), [Itself, Unreachable, Unreachable]);
    peers.on_dialled(START, dialers[1], NodeId(3), None);
    assert_eq!(health(&peers, later, Some(2)), [Itself, Unreachable, Unreachable]);
}

#[test]
fn a_connection_without_any_answer_is_cut_and_one_with_answers_is_kept() {
    let mut peers = peers();
    for node in [2, 3] {
        connect(&mut peers, node);
    }
    for tenth in 0..=21 {
        let now = START + Micros::from_millis(tenth * 100);
        peers.send(now, NodeId(2), &vote());
        peers.send(now, NodeId(3), &vote());
        peers.on_heard(now, NodeId(3));
    }
    assert!(!is_open(&peers, 2));
    assert!(is_open(&peers, 3));
}

#[test]
fn a_new_member_is_dialled_and_a_removed_one_until_its_grace_period_ends() {
    let mut peers = peers();
    connect(&mut peers, 3);
    let add = Step::Add { address: address(4), claim: None, is_joining: true };
    let next = membership_after_steps(&membership(), vec![add, Step::Remove(NodeId(3))]);
    peers.on_membership(START, &next);
    assert_eq!(dialled_nodes(&peers), [2, 3, 4]);
    let nodes = peers.view(START, &status(None)).nodes;
    assert_eq!(nodes.iter().map(|node| node.node.0).collect::<Vec<_>>(), [1, 2, 4]);

    // Another message to the removed node restarts the grace period.
    let later = START + Micros::from_secs(4);
    peers.send(later, NodeId(3), &vote());
    peers.expire(START + NON_MEMBER_GRACE);
    assert_eq!(dialled_nodes(&peers), [2, 3, 4]);
    assert_eq!(peers.next_expiry(), Some(later + NON_MEMBER_GRACE));
    peers.expire(later + NON_MEMBER_GRACE);
    assert_eq!(dialled_nodes(&peers), [2, 4]);

    // If the change of membership is undone, the removed node is dialled again.
    peers.on_membership(later, &membership());
    assert_eq!((dialled_nodes(&peers), peers.next_expiry().is_some()), (vec![2, 3, 4], true));
    peers.expire(later + NON_MEMBER_GRACE);
    assert_eq!((dialled_nodes(&peers), peers.next_expiry()), (vec![2, 3], None));
}

#[test]
fn a_moved_member_is_dialled_at_its_new_address_and_its_old_dialer_is_ignored() {
    let mut peers = peers();
    let old = connect(&mut peers, 3);
    let mut moved = founders();
    moved[2].1 = "10.0.0.9:7100".to_owned();
    peers.on_membership(START, &Membership::founding(moved));
    assert_eq!(peers.peers[&NodeId(3)].places, [&address(3), "10.0.0.9:7100"]);
    peers.on_dialled(START, old, NodeId(3), dialled_addresses(&address(3)));
    assert!(!peers.peers[&NodeId(3)].is_connected);
    connect_at(&mut peers, 3, "10.0.0.9:7100");
    peers.on_dialled(START, old, NodeId(3), None);
    assert!(peers.peers[&NodeId(3)].is_connected);
}

#[test]
fn a_non_member_is_dialled_only_when_there_is_a_message_for_it() {
    let mut peers = peers();
    peers.send(START, NodeId(8), &vote());
    peers.on_peer_connected(START, NodeId(4), address(4));
    assert_eq!(dialled_nodes(&peers), [2, 3], "nothing is sent to 4, and 8 is unknown");
    peers.send(START, NodeId(4), &vote());
    assert_eq!(dialled_nodes(&peers), [2, 3, 4]);
    connect(&mut peers, 4);
    peers.expire(START + NON_MEMBER_GRACE);
    assert_eq!(dialled_nodes(&peers), [2, 3]);
    // Once the node is a member, the same connection is kept without expiry.
    peers.send(START, NodeId(4), &vote());
    connect(&mut peers, 4);
    let add = Step::Add { address: address(4), claim: None, is_joining: true };
    peers.on_membership(START, &membership_after_steps(&membership(), vec![add]));
    assert_eq!(peers.next_expiry(), None);
    assert!(is_open(&peers, 4));
}

#[test]
fn the_non_member_table_is_bounded_and_excludes_members() {
    let mut peers = peers();
    peers.on_peer_connected(START, NodeId(2), "10.9.9.9:1".to_owned());
    peers.on_peer_connected(START, NodeId(1), "10.9.9.9:1".to_owned());
    assert!(peers.strangers.is_empty());
    for node in 0..2 * bounds::STRANGERS_MAX.get() as u64 {
        let now = START + Micros(node);
        peers.on_peer_connected(now, NodeId(100 + node), address(1));
        peers.send(now, NodeId(100 + node), &vote());
    }
    assert_eq!(peers.strangers.len(), bounds::STRANGERS_MAX.get());
    assert!(!peers.strangers.contains_key(&NodeId(100)), "the oldest are forgotten");
    assert_eq!(dialled_nodes(&peers).len(), 2 + bounds::STRANGERS_MAX.get());
}
