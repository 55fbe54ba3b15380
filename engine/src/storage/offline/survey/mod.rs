//! Locates every intact record of a directory, also after holes and in flushes that recovery cannot use.
//!
//! Owns the choice among records with the same index. Unlike recovery, it never ends the log at a hole or an empty
//! flush: only an entry of another term replaces one (Raft §5.3). Never writes. Next: `crate::salvage`.

mod bad_sectors;
mod carve;

use super::read_only::{ReadOnly, find_owner};
use crate::ids::{LogIndex, LogPosition, Term};
use crate::raft::{HardState, Snapshot};
use crate::record::Record;
use crate::storage::directory::Files;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::{StorageError, Whose};
use crate::storage::format::{FlushHeader, Owner};
use crate::storage::identity::Identity;
use crate::storage::log::{HighWaterMark, Vote};
use crate::storage::recovery::{Load, read_snapshot};
use crate::storage::scan::{Expected, Found, Scan, ScannedRecord};
use crate::storage::store::Store;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bad_sectors::SkipBadSectors;
use core::ops::Range;

#[derive(Clone, Copy)]
struct Location {
    term: Term,
    segment: u64,
    offset: u64,
    len: usize,
}

/// A part of a segment.
enum Part {
    Record(ScannedRecord),
    /// The header of a corrupt flush, and the commit index before it.
    Corrupt(FlushHeader, LogIndex),
    /// Bytes outside all intact flushes.
    Rest(Range<u64>),
}

/// The readable contents of one directory.
pub struct Survey<'a, D> {
    disk: SkipBadSectors<ReadOnly<'a, D>>,
    files: Files,
    owner: Owner,
    identity: Option<Identity>,
    /// Terms never decrease with the index.
    records: BTreeMap<LogIndex, Location>,
    hard_state: HardState,
    reached: LogPosition,
}

impl<'a, D: Disk> Survey<'a, D> {
    /// Reads all segments. `tell` gets the number of segments read, and their total.
    ///
    /// # Errors
    /// The directory's owner is unknown, a file is foreign or of an unknown version, or the disk failed.
    pub fn of(disk: &'a mut D, mut tell: impl FnMut(u64, u64)) -> Result<Self, StorageError> {
        let mut disk = SkipBadSectors(ReadOnly(disk));
        let (files, identity) = (Files::list(&mut disk)?, Store::read_identity(&mut disk));
        let Some(owner) = find_owner(&mut disk, &identity, &files)? else {
            return Err(identity.expect_err("an identity names its owner"));
        };
        let segments = Vec::from_iter(files.segments());
        let (records, hard_state, reached) = Default::default();
        let mut survey =
            Self { disk, files, owner, identity: identity.ok(), records, hard_state, reached };
        for (done, (segment, bytes)) in (0..).zip(&segments) {
            tell(done, segments.len() as u64);
            for part in survey.scan(*segment, *bytes)? {
                survey.take(*segment, part)?;
            }
        }
        if let Some((&index, last)) = survey.records.last_key_value() {
            survey.note_reached(LogPosition { term: last.term, index });
        }
        if survey.files.bytes(FileName::Vote).is_some() {
            let vote = Vote::read(&mut survey.disk, &owner)?.unwrap_or_default();
            survey.hard_state = vote.joined_to(survey.hard_state);
            let mark = HighWaterMark::read(&mut survey.disk, &owner)?.unwrap_or_default();
            survey.note_reached(mark.position);
        }
        Ok(survey)
    }

    /// The owner of the files.
    #[must_use]
    pub fn whose(&self) -> Whose {
        self.owner.whose()
    }

    /// The identity, if its file is intact.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Adds evidence that the log once reached `position`.
    pub fn note_reached(&mut self, position: LogPosition) {
        // The end of a term stands for a write of unknown length.
        if position != LogPosition::end_of_term(position.term) {
            self.reached = self.reached.max(position);
        }
    }

    /// The last entry that this log is known to have had.
    pub fn reached(&self) -> LogPosition {
        self.reached
    }

    /// The highest term that this node has seen.
    pub fn term(&self) -> Term {
        self.hard_state.term.max(self.reached.term)
    }

    /// An entry that this directory has committed, and in whose place `other` has another.
    pub fn conflict_with(&mut self, other: &mut Self) -> Result<Option<LogIndex>, StorageError> {
        let last_until = |of: &Self, index| {
            of.records.range(..=index).next_back().map(|(index, it)| (*index, it.term))
        };
        // A record of an earlier term may have been replaced by a write that is lost.
        let own =
            last_until(self, self.hard_state.commit).filter(|it| it.1 == self.hard_state.term);
        let Some((index, term)) = own else { return Ok(None) };
        let is_replaced = last_until(other, index).is_some_and(|it| it.1 > term);
        let both = self.read(index)?.zip(other.read(index)?);
        let is_reused =
            both.is_some_and(|(own, its)| own.term() == its.term() && own.hlc() != its.hlc());
        Ok((is_replaced || is_reused).then_some(index))
    }

    /// The first readable entry after `index`.
    pub fn first_after(&self, index: LogIndex) -> Option<LogPosition> {
        let (&index, location) = self.records.range(index.next()..).next()?;
        Some(LogPosition { term: location.term, index })
    }

    /// The entry at `index`, if it is intact.
    pub fn read(&mut self, index: LogIndex) -> Result<Option<Record>, StorageError> {
        let Some(&Location { segment, offset, len, .. }) = self.records.get(&index) else {
            return Ok(None);
        };
        let mut bytes =
            self.disk.perform(&DiskOp::Read { file: FileName::Segment(segment), offset, len })?;
        Ok(Record::take(self.owner.record_seed(), &mut bytes).ok())
    }

    /// The last index of each snapshot.
    pub fn snapshots(&self) -> impl Iterator<Item = LogIndex> {
        self.files.snapshots().map(|(index, _)| index)
    }

    /// The snapshot up to `index`, if it exists and is intact.
    pub fn read_snapshot(&mut self, index: LogIndex) -> Result<Option<Snapshot>, StorageError> {
        let Some(len) = self.files.bytes(FileName::Snapshot(index)) else { return Ok(None) };
        Ok(read_snapshot(&mut self.disk, &self.owner, index, len, Load::Whole)?
            .ok()
            .map(|(it, _)| it))
    }

    fn scan(&mut self, segment: u64, bytes: u64) -> Result<Vec<Part>, StorageError> {
        // No segment counts as the last, so that a torn write is searched too.
        let expected = Expected { segment, sequence: None, is_last: false, may_be_lost: true };
        let mut scan = Scan::begin(&mut self.disk, &self.owner, expected, bytes)?;
        let mut end = scan.header().map_or(0, |it| it.header_bytes() as u64);
        let (mut parts, mut reached) = (Vec::new(), LogPosition::default());
        while let Some(found) = scan.next_found()? {
            let Found::Flush(flush) = found else { continue };
            parts.extend((end < flush.offset).then_some(Part::Rest(end..flush.offset)));
            end = flush.offset;
            if flush.damage.is_some() {
                parts.push(Part::Corrupt(flush.header, self.hard_state.commit));
            } else {
                parts.extend(flush.records.iter().copied().map(Part::Record));
                end += flush.header.flush_bytes();
            }
            (self.hard_state, reached) = (flush.header.hard_state, flush.header.vouched);
        }
        parts.extend((end < scan.durable_bytes()).then_some(Part::Rest(end..scan.durable_bytes())));
        self.note_reached(reached);
        Ok(parts)
    }

    fn take(&mut self, segment: u64, part: Part) -> Result<(), StorageError> {
        match part {
            Part::Record(ScannedRecord { index, term, is_archived, offset, len, .. }) => {
                if !is_archived && self.records.get(&index).is_some_and(|it| it.term != term) {
                    self.records.split_off(&index);
                }
                self.insert(index, Location { term, segment, offset, len });
            }
            Part::Corrupt(FlushHeader { entries, vouched, .. }, commit) => {
                // The flush may have replaced these, which must not stand in for its lost records.
                let spanned = self.records.range(entries.first..entries.end());
                let replaced =
                    spanned.filter(|(index, it)| **index > commit && it.term != vouched.term);
                for index in Vec::from_iter(replaced.map(|(index, _)| *index)) {
                    self.records.remove(&index);
                }
            }
            Part::Rest(Range { start, end }) => {
                let (file, len) = (FileName::Segment(segment), (end - start) as usize);
                let bytes = self.disk.perform(&DiskOp::Read { file, offset: start, len })?;
                for (at, head) in carve::carve(self.owner.record_seed(), &bytes) {
                    // A recycled file may have old records, which must not replace newer ones.
                    let before = self.records.range(..=head.index).next_back();
                    if before.is_none_or(|(_, it)| it.term <= head.term) {
                        let offset = start + at as u64;
                        self.insert(
                            head.index,
                            Location { term: head.term, segment, offset, len: head.len },
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds a record, and removes those that cannot be in one log with it.
    fn insert(&mut self, index: LogIndex, new: Location) {
        let before = self.records.range(..index).rev().take_while(|(_, it)| it.term > new.term);
        let after = self.records.range(index..).take_while(|(_, it)| it.term < new.term);
        for replaced in Vec::from_iter(before.chain(after).map(|(index, _)| *index)) {
            self.records.remove(&replaced);
        }
        self.records.insert(index, new);
    }
}
