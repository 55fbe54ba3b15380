//! The situations that physics brings about, without which its rules would hold for no reason.

use super::Coverage;

/// Something that takes long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strain {
    LongFrame,
    LongCall,
    LongTransfer,
    FailOver,
    LongTurn,
}

/// In the order of the variants.
const NAMES: [&str; 5] = [
    "a frame between nodes outlasts the election timeout",
    "a frame from or to a client outlasts the election timeout",
    "a snapshot outlasts the election timeout",
    "a leader is replaced over slow links",
    "a turn takes a tenth of the election timeout",
];

impl Coverage {
    pub(crate) const fn add_strain(&mut self, strain: Strain) {
        self.strains |= 1 << strain as u8;
    }

    /// Each situation that physics can bring about, and whether a run met it.
    pub fn strains(&self) -> impl Iterator<Item = (&'static str, bool)> {
        NAMES.into_iter().enumerate().map(|(at, name)| (name, self.strains >> at & 1 == 1))
    }
}
