//! Decides what the state machine does next: restore, apply a command, answer a read or take a snapshot.
//!
//! Owns the applied index. Reads and snapshots come only between entries. Next: `bare`, which turns each step into an action.

use super::entry;
use crate::ids::{LogIndex, Token};
use crate::raft::{Raft, SnapshotMeta};
use crate::record::EntryKind;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Debug)]
pub(super) struct Applier {
    applied: LogIndex,
    /// The payload of the entry after `applied`, if some of its commands have been taken. Otherwise it is stale.
    payload: Bytes,
    /// Where the next command begins in `payload`; otherwise 0.
    offset: usize,
    is_restore_due: bool,
    are_members_due: bool,
    /// Confirmed reads, each with the entry that must be applied first.
    reads: VecDeque<(LogIndex, Token)>,
    /// Bytes of entries applied since the last snapshot was requested or restored.
    log_bytes: u64,
    snapshot_log_bytes: u64,
    /// By how many 1,024ths this member's snapshots are late.
    stagger: u64,
    /// An entry that a snapshot must cover, however short the log is.
    wanted: Option<LogIndex>,
}

pub(super) enum Next {
    Restore,
    /// To be followed by [`Applier::take_first_command`].
    Entry,
    Members,
    Read(Token),
    Snapshot(Box<SnapshotMeta>),
    Nothing,
}

impl Applier {
    pub(super) fn new(raft: &Raft, snapshot_log_bytes: u64, seed: u64) -> Self {
        Self {
            applied: raft.base().index,
            payload: Bytes::new(),
            offset: 0,
            is_restore_due: raft.snapshot().is_some(),
            are_members_due: true,
            reads: VecDeque::new(),
            log_bytes: 0,
            snapshot_log_bytes,
            stagger: seed % 256,
            wanted: None,
        }
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.applied
    }

    /// A snapshot that ends at `last` has replaced the log.
    pub(super) fn restore(&mut self, last: LogIndex) {
        assert!(last > self.applied);
        (self.applied, self.offset, self.log_bytes) = (last, 0, 0);
        (self.is_restore_due, self.are_members_due) = (true, true);
    }

    pub(super) fn read_after(&mut self, index: LogIndex, tokens: Vec<Token>) {
        self.reads.extend(tokens.into_iter().map(|token| (index, token)));
    }

    pub(super) fn want_snapshot(&mut self, at_least: LogIndex) {
        self.wanted = self.wanted.max(Some(at_least));
    }

    /// Whether the next step is [`take_later_command`](Self::take_later_command).
    #[inline]
    pub(super) fn is_within_entry(&self) -> bool {
        self.offset > 0
    }

    /// The next step between two entries.
    #[inline]
    pub(super) fn next(&mut self, raft: &Raft) -> Next {
        assert!(!self.is_within_entry());
        // It may be a part of all that the store held at the start.
        if !self.payload.is_empty() {
            self.payload = Bytes::new();
        }
        if core::mem::take(&mut self.is_restore_due) {
            return Next::Restore;
        }
        loop {
            // A member that was added later does not know the initial members.
            if core::mem::take(&mut self.are_members_due)
                && !raft.membership_at(self.applied).1.members().is_empty()
            {
                return Next::Members;
            }
            if self.applied == raft.commit_index() {
                break;
            }
            let record = raft.cached(self.applied.next()).expect("the whole log is in memory");
            self.log_bytes += record.bytes().len() as u64;
            if record.kind() == EntryKind::Commands {
                return Next::Entry;
            }
            self.are_members_due = record.kind() == EntryKind::Membership;
            self.applied = self.applied.next();
        }
        if let Some((_, token)) = self.reads.pop_front_if(|(index, _)| *index <= self.applied) {
            return Next::Read(token);
        }
        let may_be_due = self.log_bytes >= self.snapshot_log_bytes || self.wanted.is_some();
        if may_be_due { self.next_snapshot(raft) } else { Next::Nothing }
    }

    #[inline]
    pub(super) fn take_first_command<'a>(&mut self, raft: &'a Raft) -> (LogIndex, &'a [u8]) {
        let index = self.applied.next();
        let record = raft.cached(index).expect("the whole log is in memory");
        let payload = record.payload();
        let (command, rest) = entry::split_command(payload).expect("checked on arrival");
        if rest.is_empty() {
            self.applied = index;
        } else {
            self.payload = record.bytes().slice_ref(payload);
            self.offset = payload.len() - rest.len();
        }
        (index, command)
    }

    #[inline]
    pub(super) fn take_later_command(&mut self) -> (LogIndex, &[u8]) {
        let index = self.applied.next();
        let (command, rest) =
            entry::split_command(&self.payload[self.offset..]).expect("checked on arrival");
        self.offset = self.payload.len() - rest.len();
        if rest.is_empty() {
            (self.applied, self.offset) = (index, 0);
        }
        (index, command)
    }

    #[cold]
    fn next_snapshot(&mut self, raft: &Raft) -> Next {
        let (last, bytes) = raft.snapshot().map(|it| (it.last.index, it.bytes)).unwrap_or_default();
        // Thesis §5.1.2: snapshots then cost no more than the log does.
        let due_bytes = self.snapshot_log_bytes.max(bytes);
        let due_bytes = due_bytes.saturating_add(due_bytes / 1_024 * self.stagger);
        let is_wanted = self.wanted.is_some_and(|index| index <= self.applied);
        if self.applied == last || self.log_bytes < due_bytes && !is_wanted {
            return Next::Nothing;
        }
        self.log_bytes = 0;
        self.wanted.take_if(|_| is_wanted);
        let meta = raft.describe_snapshot(self.applied, entry::timestamp(self.applied));
        // There is no older snapshot to fall back on, so a log that is restored from this one begins at its end.
        Next::Snapshot(Box::new(SnapshotMeta { base: meta.last, ..meta }))
    }
}
