//! Redrives: dead letters move back to their queues, or on to another.
//!
//! Owns the pace. Each entry continues at most one redrive, the one that has been due longest, before the entry's
//! commands run. Next: `dead_letters` for the move and its places.

use super::line::Line;
use super::machine::Queues;
use super::messages::{At, Letter, SlotNo};
use super::order::is_room;
use super::protocol::outcome::{Redrive, RedriveState, Refusal, Skipped};
use crate::hlc::Hlc;
use crate::limits::bounds::{MOVES_PER_ENTRY_MAX, REDRIVES_MAX};
use alloc::string::String;
use alloc::vec::Vec;

impl Queues {
    pub(super) fn start_redrive(
        &mut self,
        line: u32,
        to: Option<String>,
        per_second: Option<u32>,
    ) -> Result<Redrive, Refusal> {
        if self.lines[line as usize].life.redrive_at.is_some() {
            return Err(Refusal::RedriveRunning);
        }
        if to.as_ref().is_some_and(|to| self.destination(line, self.find_line(to)).is_none()) {
            return Err(Refusal::NoDestination);
        }
        let (id, started) = (self.catalog.next_serial(), self.now);
        let (total, state) = (self.lines[line as usize].available, RedriveState::Running);
        let redrive = Redrive { id, to, per_second, started, total, moved: 0, state };
        self.change_life(line, |life| {
            life.redrives.truncate(REDRIVES_MAX.cap(life.redrives.len() + 1) - 1);
            life.redrives.insert(0, redrive.clone());
            life.redrive_at = Some(started);
        });
        if self.has_calls {
            let Line { life, history, .. } = &mut *self.lines[line as usize];
            (history.redriven, history.skipped_last) = (self.index, None);
            history.skipped.retain(|it| life.redrives.iter().any(|kept| kept.id == it.redrive));
        }
        Ok(redrive)
    }

    pub(super) fn cancel_redrive(&mut self, line: u32, id: u64) -> Result<Redrive, Refusal> {
        let running = self.lines[line as usize].life.running_redrive();
        let running = running.filter(|running| running.id == id).ok_or(Refusal::NoRedrive)?;
        let redrive = Redrive { state: RedriveState::Cancelled, ..running.clone() };
        self.note_redrive(line, redrive.clone(), None);
        Ok(redrive)
    }

    /// Continues the redrive that has been due longest, if any.
    pub(super) fn continue_redrive(&mut self) {
        let due = self.catalog.redrives.first().filter(|timer| timer.0 <= self.now);
        let Some(&(_, _, line)) = due else { return };
        let mut redrive = self.lines[line as usize].life.redrives[0].clone();
        let mut budget = redrive.per_second.unwrap_or(u32::MAX).min(MOVES_PER_ENTRY_MAX.get());
        let named = redrive.to.as_deref().map(|to| self.find_line(to));
        let skipped = self.lines[line as usize].history.skipped.first();
        let mut skipped = skipped.filter(|it| it.redrive == redrive.id).map_or(0, |it| it.count);
        let mut upcoming = self.next_to_redrive(line, budget as usize + 1).into_iter();
        redrive.state = loop {
            let is_due = redrive.moved.saturating_add(skipped) < redrive.total;
            let Some(number) = upcoming.next().filter(|_| is_due) else {
                break if skipped == 0 { RedriveState::Completed } else { RedriveState::Failed };
            };
            if budget == 0 {
                MOVES_PER_ENTRY_MAX.note_if(redrive.per_second.is_none());
                break RedriveState::Running;
            }
            budget -= 1;
            let sent_to = self.sent_to(number, &self.messages[number]);
            let failed_in = self.messages.letter_at(At::Now, number).and_then(|it| it.source());
            let source = failed_in.or(sent_to);
            if let Some(to) = self.destination(line, named.unwrap_or(source)) {
                self.move_afresh(number, to, sent_to);
                redrive.moved += 1;
            } else if self.has_calls && named.is_none() {
                self.skip(line, redrive.id, number, source);
                skipped += 1;
            } else {
                break RedriveState::Failed;
            }
        };
        let next_at = self.now.after_millis(redrive.per_second.map_or(0, |_| 1_000));
        let next_at = (redrive.state == RedriveState::Running).then_some(next_at);
        self.note_redrive(line, redrive, next_at);
    }

    /// `to`, if messages of `from` can move there.
    fn destination(&self, from: u32, to: Option<u32>) -> Option<u32> {
        let line = &self.lines[to? as usize];
        to.filter(|to| *to != from && !line.life.is_deleted && !is_room(&line.name))
    }

    /// Moves an available message, which then counts as never delivered.
    fn move_afresh(&mut self, number: SlotNo, to: u32, sent_to: Option<u32>) {
        self.withhold(number);
        self.messages.change_extras(number, |extras| extras.first_delivered = Hlc::ZERO);
        let source = self.messages.letter_at(At::Now, number).and_then(|letter| letter.source());
        let letter = Letter::new(self.place_next, 0, self.now, sent_to).failed_in(source);
        self.move_withheld(number, to, letter);
    }

    /// Notes that a redrive leaves a message where it is, because the queue `source` is gone or there is none.
    fn skip(&mut self, line: u32, redrive: u64, number: SlotNo, source: Option<u32>) {
        let source = source.map(|source| &self.lines[source as usize]);
        let gone = source.filter(|it| it.life.is_deleted).map(|it| it.name.clone());
        let history = &mut self.lines[line as usize].history;
        if history.skipped.first().is_none_or(|it| it.redrive != redrive) {
            history.skipped.insert(0, Skipped::new(redrive));
        }
        let skipped = &mut history.skipped[0];
        skipped.count += 1;
        skipped.source = skipped.source.take().or_else(|| gone.as_deref().map(Into::into));
        history.skipped_last = Some(self.messages.place(number));
    }

    /// The first `count` available messages after the last that was skipped.
    fn next_to_redrive(&self, line: u32, count: usize) -> Vec<SlotNo> {
        let line = &self.lines[line as usize];
        let later = line.available_after(&self.messages, line.history.skipped_last);
        let found: Vec<_> = later.take(count).collect();
        self.messages.work.allow(found.len() as u64 + 1);
        found
    }

    fn note_redrive(&mut self, line: u32, redrive: Redrive, next_at: Option<Hlc>) {
        self.change_life(line, |life| (life.redrives[0], life.redrive_at) = (redrive, next_at));
    }
}
