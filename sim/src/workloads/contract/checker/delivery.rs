//! The rules on deliveries: how many, when, and to how many consumers at a time.

use super::facts::{Conditions, End, Fact, Span};
use super::queue::{Arrival, Delivery, Queue, Send};

/// A longer jump of the clock suspends expiry.
const JUMP_MS_MAX: u64 = 900_000;

impl Delivery {
    /// Whether both consumers certainly had their leases at one time.
    pub(super) fn overlaps(&self, other: &Self, conditions: &Conditions<'_>) -> bool {
        let held_until = |it: &Self| {
            let end = it.receive.from + it.lease_ms;
            end.saturating_sub(conditions.early_ms(it.receive.from, end)).min(it.settled_ms)
        };
        self.receive.to.max(other.receive.to) < held_until(self).min(held_until(other))
    }
}

impl Queue<'_> {
    /// Whether log time may not have reached `deadline` at `now`.
    fn may_lag_behind(&self, deadline: u64, now: u64) -> bool {
        let follows_outage = self.conditions.outages.iter().any(|it| it.from < now);
        self.conditions.expects_leap_second && follows_outage && now - deadline <= 1_000
    }

    pub(super) fn check_deliveries(&self, arrival: &Arrival) -> Result<(), String> {
        let Arrival { send: Send { message, span: sent, .. }, copies_max, stored_until, .. } =
            *arrival;
        let all = self.deliveries_of(&message);
        let acknowledged = all.iter().filter(|it| it.end == End::Acknowledged).count();
        if acknowledged > copies_max || copies_max == 0 && !all.is_empty() {
            return Err(format!(
                "duplicated: acknowledged {acknowledged} times, of at most {copies_max} copies"
            ));
        }
        let conditions = &self.conditions;
        // Moving a message to another queue clears its time to live.
        let ttl_ms = message.ttl_ms.filter(|_| {
            self.settings().all(|it| it.0 == self.name)
                && !self.has(|it| matches!(it, Fact::Restores))
        });
        let expires = ttl_ms.map_or(u64::MAX, |ttl| stored_until.saturating_add(ttl));
        for (at, it) in all.iter().enumerate() {
            let early_ms = conditions.early_ms(sent.from, it.receive.to);
            let late_ms = conditions.clocks.late_ms(sent.from, it.receive.to);
            // At level 10, expired messages are delivered while expiry is suspended.
            let expires =
                match conditions.may_be_at_level_10(it.receive.from) && early_ms > JUMP_MS_MAX {
                    true => u64::MAX,
                    false => expires
                        .saturating_add(late_ms)
                        .saturating_add(conditions.tolerance_ms(it.receive.to)),
                };
            if it.receive.to.saturating_add(early_ms) < sent.from + message.delay_ms {
                return Err(format!("early: delivered at {} ms", it.receive.to));
            } else if it.receive.from > expires && !self.may_lag_behind(expires, it.receive.from) {
                return Err(format!("expired: delivered at {} ms", it.receive.from));
            } else if copies_max == 1
                && all[..at].iter().any(|other| other.overlaps(it, conditions))
            {
                return Err(format!("shared: leased to two consumers at {} ms", it.receive.to));
            }
        }
        Ok(())
    }

    pub(super) fn check_progress(&self, arrivals: &[Arrival]) -> Result<(), String> {
        let created = self.settings().find(|it| it.0 == self.name).map(|it| it.1.to);
        let sends = arrivals.iter().filter(|it| it.is_certain).map(|it| it.send.span.to).collect();
        let deliveries = self.deliveries.values().flatten().map(|it| it.receive.to).collect();
        let kinds: [(_, Vec<u64>); 2] =
            [("send was confirmed", sends), ("message was delivered", deliveries)];
        for (what, mut times) in kinds {
            times.sort_unstable();
            for (Span { mut from, to }, fact) in self.facts_of(self.name) {
                let Fact::Available { limit_ms, has_all_nodes } = *fact else { continue };
                if !has_all_nodes {
                    from = from.max(created.unwrap_or(to));
                }
                for at in times.iter().map(|at| to.min(*at)).chain([to]) {
                    if at.saturating_sub(from) > limit_ms {
                        return Err(format!(
                            "stalled: no {what} from {from} to {at} ms, although a majority was healthy; the limit is {limit_ms} ms"
                        ));
                    }
                    from = from.max(at);
                }
            }
        }
        Ok(())
    }
}
