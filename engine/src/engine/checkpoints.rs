//! Checkpoints of a state machine that keeps its state on disk, so that a restart neither restores nor replays it.
//!
//! The machine stores a *mark* atomically with its state. The mark has everything else that a snapshot would have:
//!
//! ```text
//!  0          8
//!  +----------+--------------------+--------------------------------------------+
//!  | checksum | bincode of `Head`  | a snapshot's state, with an empty machine  |
//!  +----------+--------------------+--------------------------------------------+
//! ```
//!
//! The machine's store is only a cache of the snapshot and the log. If its mark is missing, damaged, another cluster's,
//! or not continued by the log, the state is rebuilt from those. Next: `snapshot_state` for the layout.

use super::Engine;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition};
use crate::session::Sessions;
use crate::snapshot_state::split_sections;
use crate::state_machine::{RestoreError, StateMachine, read_value};
use alloc::vec;
use bincode::{Decode, Encode};

/// The log time after which the next applied entry is followed by a checkpoint.
const INTERVAL_MILLIS: u64 = 1_000;
/// A checkpoint is also due after this fraction of `snapshot_log_bytes`, which bounds what a restart replays.
const CHECKPOINTS_PER_SNAPSHOT_LOG: u64 = 4;
const CHECKSUM_BYTES: usize = 8;

/// The schedule of checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The timestamp of the last checkpoint's entry.
    stamp: Hlc,
    /// The total size of the entries applied since.
    pub(super) applied_bytes: u64,
}

#[derive(Encode, Decode)]
struct Head {
    last: LogPosition,
    stamp: Hlc,
    /// The last entry of the snapshot that was begun last, and the size of the entries applied since.
    snapshot: (LogIndex, u64),
}

impl<S: StateMachine> Engine<S> {
    pub(super) fn is_checkpoint_due(&self) -> bool {
        let Checkpoints { stamp, applied_bytes } = self.checkpoints;
        S::KEEPS_STATE
            && (applied_bytes > self.limits.snapshot_log_bytes / CHECKPOINTS_PER_SNAPSHOT_LOG
                || self.applied_stamp >= stamp.after_millis(INTERVAL_MILLIS))
    }

    /// Takes a checkpoint, if the machine keeps its state. The applied entries must be durable in this member's log.
    pub(super) fn checkpoint(&mut self) {
        if !S::KEEPS_STATE {
            return;
        }
        let (index, stamp) = (self.applied_index, self.applied_stamp);
        let term =
            self.raft.term_at(index).expect("a durable entry after the snapshot is in the log");
        let snapshot = self.snapshots.schedule(self.snapshot_index());
        let mut mark = vec![0; CHECKSUM_BYTES];
        encoding::encode_into(
            &Head { last: LogPosition { term, index }, stamp, snapshot },
            &mut mark,
        );
        encoding::encode_into(&self.space.shortage, &mut mark);
        let start = mark.len();
        mark.extend(self.agreement_section());
        self.sessions.snapshot(&mut mark, S::write_reply);
        mark.extend(((mark.len() - start) as u64).to_le_bytes());
        let checksum = self.seed.checksum(&mark[CHECKSUM_BYTES..]);
        mark[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
        self.machine.checkpoint(mark);
        self.checkpoints = Checkpoints { stamp, applied_bytes: 0 };
    }

    /// At startup: continues from the machine's checkpoint if the log allows, and returns whether it does.
    ///
    /// # Errors
    /// The checkpoint is intact, and this build cannot read it.
    pub(crate) fn resume_from_checkpoint(&mut self) -> Result<bool, RestoreError> {
        let mark = self.machine.take_checkpoint();
        let intact = mark
            .split_first_chunk()
            .filter(|(sum, rest)| u64::from_le_bytes(**sum) == self.seed.checksum(rest));
        if let Some((_, mut rest)) = intact {
            let head: Head = read_value(&mut rest, "a checkpoint")?;
            let LogPosition { term, index } = head.last;
            if index >= self.snapshot_index() && self.raft.term_at(index) == Some(term) {
                return self.adopt_checkpoint(&head, rest).map(|()| true);
            }
        }
        self.machine.discard_checkpoint();
        Ok(false)
    }

    fn adopt_checkpoint(&mut self, head: &Head, state: &[u8]) -> Result<(), RestoreError> {
        let sections = split_sections(state)?;
        sections.agreed.check_machine_version(self.machine.version())?;
        let sessions = Sessions::restore(
            &sections.agreed.limits(&self.limits),
            sections.sessions,
            S::read_reply,
        )?;
        self.adopt_state(head.last.index, sections.shortage, sections.agreed, sessions);
        (self.applied_index, self.applied_stamp) = (head.last.index, head.stamp);
        self.raft.note_committed_before_restart(head.last.index);
        self.snapshots.resume_schedule(head.snapshot, self.snapshot_index());
        self.checkpoints = Checkpoints { stamp: head.stamp, applied_bytes: 0 };
        Ok(())
    }
}
