//! What a member knows about its uncertain tail.

use crate::ids::{LogPosition, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct UncertainTail {
    /// The furthest that the removed write may have reached, until the log gets there.
    pub(super) end: Option<LogPosition>,
    /// Where the logs of other voters end.
    pub(super) reported: BTreeMap<NodeId, LogPosition>,
    /// Nodes that may wait to hear where this log ends, and that no campaign will tell.
    pub(super) askers: Vec<NodeId>,
}

impl UncertainTail {
    pub(crate) fn needs_timer(&self) -> bool {
        self.end.is_some() || !self.askers.is_empty()
    }

    /// A leader exists, and the log now ends at `last`.
    #[inline]
    pub(crate) fn on_led(&mut self, last: LogPosition) {
        self.end.take_if(|end| last >= *end);
        self.askers.clear();
    }
}
