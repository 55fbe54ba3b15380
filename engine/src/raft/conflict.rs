//! Notices a leader whose log contradicts entries that this member knows to be committed.
//!
//! §5.4 rules that out, so a quorum has lost entries without knowing, and this member may have the only copy. It
//! ignores the leader's entries, and the engine stops it.

use super::{Raft, SnapshotMeta};
use crate::ids::{LogIndex, LogPosition};
use crate::record::Record;

impl Raft {
    /// An entry of the leader's log that contradicts the committed ones, once there has been one.
    pub(crate) fn conflicting_entry(&self) -> Option<LogPosition> {
        self.conflicting_entry
    }

    /// After a restart the commit index lags, and this member's saved position may be ahead of it.
    pub(crate) fn known_committed(&self) -> LogIndex {
        let saved = self.promises.vouched_by(self.settings.node);
        let saved = saved.filter(|it| it.index > self.commit_index && self.log.matches(**it));
        saved.map_or(self.commit_index, |it| it.index).min(self.log.last_index())
    }

    pub(super) fn agrees_with_committed(
        &mut self,
        previous: LogPosition,
        records: &[Record],
    ) -> bool {
        let entries = records.iter().map(|it| LogPosition { term: it.term(), index: it.index() });
        previous == self.log.last()
            || self.agrees_with([previous].into_iter().chain(entries))
                && self.agrees_in_time(records)
    }

    /// A quorum that has forgotten a term may use it again. Its entries are then later than all of this log.
    fn agrees_in_time(&mut self, records: &[Record]) -> bool {
        let entries = records.iter().filter(|it| it.hlc() > self.log.last_stamp());
        let conflict = entries
            .map(|it| LogPosition { term: it.term(), index: it.index() })
            .find(|it| it.index > self.log.base().index && self.log.matches(*it));
        self.conflicting_entry = self.conflicting_entry.or(conflict);
        conflict.is_none()
    }

    /// Before the first input: whatever the log has is from an earlier run.
    pub(crate) fn note_restart(&mut self) {
        self.end_at_restart = Some(self.log.last());
    }

    /// After a restart, a rejection asks for the last entry again, so that [`agrees_in_time`](Self::agrees_in_time) has
    /// one to compare.
    pub(super) fn hint_with_overlap(&self, hint: LogPosition) -> LogPosition {
        match self.is_end_unverified() && hint == self.log.last() {
            true => self.log.last_not_after(hint.index.previous(), hint.term),
            false => hint,
        }
    }

    fn is_end_unverified(&self) -> bool {
        self.end_at_restart == Some(self.log.last())
            && self.log.last_index() > self.log.base().index.next()
    }

    /// Whether the leader looks for a match before committed entries that it has to send again, for
    /// [`agrees_in_time`](Self::agrees_in_time): those of its own term, or the last one after a restart.
    pub(super) fn doubts_term(&self, previous: LogPosition, last_new: LogIndex) -> bool {
        let is_probe = previous.index == last_new && last_new > self.log.base().index;
        if !is_probe {
            return false;
        }
        let is_before_term =
            previous.term < self.term && self.log.term_at(self.commit_index) == Some(self.term);
        is_before_term || self.is_end_unverified() && last_new < self.validated_index
    }

    pub(super) fn agrees_with_snapshot(&mut self, meta: &SnapshotMeta) -> bool {
        let firsts = meta.term_runs.iter().map(|&(index, term)| LogPosition { term, index });
        self.agrees_with(firsts.chain([meta.last]))
    }

    pub(super) fn agrees_with(&mut self, entries: impl Iterator<Item = LogPosition>) -> bool {
        let committed = LogIndex(1)..=self.known_committed();
        let conflict = entries.filter(|it| committed.contains(&it.index)).find(|it| {
            // Purged entries have at most the term of the base.
            self.log.term_at(it.index).map_or(it.term > self.log.base().term, |own| own != it.term)
        });
        self.conflicting_entry = self.conflicting_entry.or(conflict);
        conflict.is_none()
    }
}
