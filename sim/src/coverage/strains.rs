//! The situations that physics and late restores bring about, without which their rules would hold for no reason.

use super::Coverage;

/// Something that takes long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strain {
    LongFrame,
    LongCall,
    LongTransfer,
    FailOver,
    LongTurn,
    LateRestore,
}

/// In the order of the variants.
const NAMES: [&str; 6] = [
    "a frame between nodes outlasts the election timeout",
    "a frame from or to a client outlasts the election timeout",
    "a snapshot outlasts the election timeout",
    "a leader is replaced over slow links",
    "a turn takes a tenth of the election timeout",
    "a backup with messages is restored days after it was made",
];

impl Coverage {
    pub(crate) const fn add_strain(&mut self, strain: Strain) {
        self.strains |= 1 << strain as u8;
    }

    /// Each situation of this kind, and whether a run met it.
    pub fn strains(&self) -> impl Iterator<Item = (&'static str, bool)> {
        NAMES.into_iter().enumerate().map(|(at, name)| (name, self.strains >> at & 1 == 1))
    }
}
