//! Address changes: the leader records them in the membership, automatically or on request.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::agreement::LEVEL_MAX;
use engine::api::{Ask, AskError, Rejection, Response, Token};
use engine::ids::NodeId;
use engine::raft::{Change, ChangeError, ChangeRequest, Step};
use engine::replica::driver::Input;
use engine::time::Micros;
use tests::cluster::Cluster;

fn to(node: u64, address: &str) -> Ask {
    Ask::Move { node: NodeId(node), address: address.to_owned() }
}

/// All members' addresses, as `node` knows them.
fn addresses(cluster: &Cluster, node: u64) -> Vec<String> {
    let membership = cluster.status(node).membership;
    membership.members().iter().map(|member| member.address.clone()).collect()
}

fn wait_for(cluster: &mut Cluster, expected: &[&str]) {
    cluster
        .run_until("all know", |cluster| (1..=3).all(|node| addresses(cluster, node) == expected));
}

/// For one second, tells every replica that these members were discovered at these addresses.
fn find(cluster: &mut Cluster, places: &[(u64, &str)]) {
    let places: Vec<_> =
        places.iter().map(|(node, place)| (NodeId(*node), (*place).to_owned())).collect();
    let until = cluster.nodes.elapsed() + Micros::from_secs(1);
    while cluster.nodes.elapsed() < until {
        (1..=3).for_each(|node| cluster.member(node).replica.note_places(places.clone()));
        cluster.pass();
    }
}

#[test]
fn a_leader_puts_right_where_members_are_and_machines_may_change_places() {
    let mut cluster = Cluster::new(1);
    find(&mut cluster, &[(1, "node2:7000"), (2, "node3:7000"), (3, "node1:7000")]);
    wait_for(&mut cluster, &["node2:7000", "node3:7000", "node1:7000"]);
    let before = cluster.status(1).last_index;

    // Node 2 is at node 1's last address, node 1's new address is unknown, and node 3 is at a new one.
    find(&mut cluster, &[(2, "node2:7000"), (3, "c:7000")]);
    wait_for(&mut cluster, &["node2:7000", "node3:7000", "c:7000"]);
    assert_eq!(cluster.status(1).last_index, before.next(), "one entry is enough");
    find(&mut cluster, &[(1, "a:7000"), (2, "node2:7000")]);
    wait_for(&mut cluster, &["a:7000", "node2:7000", "c:7000"]);
    cluster.send(1..=3);
    cluster.take_all(1..=3);
}

#[test]
fn a_move_that_makes_no_sense_is_refused_with_the_reason() {
    let mut cluster = Cluster::new(2);
    cluster.raise_level(LEVEL_MAX);
    let mut refused = |ask: &Ask| match cluster.agree(ask).unwrap_err() {
        AskError::Rejected(Rejection::Change(error)) => error,
        other => panic!("{other}"),
    };
    let (address, node) = ("node3:7000".to_owned(), NodeId(3));
    assert_eq!(refused(&to(2, &address)), ChangeError::AddressTaken { address, node });
    assert_eq!(refused(&to(7, "g:7000")), ChangeError::Unknown { node: NodeId(7) });
    let empty = cluster.agree(&to(2, "")).unwrap_err().to_string();
    assert!(empty.contains("it must be 1 to 300"), "{empty}");
    // Repeating an address change is neither a change nor an error.
    for _ in 0..2 {
        assert!(matches!(cluster.agree(&to(2, "b:7000")), Ok(Response::Changed { .. })));
    }
    wait_for(&mut cluster, &["node1:7000", "b:7000", "node3:7000"]);
}

/// A change of voters waits for a member that is unreachable until its new address is known.
#[test]
fn a_change_that_waits_for_a_member_which_has_moved_goes_on_when_that_is_said() {
    let mut cluster = Cluster::new(3);
    cluster.raise_level(LEVEL_MAX);
    let leader = cluster.leader().unwrap();
    let [gone, moved] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.nodes.cut_off.extend([gone, moved].map(NodeId));
    let change = Change { steps: vec![Step::Remove(NodeId(gone))], ..Change::default() };
    let request = engine::api::Request::Change(ChangeRequest::Change(change));
    cluster.nodes.responses.clear();
    cluster.step(leader, Input::Request { token: Token(1), who: None, request });
    assert!(cluster.status(leader).membership.is_joint());
    let host = cluster.member(leader);
    host.replica.ask(host.now, Token(2), &to(moved, "m:7000")).unwrap();
    let member = cluster.status(leader).membership.member(NodeId(moved)).unwrap().clone();
    assert_eq!(member.address, "m:7000", "it counts at once, and the member is called there");

    cluster.nodes.cut_off.remove(&NodeId(moved));
    cluster.run_until("both are done", |cluster| cluster.nodes.responses.len() == 2);
    for (token, answer) in &cluster.nodes.responses {
        assert!(matches!(answer, Response::Changed { .. }), "{token:?} {answer:?}");
    }
    assert_eq!(cluster.status(leader).membership.incoming().len(), 2);
}
