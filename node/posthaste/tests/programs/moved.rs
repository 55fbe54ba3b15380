//! Address changes: of one member, of all at once, by an operator's command, and copied data directories that must not
//! be mistaken for a moved node.

use crate::Sends;
use crate::support::{
    Cluster, TEST_TIMEOUT, assert_contains, connect_to, free_addresses, member_flags, posthaste,
    run, stderr_of, stderr_of_failure, stdout_of_success,
};
use client::Client;
use engine::ids::NodeId;
use std::process::Command;
use std::time::Instant;

/// Waits until the membership has these addresses.
async fn wait_for_addresses(client: &Client, expected: &[String]) {
    let start = Instant::now();
    loop {
        let members = client.admin().members().await.unwrap();
        let members = members.membership.members().iter();
        let found: Vec<String> = members.map(|member| member.address.clone()).collect();
        if found == expected {
            return;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "{found:?} and not {expected:?}");
    }
}

fn start(cluster: &mut Cluster, node: u64, flags: &[String]) {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    cluster.start_node(NodeId(node), &flags);
}

#[tokio::test]
async fn a_member_restarts_at_a_new_address_while_the_others_serve() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let mut sends = Sends::begin(&client, 900, 0).await;
    // Move a follower first, then the original leader.
    for node in [NodeId(leader.0 % 3 + 1), leader] {
        let at = usize::try_from(node.0).unwrap() - 1;
        sends.settle(200).await;
        cluster.kill(node);
        cluster.addresses[at] = free_addresses(1).remove(0);
        let address = cluster.addresses[at].clone();
        cluster.start_node(node, &["--address", &address]);
        sends.settle(200).await;
        wait_for_addresses(&client, &cluster.addresses).await;

        // The node remembers its new address.
        cluster.kill(node);
        cluster.start_node(node, &[]);
        cluster.process(node).wait_for_line(&format!("listening on {address}"));
    }
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn three_nodes_that_all_change_address_find_each_other_and_lose_nothing() {
    let mut cluster = Cluster::start(3, &[]);
    let second = free_addresses(3);
    let third = free_addresses(3);
    let all = [&cluster.addresses[..], &second, &third].concat();
    let client = connect_to(&all, Some(cluster.id)).await;
    let mut sends = Sends::begin(&client, 900, 300).await;

    cluster.kill_all();
    (1..=3).for_each(|node| start(&mut cluster, node, &member_flags(&second)));
    sends.settle(300).await;
    wait_for_addresses(&client, &second).await;

    // Each node is given only its own address and that of the next node.
    cluster.kill_all();
    for node in 1..=3 {
        let next = node % 3 + 1;
        let own = format!("--address={}", third[node - 1]);
        let other = format!("--member={next}={}", third[next - 1]);
        start(&mut cluster, node as u64, &[own, other]);
    }
    sends.settle(300).await;
    wait_for_addresses(&client, &third).await;

    // Rotate: each node takes the former address of the next.
    cluster.kill_all();
    let turned = [&third[1..], &third[..1]].concat();
    (1..=3).for_each(|node| start(&mut cluster, node, &member_flags(&turned)));
    wait_for_addresses(&client, &turned).await;
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn an_operator_can_set_a_members_address() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let node = NodeId(leader.0 % 3 + 1);
    let at = usize::try_from(node.0).unwrap() - 1;
    let [old, new] = [cluster.addresses[at].clone(), free_addresses(1).remove(0)];
    let nodes = cluster.addresses.join(",");
    let move_to = |address: &str| {
        posthaste(&["--nodes", &nodes, "members", "move", &node.to_string(), address])
    };
    assert_contains(
        &stderr_of(&move_to(&cluster.addresses[(at + 1) % 3])),
        "is the address of node",
    );
    let nobody = posthaste(&["--nodes", &nodes, "members", "move", "9", &new]);
    assert_contains(&stderr_of(&nobody), "node 9 is not a member");

    stdout_of_success(&move_to(&new));
    cluster.addresses[at] = new.clone();
    // The node learns of the move at its old address, and uses the new one after a restart.
    cluster.process(node).wait_for_line(&format!("address in the cluster has changed to {new}"));
    cluster.kill(node);
    cluster.start_node(node, &[]);
    cluster.process(node).wait_for_line(&format!("listening on {new}"));
    let sends = Sends::begin(&client, 100, 100).await;
    wait_for_addresses(&client, &cluster.addresses).await;
    assert!(!cluster.addresses.contains(&old));
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_copy_of_a_directory_does_not_take_the_place_of_the_node_that_runs() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let node = NodeId(leader.0 % 3 + 1);
    cluster.process(leader).wait_for_line(&format!(" connected peer={node} "));
    cluster.kill(node);
    let (data, copy) = (cluster.data(node), cluster.data(NodeId(9)));
    assert!(Command::new("cp").args(["-r", &data, &copy]).status().unwrap().success());
    cluster.start_node(node, &[]);
    cluster.process(leader).wait_for_line(&format!("disconnected peer={node} "));
    cluster.process(leader).wait_for_line(&format!(" connected peer={node} "));
    let elsewhere = free_addresses(1).remove(0);
    let log = stderr_of_failure(1, &run(&["start", "--data", &copy, "--address", &elsewhere]));
    assert_contains(&log, "this data directory is a copy");
    assert_contains(&log, &cluster.addresses[usize::try_from(node.0).unwrap() - 1]);
    assert_contains(
        &cluster.process(node).wait_for_line("refused a copy of this node"),
        &elsewhere,
    );
    wait_for_addresses(&client, &cluster.addresses).await;
}

#[test]
fn wrong_addresses_are_refused_with_what_to_do() {
    let cluster = Cluster::init(3);
    let data = cluster.data(NodeId(2));
    let refused =
        |flags: &[&str]| stderr_of_failure(1, &run(&[&["start", "--data", &data], flags].concat()));
    let first = format!("--member=1={}", cluster.addresses[0]);
    let taken = refused(&[&first, "--address", &cluster.addresses[0]]);
    assert_contains(&taken, "but --member has node 1 at");
    let elsewhere = format!("--address={}", free_addresses(1)[0]);
    let nothing = stderr_of(&run(&["start", "--data", &cluster.data(NodeId(8)), &elsewhere]));
    assert_contains(&nothing, "there is no node in");
}
