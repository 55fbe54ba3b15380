//! What a driver does so that members compare their states. Next: `engine::state_checks`.

use super::Replica;
use super::driver::Output;
use crate::ids::{LogIndex, NodeId};
use crate::state_machine::StateMachine;
use crate::state_machine::divergence::{StateChecks, StateDigest};
use alloc::vec::Vec;

impl<S: StateMachine> Replica<S> {
    /// From now on takes digests of the state, every 15 s of log time or less often for a large state.
    pub fn enable_state_checks(&mut self) {
        self.engine.enable_state_checks();
    }

    /// Takes this member's new digest, if there is one. Call it after each turn, and send the digest to all members.
    pub fn take_state_digest(&mut self) -> Option<StateDigest> {
        self.engine.take_state_digest()
    }

    /// Handles another member's digest. The replica [fails](Self::failure) if its own state has diverged.
    pub fn on_state_digest(
        &mut self,
        from: NodeId,
        digest: StateDigest,
        effects: &mut Vec<Output<S::Reply>>,
    ) {
        self.engine.on_state_digest(from, digest, &mut self.scratch);
        self.route_effects(effects);
    }

    /// The results of the comparisons since this replica was opened.
    #[must_use]
    pub fn state_checks(&self) -> StateChecks {
        self.engine.state_checks()
    }

    /// If the replica has failed because its state has diverged: the entry after which that was seen. Its directory
    /// should not be used again.
    #[must_use]
    pub fn diverged_at(&self) -> Option<LogIndex> {
        self.engine.diverged_at()
    }
}
