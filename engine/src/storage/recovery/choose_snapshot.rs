//! Chooses the snapshot that recovery starts from, and the part of the log that is used with it.
//!
//! Owns the rule: take the newest snapshot that the log continues. Never trusts a file: header, name, description and
//! state are all checked.
//!
//! ```text
//!                  log   |-----------------------|      usable
//!                  log   |----------|                   only if the log was reset for this snapshot
//!                  log               |-----------|      only if the first entry is the next or before
//!  state ----------------------------|
//! ```
//!
//! The second line shows a snapshot from a leader, which is made durable before the log is reset for it. If the power
//! fails in between, the old log stays valid and the snapshot is ignored.
//!
//! If records that the snapshot covers are missing, the log begins after the snapshot, and the intact earlier records
//! are read from the archive. After the snapshot, the log ends before the first missing record. If the log neither
//! continues a snapshot nor begins at entry 1, recovery takes the newest intact snapshot alone, or starts empty. The
//! last flush records how far this node has vouched, and the node waits for the other members to repair its log up to
//! there. If the only segment was cut before the end of its first flush, the vote file and the high-water mark stand
//! in for that flush.
//! Next: `raft::snapshot` for what the log before a snapshot's end is kept for.

use super::rebuilt_log::RebuiltLog;
use super::replay::Replay;
use super::snapshot_file::{Load, read_snapshot};
use crate::ids::{LogIndex, Term};
use crate::probes;
use crate::raft::{LogPosition, Snapshot, SnapshotMeta};
use crate::record::damage::{Damage, Damaged};
use crate::storage::directory::Files;
use crate::storage::disk::{Disk, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{Owner, SEGMENT_FIRST};
use crate::storage::snapshots::Saved;
use alloc::vec::Vec;

/// What a recovery starts from.
pub(super) struct Chosen {
    pub(super) snapshot: Option<Snapshot>,
    pub(super) saved: Option<Saved>,
    /// The snapshot files that were not chosen.
    pub(super) others: Vec<LogIndex>,
    pub(super) base: LogPosition,
    /// Starts with the run that contains `base`.
    pub(super) term_runs: Vec<(LogIndex, Term)>,
    /// The log ends here; after it, records are missing.
    pub(super) last_index: LogIndex,
    /// Snapshots that are damaged.
    pub(super) damaged: Vec<Damaged>,
    /// Why a node without peers must not start.
    pub(super) refusal: Option<StorageError>,
}

/// The snapshots of a directory, with the newest intact one loaded.
pub(super) struct Candidates {
    /// Last index and file size of each snapshot, oldest first.
    all: Vec<(LogIndex, u64)>,
    /// How many of them have not been read.
    unread: usize,
    load: Load,
    newest: Option<(Snapshot, Saved)>,
    damaged: Vec<Damaged>,
}

impl Candidates {
    /// Lists the snapshots and reads the newest intact one.
    pub(super) fn read(
        disk: &mut impl Disk,
        owner: &Owner,
        files: &Files,
        load: Load,
    ) -> Result<Self, StorageError> {
        let all: Vec<_> = files.snapshots().collect();
        let unread = all.len();
        let mut candidates = Self { all, unread, load, newest: None, damaged: Vec::new() };
        candidates.newest = candidates.read_next(disk, owner)?;
        Ok(candidates)
    }

    /// Reads the next older intact snapshot.
    fn read_next(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
    ) -> Result<Option<(Snapshot, Saved)>, StorageError> {
        while self.unread > 0 {
            self.unread -= 1;
            let (index, len) = self.all[self.unread];
            match read_snapshot(disk, owner, index, len, self.load)? {
                Ok(read) => return Ok(Some(read)),
                Err(damage) => {
                    let (file, damage) = (FileName::Snapshot(index), Damage::Snapshot(damage));
                    self.damaged.push(Damaged { file, offset: 0, damage });
                }
            }
        }
        Ok(None)
    }

    /// The last entry in the newest whole snapshot.
    pub(super) fn newest_last(&self) -> Option<LogIndex> {
        self.newest.as_ref().map(|(_, saved)| saved.index)
    }

    /// Whether the log continues the newest intact snapshot.
    pub(super) fn log_continues_newest(&self, log: &RebuiltLog) -> bool {
        self.newest.as_ref().is_some_and(|(snapshot, _)| log_continues(&snapshot.meta, log))
    }

    /// Chooses the newest snapshot that the log continues.
    pub(super) fn choose(
        mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        replay: &Replay<'_>,
        first_segment: u64,
    ) -> Result<Chosen, StorageError> {
        let log = replay.log();
        let mut chosen = self.newest.take();
        let mut newest = None;
        while chosen.as_ref().is_some_and(|(snapshot, _)| !log_continues(&snapshot.meta, log)) {
            probes::SNAPSHOT_SKIPPED.hit();
            newest = newest.or(chosen);
            chosen = self.read_next(disk, owner)?;
        }
        let Self { all, damaged, .. } = self;
        let is_overtaken = first_segment > SEGMENT_FIRST
            && newest.as_ref().is_some_and(|(_, saved)| saved.index >= log.entries().first());
        // Without its first header, a compacted log seems to start at entry 1, which no node may have any more.
        // An intact log without that entry is just empty.
        let is_compacted =
            is_overtaken && replay.is_damaged() && log.entries().slot(LogIndex(1)).is_none();
        probes::Probe("a compacted log has lost its first header and ends before its snapshots")
            .hit_if(chosen.is_none() && is_whole_without(log) && is_compacted);
        let is_usable = chosen.is_some() || is_whole_without(log) && !is_compacted;
        let refusal = (!is_usable && !is_overtaken && log.last_flush().is_none())
            .then(|| refusal(log, damaged.first(), all.is_empty().then_some(first_segment)));
        probes::Probe("recovery starts from a snapshot although no flush is left")
            .hit_if(!is_usable && log.last_flush().is_none());
        let (snapshot, saved) = if is_usable { chosen.unzip() } else { newest.unzip() };
        let used = saved.map(|saved: Saved| saved.index);
        let others = all.iter().map(|(index, _)| *index);
        let others = others.filter(|index| Some(*index) != used).collect();
        let meta = snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let (base, term_runs, last_index) = if is_usable {
            join(meta, log)
        } else {
            alone(meta.map_or(LogPosition::default(), |meta| meta.last))
        };
        Ok(Chosen { snapshot, saved, others, base, term_runs, last_index, damaged, refusal })
    }
}

/// Whether the log continues this snapshot.
fn log_continues(meta: &SnapshotMeta, log: &RebuiltLog) -> bool {
    let last = meta.last;
    let first = log.entries().first();
    let began_with = log.reset().map(|mark| mark.snapshot);
    let is_missing = (first..=log.last_index()).contains(&last.index)
        && log.entries().slot(last.index).is_none();
    // `last` itself may be gone from the log already, but only if nothing after it is.
    // Terms never decrease: a next entry with a lower term belongs to a log that was replaced.
    let is_next = first == last.index.next()
        && log.term_at(first).is_none_or(|first_term| first_term >= last.term);
    let has_last = match log.term_at(last.index) {
        Some(term) => term == last.term,
        None => is_next || is_missing,
    };
    let is_connected = first <= last.index.next();
    // After a reset the node vouches for the entries up to the reset's snapshot, so it must reach that index.
    let reaches = last.index.max(log.last_index());
    is_connected
        && (has_last || began_with == Some(last.index))
        && began_with.is_none_or(|index| reaches >= index)
}

/// Whether the log can be replayed from its very beginning.
fn is_whole_without(log: &RebuiltLog) -> bool {
    log.entries().first() == LogIndex(1) && log.reset().is_none()
}

/// Why the node cannot start. `first_segment` is given if the directory has no snapshot at all.
fn refusal(
    log: &RebuiltLog,
    damaged: Option<&Damaged>,
    first_segment: Option<u64>,
) -> StorageError {
    let base = log.entries().first().previous();
    if let Some(&Damaged { file, damage: Damage::Snapshot(damage), .. }) = damaged {
        return StorageError::SnapshotDamaged { file, damage, base };
    }
    match first_segment.filter(|first| *first > SEGMENT_FIRST && log.reset().is_none()) {
        Some(first) => StorageError::MissingSegment { file: FileName::Segment(first - 1) },
        None => StorageError::MissingSnapshot { base },
    }
}

/// Where the usable log begins, the terms from there on, and where it ends. Entries before the
/// snapshot's own base are left out: their terms are not known, and nobody needs them.
fn join(
    meta: Option<&SnapshotMeta>,
    log: &RebuiltLog,
) -> (LogPosition, Vec<(LogIndex, Term)>, LogIndex) {
    let Some(meta) = meta else {
        let last_index = last_before_hole(LogIndex::ZERO, log);
        let runs = log.term_runs().iter().filter(|(first, _)| *first <= last_index);
        return (LogPosition::default(), runs.copied().collect(), last_index);
    };
    let before_first = log.entries().first().previous();
    let index = before_first.max(meta.base.index.min(log.last_index()));
    let hole = log.entries().first_hole(index.max(LogIndex(1)));
    if hole.is_some_and(|hole| hole <= meta.last.index) {
        return after(meta.last, log);
    }
    let last_index = last_before_hole(index, log);
    let is_in_log = index > before_first;
    let known = if is_in_log { log.term_runs() } else { &meta.term_runs };
    let run = known.iter().rfind(|(first, _)| *first <= index).copied();
    let mark = log.reset().filter(|_| !is_in_log);
    let term = mark.map(|mark| mark.base_term).or(run.map(|(_, term)| term));
    let base = LogPosition { index, term: term.unwrap_or_default() };
    let first = run.filter(|(_, term)| *term == base.term).map_or(index, |(first, _)| first);
    let begins = if index > LogIndex::ZERO { Some((first, base.term)) } else { None };
    (base, runs_from(begins, index, last_index, log), last_index)
}

/// The log after `base`, when records up to `base` are missing. If the record of `base` itself is missing, the later
/// ones may belong to a diverged log that the snapshot was to replace. They are kept only if they begin in the term of
/// `base` (its one leader wrote them after `base`), or if this log was known to be committed up to `base` (so it had
/// the same entry there).
fn after(base: LogPosition, log: &RebuiltLog) -> (LogPosition, Vec<(LogIndex, Term)>, LogIndex) {
    let found = log.term_at(base.index);
    let is_committed = found.is_none() && log.commit() >= base.index;
    let known = found.or_else(|| log.term_at(base.index.next()));
    probes::Probe("the log continues in the term of a snapshot's missing last record")
        .hit_if(found.is_none() && known == Some(base.term));
    if known != Some(base.term) && !is_committed {
        return alone(base);
    }
    let last_index = last_before_hole(base.index, log);
    let begins = Some((base.index, base.term));
    (base, runs_from(begins, base.index, last_index, log), last_index)
}

/// An empty log that begins after `base`.
fn alone(base: LogPosition) -> (LogPosition, Vec<(LogIndex, Term)>, LogIndex) {
    let run = (base.index, base.term);
    let runs = if base.index > LogIndex::ZERO { Vec::from([run]) } else { Vec::new() };
    (base, runs, base.index)
}

/// The last of the entries that follow `base` without a gap.
fn last_before_hole(base: LogIndex, log: &RebuiltLog) -> LogIndex {
    let hole = log.entries().first_hole(base.next());
    hole.map_or(log.last_index(), LogIndex::previous).max(base)
}

fn runs_from(
    begins: Option<(LogIndex, Term)>,
    base: LogIndex,
    last_index: LogIndex,
    log: &RebuiltLog,
) -> Vec<(LogIndex, Term)> {
    let mut term_runs: Vec<(LogIndex, Term)> = begins.into_iter().collect();
    let is_after = |run: &&(LogIndex, Term)| run.0 > base && run.0 <= last_index;
    for run in log.term_runs().iter().filter(is_after).copied() {
        if term_runs.last().is_none_or(|(_, term)| *term != run.1) {
            term_runs.push(run);
        }
    }
    term_runs
}
