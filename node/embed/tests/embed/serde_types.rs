//! Ordinary serde types work on real nodes, also through rolling upgrades, or are refused by name.

use crate::hosts::{Hosts, transfer_to, until};
use embed::{
    CommandContext, Error, Handle, ListCommand, ListReply, Machine, Node, Replicable,
    ReplicatedList, ReplicatedMap,
};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::timeout;

/// Waits until a comparison of states that includes all commands so far has confirmed this node's.
async fn state_is_confirmed<M: Replicable>(node: &Node<M>) {
    let client = node.client();
    let last = client
        .admin()
        .status(client.admin().members().await.unwrap().leader)
        .await
        .unwrap()
        .commit_index;
    until("the state is confirmed", async || {
        client.admin().state_checks(node.id()).await.unwrap().confirmed_at >= last
    })
    .await;
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum OldAccount {
    Open { tags: HashSet<u32> },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Account {
    Open {
        tags: HashSet<u32>,
        #[serde(default)]
        credit: u64,
    },
    Closed,
}

fn with_credit(credit: u64) -> Account {
    Account::Open { tags: (0..12).collect(), credit }
}

#[tokio::test]
async fn a_map_value_may_hold_a_hash_set_and_gain_a_field() {
    let hosts = Hosts::new();
    let mut old = hosts.three::<ReplicatedMap<u8, OldAccount>>().await;
    old[0].insert(1, OldAccount::Open { tags: (0..12).collect() }).await.unwrap();
    old.remove(2).stop().await.unwrap();
    let new = hosts.start::<ReplicatedMap<u8, Account>>(3, 3).await;
    assert_eq!(new.get(1).await.unwrap().unwrap().value, with_credit(0));
    state_is_confirmed(&new).await;
}

#[tokio::test]
async fn older_nodes_keep_the_fields_of_a_newer_client() {
    let hosts = Hosts::new();
    let old = hosts.start::<ReplicatedMap<u8, OldAccount>>(1, 1).await;
    let new = Handle::<ReplicatedMap<u8, Account>>::new(old.client().clone()).unwrap();
    new.insert(1, with_credit(5)).await.unwrap();
    old.backup(hosts.home.path().join("backup")).await.unwrap();
    old.stop().await.unwrap();
    let _restored_from_its_snapshot = hosts.start::<ReplicatedMap<u8, OldAccount>>(1, 1).await;
    assert_eq!(new.get(1).await.unwrap().unwrap().value, with_credit(5));
}

#[tokio::test]
async fn a_new_variant_in_a_list_stops_no_older_node() {
    let hosts = Hosts::new();
    let mut old = hosts.three::<ReplicatedList<OldAccount>>().await;
    old.remove(2).stop().await.unwrap();
    let new = hosts.start::<ReplicatedList<Account>>(3, 3).await;
    until("the upgraded leader accepts it", async || {
        transfer_to(&new).await;
        new.push_back(Account::Closed).await.is_ok()
    })
    .await;
    transfer_to(&old[0]).await;
    assert_eq!(new.pop_front().await, Ok(Some(Account::Closed)));
}

#[tokio::test]
async fn a_removed_item_that_cannot_be_decoded_is_in_the_error() {
    let hosts = Hosts::new();
    let new = hosts.start::<ReplicatedList<Account>>(1, 1).await;
    for _ in 0..3 {
        new.push_back(Account::Closed).await.unwrap();
    }
    let old = Handle::<ReplicatedList<OldAccount>>::new(new.client().clone()).unwrap();
    let bytes_in = |error: Error| {
        assert!(!error.has_no_effect());
        let Error::UndecodableReply { bytes, .. } = error else { panic!("{error:?}") };
        bytes
    };
    for popped in [old.pop_front().await, old.pop_back().await] {
        let item: Account = rmp_serde::from_slice(&bytes_in(popped.unwrap_err())).unwrap();
        assert_eq!(item, Account::Closed);
    }
    let reply = bytes_in(old.command(ListCommand::PopFront).await.unwrap_err());
    let reply: ListReply<Account> = rmp_serde::from_slice(&reply).unwrap();
    assert_eq!(reply, ListReply::Items(vec![Account::Closed]));
    assert_eq!(old.pop_front().await, Ok(None));
}

#[derive(Default, Serialize, Deserialize)]
struct Groups(HashMap<u32, HashSet<u32>>);

impl Machine for Groups {
    const NAME: &str = "groups";
    type Command = u32;
    type Query = ();
    type Reply = HashMap<u32, usize>;

    fn apply(&mut self, _: CommandContext, count: u32) -> Self::Reply {
        self.0.extend((0..count).map(|group| (group, (0..group).collect())));
        HashMap::new()
    }

    fn query(&self, (): ()) -> Self::Reply {
        self.0.iter().map(|(group, members)| (*group, members.len())).collect()
    }
}

#[tokio::test]
async fn a_state_of_hash_maps_is_equal_on_all_nodes() {
    let hosts = Hosts::new();
    let nodes = hosts.three::<Groups>().await;
    nodes[0].command(12).await.unwrap();
    state_is_confirmed(&nodes[0]).await;
}

#[tokio::test]
async fn a_watch_on_a_hash_map_reports_only_real_changes() {
    let hosts = Hosts::new();
    let node = hosts.start::<Groups>(1, 1).await;
    node.command(12).await.unwrap();
    let mut watch = node.watch(());
    watch.next().await.unwrap();
    timeout(Duration::from_millis(500), watch.next()).await.unwrap_err();
    node.command(13).await.unwrap();
    assert_eq!(watch.next().await.unwrap().len(), 13);
}

/// Serde writes the address in its compact form, and expects the readable one within a tagged enum.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Route {
    Direct { to: IpAddr },
}

#[derive(Default, Serialize, Deserialize)]
struct Routes(Vec<Route>);

impl Machine for Routes {
    const NAME: &str = "routes";
    /// Adds a route, or removes all.
    type Command = Option<IpAddr>;
    type Query = ();
    type Reply = usize;

    fn apply(&mut self, _: CommandContext, to: Option<IpAddr>) -> usize {
        match to {
            Some(to) => self.0.push(Route::Direct { to }),
            None => self.0.clear(),
        }
        self.0.len()
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_decoded_replaces_no_log_and_is_no_backup() {
    let hosts = Hosts::new();
    let (node, file) = (hosts.start::<Routes>(1, 1).await, hosts.home.path().join("backup"));
    node.command(Some([192, 0, 2, 1].into())).await.unwrap();
    let error = node.backup(&file).await.unwrap_err().to_string();
    assert!(error.contains("serde_types::Routes") && !file.exists(), "{error}");
    assert!(
        node.client().admin().machine_health(node.id()).await.unwrap().snapshot_error.is_some()
    );
    node.stop().await.unwrap();

    let node = hosts.start::<Routes>(1, 1).await;
    assert_eq!(node.query(()).await, Ok(1));
    node.backup(&file).await.unwrap_err();
    until("a sound state is saved again", async || {
        node.command(None).await.unwrap();
        node.backup(&file).await.is_ok()
    })
    .await;
}

async fn is_refused_by_name<T: embed::Data>(item: T, name: &str) {
    let hosts = Hosts::new();
    let list = hosts.start::<ReplicatedList<T>>(1, 1).await;
    let error = list.push_back(item).await.unwrap_err();
    assert!(error.has_no_effect() && error.to_string().contains(name), "{error}");
    assert_eq!(list.len().await, Ok(0));
}

#[tokio::test]
async fn a_value_that_cannot_be_decoded_is_refused() {
    is_refused_by_name(Route::Direct { to: [192, 0, 2, 1].into() }, "serde_types::Route").await;
}

#[tokio::test]
async fn a_value_that_cannot_be_encoded_is_refused() {
    is_refused_by_name::<SystemTime>(UNIX_EPOCH - Duration::from_secs(1), "SystemTime").await;
}

#[tokio::test]
async fn a_value_that_would_be_read_back_as_another_is_refused() {
    is_refused_by_name(Some(None::<u8>), "Option<u8>").await;
}
