//! A restore of the queues that is done in steps: frees the old state, then builds the new one beside an empty machine.
//!
//! Owns the order of the stages. No step takes time in proportion to the state. Next: `restore` for what a step reads.

use super::garbage::Garbage;
use super::line::Lines;
use super::machine::Queues;
use super::messages::{NO_SLOT, SlotNo, State};
use super::protocol::command::Retention;
use super::restore::{Counts, Last, MESSAGE_BYTES_MAX, NOT_PLACED, read_record};
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::PREFETCH_MAX;
use crate::limits::bounds::RESTORE_STEPS_PER_TURN;
use crate::state_machine::{BodyChanges, RestoreError, RestoreProgress, SnapshotReader};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The steps that freeing or restoring a queue counts for, beside its messages and its settings.
const STEPS_PER_QUEUE: usize = 4;

/// A restore that is under way.
#[derive(Debug)]
pub(super) struct Restoring {
    /// What is left of the old state.
    garbage: Garbage,
    old_lines: Vec<Lines>,
    new: Queues,
    stage: Stage,
    /// Bytes that have been read.
    position: usize,
    counts: Counts,
    /// The limits of the queues, until all are there that these may name.
    limits: VecDeque<Retention>,
    last: Last,
}

/// What the next step does.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Free,
    Head,
    Queues,
    /// Sets the limits of this line.
    Limits(u32),
    MessageCount,
    /// Reads one of so many messages.
    Messages(u64),
    /// Indexes the ids from this slot on.
    Ids(SlotNo),
    Link(Linking),
    Records,
    Done,
}

/// How far a queue's messages are merged with its dead letters.
#[derive(Clone, Copy, Default, Debug)]
struct Linking {
    line: u32,
    /// The place and arrival of the last message.
    last: Option<(Position, Hlc)>,
    has_fresh: bool,
}

impl Queues {
    pub(super) fn open_restore(&mut self) {
        let mut old = core::mem::replace(self, self.emptied(None));
        let (mut garbage, mut old_lines) = (Garbage::default(), Vec::new());
        if let Some(abandoned) = old.restoring.take() {
            (garbage, old_lines) = (abandoned.garbage, abandoned.old_lines);
            garbage.add(abandoned.last.letters);
            garbage.add(abandoned.last.moved_to);
            garbage.add(abandoned.limits);
            old_lines.push(abandoned.new.discard(&mut garbage));
        }
        old_lines.push(old.discard(&mut garbage));
        self.restoring = Some(Box::new(Restoring {
            garbage,
            old_lines,
            new: self.emptied(None),
            stage: Stage::Free,
            position: 0,
            counts: Counts::default(),
            limits: VecDeque::new(),
            last: Last::default(),
        }));
    }

    pub(super) fn read_snapshot_piece(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        if self.restoring.is_none() {
            self.open_restore();
        }
        let restoring = self.restoring.as_mut().expect("a restore is open");
        let mut reader = SnapshotReader::resumed(bytes, restoring.position);
        let (mut steps, mut progress) = (0, RestoreProgress::Paused);
        while steps < steps_max.max(1) && progress == RestoreProgress::Paused {
            match restoring.step(&mut reader, is_end, steps_max.max(1) - steps)? {
                Some(taken) => steps += taken,
                None => progress = RestoreProgress::NeedsBytes,
            }
            if let Stage::Done = restoring.stage {
                progress = RestoreProgress::Done;
            }
        }
        (restoring.position, *bytes) = (reader.position(), reader.rest());
        // Discard the changes: after a restore the caller asks for all live entries.
        restoring.new.messages.take_changes(&mut BodyChanges::default());
        restoring.new.messages.work.take();
        if let Some(done) = self.restoring.take_if(|_| progress == RestoreProgress::Done) {
            *self = done.new;
        }
        let ration = RESTORE_STEPS_PER_TURN.get() as u64;
        self.messages.work.charge_rationed(steps.min(steps_max) as u64, ration);
        Ok(progress)
    }

    /// Restores the state at once, calling `on_progress` with the number of bytes read.
    pub(super) fn read_snapshot(
        &mut self,
        bytes: &[u8],
        on_progress: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        self.open_restore();
        let (mut rest, steps) = (bytes, RESTORE_STEPS_PER_TURN.get());
        while self.read_snapshot_piece(&mut rest, true, steps)? != RestoreProgress::Done {
            on_progress(bytes.len() - rest.len());
        }
        SnapshotReader::resumed(rest, bytes.len() - rest.len()).finish()
    }

    /// Hands all that is large over to `garbage`, except the lines, which it returns.
    fn discard(self, garbage: &mut Garbage) -> Lines {
        self.messages.discard(garbage);
        self.dedup.discard(garbage);
        self.keys.discard(garbage);
        self.leases.discard(garbage);
        self.send_keys.discard(garbage);
        self.key_owners.discard(garbage);
        self.calls.done.discard(garbage);
        self.calls.receives.discard(garbage);
        self.accounts.discard(garbage);
        self.catalog.discard(garbage);
        self.excess.discard(garbage);
        garbage.add(self.lines_by_name);
        garbage.append(self.garbage);
        self.snapshot.into_iter().for_each(|writer| writer.discard(garbage));
        self.lines
    }
}

impl Restoring {
    /// Takes a step, or up to `steps_max` of a cheap kind, and returns their count. `None` if that needs more bytes.
    fn step(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        is_end: bool,
        steps_max: usize,
    ) -> Result<Option<usize>, RestoreError> {
        let start = reader.position();
        let Self { new, counts, last, .. } = self;
        let next = match self.stage {
            Stage::Free => return Ok(Some(self.free(steps_max))),
            Stage::Head => reader.attempt(is_end, |it| new.read_head(it))?.map(|read| {
                *counts = read;
                Stage::Queues
            }),
            Stage::Queues if counts.queues == 0 => Some(Stage::Limits(0)),
            Stage::Queues => {
                let Some(head) = reader.attempt(is_end, |it| new.read_queue(it))? else {
                    return Ok(None);
                };
                self.limits.push_back(new.add_restored_queue(head));
                last.chains.push((NO_SLOT, NO_SLOT));
                counts.queues -= 1;
                return Ok(Some(STEPS_PER_QUEUE + reader.steps_since(start)));
            }
            Stage::Limits(line) => Some(match self.limits.pop_front() {
                Some(retention) => {
                    new.restore_limits(reader, line, retention)?;
                    Stage::Limits(line + 1)
                }
                None => Stage::MessageCount,
            }),
            Stage::MessageCount => {
                let max = u64::from(u32::MAX) - 1;
                reader
                    .attempt(is_end, |it| it.number(max, "the number of messages"))?
                    .map(Stage::Messages)
            }
            Stage::Messages(0) => {
                new.dedup.sends_since_forgetting = counts.sends_since_forgetting;
                self.garbage.add(core::mem::take(&mut last.moved_to));
                Some(Stage::Ids(0))
            }
            // A message changes the state as it is read, so it has to be there in full.
            Stage::Messages(_) if !is_end && reader.rest().len() < MESSAGE_BYTES_MAX => None,
            Stage::Messages(left) => {
                new.read_message(reader, last)?;
                Some(Stage::Messages(left - 1))
            }
            Stage::Ids(_) if !self.garbage.is_empty() => {
                return Ok(Some(self.garbage.drop_some(steps_max)));
            }
            Stage::Ids(first) => {
                let count =
                    (new.messages.used() as u32 - first).min(PREFETCH_MAX.min(steps_max) as u32);
                let is_new = new.dedup.index(&new.messages, first..first + count);
                reader.check(is_new, "two messages have one id")?;
                self.stage = if count > 0 {
                    Stage::Ids(first + count)
                } else {
                    Stage::Link(Linking::default())
                };
                return Ok(Some(count as usize));
            }
            Stage::Link(at) if at.line as usize == new.lines.len() => Some(Stage::Records),
            Stage::Link(at) => Some(Stage::Link(new.link_next(reader, last, at)?)),
            Stage::Records => self.read_next_record(reader, is_end)?,
            Stage::Done => Some(Stage::Done),
        };
        Ok(next.map(|next| {
            self.stage = next;
            reader.steps_since(start)
        }))
    }

    /// Frees the old state before anything of the new is built, so that memory never holds both.
    fn free(&mut self, steps_max: usize) -> usize {
        if !self.garbage.is_empty() {
            return self.garbage.drop_some(steps_max);
        }
        match self.old_lines.last_mut().map(Vec::pop) {
            Some(Some(line)) => line.discard(&mut self.garbage),
            Some(None) => drop(self.old_lines.pop()),
            None => self.stage = Stage::Head,
        }
        STEPS_PER_QUEUE
    }

    fn read_next_record(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        is_end: bool,
    ) -> Result<Option<Stage>, RestoreError> {
        let Self { new, counts, .. } = self;
        let (left, read) = if counts.keys > 0 {
            (&mut counts.keys, reader.attempt(is_end, |it| new.read_key(it))?)
        } else if counts.calls > 0 {
            (&mut counts.calls, reader.attempt(is_end, |it| read_record(it, &mut new.calls.done))?)
        } else if counts.receives > 0 {
            let read = reader.attempt(is_end, |it| read_record(it, &mut new.calls.receives))?;
            (&mut counts.receives, read)
        } else {
            return Ok(Some(Stage::Done));
        };
        *left -= u64::from(read.is_some());
        Ok(read.map(|()| Stage::Records))
    }
}

impl Queues {
    /// Appends a line's next message or dead letter, or finishes the line.
    fn link_next(
        &mut self,
        reader: &SnapshotReader<'_>,
        last: &mut Last,
        mut at: Linking,
    ) -> Result<Linking, RestoreError> {
        let Self { messages, lines, .. } = self;
        let (line, (other, _)) = (&mut lines[at.line as usize], &mut last.chains[at.line as usize]);
        let letter = last.letters.first_entry().filter(|letter| {
            let (queue, place) = *letter.key();
            queue == at.line && (*other == NO_SLOT || place <= messages.place(*other))
        });
        let number = match letter {
            Some(letter) => {
                line.has_letters = true;
                letter.remove()
            }
            None if *other == NO_SLOT => {
                self.finish_line(reader, at.line)?;
                return Ok(Linking { line: at.line + 1, ..Linking::default() });
            }
            None => {
                let next = core::mem::replace(&mut messages[*other].next, NO_SLOT);
                core::mem::replace(other, next)
            }
        };
        let (place, arrival) = (messages.place(number), messages.arrival(number));
        let in_order = at.last.is_none_or(|(before, at)| before < place && at <= arrival);
        at.last = Some((place, arrival));
        // Without delays and groups, the messages that were never delivered are available and last.
        let wait = &messages[number];
        at.has_fresh |= wait.is_fresh();
        let is_placed = self.has_operations
            || !at.has_fresh
            || wait.is_fresh() && wait.state() == State::Available;
        reader.check(in_order && is_placed && line.push_restored(messages, number), NOT_PLACED)?;
        if let Some(groups) = &mut line.groups {
            let is_ready = groups.derive_next(messages, number);
            if is_ready
                .ok_or_else(|| reader.damaged("other groups than the ready ones have turns"))?
            {
                line.aging.insert(messages.birth(number), number);
            }
        }
        Ok(at)
    }
}
