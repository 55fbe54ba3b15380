//! A leader's own entries: batches commands, and remembers whose they are until they are applied.
//!
//! Next: `entry` for their format, `applier` for the other end.

use super::action::{Action, Outcome};
use super::entry::{self, LENGTH_BYTES};
use super::error::Refused;
use super::message::Address;
use crate::ids::{GroupId, LogIndex, Token};
use crate::limits::{BATCH_BYTES_TARGET, BODY_BYTES_MAX};
use crate::raft::Raft;
use crate::record::{ChecksumSeed, EntryKind, RecordBuilder};
use alloc::collections::VecDeque;

#[derive(Debug)]
pub(super) struct Proposals {
    seed: ChecksumSeed,
    group: GroupId,
    /// The commands that are not in the log yet, and the index that they will get.
    batch: Option<(LogIndex, RecordBuilder)>,
    /// The size of the last batch, as a guess at the next.
    batch_bytes: usize,
    /// In log order; all commands of an entry, or none.
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    pending_bytes_max: usize,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    index: LogIndex,
    token: Token,
    bytes: usize,
}

impl Proposals {
    pub(super) fn new(address: Address, pending_bytes_max: usize) -> Self {
        Self {
            seed: address.record_seed(),
            group: address.group,
            batch: None,
            batch_bytes: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            pending_bytes_max,
        }
    }

    #[inline]
    pub(super) fn push(
        &mut self,
        raft: &mut Raft,
        token: Token,
        command: &[u8],
    ) -> Result<(), Refused> {
        if command.len() > BODY_BYTES_MAX as usize {
            return Err(Refused::TooLarge { bytes: command.len() });
        }
        if self.pending_bytes >= self.pending_bytes_max {
            return Err(Refused::Full);
        }
        let bytes = LENGTH_BYTES + command.len();
        let (index, batch) = self.batch.get_or_insert_with(|| {
            (raft.next_index(), RecordBuilder::with_capacity(bytes.max(self.batch_bytes)))
        });
        entry::push_command(batch.payload_mut(), command);
        self.pending.push_back(Pending { index: *index, token, bytes });
        self.pending_bytes += bytes;
        if batch.payload_len() >= BATCH_BYTES_TARGET {
            self.seal(raft);
        }
        Ok(())
    }

    /// Appends the batch to the log.
    #[inline]
    pub(super) fn seal(&mut self, raft: &mut Raft) {
        let Some((index, mut batch)) = self.batch.take() else { return };
        assert_eq!(index, raft.next_index());
        self.batch_bytes = batch.payload_len();
        // The log keeps the allocation, but counts only what is used of it.
        let bytes = batch.payload_mut();
        if bytes.capacity() > bytes.len() + bytes.len() / 4 {
            bytes.shrink_to_fit();
        }
        self.append_record(raft, EntryKind::Commands, batch);
    }

    /// Appends an entry without commands, after the batch.
    pub(super) fn append(&mut self, raft: &mut Raft, kind: EntryKind, payload: &[u8]) {
        self.seal(raft);
        let mut builder = RecordBuilder::with_capacity(payload.len());
        builder.payload_mut().extend_from_slice(payload);
        self.append_record(raft, kind, builder);
    }

    fn append_record(&self, raft: &mut Raft, kind: EntryKind, builder: RecordBuilder) {
        let (index, term) = (raft.next_index(), raft.term());
        raft.append(builder.seal(
            self.seed,
            self.group,
            index,
            term,
            entry::timestamp(index),
            kind,
        ));
    }

    /// The token of the next command of the entry at `index`, if it was proposed here.
    #[inline]
    pub(super) fn take_token(&mut self, index: LogIndex) -> Option<Token> {
        let pending = self.pending.pop_front_if(|it| it.index == index)?;
        self.pending_bytes -= pending.bytes;
        Some(pending.token)
    }

    /// Fails the proposals after the last one that `will_apply`, because other entries may take their place.
    pub(super) fn abandon(
        &mut self,
        will_apply: impl Fn(LogIndex) -> bool,
    ) -> impl Iterator<Item = Action<'static>> {
        let unsent = self.batch.take().map(|(index, _)| index);
        let kept = self.pending.iter().rposition(|it| will_apply(it.index)).map_or(0, |at| at + 1);
        self.pending_bytes = self.pending.range(..kept).map(|it| it.bytes).sum();
        self.pending.drain(kept..).map(move |Pending { index, token, .. }| {
            let outcome = if Some(index) == unsent { Outcome::NoEffect } else { Outcome::Unknown };
            Action::Failed { token, outcome }
        })
    }
}
