//! The queues by name: how they are found, created, changed and deleted.
//!
//! Owns the numbers of lines, which are reused. A deleted queue stays as an empty *tombstone* while another queue sends
//! its dead letters there, or a dead letter that was sent to it or failed in it waits elsewhere: both hold its number.
//! Clients never see a tombstone. Next: `line` for a queue's messages, `redrive` for the other timer of a queue.

use super::garbage::Garbage;
use super::life::Life;
use super::line::{Line, watch_key};
use super::machine::Queues;
use super::messages::{NO_LINE, SlotNo};
use super::order::{is_room, room_of};
use super::protocol::command::Retention;
use super::protocol::operation::QueueSettings;
use super::protocol::outcome::{Outcome, Refusal};
use super::table::Table;
use crate::hlc::Hlc;
use crate::limits::bounds::{ENDINGS_PER_ENTRY_MAX, FREED_PER_STEP_MAX};
use crate::timekeeping::Timeline;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

/// An unused queue with messages costs an entry at most this often.
const LOOK_AGAIN_MILLIS_MIN: u64 = 1_000;

/// When a queue is due, a serial number that orders equal times on every node alike, and the queue's line.
pub(super) type Timer = (Hlc, u64, u32);

/// What is known of the lines beside themselves. Only `serial_last` is replicated state; the rest is derived.
#[derive(Default, Debug)]
pub(super) struct Catalog {
    /// Line numbers by the hash of the name.
    by_key: Table<u32>,
    /// Caches the line of the latest send; lookups try it first. Never a tombstone.
    last: u32,
    /// Numbers of lines that are not in use.
    free: BTreeSet<u32>,
    /// Tombstones that may have lost their last reference in this step.
    unreferenced: Vec<u32>,
    /// The lines of queues and of waiting rooms by their names, so that a list need not pass the others.
    queues: BTreeMap<Arc<str>, u32>,
    rooms: BTreeMap<Arc<str>, u32>,
    /// The named destinations of running redrives, each with the line that the messages come from.
    destinations: BTreeSet<(String, u32)>,
    /// Queues that have a share.
    pub(super) shares: u64,
    /// The last revision or id of a redrive.
    pub(super) serial_last: u64,
    endings: BTreeSet<Timer>,
    pub(super) redrives: BTreeSet<Timer>,
}

impl Catalog {
    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial_last += 1;
        self.serial_last
    }

    /// The lines of the queues whose names are greater than `after`, in the order of their names.
    pub(super) fn listed_after(
        &self,
        after: Option<&str>,
        with_rooms: bool,
    ) -> impl Iterator<Item = u32> {
        let later = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut queues = self.queues.range::<str, _>(later).peekable();
        let mut rooms =
            self.rooms.range::<str, _>(later).take_while(move |_| with_rooms).peekable();
        core::iter::from_fn(move || {
            let room = rooms.next_if(|room| queues.peek().is_none_or(|queue| room < queue));
            room.or_else(|| queues.next()).map(|(_, line)| *line)
        })
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.by_key.discard(garbage);
        garbage.add(self.queues);
        garbage.add(self.rooms);
        garbage.add(self.destinations);
        garbage.add(self.free);
        garbage.add(self.endings);
        garbage.add(self.redrives);
    }

    /// When the next unused queue ends, or the next redrive goes on.
    #[inline]
    pub(super) fn next_deadline(&self, timeline: &Timeline) -> Option<Hlc> {
        let ending = self.endings.first().filter(|timer| !timeline.holds_back(timer.0));
        ending.into_iter().chain(self.redrives.first()).map(|timer| timer.0).min()
    }
}

/// The timers of a line, for its ending and for its redrive.
fn timers(life: &Life, line: u32) -> [Option<Timer>; 2] {
    let redrive = life.redrive_at.zip(life.redrives.first());
    [life.ends_at.map(|at| (at, life.revision, line)), redrive.map(|(at, it)| (at, it.id, line))]
}

impl Queues {
    /// Queues that exist.
    #[must_use]
    pub fn queue_count(&self) -> u64 {
        self.catalog.queues.len() as u64
    }

    /// The line of this name, which may be a tombstone.
    #[inline]
    pub(super) fn find_line(&self, name: &str) -> Option<u32> {
        // Receives and acknowledgements usually name the queue of the latest send.
        let last = self.lines.get(self.catalog.last as usize);
        if last.is_some_and(|line| *line.name == *name) {
            return Some(self.catalog.last);
        }
        let is_it = |line: &u32| *self.lines[*line as usize].name == *name;
        self.catalog.by_key.find(watch_key(name), is_it).copied()
    }

    /// The line of a queue that exists.
    pub(super) fn find_queue(&self, name: &str) -> Option<u32> {
        self.find_line(name).filter(|line| !self.lines[*line as usize].life.is_deleted)
    }

    /// Finds or creates the target line of a send; `name` is UTF-8.
    #[inline]
    pub(super) fn line_of_send(&mut self, name: &[u8]) -> u32 {
        // Sends come in runs to one queue.
        let last = self.lines.get(self.catalog.last as usize);
        if last.is_none_or(|line| line.name.as_bytes() != name) {
            let name = core::str::from_utf8(name).expect("parsing checked UTF-8");
            self.catalog.last = self.find_or_create_line(name);
        }
        self.catalog.last
    }

    pub(super) fn find_or_create_line(&mut self, name: &str) -> u32 {
        let number = self.find_line(name).unwrap_or_else(|| self.add_tombstone(name));
        self.revive(number);
        number
    }

    fn add_tombstone(&mut self, name: &str) -> u32 {
        let line = Line::tombstone(name.into(), self.keys.mask(name));
        let end = u32::try_from(self.lines.len()).expect("fewer than 2^32 queues");
        let number = self.catalog.free.pop_first().unwrap_or(end);
        let lines = &self.lines;
        self.catalog.by_key.insert(line.key, number, |line| lines[*line as usize].key);
        self.lines_by_name.insert(line.name.clone(), number);
        match self.lines.get_mut(number as usize) {
            Some(free) => **free = line,
            None => self.lines.push(line.into()),
        }
        number
    }

    /// Turns a tombstone into a new queue; leaves a queue as it is.
    pub(super) fn revive(&mut self, line: u32) {
        if self.lines[line as usize].life.is_deleted {
            let created = if self.has_operations { self.now } else { Hlc::ZERO };
            self.change_life(line, |life| {
                *life = Life { created, modified: created, ..Life::default() };
            });
            if self.has_calls {
                self.lines[line as usize].history.created = self.index;
            }
        }
    }

    /// Changes a queue's life, and all that is derived from it.
    pub(super) fn change_life(&mut self, number: u32, change: impl FnOnce(&mut Life)) {
        let (Line { name, life, groups, .. }, catalog) =
            (&mut *self.lines[number as usize], &mut self.catalog);
        self.accounts.mark(number);
        let destination = |life: &Life| Some((life.running_redrive()?.to.clone()?, number));
        let (before, was_deleted) = (timers(life, number), life.is_deleted);
        if let Some(destination) = destination(life) {
            catalog.destinations.remove(&destination);
        }
        change(life);
        catalog.destinations.extend(destination(life));
        if life.is_deleted != was_deleted {
            let listed = if is_room(name) { &mut catalog.rooms } else { &mut catalog.queues };
            match life.is_deleted {
                true => listed.remove(name),
                false => listed.insert(name.clone(), number),
            };
        }
        let sets = [&mut catalog.endings, &mut catalog.redrives];
        for ((set, before), after) in sets.into_iter().zip(before).zip(timers(life, number)) {
            if let Some(before) = before {
                set.remove(&before);
            }
            set.extend(after);
        }
        if life.is_deleted {
            catalog.last = NO_LINE;
        }
        if life.is_grouped() != groups.is_some() {
            *groups = life.is_grouped().then(Box::default);
        }
    }

    fn set_share(&mut self, line: u32, share_bytes: Option<u64>) {
        let share = &mut self.lines[line as usize].history.share_bytes;
        self.catalog.shares -= u64::from(share.is_some());
        self.catalog.shares += u64::from(share_bytes.is_some());
        *share = share_bytes;
    }

    /// Replaces a queue's settings. Its share stays unless they have one or `clears_share`: older clients know of none.
    pub(super) fn update(
        &mut self,
        number: u32,
        mut settings: QueueSettings,
        clears_share: bool,
    ) -> Result<Outcome, Refusal> {
        let line = &self.lines[number as usize];
        if settings.grouped != line.life.is_grouped() && !self.is_empty(number) {
            return Err(Refusal::NotEmpty);
        }
        let (was_paused, available) = (line.life.is_paused(), line.available);
        let retention = core::mem::take(&mut settings.retention);
        // A deleted dead-letter queue does not come back because some other setting changes.
        let dead_letter = match retention.dead_letter == line.retention().dead_letter {
            true => line.dead_letter,
            false => retention.dead_letter.as_deref().map(|name| self.find_or_create_line(name)),
        };
        if self.has_calls && was_paused && !settings.paused {
            self.lines[number as usize].history.resumed = (self.now, self.place_next);
        }
        if clears_share || settings.share_bytes.is_some() {
            self.set_share(number, settings.share_bytes.take());
        }
        self.set_limits(number, retention, dead_letter);
        self.change_life(number, |life| life.settings = Some(Arc::new(settings)));
        self.revise(number);
        self.schedule_drop(number);
        if was_paused && available > 0 {
            self.wake(number);
            self.lines[number as usize].woken = available;
        }
        Ok(Outcome::Done)
    }

    /// Notes that a queue's settings have changed.
    pub(super) fn revise(&mut self, line: u32) {
        if self.has_operations {
            let (revision, now) = (self.catalog.next_serial(), self.now);
            self.change_life(line, |life| (life.revision, life.modified) = (revision, now));
            self.postpone_ending(line);
        }
    }

    /// Notes that a queue is in use.
    #[inline]
    pub(super) fn touch(&mut self, line: u32) {
        if self.lines[line as usize].life.ends_at.is_some() {
            self.postpone_ending(line);
        }
    }

    /// Notes that a receiver has settled a message, and so may be about to ask for the next.
    #[inline]
    pub(super) fn touch_by_settling(&mut self, number: SlotNo) {
        if self.has_calls {
            self.touch(self.messages[number].queue);
        }
    }

    #[cold]
    fn postpone_ending(&mut self, line: u32) {
        let life = &self.lines[line as usize].life;
        let ends_at = life.unused_millis_max().map(|millis| self.now.after_millis(millis));
        if ends_at != life.ends_at {
            self.change_life(line, |life| life.ends_at = ends_at);
        }
    }

    /// Deletes the queues that have been unused for their time, and are empty and not needed.
    pub(super) fn end_unused(&mut self) {
        let mut count = 0;
        while let Some(&(due, _, line)) = self.catalog.endings.first().filter(|it| it.0 <= self.now)
            && !self.timeline.holds_back(due)
            && !ENDINGS_PER_ENTRY_MAX.is_reached_by(count)
        {
            self.messages.work.charge_rationed(1, u64::from(count < ENDINGS_PER_ENTRY_MAX.get()));
            count += 1;
            let millis = self.lines[line as usize].life.unused_millis_max().unwrap_or(0);
            let earliest = self.timeline.ages_from().after_millis(millis);
            if self.timeline.ages_from() != Hlc::ZERO && earliest > self.now {
                self.change_life(line, |life| life.ends_at = Some(earliest));
            } else if self.is_empty(line) && !(self.has_calls && self.is_needed(line)) {
                self.delete_queue(line);
            } else {
                let ends_at = self.now.after_millis(millis.max(LOOK_AGAIN_MILLIS_MIN));
                self.change_life(line, |life| life.ends_at = Some(ends_at));
            }
        }
    }

    /// Whether the entry at `log_time` looks at an unused queue whose number somebody holds.
    pub(super) fn is_ending_referenced(&self, log_time: Hlc) -> bool {
        let due = self.catalog.endings.iter().take_while(|timer| timer.0 <= log_time);
        due.take(ENDINGS_PER_ENTRY_MAX.get()).any(|it| self.lines[it.2 as usize].references > 0)
    }

    /// Whether a queue is paused, or messages may come to it from another: as dead letters, or by a redrive. Without
    /// it they would have nowhere to go, or would bring it back without its settings.
    fn is_needed(&self, number: u32) -> bool {
        let line = &self.lines[number as usize];
        let room = self.find_queue(&room_of(&line.name)).map(|room| &self.lines[room as usize]);
        let by_its_room = u64::from(room.is_some_and(|room| room.dead_letter == Some(number)));
        let redrive = self.catalog.destinations.range((String::from(&*line.name), 0)..).next();
        line.life.is_paused()
            || line.references > by_its_room
            || redrive.is_some_and(|(to, _)| **to == *line.name)
    }

    /// Whether neither a queue nor its waiting room has a message.
    fn is_empty(&self, line: u32) -> bool {
        let line = &self.lines[line as usize];
        line.len() == 0 && line.room.is_none_or(|room| self.lines[room as usize].len() == 0)
    }

    /// Turns a queue and its waiting room into tombstones. Returns the number of messages that they had.
    pub(super) fn delete_queue(&mut self, number: u32) -> u64 {
        let room = self.find_queue(&room_of(&self.lines[number as usize].name));
        let count = self.empty_line(number) + room.map_or(0, |room| self.delete_queue(room));
        self.set_limits(number, Retention::default(), None);
        self.set_share(number, None);
        self.end_keys(number);
        self.change_life(number, |life| *life = Life::deleted());
        let line = &mut self.lines[number as usize];
        if self.has_calls {
            self.deletions.note(&line.name, self.index);
        }
        if line.woken > 0 {
            self.woken.retain(|woken| *woken != number);
        }
        let (references, purged) = (line.references, line.purged);
        **line = Line::tombstone(line.name.clone(), line.mask);
        (line.references, line.purged) = (references, purged);
        self.catalog.unreferenced.push(number);
        count
    }

    /// Gives up a reference to a line.
    pub(super) fn release_line(&mut self, number: u32) {
        self.lines[number as usize].references -= 1;
        self.note_if_unneeded(number);
    }

    /// Notes a tombstone that has lost its last reference.
    pub(super) fn note_if_unneeded(&mut self, number: u32) {
        let line = &self.lines[number as usize];
        if line.life.is_deleted && !line.is_referenced() {
            self.catalog.unreferenced.push(number);
        }
    }

    /// Frees the tombstones that nothing refers to. Called after each step: within one, a dead letter that moves on gives
    /// its reference up and takes it again.
    #[inline]
    pub(super) fn free_tombstones(&mut self) {
        if !self.catalog.unreferenced.is_empty() {
            self.free_unreferenced();
        }
    }

    /// Whether the list of lines can be made shorter.
    #[inline]
    pub(super) fn ends_with_free_line(&self) -> bool {
        self.catalog.free.last().is_some_and(|last| *last as usize + 1 == self.lines.len())
    }

    #[cold]
    pub(super) fn free_unreferenced(&mut self) {
        let Self { lines, lines_by_name, catalog, keys, .. } = self;
        for number in catalog.unreferenced.drain(..) {
            let line = &mut lines[number as usize];
            if !line.is_referenced() && line.life.is_deleted && catalog.free.insert(number) {
                lines_by_name.remove(&line.name);
                let found = catalog.by_key.find_entry(line.key, |other| *other == number);
                found.expect("every line is in the table").remove();
                **line = Line::tombstone(Arc::default(), keys.mask(""));
            }
        }
        // The last queue to go may leave a million free lines before it.
        let mut popped = 0;
        while popped < FREED_PER_STEP_MAX.get() && self.ends_with_free_line() {
            self.catalog.free.pop_last();
            self.lines.pop();
            popped += 1;
        }
        self.messages.work.charge_rationed(popped as u64, FREED_PER_STEP_MAX.get() as u64);
        let lines = &mut self.lines;
        if lines.len() < lines.capacity() / 4 {
            lines.shrink_to_fit();
        }
    }

    /// Checks the names, timers and references of all lines. `references` counts the dead letters sent to each.
    pub(super) fn check_catalog(&self, mut references: Vec<u64>) {
        let Catalog { free, endings, redrives, .. } = &self.catalog;
        let named = self.lines_by_name.len();
        assert!(self.lines.len() == named + free.len(), "each_queue_has_one_name");
        let targets = self.lines.iter().filter_map(|line| line.dead_letter);
        targets.for_each(|line| references[line as usize] += 1);
        let (mut queues, mut timed) = (0, 0);
        for (name, number) in &self.lines_by_name {
            let line = &self.lines[*number as usize];
            assert!(self.find_line(name) == Some(*number), "each_queue_has_one_name");
            assert!(line.references == references[*number as usize], "references_are_counted");
            assert!(line.fits_its_life(), "tombstones_are_empty_and_needed");
            queues += u64::from(!line.life.is_deleted && !is_room(name));
            for (set, timer) in [endings, redrives].into_iter().zip(timers(&line.life, *number)) {
                assert!(timer.is_none_or(|timer| set.contains(&timer)), "timers_are_set");
                timed += usize::from(timer.is_some());
            }
        }
        assert!(free.iter().all(|line| references[*line as usize] == 0), "references_are_counted");
        assert!(timed == endings.len() + redrives.len(), "timers_are_set");
        assert!(queues == self.queue_count(), "counts_agree");
        let lines = self.lines_by_name.values().copied();
        let existing = lines.filter(|line| !self.lines[*line as usize].life.is_deleted);
        assert!(existing.eq(self.catalog.listed_after(None, true)), "each_queue_has_one_name");
    }
}
