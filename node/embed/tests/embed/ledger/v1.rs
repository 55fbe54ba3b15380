use posthaste::machine::{CommandContext, Machine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) balances: BTreeMap<String, u32>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Balance(String),
}

impl Machine for Ledger {
    const NAME: &str = "ledger";
    type Command = (String, u32);
    type Query = Query;
    type Reply = u32;

    fn apply(&mut self, _: CommandContext, (account, cents): (String, u32)) -> u32 {
        let balance = self.balances.entry(account).or_default();
        *balance = balance.saturating_add(cents);
        *balance
    }

    fn query(&self, Query::Balance(account): Query) -> u32 {
        self.balances.get(&account).copied().unwrap_or(0)
    }
}
