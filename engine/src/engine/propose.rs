//! Batching without a timer: all blocks that arrive during a turn become one entry.
//!
//! Owns the open batch and the tokens of blocks that are in the log and not yet applied.
//! Next: `apply` answers them.

use super::{Effects, Engine, ServeResult, not_leader, respond_all};
use crate::api::{LimitedResource, Rejection, Response, Token};
use crate::ids::{LogIndex, NodeId, UserId};
use crate::limits::bounds;
use crate::record::{EntryKind, RecordBuilder, pages};
use crate::session::block::{Block, BlockKind, LENGTH_BYTES};
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::Now;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::ToString;

#[derive(Debug, Default)]
pub(super) struct Proposals {
    batch: RecordBuilder,
    /// The request token of each pending block of commands, oldest first: blocks in the log, then those in the batch
    /// not yet appended. Nobody may wait for a block that the leader has added; see `offers`.
    tokens: VecDeque<Option<Token>>,
    /// The number of the first of them. Blocks are numbered from the start of the leadership.
    first_number: u64,
    /// The number of blocks in the batch that is not yet appended to the log.
    batch_blocks: usize,
    /// The estimated cost of its commands; see `Incremental::add_cost`.
    batch_cost: u64,
    /// Entries that are not applied yet, oldest first.
    appended: VecDeque<ProposedEntry>,
    uncommitted_bytes: usize,
}

#[derive(Debug)]
struct ProposedEntry {
    index: LogIndex,
    bytes: usize,
    blocks: usize,
}

impl Proposals {
    pub(super) fn pending_request_count(&self) -> usize {
        self.tokens.len()
    }

    pub(super) fn unapplied_bytes(&self) -> u64 {
        (self.uncommitted_bytes + self.batch.payload_len()) as u64
    }

    /// Whether clients wait for the results of entry `index`. True only if this member proposed it in its current term.
    pub(super) fn is_awaited(&self, index: LogIndex) -> bool {
        self.appended.front().is_some_and(|appended| appended.index == index)
    }

    /// Takes the request token of the next unanswered block in entry `index`, if this leader has proposed it.
    pub(super) fn take_token(&mut self, index: LogIndex) -> Option<Option<Token>> {
        let appended = self.appended.front_mut().filter(|appended| appended.index == index)?;
        appended.blocks -= 1;
        if appended.blocks == 0 {
            self.uncommitted_bytes -= appended.bytes;
            self.appended.pop_front();
        }
        self.first_number += 1;
        Some(self.tokens.pop_front().expect("every block has its token"))
    }

    pub(super) fn is_pending(&self, number: u64) -> bool {
        number >= self.first_number
    }

    pub(super) fn set_token(&mut self, number: u64, token: Token) {
        self.tokens[(number - self.first_number) as usize] = Some(token);
    }

    /// The payload of the open batch.
    pub(super) fn batch(&self) -> &[u8] {
        self.batch.payload()
    }

    #[inline]
    pub(super) fn has_room_for(&self, block_bytes: usize, cost: u64) -> bool {
        let would_be = self.batch.payload_len() + LENGTH_BYTES + block_bytes;
        !bounds::BATCH_BYTES_MAX.is_exceeded_by(would_be)
            && would_be <= pages::payload_bytes_max()
            && self.batch_cost + cost <= bounds::COMMAND_WORK_MAX.get()
    }

    /// Adds a block to the open batch, and returns its number.
    #[inline]
    pub(super) fn push(&mut self, bytes: &[u8], cost: u64, token: Option<Token>) -> u64 {
        self.batch_cost += cost;
        let len = u32::try_from(bytes.len()).expect("a checked block fits a record");
        let added = LENGTH_BYTES + bytes.len();
        // Also reserve capacity for the page checksums, or appending them would reallocate the whole batch.
        let reserved = added + (self.batch.payload_len() + added) / 64;
        let payload = self.batch.payload_mut();
        payload.reserve(reserved);
        payload.extend_from_slice(&len.to_le_bytes());
        payload.extend_from_slice(bytes);
        self.tokens.push_back(token);
        self.batch_blocks += 1;
        self.first_number + self.tokens.len() as u64 - 1
    }

    pub(super) fn check_invariants(&self, is_leader: bool, last_index: LogIndex) {
        let in_log: usize = self.appended.iter().map(|appended| appended.blocks).sum();
        let blocks = in_log + self.batch_blocks;
        assert_eq!(self.tokens.len(), blocks, "every_waiting_block_is_somewhere");
        assert!(is_leader || self.tokens.is_empty(), "only_leaders_keep_clients_waiting");
        assert!(
            self.appended.back().is_none_or(|appended| appended.index <= last_index),
            "waiting_entries_within_log"
        );
    }
}

impl<S: StateMachine> Engine<S> {
    /// Adds a client's block of commands to the batch that becomes the next log entry.
    pub(super) fn propose(
        &mut self,
        now: Now,
        token: Token,
        bytes: &[u8],
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        if !self.offers.is_empty() && self.confirm_offer(token, bytes, effects) {
            return Ok(());
        }
        let max = self.limits.uncommitted_bytes_max as u64;
        let used = self.proposals.unapplied_bytes();
        if bounds::UNCOMMITTED_BYTES_MAX.note_if(used >= max) {
            let what = LimitedResource::UncommittedBytes;
            return Err(Response::Rejected(Rejection::Full { what, used, max }));
        }
        let cost = self.check_block(now, bytes)?;
        self.add_to_batch(now, bytes, cost, Some(token));
        Ok(())
    }

    #[inline]
    pub(super) fn add_to_batch(&mut self, now: Now, bytes: &[u8], cost: u64, token: Option<Token>) {
        if !self.proposals.has_room_for(bytes.len(), cost) {
            self.seal_open_batch(now);
        }
        self.proposals.push(bytes, cost, token);
        let is_full = self.proposals.batch.payload_len() >= self.limits.batch_bytes_target;
        if bounds::BATCH_BYTES_TARGET.note_if(is_full) {
            self.append_batch_entry(now);
        }
    }

    pub(super) fn has_open_batch(&self) -> bool {
        self.proposals.batch_blocks > 0
    }

    /// Validates a block before it enters the log, and returns its cost.
    pub(super) fn check_block(&self, now: Now, bytes: &[u8]) -> Result<u64, Response<S::Reply>> {
        let block = Block::parse(bytes).map_err(|error| {
            Response::Rejected(Rejection::Malformed { reason: error.to_string() })
        })?;
        // Refuse a session for an unknown user. As users exist only from `LEVEL_USER_ACCOUNTS` on, this also keeps
        // owned sessions out of the log while older builds, which cannot apply them, are members.
        if block.kind == BlockKind::OpenSession
            && block.owner() != UserId::ZERO
            && self.access().user(block.owner()).is_none()
        {
            let reason = format!("cannot open a session for unknown user {}", block.owner());
            return Err(Response::Rejected(Rejection::Malformed { reason }));
        }
        let mut cost = 0;
        for (ordinal, (_, command)) in block.commands().enumerate() {
            let checked = self.machine.validate(command);
            if let Err(reply) = checked.and_then(|()| self.machine.add_cost(command, &mut cost)) {
                let command = u32::try_from(ordinal).expect("bounded by the block's count");
                return Err(Response::Invalid { command, reply });
            }
        }
        self.check_space(now, &block, bytes.len()).map_err(Response::Rejected).map(|()| cost)
    }

    /// At the end of a turn, appends the open batch as an entry, unless the disk is busy: the batch then keeps growing,
    /// and the next flush carries more. Entries that the followers have committed count as flushed, so a stalled disk
    /// on the leader does not delay batches.
    pub(super) fn append_batch_unless_disk_busy(&mut self, now: Now) {
        let settled_index = self.raft.durable_index().max(self.raft.commit_index());
        // Saturate: just after a snapshot is installed, the log's last index can be below the commit index.
        let unsettled = self.raft.last_index().0.saturating_sub(settled_index.0);
        let is_disk_busy = bounds::UNSETTLED_RECORDS_MAX.is_reached_by(unsettled);
        if !is_disk_busy {
            self.seal_open_batch(now);
        }
    }

    /// Appends the open batch to the log, if it is not empty, so that further blocks go into a later entry.
    pub(super) fn seal_open_batch(&mut self, now: Now) {
        if self.proposals.batch_blocks > 0 {
            self.append_batch_entry(now);
        }
    }

    fn append_batch_entry(&mut self, now: Now) {
        self.append_noop_before_batch(now);
        self.append_timestamp_error_bound(now);
        self.add_offers(now);
        let expected_bytes = self.proposals.batch.payload_len();
        // Allocate with headroom, because a reallocation would copy the batch.
        let capacity = (expected_bytes + expected_bytes / 8).min(self.limits.batch_bytes_target);
        let next_batch = RecordBuilder::with_capacity(capacity);
        let batch = core::mem::replace(&mut self.proposals.batch, next_batch);
        let blocks = core::mem::take(&mut self.proposals.batch_blocks);
        self.proposals.batch_cost = 0;
        let index = self.append(now, batch, EntryKind::Commands);
        self.proposals.uncommitted_bytes += expected_bytes;
        self.proposals.appended.push_back(ProposedEntry { index, bytes: expected_bytes, blocks });
    }

    /// On loss of leadership: answers all pending proposals. Those already in the log have an unknown outcome; those in
    /// the open batch are rejected.
    #[cold]
    pub(super) fn abandon_proposals(&mut self, leader: Option<NodeId>, effects: &mut Effects<S>) {
        let mut abandoned = core::mem::take(&mut self.proposals);
        let in_log = abandoned.tokens.len() - abandoned.batch_blocks;
        respond_all(
            abandoned.tokens.drain(..in_log).flatten(),
            &Response::Unknown { leader },
            effects,
        );
        respond_all(abandoned.tokens.into_iter().flatten(), &not_leader(leader), effects);
    }
}
