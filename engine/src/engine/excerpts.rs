//! Decides whether to read whole entries, or only the needed pages, for the message bodies of pending responses.
//!
//! Whole entries are cached, so a receiver that consumes a queue in log order needs one read for many receives. But if
//! the messages of many queues are interleaved, nearly all of such a read would be wasted. So each delivery earns
//! read-ahead *credit*, and an entry is read whole only if the credit covers the bytes that were not requested. A
//! receiver that uses the data read ahead keeps earning credit; whatever the order of receives, read-ahead never
//! exceeds the credit earned. Next: `storage::excerpts` for the reads, `fetches` for the responses.

use super::Engine;
use super::io::Fetch;
use crate::agreement::{Agreement, LEVEL_PAGE_CHECKSUMS};
use crate::ids::LogIndex;
use crate::limits::bounds::READ_CREDIT_BYTES_MAX;
use crate::state_machine::StateMachine;
use crate::storage::{ExcerptPlan, Pages};
use core::ops::Range;

/// How many bytes may be read ahead for each byte delivered. With 2, entries are still read whole when the queue being
/// consumed holds only half of their bytes.
const READ_AHEAD_FACTOR: usize = 2;

/// The read-ahead budget: bytes that may be read in addition to those that pending responses need.
#[derive(Debug, Default)]
pub(super) struct ReadAheadCredit(usize);

impl ReadAheadCredit {
    /// Increases the read-ahead budget after `body_bytes` were delivered from the disk, or from the cache of fetched
    /// entries.
    pub(super) fn add_for_delivery(&mut self, body_bytes: usize) {
        self.0 = READ_CREDIT_BYTES_MAX.cap(self.0 + READ_AHEAD_FACTOR * body_bytes);
    }
}

/// How to read the first entries of a fetch. The engine requests the remaining entries in a later fetch.
#[derive(Debug)]
pub(crate) enum FetchStrategy {
    /// Read whole entries, up to but excluding this index.
    Whole(LogIndex),
    Excerpts(ExcerptPlan),
}

/// The byte ranges of an entry's payload that pending responses need.
type PayloadRanges<'a> = &'a mut dyn Iterator<Item = Range<usize>>;

/// Whether the entry was appended after the cluster reached [`LEVEL_PAGE_CHECKSUMS`], and so may have a page table.
fn may_have_page_checksums(agreement: &Agreement, index: LogIndex) -> bool {
    agreement.level > LEVEL_PAGE_CHECKSUMS
        || agreement.level == LEVEL_PAGE_CHECKSUMS && index > agreement.since
}

impl<S: StateMachine> Engine<S> {
    /// Decides whether a fetch reads whole entries or only some pages. `locate` returns the length of an entry's
    /// record, and the pages that cover the given byte ranges.
    pub(crate) fn choose_fetch_strategy(
        &mut self,
        fetch: Fetch,
        locate: impl Fn(LogIndex, PayloadRanges<'_>) -> Option<(usize, Option<Pages>)>,
    ) -> FetchStrategy {
        if !self.fetches.is_for_bodies(fetch.id) {
            return FetchStrategy::Whole(fetch.end);
        }
        let agreement = *self.agreement();
        let (bodies, credit) = (&self.bodies, &mut self.read_credit.0);
        let mut entries = (fetch.first.0..fetch.end.0).map(LogIndex).map_while(|index| {
            let (bytes, pages) = locate(index, &mut bodies.awaited_byte_ranges(index))?;
            Some((bytes, pages.filter(|_| may_have_page_checksums(&agreement, index))))
        });
        let (mut end, mut whole_bytes) = (fetch.first, 0);
        while let Some((bytes, pages)) = entries.next() {
            let is_first = end == fetch.first;
            whole_bytes += bytes;
            if !is_first && whole_bytes > fetch.bytes_max {
                break;
            }
            match pages {
                Some(pages) if pages.bytes_saved() <= *credit => *credit -= pages.bytes_saved(),
                Some(pages) if is_first => {
                    let mut plan = ExcerptPlan::new(pages);
                    while let Some((_, Some(next))) = entries.next()
                        && next.bytes_saved() > *credit
                        && plan.extend(next)
                    {}
                    return FetchStrategy::Excerpts(plan);
                }
                Some(_) => break,
                None => {}
            }
            end = end.next();
        }
        FetchStrategy::Whole(end)
    }
}
