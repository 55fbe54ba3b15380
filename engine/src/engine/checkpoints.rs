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
//! The checksum is that of the rest, hashed again with the cluster's seed.
//!
//! The machine's store is only a cache of the snapshot and the log. If its mark is missing, damaged, another cluster's,
//! or not continued by the log, the state is rebuilt from those. Next: `snapshot_state` for the layout.

use super::Engine;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition};
use crate::limits::bounds::SNAPSHOT_BYTES_PER_TURN;
use crate::record::checksum::RunningChecksum;
use crate::session::{SessionCursor, Sessions};
use crate::state_machine::snapshot_state::split_sections;
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{RestoreError, StateMachine, read_value};
use alloc::vec;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

/// The log time after which the next applied entry is followed by a checkpoint.
const INTERVAL_MILLIS: u64 = 1_000;
/// A checkpoint is also due after this fraction of `snapshot_log_bytes`, which bounds what a restart replays.
const CHECKPOINTS_PER_SNAPSHOT_LOG: u64 = 4;
/// A mark of up to this size is written for the passing of time alone.
const SMALL_MARK_BYTES: u64 = 1024 * 1024;
const CHECKSUM_BYTES: usize = 8;

/// The schedule of checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The timestamp of the last checkpoint's entry.
    stamp: Hlc,
    /// The total size of the entries applied since.
    pub(super) applied_bytes: u64,
    /// The size of the last mark. The sessions' replies can make it large, and then checkpoints are rarer.
    mark_bytes: u64,
    writing: Option<Mark>,
}

/// A mark that is partly written.
#[derive(Debug)]
struct Mark {
    index: LogIndex,
    bytes: Vec<u8>,
    /// Where the sections after the empty machine begin.
    tail_start: usize,
    sessions: SessionCursor,
    checksum: RunningChecksum,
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
        let Checkpoints { stamp, applied_bytes, mark_bytes, .. } = self.checkpoints;
        let is_due = applied_bytes > self.limits.snapshot_log_bytes / CHECKPOINTS_PER_SNAPSHOT_LOG
            || self.applied_stamp >= stamp.after_millis(INTERVAL_MILLIS);
        self.machine.checkpointing().is_some()
            && is_due
            && mark_bytes <= applied_bytes.max(SMALL_MARK_BYTES)
    }

    /// Writes the next slice of a checkpoint's mark, and returns whether the machine has it, or needs none. The applied
    /// entries must be durable in this member's log, and no further one is applied meanwhile.
    pub(super) fn continue_checkpoint(&mut self) -> bool {
        if self.machine.checkpointing().is_none() {
            return true;
        }
        let begun = self.checkpoints.writing.take().filter(|mark| mark.index == self.applied_index);
        let mut mark = begun.unwrap_or_else(|| self.begin_mark());
        let Mark { bytes, tail_start, sessions, checksum, .. } = &mut mark;
        let start = bytes.len();
        let is_whole = self.sessions.snapshot_unchanged(
            sessions,
            SNAPSHOT_BYTES_PER_TURN.get(),
            bytes,
            S::write_reply,
        );
        if is_whole {
            bytes.extend(((bytes.len() - *tail_start) as u64).to_le_bytes());
        }
        checksum.update(&bytes[start..]);
        if !is_whole {
            self.checkpoints.writing = Some(mark);
            return false;
        }
        bytes[..CHECKSUM_BYTES]
            .copy_from_slice(&self.seed.checksum(&checksum.value().to_le_bytes()).to_le_bytes());
        self.checkpoints = Checkpoints {
            stamp: self.applied_stamp,
            mark_bytes: bytes.len() as u64,
            ..Checkpoints::default()
        };
        self.machine.checkpointing_mut().expect("checked above").checkpoint(mark.bytes);
        true
    }

    fn begin_mark(&self) -> Mark {
        let (index, stamp) = (self.applied_index, self.applied_stamp);
        let term =
            self.raft.term_at(index).expect("a durable entry after the snapshot is in the log");
        let snapshot = self.snapshots.schedule(self.snapshot_index());
        let (mut bytes, mut checksum) = (vec![0; CHECKSUM_BYTES], RunningChecksum::default());
        encoding::encode_into(
            &Head { last: LogPosition { term, index }, stamp, snapshot },
            &mut bytes,
        );
        encoding::encode_into(&self.space.shortage, &mut bytes);
        let tail_start = bytes.len();
        bytes.extend(self.agreement_section());
        checksum.update(&bytes[CHECKSUM_BYTES..]);
        Mark { index, bytes, tail_start, sessions: SessionCursor::default(), checksum }
    }

    /// At startup: continues from the machine's checkpoint if the log allows, and returns whether it does.
    ///
    /// # Errors
    /// The checkpoint is intact, and this build cannot read it.
    pub(crate) fn resume_from_checkpoint(&mut self) -> Result<bool, RestoreError> {
        let Some(mark) = self.machine.checkpointing_mut().map(|it| it.take_checkpoint()) else {
            return Ok(false);
        };
        let intact = mark.split_first_chunk().filter(|(sum, rest)| {
            u64::from_le_bytes(**sum) == self.seed.checksum(&xxh3_64(rest).to_le_bytes())
        });
        if let Some((_, mut rest)) = intact {
            let head: Head = read_value(&mut rest, "a checkpoint")?;
            let LogPosition { term, index } = head.last;
            if index >= self.snapshot_index() && self.raft.term_at(index) == Some(term) {
                return self.adopt_checkpoint(&head, rest).map(|()| true);
            }
        }
        self.machine.checkpointing_mut().expect("checked above").discard_checkpoint();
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
        self.checkpoints = Checkpoints { stamp: head.stamp, ..Checkpoints::default() };
        Ok(())
    }
}
