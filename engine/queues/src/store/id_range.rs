//! The receipts of consecutive [sequence ids](crate::sequence_id) that one log entry has stored, as one record.
//!
//! Such receipts differ only in their offsets. Those cost nothing while the messages are evenly spaced in the entry, and
//! two bytes each otherwise. Next: `state::id_ranges`.

use super::key::{MessageIdMask, MessageKey};
use crate::protocol::message::Receipt;
use crate::sequence_id::SequenceId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, Position, Term};
use engine::limits::usage::weight;
use engine::state_machine::{RestoreError, SnapshotReader};

/// A sequence id, scoped to its queue or topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SequenceKey {
    pub(crate) prefix: MessageKey,
    ordinal: u16,
}

impl SequenceKey {
    /// `None` if `id` is no sequence id.
    #[inline]
    pub(crate) fn new(mask: MessageIdMask, id: MessageId) -> Option<Self> {
        let SequenceId { prefix, ordinal } = SequenceId::decode(id)?;
        Some(Self { prefix: mask.key_for_id(prefix), ordinal })
    }
}

/// The distance in bytes from each message to the next, in little-endian.
#[derive(Debug)]
struct Gaps(Vec<[u8; 2]>);

fn sum_of_gaps(gaps: &[[u8; 2]]) -> u32 {
    gaps.iter().fold(0, |sum, gap| sum.wrapping_add(u16::from_le_bytes(*gap).into()))
}

// The fields of the first key and receipt are inlined to avoid their padding.
#[derive(Debug)]
pub(crate) struct IdRange {
    prefix: MessageKey,
    first_ordinal: u16,
    /// The number of ids after the first.
    steps: u16,
    index: LogIndex,
    term: Term,
    pub(crate) stamp: Hlc,
    first_offset: u32,
    /// The distance in bytes from the first message to the last.
    span: u32,
    /// `None` while all gaps are equal.
    gaps: Option<Box<Gaps>>,
}

const _: () = assert!(size_of::<IdRange>() <= 64);

impl IdRange {
    pub(crate) fn new(key: SequenceKey, Receipt { position, term, stamp }: Receipt) -> Self {
        Self {
            prefix: key.prefix,
            first_ordinal: key.ordinal,
            steps: 0,
            index: position.index,
            term,
            stamp,
            first_offset: position.offset,
            span: 0,
            gaps: None,
        }
    }

    pub(crate) fn first_key(&self) -> SequenceKey {
        SequenceKey { prefix: self.prefix, ordinal: self.first_ordinal }
    }

    pub(crate) fn state_bytes(&self) -> u64 {
        let gaps = weight::ID_GAPS_OVERHEAD_BYTES + u64::from(self.steps) * weight::ID_GAP_BYTES;
        weight::ID_RANGE_BYTES + if self.gaps.is_some() { gaps } else { 0 }
    }

    /// How many steps `key` is ahead of the first id, if it is of the same sequence.
    #[inline]
    fn steps_to(&self, key: SequenceKey) -> Option<u16> {
        let steps = key.ordinal.wrapping_sub(self.first_ordinal) % SequenceId::ORDINALS;
        (key.prefix == self.prefix).then_some(steps)
    }

    fn even_gap(&self) -> u32 {
        self.span / u32::from(self.steps.max(1))
    }

    /// The receipt of this id, if it is in the range.
    #[inline]
    pub(crate) fn receipt(&self, key: SequenceKey) -> Option<Receipt> {
        let steps = self.steps_to(key).filter(|steps| *steps <= self.steps)?;
        let distance = match &self.gaps {
            Some(gaps) => sum_of_gaps(&gaps.0[..steps.into()]),
            None => u32::from(steps) * self.even_gap(),
        };
        let position = Position { index: self.index, offset: self.first_offset + distance };
        Some(Receipt { position, term: self.term, stamp: self.stamp })
    }

    /// Appends the id of the message at `position`. Returns false unless it is the next id, in the same entry, and the
    /// gaps are all equal or all below 64 KiB.
    #[inline]
    pub(crate) fn try_append(&mut self, key: SequenceKey, position: Position) -> bool {
        let is_next = position.index == self.index && self.steps_to(key) == Some(self.steps + 1);
        let gap = position.offset.checked_sub(self.first_offset + self.span);
        let Some(gap) = gap.filter(|_| is_next) else { return false };
        let is_even =
            self.gaps.is_none() && u64::from(gap) * u64::from(self.steps) == u64::from(self.span);
        if !is_even && self.push_gap(gap).is_none() {
            return false;
        }
        (self.steps, self.span) = (self.steps + 1, self.span + gap);
        true
    }

    fn push_gap(&mut self, gap: u32) -> Option<()> {
        let narrow = |gap| u16::try_from(gap).ok().map(u16::to_le_bytes);
        let gap = narrow(gap)?;
        if self.gaps.is_none() {
            let earlier = alloc::vec![narrow(self.even_gap())?; self.steps.into()];
            self.gaps = Some(Box::new(Gaps(earlier)));
        }
        let Gaps(gaps) = self.gaps.as_deref_mut()?;
        // Doubling would waste a third of the memory on average, for the whole window.
        if gaps.len() == gaps.capacity() {
            gaps.reserve_exact(8 + gaps.len() / 8);
        }
        gaps.push(gap);
        Some(())
    }

    /// Appends the range to a snapshot or digest.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let Self { first_ordinal, steps, index, term, stamp, first_offset, span, .. } = self;
        let gaps = self.gaps.as_ref().map_or(&[][..], |gaps| gaps.0.as_flattened());
        out.extend_from_slice(&self.prefix.to_bytes());
        encoding::encode_into(&(first_ordinal, steps, index, term, stamp), out);
        encoding::encode_into(&(first_offset, span, gaps), out);
    }

    pub(crate) fn read(reader: &mut SnapshotReader<'_>) -> Result<Self, RestoreError> {
        let what = "a range of ids";
        let prefix = MessageKey::from_bytes(reader.array(what)?);
        let (first_ordinal, steps, index, term, stamp): (u16, u16, _, _, _) = reader.value(what)?;
        let (first_offset, span, gaps): (u32, u32, &[u8]) = reader.value(what)?;
        let are_gaps_valid = match gaps.as_chunks() {
            ([], []) => span.checked_rem(steps.into()).unwrap_or(span) == 0,
            (gaps, []) => gaps.len() == usize::from(steps) && sum_of_gaps(gaps) == span,
            (_, _) => false,
        };
        reader.check(
            are_gaps_valid
                && first_ordinal.max(steps) < SequenceId::ORDINALS
                && first_offset.checked_add(span).is_some(),
            "a range of ids is inconsistent",
        )?;
        let gaps = (!gaps.is_empty()).then(|| Box::new(Gaps(gaps.as_chunks().0.to_vec())));
        Ok(Self { prefix, first_ordinal, steps, index, term, stamp, first_offset, span, gaps })
    }
}
