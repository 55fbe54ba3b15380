//! What a history says of one queue, together with the queues that serve it.

use super::facts::{Conditions, End, Fact, Item, Limits, Name, Span};
use std::collections::BTreeMap;

/// The shortest time for which the cluster remembers an id or a key.
const WINDOW_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) from: Name,
    pub(super) receive: Span,
    pub(super) lease_ms: u64,
    pub(super) settled_ms: u64,
    pub(super) ended_ms: u64,
    pub(super) end: End,
}

#[derive(Clone, Copy)]
pub(super) struct Send {
    pub(super) message: Item,
    pub(super) span: Span,
    pub(super) is_confirmed: bool,
    pub(super) repeats: usize,
    pub(super) repeated_until: u64,
    /// Whether it may have reached several queues.
    pub(super) is_shared: bool,
}

/// A send that may have reached a queue.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) send: Send,
    /// Whether it has to arrive.
    pub(super) is_certain: bool,
    /// Whether it may arrive without a replay.
    pub(super) is_live: bool,
    /// Whether only a replay has to bring it.
    pub(super) is_replayed: bool,
    pub(super) copies_max: usize,
    /// When its last copy was stored at the latest.
    pub(super) stored_until: u64,
}

#[derive(Default)]
pub(super) struct Queue<'a> {
    pub(super) name: Name,
    pub(super) conditions: Conditions<'a>,
    /// Everything but sends and deliveries, each with the name of the queue that it is about.
    pub(super) facts: Vec<(Name, Span, &'a Fact)>,
    /// By item.
    pub(super) deliveries: BTreeMap<u64, Vec<Delivery>>,
}

impl Queue<'_> {
    pub(super) fn facts_of(&self, name: Name) -> impl Iterator<Item = (Span, &Fact)> + Clone {
        self.facts.iter().filter(move |it| it.0 == name).map(|it| (it.1, it.2))
    }

    pub(super) fn has(&self, is_it: impl Fn(&Fact) -> bool) -> bool {
        self.facts.iter().any(|(.., fact)| is_it(fact))
    }

    /// All settings that it and the queues that serve it ever had.
    pub(super) fn settings(&self) -> impl Iterator<Item = (Name, Span, Limits)> + Clone {
        self.facts.iter().filter_map(|&(name, span, fact)| match *fact {
            Fact::Created(limits) | Fact::Changed(limits) => Some((name, span, limits)),
            _ => None,
        })
    }

    /// Its own settings at the start. Its destinations, grouping and copy delay never change.
    pub(super) fn first_limits(&self) -> Limits {
        self.settings().find(|it| it.0 == self.name).map(|it| it.2).unwrap_or_default()
    }

    pub(super) fn max_deliveries(&self) -> usize {
        let all = self.settings().filter_map(|(.., limits)| limits.max_deliveries);
        all.min().map_or(usize::MAX, |max| max as usize)
    }

    pub(super) fn deliveries_of(&self, message: &Item) -> &[Delivery] {
        self.deliveries.get(&message.number).map_or(&[], Vec::as_slice)
    }

    pub(super) fn arrival(&self, send: Send) -> Arrival {
        let (message, sent) = (send.message, send.span);
        let takes = |topic, subjects: &[Name]| {
            topic == message.to && message.subject.is_some_and(|it| subjects.contains(&it))
        };
        let mut is_live = message.subject.is_none() && message.to == self.name;
        let (mut is_certain, mut is_replayed, mut replays) = (is_live, false, 0);
        for (span, fact) in self.facts_of(self.name) {
            match *fact {
                Fact::Subscribed { topic, subjects } if takes(topic, subjects) => {
                    is_certain |= span.to < sent.from;
                    is_live |= span.from <= sent.to;
                }
                Fact::Replayed { topic, subjects, is_complete }
                    if takes(topic, subjects) && sent.from <= span.to =>
                {
                    (is_replayed, replays) = (is_replayed || is_complete, replays + 1);
                }
                _ => {}
            }
        }
        // A repeated send is recognised only within its window, and only while its queue exists. A purge frees keys.
        let is_purged = |(span, fact): (Span, &Fact)| {
            matches!(fact, Fact::Discarded(None))
                && sent.from <= span.to
                && span.from <= send.repeated_until
        };
        let may_lose_key = message.is_keyed && self.facts_of(self.name).any(is_purged);
        // At level 10, a jump of the clock counts towards windows.
        let may_jump = || {
            self.conditions.may_be_at_level_10(sent.from)
                && self.conditions.early_ms(sent.from, send.repeated_until) >= WINDOW_MS
        };
        let may_forget = send.repeats > 0
            && (may_jump()
                || self.conditions.clocks.may_shorten_window(sent.from, send.repeated_until)
                || message.subject.is_none() && (may_lose_key || self.may_be_abandoned(self.name)));
        let sends = if may_forget { 1 + send.repeats } else { 1 };
        let copies_max = (usize::from(is_live) + replays) * sends;
        (is_certain, is_replayed) = (is_certain || is_replayed, is_replayed && !is_certain);
        let stored_until = if may_forget { sent.to.max(send.repeated_until) } else { sent.to };
        let is_certain = is_certain && send.is_confirmed;
        Arrival { send, is_certain, is_live, is_replayed, copies_max, stored_until }
    }

    /// For how long a message is delayed here.
    pub(super) fn delay_ms(&self, message: &Item) -> u64 {
        match message {
            Item { subject: Some(_), delay_ms: 0, .. } => self.first_limits().copy_delay_ms,
            _ => message.delay_ms,
        }
    }

    /// How far a deadline that was set at `from` may have got at `to`.
    pub(super) fn log_time_max(&self, from: u64, to: u64) -> u64 {
        to.saturating_add(self.conditions.early_ms(from, to))
    }

    /// Whether a limit of `span_ms` may have ended between two times: the cluster was up for that long without a break,
    /// or in total after the limit was due.
    pub(super) fn was_up_for(&self, span_ms: u64, mut from: u64, to: u64) -> bool {
        let span_ms = span_ms.saturating_sub(self.conditions.early_ms(from, to));
        let (due, mut longest, mut overdue) = (from.saturating_add(span_ms), 0, 0);
        for outage in self.conditions.outages.iter().filter(|it| it.from < to) {
            overdue += outage.from.saturating_sub(from.max(due));
            (longest, from) = (longest.max(outage.from.saturating_sub(from)), from.max(outage.to));
        }
        overdue += to.saturating_sub(from.max(due));
        longest.max(to.saturating_sub(from)).max(overdue) >= span_ms
    }

    /// Whether a queue's consumers may have stayed away for its idle timeout while the cluster was up.
    pub(super) fn may_be_abandoned(&self, name: Name) -> bool {
        self.may_be_abandoned_since(name, 0)
    }

    /// The same, for an absence that had not ended at `since_ms`.
    pub(super) fn may_be_abandoned_since(&self, name: Name, since_ms: u64) -> bool {
        let timeouts = self.settings().filter(|it| it.0 == name);
        let Some(timeout) = timeouts.filter_map(|it| it.2.abandon_after_ms).min() else {
            return false;
        };
        let visits = self.facts_of(name).filter(|(span, fact)| {
            matches!(fact, Fact::Created(_) | Fact::Polled { .. }) && span.to < u64::MAX
        });
        let mut gaps = visits.clone().zip(visits.skip(1)).peekable();
        gaps.peek().is_none()
            || gaps.any(|((last, _), (next, _))| {
                let is_absent = |from, to| self.was_up_for(timeout, from, to);
                since_ms <= next.to
                    && match self.wait_for_read(name, last.from, next.to) {
                        Some(wait) => {
                            is_absent(last.from, wait.from) || is_absent(wait.to, next.to)
                        }
                        None => is_absent(last.from, next.to),
                    }
            })
    }

    /// The outage that begins with a receive between these times, if its consumer has to wait for a hanging read.
    fn wait_for_read(&self, name: Name, from: u64, to: u64) -> Option<Span> {
        let hang = self.conditions.hanging_reads?;
        let (asked, _) = self.facts_of(name).find(|(span, fact)| {
            matches!(fact, Fact::Polled { .. })
                && span.to == u64::MAX
                && (from.max(hang.from)..to).contains(&span.from)
        })?;
        // The first second of a stall counts like any other.
        Some(Span { from: asked.from + 1_000, to: hang.to }).filter(|it| it.from < it.to)
    }

    fn is_reliable_at(&self, at: u64) -> bool {
        let is_it = |(_, span, fact): &(Name, Span, &Fact)| {
            matches!(fact, Fact::Reliable) && (span.from..span.to).contains(&at)
        };
        self.facts.iter().any(is_it)
    }

    /// How many of these deliveries may count towards the limit. One that an outage or a refusal has ended does not.
    pub(super) fn failures(&self, deliveries: &[Delivery]) -> usize {
        let is_failure = |&&Delivery { receive, lease_ms, end, .. }: &&Delivery| match end {
            End::Acknowledged | End::Refused | End::Rejected => false,
            End::Failed => true,
            End::Lapsed | End::PerhapsAcknowledged
                if self.conditions.clocks.early_ms(receive.from, receive.to + lease_ms) > 0 =>
            {
                true
            }
            End::Lapsed | End::PerhapsAcknowledged if self.is_reliable_at(receive.from) => false,
            End::Lapsed | End::PerhapsAcknowledged => !self.conditions.outages.iter().any(|it| {
                receive.to <= it.from
                    && it.to > it.from + lease_ms
                    && it.from + self.conditions.tolerance_ms(it.from) < receive.from + lease_ms
            }),
        };
        deliveries.iter().filter(is_failure).count()
    }

    /// When each receive began whose response may have been lost, and how many messages it asked for.
    pub(super) fn unanswered_receives(&self) -> impl Iterator<Item = (u64, usize)> + Clone {
        self.facts_of(self.name).filter_map(|(span, fact)| match *fact {
            Fact::Polled { max } if span.to == u64::MAX => Some((span.from, max as usize)),
            _ => None,
        })
    }

    /// Those of them that may count as a failed delivery.
    pub(super) fn failed_receives(&self) -> impl Iterator<Item = (u64, usize)> + Clone {
        self.unanswered_receives().filter(|(at, _)| !self.is_reliable_at(*at))
    }
}
