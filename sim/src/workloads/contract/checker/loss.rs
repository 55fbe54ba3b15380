//! The rules on messages that have gone, or have become dead letters.

use super::facts::{End, Fact, Item, Limits, Name, Span};
use super::queue::{Arrival, Queue, Send};

/// A message with a longer delay is not due within a run.
const RUN_MS_MAX: u64 = 86_400_000;
/// The most bytes of a message besides its padding.
const OVERHEAD_BYTES_MAX: u64 = 200;
/// What a message of a grouped queue counts towards its quota.
const MESSAGE_WEIGHT_MAX: u64 = 256;

impl Queue<'_> {
    /// Whether a message has to be acknowledged here: no command or limit of its users explains that it is gone.
    pub(super) fn is_owed(&self, arrival: &Arrival, all: &[Arrival]) -> bool {
        let send = &arrival.send;
        self.is_due(arrival, all)
            && !self.is_accounted_for(arrival, all)
            && !self.may_expire(send)
            && !self.may_have_failed_for_good(&send.message)
            && !self.may_be_removed_by_a_limit(send, all)
    }

    /// Whether an idle timeout or a size limit may have dropped a message.
    pub(super) fn may_be_removed_by_a_limit(&self, send: &Send, all: &[Arrival]) -> bool {
        // An abandoned queue loses its subscriptions, and so all later copies too.
        let since_ms = if send.message.subject.is_some() { 0 } else { send.span.from };
        self.may_be_abandoned_since(self.name, since_ms)
            || self.is_oversized(&send.message)
            || self.may_miss(&send.message)
            || self.may_be_evicted(send, all)
    }

    /// Whether a message has arrived, no command has removed it, and it has become deliverable or can be looked for.
    pub(super) fn is_due(&self, arrival: &Arrival, all: &[Arrival]) -> bool {
        let send = &arrival.send;
        let is_discarded = self.facts.iter().any(|(_, span, fact)| {
            self.may_discard(fact, *span, arrival) && !self.was_looked_for(arrival, span.from, all)
        });
        let is_listed = self.has(|it| matches!(it, Fact::Remaining(_)));
        arrival.is_certain
            && !is_discarded
            && (!arrival.is_replayed || send.message.ttl_ms.is_none())
            && (is_listed || !self.may_outwait_the_run(send, all))
            && !self.may_wait_in_its_topic(send)
    }

    /// Messages that outwait the run may use twice the queue's quota. A replay then waits for them.
    fn may_wait_in_its_topic(&self, send: &Send) -> bool {
        let is_full = |count: usize| {
            let mut quotas = self.settings().filter_map(|it| it.2.quota_bytes);
            quotas.any(|max| count as u64 * MESSAGE_WEIGHT_MAX >= 2 * max)
        };
        send.message.subject.is_some()
            && self.has(|it| matches!(it, Fact::StillReplaying))
            && self.has(|it| matches!(it, Fact::Remaining(items) if is_full(items.len())))
    }

    fn may_discard(&self, fact: &Fact, span: Span, arrival: &Arrival) -> bool {
        let send = &arrival.send;
        matches!(fact, Fact::Discarded(item) if item.is_none_or(|it| it == send.message.number))
                && send.span.from <= span.to
                // A message that was delivered afterwards has survived that command.
                && (arrival.copies_max > 1
                    || self.deliveries_of(&send.message).iter().all(|it| it.receive.from <= span.to))
    }

    fn may_outwait_the_run(&self, send: &Send, all: &[Arrival]) -> bool {
        send.message.delay_ms >= RUN_MS_MAX
            || all.iter().any(|it| self.may_hold_up_its_group(&it.send, send))
    }

    /// Whether a message was seen where it has ended: in its queue at the end, or by a command that destroyed it.
    fn is_accounted_for(&self, arrival: &Arrival, all: &[Arrival]) -> bool {
        let (send, number) = (&arrival.send, &arrival.send.message.number);
        let is_seen_by = |at_ms| {
            self.facts.iter().any(|(_, span, fact)| {
                span.from <= at_ms
                    && matches!(fact, Fact::Inspected(items) if items.contains(number))
            })
        };
        self.facts
            .iter()
            .any(|(_, span, fact)| self.may_discard(fact, *span, arrival) && is_seen_by(span.from))
            || self.has(|it| matches!(it, Fact::Removed(item) if item == number))
            || self.has(|it| matches!(it, Fact::Remaining(items) if items.contains(number)))
                && self.may_outwait_the_run(send, all)
    }

    /// Whether a listing or an empty receive before `at_ms` would have shown this message, if it was still there.
    fn was_looked_for(&self, arrival: &Arrival, at_ms: u64, all: &[Arrival]) -> bool {
        let (send, message) = (&arrival.send, &arrival.send.message);
        let would_show = |(span, fact): &(Span, &Fact)| {
            let hides = |it: Limits| it.is_grouped || it.is_paused;
            let is_available = || {
                self.delay_ms(message) == 0
                    && self.unanswered_receives().all(|(asked_ms, _)| span.to < asked_ms)
                    && !self.settings().any(|it| it.1.from <= span.to && hides(it.2))
            };
            send.span.to < span.from
                && span.to <= at_ms
                && (matches!(fact, Fact::Inspected(_))
                    || matches!(fact, Fact::FoundEmpty) && span.to < at_ms && is_available())
        };
        // A message that was dropped or moved is not shown, and the command may destroy it all the same.
        self.facts_of(self.name).any(|it| would_show(&it))
            && (arrival.copies_max, arrival.is_replayed, message.ttl_ms) == (1, false, None)
            && !self.may_be_held_back(message)
            && self.settings().all(|it| it.2.max_age_ms.is_none())
            && self.deliveries_of(message).iter().all(|it| it.end == End::Acknowledged)
            && self.failed_receives().count() < self.max_deliveries()
            && !self.may_be_removed_by_a_limit(send, all)
    }

    fn may_miss(&self, message: &Item) -> bool {
        message.subject.is_some() && self.has(|it| matches!(it, Fact::Isolated))
    }

    fn is_oversized(&self, message: &Item) -> bool {
        self.settings()
            .any(|it| it.0 == self.name && it.2.max_bytes.is_some_and(|max| message.padding >= max))
    }

    pub(super) fn is_acknowledged(&self, message: &Item) -> bool {
        self.deliveries_of(message)
            .iter()
            .any(|it| matches!(it.end, End::Acknowledged | End::PerhapsAcknowledged))
    }

    /// No limit explains that a message is destroyed: it is kept intact, or its discard is counted.
    pub(super) fn check_dropped(&self, all: &[Arrival]) -> Result<(), String> {
        let listings = self.facts.iter().filter_map(|it| {
            if let Fact::Listed { discards } = it.2 { Some(*discards) } else { None }
        });
        let Some(discards) = listings.max() else { return Ok(()) };
        let is_kept = |it: &Item| {
            self.has(|fact| matches!(*fact, Fact::Kept { item, padding } if (item, padding) == (it.number, it.padding)))
        };
        // An abandoned queue loses its subscriptions. At level 10, a copy that misses its queue is not kept.
        let may_be_missed = |it: &Send| {
            it.message.subject.is_some() && self.may_be_abandoned(self.name)
                || self.may_miss(&it.message) && self.conditions.may_be_at_level_10(it.span.from)
        };
        let due = all
            .iter()
            .filter(|it| self.is_due(it, all) && !self.is_accounted_for(it, all))
            .map(|it| &it.send);
        let gone = due.filter(|it| !self.is_acknowledged(&it.message) && !is_kept(&it.message));
        let gone = gone.filter(|it| !may_be_missed(it));
        let gone = Vec::from_iter(gone.map(|it| it.message));
        if gone.len() as u64 <= discards {
            return Ok(());
        }
        Err(format!(
            "destroyed: {} messages were neither consumed nor kept, and {discards} discards were counted; first {:?}",
            gone.len(),
            gone[0]
        ))
    }

    fn may_hold_up_its_group(&self, earlier: &Send, send: &Send) -> bool {
        // A redrive or a replay puts an older message behind a newer one.
        self.first_limits().is_grouped
            && earlier.message.group == send.message.group
            && earlier.message.delay_ms >= RUN_MS_MAX
            && (earlier.span.from <= send.span.to
                || self.has(|it| {
                    matches!(it, Fact::Serves(_) | Fact::Replayed { .. } | Fact::Restores)
                }))
    }

    /// A time limit explains nothing if the queue was seen empty before it was over.
    fn may_expire(&self, &Send { message, span: sent, is_shared, .. }: &Send) -> bool {
        let is_elsewhere = message.subject.is_some() || self.settings().any(|it| it.0 != self.name);
        let empty = self.facts_of(self.name).find(|(span, fact)| {
            matches!(fact, Fact::Counted { held: 0, .. }) && sent.to < span.from && !is_elsewhere
        });
        let gone_by = empty.map_or(u64::MAX / 2, |(span, _)| span.to);
        let is_over = |ttl| sent.from + ttl <= self.log_time_max(sent.from, gone_by);
        let has_expired = message.ttl_ms.is_some_and(|ttl| {
            // One subscriber's copy delay does not keep a message from the others.
            (ttl > self.delay_ms(&message) || is_shared) && is_over(ttl)
        });
        let is_too_old = |age| self.was_up_for(age, sent.from + message.delay_ms, gone_by);
        has_expired && !self.first_limits().has_expiry_queue
            || self
                .settings()
                .any(|(.., it)| !it.has_expiry_queue && it.max_age_ms.is_some_and(is_too_old))
    }

    fn may_have_failed_for_good(&self, message: &Item) -> bool {
        let all = self.deliveries_of(message);
        !self.first_limits().has_dead_letter_queue
            && (all.iter().any(|it| it.end == End::Rejected)
                || self.failures(all) + self.failed_receives().count() >= self.max_deliveries())
    }

    /// A size limit makes room for a newer message that fits, at its send, or when the limit is lowered. A delayed message
    /// does not count before it is due, and evicts nothing then.
    fn may_be_evicted(&self, send: &Send, all: &[Arrival]) -> bool {
        let sizes = |it: Limits| [it.max_messages, it.max_bytes].map(|max| max.unwrap_or(u64::MAX));
        let is_lowered = self.settings().any(|(name, span, new)| {
            let is_looser =
                |old| sizes(old).into_iter().zip(sizes(new)).any(|(old, new)| old > new);
            let mut earlier = self.settings().filter(|it| it.0 == name && it.1.from < span.from);
            send.span.from <= span.to && earlier.any(|it| is_looser(it.2))
        });
        let own = self.settings().filter(|it| it.0 == self.name).map(|it| sizes(it.2));
        let [messages_max, bytes_max] =
            own.fold([u64::MAX; 2], |a, b| [a[0].min(b[0]), a[1].min(b[1])]);
        if [messages_max, bytes_max] == [u64::MAX; 2] {
            return is_lowered;
        }
        let overflows = |newer: &Send| {
            // A date may pass before its send is confirmed.
            let delay_ms = self.delay_ms(&newer.message);
            let may_have_passed = newer.message.is_dated
                && delay_ms == newer.message.delay_ms
                && newer.span.from + delay_ms <= newer.span.to;
            let is_delayed = delay_ms > 0 && !may_have_passed;
            let present = all
                .iter()
                .filter(|it| self.may_be_present(it, newer) && self.may_be_due(&it.send, newer));
            let (count, bytes) = present.fold((0, 0), |(count, bytes), it| {
                let is_newer = it.send.message.number == newer.message.number;
                let copies =
                    (it.copies_max as u64).saturating_sub(u64::from(is_newer && is_delayed));
                (count + copies, bytes + copies * (it.send.message.padding + OVERHEAD_BYTES_MAX))
            });
            count > messages_max || bytes > bytes_max
        };
        is_lowered
            || self.has(|it| matches!(it, Fact::Scheduled(_)))
            || all.iter().map(|it| &it.send).any(|newer| {
                newer.message.number != send.message.number
                    && send.span.from <= newer.span.to
                    && newer.message.padding < bytes_max
                    && overflows(newer)
            })
    }

    fn may_be_due(&self, send: &Send, during: &Send) -> bool {
        self.has(|it| matches!(it, Fact::Restores))
            || send.span.from + self.delay_ms(&send.message)
                <= self.log_time_max(send.span.from, during.span.to)
    }

    fn may_be_present(&self, arrival: &Arrival, during: &Send) -> bool {
        let is_gone = arrival.copies_max == 1
            && self
                .deliveries_of(&arrival.send.message)
                .iter()
                .any(|it| it.end == End::Acknowledged && it.ended_ms < during.span.from);
        arrival.send.span.from <= during.span.to && !is_gone
    }

    /// Names the finding for a message that is owed, and was never acknowledged.
    pub(super) fn describe_loss(&self, message: &Item, all: &[Arrival]) -> String {
        let (mut available, mut delayed, mut evicted) = (0, 0, 0);
        let mut names = Vec::<Name>::from_iter(self.settings().map(|it| it.0));
        names.sort_unstable();
        names.dedup();
        for &name in &names {
            let (mut counts, mut dropped) = ((0, 0), 0);
            for (_, fact) in self.facts_of(name) {
                match *fact {
                    Fact::Counted { held, delayed, .. } => counts = (held - delayed, delayed),
                    Fact::Balanced { evicted, .. } => dropped = dropped.max(evicted),
                    _ => {}
                }
            }
            (available, delayed, evicted) =
                (available + counts.0, delayed + counts.1, evicted + dropped);
        }
        let is_waiting = available > 0 || self.has(|it| matches!(it, Fact::StillReplaying));
        let bytes_max = self.settings().filter_map(|(.., it)| it.max_bytes).min();
        let has_size_limit =
            bytes_max.is_some() || self.settings().any(|it| it.2.max_messages.is_some());
        let has_expiry_queue = self.first_limits().has_expiry_queue;
        if message.ttl_ms.is_some_and(|ttl| ttl <= self.delay_ms(message)) && !has_expiry_queue {
            "undeliverable: accepted, although its time to live ends before its delay".to_owned()
        } else if let Some(name) = names.iter().find(|it| self.may_be_abandoned(it)) {
            format!("deleted: gone, and an idle timeout may have deleted its destination `{name}`")
        } else if evicted > 0
            && all.iter().any(|it| bytes_max.is_some_and(|max| it.send.message.padding >= max))
        {
            "oversized: evicted by a message that is too large for the queue".to_owned()
        } else if evicted > 0 && has_size_limit {
            "evicted: dropped by a size limit, and not for a newly sent message".to_owned()
        } else if is_waiting && delayed > 0 {
            format!("blocked: still waits, behind {delayed} delayed messages")
        } else if is_waiting {
            "stuck: still waits, although consumers are idle".to_owned()
        } else {
            let count = self.deliveries_of(message).len();
            format!("lost: gone after {count} deliveries, and never acknowledged")
        }
    }

    /// A dead letter needs a rejection, or its full number of failures. A receive without an answer may be a failure, for
    /// as many messages as it asked for.
    pub(super) fn check_dead_letters(&self, arrivals: &[Arrival]) -> Result<(), String> {
        let counts = self.facts_of(self.name).filter_map(|(_, fact)| match *fact {
            Fact::Counted { dead_lettered, .. } => Some(dead_lettered),
            _ => None,
        });
        let (letters, max) = (counts.max().unwrap_or(0), self.max_deliveries());
        let undelivered =
            arrivals.iter().filter(|it| self.deliveries_of(&it.send.message).is_empty());
        let failures = self.deliveries.values().map(|all| self.failures(all));
        let failures = Vec::from_iter(failures.chain(undelivered.map(|_| 0)));
        let earned_with = |more: usize| failures.iter().map(|it| (it + more) / max).sum::<usize>();
        let mut earned = earned_with(0) + self.failed_receives().map(|(_, max)| max).sum::<usize>();
        let has_copies = self.has(|it| matches!(it, Fact::Scheduled(_)))
            || arrivals.iter().any(|it| it.copies_max > 1);
        if !has_copies {
            earned = earned.min(earned_with(self.failed_receives().count()));
        }
        earned += self.deliveries.values().flatten().filter(|it| it.end == End::Rejected).count();
        // Expired messages count as dead letters too.
        if letters > earned as u64 && !self.first_limits().has_expiry_queue {
            return Err(format!(
                "blamed: {letters} dead letters, and the consumers' failures explain {earned}"
            ));
        }
        Ok(())
    }

    pub(super) fn check_ticks(&self) -> Result<(), String> {
        let mut due = 0;
        for (span, fact) in self.facts_of(self.name) {
            match *fact {
                Fact::Ticking => {
                    due += span
                        .to
                        .saturating_sub(span.from + 2 * self.conditions.tolerance_ms(span.to))
                        / 1_000
                }
                Fact::Ticked(count) if count < due && self.conditions.clocks.is_empty() => {
                    return Err(format!(
                        "unsent: {due} ticks were due, and {count} were sent or skipped"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
