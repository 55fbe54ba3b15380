//! What a member knows about its uncertain tail.

use crate::ids::{LogPosition, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The voters according to the log that ends at `last`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub(crate) struct VotersAt {
    pub(crate) last: LogPosition,
    pub(crate) voters: Vec<NodeId>,
}

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct UncertainTail {
    /// The furthest that the removed write may have reached, until the log gets there.
    pub(super) end: Option<LogPosition>,
    /// The voters may be unknown until the log reaches this position.
    pub(super) reconfigured: LogPosition,
    /// Until then, those of the latest other log that does.
    pub(super) peer_voters: Option<VotersAt>,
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
        if last >= self.reconfigured {
            (self.reconfigured, self.peer_voters) = Default::default();
        }
        self.askers.clear();
    }
}
