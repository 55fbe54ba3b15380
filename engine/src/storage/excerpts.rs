//! Reading parts of entries: the pages that hold the wanted bodies, with their sums and the record's header.
//!
//! Owns the plan from the moment the job goes out until its bytes come back. Never judges damage: an entry that fails
//! here is read whole, and `read` decides. Next: `record::pages` for the format, `engine::excerpts` for when this pays.

use super::disk::{DiskOp, FileName, Job, JobId};
use super::log::Slot;
use crate::ids::{LogIndex, Term};
use crate::record::pages::{Excerpt, PageLayout};
use crate::record::{ChecksumSeed, RECORD_HEADER_BYTES};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// The pages of one entry that are to be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pages {
    index: LogIndex,
    slot: Slot,
    layout: PageLayout,
    runs: Vec<Range<usize>>,
}

impl Pages {
    /// The pages that hold these parts of a payload; `None` if there are none, or the record cannot have them.
    pub(super) fn of(
        index: LogIndex,
        slot: Slot,
        parts: impl Iterator<Item = Range<usize>>,
    ) -> Option<Self> {
        let layout = PageLayout::of(slot.len())?;
        let runs = layout.runs(parts).filter(|runs| !runs.is_empty())?;
        Some(Self { index, slot, layout, runs })
    }

    /// The bytes of the record to read: its header, and then each run and its sums.
    fn places(&self) -> impl Iterator<Item = Range<usize>> {
        let runs = self.runs.iter().flat_map(|run| self.layout.places(run));
        core::iter::once(0..RECORD_HEADER_BYTES).chain(runs)
    }

    /// How many more bytes a read of the whole record would take.
    pub(crate) fn bytes_saved(&self) -> usize {
        self.slot.len() - self.places().map(|place| place.len()).sum::<usize>()
    }
}

/// The pages of consecutive entries of one segment that a read job fetches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExcerptPlan {
    entries: Vec<Pages>,
}

impl ExcerptPlan {
    pub(crate) fn new(first: Pages) -> Self {
        Self { entries: Vec::from([first]) }
    }

    /// Adds the next entry, unless it lies in another file.
    pub(crate) fn extend(&mut self, next: Pages) -> bool {
        let fits = FileName::Segment(next.slot.segment()) == self.file();
        if fits {
            self.entries.push(next);
        }
        fits
    }

    pub(crate) fn file(&self) -> FileName {
        FileName::Segment(self.entries[0].slot.segment())
    }

    pub(crate) fn job(&self, id: JobId) -> Job {
        let file = self.file();
        let ops = self.entries.iter().flat_map(|entry| {
            entry.places().map(move |place| {
                let offset = entry.slot.offset() + place.start as u64;
                DiskOp::Read { file, offset, len: place.len() }
            })
        });
        Job::read(id, ops)
    }

    /// The excerpts in the job's result, in order, up to the first entry that is damaged, is another one, has no page
    /// table, or that `is_outdated` recognises as stale data from an earlier write.
    pub(crate) fn decode(
        &self,
        seed: ChecksumSeed,
        reads: &[Bytes],
        is_outdated: impl Fn(LogIndex, Term) -> bool,
    ) -> Vec<Excerpt> {
        let mut reads = reads.iter();
        let decode = |entry: &Pages| {
            let header = reads.next()?;
            let each = entry.runs.iter().map(|run| {
                let excerpt =
                    entry.layout.verify(seed, header, run, [reads.next()?, reads.next()?]);
                excerpt.filter(|it| it.index == entry.index && !is_outdated(it.index, it.term))
            });
            each.collect::<Option<Vec<_>>>()
        };
        self.entries.iter().map_while(decode).flatten().collect()
    }
}
