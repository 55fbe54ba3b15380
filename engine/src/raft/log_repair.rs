//! Appends entries without a leader, when corruption has left no member with a log that can be elected.
//!
//! Deviates from §5.3, where only a leader's messages change a log. The log stays a prefix of some leader's, nothing is
//! acknowledged or committed, and entries are replaced only by the log of a leader whose term is later than theirs. That
//! leader had every entry that this member has helped to commit, so the argument of §5.4.3 holds.
//!
//! If that leader's term is over, a later one may have committed the replaced entries on other members, and these may
//! be the last intact copies. So such a log must be *electable*: a quorum has reported no later one.
//! Next: `replica::log_repair`, which finds the entries.

use super::log_outline::LogOutline;
use super::{Output, Raft, RoleName, SnapshotMeta, TERM_MAX};
use crate::ids::{LogIndex, LogPosition, Term};
use crate::probes;
use crate::record::Record;
use crate::time::Micros;
use alloc::vec::Vec;

impl Raft {
    /// The outline of the log, and of the snapshot where the log does not reach.
    pub(crate) fn outline(&self) -> LogOutline {
        let mut outline = self.snapshot.as_ref().map(SnapshotMeta::outline).unwrap_or_default();
        let (base, last) = (self.log.base().index, self.log.last_index());
        outline.insert_runs(&self.log.term_runs_between(base, last), last);
        outline.note_committed(self.commit_index);
        outline
    }

    /// How far the durable log is known to be a part of that snapshot, and so committed.
    pub(crate) fn durable_prefix_of(&self, meta: &SnapshotMeta) -> LogIndex {
        self.outline().common_prefix(&meta.outline()).min(self.log.durable_index())
    }

    /// The first entry of `target` that the log may lack, if this member is free to follow that log.
    pub(crate) fn first_to_repair(
        &self,
        target: &LogOutline,
        is_electable: bool,
    ) -> Option<LogIndex> {
        let end = target.last();
        // A healing member could not return from an older leader's log to its own.
        let may_leave_own = !self.is_healing() || end.term >= self.term || is_electable;
        let is_wanted = end == self.vouched() || end > self.vouched_position() && may_leave_own;
        let is_free =
            self.leader().is_none() && self.promises.damaged_to().is_none() && !self.is_removed();
        (is_wanted && is_free && end > self.log.last() && end.term <= TERM_MAX).then(|| {
            let common = self.outline().common_prefix(target);
            common.clamp(self.log.base().index, self.log.last_index()).next()
        })
    }

    /// Appends those of the consecutive `records` that continue the log as in `target`. Returns whether there were any.
    pub(crate) fn append_repaired(
        &mut self,
        target: &LogOutline,
        is_electable: bool,
        mut records: Vec<Record>,
        now: Micros,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(first) = self.first_to_repair(target, is_electable) else { return false };
        records.retain(|it| {
            it.index() >= first
                && target.contains(LogPosition { term: it.term(), index: it.index() })
        });
        let (previous, term) = (self.position(first.previous()), target.last().term);
        let replaces = first <= self.log.last_index();
        let needs_new_term = replaces && term < self.term;
        if records.first().map(Record::index) != Some(first)
            || !target.contains(previous)
            || replaces && first <= self.commit_index
            || needs_new_term && !(is_electable && self.term < TERM_MAX)
        {
            return false;
        }
        probes::LOG_REPLACED_IN_NEW_TERM.hit_if(needs_new_term);
        // A leader of the current term may count on the entries that are replaced.
        let term = if needs_new_term { Term(self.term.0 + 1) } else { term };
        if term > self.term || self.role() != RoleName::Follower {
            self.become_follower(term.max(self.term), None, now, out);
        }
        probes::LOG_REPAIRED.hit_if(self.is_healing());
        probes::LOG_ADOPTED.hit_if(!self.is_healing());
        let has_grown = matches!(self.take_records(previous, records, out), Ok(true));
        self.note_growth();
        has_grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::Hlc;
    use crate::ids::{GroupId, NodeId};
    use crate::limits::Limits;
    use crate::raft::{HardState, Membership, Recovered, Settings};
    use crate::record::{ChecksumSeed, EntryKind, RecordBuilder};
    use alloc::vec;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term(term), index: LogIndex(index) }
    }

    /// A follower in term 5, whose entries have the terms 1 and 2.
    fn follower(vouched: LogPosition) -> Raft {
        let settings = Settings {
            node: NodeId(1),
            founding: Membership::new(vec![NodeId(1), NodeId(2), NodeId(3)]),
            election_timeout: Micros::from_millis(100),
            heartbeat_interval: Micros::from_millis(20),
            priority: 0,
            lease_drift_ppm: None,
            limits: Limits::default(),
            seed: 0,
        };
        let recovered = Recovered {
            hard_state: HardState { term: Term(5), voted_for: None, commit: LogIndex(1) },
            term_runs: vec![(LogIndex(1), Term(1)), (LogIndex(2), Term(2))],
            last_index: LogIndex(2),
            vouched,
            ..Recovered::default()
        };
        Raft::new(settings, &recovered, Micros(0))
    }

    /// The term and the last entry after a repair with a log whose second entry has this term.
    fn repaired(mut raft: Raft, term: u64, is_electable: bool) -> (Term, LogPosition) {
        let mut target = LogOutline::ending_at(at(term, 2));
        target.insert(at(1, 1));
        let (seed, group, stamp) = (ChecksumSeed(0), GroupId(0), Hlc::from_millis(1));
        let builder = RecordBuilder::with_capacity(0);
        let record = builder.seal(seed, group, LogIndex(2), Term(term), stamp, EntryKind::Noop);
        raft.append_repaired(&target, is_electable, vec![record], Micros(0), &mut Vec::new());
        (raft.term, raft.log.last())
    }

    #[test]
    fn the_log_of_a_former_leader_replaces_entries_only_if_electable_and_in_a_new_term() {
        // An intact member, and one that has lost its third entry.
        for vouched in [at(0, 0), at(2, 3)] {
            assert_eq!(repaired(follower(vouched), 3, false), (Term(5), at(2, 2)));
            assert_eq!(repaired(follower(vouched), 3, true), (Term(6), at(3, 2)));
            assert_eq!(repaired(follower(vouched), 5, false), (Term(5), at(5, 2)));
        }
    }

    #[test]
    fn a_log_that_ends_before_the_acknowledged_entries_replaces_nothing() {
        assert_eq!(repaired(follower(at(0, 0)), 1, true), (Term(5), at(2, 2)));
        assert_eq!(repaired(follower(at(4, 3)), 3, true), (Term(5), at(2, 2)));
    }
}
