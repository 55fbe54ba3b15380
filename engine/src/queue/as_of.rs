//! Operations that apply up to a point in the log, so that a copy that arrives late harms nothing newer.
//!
//! Owns what that needs of the past: when queues were created, deleted and redriven. Deleted names are unbounded, so
//! only the last deletion is kept for each of a fixed number of buckets. Next: `calls` for calls with an id.

use super::dead_letters::place_before;
use super::line::watch_key;
use super::machine::Queues;
use super::messages::SlotNo;
use super::protocol::operation::Action;
use super::protocol::outcome::Refusal;
use crate::ids::{LogIndex, Position};
use crate::limits::bounds::{FREED_PER_STEP_MAX, KEPT_PER_PURGE_MAX};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// So many that a creation is seldom refused for the deletion of another queue.
const BUCKETS: usize = 256;

/// For each bucket of names, the entry of the last deletion. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Deletions([LogIndex; BUCKETS]);

impl Deletions {
    /// As if a queue of every name had been deleted by the entry at `index`.
    pub(super) fn at(index: LogIndex) -> Self {
        Self([index; BUCKETS])
    }

    pub(super) fn note(&mut self, queue: &str, index: LogIndex) {
        self.0[bucket(queue)] = index;
    }
}

/// Whether the command that is being applied may be left unfinished, and whether it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pausing {
    Forbidden,
    Allowed,
    /// Its reply means nothing, and it is applied again.
    Paused,
}

fn bucket(queue: &str) -> usize {
    (watch_key(queue) % BUCKETS as u64) as usize
}

impl Queues {
    /// Enters the level of calls. Nothing is known of the entries before, so everything may have happened in this one.
    pub(super) fn begin_calls(&mut self, index: LogIndex) {
        self.has_calls = true;
        self.deletions = Deletions::at(index);
        let queues = self.lines.iter_mut().filter(|line| !line.life.is_deleted);
        queues.for_each(|line| line.history.created = index);
    }

    /// Refuses an action that could meet another queue, or follow another redrive, than its caller knew of.
    pub(super) fn refuse_outdated(
        &self,
        queue: &str,
        action: &Action,
        as_of: LogIndex,
    ) -> Result<(), Refusal> {
        let history = self.find_queue(queue).map(|line| &self.lines[line as usize].history);
        let deleted = self.deletions.0[bucket(queue)];
        let changed = match action {
            Action::Delete => history.map_or(LogIndex::ZERO, |it| it.created),
            Action::Create(_) | Action::Update(_) => history.map_or(deleted, |it| it.created),
            Action::StartRedrive { .. } => {
                history.map_or(deleted, |it| it.created.max(it.redriven))
            }
            Action::Send(_)
            | Action::Receive { .. }
            | Action::Settle(_)
            | Action::Purge
            | Action::Touch
            | Action::CancelRedrive { .. } => LogIndex::ZERO,
        };
        if changed > as_of { Err(Refusal::Changed) } else { Ok(()) }
    }

    /// Removes the messages and ends the keys that a queue had got by the earlier entry at `as_of`. Returns the number
    /// of messages, unless the purge is [`Pausing::Paused`].
    pub(super) fn purge_as_of(&mut self, line: u32, as_of: LogIndex) -> u64 {
        let history = &mut self.lines[line as usize].history;
        history.keys_purged = history.keys_purged.max(as_of);
        self.key_owners.note_purged(self.lines[line as usize].life.key_scope);
        let end = place_before(as_of.next());
        for line in [line].into_iter().chain(self.lines[line as usize].room) {
            self.purged_so_far += self.empty_before(line, end);
        }
        if self.pausing == Pausing::Paused { 0 } else { core::mem::take(&mut self.purged_so_far) }
    }

    /// The messages that come first in their groups afterwards get new turns, in the order of their predecessors, and
    /// their age begins anew.
    fn empty_before(&mut self, line: u32, end: Position) -> u64 {
        let is_early = |number: &SlotNo| self.messages.place(*number) < end;
        if !self.lines[line as usize].first().is_some_and(|first| is_early(&first)) {
            return 0;
        }
        let last = self.lines[line as usize].last();
        let backwards = core::iter::successors(last, |it| Some(self.messages[*it].previous));
        let later = backwards.take_while(|number| !is_early(number));
        let mut kept: Vec<SlotNo> = later.take(KEPT_PER_PURGE_MAX.get() + 1).collect();
        self.messages.work.charge_rationed(kept.len() as u64, KEPT_PER_PURGE_MAX.get() as u64 + 1);
        if KEPT_PER_PURGE_MAX.is_exceeded_by(kept.len()) {
            return self.remove_before(line, end);
        }
        kept.reverse();
        let before = |number: &SlotNo| Some((self.place_before_in_group(*number)?, *number));
        let mut firsts: Vec<_> = kept.iter().filter_map(before).filter(|it| it.0 < end).collect();
        firsts.sort_unstable();
        let count = self.detach(line, &kept);
        for (_, first) in firsts {
            self.restart_age(first, self.now);
            self.update_group(line, first);
        }
        count
    }

    /// Removes the messages one by one, and pauses after a slice if it may.
    fn remove_before(&mut self, line: u32, end: Position) -> u64 {
        let mut count = 0;
        while let Some(first) = self.lines[line as usize].first()
            && self.messages.place(first) < end
        {
            if self.pausing != Pausing::Forbidden && FREED_PER_STEP_MAX.is_reached_by(count) {
                self.pausing = Pausing::Paused;
                break;
            }
            if let Some(next) = self.next_in_group(first) {
                self.restart_age(next, self.now);
            }
            self.remove_message(first);
            count += 1;
        }
        self.messages.work.allow(count.min(FREED_PER_STEP_MAX.get()) as u64);
        count as u64
    }
}
