//! Takes digests of the state, for the members to compare, and stops a member whose state has diverged.
//!
//! Every member takes one after the first entry of each interval of log time, so no entry has to ask for it. A digest
//! is the checksum of a snapshot that is written nowhere, in slices, while entries continue to be applied. A
//! member that is busy with a real snapshot abstains. So does one whose build is ahead of the cluster's level: it may
//! serialise the same state differently than the older builds beside it. Next: `crate::state_machine::divergence` for the verdict.

use super::{Effects, Engine};
use crate::agreement::LEVEL_STATE_CHECKS;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId};
use crate::limits::bounds::{SNAPSHOT_BYTES_PER_TURN, STATE_CHECK_MILLIS};
use crate::record::checksum::RunningChecksum;
use crate::state_machine::StateMachine;
use crate::state_machine::divergence::{Judge, StateChecks, StateDigest};
use crate::state_machine::unstable::Capabilities;
use alloc::format;
use alloc::vec::Vec;

/// The interval is doubled until checks read no more of the state than this on average, which is 2 MB a second.
const BYTES_PER_MILLI: u64 = 2_000;

/// The schedule of digests, and the one in progress.
#[derive(Default, Debug)]
pub(super) struct StateCheckState {
    is_enabled: bool,
    /// Whether a digest is due after the applied entry. No entry is applied until it has begun or is skipped.
    pub(super) is_due: bool,
    hashing: Option<Hashing>,
    /// The size of the state at its last digest.
    state_bytes: Option<u64>,
    unsent: Option<StateDigest>,
    judge: Judge,
    diverged_at: Option<LogIndex>,
}

#[derive(Debug)]
struct Hashing {
    index: LogIndex,
    checksum: RunningChecksum,
    bytes: u64,
    piece: Vec<u8>,
}

impl StateCheckState {
    pub(super) fn is_hashing(&self) -> bool {
        self.hashing.is_some()
    }

    /// Drops the digest in progress, because a snapshot replaces the state.
    pub(super) fn abandon(&mut self) {
        (self.is_due, self.hashing, self.state_bytes) = (false, None, None);
    }
}

impl<S: StateMachine> Engine<S> {
    pub(crate) fn enable_state_checks(&mut self) {
        self.checks.is_enabled = true;
    }

    /// The log time after which the next digest is due. Longer intervals are multiples of shorter ones, so members that
    /// differ about the state's size still meet.
    pub(super) fn state_check_due(&self) -> Option<Hlc> {
        let has_others = || self.raft.membership().members().len() > 1;
        (self.checks.is_enabled && self.agreement().level >= LEVEL_STATE_CHECKS && has_others())
            .then(|| {
                let (base, bytes) = (
                    STATE_CHECK_MILLIS.get(),
                    self.checks.state_bytes.unwrap_or(self.snapshots.newest_bytes()),
                );
                let interval = base * bytes.div_ceil(base * BYTES_PER_MILLI).next_power_of_two();
                Hlc::from_millis((self.applied_stamp.millis() / interval + 1) * interval)
            })
    }

    /// Called before `stamp` becomes that of the last applied entry.
    #[inline]
    pub(super) fn schedule_state_check(&mut self, stamp: Hlc) {
        // Nobody keeps the digests of an old part of the log.
        let is_recent = || self.raft.last_stamp() < stamp.after_millis(STATE_CHECK_MILLIS.get());
        self.checks.is_due = STATE_CHECK_MILLIS
            .note_if(self.state_check_due().is_some_and(|due| due <= stamp))
            && is_recent()
            && !self.is_ahead_of_cluster_level();
    }

    pub(super) fn begin_digest(&mut self) {
        match self.machine.detached_mut() {
            Some(machine) => machine.begin_digest(),
            None => self.machine.begin_snapshot(),
        }
        let (index, checksum) = (self.applied_index, RunningChecksum::default());
        self.checks.hashing = Some(Hashing { index, checksum, bytes: 0, piece: Vec::new() });
        self.checks.is_due = false;
    }

    /// Hashes the next slice of the state.
    pub(super) fn continue_digest(&mut self, effects: &mut Effects<S>) {
        let Some(hashing) = &mut self.checks.hashing else { return };
        let result = if let Some(machine) = self.machine.detached_mut() {
            machine.poll_digest()
        } else {
            hashing.piece.clear();
            let is_whole =
                self.machine.snapshot_piece(SNAPSHOT_BYTES_PER_TURN.get(), &mut hashing.piece);
            hashing.checksum.update(&hashing.piece);
            self.snapshots.pace.on_serialised(self.turned_at, hashing.piece.len());
            hashing.bytes += hashing.piece.len() as u64;
            is_whole.then(|| (hashing.checksum.value(), hashing.bytes))
        };
        if let Some((checksum, bytes)) = result {
            let digest =
                StateDigest { index: hashing.index, version: self.machine.version(), checksum };
            self.checks.hashing = None;
            (self.checks.unsent, self.checks.state_bytes) = (Some(digest), Some(bytes));
            self.on_state_digest(self.raft.node(), digest, effects);
        }
    }

    pub(crate) fn take_state_digest(&mut self) -> Option<StateDigest> {
        self.checks.unsent.take()
    }

    pub(crate) fn on_state_digest(
        &mut self,
        from: NodeId,
        digest: StateDigest,
        effects: &mut Effects<S>,
    ) {
        if self.failure.is_some() {
            return;
        }
        self.checks.judge.record(from, digest, self.raft.membership());
        let own = self.raft.node();
        if let Some((_, index)) =
            self.state_checks().diverged.into_iter().find(|(node, _)| *node == own)
        {
            self.checks.diverged_at = Some(index);
            let reason = format!(
                "state divergence: after entry {index}, the state of node {own} differs from the majority's"
            );
            self.fail_without_disk_fault(reason, effects);
        }
    }

    pub(crate) fn state_checks(&self) -> StateChecks {
        self.checks.judge.report(self.raft.node(), self.raft.membership())
    }

    pub(crate) fn diverged_at(&self) -> Option<LogIndex> {
        self.checks.diverged_at
    }
}
