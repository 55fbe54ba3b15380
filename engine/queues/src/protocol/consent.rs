//! Which messages a command may destroy. Since level 11. Next: `verbs::consent`.

use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::LogIndex;

/// The messages, live, retained or dropped, that a command may destroy. If it would destroy another, it is refused with
/// [`Refusal::HoldsMessages`](crate::Refusal::HoldsMessages).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Consent {
    /// Those that had arrived by this log entry.
    UpTo(LogIndex),
    /// All, if the command is applied by this log time, and none afterwards. For a queue that is never idle long enough
    /// for `UpTo`; the time must not outlast the caller's wait.
    Until(Hlc),
}

impl Consent {
    /// No message at all.
    pub const NOTHING: Self = Self::UpTo(LogIndex::ZERO);
}
