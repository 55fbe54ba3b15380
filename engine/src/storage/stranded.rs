//! Intact records that recovery could not keep in the log: those behind a hole, or without a snapshot to continue.
//!
//! They may be the last copies, so their segments stay until the log is repaired. Each recovery finds them again.
//! Next: `replica::log_repair`, which reads them.

use super::archive::Places;
use super::disk::{Disk, DiskError};
use super::log::Slot;
use super::read::ReadPlan;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::raft::{LogOutline, Membership};
use crate::record::{ChecksumSeed, EntryKind, RECORD_HEADER_BYTES, Record};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// An entry of this term, which a later leader may have replaced.
    Log(Term),
    /// A committed entry, whose term only its record tells.
    Archive,
}

#[derive(Default, Debug)]
pub(crate) struct Stranded {
    /// The newest record for each index.
    records: BTreeMap<LogIndex, (Slot, Origin)>,
    /// The log before each truncation that the segments still show, and the known changes of term.
    outlines: Vec<LogOutline>,
    /// The newest membership in any of those logs.
    pub(crate) membership: Option<(LogIndex, Membership)>,
}

impl Stranded {
    pub(super) fn insert(&mut self, index: LogIndex, slot: Slot, origin: Origin) {
        self.records.insert(index, (slot, origin));
    }

    pub(crate) fn remove(&mut self, index: LogIndex) {
        self.records.remove(&index);
    }

    pub(super) fn add_outline(&mut self, outline: LogOutline) {
        self.outlines.push(outline);
    }

    /// Adds what the first entries of terms say about their predecessors.
    pub(super) fn read_term_changes(
        &mut self,
        disk: &mut impl Disk,
        seed: ChecksumSeed,
    ) -> Result<(), DiskError> {
        let has_term = |slot: &Slot| slot.len() == RECORD_HEADER_BYTES + size_of::<Term>();
        for (&index, &(slot, _)) in &self.records {
            let Some(plan) = ReadPlan::of(index, [slot].into_iter().filter(has_term), 0) else {
                continue;
            };
            let read = match disk.perform(&plan.op()) {
                Err(error) if error.is_damage() => continue,
                read => read?,
            };
            self.outlines
                .extend(plan.decode(seed, &[read]).iter().flatten().filter_map(term_change));
        }
        Ok(())
    }

    pub(crate) fn outlines(&self) -> &[LogOutline] {
        &self.outlines
    }

    pub(super) fn needs_segment(&self, segment: u64) -> bool {
        self.records.values().any(|(slot, _)| slot.segment() == segment)
    }

    /// Plans to read records of one origin from the start of `range`, if they may belong to `log`.
    pub(crate) fn plan_read(
        &self,
        log: &LogOutline,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Option<(ReadPlan, Origin)> {
        let &(_, origin) =
            self.records.get(&range.start).filter(|it| it.1.fits(log, range.start))?;
        let records = (range.start.0..range.end.0).map_while(|it| self.records.get(&LogIndex(it)));
        let slots = records.map_while(|(slot, other)| (*other == origin).then_some(*slot));
        Some((ReadPlan::of(range.start, slots, bytes_max)?, origin))
    }

    /// Moves the records up to `base` of the `committed` log to the archive, for the bodies in them.
    pub(super) fn archive(
        &mut self,
        mut committed: LogOutline,
        base: LogIndex,
        archive: &mut Places,
    ) {
        committed.learn_from_all(self.outlines.iter());
        self.records.retain(|&index, &mut (slot, origin)| {
            let is_covered = index <= base && origin.fits(&committed, index);
            if is_covered && archive.slot(index).is_none() {
                crate::probes::Probe("a stranded record is archived").hit();
                archive.insert(index, slot);
            }
            !is_covered
        });
    }
}

/// The entry and its predecessor, if it is the first of a term and names the one before.
fn term_change(record: &Record) -> Option<LogOutline> {
    let payload = record.payload().try_into().ok().filter(|_| record.kind() == EntryKind::Noop)?;
    let index = record.index();
    let mut outline = LogOutline::ending_at(LogPosition { term: record.term(), index });
    outline
        .insert(LogPosition { term: Term(u64::from_le_bytes(payload)), index: index.previous() });
    Some(outline)
}

impl Origin {
    fn fits(self, log: &LogOutline, index: LogIndex) -> bool {
        match self {
            Self::Log(term) => log.contains(LogPosition { term, index }),
            Self::Archive => true,
        }
    }
}
