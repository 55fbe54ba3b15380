//! An in-memory disk for Raft tests, with a hard state and a log, and constructors for log records.

use engine::hlc::Hlc;
use engine::host::{CLUSTER, GROUP};
use engine::ids::{LogIndex, Term};
use engine::raft::{LogPosition, Membership, Snapshot};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::storage::{HardState, Persist, Recovered};

/// The durable contents of a member's disk.
#[derive(Clone, Default, Debug)]
pub struct RaftDisk {
    /// Term, vote and known commit index.
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: Option<Snapshot>,
    /// The position before the first entry of `log`.
    pub base: LogPosition,
    /// All entries after `base`.
    pub log: Vec<Record>,
    /// Where the log ended before it was damaged; cleared when the log reaches that position again.
    pub vouched: LogPosition,
}

impl RaftDisk {
    /// A disk with one log entry for each term in `terms`, the current term `term`, and no vote.
    #[must_use]
    pub fn with_log(term: u64, terms: &[u64]) -> Self {
        let hard_state = HardState { term: Term(term), ..HardState::default() };
        Self { hard_state, log: records(1, terms), ..Self::default() }
    }

    /// Applies a write that has become durable.
    pub fn take(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state;
        if let Some(reset) = &persist.reset {
            self.base = reset.base;
            self.log.clear();
        }
        if let Some(first) = persist.records.first() {
            self.log.truncate(self.offset(first.index()));
            self.log.extend(persist.records.iter().cloned());
        }
        if self.last() >= self.vouched {
            self.vouched = LogPosition::default();
        }
    }

    /// Simulates detected corruption of the entries from `first` on.
    pub fn rot(&mut self, first: LogIndex) {
        self.vouched = self.vouched.max(self.last());
        self.log.truncate(self.offset(first));
    }

    /// The position of the last entry.
    #[must_use]
    pub fn last(&self) -> LogPosition {
        let last = self.log.last();
        last.map_or(self.base, |last| LogPosition { term: last.term(), index: last.index() })
    }

    /// The offset of the entry `index` in the vector `log`.
    fn offset(&self, index: LogIndex) -> usize {
        (index.0 - self.base.index.next().0) as usize
    }

    /// Removes the entries before `first`.
    pub fn purge(&mut self, first: LogIndex) {
        if first.previous() > self.base.index {
            let last_gone = &self.log[self.offset(first.previous())];
            let base = LogPosition { term: last_gone.term(), index: last_gone.index() };
            self.log.drain(..self.offset(first));
            self.base = base;
        }
    }

    /// Up to `count` entries from `first` on.
    #[must_use]
    pub fn read(&self, first: LogIndex, count: usize) -> Vec<Record> {
        let from = self.log.get(self.offset(first)..).unwrap_or_default();
        from.iter().take(count).cloned().collect()
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.base.index.0 + self.log.len() as u64)
    }

    /// The state that a member recovers from this disk.
    #[must_use]
    pub fn recovered(&self) -> Recovered {
        let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
        if self.base.index > LogIndex::ZERO {
            term_runs.push((self.base.index, self.base.term));
        }
        for record in &self.log {
            if term_runs.last().is_none_or(|(_, term)| *term != record.term()) {
                term_runs.push((record.index(), record.term()));
            }
        }
        let is_membership = |record: &&Record| record.kind() == EntryKind::Membership;
        let membership = |record: &Record| {
            let membership = Membership::decode(record.payload()).expect("it was checked");
            (record.index(), membership)
        };
        let snapshot_stamp = self.snapshot.as_ref().map_or(Hlc::ZERO, |it| it.meta.stamp);
        Recovered {
            hard_state: self.hard_state,
            snapshot: self.snapshot.clone(),
            base: self.base,
            term_runs,
            memberships: self.log.iter().filter(is_membership).map(membership).collect(),
            last_index: self.last_index(),
            last_stamp: self.log.last().map_or(snapshot_stamp, Record::hlc),
            torn_bytes: 0,
            vouched: self.vouched,
            damaged: Vec::new(),
        }
    }
}

/// An entry of any kind, valid in the default cluster of `engine::host`.
#[must_use]
pub fn sealed(index: u64, term: u64, stamp: Hlc, kind: EntryKind, payload: &[u8]) -> Record {
    let mut builder = RecordBuilder::with_capacity(payload.len());
    builder.payload_mut().extend_from_slice(payload);
    builder.seal(ChecksumSeed::of(CLUSTER, GROUP), GROUP, LogIndex(index), Term(term), stamp, kind)
}

/// An entry with a payload of `payload_bytes` zeros.
#[must_use]
pub fn sized_record(index: u64, term: u64, stamp: Hlc, payload_bytes: usize) -> Record {
    sealed(index, term, stamp, EntryKind::Tick, &vec![0; payload_bytes])
}

/// An entry that puts `membership` into effect.
#[must_use]
pub fn membership_record(index: u64, term: u64, stamp: Hlc, membership: &Membership) -> Record {
    sealed(index, term, stamp, EntryKind::Membership, &membership.encode())
}

/// The record that a leader of `term` would make at `index`.
#[must_use]
pub fn record(index: u64, term: u64) -> Record {
    sized_record(index, term, Hlc(index * 100 + term), 0)
}

/// Consecutive records from `first` on, one for each of `terms`.
#[must_use]
pub fn records(first: u64, terms: &[u64]) -> Vec<Record> {
    terms.iter().zip(first..).map(|(term, index)| record(index, *term)).collect()
}
