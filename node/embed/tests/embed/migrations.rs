//! Migrations on real nodes. `processes` has them under load.

use crate::hosts::{Hosts, all_have_met, until};
use crate::ledger::{Counting, Logging, MIGRATIONS, v1, v2};
use crate::store::Command;
use client::{Client, Options};
use embed::{
    CommandContext, Error, Handle, LocalError, Machine, Migration, Node, OnDisk, Refusal,
    Replicable, Secret, User, replicate,
};
use engine::access::Rights;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

fn deposit(cents: u32) -> (String, u32) {
    ("a".into(), cents)
}

async fn has_metric<M: Replicable>(node: &Node<M>, line: &str) -> bool {
    node.monitor().metrics().await.is_ok_and(|page| page.lines().any(|it| it == line))
}

async fn is_migrated<M: Replicable>(node: &Node<M>) {
    until("it needs no old code", async || has_metric(node, "posthaste_is_migrating 0").await)
        .await;
}

/// Why the build `M` does not run on the directory of node 1.
async fn refusal_of<M: Replicable>(hosts: &Hosts) -> String {
    match replicate::<M>(hosts.data(1)).start().await {
        Ok(node) => node.serve().await.to_string(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn a_new_build_is_the_old_one_until_all_members_have_it() {
    let hosts = Hosts::new();
    let (new, old) = (hosts.start::<v2::Ledger>(1, 2).await, hosts.start::<v1::Ledger>(2, 2).await);
    all_have_met(&new).await;
    crate::hosts::transfer_to(&new).await;
    new.command(deposit(u32::MAX)).await.unwrap();
    assert_eq!(new.command(deposit(1)).await, Ok(u32::MAX.into()), "the old rule holds");
    let highest = new.query(v2::Query::Highest).await;
    assert!(matches!(highest, Err(Error::Refused(Refusal::Undecodable(_)))), "{highest:?}");
    let (indexed, mut feed) = new.follow(|it| it.by_balance.len()).await.unwrap();
    assert_eq!(indexed, 1, "a local read sees the new type");
    new.command(("b".into(), 1)).await.unwrap();
    assert_eq!(new.read_linearizable(|it| it.by_balance.len()).await, Ok(2));
    assert!(has_metric(&new, "posthaste_is_migrating 1").await);

    old.stop().await.unwrap();
    let _upgraded = hosts.start::<v2::Ledger>(2, 2).await;
    assert_eq!(feed.next().await.unwrap().at.version, 1);
    assert_eq!(feed.next().await.unwrap_err(), LocalError::Migrated);
    assert_eq!(new.command(deposit(1)).await, Ok(1 << 32));
    assert_eq!(new.query(v2::Query::Highest).await, Ok(1 << 32));
    assert!(has_metric(&new, "posthaste_machine_version 2").await);
}

#[tokio::test]
async fn old_code_can_be_deleted_when_the_metric_says_so_and_not_before() {
    let hosts = Hosts::new();
    let first = hosts.start::<v1::Ledger>(1, 1).await;
    first.command(deposit(7)).await.unwrap();
    first.stop().await.unwrap();
    let refusal = refusal_of::<Counting<false>>(&hosts).await;
    assert!(refusal.contains("a command is of version 1, and this build begins at version 3"));

    let first = hosts.start::<v1::Ledger>(1, 1).await;
    let backup = hosts.home.path().join("backup");
    first.backup(&backup).await.unwrap();
    first.stop().await.unwrap();
    let refusal = refusal_of::<Counting<false>>(&hosts).await;
    assert!(refusal.contains("the snapshot is of version 1"), "{refusal}");

    let third = hosts.start::<Counting>(1, 1).await;
    is_migrated(&third).await;
    third.stop().await.unwrap();
    let refusal = refusal_of::<v1::Ledger>(&hosts).await;
    assert!(refusal.contains("version 3 of the state machine, and this build has version 1"));

    let lean = hosts.start::<Counting<false>>(1, 1).await;
    assert_eq!(lean.query(v2::Query::Highest).await, Ok(7));
    assert!(has_metric(&lean, "posthaste_is_migrating 0").await);
    let joiner = replicate::<Counting<false>>(hosts.data(2));
    let joiner = joiner.joining(&hosts.addresses[1], &hosts.addresses[..1]).start().await.unwrap();
    assert_eq!(joiner.read_linearizable(|it| it.ledger.accounts["a"]).await, Ok(7));

    let restored = replicate::<Counting>(hosts.data(3)).restoring(&hosts.addresses[2], &backup);
    let restored = restored.start().await.unwrap();
    is_migrated(&restored).await;
    assert_eq!(restored.query(v2::Query::Highest).await, Ok(7));
}

#[tokio::test]
async fn the_first_command_of_a_new_cluster_without_old_code_is_taken() {
    for founders in [1, 1, 1, 3, 3, 3] {
        let (hosts, mut nodes) = (Hosts::new(), Vec::new());
        for node in 1..=founders {
            nodes.push(hosts.start::<Counting<false>>(node, founders as usize).await);
        }
        assert_eq!(nodes[0].command(deposit(7)).await, Ok(7));
    }
}

#[tokio::test]
async fn a_store_is_migrated_once_through_restarts_and_a_restore() {
    let (hosts, put) = (Hosts::new(), || Command::Put("a".into(), "b".into()));
    let first = hosts.start::<OnDisk<Logging<1>>>(1, 1).await;
    first.command(put()).await.unwrap();
    first.backup(hosts.home.path().join("checkpointed")).await.unwrap();
    first.stop().await.unwrap();
    let refusal = refusal_of::<OnDisk<Logging<2, 2>>>(&hosts).await;
    assert!(refusal.contains("the store is of version 1"), "{refusal}");

    let backup = hosts.home.path().join("backup");
    for _ in 0..2 {
        let third = hosts.start::<OnDisk<Logging<3>>>(1, 1).await;
        is_migrated(&third).await;
        assert_eq!(third.query(MIGRATIONS.into()).await.unwrap().as_deref(), Some("23"));
        third.stop().await.unwrap();
    }
    let lean = hosts.start::<OnDisk<Logging<3, 3>>>(1, 1).await;
    lean.backup(&backup).await.unwrap();
    let restored = replicate::<OnDisk<Logging<4>>>(hosts.data(2));
    let restored = restored.restoring(&hosts.addresses[1], &backup).start().await.unwrap();
    is_migrated(&restored).await;
    assert_eq!(restored.query(MIGRATIONS.into()).await.unwrap().as_deref(), Some("234"));
}

#[tokio::test]
async fn the_fallback_snapshot_is_migrated_too_also_after_a_restart() {
    let hosts = Hosts::new();
    let first = hosts.start::<v1::Ledger>(1, 1).await;
    for name in ["one", "two"] {
        first.command(deposit(7)).await.unwrap();
        first.backup(hosts.home.path().join(name)).await.unwrap();
    }
    first.stop().await.unwrap();
    let third = hosts.start::<Counting>(1, 1).await;
    third.backup(hosts.home.path().join("three")).await.unwrap();
    drop(third);
    let third = hosts.start::<Counting>(1, 1).await;
    is_migrated(&third).await;
    third.stop().await.unwrap();

    let files = std::fs::read_dir(hosts.data(1)).unwrap().map(|it| it.unwrap().path());
    let newest = files.filter(|it| it.extension().is_some_and(|it| it == "snap")).max().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(newest, bytes).unwrap();
    assert_eq!(hosts.start::<Counting<false>>(1, 1).await.query(v2::Query::Highest).await, Ok(14));
}

/// Version 2 has a fee, which `From` takes from the node's thread if `IS_FAULTY`.
#[derive(Serialize, Deserialize)]
struct Fee<const IS_FAULTY: bool>(String);

impl<const IS_FAULTY: bool> Default for Fee<IS_FAULTY> {
    fn default() -> Self {
        Self("5".into())
    }
}

impl<const IS_FAULTY: bool> From<v1::Ledger> for Fee<IS_FAULTY> {
    fn from(_: v1::Ledger) -> Self {
        Self(if IS_FAULTY { format!("{:?}", std::thread::current().id()) } else { "0".into() })
    }
}

impl<const IS_FAULTY: bool> Machine for Fee<IS_FAULTY> {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<v1::Ledger>());
    type Command = ();
    type Query = ();
    type Reply = String;

    fn apply(&mut self, _: CommandContext, (): ()) -> String {
        self.0.clone()
    }

    fn query(&self, (): ()) -> String {
        self.0.clone()
    }
}

#[tokio::test]
async fn a_new_cluster_begins_with_the_default_of_the_newest_type() {
    let hosts = Hosts::new();
    assert_eq!(hosts.start::<Fee<false>>(1, 1).await.command(()).await.unwrap(), "5");
}

#[tokio::test]
async fn a_migration_that_makes_the_states_differ_can_be_repeated_by_a_corrected_build() {
    let hosts = Hosts::new();
    let first = hosts.three::<v1::Ledger>().await;
    first[0].command(deposit(7)).await.unwrap();
    drop(first);
    let faulty = hosts.three::<Fee<true>>().await;
    for node in &faulty {
        until("it is disputed", async || has_metric(node, "posthaste_is_state_disputed 1").await)
            .await;
        assert!(has_metric(node, "posthaste_is_migrating 1").await);
    }
    drop(faulty);
    for node in hosts.three::<Fee<false>>().await.iter() {
        assert_eq!(node.read_linearizable(|it| it.0.clone()).await.unwrap(), "0");
    }
}

#[tokio::test]
async fn a_migration_that_panics_is_not_begun_and_can_be_rolled_back() {
    let hosts = Hosts::new();
    let first = hosts.start::<v1::Ledger>(1, 1).await;
    first.command(deposit(7)).await.unwrap();
    drop(first);
    let second = hosts.start::<Unrelated>(1, 1).await;
    let old = Handle::<v1::Ledger>::new(second.client().clone()).unwrap();
    assert!(second.command(()).await.unwrap_err().has_no_effect());
    assert_eq!(old.query(v1::Query::Balance("a".into())).await, Ok(7));
    assert!(has_metric(&second, "posthaste_machine_version 1").await);
    drop(second);
    assert_eq!(hosts.start::<v1::Ledger>(1, 1).await.command(deposit(1)).await, Ok(8));
}

#[tokio::test]
async fn a_build_without_old_code_writes_no_snapshot_before_its_version_is_agreed() {
    let hosts = Hosts::new();
    let (lean, _old) =
        (hosts.start::<Counting<false>>(1, 2).await, hosts.start::<v1::Ledger>(2, 2).await);
    all_have_met(&lean).await;
    let backup = lean.client().admin().backup(lean.id(), |_| Ok(()), drop).await;
    let error = backup.unwrap_err().to_string();
    assert!(error.contains("do not yet agree"), "{error}");
    lean.stop().await.unwrap();
    assert_eq!(hosts.start::<v1::Ledger>(1, 2).await.command(deposit(1)).await, Ok(1));
}

/// Renames a field without a migration, and would begin empty.
#[derive(Default, Serialize, Deserialize)]
struct Renamed<const VERSION: u8> {
    #[serde(default)]
    accounts: std::collections::BTreeMap<String, u32>,
}

impl<const VERSION: u8> Machine for Renamed<VERSION> {
    const NAME: &str = "ledger";
    const VERSION: u8 = VERSION;
    type Command = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _: CommandContext, (): ()) {}

    fn query(&self, (): ()) {}
}

#[tokio::test]
async fn a_build_that_would_drop_a_stored_field_does_not_start() {
    let hosts = Hosts::new();
    let first = hosts.start::<v1::Ledger>(1, 1).await;
    first.command(deposit(7)).await.unwrap();
    first.backup(hosts.home.path().join("backup")).await.unwrap();
    first.stop().await.unwrap();
    let raised = replicate::<Renamed<2>>(hosts.data(1)).start().await.unwrap_err();
    let forgotten = replicate::<Renamed<1>>(hosts.data(1)).start().await.unwrap_err();
    for error in [raised, forgotten].map(|it| it.to_string()) {
        assert!(error.contains("the field `balances`, which this build would drop"), "{error}");
    }
    assert_eq!(hosts.start::<v1::Ledger>(1, 1).await.command(deposit(1)).await, Ok(8));
}

/// A version 2 with a new field `F`.
#[derive(Default, Serialize, Deserialize)]
struct Tried<F> {
    #[serde(flatten)]
    ledger: v1::Ledger,
    #[serde(flatten)]
    field: F,
}

#[derive(Default, Serialize, Deserialize)]
struct WithMode {
    #[serde(default)]
    mode: [u8; 1],
}

#[derive(Default, Serialize, Deserialize)]
struct WithNothing {}

impl<F: Default + Serialize + DeserializeOwned + Send + 'static> Machine for Tried<F> {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    type Command = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _: CommandContext, (): ()) {}

    fn query(&self, (): ()) {}
}

#[tokio::test]
async fn a_backup_with_the_old_build_removes_the_field_of_a_build_that_was_rolled_back() {
    async fn back_up_and_stop<M: Replicable>(node: Node<M>) {
        all_have_met(&node).await;
        node.catch_up().await.unwrap();
        node.client().admin().backup(node.id(), |_| Ok(()), drop).await.unwrap();
        node.stop().await.unwrap();
    }
    let hosts = Hosts::new();
    let _old = hosts.start::<v1::Ledger>(2, 2).await;
    back_up_and_stop(hosts.start::<Tried<WithMode>>(1, 2).await).await;
    let refusal = refusal_of::<Tried<WithNothing>>(&hosts).await;
    assert!(refusal.contains("`mode`") && refusal.contains("take a backup"), "{refusal}");
    let rolled_back = hosts.start::<v1::Ledger>(1, 2).await;
    rolled_back.command(deposit(1)).await.unwrap();
    back_up_and_stop(rolled_back).await;
    hosts.start::<Tried<WithNothing>>(1, 2).await.catch_up().await.unwrap();
}

#[derive(Default, Serialize, Deserialize)]
struct Plain(u32);

#[derive(Serialize, Deserialize)]
struct Add {
    cents: u32,
}

impl Machine for Plain {
    const NAME: &str = "sum";
    type Command = Add;
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, _: CommandContext, Add { cents }: Add) -> u32 {
        self.0 += cents;
        self.0
    }

    fn query(&self, (): ()) -> u32 {
        self.0
    }
}

/// Version 2 adds a field to the command, and has no `version_of`.
#[derive(Default, Serialize, Deserialize)]
struct Generous(Plain);

#[derive(Serialize, Deserialize)]
struct AddWithBonus {
    cents: u32,
    #[serde(default)]
    bonus: u32,
}

impl From<Plain> for Generous {
    fn from(old: Plain) -> Self {
        Self(old)
    }
}

impl Machine for Generous {
    const NAME: &str = "sum";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<Plain>());
    type Command = AddWithBonus;
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, at: CommandContext, AddWithBonus { cents, bonus }: AddWithBonus) -> u32 {
        self.0.apply(at, Add { cents: cents + bonus })
    }

    fn query(&self, (): ()) -> u32 {
        self.0.0
    }
}

#[tokio::test]
async fn a_command_that_the_old_type_would_cut_short_waits_for_the_migration() {
    let hosts = Hosts::new();
    let (new, old) = (hosts.start::<Generous>(1, 2).await, hosts.start::<Plain>(2, 2).await);
    crate::hosts::transfer_to(&old).await;
    assert_eq!(new.command(AddWithBonus { cents: 5, bonus: 0 }).await, Ok(5));
    let refusal = Err(Refusal::Version { needed: 2, agreed: 1 }.into());
    assert_eq!(new.command(AddWithBonus { cents: 5, bonus: 1 }).await, refusal);
    old.stop().await.unwrap();
    let _upgraded = hosts.start::<Generous>(2, 2).await;
    until("they agree", async || has_metric(&new, "posthaste_machine_version 2").await).await;
    assert_eq!(new.command(AddWithBonus { cents: 5, bonus: 1 }).await, Ok(11));
}

/// Version 2 takes longer than the stall timeout to convert a state, and panics at a total that is odd.
#[derive(Default, Serialize, Deserialize)]
struct Picky(Plain);

static PICKY_CONVERSIONS: AtomicU32 = AtomicU32::new(0);

impl From<Plain> for Picky {
    fn from(old: Plain) -> Self {
        std::thread::sleep(Duration::from_millis(1_500));
        PICKY_CONVERSIONS.fetch_add(1, Ordering::Relaxed);
        assert!(old.0.is_multiple_of(2));
        Self(old)
    }
}

impl Machine for Picky {
    const NAME: &str = "sum";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<Plain>());
    type Command = Add;
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, at: CommandContext, command: Add) -> u32 {
        self.0.apply(at, command)
    }

    fn query(&self, (): ()) -> u32 {
        self.0.0
    }
}

#[tokio::test]
async fn a_slow_trial_under_load_is_of_the_state_that_is_migrated() {
    let hosts = Hosts::new();
    let start = async |node| {
        let node = replicate::<Picky>(hosts.data(node)).founder(node, &hosts.addresses[..2]);
        node.stall_timeout(Duration::from_secs(1)).start().await.unwrap()
    };
    let (first, old) = (start(1).await, hosts.start::<Plain>(2, 2).await);
    first.command(Add { cents: 2 }).await.unwrap();
    let (mut load, patient) =
        (JoinSet::new(), first.client().with_timeout(Duration::from_secs(60)));
    for handle in vec![Handle::<Picky>::new(patient).unwrap(); 4] {
        load.spawn(async move { while handle.command(Add { cents: 1 }).await.is_ok() {} });
    }
    old.stop().await.unwrap();
    let second = start(2).await;
    until("the leader says that it is trying", async || {
        let why = [first.monitor().readiness().await, second.monitor().readiness().await];
        why.iter()
            .any(|it| it.as_ref().is_err_and(|it| it.to_string().contains("trying the migration")))
    })
    .await;
    // Whether the total was even or not, both nodes serve.
    until("it has been tried", async || PICKY_CONVERSIONS.load(Ordering::Relaxed) > 0).await;
    let before = first.query(()).await.unwrap();
    until("commands go on", async || second.query(()).await.unwrap() > before + 10).await;
    assert!(load.try_join_next().is_none());
}

/// Version 2 has other commands and queries, permits all of them, and cannot convert a state with an account.
#[derive(Default, Serialize, Deserialize)]
struct Unrelated;

impl From<v1::Ledger> for Unrelated {
    fn from(old: v1::Ledger) -> Self {
        assert!(old.balances.is_empty());
        Self
    }
}

impl Machine for Unrelated {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<v1::Ledger>());
    type Command = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _: CommandContext, (): ()) {}

    fn query(&self, (): ()) {}

    fn permits_query(_: &User, (): &()) -> bool {
        true
    }
}

#[tokio::test]
async fn a_request_has_to_pass_the_checks_of_both_types() {
    let (hosts, secret) = (Hosts::new(), Secret::mint().unwrap());
    let founders = &hosts.addresses[..2];
    let new = replicate::<Unrelated>(hosts.data(1)).founder(1, founders).secret(secret.clone());
    let old = replicate::<v1::Ledger>(hosts.data(2)).founder(2, founders).secret(secret);
    let (new, old) = (new.start().await.unwrap(), old.start().await.unwrap());
    all_have_met(&new).await;
    crate::hosts::transfer_to(&old).await;
    old.command(deposit(7)).await.unwrap();
    assert_eq!(new.read_linearizable(|_| ()).await, Err(LocalError::Unconvertible.into()));

    crate::hosts::transfer_to(&new).await;
    for refused in [old.command(deposit(7)).await.map(drop), new.command(()).await] {
        assert!(refused.unwrap_err().has_no_effect());
    }
    let pass = new.client().admin().add_user("till", Rights::default()).await.unwrap();
    let till = Client::connect_as(pass, Options::default()).await.unwrap();
    let balance = || v1::Query::Balance("a".into());
    let denied = Handle::<v1::Ledger>::new(till).unwrap().query(balance()).await.unwrap_err();
    assert!(denied.to_string().contains("denies this request"), "{denied}");
    assert_eq!(old.query(balance()).await, Ok(7));
}
