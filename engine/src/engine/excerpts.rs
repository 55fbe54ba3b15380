//! Decides whether the bodies of waiting answers are read with their whole entries, or only with their pages.
//!
//! Whole entries are cached, so a receiver that works off a queue in the order of the log needs one read for many
//! receives. But if the messages of many queues lie side by side, nearly all of an entry would be read in vain. So
//! delivering earns *credit*, and an entry is read whole only if the credit pays for the bytes that nobody has asked
//! for. A receiver that uses what was read ahead keeps earning it; whatever the order of receives, read-ahead never
//! exceeds the credit earned. Next: `storage::excerpts` for the reads, `fetches` for the answers.

use super::Engine;
use super::io::Fetch;
use crate::agreement::{Agreement, LEVEL_PAGES};
use crate::ids::LogIndex;
use crate::limits::bounds::READ_CREDIT_BYTES_MAX;
use crate::state_machine::StateMachine;
use crate::storage::{ExcerptPlan, Pages};
use core::ops::Range;

/// Bytes of read-ahead credit earned per delivered byte. With 2, entries are still read whole for a queue that holds
/// half of their bytes.
const CREDIT_PER_BYTE: usize = 2;

/// Bytes that may be read beyond those that answers wait for.
#[derive(Debug, Default)]
pub(super) struct ReadCredit(usize);

impl ReadCredit {
    /// Adds the credit for delivering bodies from the disk, or from the cache of fetched entries.
    pub(super) fn earn(&mut self, body_bytes: usize) {
        self.0 = READ_CREDIT_BYTES_MAX.cap(self.0 + CREDIT_PER_BYTE * body_bytes);
    }
}

/// How to read the first entries of a fetch. The engine asks for the others again.
#[derive(Debug)]
pub(crate) enum Reading {
    /// Whole entries, up to this one, exclusive.
    Whole(LogIndex),
    Excerpts(ExcerptPlan),
}

/// The parts of an entry's payload that answers wait for.
type Parts<'a> = &'a mut dyn Iterator<Item = Range<usize>>;

/// Whether the entry was appended after the cluster reached [`LEVEL_PAGES`], and so may have a page table.
fn may_be_paged(agreement: &Agreement, index: LogIndex) -> bool {
    agreement.level > LEVEL_PAGES || agreement.level == LEVEL_PAGES && index > agreement.since
}

impl<S: StateMachine> Engine<S> {
    /// Decides how to read for a fetch. `locate` gives the length of an entry's record, and the pages of these parts.
    pub(crate) fn plan_reading(
        &mut self,
        fetch: Fetch,
        locate: impl Fn(LogIndex, Parts<'_>) -> Option<(usize, Option<Pages>)>,
    ) -> Reading {
        if !self.fetches.is_for_bodies(fetch.id) {
            return Reading::Whole(fetch.end);
        }
        let agreement = *self.agreement();
        let (bodies, credit) = (&self.bodies, &mut self.read_credit.0);
        let mut entries = (fetch.first.0..fetch.end.0).map(LogIndex).map_while(|index| {
            let (bytes, pages) = locate(index, &mut bodies.awaited_parts(index))?;
            Some((bytes, pages.filter(|_| may_be_paged(&agreement, index))))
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
                    return Reading::Excerpts(plan);
                }
                Some(_) => break,
                None => {}
            }
            end = end.next();
        }
        Reading::Whole(end)
    }
}
