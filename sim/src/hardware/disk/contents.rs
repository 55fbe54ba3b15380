//! The bytes of a simulated file, in the pieces in which they were written.
//!
//! Most written bytes are records that are already in memory and shared between nodes. A file references that memory,
//! because copying would be the main cost of large messages.

use bytes::Bytes;
use std::iter::Map;
use std::ops::Range;
use std::vec;

/// So many pieces at the end of a file are searched first.
const LATE_PIECES: usize = 8;

/// One contiguous chunk of a file; it starts where the previous chunk ends.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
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

    /// The number of pieces that end at or before `offset`.
    fn pieces_before(&self, offset: usize) -> usize {
        let is_before = |piece: &Chunk| piece.end <= offset;
        // Most offsets are near the end, whose pieces are in the processor's cache.
        let (early, late) = self.pieces.split_at(self.pieces.len().saturating_sub(LATE_PIECES));
        match late.iter().rposition(is_before) {
            Some(last) => early.len() + last + 1,
            None => early.partition_point(is_before),
        }
    }

    /// Makes a piece end at `offset`, which is within the contents. Returns the number of pieces before it.
    fn cut_at(&mut self, offset: usize) -> usize {
        let before = self.pieces_before(offset);
        let Some(piece) = self.pieces.get_mut(before) else { return before };
        let start = piece.end - piece.bytes.len();
        if start == offset {
            return before;
        }
        let bytes = piece.bytes.split_to(offset - start);
        self.pieces.insert(before, Chunk { end: offset, bytes });
        before + 1
    }

    pub(super) fn truncate(&mut self, len: usize) {
        let kept = self.pieces_before(len);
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
        let first = self.pieces_before(range.start);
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

    /// Overwrites the bytes from `offset` on with `new`, and returns the old ones. A gap before `offset` reads as zero.
    pub(super) fn write(&mut self, offset: usize, new: impl IntoIterator<Item = Bytes>) -> Self {
        if offset >= self.len() {
            if offset > self.len() {
                self.push(vec![0; offset - self.len()].into());
            }
            self.extend(new);
            return Self::default();
        }
        let (first, old_len) = (self.cut_at(offset), self.len());
        let new = new.into_iter().filter(|bytes| !bytes.is_empty());
        let mut end = offset;
        let new: Vec<Chunk> = new
            .map(|bytes| {
                end += bytes.len();
                Chunk { end, bytes }
            })
            .collect();
        let replaced = first..self.cut_at(end.min(old_len));
        self.pieces.splice(replaced, new).map(|piece| piece.bytes).collect()
    }

    /// Adds other contents at the end.
    pub(super) fn append(&mut self, other: Self) {
        if self.pieces.is_empty() {
            *self = other;
            return;
        }
        self.extend(other);
    }
}

impl IntoIterator for Contents {
    type Item = Bytes;
    type IntoIter = Map<vec::IntoIter<Chunk>, fn(Chunk) -> Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.pieces.into_iter().map(|piece| piece.bytes)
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
                    let old = contents.read(at..at + len);
                    assert_eq!(contents.write(at, pieces(&new)).read(0..usize::MAX), old);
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
