//! What a node admits, all members can apply, and a value harms no other.

use crate::hosts::{Hosts, transfer_to, until, upgraded};
use crate::isolation::limit_state_to_16_mib;
use client::{ErrorKind, NodeId};
use embed::Operation::{Get, Put};
use embed::{Handle, MapCommand, MapError, MapReply, ReplicatedList, ReplicatedMap, Transaction};
use engine::raft;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Rule {
    Any,
    And(Box<Rule>, Box<Rule>),
    Not(Box<Rule>),
}

fn and(count: usize) -> Rule {
    (0..count).fold(Rule::Any, |rule, _| Rule::And(rule.into(), Rule::Any.into()))
}

fn not(count: usize) -> Rule {
    (0..count).fold(Rule::Any, |rule, _| Rule::Not(rule.into()))
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum Old {
    Up,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum New {
    Up,
    Draining,
}

#[tokio::test]
async fn a_nested_value_is_stored_or_refused_without_effect() {
    type Rules = ReplicatedMap<char, Rule>;
    let hosts = Hosts::new();
    let map = upgraded(hosts.start::<Rules>(1, 1).await).await;
    map.insert('a', and(32)).await.unwrap();
    map.backup(hosts.home.path().join("backup")).await.unwrap();
    map.insert('b', not(126)).await.unwrap();
    for rule in [and(64), not(127), not(1_000)] {
        let error = map.insert('b', rule).await.unwrap_err();
        assert!(error.has_no_effect() && error.to_string().contains("limit is 128"), "{error}");
    }
    map.stop().await.unwrap();
    let page = hosts.start::<Rules>(1, 1).await.scan(.., 9).await.unwrap();
    assert!(page.entries.into_iter().map(|it| it.1.value).eq([and(32), not(126)]));
}

#[tokio::test]
async fn a_list_stores_a_nested_item() {
    let hosts = Hosts::new();
    let list = upgraded(hosts.start::<ReplicatedList<Rule>>(1, 1).await).await;
    assert_eq!(list.push_back(and(40)).await, Ok(1));
    assert_eq!(list.pop_back().await, Ok(Some(and(40))));
}

#[tokio::test]
async fn a_new_variant_of_a_key_is_refused_until_all_members_have_it() {
    type Map<K> = ReplicatedMap<(String, K), u8>;
    let (hosts, key) = (Hosts::new(), |variant| ("shop".to_owned(), variant));
    let mut old = hosts.three::<Map<Old>>().await;
    until("all have declared their keys", async || {
        let nobody = MapCommand::DeclareKeyType { node: 0, shape: None };
        old[0].command(nobody).await == Ok(MapReply::Declared(vec![1, 2, 3]))
    })
    .await;
    old.remove(0).stop().await.unwrap();
    let new = hosts.start::<Map<New>>(1, 3).await;
    transfer_to(&new).await;
    let error = new.insert(key(New::Draining), 1).await.unwrap_err();
    assert!(error.has_no_effect() && error.to_string().contains("`Draining`"), "{error}");
    new.insert(key(New::Up), 1).await.unwrap();
    for node in &old {
        assert_eq!(node.read_linearizable(Map::len).await, Ok(1));
    }

    // One is upgraded, and the other is removed.
    old.remove(0).stop().await.unwrap();
    let second = hosts.start::<Map<New>>(2, 3).await;
    second.insert(key(New::Draining), 1).await.unwrap_err();
    let removal =
        raft::Change { steps: vec![raft::Step::Remove(NodeId(3))], ..raft::Change::default() };
    new.client().admin().change_membership(raft::ChangeRequest::Change(removal)).await.unwrap();
    until("the variant is accepted", async || new.insert(key(New::Draining), 1).await.is_ok())
        .await;
    assert_eq!(second.read_linearizable(Map::len).await, Ok(2));
}

#[tokio::test]
async fn a_value_of_a_newer_type_fails_only_for_its_key() {
    let hosts = Hosts::new();
    let node = upgraded(hosts.start::<ReplicatedMap<char, New>>(1, 1).await).await;
    node.insert('a', New::Up).await.unwrap();
    let both = Transaction::new().then(Put('b', New::Draining)).then(Put('c', New::Up));
    node.commit(both).await.unwrap();
    let reader = Handle::<ReplicatedMap<char, Old>>::new(node.client().clone()).unwrap();
    let (mut changes, mut latest) = (reader.watch_changes(.., 0), reader.watch_key('b'));
    assert_eq!(changes.next().await.unwrap()[0].key, 'a');
    for error in [
        changes.next().await.unwrap_err(),
        latest.next().await.unwrap_err(),
        reader.get('b').await.unwrap_err(),
        reader.scan(.., 9).await.unwrap_err(),
        reader.range(.., 9).await.unwrap_err(),
        reader.compare_and_set('b', None, Old::Up, None).await.unwrap_err(),
    ] {
        let is_named = error.to_string().contains(r#"key "b" at revision 2"#);
        assert!(is_named && error.has_no_effect(), "{error}");
    }
    assert_eq!(
        (changes.revision(), changes.next().await.unwrap()[0].key, changes.revision()),
        (1, 'c', 2)
    );
    let each = reader.scan_each(.., 9).await.unwrap().entries;
    assert!(each.into_iter().map(|it| it.1.value.ok()).eq([Some(Old::Up), None, Some(Old::Up)]));
    node.remove('b').await.unwrap();
    assert_eq!((latest.next().await, changes.next().await.unwrap()[0].key), (Ok(None), 'b'));
}

#[tokio::test]
async fn a_transaction_whose_reply_is_too_large_says_that_it_was_applied() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<u8, String>>(1, 1).await;
    map.insert(0, "x".repeat(9 << 20)).await.unwrap();
    let twice = Transaction::new().then(Put(1, String::new())).then(Get(0)).then(Get(0));
    assert_eq!(map.commit(twice).await.unwrap_err().kind(), ErrorKind::ReplyLost);
    assert!(map.get(1).await.unwrap().is_some());
}

#[tokio::test]
async fn a_full_map_accepts_the_writes_that_free_memory() {
    let hosts = Hosts::new();
    let map = upgraded(hosts.start::<ReplicatedMap<u8, String>>(1, 1).await).await;
    limit_state_to_16_mib(&map).await;
    let mut key = 0;
    while map.insert(key, "x".repeat(3 << 20)).await.is_ok() {
        key += 1;
    }
    let larger = Transaction::new().then(Put(0, String::new())).then(Put(0, "x".repeat(4 << 20)));
    assert_eq!(map.commit(larger).await.unwrap_err().kind(), ErrorKind::QuotaExceeded);
    assert_eq!(map.insert(key, String::new()).await.unwrap_err().kind(), ErrorKind::QuotaExceeded);
    map.insert(0, "x".into()).await.unwrap();
    map.insert(key, String::new()).await.unwrap();
}

#[tokio::test]
async fn a_watcher_is_sent_to_scan_if_one_revision_exceeds_a_reply() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<String, u8>>(1, 1).await;
    map.set_history_limit(1 << 30).await.unwrap();
    let lease =
        map.grant_lease(String::new(), std::time::Duration::from_secs(3_600)).await.unwrap();
    for letter in ["a", "b"] {
        lease.insert(letter.repeat(9 << 20), 0).await.unwrap();
    }
    lease.revoke().await.unwrap();
    let error = map.watch_changes(.., 3).next().await.err();
    assert_eq!(error, Some(MapError::Compacted { after: 3, compacted: 4 }.into()));
}
