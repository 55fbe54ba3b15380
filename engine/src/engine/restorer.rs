//! Restores the state in a snapshot from pieces of its file, a few steps at a time.
//!
//! Parses the sections in order and verifies the checksum. Buffers about two pieces, unless the state machine cannot be
//! restored incrementally. Does no I/O: the caller reads the byte ranges that it requests. Next: `snapshot_state` for
//! the layout, `engine::install` for the caller.

use crate::api::Shortage;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::raft::SnapshotMeta;
use crate::record::checksum::RunningChecksum;
use crate::session::{RestoringSessions, Sessions};
use crate::state_machine::snapshot_state::{
    AgreementSection, LENGTH_BYTES, LENGTH_FIELD_DESCRIPTION, read_agreed, read_shortage,
};
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{RestoreError, RestoreProgress, SnapshotReader, StateMachine};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Restores a snapshot incrementally from the chunks of its file.
#[derive(Debug)]
pub struct Restorer<R> {
    bytes: u64,
    checksum: u64,
    limits: Limits,
    is_in_pieces: bool,
    /// The size of the sections after the state machine, once that is known.
    tail_bytes: Option<u64>,
    /// The number of snapshot bytes passed in so far; `fed_checksum` is their checksum.
    fed: u64,
    fed_checksum: RunningChecksum,
    /// The buffered snapshot bytes. Those before offset `start` are already parsed.
    buffer: Vec<u8>,
    start: usize,
    is_starved: bool,
    stage: Stage,
    shortage: Option<Shortage>,
    agreed: AgreementSection,
    sessions: Option<RestoringSessions<R>>,
    replied: BTreeSet<LogIndex>,
}

/// The section of the snapshot that is read next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Shortage,
    Machine,
    AgreementSection,
    Sessions,
    Length,
    /// Reading the rest of the file to verify its checksum, which shows whether a decoding error is due to disk damage.
    Verifying(Option<RestoreError>),
    Damaged,
}

/// The restored parts of a snapshot other than the state machine.
#[derive(Debug)]
pub struct RestoredSections<R> {
    pub(crate) shortage: Option<Shortage>,
    /// The cluster-wide state.
    pub agreed: AgreementSection,
    /// The sessions, with their cached replies.
    pub sessions: Sessions<R>,
    /// The log entries that contain message bodies to which the sessions' cached replies refer.
    pub(crate) replied: BTreeSet<LogIndex>,
}

/// Why a restore has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreFailure {
    /// The file's length or checksum is wrong.
    Damaged,
    /// The file is intact, but this build cannot read it.
    Invalid(RestoreError),
}

impl<R: Clone> Restorer<R> {
    /// Begins a restore that replaces the state of `machine` with the snapshot's.
    pub fn begin(
        meta: &SnapshotMeta,
        limits: &Limits,
        machine: &mut impl StateMachine<Reply = R>,
    ) -> Self {
        Self {
            bytes: meta.bytes,
            checksum: meta.checksum,
            limits: limits.clone(),
            is_in_pieces: machine.begin_restore(),
            tail_bytes: None,
            fed: 0,
            fed_checksum: RunningChecksum::default(),
            buffer: Vec::new(),
            start: 0,
            is_starved: true,
            stage: Stage::Shortage,
            shortage: None,
            agreed: AgreementSection::default(),
            sessions: None,
            replied: BTreeSet::new(),
        }
    }

    /// The offset and length of the chunk to [`feed`](Self::feed) next; `None` if the buffer is full or nothing is left
    /// to read.
    pub(crate) fn next_chunk_range(&self) -> Option<(u64, usize)> {
        let piece_bytes = self.limits.snapshot_chunk_bytes_max.max(1);
        let has_room = self.is_starved || self.buffer.len() - self.start < piece_bytes;
        if self.stage == Stage::Damaged {
            return None;
        }
        if self.needs_trailing_length_field() {
            return Some((self.bytes - LENGTH_BYTES as u64, LENGTH_BYTES));
        }
        let len = (self.bytes - self.fed).min(piece_bytes as u64) as usize;
        (has_room && len > 0).then_some((self.fed, len))
    }

    /// Whether the trailing length field must be read first. A machine that is restored in one call needs it to find
    /// the end of its bytes.
    fn needs_trailing_length_field(&self) -> bool {
        !self.is_in_pieces && self.tail_bytes.is_none() && self.bytes >= LENGTH_BYTES as u64
    }

    /// Accepts the bytes read for a `next_chunk_range` of length `len`. If the state machine
    /// is restored incrementally, chunks are always sequential and may have any length.
    pub fn feed(&mut self, len: usize, piece: &[u8]) {
        self.is_starved = false;
        if piece.len() != len || len as u64 > self.bytes - self.fed {
            self.stage = Stage::Damaged;
        } else if self.needs_trailing_length_field() {
            self.tail_bytes = piece.first_chunk().copied().map(u64::from_le_bytes);
        } else {
            self.buffer.drain(..core::mem::take(&mut self.start));
            self.buffer.extend_from_slice(piece);
            self.fed += len as u64;
            self.fed_checksum.update(piece);
        }
    }

    /// Whether the restore is blocked until the next chunk is fed.
    pub fn needs_input(&self) -> bool {
        self.is_starved && self.next_chunk_range().is_some()
    }

    /// The number of snapshot bytes consumed so far.
    pub fn position(&self) -> u64 {
        self.fed - (self.buffer.len() - self.start) as u64
    }

    /// Returns the sessions restored so far, so that a caller that aborts the restore can free them incrementally.
    pub(crate) fn into_sessions(self) -> Option<Sessions<R>> {
        self.sessions.map(RestoringSessions::into_sessions)
    }

    /// Continues the restore, for up to `steps_max` steps in each section. `tell` is the progress callback for a state
    /// machine that is restored in a single call.
    pub fn advance<S: StateMachine<Reply = R>>(
        &mut self,
        machine: &mut S,
        steps_max: usize,
        tell: &mut dyn FnMut(usize),
    ) -> Result<Option<Box<RestoredSections<R>>>, RestoreFailure> {
        loop {
            let next = match self.stage {
                Stage::Damaged => return Err(RestoreFailure::Damaged),
                Stage::Verifying(error) => return self.verify(error),
                Stage::Shortage => Stage::Machine,
                Stage::Machine => Stage::AgreementSection,
                Stage::AgreementSection => Stage::Sessions,
                Stage::Sessions => Stage::Length,
                Stage::Length => Stage::Verifying(None),
            };
            match self.read_section(machine, steps_max, tell) {
                Ok(RestoreProgress::Done) => self.stage = next,
                Ok(progress) => {
                    self.is_starved = progress == RestoreProgress::NeedsBytes;
                    return Ok(None);
                }
                Err(error) => self.stage = Stage::Verifying(Some(error)),
            }
        }
    }

    fn read_section<S: StateMachine<Reply = R>>(
        &mut self,
        machine: &mut S,
        steps_max: usize,
        tell: &mut dyn FnMut(usize),
    ) -> Result<RestoreProgress, RestoreError> {
        let sessions_end = self.bytes.saturating_sub(LENGTH_BYTES as u64);
        let damaged =
            RestoreError::Damaged { what: LENGTH_FIELD_DESCRIPTION, at: sessions_end as usize };
        let end = match self.stage {
            Stage::Shortage | Stage::Machine if self.needs_trailing_length_field() => {
                return Ok(RestoreProgress::NeedsBytes);
            }
            Stage::Shortage | Stage::Machine => {
                sessions_end.checked_sub(self.tail_bytes.unwrap_or(0)).ok_or(damaged)?
            }
            Stage::AgreementSection | Stage::Sessions => sessions_end,
            Stage::Length | Stage::Verifying(_) | Stage::Damaged => self.bytes,
        };
        let len = (end.min(self.fed) - self.position()) as usize;
        let (mut bytes, is_end) = (&self.buffer[self.start..][..len], self.fed >= end);
        let progress = match self.stage {
            Stage::Shortage => {
                read_small_section(&mut bytes, is_end, read_shortage, &mut self.shortage)?
            }
            Stage::Machine if self.is_in_pieces => {
                machine.restore_piece(&mut bytes, is_end, steps_max)?
            }
            Stage::Machine if is_end => {
                machine.restore_telling(core::mem::take(&mut bytes), tell)?;
                RestoreProgress::Done
            }
            Stage::AgreementSection => {
                let progress =
                    read_small_section(&mut bytes, is_end, read_agreed, &mut self.agreed)?;
                self.agreed.check_machine_version(machine.version())?;
                progress
            }
            Stage::Sessions => {
                let limits = || self.agreed.limits(&self.limits);
                let sessions =
                    self.sessions.get_or_insert_with(|| RestoringSessions::new(&limits()));
                let mut bodies = Vec::new();
                let note = |reply: &R| S::bodies(reply, &mut bodies);
                let progress = sessions.read(&mut bytes, is_end, steps_max, S::read_reply, note)?;
                self.replied.extend(bodies.iter().map(|body| body.position.index));
                progress
            }
            Stage::Length if is_end => {
                let length = core::mem::take(&mut bytes).try_into().map(u64::from_le_bytes).ok();
                (length == self.tail_bytes).then_some(RestoreProgress::Done).ok_or(damaged)?
            }
            Stage::Machine | Stage::Length | Stage::Verifying(_) | Stage::Damaged => {
                RestoreProgress::NeedsBytes
            }
        };
        self.start += len - bytes.len();
        if (self.stage, progress) == (Stage::Machine, RestoreProgress::Done) {
            self.tail_bytes = Some(sessions_end - self.position());
        }
        if is_end && progress == RestoreProgress::NeedsBytes {
            return Err(RestoreError::Damaged { what: "unexpected end of data", at: end as usize });
        }
        Ok(progress)
    }

    fn verify(
        &mut self,
        error: Option<RestoreError>,
    ) -> Result<Option<Box<RestoredSections<R>>>, RestoreFailure> {
        (self.start, self.is_starved) = (self.buffer.len(), true);
        if self.fed < self.bytes {
            return Ok(None);
        }
        if self.fed_checksum.value() != self.checksum {
            return Err(RestoreFailure::Damaged);
        }
        if let Some(error) = error {
            return Err(RestoreFailure::Invalid(error));
        }
        Ok(Some(Box::new(RestoredSections {
            shortage: self.shortage.take(),
            agreed: core::mem::take(&mut self.agreed),
            sessions: self.sessions.take().expect("the sessions were read").into_sessions(),
            replied: core::mem::take(&mut self.replied),
        })))
    }
}

/// Decodes a small section in one go. If its bytes are incomplete, nothing is consumed, and the next call starts over.
fn read_small_section<T>(
    bytes: &mut &[u8],
    is_end: bool,
    read: fn(&mut &[u8]) -> Result<T, RestoreError>,
    value: &mut T,
) -> Result<RestoreProgress, RestoreError> {
    let mut reader = SnapshotReader::at_offset(bytes, 0);
    let Some(read) = reader.try_read(is_end, |reader| reader.with(read))? else {
        return Ok(RestoreProgress::NeedsBytes);
    };
    (*value, *bytes) = (read, reader.rest());
    Ok(RestoreProgress::Done)
}
