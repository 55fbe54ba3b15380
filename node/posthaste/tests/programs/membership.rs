//! Nodes that join, leave, are replaced and come back, as operators do it.

use crate::support::{
    Cluster, Process, TEST_TIMEOUT, assert_contains, command, created_cluster_id, free_addresses,
    member_flags, parse_json_lines, posthaste, run, stderr_of_failure, stdout_of_success, until,
    wait_for_feature_level, wait_for_view,
};
use crate::{Sends, receive_all};
use bytes::BytesMut;
use client::admin::{Changed, MemberRole};
use client::{CallError, Client, ReadFrom, Rejected};
use engine::api::AskError;
use engine::ids::{ClusterId, GroupId, LogIndex, NodeId};
use engine::raft::{Change, ChangeError, ChangeRequest, Leave, Step};
use engine::storage::{Identity, Store};
use engine::wire::client::{Caller, Hello};
use engine::wire::operator::{
    AdminRequest, AdminResponse, is_admin_response, read_admin_response, write_question,
};
use engine::wire::{self, TailCheck};
use node::DiskPort;
use node::claims::read_or_make_claim;
use node::disk::FileDisk;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) async fn change(client: &Client, steps: &[Step]) -> Result<Changed, CallError> {
    let change = Change { steps: steps.to_vec(), ..Change::default() };
    client.admin().change_membership(ChangeRequest::Change(change)).await
}

/// Makes a change, and waits until the nodes that it promotes have caught up.
async fn change_once_caught_up(client: &Client, steps: &[Step]) -> Changed {
    let start = Instant::now();
    loop {
        match change(client, steps).await {
            Err(CallError::Rejected(Rejected::Change(ChangeError::NotCaughtUp { .. }))) => {
                assert!(start.elapsed() < TEST_TIMEOUT, "it never catches up");
            }
            changed => return changed.unwrap(),
        }
    }
}

fn voters(changed: &Changed) -> Vec<u64> {
    changed.membership.incoming().iter().map(|node| node.0).collect()
}

#[tokio::test]
async fn a_cluster_grows_from_one_to_three_under_load_and_survives_its_founder() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let mut sends = Sends::begin(&client, 900, 100).await;
    assert_eq!(cluster.join(), NodeId(2));
    sends.settle(300).await;
    assert_eq!(cluster.join(), NodeId(3));
    let members = client.admin().members().await.unwrap();
    assert_eq!(members.membership.incoming(), [NodeId(1), NodeId(2), NodeId(3)]);
    sends.enqueue(100).await;
    cluster.kill(NodeId(1));
    sends.settle(600).await;
    cluster.start_node(NodeId(1), &[]);
    // Joined nodes recover their membership from their own logs.
    cluster.kill(NodeId(2));
    cluster.kill(NodeId(3));
    for node in [2, 3] {
        cluster.start_node(NodeId(node), &[]);
    }
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_removed_node_reports_its_removal_also_after_a_restart() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let gone = (1..=3).map(NodeId).find(|node| *node != leader).unwrap();
    let changed = change(&client, &[Step::Remove(gone)]).await.unwrap();
    assert_eq!(changed.membership.members().len(), 2);
    let line = format!("node {gone} WAS REMOVED from the cluster");
    cluster.process(gone).wait_for_line(&line);
    let sends = Sends::begin(&client, 100, 100).await;

    // Removal is idempotent, and the node's number is never reused.
    change(&client, &[Step::Remove(gone)]).await.unwrap();
    let error = change(&client, &[Step::Promote(gone)]).await.unwrap_err();
    assert_eq!(error, CallError::Rejected(Rejected::Change(ChangeError::Removed { node: gone })));

    assert!(cluster.process(gone).terminate().success());
    cluster.restart_removed(gone);
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_node_that_was_down_when_it_was_removed_is_told_by_the_others() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let gone = (1..=3).map(NodeId).find(|node| *node != leader).unwrap();
    cluster.kill(gone);
    change(&client, &[Step::Remove(gone)]).await.unwrap();
    cluster.restart_removed(gone);
    assert_eq!(client.admin().members().await.unwrap().leader, leader, "nobody was disturbed");
}

#[tokio::test]
async fn a_dead_node_is_replaced_in_one_change() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let mut sends = Sends::begin(&client, 300, 300).await;
    let dead = (1..=3).map(NodeId).find(|node| *node != leader).unwrap();
    cluster.kill(dead);
    let new = cluster.begin_to_join(&["--learner"]);
    cluster.process(new).wait_for_line("caught up: node 4 is a learner");
    let steps = [Step::Promote(new), Step::Remove(dead)];
    let changed = change_once_caught_up(&client, &steps).await;
    let expected: Vec<u64> = (1..=4).filter(|node| *node != dead.0).collect();
    assert_eq!(voters(&changed), expected);
    assert_eq!(changed.membership.members().len(), 3);
    sends.enqueue(100).await.settle(100).await;
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_removed_leader_transfers_leadership_and_stops_participating() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let mut sends = Sends::begin(&client, 600, 200).await;
    let changed = change(&client, &[Step::Remove(leader)]).await.unwrap();
    assert!(!voters(&changed).contains(&leader.0));
    cluster.process(leader).wait_for_line("WAS REMOVED from the cluster");
    sends.settle(400).await;
    assert_ne!(client.admin().members().await.unwrap().leader, leader);
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_wiped_node_cannot_rejoin_under_its_old_id_and_is_told_how_to_rejoin() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let node = cluster.join();
    let third = cluster.join();
    cluster.kill(node);
    std::fs::remove_dir_all(cluster.data(node)).unwrap();
    assert_contains(
        &stderr_of_failure(1, &run(&cluster.join_arguments(node))),
        "posthaste members remove 2",
    );

    change(&client, &[Step::Remove(node)]).await.unwrap();
    // Joins as a new node, with the data directory and directory id of the failed attempt.
    let back = NodeId(third.0 + 1);
    cluster.join_as(node, back);
    let members = client.admin().members().await.unwrap();
    let expected = [NodeId(1), third, back];
    assert_eq!(members.membership.incoming(), expected);
}

/// Wipes a founder's directory and initialises it again, like a script that runs `posthasted init` at every boot. The
/// node must be refused.
fn assert_wiped_founder_is_refused(cluster: &mut Cluster, node: NodeId) {
    std::fs::remove_dir_all(cluster.data(node)).unwrap();
    cluster.init_node(node, &cluster.id.to_string());
    assert_reinitialised_founder_exits(cluster, node);
}

/// Starts a re-initialised founder, which must exit and explain why.
fn assert_reinitialised_founder_exits(cluster: &mut Cluster, node: NodeId) {
    cluster.start_node(node, &[]);
    let told = cluster.process(node).wait_for_line("another data directory, according to");
    assert_contains(&told, &format!("posthaste members remove {node}"));
    assert_contains(&told, "posthasted join");
    assert_eq!(cluster.process(node).wait().code(), Some(1));
}

#[tokio::test]
async fn a_founder_that_was_wiped_and_initialised_again_is_refused_and_can_come_back_as_a_new_node()
{
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let sends = Sends::begin(&client, 100, 100).await;
    let first = cluster.leader(&client).await;
    let [wiped, next] = [1, 2].map(|by| NodeId((first.0 - 1 + by) % 3 + 1));
    cluster.kill(wiped);
    assert_wiped_founder_is_refused(&mut cluster, wiped);

    // Repeat the check with a new leader that has never heard from the node in its term, and with members that were
    // restarted since they last saw it.
    client.admin().transfer(Some(next)).await.unwrap();
    for node in [first, next] {
        cluster.kill(node);
        cluster.start_node(node, &[]);
    }
    assert_wiped_founder_is_refused(&mut cluster, wiped);

    change(&client, &[Step::Remove(wiped)]).await.unwrap();
    std::fs::remove_dir_all(cluster.data(wiped)).unwrap();
    cluster.join_as(wiped, NodeId(4));
    let members = client.admin().members().await.unwrap();
    let mut expected = [first, next, NodeId(4)];
    expected.sort_unstable();
    assert_eq!(members.membership.incoming(), expected);
    sends.assert_acknowledged_are_delivered(&client).await;
}

/// If re-initialised, the only founding node would form a cluster of its own and contact nobody. So `posthasted init`
/// refuses; if the directory exists anyway, the other members tell the node to stop.
#[tokio::test]
async fn a_wiped_sole_founder_is_refused_by_init_and_stopped_by_the_other_members() {
    let mut cluster = Cluster::start(1, &[]);
    let (second, third) = (cluster.join(), cluster.join());
    cluster.kill(NodeId(1));
    let (data, id) = (cluster.data(NodeId(1)), cluster.id.to_string());
    std::fs::remove_dir_all(&data).unwrap();
    let member = format!("--member=1={}", cluster.addresses[0]);
    let output = run(&["init", "--data", &data, "--cluster", &id, "--node", "1", &member]);
    assert_contains(&stderr_of_failure(1, &output), "run `posthasted join`");
    assert!(!Path::new(&data).exists(), "nothing was made");

    create_directory_bypassing_init(
        Path::new(&data),
        &id,
        NodeId(1),
        cluster.addresses[..1].to_vec(),
    );
    assert_reinitialised_founder_exits(&mut cluster, NodeId(1));
    let client = cluster.connect().await;
    let members = client.admin().members().await.unwrap();
    assert_eq!(members.membership.incoming(), [NodeId(1), second, third]);
}

#[tokio::test]
async fn founding_nodes_can_be_initialised_long_after_the_cluster_has_started() {
    let mut cluster = Cluster::init(3);
    cluster.start_node(NodeId(1), &[]);
    cluster.start_node(NodeId(2), &[]);
    let client = cluster.connect().await;
    let mut sends = Sends::new(&client);
    sends.enqueue(100).await.settle(100).await;
    // Node 3 is initialised only now, like a machine that is set up after the cluster has started.
    std::fs::remove_dir_all(cluster.data(NodeId(3))).unwrap();
    cluster.init_node(NodeId(3), &cluster.id.to_string());
    cluster.start_node(NodeId(3), &[]);
    wait_for_feature_level(&client).await;
    let leader = cluster.leader(&client).await;
    cluster.kill(NodeId(3 - leader.0));
    sends.enqueue(100).await.settle(100).await;
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_node_killed_while_joining_resumes_with_the_same_node_id() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let address = free_addresses(1).remove(0);
    let node = cluster.add_node_slot(address.clone());
    // The state of a node killed in mid-join: it has a directory id and has asked to be added.
    let data = cluster.data(node);
    std::fs::create_dir(&data).unwrap();
    let claim = Some(read_or_make_claim(Path::new(&data), &address).unwrap());
    change(&client, &[Step::Add { address, claim, is_joining: false }]).await.unwrap();
    cluster.join_again(node, &["--learner"]);
    cluster.process(node).wait_for_line("caught up: node 2 is a learner");
    assert_eq!(client.admin().members().await.unwrap().list.len(), 2);
    let learner = client.reader(ReadFrom::Stale).list().await.unwrap();
    assert_eq!(learner.value.len(), 0);
}

/// The node reaches the cluster, but the cluster cannot reach it: as a voter it would count towards the quorum and
/// never answer.
#[tokio::test]
async fn an_unreachable_joining_node_is_not_promoted_and_the_member_list_shows_why() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let node = cluster.begin_to_join(&["--listen", &free_addresses(1)[0]]);
    let why = format!("it has not answered at {}", cluster.addresses[1]);
    let start = Instant::now();
    let members = loop {
        let members = client.admin().members().await.unwrap();
        let words = members.under_way().expect("it joins");
        if words.contains(&why) {
            break members;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "{words}");
    };
    assert_eq!(members.member(node).unwrap().role, MemberRole::Joining);
    assert_eq!(members.membership.incoming(), [NodeId(1)]);
    // An operator cannot promote the unreachable node either.
    let refused = change(&client, &[Step::Promote(node)]).await.unwrap_err();
    let is_behind = matches!(
        refused,
        CallError::Rejected(Rejected::Change(ChangeError::NotCaughtUp { matched: 0, .. }))
    );
    assert!(is_behind, "{refused}");
    Sends::begin(&client, 100, 100).await;
}

#[tokio::test]
async fn join_reports_no_promotion_while_the_configuration_is_joint() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let node = cluster.join();
    let change = Change { steps: vec![Step::Demote(NodeId(1))], leave: Leave::Explicit };
    client.admin().change_membership(ChangeRequest::Change(change)).await.unwrap();
    cluster.kill(node);
    let joining = Process::start(&cluster.join_arguments(node), &[]);
    joining.wait_for_line("joining: the voters change from 1, 2 to 2");
    // The restart may have caused an election, and a new leader refuses changes at first.
    until("the change has ended", async || {
        let _refused = client.admin().change_membership(ChangeRequest::Leave).await;
        !client.admin().members().await.unwrap().membership.is_joint()
    })
    .await;
    joining.wait_for_line("promoted: node 2 ");
}

#[tokio::test]
async fn a_reserved_node_id_goes_to_the_first_node_that_joins() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let address = free_addresses(1).remove(0);
    let add = Step::Add { address: address.clone(), claim: None, is_joining: true };
    let changed = change(&client, &[add]).await.unwrap();
    assert_eq!(changed.at_address(&address).unwrap().node, NodeId(2));
    cluster.join_at(address);
    let members = client.admin().members().await.unwrap();
    assert_eq!(members.membership.incoming(), [NodeId(1), NodeId(2)]);
}

/// Sends and receives until the start of the node's log has been purged.
async fn send_until_log_is_purged(client: &Client, node: NodeId) {
    let start = Instant::now();
    while client.admin().status(node).await.unwrap().first_index <= LogIndex(1) {
        for _ in 0..20 {
            client
                .queue(crate::QUEUE)
                .send(vec![7; 500_000].into(), Default::default())
                .await
                .unwrap();
        }
        receive_all(client).await;
        assert!(start.elapsed() < TEST_TIMEOUT, "the log is never cut");
    }
}

#[tokio::test]
async fn a_node_that_joins_after_a_log_purge_gets_a_snapshot_and_becomes_a_voter() {
    // Flags that expire message ids and purge the log early.
    let flags = ["--snapshot-log-bytes=1MiB", "--segment-bytes-max=20MiB", "--dedup-window=1s"];
    let (mut cluster, client) = Cluster::with_client(1, &flags).await;
    send_until_log_is_purged(&client, NodeId(1)).await;
    let sends = Sends::begin(&client, 300, 300).await;
    for node in [2, 3].map(NodeId) {
        assert_eq!(cluster.begin_to_join(&flags), node);
        cluster.process(node).wait_for_line("installed a snapshot");
        cluster.process(node).wait_for_line(&format!("promoted: node {node} "));
    }
    cluster.kill(NodeId(1));
    // Use a new client: with this test's short deduplication window, the first client's session expires after a second.
    let client = cluster.connect().await;
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn a_leader_that_is_told_to_stop_hands_over_without_an_election_timeout() {
    let timeout = Duration::from_secs(2);
    let (mut cluster, client, leader) = Cluster::with_leader(&["--election-timeout", "2s"]).await;
    let sends = Sends::begin(&client, 600, 200).await;
    let before = Instant::now();
    assert!(cluster.process(leader).terminate().success());
    wait_for_view(&client, |view| view.leader.is_some_and(|now| now != leader)).await;
    let elapsed = before.elapsed();
    assert!(elapsed < timeout, "{elapsed:?}: no follower would have campaigned by itself yet");
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn leadership_goes_where_the_operator_wants_it() {
    let (_cluster, client, leader) = Cluster::with_leader(&[]).await;
    for to in (1..=3).map(NodeId).filter(|node| *node != leader) {
        assert_eq!(client.admin().transfer(Some(to)).await.unwrap(), to);
    }
    assert!(client.admin().transfer(Some(NodeId(9))).await.is_err());
    for from in [ReadFrom::Leader, ReadFrom::Anywhere, ReadFrom::Stale] {
        assert_eq!(client.reader(from).list().await.unwrap().value.len(), 0);
    }
}

#[test]
fn a_cluster_id_cannot_be_reused_with_a_different_member_list() {
    let addresses = free_addresses(3);
    let home = tempfile::tempdir().unwrap();
    let init = |node: u64, cluster: &str, members: &[usize]| {
        let data = home.path().join(format!("{node}-{}", members.len()));
        let (node, flags) = (node.to_string(), member_flags(&addresses));
        let mut init = command(&["init", "--cluster", cluster, "--node", &node, "--data"]);
        init.arg(data).args(members.iter().map(|member| &flags[member - 1])).output().unwrap()
    };
    let id = &created_cluster_id(&init(1, "new", &[1, 2, 3])).to_string();
    let said = stderr_of_failure(1, &init(2, id, &[1, 2]));
    assert_contains(&said, &format!("are not the initial members of cluster {id}"));
    assert!(init(2, id, &[3, 2, 1]).status.success());

    // If a directory with the wrong member list is created without `init`, its node refuses to start.
    let data = home.path().join("forged");
    create_directory_bypassing_init(&data, id, NodeId(2), addresses[..2].to_vec());
    let output = run(&["start", "--data", data.to_str().unwrap()]);
    assert_contains(&stderr_of_failure(1, &output), "are not the initial members");
}

/// Creates a founder's directory that `posthasted init` would refuse to create.
fn create_directory_bypassing_init(
    data: &Path,
    cluster: &str,
    node: NodeId,
    addresses: Vec<String>,
) {
    let members = (1..).map(NodeId).zip(addresses).collect();
    let cluster = ClusterId(uuid::Uuid::parse_str(cluster).unwrap().into_bytes());
    let identity = Identity::founder(cluster, GroupId(0), node, members);
    let mut disk = FileDisk::create(data).unwrap();
    Store::format(disk.recovery(), &identity).unwrap();
}

/// Sends an operator request directly to one node.
fn ask_node(address: &str, question: &AdminRequest) -> AdminResponse {
    let mut stream = TcpStream::connect(address).unwrap();
    let mut bytes = BytesMut::new();
    let hello = Hello::new(Caller::Client { cluster: None });
    wire::write_frame(&mut bytes, &hello, &[], TailCheck::Frame);
    write_question(&mut bytes, 1, question);
    stream.write_all(&bytes).unwrap();
    bytes.clear();
    loop {
        while let Some(frame) = wire::take_frame(&mut bytes).unwrap() {
            if is_admin_response(&frame) {
                return read_admin_response(&frame).unwrap().1;
            }
        }
        let mut piece = [0; 4_096];
        let count = stream.read(&mut piece).unwrap();
        assert!(count > 0, "the node has closed the connection");
        bytes.extend_from_slice(&piece[..count]);
    }
}

/// Only the leader can answer this request: a follower hears from no other member, and would report them all as absent.
#[tokio::test]
async fn only_the_leader_reports_which_members_block_a_protocol_upgrade() {
    let (cluster, _client, leader) = Cluster::with_leader(&[]).await;
    for (node, address) in (1..).map(NodeId).zip(&cluster.addresses) {
        match ask_node(address, &AdminRequest::Agreement) {
            AdminResponse::Agreement(_) => assert_eq!(node, leader),
            told => {
                assert_ne!(node, leader, "{told:?}");
                assert!(matches!(told, AdminResponse::Refused(AskError::Rejected(_))), "{told:?}");
            }
        }
    }
}

#[tokio::test]
async fn members_are_shown_with_their_roles_for_people_and_for_programs() {
    let (cluster, _client) = Cluster::with_client(1, &[]).await;
    let members = |arguments: &[&str]| {
        let start = ["--nodes", &cluster.addresses[0], "members"];
        stdout_of_success(&posthaste(&[&start, arguments].concat()))
    };
    let learner = free_addresses(1).remove(0);
    members(&["add", &learner, "--learner"]);
    let shown = members(&[]);
    let lines = Vec::from_iter(shown.lines());
    assert_eq!(lines.len(), 5, "{lines:?}");
    assert!(lines[1].contains("voter") && lines[1].contains("yes"), "{lines:?}");
    assert!(lines[2].contains(&learner) && lines[2].contains("learner"), "{lines:?}");
    assert_contains(lines[4], "The cluster is at feature level 11");

    let rows = parse_json_lines(&members(&["--json"]));
    assert_eq!((&rows[1]["node"], &rows[1]["role"]), (&2.into(), &"learner".into()));
    assert_eq!((&rows[0]["leader"], &rows[1]["leader"]), (&true.into(), &false.into()));
}
