//! Migrations on simulated clusters of mixed builds, and the mistakes that they invite.

use crate::ledger::{Counting, Logging, MIGRATIONS, v1, v2};
use crate::simulated::{edit, seeds};
use embed::{
    Caller, CommandContext, DiskMachine, Error, Machine, Migration, OnDisk, Simulated, simulate,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[test]
fn the_migration_keeps_every_balance() {
    let saver = async |caller: Caller<v2::Ledger>| {
        let account = caller.below(3).to_string();
        let balance = caller.command((account.clone(), 5)).await?;
        assert!(caller.query(v2::Query::Balance(account)).await? >= balance);
        Ok(())
    };
    simulate()
        .clients(2, saver)
        .invariant(|it| assert_eq!(it.by_balance.len(), it.accounts.len()))
        .upgraded_from::<v1::Ledger>()
        .seeds(0..20);
}

#[test]
fn the_manual_shows_the_migration_that_is_tested() {
    let guide = include_str!("../../../../docs/guide/migrations.md");
    let mut tests = include_str!("simulated_migrations.rs").split("\n\n");
    let test = tests.find(|it| it.starts_with("#[test]")).unwrap();
    for code in [include_str!("ledger/v1.rs"), include_str!("ledger/v2.rs"), test] {
        assert!(guide.contains(code), "{code}");
    }
}

async fn deposit<M: Simulated<Command = (String, u32)>>(caller: Caller<M>) -> Result<(), Error> {
    caller.command((caller.below(3).to_string(), 1 + caller.below(9) as u32)).await.map(drop)
}

#[test]
fn a_build_takes_over_from_any_earlier_one() {
    let chain = || simulate::<Counting>().clients(2, deposit);
    chain().upgraded_from::<v1::Ledger>().seeds(seeds(40));
    chain().upgraded_from::<v2::Ledger>().seeds(seeds(40));
}

#[test]
fn a_new_cluster_needs_no_old_code() {
    simulate::<Counting<false>>().clients(2, deposit).seeds(seeds(40));
    simulate().clients(2, edit::<Logging<3, 2>>).seeds(seeds(20));
}

#[test]
fn a_store_is_migrated_once_for_each_version() {
    let is_migrated = std::rc::Rc::new(std::cell::Cell::new(false));
    let seen = is_migrated.clone();
    simulate()
        .clients(2, edit::<Logging<3>>)
        .invariant(move |it| match it.query(MIGRATIONS.into()).unwrap().as_deref() {
            None | Some("2") => {}
            list => seen.set(list == Some("23") || panic!("{list:?}")),
        })
        .upgraded_from::<OnDisk<Logging<1>>>()
        .seeds(seeds(40));
    assert!(is_migrated.get());
}

fn report_of<M: Simulated<Command = (String, u32)>>() -> String {
    let simulation = simulate::<M>().clients(2, deposit).upgraded_from::<v1::Ledger>();
    let report = simulation.find_failure(0..50).expect("the mistake is found").report;
    println!("{report}");
    report
}

/// Version 2 renames a field in place.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Renamed {
    #[serde(alias = "balances")]
    accounts: BTreeMap<String, u32>,
}

impl Machine for Renamed {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    type Command = (String, u32);
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, _: CommandContext, (account, cents): (String, u32)) -> u32 {
        let balance = self.accounts.entry(account).or_default();
        *balance += cents;
        *balance
    }

    fn query(&self, (): ()) -> u32 {
        0
    }
}

#[test]
fn a_renamed_field_without_a_migration_is_found() {
    let report = report_of::<Renamed>();
    assert!(report.contains("`balances`") && report.contains("use a migration"));
}

/// Version 2 writes a field in a form that version 1 cannot read.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Retyped {
    balances: BTreeMap<String, f64>,
}

impl Machine for Retyped {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    type Command = (String, u32);
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, _: CommandContext, (account, cents): (String, u32)) -> u32 {
        let balance = self.balances.entry(account).or_default();
        *balance += f64::from(cents);
        *balance as u32
    }

    fn query(&self, (): ()) -> u32 {
        0
    }
}

#[test]
fn a_changed_type_without_a_migration_is_found_by_an_older_node() {
    assert!(report_of::<Retyped>().contains("that needs a migration"));
}

/// Version 2 counts deposits in place, from version `FROM` on.
#[derive(Default, Debug, Serialize, Deserialize)]
struct InPlace<const FROM: u8> {
    #[serde(flatten)]
    ledger: v1::Ledger,
    #[serde(default)]
    deposits: u64,
}

impl<const FROM: u8> Machine for InPlace<FROM> {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    type Command = (String, u32);
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, at: CommandContext, command: (String, u32)) -> u32 {
        self.deposits += u64::from(at.version >= FROM);
        self.ledger.apply(at, command)
    }

    fn query(&self, (): ()) -> u32 {
        0
    }
}

#[test]
fn a_new_counter_has_to_wait_for_its_version() {
    assert!(report_of::<InPlace<1>>().contains("`at.version`"));
    simulate::<InPlace<2>>().clients(2, deposit).upgraded_from::<v1::Ledger>().seeds(seeds(40));
}

/// Version 2 has a migration that cannot handle three accounts.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Pair(v1::Ledger);

impl From<v1::Ledger> for Pair {
    fn from(old: v1::Ledger) -> Self {
        assert!(old.balances.len() < 3, "too many accounts");
        Self(old)
    }
}

impl Machine for Pair {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<v1::Ledger>());
    type Command = (String, u32);
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, at: CommandContext, command: (String, u32)) -> u32 {
        self.0.apply(at, command)
    }

    fn query(&self, (): ()) -> u32 {
        0
    }
}

#[test]
fn a_state_that_the_migration_cannot_handle_is_found() {
    let report = report_of::<Pair>();
    assert!(report.contains("leaves a state whose migration") && report.contains("too many"));
    assert!(report.contains(r#"after: {"balances":{"0":"#));
}

#[test]
#[should_panic(expected = "the older build begins at version 1, and this one at 3")]
fn an_upgrade_without_the_code_for_it_is_refused() {
    drop(simulate::<Counting<false>>().upgraded_from::<v1::Ledger>());
}
