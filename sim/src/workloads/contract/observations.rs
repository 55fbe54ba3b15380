//! What the committed log says about the feature level, the voters and the leaders. The contract depends on them.

use crate::history::CommittedLog;
use crate::scenario::Scenario;
use engine::agreement::{LEVEL_MAX, LEVEL_SAFE_DEFAULTS};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::Membership;

#[derive(Clone, Debug)]
pub(crate) struct Observations {
    pub(crate) last_index: LogIndex,
    /// When the cluster was first seen at level 11; `u64::MAX` until then, and 0 if it has no old builds.
    pub(crate) level_11_from_ms: u64,
    level_11_index: Option<LogIndex>,
    /// Each membership after the founding one, and when it was first seen.
    pub(super) memberships: Vec<(u64, Membership)>,
    last_term: Term,
    /// When the first entry of each leader was seen.
    pub(super) elections_ms: Vec<u64>,
}

impl Observations {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let is_old = |node| scenario.level(NodeId(node), 1) < LEVEL_MAX;
        Self {
            last_index: LogIndex::ZERO,
            level_11_from_ms: if (1..=scenario.machines()).any(is_old) { u64::MAX } else { 0 },
            level_11_index: None,
            memberships: Vec::new(),
            last_term: Term(0),
            elections_ms: Vec::new(),
        }
    }

    /// Reads the entries that are new.
    pub(crate) fn update<'a>(
        &mut self,
        now_ms: u64,
        log: &CommittedLog,
        membership_at: impl Fn(LogIndex) -> (LogIndex, &'a Membership),
    ) {
        while let Some(entry) = log.entry(self.last_index.next()) {
            self.elections_ms.extend((entry.term != self.last_term).then_some(now_ms));
            (self.last_index, self.last_term) = (entry.index, entry.term);
            if let Some(it) = entry.agreement().filter(|it| it.level >= LEVEL_SAFE_DEFAULTS) {
                self.level_11_index.get_or_insert(entry.index);
                self.note_level(now_ms, it.level);
            }
            let (made_at, membership) = membership_at(entry.index);
            self.memberships.extend((made_at == entry.index).then(|| (now_ms, membership.clone())));
        }
    }

    pub(crate) fn note_level(&mut self, now_ms: u64, level: u16) {
        if level >= LEVEL_SAFE_DEFAULTS {
            self.level_11_from_ms = self.level_11_from_ms.min(now_ms);
        }
    }

    pub(crate) fn is_level_11_at(&self, index: LogIndex) -> bool {
        self.level_11_index.is_some_and(|first| first <= index)
    }

    pub(crate) const fn has_level_11(&self) -> bool {
        self.level_11_from_ms < u64::MAX
    }
}
