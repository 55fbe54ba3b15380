//! Redrives: dead letters move back to their queues, or on to another.
//!
//! Owns the pace. Each entry continues at most one redrive, the one that has been due longest, before the entry's
//! commands run. Next: `dead_letters` for the move and its places.

use super::machine::Queues;
use super::messages::SlotNo;
use super::order::is_room;
use super::protocol::outcome::{Redrive, RedriveState, Refusal};
use crate::hlc::Hlc;
use crate::limits;
use alloc::string::String;

/// The redrives that a queue remembers.
const REDRIVES_MAX: usize = 10;
/// The most messages that one entry moves.
const MOVES_PER_ENTRY_MAX: u32 = limits::MESSAGES_PER_RECEIVE_MAX as u32;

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
            life.redrives.truncate(REDRIVES_MAX - 1);
            life.redrives.insert(0, redrive.clone());
            life.redrive_at = Some(started);
        });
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
        let mut budget = redrive.per_second.unwrap_or(u32::MAX).min(MOVES_PER_ENTRY_MAX);
        let named = redrive.to.as_deref().map(|to| self.find_line(to));
        redrive.state = loop {
            let next = self.lines[line as usize].first_available();
            let Some(number) = next.filter(|_| redrive.moved < redrive.total) else {
                break RedriveState::Completed;
            };
            if budget == 0 {
                break RedriveState::Running;
            }
            let sent_to = self.sent_to(number, &self.messages[number]);
            let Some(to) = self.destination(line, named.unwrap_or(sent_to)) else {
                break RedriveState::Failed;
            };
            self.move_afresh(number, to, sent_to);
            (budget, redrive.moved) = (budget - 1, redrive.moved + 1);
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
        self.move_withheld(self.now, number, to, 0, sent_to);
    }

    fn note_redrive(&mut self, line: u32, redrive: Redrive, next_at: Option<Hlc>) {
        self.change_life(line, |life| (life.redrives[0], life.redrive_at) = (redrive, next_at));
    }
}
