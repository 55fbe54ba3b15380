//! A queue's counts of the messages that left it. Next: `verbs::accounting`, through which they change.

use crate::protocol::accounting::RemovalCause;
use bincode::{Decode, Encode};

/// The counts by cause. Part of the snapshot format, since level 9; below that they may differ between members.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub(crate) struct Removals([u64; RemovalCause::ALL.len()]);

impl Removals {
    /// The counts as far as the counters of earlier levels have them.
    pub(crate) fn from_totals(gone: u64, dead_lettered: u64, acknowledged: u64) -> Self {
        let (mut all, acknowledged) = (Self::default(), acknowledged.min(gone - dead_lettered));
        all.add(RemovalCause::DeadLettered, dead_lettered);
        all.add(RemovalCause::Acknowledged, acknowledged);
        all.add(RemovalCause::Unrecorded, gone - dead_lettered - acknowledged);
        all
    }

    #[inline]
    pub(crate) fn add(&mut self, cause: RemovalCause, count: u64) {
        self.0[cause as usize] += count;
    }

    pub(crate) fn of(&self, cause: RemovalCause) -> u64 {
        self.0[cause as usize]
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.into_iter().fold(0, u64::saturating_add)
    }
}
