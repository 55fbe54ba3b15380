//! Names that the released [`FileName`] has no variant for. Disks match on it exhaustively, so it cannot get one.

use super::FileName;

const SPARE: u64 = 1 << 63;

impl FileName {
    /// `NNNNNNNNNNNNNNNN.spare`: the file that was the segment of this number.
    pub(crate) fn spare(number: u64) -> Self {
        Self::Segment(SPARE | number)
    }

    pub(super) fn spare_number(self) -> Option<u64> {
        let Self::Segment(number) = self else { return None };
        (number & SPARE != 0).then_some(number & !SPARE)
    }

    /// Whether this is the file of a deleted segment, which a build of level 8 kept. Recovery deletes it.
    #[must_use]
    pub fn is_spare(self) -> bool {
        self.spare_number().is_some()
    }
}
