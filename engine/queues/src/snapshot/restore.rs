//! Restores the queues incrementally: frees the old state, then builds the new one while the state machine stays empty.
//!
//! This module sequences the stages. No step takes time in proportion to the state. Next: `read` for what a step reads.

use super::previous_message::PreviousMessage;
use super::read::{HeaderCounts, INCONSISTENT_MESSAGE_ERROR, MESSAGE_BYTES_MAX, read_record};
use super::read_tenants::MISPLACED_TURN_ERROR;
use crate::protocol::settings::Retention;
use crate::state::State;
use crate::state::catalog::QueueList;
use crate::store::garbage::Garbage;
use crate::store::key::IdScope;
use crate::store::message::{MessageState, NO_SLOT, QueueId, Slot};
use crate::store::table::TablePlan;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use engine::agreement::LEVEL_OPERATIONS;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::PREFETCH_MAX;
use engine::state_machine::{BodyChanges, RestoreError, RestoreProgress, SnapshotReader};

/// The cost, in steps, of freeing or restoring a queue, excluding its messages and settings.
const RESTORE_STEPS_PER_QUEUE: usize = 4;
const BUCKETS_CLEARED_PER_STEP: usize = 512;

/// A restore that is under way.
#[derive(Debug)]
pub(super) struct IncrementalRestore {
    /// The containers of the old state that are not freed yet.
    garbage: Garbage,
    old_queues: Vec<QueueList>,
    new: State,
    stage: Stage,
    /// The number of snapshot bytes read so far.
    position: usize,
    counts: HeaderCounts,
    /// The queues' limits, kept until all queues are restored, because they may name dead-letter queues.
    limits: VecDeque<Retention>,
    last: PreviousMessage,
    ids: Option<TablePlan>,
}

/// The stage of a restore, which determines what its next step does.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Free,
    Head,
    Queues,
    /// Sets the limits of this queue.
    Limits(QueueId),
    MessageCount,
    /// Reads the next message; this many remain.
    Messages(u64),
    /// Sizes the dedup table: counts the ids from this slot on, and then allocates its shards.
    PlanIds(Slot),
    /// Adds message ids to the dedup table, starting at this slot.
    Ids(Slot),
    Link(LinkProgress),
    Records,
    Done,
}

/// The progress of merging a queue's messages with its dead letters.
#[derive(Clone, Copy, Default, Debug)]
struct LinkProgress {
    queue: QueueId,
    /// The queue position and arrival time of the last linked message.
    last: Option<(Position, Hlc)>,
    has_fresh: bool,
}

impl IncrementalRestore {
    /// Starts a restore that replaces the state `old`. It also frees whatever an earlier, `abandoned` restore has
    /// built.
    pub(super) fn new(old: State, abandoned: Option<Self>) -> Self {
        let (mut garbage, mut old_queues) = (Garbage::default(), Vec::new());
        if let Some(abandoned) = abandoned {
            (garbage, old_queues) = (abandoned.garbage, abandoned.old_queues);
            garbage.add(abandoned.last.letters);
            garbage.add(abandoned.last.moved_to);
            garbage.add(abandoned.limits);
            abandoned.ids.into_iter().for_each(|it| it.finish().discard(&mut garbage));
            old_queues.push(abandoned.new.discard(&mut garbage));
        }
        let new = old.empty_with_same_limits(IdScope::default());
        old_queues.push(old.discard(&mut garbage));
        let (counts, limits, last) = Default::default();
        Self {
            garbage,
            old_queues,
            new,
            stage: Stage::Free,
            position: 0,
            counts,
            limits,
            last,
            ids: None,
        }
    }

    /// Continues the restore for about `steps_max` steps. Returns its progress and the number of steps taken.
    pub(super) fn read_piece(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<(RestoreProgress, usize), RestoreError> {
        let mut reader = SnapshotReader::at_offset(bytes, self.position);
        let (mut steps, mut progress) = (0, RestoreProgress::Paused);
        while steps < steps_max && progress == RestoreProgress::Paused {
            match self.step(&mut reader, is_end, steps_max - steps)? {
                Some(taken) => steps += taken,
                None => progress = RestoreProgress::NeedsBytes,
            }
            if let Stage::Done = self.stage {
                progress = RestoreProgress::Done;
            }
        }
        (self.position, *bytes) = (reader.position(), reader.rest());
        // Discard the recorded changes to the set of live log entries: after a restore the caller asks for the whole
        // set.
        self.new.messages.take_body_changes(&mut BodyChanges::default());
        self.new.messages.work.take_work();
        Ok((progress, steps))
    }

    pub(super) fn finish(self) -> State {
        self.new
    }

    /// Performs one restore step, or up to `steps_max` cheap ones. Returns the number of steps, or `None` if more input
    /// is needed.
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
            Stage::Head => reader.try_read(is_end, |it| new.read_header(it))?.map(|read| {
                *counts = read;
                Stage::Queues
            }),
            Stage::Queues if counts.queues == 0 => Some(Stage::Limits(QueueId(0))),
            Stage::Queues => {
                let Some(head) = reader.try_read(is_end, |it| new.read_queue(it))? else {
                    return Ok(None);
                };
                self.limits.push_back(new.add_restored_queue(head));
                last.chains.push((NO_SLOT, NO_SLOT));
                counts.queues -= 1;
                return Ok(Some(RESTORE_STEPS_PER_QUEUE + reader.steps_since(start)));
            }
            Stage::Limits(queue) => Some(match self.limits.pop_front() {
                Some(retention) => {
                    new.restore_limits(reader, queue, retention)?;
                    Stage::Limits(QueueId(queue.0 + 1))
                }
                None => Stage::MessageCount,
            }),
            Stage::MessageCount => {
                new.messages.set_restoring(true);
                let max = u64::from(u32::MAX) - 1;
                reader
                    .try_read(is_end, |it| it.number(max, "the number of messages"))?
                    .map(Stage::Messages)
            }
            Stage::Messages(0) => {
                last.finish_entry(reader)?;
                new.messages.set_restoring(false);
                new.dedup.sends_since_forgetting = counts.sends_since_forgetting;
                self.garbage.add(core::mem::take(&mut last.moved_to));
                self.ids = TablePlan::for_len(new.messages.used_slot_count() as usize);
                Some(if self.ids.is_some() { Stage::PlanIds(0) } else { Stage::Ids(0) })
            }
            Stage::PlanIds(first) => return Ok(Some(self.plan_ids(first, steps_max))),
            // Reading a message changes the state, so wait until all its bytes have arrived.
            Stage::Messages(_) if !is_end && reader.rest().len() < MESSAGE_BYTES_MAX => None,
            Stage::Messages(left) => {
                new.read_message(reader, last)?;
                Some(Stage::Messages(left - 1))
            }
            Stage::Ids(_) if !self.garbage.is_empty() => {
                return Ok(Some(self.garbage.drop_some(steps_max)));
            }
            Stage::Ids(first) => {
                let count = (new.messages.used_slot_count() as u32 - first)
                    .min(PREFETCH_MAX.min(steps_max) as u32);
                let is_new = new.dedup.insert_restored_ids(
                    &new.messages,
                    &new.dropped,
                    first..first + count,
                );
                reader.check(is_new, "duplicate message id")?;
                self.stage = if count > 0 {
                    Stage::Ids(first + count)
                } else {
                    Stage::Link(LinkProgress::default())
                };
                return Ok(Some(count as usize));
            }
            Stage::Link(at) if at.queue.index() == new.queues.id_count() => Some(Stage::Records),
            Stage::Link(at) => Some(Stage::Link(new.link_next_message(reader, last, at)?)),
            Stage::Records => self.read_next_record(reader, is_end)?,
            Stage::Done => Some(Stage::Done),
        };
        Ok(next.map(|next| {
            self.stage = next;
            reader.steps_since(start)
        }))
    }

    fn plan_ids(&mut self, first: Slot, steps_max: usize) -> usize {
        let (plan, messages) = (self.ids.as_mut().expect("set with the stage"), &self.new.messages);
        let count = (messages.used_slot_count() as usize - first as usize).min(steps_max);
        if count > 0 {
            let slots = (first..first + count as Slot).filter(|it| messages.copy_of(*it).is_none());
            slots.for_each(|slot| plan.count(messages.key(slot).hash()));
            self.stage = Stage::PlanIds(first + count as Slot);
            return count;
        }
        if let Some(len) = plan.allocate_next() {
            return 1 + len / BUCKETS_CLEARED_PER_STEP;
        }
        self.new.dedup.set_table(self.ids.take().expect("seen above").finish());
        self.stage = Stage::Ids(0);
        1
    }

    /// Frees the old state before anything of the new is built, so that memory never holds both.
    fn free(&mut self, steps_max: usize) -> usize {
        if !self.garbage.is_empty() {
            return self.garbage.drop_some(steps_max);
        }
        match self.old_queues.last_mut().map(Vec::pop) {
            Some(Some(queue)) => queue.discard(&mut self.garbage),
            Some(None) => drop(self.old_queues.pop()),
            None => self.stage = Stage::Head,
        }
        RESTORE_STEPS_PER_QUEUE
    }

    fn read_next_record(
        &mut self,
        reader: &mut SnapshotReader<'_>,
        is_end: bool,
    ) -> Result<Option<Stage>, RestoreError> {
        let Self { new, counts, .. } = self;
        let (left, read) = if counts.keys > 0 {
            (&mut counts.keys, reader.try_read(is_end, |it| new.read_key(it))?)
        } else if counts.calls > 0 {
            (&mut counts.calls, reader.try_read(is_end, |it| read_record(it, &mut new.calls.done))?)
        } else if counts.receives > 0 {
            let read = reader.try_read(is_end, |it| read_record(it, &mut new.calls.receives))?;
            (&mut counts.receives, read)
        } else if counts.subscriptions > 0 {
            (&mut counts.subscriptions, reader.try_read(is_end, |it| new.read_subscription(it))?)
        } else if counts.schedules > 0 {
            (&mut counts.schedules, reader.try_read(is_end, |it| new.read_schedule(it))?)
        } else if counts.id_ranges > 0 {
            (&mut counts.id_ranges, reader.try_read(is_end, |it| new.read_id_range(it))?)
        } else if counts.debts > 0 {
            (&mut counts.debts, reader.try_read(is_end, |it| new.read_debt(it))?)
        } else if counts.overrides > 0 {
            (&mut counts.overrides, reader.try_read(is_end, |it| new.read_override(it))?)
        } else {
            return Ok(Some(Stage::Done));
        };
        *left -= u64::from(read.is_some());
        Ok(read.map(|()| Stage::Records))
    }
}

impl State {
    /// Appends a queue's next message or dead letter, or finishes the queue.
    fn link_next_message(
        &mut self,
        reader: &SnapshotReader<'_>,
        last: &mut PreviousMessage,
        mut at: LinkProgress,
    ) -> Result<LinkProgress, RestoreError> {
        let Self { messages, queues, .. } = self;
        let (queue, (other, _)) = (&mut queues[at.queue], &mut last.chains[at.queue.index()]);
        let letter = last.letters.first_entry().filter(|letter| {
            let (id, place) = *letter.key();
            id == at.queue && (*other == NO_SLOT || place <= messages.queue_position(*other))
        });
        let slot = match letter {
            Some(letter) => {
                queue.has_dead_letters = true;
                letter.remove()
            }
            None if *other == NO_SLOT => {
                self.finish_queue(reader, at.queue)?;
                return Ok(LinkProgress {
                    queue: QueueId(at.queue.0 + 1),
                    ..LinkProgress::default()
                });
            }
            None => {
                let next = core::mem::replace(&mut messages[*other].next, NO_SLOT);
                core::mem::replace(other, next)
            }
        };
        let (place, arrival) = (messages.queue_position(slot), messages.enqueued_at(slot));
        let in_order = at.last.is_none_or(|(before, at)| before < place && at <= arrival);
        at.last = Some((place, arrival));
        // Below cluster level 7 there are no delays or groups, so the messages that were never delivered must all be
        // available, and at the end of the queue.
        let message = &messages[slot];
        at.has_fresh |= message.is_never_delivered();
        let is_placed = self.legacy.has_level(LEVEL_OPERATIONS)
            || !at.has_fresh
            || message.is_never_delivered() && message.state() == MessageState::Available;
        reader.check(
            in_order && is_placed && queue.push_restored(messages, slot),
            INCONSISTENT_MESSAGE_ERROR,
        )?;
        let tenants = queue.tenants_for(messages, slot);
        reader.check(
            tenants.is_none_or(|it| it.add_restored(messages, slot)),
            MISPLACED_TURN_ERROR,
        )?;
        if let Some(groups) = &mut queue.groups {
            let is_ready = groups.add_restored_message(messages, slot);
            if is_ready
                .ok_or_else(|| reader.damaged("the order of ready groups is inconsistent"))?
            {
                queue.aging.insert(messages.age_key(slot), slot);
            }
        }
        Ok(at)
    }
}
