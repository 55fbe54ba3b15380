//! How a client handles leader changes, silent leaders and lost answers.

use super::{FakeCluster, LeaderBehavior};
use crate::support::{assert_contains, enqueue, free_addresses, send_all, wait_for_view};
use client::compact::{CompactCalls, ReceiveOptions};
use client::{CallError, NewMessage, Options, QueueError, Rejected, Unknown};
use engine::limits::Limits;
use queues::Invalid;
use std::collections::VecDeque;
use std::time::Duration;

fn numbered_bodies(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("message {number}")).collect()
}

#[tokio::test]
async fn one_address_of_a_follower_is_enough_to_send_and_receive() {
    let (_cluster, client) = FakeCluster::with_client(1).await;
    let (queue, message) =
        (client.queue("q"), NewMessage::default().body("hello").header("k", "v"));
    assert!(!queue.send(message, Default::default()).await.unwrap().sent.duplicate);

    let deliveries = queue.receive_compact(ReceiveOptions::default()).await.unwrap();
    assert_eq!(deliveries.len(), 1);
    assert_eq!(deliveries[0].message.body, b"hello");
    assert_eq!(deliveries[0].message.headers, [("k".to_owned(), "v".to_owned())]);
    assert_eq!(deliveries[0].attempt, 1);
    assert_eq!(queue.ack(&[deliveries[0].handle]).await.unwrap(), [true]);
    assert_eq!(queue.ack(&[deliveries[0].handle]).await.unwrap(), [false]);
    assert_eq!(client.list().await.unwrap()[0].available, 0);
    assert_eq!(client.admin().nodes().nodes.len(), 3);
}

#[tokio::test]
async fn a_waiting_receive_gets_a_message_that_is_sent_later() {
    let (_cluster, client) = FakeCluster::with_client(1).await;
    let options = ReceiveOptions { wait: Duration::from_secs(30), ..ReceiveOptions::default() };
    let waiter = client.queue("q");
    let waiting = tokio::spawn(async move { waiter.receive_compact(options).await });
    // The receive precedes the next send in the same session, so it found the queue empty.
    tokio::task::yield_now().await;
    client.queue("q").send("late".into(), Default::default()).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap()[0].message.body, b"late");
}

#[tokio::test]
async fn what_a_killed_leader_applied_without_answering_is_stored_once_and_in_order() {
    let cluster = FakeCluster::start().await;
    let client = cluster.client(2, Options { window: 64, ..Options::default() }).await;
    let mut pending = VecDeque::new();
    for (number, body) in numbered_bodies(600).into_iter().enumerate() {
        pending.push_back(enqueue(&client.queue("q"), body.into()).await);
        if number == 200 {
            cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
        }
        if number == 300 {
            cluster.kill(1);
            cluster.elect(None);
        }
        if number == 310 {
            cluster.elect_healthy_leader(3);
        }
    }
    for answer in pending {
        assert!(!answer.await.unwrap().sent.duplicate);
    }
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(600));
}

#[tokio::test]
async fn the_client_leaves_an_unresponsive_leader_as_soon_as_a_new_one_is_known() {
    let (cluster, client) = FakeCluster::with_client(3).await;
    client.queue("q").send("message 0".into(), Default::default()).await.unwrap();
    cluster.shared_state().mood = LeaderBehavior::Ignores;
    let stuck = enqueue(&client.queue("q"), "message 1".into()).await;
    let read = client.list().await.unwrap();
    assert_eq!(read[0].available, 1);
    cluster.elect_healthy_leader(2);
    stuck.await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(2));
}

#[tokio::test]
async fn a_leader_that_was_not_ready_is_reported_again_once_it_answers() {
    let (cluster, client) = FakeCluster::with_client(3).await;
    wait_for_view(&client, |view| view.nodes.iter().all(|node| node.connected)).await;
    let not_ready = LeaderBehavior::NotReady(u32::MAX);
    cluster.shared_state().mood = not_ready;
    let sent = enqueue(&client.queue("q"), "message 0".into()).await;
    while cluster.shared_state().mood == not_ready {
        tokio::task::yield_now().await;
    }
    // No follower is left to name the leader.
    cluster.kill(2);
    cluster.kill(3);
    wait_for_view(&client, |view| view.nodes[1..].iter().all(|node| !node.connected)).await;
    cluster.shared_state().mood = LeaderBehavior::Serves;
    sent.await.unwrap();
    wait_for_view(&client, |view| view.nodes[0].leader).await;
}

#[tokio::test]
async fn many_receives_at_once_get_each_message_once() {
    let (_cluster, client) = FakeCluster::with_client(11).await;
    assert_eq!(send_all(&client.queue("q"), numbered_bodies(60)).await.unwrap().len(), 60);
    let mut receivers = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let queue = client.queue("q");
        let options = ReceiveOptions { max: 3, ..ReceiveOptions::default() };
        receivers.spawn(async move { queue.receive_compact(options).await.unwrap() });
    }
    let mut bodies: Vec<Vec<u8>> =
        receivers.join_all().await.into_iter().flatten().map(|d| d.message.body).collect();
    bodies.sort_unstable();
    let mut wanted: Vec<Vec<u8>> =
        numbered_bodies(60).into_iter().map(String::into_bytes).collect();
    wanted.sort_unstable();
    assert_eq!(bodies, wanted);
}

#[tokio::test]
async fn overload_refusals_delay_messages_and_keep_their_order() {
    let cluster = FakeCluster::start().await;
    let client = cluster.client(4, Options { window: 8, ..Options::default() }).await;
    cluster.shared_state().mood = LeaderBehavior::Full(5);
    let mut pending = Vec::new();
    for body in numbered_bodies(100) {
        pending.push(enqueue(&client.queue("q"), body.into()).await);
    }
    for answer in pending {
        answer.await.unwrap();
    }
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(100));
}

#[tokio::test]
async fn an_invalid_message_is_rejected_and_its_neighbours_are_stored() {
    let limits = Limits { body_bytes_max: 20, ..Limits::default() };
    let cluster = FakeCluster::with_limits(limits).await;
    let client = cluster.client(5, Options::default()).await;
    let mut pending = Vec::new();
    for (number, body) in numbered_bodies(30).into_iter().enumerate() {
        let body = if number % 10 == 7 { "x".repeat(21) } else { body };
        pending.push(enqueue(&client.queue("q"), body.into()).await);
    }
    for (number, answer) in pending.into_iter().enumerate() {
        match answer.await {
            Ok(_) => assert_ne!(number % 10, 7),
            Err(QueueError::Call(CallError::Rejected(Rejected::Invalid(Invalid::Body {
                bytes,
                max,
                ..
            })))) => {
                assert_eq!((number % 10, bytes, max), (7, 21, 20));
            }
            Err(other) => panic!("message {number}: {other}"),
        }
    }
    let wanted: Vec<String> = numbered_bodies(30)
        .into_iter()
        .enumerate()
        .filter(|(n, _)| n % 10 != 7)
        .map(|(_, b)| b)
        .collect();
    assert_eq!(cluster.shared_state().bodies("q"), wanted);
}

#[tokio::test]
async fn a_session_that_expired_while_idle_is_replaced_without_the_caller_noticing() {
    let (cluster, client) = FakeCluster::with_client(6).await;
    client.queue("q").send("message 0".into(), Default::default()).await.unwrap();
    cluster.shared_state().sessions = engine::session::Sessions::new(&Limits::default());
    // Consume session id 1: the new, empty session table would otherwise reissue the client's old id, which a real
    // cluster never does.
    cluster.shared_state().sessions.open(engine::hlc::Hlc::ZERO);
    cluster.shared_state().sessions.close(engine::ids::SessionId(1));
    client.queue("q").send("message 1".into(), Default::default()).await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(2));
}

#[tokio::test]
async fn a_call_that_reached_no_leader_is_rejected_at_its_deadline() {
    let (cluster, client) = FakeCluster::with_client(7).await;
    cluster.elect(None);
    let hasty = client.with_timeout(Duration::from_millis(30));
    let error = hasty.queue("q").send("late".into(), Default::default()).await.unwrap_err();
    let QueueError::Call(error) = error else { panic!("{error}") };
    assert!(matches!(error, CallError::Rejected(Rejected::Deadline { .. })), "{error}");
    cluster.elect(Some(2));
    client.queue("q").send("message 0".into(), Default::default()).await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(1));
}

#[tokio::test]
async fn a_timed_out_call_is_not_applied_by_the_next_leader() {
    let (cluster, client) = FakeCluster::with_client(8).await;
    client.queue("q").send("message 0".into(), Default::default()).await.unwrap();
    cluster.shared_state().mood = LeaderBehavior::Ignores;
    let hasty = client.with_timeout(Duration::from_millis(30));
    let error = hasty.queue("q").send("given up".into(), Default::default()).await.unwrap_err();
    let QueueError::Call(error) = error else { panic!("{error}") };
    assert!(matches!(error, CallError::Unknown(Unknown::Deadline { .. })), "{error}");
    cluster.elect_healthy_leader(3);
    client.queue("q").send("message 1".into(), Default::default()).await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(2));
}

#[tokio::test]
async fn closing_a_client_closes_its_session() {
    let (cluster, client) = FakeCluster::with_client(9).await;
    client.queue("q").send("x".into(), Default::default()).await.unwrap();
    assert_eq!(cluster.shared_state().sessions.len(), 1);
    client.close(Duration::from_secs(10)).await;
    // The close request is written by now; poll through another client until it is applied.
    let other = cluster.client(10, Options::default()).await;
    while !cluster.shared_state().sessions.is_empty() {
        other.list().await.unwrap();
    }
}

#[tokio::test]
async fn a_node_that_freezes_with_its_connections_open_is_noticed_by_its_silence() {
    let (cluster, client) = FakeCluster::with_client(12).await;
    wait_for_view(&client, |view| view.nodes[0].connected).await;
    cluster.shared_state().frozen = Some(engine::ids::NodeId(1));
    let stuck = enqueue(&client.queue("q"), "message 0".into()).await;
    wait_for_view(&client, |view| !view.nodes[0].connected).await;
    cluster.elect(Some(2));
    stuck.await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(1));
}

#[tokio::test]
async fn a_failed_connect_names_each_address_that_was_tried() {
    let address = free_addresses(1).remove(0);
    for cluster in [None, Some(engine::ids::ClusterId([7; 16]))] {
        let connect_timeout = Duration::from_millis(50);
        let options = Options { connect_timeout, cluster, ..Options::default() };
        let addresses = std::slice::from_ref(&address);
        let error = client::Client::connect(addresses, options).await.unwrap_err();
        assert_eq!(error.attempts[0].0, address);
        assert!(error.attempts[0].1.contains("refused"), "{error}");
    }
}

#[tokio::test]
async fn a_later_timeout_does_not_report_an_earlier_missing_body_as_its_cause() {
    let (cluster, client) = FakeCluster::with_client(9).await;
    let client = client.with_timeout(Duration::from_millis(100));
    cluster.shared_state().mood = LeaderBehavior::LacksBodies;
    assert_contains(&client.list().await.unwrap_err().to_string(), "is still fetching log entry 9");
    cluster.shared_state().mood = LeaderBehavior::Serves;
    cluster.elect(None);
    assert_contains(&client.list().await.unwrap_err().to_string(), "no leader is known");
}

#[tokio::test]
async fn connect_waits_for_a_starting_cluster_but_connect_to_running_fails_at_once() {
    let addresses = free_addresses(2);
    let connect_timeout = Duration::from_secs(2);
    let options = Options { connect_timeout, ..Options::default() };
    let error = client::Client::connect(&addresses, options).await.unwrap_err();
    assert!(error.waited >= connect_timeout, "{error}");
    let error = client::Client::connect_to_running(&addresses, Options::default()).await;
    assert!(error.unwrap_err().waited < Duration::from_secs(1));
}

#[tokio::test]
async fn a_host_name_is_tried_at_all_of_its_addresses() {
    let cluster = FakeCluster::start().await;
    let by_name = cluster.addresses[0].replace("127.0.0.1", "localhost");
    let client = client::Client::connect(&[by_name], Options::default()).await.unwrap();
    client.queue("q").send("message 0".into(), Default::default()).await.unwrap();
    assert_eq!(cluster.shared_state().bodies("q"), numbered_bodies(1));
}
