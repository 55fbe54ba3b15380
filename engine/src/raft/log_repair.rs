//! Appends entries without a leader, when corruption has left no member with a log that can be elected.
//!
//! Deviates from §5.3, where only a leader's messages change a log. The log stays a prefix of some leader's, nothing is
//! acknowledged or committed, and entries are replaced only as the leader of the current term would replace them. So
//! the argument of §5.4.3 holds unchanged. Next: `replica::log_repair`, which finds the entries.

use super::log_outline::LogOutline;
use super::{Output, Raft, RoleName, SnapshotMeta, TERM_MAX};
use crate::ids::{LogIndex, LogPosition};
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
    pub(crate) fn first_to_repair(&self, target: &LogOutline) -> Option<LogIndex> {
        let end = target.last();
        // A healing member could not return from an older leader's log to its own.
        let is_wanted = end == self.vouched()
            || end > self.vouched_position() && (!self.is_healing() || end.term >= self.term);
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
        mut records: Vec<Record>,
        now: Micros,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(first) = self.first_to_repair(target) else { return false };
        records.retain(|it| {
            it.index() >= first
                && target.contains(LogPosition { term: it.term(), index: it.index() })
        });
        let (previous, term) = (self.position(first.previous()), target.last().term);
        let replaces = first <= self.log.last_index();
        // The leader of a later term may count on the entries that would be replaced.
        if records.first().map(Record::index) != Some(first)
            || !target.contains(previous)
            || replaces && (term < self.term || first <= self.commit_index)
        {
            return false;
        }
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
