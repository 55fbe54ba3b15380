//! What the queues do at a level. Each rule that came with a level asks here, and compares no numbers.

use crate::agreement::{LEVEL_CALLS, LEVEL_LASTING_ROOMS, LEVEL_OPERATIONS, LEVEL_TIME};

/// The features in force. A snapshot restores `operations` and `calls`; `reordering` waits for the agreement.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Features {
    pub(crate) reordering: Reordering,
    /// Level 7: delays, groups, keys, late settlement, settings, deletion and redrive.
    pub(crate) operations: bool,
    /// Level 8: calls that are safe to repeat, the bound on the state, and ages that begin anew.
    pub(crate) calls: bool,
}

/// How long a queue is linked to its reorder buffer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Reordering {
    #[default]
    Never,
    WhileOrdered,
    /// Also after it has returned to log order, so that requests reach the messages that are left in the buffer.
    Always,
}

impl Features {
    /// The features after the members have agreed on `level`.
    pub(crate) fn raised_to(self, level: u16) -> Self {
        let reordering = match level {
            ..LEVEL_TIME => Reordering::Never,
            LEVEL_TIME..LEVEL_LASTING_ROOMS => Reordering::WhileOrdered,
            LEVEL_LASTING_ROOMS.. => Reordering::Always,
        };
        let operations = self.operations || level >= LEVEL_OPERATIONS;
        Self { reordering, operations, calls: self.calls || level >= LEVEL_CALLS }
    }

    /// Whether a request that was introduced at `level` can be applied.
    #[inline]
    pub(crate) fn has_level(self, level: u16) -> bool {
        match level {
            ..LEVEL_OPERATIONS => true,
            LEVEL_OPERATIONS => self.operations,
            LEVEL_CALLS.. => self.calls,
        }
    }
}
