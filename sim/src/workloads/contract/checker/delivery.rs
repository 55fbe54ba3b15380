//! The rules on deliveries: how many, when, in which order, and to how many consumers at a time.

use super::clocks::ClockErrors;
use super::facts::{End, Fact, Span};
use super::queue::{Arrival, CLOCK_ERROR_MS, Delivery, Queue, Send};

impl Delivery {
    /// Whether both consumers certainly had their leases at one time.
    fn overlaps(&self, other: &Self, clocks: ClockErrors<'_>) -> bool {
        let held_until = |it: &Self| {
            let end = it.receive.from + it.lease_ms;
            let early_ms = clocks.early_ms(it.receive.from, end).saturating_add(CLOCK_ERROR_MS);
            end.saturating_sub(early_ms).min(it.settled_ms)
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
        let clocks = self.conditions.clocks;
        // Moving a message to another queue clears its time to live.
        let ttl_ms = message.ttl_ms.filter(|_| {
            self.settings().all(|it| it.0 == self.name)
                && !self.has(|it| matches!(it, Fact::Restores))
        });
        let expires =
            ttl_ms.map_or(u64::MAX, |ttl| stored_until.saturating_add(ttl + CLOCK_ERROR_MS));
        for (at, it) in all.iter().enumerate() {
            let early_ms = clocks.early_ms(sent.from, it.receive.to).saturating_add(CLOCK_ERROR_MS);
            let expires = expires.saturating_add(clocks.late_ms(sent.from, it.receive.to));
            if it.receive.to.saturating_add(early_ms) < sent.from + message.delay_ms {
                return Err(format!("early: delivered at {} ms", it.receive.to));
            } else if it.receive.from > expires && !self.may_lag_behind(expires, it.receive.from) {
                return Err(format!("expired: delivered at {} ms", it.receive.from));
            } else if copies_max == 1 && all[..at].iter().any(|other| other.overlaps(it, clocks)) {
                return Err(format!("shared: leased to two consumers at {} ms", it.receive.to));
            }
        }
        Ok(())
    }

    /// First deliveries follow the order of the sends, within a priority or a group. A group has one consumer at a time.
    pub(super) fn check_order(&self, arrivals: &[Arrival]) -> Result<(), String> {
        let limits = self.first_limits();
        if limits.has_expiry_queue
            || self.has(|it| matches!(it, Fact::Replayed { .. } | Fact::Restores))
            || self.may_be_abandoned(self.name)
        {
            return Ok(());
        }
        // From then on, a message may have been delivered unseen.
        let seen_until = self.unanswered_receives().map(|(at, _)| at).min().unwrap_or(u64::MAX);
        let is_exclusive = limits.is_grouped && !self.has(|it| matches!(it, Fact::Discarded(_)));
        let delivered =
            Vec::from_iter(arrivals.iter().filter(|it| it.copies_max == 1).filter_map(|it| {
                let own =
                    self.deliveries_of(&it.send.message).iter().filter(|it| it.from == self.name);
                Some((it.send, own.clone().min_by_key(|it| it.receive.from)?, own))
            }));
        for (older, first, own) in &delivered {
            for (newer, overtaking, others) in &delivered {
                let (one, other) = (&older.message, &newer.message);
                let is_ahead = match limits.is_grouped {
                    true => one.group == other.group,
                    false => one.priority >= other.priority,
                };
                let is_shared = |a: &Delivery| {
                    others
                        .clone()
                        .any(|b| a.receive != b.receive && a.overlaps(b, self.conditions.clocks))
                };
                let Span { to: overtaken_ms, .. } = overtaking.receive;
                // After a clock jump, an expired message is hidden until an operator keeps it.
                let may_be_hidden = one.ttl_ms.is_some()
                    && self.conditions.clocks.early_ms(older.span.from, overtaken_ms) > 0;
                if is_ahead && is_exclusive && own.clone().any(is_shared) {
                    return Err(format!(
                        "shared: two consumers held {one:?} and {other:?} of one group"
                    ));
                } else if is_ahead
                    && older.span.to < newer.span.from
                    && self.delay_ms(one) == 0
                    && !may_be_hidden
                    && overtaken_ms < first.receive.from.min(seen_until)
                {
                    return Err(format!(
                        "reordered: {other:?} overtook {one:?} at {overtaken_ms} ms"
                    ));
                }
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
