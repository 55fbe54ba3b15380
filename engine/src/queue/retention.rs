//! Retention: queues drop messages that are too old, and their oldest messages when they are too full.
//!
//! Owns when messages are dropped. Limits apply to available messages: a leased or delayed message is neither counted
//! nor dropped until it returns. The oldest available message is due at once while its queue is over a size limit, and
//! otherwise when it reaches the age limit. Messages are dropped in order of due time, then of place, across all
//! queues. So the log alone determines the drops, even when more are due than one entry may drop.
//! Next: `age` for when a message's age begins, `machine` for the removal.
//!
//! One ordered set holds the limited queues, each under a lower bound of its due time. Receives do not update the set:
//! a stale bound is corrected when it is reached.

use super::garbage::Garbage;
use super::line::Line;
use super::machine::Queues;
use super::messages::SlotNo;
use super::protocol::command::Retention;
use super::protocol::outcome::Outcome;
use super::protocol::reply::Reply;
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::bounds::{CORRECTED_PER_STEP_MAX, DROPS_PER_ENTRY_MAX};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// When the oldest available message of a queue is to be dropped, and its place.
pub(super) type Due = (Hlc, Position);

/// The schedule of drops, with at most one item per queue.
#[derive(Debug)]
pub(super) struct Excess {
    due: BTreeSet<(Due, u32)>,
    /// Messages that this entry may still drop.
    budget: u32,
}

impl Excess {
    pub(super) fn new() -> Self {
        Self { due: BTreeSet::new(), budget: DROPS_PER_ENTRY_MAX.get() }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.due);
    }

    /// The earliest time at which a drop may be due.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Hlc> {
        self.due.first().map(|((at, _), _)| *at)
    }

    /// Resets the budget at the start of an entry.
    pub(super) fn renew_budget(&mut self) {
        DROPS_PER_ENTRY_MAX.note_if(self.budget == 0);
        self.budget = DROPS_PER_ENTRY_MAX.get();
    }
}

fn is_too_full(line: &Line) -> bool {
    let Retention { max_bytes, max_messages, .. } = *line.retention();
    let is_over = |max: Option<u64>, has: u64| max.is_some_and(|max| has > max);
    is_over(max_messages, line.available) || is_over(max_bytes, line.bytes)
}

impl Queues {
    /// Sets a queue's limits, creating the queue if needed.
    pub(super) fn configure(&mut self, queue: &str, retention: Retention) -> Reply {
        let is_missing = |name: &str| self.find_queue(name).is_none();
        if (is_missing(queue) || retention.dead_letter.as_deref().is_some_and(is_missing))
            && let Err(full) = self.admit_growth()
        {
            return Outcome::Full(full).wrapped();
        }
        let line = self.find_or_create_line(queue);
        let dead_letter =
            retention.dead_letter.as_deref().map(|name| self.find_or_create_line(name));
        self.set_limits(line, retention, dead_letter);
        self.revise(line);
        self.attach_room(line);
        Reply::Configured
    }

    /// Sets a queue's limits; `dead_letter` is the line that `retention` names.
    pub(super) fn set_limits(&mut self, line: u32, retention: Retention, dead_letter: Option<u32>) {
        if let Some(dead_letter) = dead_letter {
            self.lines[dead_letter as usize].references += 1;
        }
        if let Some(before) = self.lines[line as usize].dead_letter {
            self.release_line(before);
        }
        self.lines[line as usize].set_retention(retention, dead_letter);
        self.register(line, self.due(line));
    }

    /// When the oldest available message of a queue is due.
    fn due(&self, line: u32) -> Option<Due> {
        let line = &self.lines[line as usize];
        let first = line.first_available()?;
        if is_too_full(line) {
            return Some((Hlc::ZERO, self.messages.place(first)));
        }
        let max_age_millis = line.retention().max_age_millis?;
        let (since, place) = match self.has_calls {
            false => (self.messages.arrival(first), self.messages.place(first)),
            true if line.life.is_paused() => return None,
            true => line.longest_waiting(&self.messages)?.0.max(line.history.resumed),
        };
        // The place of the queue's first message orders equal times, and never falls.
        let kept = (self.timeline.ages_from(), self.messages.place(line.first()?));
        let (since, place) = if since < kept.0 { kept } else { (since, place) };
        Some((since.after_millis(max_age_millis), place))
    }

    /// The message that a queue loses when it is due. A grouped queue that is too full loses them in order, since it
    /// may have no ready group.
    fn next_to_drop(&self, line: u32) -> Option<SlotNo> {
        let line = &self.lines[line as usize];
        match !self.has_calls || line.groups.is_some() && is_too_full(line) {
            true => line.first_available(),
            false => line.longest_waiting(&self.messages).map(|(_, number)| number),
        }
    }

    fn register(&mut self, number: u32, due: Option<Due>) {
        let line = &mut self.lines[number as usize];
        let before = core::mem::replace(&mut line.due, due);
        if let Some(before) = before {
            self.excess.due.remove(&(before, number));
        }
        if let Some(due) = due {
            self.excess.due.insert((due, number));
        }
    }

    /// Reschedules a queue after a message became available, which can make a drop due earlier.
    #[inline]
    pub(super) fn schedule_drop(&mut self, line: u32) {
        if self.lines[line as usize].drops_excess() {
            self.schedule_drop_of(line);
        }
    }

    fn schedule_drop_of(&mut self, line: u32) {
        let due = self.due(line);
        let known = self.lines[line as usize].due;
        if due.is_some_and(|due| known.is_none_or(|known| due < known)) {
            self.register(line, due);
        }
    }

    /// Corrects a slice of the stale bounds that the drops of an entry at `now` would meet. Returns whether none is left.
    #[inline]
    pub(super) fn correct_stale(&mut self, now: Hlc) -> bool {
        self.excess.next_deadline().is_none_or(|at| at > now) || self.correct_due(now)
    }

    fn correct_due(&mut self, now: Hlc) -> bool {
        let (mut exact, mut stale) = (0, Vec::new());
        let is_due = |at| at <= now && !self.timeline.holds_back(at);
        for &(known, line) in self.excess.due.iter().take_while(|(known, _)| is_due(known.0)) {
            match self.due(line) == Some(known) {
                true => exact += 1,
                false => stale.push(line),
            }
            if exact == DROPS_PER_ENTRY_MAX.get() || stale.len() == CORRECTED_PER_STEP_MAX.get() {
                break;
            }
        }
        let ration = u64::from(DROPS_PER_ENTRY_MAX.get()) + CORRECTED_PER_STEP_MAX.get() as u64;
        self.messages.work.charge_rationed(u64::from(exact) + stale.len() as u64, ration);
        stale.iter().for_each(|line| self.register(*line, self.due(*line)));
        !CORRECTED_PER_STEP_MAX.is_reached_by(stale.len())
    }

    /// Drops due messages, within this entry's budget.
    #[inline]
    pub(super) fn drop_excess(&mut self, now: Hlc) {
        if self.excess.next_deadline().is_some_and(|at| at <= now) {
            self.drop_due(now);
        }
    }

    fn drop_due(&mut self, now: Hlc) {
        // For the bounds that this very step has made stale.
        self.messages.work.allow(1);
        while self.excess.budget > 0
            && let Some(&(known, line)) = self.excess.due.first()
            && known.0 <= now
            && !self.timeline.holds_back(known.0)
        {
            self.messages.work.charge(1);
            let due = self.due(line);
            assert!(due.is_none_or(|due| due >= known), "nothing is due unnoticed");
            if due == Some(known) {
                self.excess.budget -= 1;
                self.lines[line as usize].dropped_total += 1;
                let number = self.next_to_drop(line).expect("the message that is due");
                self.remove_message(number);
                self.messages.work.allow(1);
            }
            self.register(line, self.due(line));
        }
    }

    /// Checks that every queue is scheduled no later than its next drop.
    pub(super) fn check_excess(&self) {
        for (number, line) in (0..).zip(&self.lines) {
            let is_noticed = match (self.due(number), line.due) {
                (Some(due), Some(known)) => known <= due,
                (Some(_), None) => false,
                (None, Some(_) | None) => true,
            };
            assert!(is_noticed, "nothing_is_due_unnoticed");
            let is_known = line.due.is_none_or(|due| self.excess.due.contains(&(due, number)));
            assert!(is_known, "nothing_is_due_unnoticed");
        }
    }
}
