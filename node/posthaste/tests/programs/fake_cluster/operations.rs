//! Operator requests, and reads that followers answer.

use super::{FakeCluster, LeaderBehavior, STALE_READ_TIMESTAMP};
use crate::support::wait_for_view;
use client::admin::MemberRole;
use client::{CallError, Client, ReadFrom, Rejected, Unknown};
use engine::ids::NodeId;
use engine::raft::{Change, ChangeError, ChangeRequest, Claim, Step};
use std::time::Duration;

const DIRECTORY_ID: Claim = Claim([9; 16]);

fn join() -> ChangeRequest {
    let step =
        Step::Add { address: "n4:1".to_owned(), claim: Some(DIRECTORY_ID), is_joining: true };
    ChangeRequest::Change(Change { steps: vec![step], ..Change::default() })
}

fn remove(node: u64) -> ChangeRequest {
    ChangeRequest::Change(Change { steps: vec![Step::Remove(NodeId(node))], ..Change::default() })
}

/// Waits until the client is connected to all nodes.
async fn connect_to_all(client: &Client) {
    wait_for_view(client, |view| view.nodes.iter().all(|node| node.connected)).await;
}

#[tokio::test]
async fn a_membership_change_with_a_lost_response_is_retried_and_applied_once() {
    let (cluster, client) = FakeCluster::with_client(1).await;
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let request = client.clone();
    let changing = tokio::spawn(async move { request.admin().change_membership(join()).await });
    while cluster.shared_state().operations == 0 {
        tokio::task::yield_now().await;
    }
    cluster.elect_healthy_leader(2);
    let changed = changing.await.unwrap().unwrap();
    assert_eq!(changed.claimed_by(DIRECTORY_ID).unwrap().node, NodeId(4));
    assert_eq!(changed.membership.members().len(), 4);
    wait_for_view(&client, |view| view.leader == Some(NodeId(2))).await;
    let members = client.admin().members().await.unwrap();
    assert_eq!((members.leader, members.list.len()), (NodeId(2), 4));
    assert_eq!(members.list[3].role, MemberRole::Joining);
}

#[tokio::test]
async fn a_temporarily_refused_membership_change_is_retried() {
    let (cluster, client) = FakeCluster::with_client(2).await;
    cluster.shared_state().refusals = [ChangeError::LeaderTooNew, ChangeError::LeaderTooNew].into();
    client.admin().change_membership(remove(3)).await.unwrap();
    assert_eq!(cluster.shared_state().operations, 3);
}

#[tokio::test]
async fn a_change_in_progress_is_awaited_only_if_it_may_be_the_clients_own() {
    let (cluster, client) = FakeCluster::with_client(3).await;
    cluster.shared_state().refusals = [ChangeError::Joint].into();
    let error = client.admin().change_membership(remove(3)).await.unwrap_err();
    assert_eq!(error, CallError::Rejected(Rejected::Change(ChangeError::Joint)));
    // If a response was lost, the membership change in progress may be the client's own earlier attempt.
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let request = client.clone();
    let changing = tokio::spawn(async move { request.admin().change_membership(remove(3)).await });
    while cluster.shared_state().operations == 1 {
        tokio::task::yield_now().await;
    }
    {
        let mut world = cluster.shared_state();
        world.mood = LeaderBehavior::Serves;
        world.refusals = [ChangeError::Joint, ChangeError::Pending { at: 7 }].into();
    }
    changing.await.unwrap().unwrap();
    assert_eq!(cluster.shared_state().operations, 5);
}

#[tokio::test]
async fn an_invalid_membership_change_is_rejected_with_the_reason() {
    let (cluster, client) = FakeCluster::with_client(4).await;
    let error = client.admin().change_membership(remove(9)).await.unwrap_err();
    assert!(error.to_string().contains("node 9 is not a member"), "{error}");
    assert_eq!(cluster.shared_state().operations, 1);
}

#[tokio::test]
async fn a_timed_out_change_has_an_unknown_outcome_only_if_it_reached_a_leader() {
    let (cluster, client) = FakeCluster::with_client(5).await;
    let hasty = client.with_timeout(Duration::from_millis(100));
    cluster.shared_state().mood = LeaderBehavior::Ignores;
    let error = hasty.admin().change_membership(remove(3)).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(Unknown::Deadline { .. })), "{error}");
    cluster.elect(None);
    wait_for_view(&client, |view| view.leader.is_none()).await;
    let error = hasty.admin().transfer(None).await.unwrap_err();
    assert!(matches!(error, CallError::Rejected(Rejected::Deadline { .. })), "{error}");
}

#[tokio::test]
async fn a_transfer_names_the_new_leader_also_when_its_answer_is_lost() {
    let (cluster, client) = FakeCluster::with_client(6).await;
    connect_to_all(&client).await;
    assert_eq!(client.admin().transfer(Some(NodeId(3))).await.unwrap(), NodeId(3));
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    assert_eq!(client.admin().transfer(None).await.unwrap(), NodeId(1));
    assert_eq!(cluster.shared_state().operations, 2, "the lost one is not asked of the new leader");
}

#[tokio::test]
async fn follower_reads_bypass_the_leader_and_stale_reads_work_without_one() {
    let (cluster, client) = FakeCluster::with_client(7).await;
    client.queue("q").send("hello".into(), Default::default()).await.unwrap();
    connect_to_all(&client).await;
    for _ in 0..4 {
        let read = client.reader(ReadFrom::Anywhere).list().await.unwrap();
        assert_eq!((read.value.len(), read.log_time), (1, None));
        assert_ne!(read.node, NodeId(1));
    }
    cluster.elect(None);
    let read = client.reader(ReadFrom::Stale).browse("q", None, 10).await.unwrap();
    assert_eq!(read.value[0].message.body, b"hello");
    assert_eq!(read.log_time, Some(STALE_READ_TIMESTAMP));
}

#[tokio::test]
async fn the_member_list_is_fetched_from_the_current_leader() {
    let (cluster, client) = FakeCluster::with_client(8).await;
    assert_eq!(client.admin().members().await.unwrap().leader, NodeId(1));
    cluster.elect(Some(3));
    let mut members = client.admin().members().await.unwrap();
    while members.leader != NodeId(3) {
        members = client.admin().members().await.unwrap();
    }
    assert_eq!(client.admin().status(NodeId(2)).await.unwrap().node, NodeId(2));
}
