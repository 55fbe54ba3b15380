use super::v1;
use posthaste::machine::{CommandContext, Machine, Migration};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) accounts: BTreeMap<String, u64>,
    pub(crate) by_balance: BTreeSet<(u64, String)>,
}

impl From<v1::Ledger> for Ledger {
    fn from(old: v1::Ledger) -> Self {
        let accounts: BTreeMap<String, u64> =
            old.balances.into_iter().map(|(name, cents)| (name, cents.into())).collect();
        let by_balance = accounts.iter().map(|(name, cents)| (*cents, name.clone())).collect();
        Self { accounts, by_balance }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Balance(String),
    Highest,
}

impl Machine for Ledger {
    const NAME: &str = "ledger";
    const VERSION: u8 = 2;
    const VERSION_MIN: u8 = 2;
    const MIGRATION: Option<Migration<Self>> = Some(Migration::from_older::<v1::Ledger>());
    type Command = (String, u32);
    type Query = Query;
    type Reply = u64;

    fn apply(&mut self, _: CommandContext, (account, cents): (String, u32)) -> u64 {
        let balance = self.accounts.entry(account.clone()).or_default();
        self.by_balance.remove(&(*balance, account.clone()));
        *balance = balance.saturating_add(cents.into());
        self.by_balance.insert((*balance, account));
        *balance
    }

    fn query(&self, query: Query) -> u64 {
        match query {
            Query::Balance(account) => self.accounts.get(&account).copied().unwrap_or(0),
            Query::Highest => self.by_balance.last().map_or(0, |(cents, _)| *cents),
        }
    }
}
