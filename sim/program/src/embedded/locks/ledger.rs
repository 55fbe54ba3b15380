//! Compares what the holders of a lock believe with what the cluster has granted.

use super::margins::Margins;
use crate::embedded::service::UNPOISONED;
use sim::app::ServiceError;
use sim::scenario::Scenario;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

#[derive(Clone)]
pub(super) struct Ledger {
    facts: Arc<Mutex<Facts>>,
    pub(super) margins: Margins,
}

#[derive(Default)]
struct Facts {
    /// For each token, whether its holder believes now that it holds the lock.
    beliefs: BTreeMap<u64, Box<dyn Fn() -> bool + Send>>,
    /// All lower tokens are known to have ended.
    ended_below: u64,
    /// The token of each grant, and of each guarded write, by its revision.
    uses: BTreeMap<u64, u64>,
    /// The highest token from before the last restore.
    restored_above: u64,
}

impl Facts {
    fn check_beliefs(&mut self, ended_below: u64, margins: &Margins) {
        self.ended_below = self.ended_below.max(ended_below);
        for (token, is_held) in self.beliefs.range(..self.ended_below) {
            assert!(
                !is_held() || margins.is_excused(*token),
                "token {token} has ended, and its holder still believes that it holds the lock"
            );
        }
    }
}

impl Ledger {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self { facts: Arc::default(), margins: Margins::new(scenario) }
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect(UNPOISONED)
    }

    pub(super) fn on_acquired(&self, token: u64, is_held: impl Fn() -> bool + Send + 'static) {
        let mut facts = self.facts();
        assert!(
            facts.beliefs.insert(token, Box::new(is_held)).is_none(),
            "token {token} was issued twice"
        );
        assert!(token > facts.restored_above, "token {token} is below one from before the restore");
        facts.check_beliefs(token, &self.margins);
    }

    /// A watch has seen the lock's entry change from one holder to another.
    pub(super) fn on_change(&self, revision: u64, from: Option<u64>, to: Option<u64>) {
        let mut facts = self.facts();
        facts.uses.extend(to.map(|token| (revision, token)));
        facts.check_beliefs(to.or(from.map(|token| token + 1)).unwrap_or(0), &self.margins);
    }

    pub(super) fn on_write(&self, revision: u64, token: u64) {
        self.facts().uses.insert(revision, token);
    }

    /// Returns the last revision of the old cluster that is known.
    pub(super) fn on_restore(&self) -> u64 {
        self.margins.on_restore();
        let mut facts = self.facts();
        facts.restored_above = facts.beliefs.keys().last().map_or(0, |it| *it);
        facts.uses.keys().last().map_or(0, |it| *it).max(facts.restored_above)
    }

    pub(super) async fn two_more_turns(&self) {
        let turns = || self.facts().beliefs.len();
        let before = turns();
        while turns() < before + 2 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    pub(super) fn check_writes(&self) -> Result<(), ServiceError> {
        let uses = &self.facts().uses;
        match uses.iter().zip(uses.values().skip(1)).find(|((_, token), next)| next < token) {
            Some(((revision, token), next)) => Err(format!(
                "token {next} was granted or has written after token {token} of revision {revision}"
            )
            .into()),
            None => Ok(()),
        }
    }
}
