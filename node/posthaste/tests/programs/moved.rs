//! Address changes: of one member, of all at once, by an operator's command, and copies that only look like a move.

use crate::support::{Cluster, PATIENCE, Process, complaint, free_addresses, posthaste, run};
use crate::{Promised, assert_kept, block_on, enqueue, receive_all, settle};
use client::{Client, Options};
use engine::ids::NodeId;
use std::process::Command;
use std::time::Instant;

/// Waits until the membership has these addresses.
async fn wait_for_addresses(client: &Client, expected: &[String]) {
    let start = Instant::now();
    loop {
        let members = client.members().await.unwrap();
        let members = members.membership.members().iter();
        let found: Vec<String> = members.map(|member| member.address.clone()).collect();
        if found == expected {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "{found:?} and not {expected:?}");
    }
}

/// The flags that say where members are.
fn list(addresses: &[String]) -> Vec<String> {
    (1..).zip(addresses).map(|(node, address)| format!("--member={node}={address}")).collect()
}

fn start(cluster: &mut Cluster, node: u64, flags: &[String]) {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    cluster.start_node(NodeId(node), &flags);
}

#[test]
fn a_member_under_another_address_goes_on_while_the_others_serve() {
    block_on(async {
        let mut cluster = Cluster::start(3, &[]);
        let client = cluster.connect().await;
        let leader = cluster.leader(&client).await;
        let mut promised = Promised::new();
        let mut underway = enqueue(&client, 900).await;
        // First a follower, then the original leader.
        for node in [NodeId(leader.0 % 3 + 1), leader] {
            let at = usize::try_from(node.0).unwrap() - 1;
            settle(&mut underway, 200, &mut promised).await;
            cluster.kill(node);
            cluster.addresses[at] = free_addresses(1).remove(0);
            let address = cluster.addresses[at].clone();
            cluster.start_node(node, &["--address", &address]);
            settle(&mut underway, 200, &mut promised).await;
            wait_for_addresses(&client, &cluster.addresses).await;

            // The node remembers its new address.
            cluster.kill(node);
            cluster.start_node(node, &[]);
            cluster.process(node).wait_for_line(&format!("listening on {address}"));
        }
        settle(&mut underway, 100, &mut promised).await;
        assert_kept(&promised, &receive_all(&client).await);
    });
}

#[test]
fn three_that_have_all_moved_find_each_other_and_nothing_is_lost() {
    block_on(async {
        let mut cluster = Cluster::start(3, &[]);
        let second = free_addresses(3);
        let third = free_addresses(3);
        let all = [&cluster.addresses[..], &second, &third].concat();
        let options =
            Options { cluster: Some(cluster.id), timeout: PATIENCE, ..Options::default() };
        let client = Client::connect(&all, options).await.unwrap();
        let mut promised = Promised::new();
        let mut underway = enqueue(&client, 900).await;
        settle(&mut underway, 300, &mut promised).await;

        cluster.kill_all();
        (1..=3).for_each(|node| start(&mut cluster, node, &list(&second)));
        settle(&mut underway, 300, &mut promised).await;
        wait_for_addresses(&client, &second).await;

        // Each node is given only its own address and that of the next node.
        cluster.kill_all();
        for node in 1..=3 {
            let next = node % 3 + 1;
            let own = format!("--address={}", third[node - 1]);
            let other = format!("--member={next}={}", third[next - 1]);
            start(&mut cluster, node as u64, &[own, other]);
        }
        settle(&mut underway, 300, &mut promised).await;
        wait_for_addresses(&client, &third).await;

        // Rotate: each node takes the former address of the next.
        cluster.kill_all();
        let turned = [&third[1..], &third[..1]].concat();
        (1..=3).for_each(|node| start(&mut cluster, node, &list(&turned)));
        wait_for_addresses(&client, &turned).await;
        assert_kept(&promised, &receive_all(&client).await);
    });
}

#[test]
fn an_operator_can_say_where_a_member_is() {
    block_on(async {
        let mut cluster = Cluster::start(3, &[]);
        let client = cluster.connect().await;
        let leader = cluster.leader(&client).await;
        let node = NodeId(leader.0 % 3 + 1);
        let at = usize::try_from(node.0).unwrap() - 1;
        let [old, new] = [cluster.addresses[at].clone(), free_addresses(1).remove(0)];
        let nodes = cluster.addresses.join(",");
        let move_to = |address: &str| {
            posthaste(&["--nodes", &nodes, "members", "move", &node.to_string(), address])
        };
        let taken = move_to(&cluster.addresses[(at + 1) % 3]);
        assert!(complaint(&taken).contains("is the address of node"), "{}", complaint(&taken));
        let nobody = posthaste(&["--nodes", &nodes, "members", "move", "9", &new]);
        assert!(complaint(&nobody).contains("node 9 is not a member"), "{}", complaint(&nobody));

        let moved = move_to(&new);
        assert!(moved.status.success(), "{}", complaint(&moved));
        cluster.addresses[at] = new.clone();
        // The node learns of the move at its old address, and uses the new one after a restart.
        cluster.process(node).wait_for_line(&format!("the cluster has this node at {new} now"));
        cluster.kill(node);
        cluster.start_node(node, &[]);
        cluster.process(node).wait_for_line(&format!("listening on {new}"));
        let mut promised = Promised::new();
        settle(&mut enqueue(&client, 100).await, 100, &mut promised).await;
        wait_for_addresses(&client, &cluster.addresses).await;
        assert!(!cluster.addresses.contains(&old));
        assert_kept(&promised, &receive_all(&client).await);
    });
}

#[test]
fn a_copy_of_a_directory_does_not_take_the_place_of_the_node_that_runs() {
    block_on(async {
        let mut cluster = Cluster::start(3, &[]);
        let client = cluster.connect().await;
        let leader = cluster.leader(&client).await;
        let node = NodeId(leader.0 % 3 + 1);
        cluster.kill(node);
        let (data, copy) = (cluster.data(node), cluster.data(NodeId(9)));
        assert!(Command::new("cp").args(["-r", &data, &copy]).status().unwrap().success());
        cluster.start_node(node, &[]);
        // Wait for the disconnect first, to skip the "connected" line from before the restart.
        cluster.process(leader).wait_for_line(&format!("disconnected peer={node} "));
        cluster.process(leader).wait_for_line(&format!(" connected peer={node} "));
        let elsewhere = free_addresses(1).remove(0);
        let twin = Process::start(&["start", "--data", &copy], &["--address", &elsewhere]);
        let line = cluster.process(leader).wait_for_line("runs TWICE");
        assert!(line.contains(&cluster.addresses[usize::try_from(node.0).unwrap() - 1]), "{line}");
        assert!(line.contains(&elsewhere), "{line}");
        let line = twin.wait_for_line("no other member has called this node");
        assert!(line.contains("this is a copy of its data directory"), "{line}");
        wait_for_addresses(&client, &cluster.addresses).await;
    });
}

#[test]
fn wrong_addresses_are_refused_with_what_to_do() {
    let cluster = Cluster::init(3);
    let data = cluster.data(NodeId(2));
    let refused = |flags: &[&str]| {
        let output = run(&[&["start", "--data", &data], flags].concat());
        assert_eq!(output.status.code(), Some(1));
        complaint(&output)
    };
    let first = format!("--member=1={}", cluster.addresses[0]);
    let taken = refused(&[&first, "--address", &cluster.addresses[0]]);
    assert!(taken.contains("but --member has node 1 at"), "{taken}");
    let elsewhere = format!("--address={}", free_addresses(1)[0]);
    let output = run(&["start", "--data", &cluster.data(NodeId(8)), &elsewhere]);
    let nothing = complaint(&output);
    assert!(nothing.contains("there is no node in"), "{nothing}");
}
