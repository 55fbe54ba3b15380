//! The rules on deadlines that no delivery shows.

use super::facts::Fact;
use super::queue::{Arrival, Queue};

/// No stall fits between two sends that are both answered within this time.
const PROMPT_MS: u64 = 500;

impl Queue<'_> {
    /// A date stays as it was sent. Only a wrong clock can make a far one due.
    pub(super) fn check_dates(&self) -> Result<(), String> {
        for (sent, fact) in self.facts_of(self.name) {
            // At level 10, a correction of the clock moves dates.
            let may_move =
                self.conditions.may_be_at_level_10(sent.from) && !self.conditions.clocks.is_empty();
            if let Fact::Dated { sent_ms, stored_ms } = *fact
                && !may_move
                && stored_ms.map_or(self.conditions.clocks.is_empty(), |it| it != sent_ms)
            {
                return Err(format!("moved: the date {sent_ms} has become {stored_ms:?}"));
            }
        }
        Ok(())
    }

    /// All outages together postpone an age limit by one grace period of uptime, which is as long as the limit. It is
    /// checked where nobody receives, since a lease postpones it too.
    pub(super) fn check_age_limit(&self, arrivals: &[Arrival]) -> Result<(), String> {
        let is_plain = self.settings().count() == 1
            && !self.has(|it| matches!(it, Fact::Polled { .. }))
            && self.conditions.clocks.is_empty()
            && !self.conditions.may_stall_unseen;
        let Some(age_ms) = self.first_limits().max_age_ms.filter(|_| is_plain) else {
            return Ok(());
        };
        let sends = Vec::from_iter(arrivals.iter().map(|it| it.send.span));
        // A quick change of leader may hide between prompt sends, so only half of that time counts.
        let uptime_ms = |from: u64, to: u64| {
            let pairs = sends.windows(2).filter(|it| from <= it[0].from && it[1].to <= to);
            let prompt = pairs.filter(|it| it[1].to - it[0].from <= PROMPT_MS);
            prompt.map(|it| it[1].from - it[0].from).sum::<u64>() / 2
        };
        for (counted, fact) in self.facts_of(self.name) {
            let Fact::Counted { held, .. } = *fact else { continue };
            let may_stay = sends.iter().filter(|it| {
                let due = it.to.saturating_add(age_ms + self.conditions.tolerance_ms(counted.to));
                // At level 10, each outage begins the grace period anew.
                let due = due.max(self.conditions.level_11_from_ms);
                it.from <= counted.to && uptime_ms(due, counted.from) <= age_ms
            });
            let max = may_stay.count() as u64;
            if held > max {
                return Err(format!(
                    "overdue: {held} messages at {} ms, and the age limit leaves at most {max}",
                    counted.from
                ));
            }
        }
        Ok(())
    }
}
