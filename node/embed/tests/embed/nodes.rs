//! Typed machines over real sockets, with real files.

use crate::hosts::{Hosts, until};
use crate::{Change, Sum};
use client::admin::MemberRole;
use client::{Client, MachineClient, Options, ReadFrom, Rights};
use embed::{
    Error, Handle, LocalError, MapCommand, MapReply, Refusal, ReplicatedList, ReplicatedMap,
    Secret, replicate,
};
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use engine::wire::client::{Caller, Greeting, Hello};
use engine::wire::{self, TailCheck};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

type Map = ReplicatedMap<String, u64>;

/// What a client without the types knows of the machine `sum`: its name, and that a reply follows its length.
struct AnySum;

impl StateMachine for AnySum {
    type Reply = Vec<u8>;
    const NAME: Option<&str> = Some("sum");

    fn read_reply(bytes: &mut &[u8]) -> Result<Vec<u8>, RestoreError> {
        Ok(std::mem::take(bytes)[4..].to_vec())
    }

    fn validate(&self, _: &[u8]) -> Result<(), Vec<u8>> {
        unreachable!("it is only a client")
    }

    fn apply(&mut self, _: CommandContext, _: &[u8]) -> Vec<u8> {
        unreachable!("it is only a client")
    }

    fn query(&self, _: &[u8]) -> Vec<u8> {
        unreachable!("it is only a client")
    }

    fn snapshot(&self, _: &mut Vec<u8>) {
        unreachable!("it is only a client")
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        unreachable!("it is only a client")
    }

    fn write_reply(_: &Vec<u8>, _: &mut Vec<u8>) {
        unreachable!("it is only a client")
    }
}

#[tokio::test]
async fn a_secured_map_survives_a_killed_leader_and_takes_a_new_member() {
    let (hosts, secret) = (Hosts::new(), Secret::mint().unwrap());
    let node = |number| replicate::<Map>(hosts.data(number)).secret(secret.clone());
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(node(number).founder(number, &hosts.addresses[..3]).start().await.unwrap());
    }
    crate::hosts::all_have_met(&nodes[0]).await;
    let map = Handle::clone(&nodes[0]);
    map.insert("first".into(), 0).await.unwrap();
    until("one leads", async || nodes.iter().any(|node| node.leadership().is_some())).await;
    let leader = nodes.iter().position(|node| node.leadership().is_some()).unwrap();
    let old_term = nodes[leader].leadership();

    let mut inserts = JoinSet::new();
    for number in 0..2_000 {
        let map = map.clone();
        inserts.spawn(async move { map.insert(format!("key {number}"), number).await.unwrap() });
    }
    let mut revisions = vec![inserts.join_next().await.unwrap().unwrap()];
    drop(nodes.remove(leader));
    revisions.extend(inserts.join_all().await);
    revisions.sort_unstable();
    assert_eq!(revisions, (2..=2_001).collect::<Vec<_>>(), "each has taken effect once");
    let new_term = tokio::select! {
        term = nodes[0].leadership_changed(None) => term,
        term = nodes[1].leadership_changed(None) => term,
    };
    assert!(new_term > old_term);

    let joined = node(4).joining(&hosts.addresses[3], &hosts.addresses[..3]).start().await.unwrap();
    let role =
        async || map.client().admin().members().await.unwrap().member(joined.id()).unwrap().role;
    until("it votes", async || role().await == MemberRole::Voter).await;
    map.client().admin().transfer(Some(joined.id())).await.unwrap();
    assert_eq!(joined.get("key 1999".into()).await.unwrap().unwrap().value, 1_999);
    let stranger = Client::connect(&hosts.addresses, Options::default()).await.unwrap_err();
    assert!(stranger.denied().is_some(), "{stranger}");
}

#[tokio::test]
async fn a_lock_in_a_map_ends_without_traffic_and_the_rest_outlasts_a_restart() {
    let hosts = Hosts::new();
    let map = hosts.start::<Map>(1, 1).await;
    let lock =
        async |owner, ttl| map.compare_and_set("lock".into(), None, owner, ttl).await.unwrap();
    let revision = lock(1, Some(Duration::from_secs(3_600))).await.unwrap();
    assert_eq!(lock(2, None).await.unwrap_err().unwrap().value, 1);
    assert!(map.compare_and_remove("lock".into(), revision).await.unwrap());
    map.insert_for("lock".into(), 3, Duration::from_millis(50)).await.unwrap();
    let stale = map.reading_from(ReadFrom::Stale);
    until("it expires", async || stale.get("lock".into()).await.unwrap().is_none()).await;
    lock(4, None).await.unwrap();
    drop(stale);
    map.stop().await.unwrap();
    let map = replicate::<Map>(hosts.data(1)).start().await.unwrap();
    assert_eq!(map.range(.., 9).await.unwrap()[0].1.value, 4);
    assert!(map.remove("lock".into()).await.unwrap());
}

#[tokio::test]
async fn a_newer_command_is_refused_until_every_member_is_upgraded_and_then_no_older_build_goes_on()
{
    let hosts = Hosts::new();
    let (first, _second) = (hosts.start::<Sum<2>>(1, 3).await, hosts.start::<Sum<2>>(2, 3).await);
    let older = hosts.start::<Sum<1>>(3, 3).await;
    let level = async || first.client().admin().agreement().await.unwrap().agreement.level;
    until("all have met", async || level().await >= 8).await;
    let refusal = Err(Error::Refused(Refusal::Version { needed: 2, agreed: 1 }));
    for leader in [older.id(), first.id()] {
        until("it leads", async || first.client().admin().transfer(Some(leader)).await.is_ok())
            .await;
        let (before, double, after) = tokio::join!(
            first.command(Change::Add(1)),
            first.command(Change::Double),
            first.command(Change::Add(1))
        );
        assert_eq!((double, after), (refusal.clone(), before.map(|sum| sum + 1)));
    }
    older.stop().await.unwrap();
    assert_eq!(first.command(Change::Double).await, refusal, "it may come back as it was");

    let upgraded = hosts.start::<Sum<2>>(3, 3).await;
    until("it is accepted", async || first.command(Change::Double).await.is_ok()).await;
    assert_eq!(upgraded.query(()).await, Ok(8));
    upgraded.stop().await.unwrap();
    let error = match replicate::<Sum<1>>(hosts.data(3)).start().await {
        Ok(older) => older.serve().await.to_string(),
        Err(error) => error.to_string(),
    };
    assert!(
        error.contains("agree on version 2 of the state machine, and this build has version 1"),
        "{error}"
    );
}

#[tokio::test]
async fn a_user_may_do_only_what_the_machine_permits() {
    let hosts = Hosts::new();
    let node = replicate::<Sum<1>>(hosts.data(1)).founder(1, &hosts.addresses[..1]);
    let node = node.secret(Secret::mint().unwrap()).start().await.unwrap();
    assert_eq!(node.command(Change::Add(5)).await, Ok(5));
    let pass = node.client().admin().add_user("till", Rights::default()).await.unwrap();
    let till =
        Handle::<Sum<1>>::new(Client::connect_as(pass.clone(), Options::default()).await.unwrap())
            .unwrap();
    let (denied, permitted) =
        tokio::join!(till.command(Change::Add(2)), till.command(Change::Add(1)));
    assert_eq!(permitted, Ok(6));
    for result in [denied, till.query(()).await] {
        assert!(
            matches!(&result, Err(Error::Call(error)) if error.denied().is_some()),
            "{result:?}"
        );
    }
    let watched = till.watch(()).next().await;
    assert!(matches!(&watched, Err(Error::Call(error)) if error.denied().is_some()), "{watched:?}");
    let mut untyped = MachineClient::<AnySum>::connect_as(pass, Options::default()).await.unwrap();
    assert_eq!(untyped.command(b"\x01\x81\xa3Add\x01").await.unwrap().reply, b"\x81\xa4Done\x07");
}

#[tokio::test]
async fn another_machine_gets_no_call_no_place_and_no_directory() {
    let hosts = Hosts::new();
    let list = hosts.start::<ReplicatedList<u64>>(1, 1).await;
    assert_eq!(list.push_back(7).await, Ok(1));
    let is_refused = |error: &dyn std::error::Error| {
        assert!(error.to_string().contains("`posthaste.list`"), "{error}")
    };
    is_refused(&Handle::<Map>::new(list.client().clone()).unwrap_err());
    is_refused(&list.client().queue("orders").purge().await.unwrap_err());
    is_refused(
        &MachineClient::<AnySum>::connect(&hosts.addresses[..1], Options::default())
            .await
            .unwrap_err(),
    );
    let joining =
        replicate::<Map>(hosts.data(2)).joining(&hosts.addresses[1], &hosts.addresses[..1]);
    is_refused(&joining.start().await.unwrap_err());
    assert_eq!(
        (list.client().admin().nodes().nodes.len(), list.items(0, 9).await),
        (1, Ok(vec![7]))
    );
    list.stop().await.unwrap();
    is_refused(&replicate::<Map>(hosts.data(1)).start().await.unwrap_err());
}

#[tokio::test]
async fn founders_that_run_different_machines_elect_nobody() {
    let hosts = Hosts::new();
    // `init` gives both the same cluster, which `founder` would not.
    for node in 1..=2 {
        let founders =
            (1..).map(client::NodeId).zip(hosts.addresses[..2].iter().cloned()).collect();
        server::DataDirectory::init(&hosts.data(node), "one", client::NodeId(node), founders)
            .unwrap();
    }
    let (sum, _map) = (hosts.start::<Sum<1>>(1, 2).await, hosts.start::<Map>(2, 2).await);
    let error =
        sum.client().with_timeout(Duration::from_secs(2)).admin().members().await.unwrap_err();
    assert_eq!(sum.client().admin().nodes().leader, None, "{error}");
}

#[tokio::test]
async fn a_client_that_cannot_read_the_name_is_not_let_in() {
    let hosts = Hosts::new();
    let _node = hosts.start::<Map>(1, 1).await;
    let mut bytes = Default::default();
    let hello = Hello { protocol_max: 7, ..Hello::new(Caller::Client { cluster: None }) };
    wire::write_frame(&mut bytes, &hello, &[], TailCheck::Frame);
    let mut stream = tokio::net::TcpStream::connect(&hosts.addresses[0]).await.unwrap();
    stream.write_all(&bytes.split()).await.unwrap();
    while stream.read_buf(&mut bytes).await.unwrap() > 0 {}
    let greeting =
        wire::decode("a greeting", &wire::take_frame(&mut bytes).unwrap().unwrap().head).unwrap();
    assert!(
        matches!(greeting, Greeting::Refused(wire::client::Refusal::Protocol { min: 8, .. })),
        "{greeting:?}"
    );
}

#[tokio::test]
async fn watches_see_writes_and_expiry_through_a_change_of_leader_and_leave_nothing_behind() {
    let hosts = Hosts::new();
    let (first, second) = (hosts.start::<Map>(1, 2).await, hosts.start::<Map>(2, 2).await);
    let (mut key, mut same_key, mut range) =
        (first.watch_key("a".into()), second.watch_key("a".into()), first.watch_range(.., 9));
    assert_eq!(
        (key.next().await, same_key.next().await, range.next().await),
        (Ok(None), Ok(None), Ok(vec![]))
    );
    let watches = async || {
        first
            .client()
            .admin()
            .usage()
            .await
            .unwrap()
            .pool(engine::limits::usage::Pool::Watches)
            .unwrap()
            .used
    };
    let write = async {
        until("all three wait", async || watches().await == 3).await;
        first.insert("b".into(), 1).await.unwrap();
        until("only the range has changed", async || watches().await == 2).await;
        until("leadership has moved", async || first.client().admin().transfer(None).await.is_ok())
            .await;
        first.insert("a".into(), 2).await.unwrap();
    };
    let (seen, also_seen, page, ()) =
        tokio::join!(key.next(), same_key.next(), range.next(), write);
    assert_eq!((seen.clone(), page.unwrap().len()), (also_seen, 1));
    assert_eq!(seen.unwrap().unwrap().value, 2);
    first.insert_for("a".into(), 3, Duration::from_millis(300)).await.unwrap();
    while key.next().await.unwrap().is_some() {}
    assert_eq!(watches().await, 0);
}

#[tokio::test]
async fn a_feed_has_every_command_after_its_state_and_ends_rather_than_skip_one() {
    let hosts = Hosts::new();
    let node = hosts.start::<ReplicatedMap<u8, String>>(1, 1).await;
    node.insert(0, String::new()).await.unwrap();
    let (state, mut feed) = node.follow(|map| format!("{map:?}")).await.unwrap();
    assert!(state.contains("revision: 1"), "{state}");
    let ((), mut unread) = node.follow(|_| ()).await.unwrap();
    for key in 1..=140 {
        node.insert(key, "x".repeat(500_000)).await.unwrap();
        let seen = feed.next().await.unwrap();
        assert!(matches!(seen.command, MapCommand::Insert { key: seen, .. } if seen == key));
        assert_eq!(seen.reply, MapReply::Written(u64::from(key) + 1));
    }
    let mut kept = 0;
    while unread.next().await.is_ok() {
        kept += 1;
    }
    assert_eq!((kept, unread.next().await.unwrap_err()), (135, LocalError::Lagged));
    node.stop().await.unwrap();
    assert_eq!(feed.next().await.unwrap_err(), LocalError::Stopped);
}
