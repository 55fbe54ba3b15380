//! Compares what the holders of a lock believe with what the cluster has granted.

use crate::embedded::service::UNPOISONED;
use sim::app::ServiceError;
use sim::scenario::{Fault, Scenario};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The manual allows a node's clock to run this much faster than a holder's.
const DRIFT_PPM_MAX: i64 = 100_000;

#[derive(Clone)]
pub(super) struct Ledger(Arc<Mutex<Facts>>);

#[derive(Default)]
struct Facts {
    /// For each token, whether its holder believes now that it holds the lock.
    beliefs: BTreeMap<u64, Box<dyn Fn() -> bool + Send>>,
    /// The tokens of deposed holders, who need a round trip to learn it, and those from before an upgrade was complete.
    exempt: BTreeSet<u64>,
    has_older_members: bool,
    /// All lower tokens are known to have ended.
    ended_below: u64,
    /// The token of each grant, and of each guarded write, by its revision.
    uses: BTreeMap<u64, u64>,
    /// The highest token from before the last restore.
    restored_above: u64,
    has_allowed_clocks: bool,
}

/// Whether the manual promises that `is_held` turns false before a lease expires.
fn has_allowed_clocks(scenario: &Scenario) -> bool {
    let mut wrong = BTreeSet::new();
    for timed in &scenario.faults {
        match timed.fault {
            Fault::WrongTime { .. } | Fault::Outage { .. } | Fault::DecideOnTime { .. } => {
                return false;
            }
            Fault::ClockRate { ppm, .. } if ppm > DRIFT_PPM_MAX => return false,
            Fault::TimeServer { slew_ppm, .. } if i64::from(slew_ppm) > DRIFT_PPM_MAX => {
                return false;
            }
            Fault::ClockRate { .. }
            | Fault::ClockJump { .. }
            | Fault::ClockFreeze { .. }
            | Fault::TimeServer { .. } => {
                wrong.extend(timed.fault.nodes());
            }
            _ => {}
        }
    }
    2 * (wrong.len() as u64) < scenario.nodes && !scenario.has_wrong_time_servers()
}

impl Facts {
    fn check_beliefs(&mut self, ended_below: u64) {
        self.ended_below = self.ended_below.max(ended_below);
        for (token, is_held) in self.beliefs.range(..self.ended_below) {
            assert!(
                !self.has_allowed_clocks || self.exempt.contains(token) || !is_held(),
                "token {token} has ended, and its holder still believes that it holds the lock"
            );
        }
    }
}

impl Ledger {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let has_older_members =
            scenario.faults.iter().any(|it| matches!(it.fault, Fault::OldBuild { .. }));
        let facts = Facts {
            has_older_members,
            has_allowed_clocks: has_allowed_clocks(scenario),
            ..Facts::default()
        };
        Self(Arc::new(facts.into()))
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().expect(UNPOISONED)
    }

    pub(super) fn on_acquired(&self, token: u64, is_held: impl Fn() -> bool + Send + 'static) {
        let mut facts = self.facts();
        assert!(
            facts.beliefs.insert(token, Box::new(is_held)).is_none(),
            "token {token} was issued twice"
        );
        assert!(token > facts.restored_above, "token {token} is below one from before the restore");
        if facts.has_older_members {
            facts.exempt.insert(token);
        }
        facts.check_beliefs(token);
    }

    /// A watch has seen the lock's entry change from one holder to another.
    pub(super) fn on_change(&self, revision: u64, from: Option<u64>, to: Option<u64>) {
        let mut facts = self.facts();
        facts.uses.extend(to.map(|token| (revision, token)));
        facts.check_beliefs(to.or(from.map(|token| token + 1)).unwrap_or(0));
    }

    pub(super) fn on_write(&self, revision: u64, token: u64) {
        self.facts().uses.insert(revision, token);
    }

    pub(super) fn on_upgraded(&self) {
        self.facts().has_older_members = false;
    }

    pub(super) fn on_deposing(&self, token: u64) {
        self.facts().exempt.insert(token);
    }

    /// Returns the last revision of the old cluster that is known.
    pub(super) fn on_restore(&self) -> u64 {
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
