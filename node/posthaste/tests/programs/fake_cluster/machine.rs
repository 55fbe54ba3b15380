//! How a `MachineClient` handles leaders that die, stay silent or lose answers. The queues stand in for a custom state
//! machine.

use super::{FakeCluster, LeaderBehavior};
use crate::support::TEST_TIMEOUT;
use client::{MachineClient, MachineError, Options};
use engine::hlc::Hlc;
use engine::ids::{MessageId, NodeId};
use queues::{Command, Message, Query, Queues, ReceiveMode, Reply};
use std::time::Duration;
use tokio::task::yield_now;

const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

async fn start() -> (FakeCluster, MachineClient<Queues>) {
    let cluster = FakeCluster::start().await;
    cluster.use_state_machine_protocol();
    let client = connect(&cluster).await;
    (cluster, client)
}

async fn connect(cluster: &FakeCluster) -> MachineClient<Queues> {
    let options = Options { seed: Some(1), timeout: TEST_TIMEOUT, ..Options::default() };
    MachineClient::connect(&cluster.addresses[1..2], options).await.unwrap()
}

fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_into(&mut bytes);
    bytes
}

fn send(body: &str) -> Vec<u8> {
    let id = MessageId([body.len() as u8; 16]);
    let (to, body) = ("q".to_owned(), body.into());
    let (from, sent_at, headers) = (String::new(), Hlc::ZERO, Vec::new());
    encode(&Command::Send { messages: vec![Message { id, from, to, sent_at, headers, body }] })
}

/// A command that removes one message. It is not idempotent, so applying it twice is detectable.
fn take_one_message_command() -> Vec<u8> {
    encode(&Command::Receive { queue: "q".to_owned(), max: 1, mode: ReceiveMode::Take })
}

fn purge() -> Vec<u8> {
    encode(&Command::Purge { queue: "q".to_owned() })
}

/// Waits until the queue holds `count` messages.
async fn wait_for_message_count(cluster: &FakeCluster, count: usize) {
    while cluster.shared_state().bodies("q").len() != count {
        yield_now().await;
    }
}

#[tokio::test]
async fn what_a_killed_leader_applied_without_answering_takes_effect_once_and_keeps_its_answer() {
    let (cluster, mut client) = start().await;
    client.commands(&[send("1"), send("22"), send("333")]).await.unwrap();
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let change_leader = async {
        wait_for_message_count(&cluster, 2).await;
        cluster.kill(1);
        cluster.elect_healthy_leader(3);
    };
    let take = take_one_message_command();
    let (taken, ()) = tokio::join!(client.command(&take), change_leader);
    let taken = taken.unwrap();
    assert!(matches!(&taken.reply, Reply::Received { deliveries, .. } if deliveries.len() == 1));
    assert_eq!(Message::decode(&taken.bodies[0]).unwrap().body, b"1");
    assert_eq!(cluster.shared_state().bodies("q"), ["22", "333"]);

    let browse = Query::Browse { queue: "q".to_owned(), after: None, max: 9 };
    assert_eq!(client.query(&browse.encode()).await.unwrap().bodies.len(), 2);
}

#[tokio::test]
async fn a_leader_that_was_not_ready_is_known_again_once_it_answers() {
    let (cluster, mut client) = start().await;
    client.command(&purge()).await.unwrap();
    // Each refusal makes the client guess the next node, so one of the rounds ends on a guess that is right.
    for refusals in [1, 1, 1, 2, 2, 2] {
        cluster.shared_state().mood = LeaderBehavior::NotReady(refusals);
        client.command(&purge()).await.unwrap();
        assert_eq!(client.leader(), Some(NodeId(1)));
    }
}

#[tokio::test]
async fn a_refused_command_keeps_the_whole_call_from_taking_effect_and_the_next_goes_on() {
    let (_cluster, mut client) = start().await;
    let refused = client.commands(&[&send("1")[..], b"nonsense"]).await.unwrap_err();
    assert!(refused.has_no_effect());
    let MachineError::Refused { command: 1, reply: Reply::Invalid(_) } = refused else {
        panic!("{refused}")
    };
    assert_eq!(client.command(&purge()).await.unwrap().reply, Reply::Purged(0));
}

#[tokio::test]
async fn an_unanswered_call_has_an_unknown_outcome_and_the_next_is_not_mistaken_for_its_retry() {
    let (cluster, mut client) = start().await;
    client.commands(&[send("1"), send("22")]).await.unwrap();
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    client.set_timeout(SHORT_TIMEOUT);
    let error = client.command(&take_one_message_command()).await.unwrap_err();
    client.set_timeout(TEST_TIMEOUT);
    assert!(matches!(error, MachineError::Unknown { .. }) && !error.has_no_effect(), "{error}");
    cluster.shared_state().mood = LeaderBehavior::Serves;
    assert_eq!(client.command(&purge()).await.unwrap().reply, Reply::Purged(1));
}

#[tokio::test]
async fn the_response_to_a_dropped_call_is_not_given_to_a_later_call() {
    let (cluster, mut client) = start().await;
    client.commands(&[send("1"), send("22")]).await.unwrap();
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let take = take_one_message_command();
    tokio::select! {
        _ = client.command(&take) => panic!("nobody answers"),
        () = wait_for_message_count(&cluster, 1) => {}
    }
    cluster.shared_state().mood = LeaderBehavior::Serves;
    assert_eq!(client.command(&purge()).await.unwrap().reply, Reply::Purged(1));
}

#[tokio::test]
async fn without_a_leader_a_call_has_no_effect_and_says_why() {
    let (cluster, mut client) = start().await;
    cluster.elect(None);
    client.set_timeout(SHORT_TIMEOUT);
    let error = client.command(&purge()).await.unwrap_err();
    client.set_timeout(TEST_TIMEOUT);
    assert!(error.has_no_effect(), "{error}");
    assert!(error.to_string().contains("no leader is known"), "{error}");
    cluster.elect(Some(2));
    client.command(&purge()).await.unwrap();
}

#[tokio::test]
async fn a_state_machine_client_gets_a_clear_error_from_a_queue_cluster() {
    let cluster = FakeCluster::start().await;
    let mut client = connect(&cluster).await;
    let error = client.command(&purge()).await.unwrap_err();
    assert!(error.to_string().contains("the nodes serve queues"), "{error}");
}
