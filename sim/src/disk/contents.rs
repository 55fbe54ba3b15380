//! The bytes of a simulated file, in the pieces in which they were written.
//!
//! Most written bytes are records that are already in memory and shared between nodes. A file references that memory,
//! because copying would be the main cost of large messages.

use bytes::Bytes;
use std::ops::Range;

/// One contiguous chunk of a file; it starts where the previous chunk ends.
#[derive(Clone, Debug)]
struct Chunk {
    /// The file offset at which this chunk ends.
    end: usize,
    /// The chunk's data; never empty.
    bytes: Bytes,
}

/// The bytes of a file, or of a part of one.
#[derive(Clone, Default, Debug)]
pub(super) struct Contents {
    pieces: Vec<Chunk>,
}

impl Contents {
    pub(super) fn len(&self) -> usize {
        self.pieces.last().map_or(0, |last| last.end)
    }

    /// Adds bytes at the end.
    pub(super) fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.pieces.push(Chunk { end: self.len() + bytes.len(), bytes });
        }
    }

    pub(super) fn truncate(&mut self, len: usize) {
        let kept = self.pieces.partition_point(|piece| piece.end <= len);
        let cut = self.pieces.get(kept).map(|cut| {
            let start = cut.end - cut.bytes.len();
            cut.bytes.slice(..len - start)
        });
        self.pieces.truncate(kept);
        self.push(cut.unwrap_or_default());
    }

    /// The pieces that overlap `range`, each with the overlap relative to its own start.
    fn overlapping_pieces(
        &self,
        range: Range<usize>,
    ) -> impl Iterator<Item = (&Bytes, Range<usize>)> {
        let first = self.pieces.partition_point(|piece| piece.end <= range.start);
        let pieces = self.pieces[first..].iter();
        pieces.map_while(move |Chunk { end, bytes }| {
            let start = end - bytes.len();
            let part = range.start.max(start)..range.end.min(*end);
            (part.start < part.end).then(|| (bytes, part.start - start..part.end - start))
        })
    }

    /// The bytes in `range`, clipped to the end of the contents.
    pub(super) fn subrange(&self, range: Range<usize>) -> Self {
        self.overlapping_pieces(range).map(|(bytes, part)| bytes.slice(part)).collect()
    }

    /// The bytes in `range`, clipped to the end of the contents, as one contiguous buffer.
    pub(super) fn read(&self, range: Range<usize>) -> Bytes {
        let len = range.end.min(self.len()).saturating_sub(range.start);
        let mut pieces = self.overlapping_pieces(range).peekable();
        if let Some((bytes, part)) = pieces.next_if(|(_, part)| part.len() == len) {
            return bytes.slice(part);
        }
        let mut read = Vec::with_capacity(len);
        pieces.for_each(|(bytes, part)| read.extend_from_slice(&bytes[part]));
        read.into()
    }

    /// Overwrites the bytes from `offset` on with `new`. A gap before `offset` reads as zero.
    pub(super) fn write(&mut self, offset: usize, new: Self) {
        let after = self.subrange(offset + new.len()..self.len());
        self.truncate(offset);
        self.push(vec![0; offset - self.len()].into());
        self.append(new);
        self.append(after);
    }

    /// Adds other contents at the end.
    pub(super) fn append(&mut self, other: Self) {
        if self.pieces.is_empty() {
            *self = other;
            return;
        }
        self.extend(other.pieces.into_iter().map(|piece| piece.bytes));
    }
}

impl Extend<Bytes> for Contents {
    fn extend<I: IntoIterator<Item = Bytes>>(&mut self, pieces: I) {
        pieces.into_iter().for_each(|bytes| self.push(bytes));
    }
}

impl FromIterator<Bytes> for Contents {
    fn from_iter<I: IntoIterator<Item = Bytes>>(pieces: I) -> Self {
        let mut contents = Self::default();
        contents.extend(pieces);
        contents
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    fn pieces(bytes: &[u8]) -> Contents {
        bytes.chunks(3).map(Bytes::copy_from_slice).collect()
    }

    #[test]
    fn pieces_are_read_written_and_cut_as_one_array_is() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let (mut contents, mut array) = (Contents::default(), Vec::new());
        for step in 0..20_000 {
            let (at, len) = (rng.random_range(0..60), rng.random_range(0..12));
            match rng.random_range(0..3) {
                0 => {
                    contents.truncate(at);
                    array.truncate(at);
                }
                1 => {
                    let new = vec![(step % 251) as u8; len];
                    contents.write(at, pieces(&new));
                    array.resize(array.len().max(at + len), 0);
                    array[at..at + len].copy_from_slice(&new);
                }
                _ => {
                    let [start, end] = [at, at + len].map(|at| at.min(array.len()));
                    assert_eq!(contents.read(at..at + len), array[start..end]);
                    assert_eq!(contents.subrange(at..at + len).len(), end - start);
                }
            }
            assert_eq!(contents.len(), array.len());
        }
    }
}
