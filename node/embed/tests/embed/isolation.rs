//! One caller's request, or one node's machine, harms no other; and everything has a bound.

use crate::hosts::{Hosts, leader_of, until};
use client::ReadFrom;
use embed::{CommandContext, Handle, Machine, Replicable, ReplicatedMap};
use engine::limits::usage::Pool;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::timeout;

const MIB: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Notes(Vec<String>);

#[derive(Serialize, Deserialize)]
enum Request {
    Count,
    Add(String),
    Clear,
    Panic,
    PanicInValidation,
    Hang,
    Unencodable,
    Bytes(usize),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Reply {
    Count(usize),
    Time(SystemTime),
    Text(String),
}

static HUNG_MACHINES: AtomicUsize = AtomicUsize::new(0);

fn hang() {
    std::thread::sleep(Duration::from_secs(3_600));
}

impl Machine for Notes {
    const NAME: &str = "notes";
    type Command = Request;
    type Query = Request;
    type Reply = Reply;

    fn apply(&mut self, _: CommandContext, request: Request) -> Reply {
        match request {
            Request::Add(note) => self.0.push(note),
            Request::Clear => self.0.clear(),
            other => return self.query(other),
        }
        Reply::Count(self.0.len())
    }

    fn query(&self, request: Request) -> Reply {
        match request {
            Request::Panic => panic!("reversed bounds"),
            Request::Unencodable => return Reply::Time(UNIX_EPOCH - Duration::from_secs(1)),
            Request::Bytes(bytes) => return Reply::Text("x".repeat(bytes)),
            Request::Hang => {
                HUNG_MACHINES.fetch_add(1, Ordering::Relaxed);
                hang();
            }
            _ => {}
        }
        Reply::Count(self.0.len())
    }

    fn version_of(request: &Request) -> u8 {
        assert!(!matches!(request, Request::PanicInValidation), "no version");
        1
    }

    fn grows(request: &Request) -> bool {
        !matches!(request, Request::Clear)
    }
}

/// A client of `Notes` that does not run its code.
#[derive(Default, Serialize, Deserialize)]
struct RemoteNotes;

impl Machine for RemoteNotes {
    const NAME: &str = "notes";
    type Command = Request;
    type Query = ();
    type Reply = Reply;

    fn apply(&mut self, _: CommandContext, _: Request) -> Reply {
        unreachable!("it is only a client")
    }

    fn query(&self, (): ()) -> Reply {
        unreachable!("it is only a client")
    }
}

fn patient<M: Replicable>(handle: &Handle<M>) -> Handle<M> {
    Handle::new(handle.client().with_timeout(Duration::from_secs(60))).unwrap()
}

#[tokio::test]
async fn a_panicking_query_fails_only_its_caller() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    let error = node.query(Request::Panic).await.unwrap_err();
    assert!(error.to_string().contains("reversed bounds"), "{error}");
    assert_eq!(node.command(Request::Count).await, Ok(Reply::Count(0)));
}

#[tokio::test]
async fn a_panic_while_a_command_is_validated_fails_only_its_caller() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    let remote = Handle::<RemoteNotes>::new(node.client().clone()).unwrap();
    let error = remote.command(Request::PanicInValidation).await.unwrap_err();
    assert!(error.has_no_effect() && error.to_string().contains("no version"), "{error}");
    assert_eq!(node.command(Request::Count).await, Ok(Reply::Count(0)));
}

#[tokio::test]
async fn a_reply_that_cannot_be_sent_fails_only_its_caller() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    for request in [|| Request::Unencodable, || Request::Bytes(20 * MIB)] {
        assert!(!node.command(request()).await.unwrap_err().has_no_effect());
        node.query(request()).await.unwrap_err();
        assert_eq!(node.command(Request::Count).await, Ok(Reply::Count(0)));
    }
    assert_eq!(node.query(Request::Bytes(20 * MIB)).await, Err(embed::Error::ReplyTooLarge));
}

#[tokio::test]
async fn the_error_for_a_large_command_does_not_speak_of_queues() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    let error = node.command(Request::Add("x".repeat(17 * MIB))).await.unwrap_err();
    assert!(error.has_no_effect() && !error.to_string().contains("messages"), "{error}");
}

#[tokio::test]
async fn a_hung_machine_turns_unready_hands_over_leadership_and_can_be_stopped() {
    let hosts = Hosts::new();
    let mut nodes = hosts.three::<Notes>().await;
    let hung = nodes.remove(leader_of(&nodes).await);
    timeout(Duration::from_millis(100), hung.read(|_| hang())).await.unwrap_err();
    let notes = patient(&nodes[0]);
    assert_eq!(notes.command(Request::Add("a".into())).await, Ok(Reply::Count(1)));
    until("it is unready", async || {
        hung.monitor().readiness().await.is_err_and(|it| it.to_string().contains("state machine"))
    })
    .await;
    assert!(notes.client().admin().machine_health(hung.id()).await.unwrap().is_stalled);
    for from in [ReadFrom::Anywhere, ReadFrom::Anywhere, ReadFrom::Stale, ReadFrom::Stale] {
        notes.reading_from(from).query(Request::Count).await.unwrap();
    }
    timeout(Duration::from_secs(60), hung.stop()).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_query_that_hangs_is_not_taken_to_the_next_leader() {
    let hosts = Hosts::new();
    let mut nodes = Vec::new();
    for node in 1..=3 {
        let builder =
            embed::replicate::<Notes>(hosts.data(node)).founder(node, &hosts.addresses[..3]);
        nodes.push(builder.election_timeout(Duration::from_secs(1)).start().await.unwrap());
    }
    let notes = patient(&nodes[0]);
    let error = notes.query(Request::Hang).await.unwrap_err();
    assert!(error.to_string().contains("stall_timeout"), "{error}");
    assert_eq!(notes.command(Request::Count).await, Ok(Reply::Count(0)));
    assert_eq!(HUNG_MACHINES.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn an_interrupted_watch_holds_one_long_poll_and_a_dropped_one_none() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<u8, String>>(1, 1).await;
    let polls =
        async || map.client().admin().usage().await.unwrap().pool(Pool::Watches).unwrap().used;
    let mut watch = map.watch_key(1);
    watch.next().await.unwrap();
    for _ in 0..100 {
        timeout(Duration::from_millis(1), watch.next()).await.unwrap_err();
    }
    assert_eq!(polls().await, 1);
    drop(watch);
    map.get(1).await.unwrap();
    assert_eq!(polls().await, 0);
}

pub(crate) async fn limit_state_to_16_mib<M: Replicable>(handle: &Handle<M>) {
    until("the limit is set", async || {
        handle.client().admin().set_state_bytes_max(Some(16 << 20)).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_full_map_refuses_inserts_and_accepts_removals() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<u8, String>>(1, 1).await;
    limit_state_to_16_mib(&map).await;
    let insert = async |key| map.insert(key, "x".repeat(MIB)).await;
    for key in 0..16 {
        insert(key).await.unwrap();
    }
    map.get(0).await.unwrap();
    let error = insert(16).await.unwrap_err();
    assert!(error.has_no_effect() && error.to_string().contains("state_bytes_max"), "{error}");
    assert!(map.client().admin().usage().await.unwrap().pool(Pool::State).unwrap().is_full());
    assert_eq!(map.remove(0).await, Ok(true));
    until("there is room", async || insert(16).await.is_ok()).await;
}

#[tokio::test]
async fn a_custom_state_is_bounded_too() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    limit_state_to_16_mib(&node).await;
    let add = async || node.command(Request::Add("x".repeat(MIB))).await;
    while let Ok(reply) = add().await {
        assert_ne!(reply, Reply::Count(20));
    }
    assert_eq!(node.command(Request::Clear).await, Ok(Reply::Count(0)));
    until("there is room", async || add().await.is_ok()).await;
}

#[tokio::test]
async fn the_cached_replies_of_commands_are_bounded() {
    let hosts = Hosts::new();
    let node = hosts.start::<Notes>(1, 1).await;
    limit_state_to_16_mib(&node).await;
    node.command(Request::Count).await.unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..40 {
        let notes = patient(&node);
        calls.spawn(async move { notes.command(Request::Bytes(4 * MIB)).await.map(drop) });
    }
    let errors: Vec<_> = calls.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!((1..40).contains(&errors.len()) && !errors[0].has_no_effect(), "{errors:?}");
    node.command(Request::Count).await.unwrap();
    node.command(Request::Bytes(4 * MIB)).await.unwrap();
}
