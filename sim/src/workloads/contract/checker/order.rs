//! The rules on the order of deliveries, and on the consumers of a group.

use super::facts::{End, Fact, Item, Span};
use super::queue::{Arrival, Delivery, Queue, Send};

impl Queue<'_> {
    /// First deliveries follow the order of the sends, within a priority and tenant, or a group. A delay lets only those pass that are
    /// due sooner, and none of a group. A group has one consumer at a time.
    /// Returns for how many messages it would have been a finding if a later one had overtaken them.
    pub(super) fn check_order(&self, arrivals: &[Arrival]) -> Result<u64, String> {
        let is_grouped = self.first_limits().is_grouped;
        let delivered = Vec::from_iter(
            arrivals.iter().filter(|it| it.copies_max == 1 && it.is_live).filter_map(|it| {
                let own =
                    self.deliveries_of(&it.send.message).iter().filter(|it| it.from == self.name);
                Some((it.send, own.clone().min_by_key(|it| it.receive.from)?, own))
            }),
        );
        let is_exclusive = is_grouped && self.keeps_leased_messages();
        let (mut overtaken, mut judged) = (Vec::new(), 0);
        for (older, first, own) in &delivered {
            let one = &older.message;
            // A message that is stored at level 10 has no tenant, whatever its header says.
            let may_lack_tenant =
                one.tenant.is_some() && self.conditions.may_be_at_level_10(older.span.from);
            let later = delivered.iter().filter(|(newer, ..)| match is_grouped {
                true => one.group == newer.message.group,
                false if may_lack_tenant || one.tenant != newer.message.tenant => {
                    one.priority > newer.message.priority
                }
                false => one.priority >= newer.message.priority,
            });
            for (Send { message: other, .. }, _, others) in later.clone().filter(|_| is_exclusive) {
                let overlaps = |a: &Delivery, b: &Delivery| {
                    a.receive != b.receive && a.overlaps(b, &self.conditions)
                };
                if own.clone().any(|a| others.clone().any(|b| overlaps(a, b))) {
                    return Err(format!(
                        "shared: two consumers held {one:?} and {other:?} of one group"
                    ));
                }
            }
            let is_held_back = self.may_be_held_back(one);
            let followers = later.filter(|(newer, ..)| {
                let other = &newer.message;
                older.span.to < newer.span.from
                    && (!is_held_back || (one.to, one.subject) == (other.to, other.subject))
                    && (is_grouped || self.is_due_first(older, newer))
            });
            let is_comparable = self.delay_ms(one) == 0 || followers.clone().next().is_some();
            // A restored message joins the end of its queue, which is ahead of what the topic still holds back.
            let may_be_passed = is_held_back && self.has(|it| matches!(it, Fact::Restores));
            let followers = followers.filter(|(newer, it, _)| {
                !(may_be_passed && self.may_be_away(newer, it.receive.to, arrivals))
            });
            let overtaking = followers.map(|(newer, it, _)| (it.receive.to, newer.message));
            let overtaking =
                overtaking.filter(|it| it.0 < first.receive.from).min_by_key(|it| it.0);
            let until_ms = overtaking.map_or(first.receive.from, |it| it.0);
            if !is_comparable || self.may_be_away(older, until_ms, arrivals) {
                continue;
            }
            let may_be_taken = self.may_be_leased_unseen(older, until_ms, first);
            judged += u64::from(!may_be_taken);
            overtaken.extend(overtaking.map(|(at_ms, other)| (at_ms, *one, other, may_be_taken)));
        }
        overtaken.sort_by_key(|it| it.0);
        for (earlier, (at_ms, one, other, may_be_taken)) in overtaken.into_iter().enumerate() {
            if !may_be_taken || earlier >= self.unseen_deliveries_max(at_ms) {
                return Err(format!("reordered: {other:?} overtook {one:?} at {at_ms} ms"));
            }
        }
        Ok(judged)
    }

    /// The arrivals in the next stage of a pipeline, each sent by the transaction that acknowledged it here.
    pub(super) fn passed_on(&self, arrivals: &[Arrival]) -> Vec<Arrival> {
        let passed = arrivals.iter().filter_map(|arrival| {
            let all = self.deliveries_of(&arrival.send.message);
            let it = all.iter().find(|it| it.end == End::Acknowledged)?;
            let span = Span { from: it.receive.to, to: it.ended_ms };
            Some(Arrival { send: Send { span, ..arrival.send }, ..*arrival })
        });
        passed.collect()
    }

    /// Whether nothing takes a message from under its lease, and so frees its group.
    fn keeps_leased_messages(&self) -> bool {
        !self.has(|it| matches!(it, Fact::Discarded(_))) && !self.may_be_abandoned(self.name)
    }

    /// How many messages the receives without an answer may have got by then. Each of those may seem overtaken.
    fn unseen_deliveries_max(&self, at_ms: u64) -> usize {
        self.unanswered_receives().filter(|it| it.0 <= at_ms).map(|it| it.1).sum()
    }

    /// Whether such a receive may have got a message by `at_ms`. Its lease would have had to end before `first`.
    fn may_be_leased_unseen(&self, send: &Send, at_ms: u64, first: &Delivery) -> bool {
        self.unanswered_receives().any(|(asked_ms, _)| {
            let from = asked_ms.max(send.span.from);
            asked_ms <= at_ms
                && from + self.conditions.unseen_lease_ms
                    <= self.log_time_max(from, first.receive.to)
        })
    }

    /// Whether a message is available no later than a newer one. A date is on the sender's clock, and a delay on the
    /// cluster's.
    fn is_due_first(&self, older: &Send, newer: &Send) -> bool {
        let [own_ms, other_ms] = [older, newer].map(|it| self.delay_ms(&it.message));
        let is_relative = !older.message.is_dated && !newer.message.is_dated;
        if own_ms == 0 {
            return true;
        } else if self.may_be_held_back(&older.message) {
            // A copy delay begins only when the topic lets the message go.
            return is_relative && older.message.delay_ms == newer.message.delay_ms;
        } else if is_relative && own_ms <= other_ms {
            return true;
        }
        let (from, to) = (older.span.from, newer.span.from + other_ms);
        // The senders' clocks have no leap second.
        let leap_ms = if self.conditions.expects_leap_second { 1_000 } else { 0 };
        let late_ms = self.conditions.clocks.late_ms(from, to).saturating_add(leap_ms);
        let error_ms = late_ms.saturating_add(self.conditions.early_ms(from, to));
        // A publish that is stored after its date has no delay of its own, so its copies get that of their queue.
        let may_be_past = older.message.is_dated
            && older.message.subject.is_some()
            && older.span.to.saturating_add(error_ms) >= from + own_ms;
        let own_ms = own_ms.max(if may_be_past { self.first_limits().copy_delay_ms } else { 0 });
        (older.span.to + own_ms).saturating_add(error_ms) <= to
    }

    /// While a subscription replays, its topic holds new messages back. Only those that go another way can overtake them.
    pub(super) fn may_be_held_back(&self, message: &Item) -> bool {
        message.subject.is_some() && self.has(|it| matches!(it, Fact::Replayed { .. }))
    }

    /// Whether a message may have been unavailable at some time up to `at_ms`, and come back.
    fn may_be_away(&self, send: &Send, at_ms: u64, all: &[Arrival]) -> bool {
        let (message, sent_ms) = (&send.message, send.span.from);
        let limits =
            self.settings().filter(|it| it.0 == self.name).filter_map(|it| it.2.max_age_ms);
        let has_aged = limits.chain(message.ttl_ms).min().is_some_and(|limit_ms| {
            sent_ms.saturating_add(limit_ms) <= self.log_time_max(sent_ms, at_ms)
        });
        // After a clock jump, an expired message is hidden until an operator keeps it.
        let may_be_hidden =
            message.ttl_ms.is_some() && self.conditions.clocks.early_ms(sent_ms, at_ms) > 0;
        let may_be_restored = || {
            self.has(|it| matches!(it, Fact::Restores))
                && (has_aged || self.may_be_removed_by_a_limit(send, all))
        };
        may_be_hidden || has_aged && self.first_limits().has_expiry_queue || may_be_restored()
    }
}
