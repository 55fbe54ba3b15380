//! When clients last could not be served. Part of the snapshot format, since level 9.
//! Next: `verbs::outage` for what follows from it.

use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};
use engine::limits::OUTAGE_GRACE_MILLIS_MAX;

#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub(crate) struct Outage {
    /// When service resumed.
    pub(crate) ended: Option<Hlc>,
    /// The last lease that was granted before then, or before a later change of users.
    pub(crate) token_last: LeaseToken,
    /// The last lease from below level 9. Those end by the rules under which they were granted.
    pub(crate) token_before_contract: LeaseToken,
    /// The time and place up to which messages came before the latest large jump of log time.
    pub(crate) jump: (Hlc, Position),
}

impl Outage {
    pub(crate) fn excuses(&self, lease: LeaseToken) -> bool {
        self.token_before_contract < lease && lease <= self.token_last
    }

    /// The earliest time at which a limit or timeout of this length may remove anything.
    pub(crate) fn grace_end(&self, span_millis: u64) -> Hlc {
        self.ended.map_or(Hlc::ZERO, |at| at.after_millis(span_millis.min(OUTAGE_GRACE_MILLIS_MAX)))
    }
}
