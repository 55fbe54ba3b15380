//! Committed entries never change, indices never go back, and logs match (Raft §5.3, §5.4).

use super::memberships::Memberships;
use super::{Rule, Violation, stamps};
use crate::history::{CommittedEntry, CommittedLog};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::Membership;
use engine::record::{ChecksumSeed, EntryKind, RECORD_HEADER_BYTES, Record};
use engine::storage::disk::{DiskOp, Job};
use std::collections::BTreeMap;

/// An entry that a node reported as applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The entry's index.
    pub index: LogIndex,
    /// The term in which it was appended.
    pub term: Term,
    /// The timestamp that the leader assigned to the entry.
    pub stamp: Hlc,
}

/// Every committed entry, and the proposed records that may still be committed.
#[derive(Clone, Default, Debug)]
pub struct CommitTracker {
    log: CommittedLog,
    /// For each entry of the log, the term of the node that applied it first. The entry was committed in this term or
    /// an earlier one.
    known_in: Vec<Term>,
    memberships: Memberships,
    /// Proposed records by index and term, kept until their index is committed.
    records: BTreeMap<(LogIndex, Term), Record>,
    installs: u64,
}

impl CommitTracker {
    /// The initial state of a group with these founding members: nothing is committed yet.
    #[must_use]
    pub fn new(founding: Membership) -> Self {
        Self { memberships: Memberships::new(founding), ..Self::default() }
    }

    /// Notes a log record that was seen in a message to a node or in a node's memory. Records of one index and term
    /// must be the same bytes (log matching).
    ///
    /// # Errors
    /// [`Rule::LogMatching`].
    pub fn saw_record(&mut self, at_us: u64, record: &Record) -> Result<(), Violation> {
        let (index, term) = (record.index(), record.term());
        if let Some(entry) = self.log.entry(index) {
            let is_same =
                || entry.stamp == record.hlc() && are_equal(&entry.payload, record.payload());
            let is_right = entry.term != term || is_same();
            return if is_right { Ok(()) } else { Err(log_matching_violation(at_us, index, term)) };
        }
        match self.records.get(&(index, term)) {
            Some(known) if are_equal(known.bytes(), record.bytes()) => Ok(()),
            Some(_) => Err(log_matching_violation(at_us, index, term)),
            None => {
                self.records.insert((index, term), record.clone());
                Ok(())
            }
        }
    }

    /// Whether `bytes` share their memory with a known record, and so need not be verified again.
    fn shares_known_payload(&self, index: LogIndex, term: Term, bytes: &[u8]) -> bool {
        let committed = self.log.entry(index).filter(|entry| entry.term == term);
        let known = match committed {
            Some(entry) => Some(&entry.payload[..]),
            None => self.records.get(&(index, term)).map(Record::payload),
        };
        known.is_some_and(|known| std::ptr::eq(known, &bytes[RECORD_HEADER_BYTES..]))
    }

    /// Checks the records that a disk job writes, and calls `on_record` with the index and term of each.
    ///
    /// # Errors
    /// As [`saw_record`](Self::saw_record).
    pub fn saw_job(
        &mut self,
        at_us: u64,
        seed: ChecksumSeed,
        job: &Job,
        mut on_record: impl FnMut(LogIndex, Term),
    ) -> Result<(), Violation> {
        for op in &job.ops {
            let DiskOp::Write { parts, .. } = op else { continue };
            for part in parts {
                if let Some((index, term)) = Record::peek_entry(part)
                    && self.shares_known_payload(index, term, part)
                {
                    on_record(index, term);
                } else if let Ok(record) = Record::take(seed, &mut part.clone()) {
                    self.saw_record(at_us, &record)?;
                    on_record(record.index(), record.term());
                }
            }
        }
        Ok(())
    }

    /// Records that a node applied an entry while in term `in_term`. The first node to apply an index defines the
    /// committed entry there; all other nodes must apply the same entry.
    ///
    /// # Errors
    /// [`Rule::CommittedStays`] or [`Rule::Stamps`].
    pub fn applied(
        &mut self,
        at_us: u64,
        node: NodeId,
        in_term: Term,
        applied: Applied,
    ) -> Result<(), Violation> {
        let Applied { index, term, stamp } = applied;
        let violation = |explanation| Err(Violation::new(Rule::CommittedStays, at_us, explanation));
        if let Some(entry) = self.log.entry(index) {
            if (entry.term, entry.stamp) == (term, stamp) {
                return Ok(());
            }
            return violation(format!(
                "node {node} applied entry {index} of term {term}, stamp {stamp}; committed was \
                 term {}, stamp {}",
                entry.term, entry.stamp
            ));
        }
        let last = self.log.last_index();
        if index != last.next() {
            return violation(format!(
                "node {node} applied entry {index}, and nobody has applied {}",
                last.next()
            ));
        }
        let before = self.log.entry(last).map_or(Hlc::ZERO, |entry| entry.stamp);
        stamps::check_step(at_us, index, before, stamp)?;
        let Some(record) = self.records.remove(&(index, term)) else {
            return violation(format!(
                "node {node} applied entry {index} of term {term}, which was never seen on any \
                 disk or wire"
            ));
        };
        if record.hlc() != stamp {
            return violation(format!(
                "node {node} applied entry {index} with stamp {stamp}, its record says {}",
                record.hlc()
            ));
        }
        // Other proposals for this index can no longer be committed.
        self.records = self.records.split_off(&(index.next(), Term::ZERO));
        let (kind, payload) = (record.kind(), record.payload_slice(0, payload_len(&record)));
        let payload = payload.expect("a payload contains itself");
        if kind == EntryKind::Membership {
            self.memberships.committed(at_us, index, &payload)?;
        }
        self.log.push(CommittedEntry { index, term, stamp, kind, payload });
        self.known_in.push(in_term);
        Ok(())
    }

    /// Entries that were certainly committed before `term`.
    pub fn committed_before(&self, term: Term) -> impl Iterator<Item = &CommittedEntry> {
        let entries = self.log.entries().iter().zip(&self.known_in);
        entries.filter(move |(_, known_in)| **known_in < term).map(|(entry, _)| entry)
    }

    /// Checks the last entry of a snapshot that a node has installed.
    ///
    /// # Errors
    /// [`Rule::CommittedStays`] if the entry differs from the committed one.
    pub fn installed(
        &mut self,
        at_us: u64,
        node: NodeId,
        applied: Applied,
    ) -> Result<(), Violation> {
        self.installs += 1;
        let Applied { index, term, stamp } = applied;
        let entry = self.log.entry(index).map(|entry| (entry.term, entry.stamp));
        if entry == Some((term, stamp)) {
            return Ok(());
        }
        let explanation = format!(
            "node {node} installed a snapshot up to entry {index} of term {term}, stamp {stamp}; \
             committed is {entry:?}"
        );
        Err(Violation::new(Rule::CommittedStays, at_us, explanation))
    }

    /// How many snapshots were installed.
    #[must_use]
    pub fn installs(&self) -> u64 {
        self.installs
    }

    /// The committed memberships.
    #[must_use]
    pub fn memberships(&self) -> &Memberships {
        &self.memberships
    }

    /// The committed entries.
    #[must_use]
    pub fn log(&self) -> &CommittedLog {
        &self.log
    }
}

/// Compares pointers first: nodes share the memory of most records.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    std::ptr::eq(one, other) || one == other
}

fn payload_len(record: &Record) -> u32 {
    u32::try_from(record.payload().len()).expect("payloads are bounded by 32 bits")
}

fn log_matching_violation(at_us: u64, index: LogIndex, term: Term) -> Violation {
    let explanation = format!("two different records have index {index} and term {term}");
    Violation::new(Rule::LogMatching, at_us, explanation)
}

/// A node's term, commit index and applied index, which must not decrease until its process restarts.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Indices {
    /// The node's current term.
    pub term: Term,
    /// Its commit index.
    pub commit: LogIndex,
    /// Its applied index.
    pub applied: LogIndex,
}

impl Indices {
    /// Records the node's current indices. Its process must not have restarted since the last call.
    ///
    /// # Errors
    /// [`Rule::CommittedStays`] if the term or an index decreased, or the applied index exceeds the commit index.
    pub fn advance(&mut self, at_us: u64, node: NodeId, now: Self) -> Result<(), Violation> {
        let is_ahead = now.term >= self.term
            && now.commit >= self.commit
            && now.applied >= self.applied
            && now.applied <= now.commit;
        if !is_ahead {
            let explanation = format!("node {node} went from {self:?} to {now:?}");
            return Err(Violation::new(Rule::CommittedStays, at_us, explanation));
        }
        *self = now;
        Ok(())
    }
}

/// Checks that two logs, given by the terms of their entries, agree at every index before the last one at which their
/// terms are equal (Raft §5.3).
///
/// # Errors
/// [`Rule::LogMatching`].
pub fn check_logs_match(
    at_us: u64,
    nodes: (NodeId, NodeId),
    range: core::ops::RangeInclusive<u64>,
    term_at: impl Fn(LogIndex) -> (Option<Term>, Option<Term>),
) -> Result<(), Violation> {
    let mut agreed = None;
    for index in range.rev().map(LogIndex) {
        match (term_at(index), agreed) {
            ((Some(left), Some(right)), _) if left == right => agreed = agreed.or(Some(index)),
            ((left, right), Some(agreed)) => {
                let explanation = format!(
                    "nodes {} and {} agree at entry {agreed} and differ at {index}: {left:?}, \
                     {right:?}",
                    nodes.0, nodes.1
                );
                return Err(Violation::new(Rule::LogMatching, at_us, explanation));
            }
            (_, None) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::GROUP;
    use engine::record::RecordBuilder;

    fn record(term: u64, payload: &[u8]) -> Record {
        let mut builder = RecordBuilder::default();
        builder.payload_mut().extend_from_slice(payload);
        let (seed, kind) = (ChecksumSeed(1), EntryKind::Commands);
        builder.seal(seed, GROUP, LogIndex(1), Term(term), Hlc(1 << 20), kind)
    }

    #[test]
    fn two_records_of_one_index_and_term_do_not_match_before_and_after_one_is_committed() {
        let mut committed = CommitTracker::default();
        let saw = |committed: &mut CommitTracker, record| {
            committed.saw_record(0, &record).map_err(|violation| violation.rule)
        };
        for is_committed in [false, true] {
            // Neither an identical record nor a record of another term is a conflict.
            assert_eq!(saw(&mut committed, record(1, b"one")), Ok(()));
            assert_eq!(saw(&mut committed, record(1, b"one")), Ok(()));
            assert_eq!(saw(&mut committed, record(2, b"two")), Ok(()));
            assert_eq!(saw(&mut committed, record(1, b"two")), Err(Rule::LogMatching));
            if !is_committed {
                let applied = Applied { index: LogIndex(1), term: Term(1), stamp: Hlc(1 << 20) };
                committed.applied(0, NodeId(1), Term(1), applied).expect("it was seen");
            }
        }
    }
}
