//! Operations that apply up to a point in the log, so that a copy that arrives late harms nothing newer.
//!
//! Owns what that needs of the past: when queues were created, deleted and redriven. Deleted names are unbounded, so
//! only the last deletion is kept for each of a fixed number of buckets. Next: `calls` for calls with an id.

use super::dead_letters::place_before;
use super::line::watch_key;
use super::machine::Queues;
use super::protocol::operation::Action;
use super::protocol::outcome::Refusal;
use crate::ids::LogIndex;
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
    /// of messages.
    pub(super) fn purge_as_of(&mut self, line: u32, as_of: LogIndex) -> u64 {
        let history = &mut self.lines[line as usize].history;
        history.keys_purged = history.keys_purged.max(as_of);
        let room = self.lines[line as usize].room;
        self.empty_as_of(line, as_of) + room.map_or(0, |room| self.empty_as_of(room, as_of))
    }

    fn empty_as_of(&mut self, line: u32, as_of: LogIndex) -> u64 {
        let end = place_before(as_of.next());
        if self.lines[line as usize].last().is_none_or(|last| self.messages.place(last) < end) {
            return self.empty_line(line);
        }
        let mut count = 0;
        while let Some(first) = self.lines[line as usize].first()
            && self.messages.place(first) < end
        {
            self.remove_message(first);
            count += 1;
        }
        count
    }
}
