//! The page checksums of a long record, which let a body be read and verified without the rest of its entry.
//!
//! ```text
//!  +--------+--------+--------+-----+-----------+-------+-------+-----+-------+
//!  | header | page 0 | page 1 | ... | last page | sum 0 | sum 1 | ... | sum n |
//!  |   48   | 1 KiB  | 1 KiB  |     | the rest  |  u64  |  u64  |     |  u64  |
//!  +--------+--------+--------+-----+-----------+-------+-------+-----+-------+
//!           |<------------ payload ------------>|<--------- page table ------>|
//! ```
//!
//! A page's sum covers its bytes, its number and the record's header, under the cluster's seed. So it verifies the
//! header too, and a page never verifies at another offset, in another entry or in another term. The record's own
//! checksum covers the table, and is all that a reader of the whole record verifies. Next: `storage::excerpts`, which
//! reads pages.

use super::{ChecksumSeed, RECORD_HEADER_BYTES, Record, u32_at};
use crate::ids::{LogIndex, Term};
use crate::limits::RECORD_PAYLOAD_BYTES_MAX;
use crate::limits::bounds::RECORD_PAGE_BYTES;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// The format version of a record that has a table of page checksums.
pub(super) const VERSION: u8 = 2;
/// The offset, in the record's header, of the field that gives the size of the page checksum table.
pub(super) const TABLE_LENGTH_OFFSET: usize = 44;
const PAGE_CHECKSUM_BYTES: usize = 8;
/// A payload of at most this many pages gets no page checksums: one read of all of it is cheaper than separate reads of
/// header, pages and checksums.
const UNPAGED_PAGES_MAX: usize = 3;

/// The size of the page checksum table for a payload. 0 if the payload is too short to benefit, or so long that the
/// table would exceed the record size limit.
pub(super) fn table_bytes(payload_bytes: usize) -> usize {
    let pages = payload_bytes.div_ceil(RECORD_PAGE_BYTES.get());
    let is_paged = pages > UNPAGED_PAGES_MAX && payload_bytes <= payload_bytes_max();
    if RECORD_PAGE_BYTES.note_if(is_paged) { pages * PAGE_CHECKSUM_BYTES } else { 0 }
}

/// The longest payload that, together with its page checksum table, fits the record size limit.
pub(crate) fn payload_bytes_max() -> usize {
    let page_bytes = RECORD_PAGE_BYTES.get();
    RECORD_PAYLOAD_BYTES_MAX / (page_bytes + PAGE_CHECKSUM_BYTES) * page_bytes
}

/// Appends the page checksum table to a record. All header fields except the record's checksum must be filled in.
pub(super) fn append_checksum_table(seed: ChecksumSeed, record: &mut Vec<u8>) {
    let end = record.len();
    record.resize(end + table_bytes(end - RECORD_HEADER_BYTES), 0);
    let (before, table) = record.split_at_mut(end);
    let (header, payload) = before.split_at(RECORD_HEADER_BYTES);
    let (places, _) = table.as_chunks_mut::<PAGE_CHECKSUM_BYTES>();
    for (place, sum) in places.iter_mut().zip(page_checksums(seed, header, 0, payload)) {
        *place = sum;
    }
}

/// Computes the checksums of consecutive pages, starting at page number `first`.
fn page_checksums(
    seed: ChecksumSeed,
    header: &[u8],
    first: usize,
    pages: &[u8],
) -> impl Iterator<Item = [u8; PAGE_CHECKSUM_BYTES]> {
    // Hash each page unseeded, then seed a hash of the result: for long inputs, seeded XXH3 derives a new secret each
    // time.
    let of_record = ChecksumSeed(seed.checksum(&header[8..]));
    pages.chunks(RECORD_PAGE_BYTES.get()).zip(first..).map(move |(page, number)| {
        let both = u128::from(xxh3_64(page)) << 64 | number as u128;
        of_record.checksum(&both.to_le_bytes()).to_le_bytes()
    })
}

/// The layout of a record with page checksums: locates its pages and their checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageLayout {
    payload_bytes: usize,
    page_bytes: usize,
}

/// A verified part of an entry's payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Excerpt {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// Bytes from the start of the payload.
    pub(crate) offset: usize,
    pub(crate) bytes: Bytes,
}

impl PageLayout {
    /// Derives the layout from a record's length; `None` if a record of that length cannot have page checksums.
    pub(crate) fn of(record_bytes: usize) -> Option<Self> {
        let (page_bytes, rest) = (RECORD_PAGE_BYTES.get(), record_bytes - RECORD_HEADER_BYTES);
        let table = rest.div_ceil(page_bytes + PAGE_CHECKSUM_BYTES) * PAGE_CHECKSUM_BYTES;
        let payload_bytes = rest.checked_sub(table)?;
        (table > 0 && table == table_bytes(payload_bytes))
            .then_some(Self { payload_bytes, page_bytes })
    }

    /// The page numbers that cover these byte ranges of the payload, as sorted, merged ranges. `None` if a byte range
    /// lies outside the payload.
    pub(crate) fn runs(
        self,
        parts: impl Iterator<Item = Range<usize>>,
    ) -> Option<Vec<Range<usize>>> {
        let pages_of = |part: Range<usize>| {
            let end = part.end.max(part.start + 1);
            let pages = part.start / self.page_bytes..end.div_ceil(self.page_bytes);
            (end <= self.payload_bytes).then_some(pages)
        };
        let mut runs = parts.map(pages_of).collect::<Option<Vec<_>>>()?;
        runs.sort_unstable_by_key(|run| run.start);
        runs.dedup_by(|next, run| {
            let touches = next.start <= run.end;
            if touches {
                run.end = run.end.max(next.end);
            }
            touches
        });
        Some(runs)
    }

    /// For the page numbers `run`, returns two byte ranges within the record: the pages, and their checksums.
    pub(crate) fn places(self, run: &Range<usize>) -> [Range<usize>; 2] {
        let page = |number: usize| (number * self.page_bytes).min(self.payload_bytes);
        let sum = |number: usize| self.payload_bytes + number * PAGE_CHECKSUM_BYTES;
        [page(run.start)..page(run.end), sum(run.start)..sum(run.end)]
            .map(|it| RECORD_HEADER_BYTES + it.start..RECORD_HEADER_BYTES + it.end)
    }

    /// Verifies a range of pages against their checksums and the record's header. `pages` and `table` are the bytes
    /// read at the two ranges from [`places`](Self::places).
    pub(crate) fn verify(
        self,
        seed: ChecksumSeed,
        header: &[u8],
        run: &Range<usize>,
        [pages, table]: [&Bytes; 2],
    ) -> Option<Excerpt> {
        let (index, term) = Record::peek_entry(header)?;
        let table_bytes = table_bytes(self.payload_bytes);
        let has_this_layout = header[12] == VERSION
            && u32_at(header, 8) as usize == self.payload_bytes + table_bytes
            && u32_at(header, TABLE_LENGTH_OFFSET) as usize == table_bytes;
        let is_complete = self.places(run).map(|it| it.len()) == [pages.len(), table.len()];
        let is_intact =
            page_checksums(seed, header, run.start, pages).flatten().eq(table.iter().copied());
        let offset = run.start * self.page_bytes;
        (has_this_layout && is_complete && is_intact).then(|| Excerpt {
            index,
            term,
            offset,
            bytes: pages.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::Hlc;
    use crate::ids::GroupId;
    use crate::record::{EntryKind, RecordBuilder};

    const SEED: ChecksumSeed = ChecksumSeed(7);

    fn sealed(index: u64, term: u64, payload: &[u8]) -> Record {
        let mut builder = RecordBuilder::default().paged(true);
        builder.payload_mut().extend_from_slice(payload);
        builder.seal(SEED, GroupId(0), LogIndex(index), Term(term), Hlc(1), EntryKind::Commands)
    }

    fn patterned_payload(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    fn read(seed: ChecksumSeed, record: &[u8], part: Range<usize>) -> Option<Excerpt> {
        let layout = PageLayout::of(record.len())?;
        let run = layout.runs([part].into_iter())?.remove(0);
        let [pages, table] = layout.places(&run).map(|it| Bytes::copy_from_slice(&record[it]));
        layout.verify(seed, &record[..RECORD_HEADER_BYTES], &run, [&pages, &table])
    }

    #[test]
    fn a_record_of_any_length_keeps_its_payload_and_its_last_page_can_be_read() {
        let longest = payload_bytes_max();
        for bytes in [0, 3_072, 3_073, 4_095, 4_096, 4_097, longest, longest + 1] {
            let payload = patterned_payload(bytes);
            let record = Record::take(SEED, &mut sealed(5, 2, &payload).into_bytes());
            let record = record.expect("it was just sealed");
            assert!(record.payload() == payload && record.payload_slice(bytes as u32, 1).is_none());
            assert_eq!(record.is_paged(), (3_073..=longest).contains(&bytes));
            let last = read(SEED, record.bytes(), bytes.saturating_sub(1)..bytes);
            assert_eq!(last.is_some(), record.is_paged());
            assert!(last.is_none_or(|it| it.bytes == payload[it.offset..]));
        }
    }

    #[test]
    fn damage_is_noticed_in_exactly_the_bytes_that_an_excerpt_depends_on() {
        let record = sealed(5, 2, &patterned_payload(5_000));
        for at in 0..record.bytes().len() {
            let mut damaged = record.bytes().to_vec();
            damaged[at] ^= 1 << (at % 8);
            let counts = [8..48, 1_072..3_120, 5_056..5_072].iter().any(|it| it.contains(&at));
            assert_eq!(read(SEED, &damaged, 2_000..2_100).is_none(), counts, "byte {at}");
            assert!(Record::verify(SEED, &damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_page_with_its_sum_passes_in_no_other_place_entry_term_or_cluster() {
        let payload = [0; 4_096];
        let own = sealed(5, 2, &payload);
        let with_sum = |of: &Record, page: usize| {
            let mut bytes = own.bytes().to_vec();
            bytes[4_144..4_152].copy_from_slice(&of.bytes()[4_144 + 8 * page..][..8]);
            read(SEED, &bytes, 0..1).is_some()
        };
        assert!(with_sum(&own, 0) && !with_sum(&own, 1));
        assert!(!with_sum(&sealed(6, 2, &payload), 0) && !with_sum(&sealed(5, 1, &payload), 0));
        assert_eq!(read(ChecksumSeed(8), own.bytes(), 0..1), None);
    }

    #[test]
    fn parts_in_neighbouring_pages_are_read_together() {
        let layout = PageLayout::of(sealed(1, 1, &[0; 9_000]).bytes().len()).expect("it is long");
        let runs = layout.runs([8_000..9_000, 1_024..1_024, 0..1_000, 100..200].into_iter());
        assert_eq!(runs, Some(Vec::from([0..2, 7..9])));
        assert_eq!(layout.runs([0..1, 8_000..9_001].into_iter()), None);
    }
}
