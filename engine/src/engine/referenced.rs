//! Tracks which entries are needed for their bodies: those that the state machine refers to, and those that a cached
//! reply or a pending response still refers to (*pinned*).
//!
//! Owns one bit per applied entry of the log. Of archived entries it tracks only those that are no longer referenced:
//! the store knows the rest. Never reads a record. Next: `snapshots` for when entries leave the log, `repair` for
//! missing entries.

use super::Engine;
use super::index_set::IndexSet;
use crate::ids::LogIndex;
use crate::limits::bounds::{PASSED_PER_TURN_MAX, WEIGHED_AT_ONCE_MAX};
use crate::limits::work::WorkMeter;
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{BodyChanges, StateMachine};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

const WORD_BITS: u64 = u64::BITS as u64;

/// Changes to the set of referenced entries are collected from the state machine after this many applied entries, or
/// this many units of work in a turn.
const REFERENCE_UPDATE_INTERVAL: u64 = 64;

/// The set of log entries whose message bodies are still needed.
#[derive(Debug, Default)]
pub(super) struct ReferencedEntries {
    /// The last entry before the log.
    base: LogIndex,
    /// The position of `words[0]` in a bitmap with one bit per log index, counted in 64-bit words. A bit is set while
    /// the state machine may refer to a message body in that entry.
    first_word: u64,
    words: VecDeque<u64>,
    /// Archived entries that the state machine no longer refers to.
    ended: BTreeSet<LogIndex>,
    /// The total size of the archived entries that became unreferenced since the last purge. Entries in `unweighed` are
    /// not counted yet.
    dead_bytes: u64,
    unweighed: Vec<LogIndex>,
    /// The applied index at which changes were last collected from the state machine. Later changes are collected on
    /// demand, or once there are many.
    noted_index: LogIndex,
    /// A reusable buffer for collecting the state machine's changes.
    changes: BodyChanges,
    pass: Option<PurgeProgress>,
}

/// The progress of an incremental log purge. It first scans the sessions' cached replies for references, then releases
/// archived entries and advances the log's start.
#[derive(Debug)]
struct PurgeProgress {
    /// The log's first index once the purge is complete.
    first: LogIndex,
    /// The next slot of the session table to scan for cached replies.
    slot: Option<usize>,
    /// The next archived entry to consider for release.
    release_from: Option<LogIndex>,
    /// The entries that the purge must keep for replies. Includes those that became unreferenced during the purge,
    /// because a reply in an already searched slot may refer to them.
    pinned: IndexSet,
}

/// The changes to the archive (the retained entries before the log's start) from one step of a log purge.
#[derive(PartialEq, Eq, Default, Debug)]
pub(super) struct ArchiveChanges {
    /// Purged entries that are still needed, ascending.
    pub(super) keep: Vec<LogIndex>,
    /// Archived entries that are no longer needed, ascending.
    pub(super) release: Vec<LogIndex>,
}

impl ReferencedEntries {
    /// Builds the set for a log that begins after `base`, a state that refers to `entries` (ascending), and replies
    /// that refer to `pinned`.
    fn from_restored_state(
        base: LogIndex,
        entries: &[LogIndex],
        pinned: &BTreeSet<LogIndex>,
    ) -> Self {
        let mut live = Self { base, first_word: base.next().0 / WORD_BITS, ..Self::default() };
        entries.iter().filter(|index| **index > base).for_each(|index| live.set_live(*index, true));
        let is_only_pinned = |index: &&LogIndex| entries.binary_search(index).is_err();
        live.ended = pinned.range(..=base).filter(is_only_pinned).copied().collect();
        live
    }

    /// Builds the set for a log that begins after `base`, and replies that refer to `pinned`. The caller then adds the
    /// state machine's entries with [`mark_referenced`](Self::mark_referenced).
    pub(super) fn with_pinned(base: LogIndex, mut pinned: BTreeSet<LogIndex>) -> Self {
        pinned.split_off(&base.next());
        Self { ended: pinned, ..Self::from_restored_state(base, &[], &BTreeSet::new()) }
    }

    /// Marks the entry as referenced by the state machine.
    pub(super) fn mark_referenced(&mut self, index: LogIndex) {
        if index > self.base {
            self.set_live(index, true);
        } else {
            self.ended.remove(&index);
        }
    }

    /// The archived entries from `from` on to which the state machine does not refer.
    pub(super) fn unreferenced_archived_from(
        &self,
        from: LogIndex,
    ) -> impl Iterator<Item = LogIndex> {
        self.ended.range(from..).copied()
    }

    fn set_live(&mut self, index: LogIndex, is_live: bool) {
        let word = usize::try_from(index.0 / WORD_BITS - self.first_word).expect("within the log");
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let bit = 1 << (index.0 % WORD_BITS);
        if is_live {
            self.words[word] |= bit;
        } else {
            self.words[word] &= !bit;
        }
    }

    fn is_bit_set(&self, index: LogIndex) -> bool {
        let word = (index.0 / WORD_BITS).checked_sub(self.first_word);
        let word = word.and_then(|word| self.words.get(usize::try_from(word).ok()?));
        word.is_some_and(|word| word >> (index.0 % WORD_BITS) & 1 == 1)
    }

    fn apply_body_changes(&mut self, changes: &mut BodyChanges) {
        changes.begun.drain(..).for_each(|index| self.mark_referenced(index));
        for index in changes.ended.drain(..) {
            if let Some(pass) = self.pass.as_mut().filter(|pass| index < pass.first) {
                pass.pinned.insert(index);
            }
            if index > self.base {
                self.set_live(index, false);
            } else {
                self.ended.insert(index);
                self.unweighed.push(index);
            }
        }
    }

    /// The total size of the archived entries that became unreferenced since the last purge. Each entry is counted only
    /// once, even if a cached reply keeps it beyond the next purge.
    pub(super) fn unreferenced_archived_bytes(&mut self, weigh: impl Fn(LogIndex) -> u64) -> u64 {
        let rest = self.unweighed.len() - WEIGHED_AT_ONCE_MAX.cap(self.unweighed.len());
        self.dead_bytes += self.unweighed.drain(rest..).map(weigh).sum::<u64>();
        self.dead_bytes
    }

    /// The last index before the log's first entry, as last reported to the store.
    pub(super) fn log_base_index(&self) -> LogIndex {
        self.base
    }

    /// Whether the state machine refers to the entry. The entry must be applied, and archived if it precedes the log.
    pub(super) fn is_referenced(&self, index: LogIndex) -> bool {
        if index > self.base { self.is_bit_set(index) } else { !self.ended.contains(&index) }
    }

    /// Returns the state of the purge that makes `first` the log's first entry, starting it if it is not in progress.
    fn begin_or_resume_purge(&mut self, first: LogIndex) -> &mut PurgeProgress {
        if self.pass.as_ref().is_none_or(|pass| pass.first != first) {
            (self.dead_bytes, self.unweighed, self.pass) = (0, Vec::new(), None);
        }
        let (slot, release_from) = (Some(0), Some(LogIndex::ZERO));
        self.pass.get_or_insert_with(|| PurgeProgress {
            first,
            slot,
            release_from,
            pinned: IndexSet::default(),
        })
    }

    /// Whether a purge of the log is in progress.
    pub(super) fn is_purging(&self) -> bool {
        self.pass.is_some()
    }

    /// Abandons the purge in progress, without undoing the steps that it has completed.
    pub(super) fn abandon_purge(&mut self) {
        self.pass = None;
    }

    /// Does one turn's worth of the purge, once the entries that replies refer to are known. The last call ends the
    /// purge.
    fn run_purge_step(&mut self, work: &WorkMeter) -> ArchiveChanges {
        let mut changes = ArchiveChanges::default();
        let Some(mut pass) = self.pass.take() else { return changes };
        let ration = PASSED_PER_TURN_MAX.get();
        if let Some(from) = pass.release_from {
            let mut dead = self.ended.range(from..).copied();
            changes.release.extend(dead.by_ref().take(ration));
            pass.release_from = dead.next();
            work.charge_with_limit(changes.release.len() as u64, ration as u64);
            changes.release.retain(|index| !pass.pinned.contains(*index));
            changes.release.iter().for_each(|index| _ = self.ended.remove(index));
        }
        let before = self.base.next();
        let first = pass.first.min(LogIndex(before.0 + ration as u64));
        work.charge_with_limit(first.0.saturating_sub(before.0), ration as u64);
        for index in (before.0..first.0).map(LogIndex) {
            if self.is_bit_set(index) {
                changes.keep.push(index);
            } else if pass.pinned.contains(index) {
                changes.keep.push(index);
                self.ended.insert(index);
            }
        }
        if PASSED_PER_TURN_MAX.note_if(first < pass.first || pass.release_from.is_some()) {
            self.pass = Some(pass);
        }
        self.base = self.base.max(first.previous());
        let first_word = self.base.next().0 / WORD_BITS;
        let gone = usize::try_from(first_word - self.first_word).unwrap_or(usize::MAX);
        self.words.drain(..gone.min(self.words.len()));
        self.first_word = first_word;
        changes
    }
}

impl<S: StateMachine> Engine<S> {
    /// Collects the state machine's changes to the set of referenced entries, if many may have accumulated.
    pub(super) fn update_referenced_entries_if_due(&mut self) {
        let is_busy =
            !self.machine.is_tidy() || self.turn.applying.work_units() >= REFERENCE_UPDATE_INTERVAL;
        if is_busy || self.applied_index.0 - self.live.noted_index.0 >= REFERENCE_UPDATE_INTERVAL {
            self.update_referenced_entries();
        }
    }

    /// Updates the set of referenced entries with the state machine's changes since the last call.
    pub(super) fn update_referenced_entries(&mut self) {
        self.live.noted_index = self.applied_index;
        self.machine.take_body_changes(&mut self.live.changes);
        let mut changes = core::mem::take(&mut self.live.changes);
        self.live.apply_body_changes(&mut changes);
        self.live.changes = changes;
    }

    /// Rebuilds the set after a restore, for a log that begins after `base`. Returns the needed entries up to `base`,
    /// ascending.
    pub(super) fn rebuild_referenced_entries(&mut self, base: LogIndex) -> Vec<LogIndex> {
        // Drain pending changes, so that only later ones reach the rebuilt set.
        self.update_referenced_entries();
        let mut entries = Vec::new();
        self.machine.live_entries(&mut entries);
        let pinned = self.pinned_entries_up_to(LogIndex(u64::MAX));
        self.live = ReferencedEntries::from_restored_state(base, &entries, &pinned);
        self.live.noted_index = self.applied_index;
        entries.extend(pinned);
        entries.retain(|index| *index <= base);
        entries.sort_unstable();
        entries.dedup();
        entries
    }

    /// Does one turn's worth of purging the log before `first`. Returns `None` while it is still scanning the cached
    /// replies.
    pub(super) fn continue_purge(&mut self, first: LogIndex) -> Option<ArchiveChanges> {
        self.update_referenced_entries();
        let pass = self.live.begin_or_resume_purge(first);
        let (mut searched, mut bodies) = (0, Vec::new());
        while let Some(slot) = pass.slot {
            if PASSED_PER_TURN_MAX.is_reached_by(searched) {
                return None;
            }
            let replies = self.sessions.replies_in_slot(slot);
            pass.slot = replies.is_some().then_some(slot + 1);
            let mut count = 1;
            for reply in replies.into_iter().flatten() {
                S::bodies(reply, &mut bodies);
                count += 1 + bodies.len();
                bodies.dedup_by_key(|body| body.position.index);
                let entries = bodies.drain(..).map(|body| body.position.index);
                entries.filter(|index| *index < first).for_each(|index| pass.pinned.insert(index));
            }
            let ration = if searched < PASSED_PER_TURN_MAX.get() { count } else { 0 };
            self.work.charge_with_limit(count as u64, ration as u64);
            searched += count;
        }
        let awaited = self.bodies.awaited_entries().take_while(|index| *index < first);
        awaited.for_each(|index| pass.pinned.insert(index));
        Some(self.live.run_purge_step(&self.work))
    }

    /// The entries up to `last` that cached replies or pending responses refer to.
    pub(super) fn pinned_entries_up_to(&self, last: LogIndex) -> BTreeSet<LogIndex> {
        let mut pinned = self.cached_reply_entries_up_to(last);
        pinned.extend(self.bodies.awaited_entries().take_while(|index| *index <= last));
        pinned
    }

    /// The entries up to `last` that cached replies (kept for retries) refer to.
    pub(super) fn cached_reply_entries_up_to(&self, last: LogIndex) -> BTreeSet<LogIndex> {
        let mut pinned = BTreeSet::new();
        let mut bodies = Vec::new();
        let mut before = None;
        for reply in self.sessions.replies() {
            bodies.clear();
            S::bodies(reply, &mut bodies);
            for index in bodies.iter().map(|body| body.position.index) {
                if index <= last && before != Some(index) {
                    pinned.insert(index);
                    before = Some(index);
                }
            }
        }
        pinned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indices(numbers: &[u64]) -> Vec<LogIndex> {
        numbers.iter().copied().map(LogIndex).collect()
    }

    fn changes(begun: &[u64], ended: &[u64]) -> BodyChanges {
        BodyChanges { begun: indices(begun), ended: indices(ended) }
    }

    fn set(numbers: &[u64]) -> BTreeSet<LogIndex> {
        indices(numbers).into_iter().collect()
    }

    fn pass(
        live: &mut ReferencedEntries,
        first: LogIndex,
        pinned: &BTreeSet<LogIndex>,
    ) -> ArchiveChanges {
        pinned.iter().for_each(|index| live.begin_or_resume_purge(first).pinned.insert(*index));
        live.begin_or_resume_purge(first);
        live.run_purge_step(&WorkMeter::default())
    }

    #[test]
    fn what_dies_during_a_pass_is_kept_for_the_next() {
        let far = LogIndex(PASSED_PER_TURN_MAX.get() as u64 + 5);
        let mut live = ReferencedEntries::default();
        live.apply_body_changes(&mut changes(&[1, far.0], &[]));
        assert_eq!(pass(&mut live, far.next(), &set(&[])).keep, indices(&[1]));
        live.apply_body_changes(&mut changes(&[], &[1, far.0]));
        let rest = ArchiveChanges { keep: indices(&[far.0]), release: Vec::new() };
        assert_eq!((pass(&mut live, far.next(), &set(&[])), live.is_purging()), (rest, false));
        assert_eq!(pass(&mut live, far.next(), &set(&[])).release, indices(&[1, far.0]));
    }

    #[test]
    fn what_is_named_or_pinned_is_kept_when_the_log_passes_it() {
        let mut live = ReferencedEntries::default();
        live.apply_body_changes(&mut changes(&[1, 2, 63, 64, 130], &[2]));
        let passing = pass(&mut live, LogIndex(65), &set(&[2, 200]));
        assert_eq!(passing, ArchiveChanges { keep: indices(&[1, 2, 63, 64]), release: Vec::new() });
        let passing = pass(&mut live, LogIndex(131), &BTreeSet::new());
        assert_eq!(passing, ArchiveChanges { keep: indices(&[130]), release: indices(&[2]) });
    }

    #[test]
    fn what_ends_before_the_log_is_released_once_nothing_pins_it() {
        let mut live = ReferencedEntries::from_restored_state(
            LogIndex(100),
            &indices(&[5, 70, 101]),
            &set(&[7]),
        );
        live.apply_body_changes(&mut changes(&[], &[70]));
        assert!(live.is_referenced(LogIndex(5)) && live.is_referenced(LogIndex(101)));
        assert!(!live.is_referenced(LogIndex(70)) && !live.is_referenced(LogIndex(7)));
        assert_eq!(pass(&mut live, LogIndex(101), &set(&[7, 70])).release, []);
        assert_eq!(pass(&mut live, LogIndex(101), &set(&[7])).release, indices(&[70]));
        assert_eq!(pass(&mut live, LogIndex(101), &set(&[])).release, indices(&[7]));
    }

    #[test]
    fn a_log_may_begin_anywhere_within_a_word() {
        for base in 0..200 {
            let mut live = ReferencedEntries::from_restored_state(
                LogIndex(base),
                &indices(&[base + 1, base + 64]),
                &set(&[]),
            );
            assert!(
                live.is_referenced(LogIndex(base + 1)) && !live.is_referenced(LogIndex(base + 2))
            );
            let passing = pass(&mut live, LogIndex(base + 65), &BTreeSet::new());
            assert_eq!(passing.keep, indices(&[base + 1, base + 64]));
            live.apply_body_changes(&mut changes(&[base + 65], &[]));
            assert!(live.is_referenced(LogIndex(base + 65)));
        }
    }
}
