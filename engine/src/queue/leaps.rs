//! What the queues spare after a large leap of log time.
//!
//! | | |
//! |---|---|
//! | drops for age, the end of unused queues | wait for the end of the hold; see `retention` and `catalog` |
//! | a lease that the leap has ended | does not drop its message; a dead letter can be redriven, and is made as usual |
//! | ids of messages and calls | are remembered for one more window |
//!
//! Senders' keys end with the leap: one that outlived its window would swallow a message.
//! Next: `timekeeping::Timeline` for what is known of the leap.

use super::holds::Hold;
use super::line::Line;
use super::machine::Queues;
use crate::hlc::Hlc;
use crate::ids::LeaseToken;
use crate::limits::bounds::QUEUES_SEARCHED_PER_TURN;

impl Queues {
    /// The time by which ids of messages and calls are forgotten.
    #[inline]
    pub(super) fn retry_time(&self) -> Hlc {
        self.timeline.retry_time(self.now, self.dedup.window_millis())
    }

    /// Ends a lease or delay whose time is over.
    pub(super) fn expire(&mut self, hold: Hold) {
        self.lapse(hold);
        let is_leapt = self.timeline.leap().is_some_and(|leap| hold.until <= leap.to);
        let line = &self.lines[self.messages[hold.slot].queue as usize];
        if is_leapt && hold.token != LeaseToken::ZERO && line.dead_letter.is_none() {
            self.make_available(hold.slot);
        } else {
            self.end_delivery(self.now, hold.slot);
        }
    }

    /// See [`StateMachine::is_holding_back`](crate::state_machine::StateMachine::is_holding_back).
    pub(super) fn search_held_back(&self, part: usize) -> Option<bool> {
        let (leap, count) = (self.timeline.hold()?, QUEUES_SEARCHED_PER_TURN.get());
        let start = part.checked_mul(count).filter(|start| *start < self.lines.len())?;
        let end = start + QUEUES_SEARCHED_PER_TURN.cap(self.lines.len() - start);
        Some((start..end).any(|line| self.has_aged_before(&self.lines[line], leap.to)))
    }

    /// The queues that a hold would protect now. Looks at all, so it is not for a running node.
    pub(crate) fn expiring_count(&self) -> usize {
        let is_expiring = |line: &usize| self.has_aged_before(&self.lines[*line], Hlc(u64::MAX));
        (0..self.lines.len()).filter(is_expiring).count()
    }

    /// Whether a message's age, or the time for which its queue is unused, began before `stamp` and has a limit.
    fn has_aged_before(&self, line: &Line, stamp: Hlc) -> bool {
        let first = line.first().filter(|_| line.retention().max_age_millis.is_some());
        let unused = line.life.ends_at.zip(line.life.unused_millis_max());
        first.is_some_and(|first| self.messages.arrival(first) < stamp)
            || unused.is_some_and(|(ends_at, millis)| ends_at < stamp.after_millis(millis))
    }
}
