//! The black-box checker of the delivery contract. It imports nothing, so it cannot share a mistake with the engine.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

/// How far the cluster's clock may be from the users', in milliseconds.
const CLOCK_ERROR_MS: u64 = 500;

type Name = &'static str;

/// From a call to its answer, in milliseconds. A call whose outcome is unknown never ends.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "described above")]
pub struct Span {
    pub from: u64,
    pub to: u64,
}

/// The limits that a queue's owner means to take effect. Size limits are not here: no producer exceeds one.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Limits {
    pub(super) max_deliveries: Option<u32>,
    pub(super) max_age_ms: Option<u64>,
    pub(super) abandon_after_ms: Option<u64>,
}

/// A message. Its number is unique in the run; with a subject, `to` is a topic.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Item {
    pub(super) number: u64,
    pub(super) to: Name,
    pub(super) subject: Option<Name>,
    pub(super) delay_ms: u64,
    pub(super) ttl_ms: Option<u64>,
}

/// How a delivery ended for its consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Acknowledged,
    PerhapsAcknowledged,
    /// The consumer said that it had failed.
    Failed,
    /// The consumer said that no retry would help.
    Rejected,
    /// The cluster had no room for the consumer's transaction.
    Refused,
    /// The lease ran out.
    Lapsed,
}

#[derive(Debug)]
pub(super) enum Fact {
    Created(Limits),
    /// The finding of another checker.
    Broken(String),
    /// The queue takes the messages of a topic with these subjects, from now on.
    Subscribed {
        topic: Name,
        subjects: &'static [Name],
    },
    /// The queue takes the earlier ones once more: all, or some if the replay is cancelled.
    Replayed {
        topic: Name,
        subjects: &'static [Name],
        is_complete: bool,
    },
    /// Consumers pass each message of the queue on to another, in a transaction.
    Feeds(Name),
    /// The queue holds dead letters of another, and its consumers stand in for that one's.
    Serves(Name),
    Sent {
        message: Item,
        is_confirmed: bool,
    },
    /// A receive of up to `max` messages, with or without an answer.
    Polled {
        max: u32,
    },
    /// A majority of the nodes is healthy, so the queue must never go for longer than this without a confirmed send, or
    /// without a delivery. A new cluster may need all its nodes before the queue can be created.
    Available {
        limit_ms: u64,
        has_all_nodes: bool,
    },
    /// Nothing keeps the queue's consumers from the cluster, and they acknowledge at once. So no lease runs out through
    /// their fault.
    Reliable,
    /// A delivery; the span is that of its receive.
    Handled {
        item: u64,
        lease_ms: u64,
        end: End,
    },
    /// A command removed one message, or all.
    Discarded(Option<u64>),
    Counted {
        held: u64,
        dead_lettered: u64,
    },
    Balanced {
        entered: u64,
        held: u64,
        removed: u64,
    },
}

#[derive(Debug)]
pub(super) struct Event {
    pub(super) queue: Name,
    pub(super) span: Span,
    pub(super) fact: Fact,
}

/// What a history says of one queue.
#[derive(Default)]
struct Queue<'a> {
    limits: Limits,
    /// Everything but sends and deliveries.
    facts: Vec<(Span, &'a Fact)>,
    /// By item: the receive, its lease and its end.
    deliveries: BTreeMap<u64, Vec<(Span, u64, End)>>,
}

pub(super) fn check(history: &[Event], outages: &[Span]) -> Result<u64, String> {
    let (mut queues, mut sends) = (BTreeMap::<Name, Queue<'_>>::new(), BTreeMap::new());
    let (mut served, mut fed_by) = (BTreeMap::new(), BTreeMap::new());
    for &Event { queue: name, span, ref fact } in history {
        match *fact {
            Fact::Sent { message, is_confirmed } => {
                sends.extend([(message.number, (message, span, is_confirmed))])
            }
            Fact::Broken(ref what) => return Err(format!("{what}, in `{name}`")),
            Fact::Serves(other) => drop(served.insert(name, other)),
            Fact::Feeds(next) => drop(fed_by.insert(next, name)),
            Fact::Handled { item, lease_ms, end } => {
                let queue = queues.entry(served.get(name).unwrap_or(&name)).or_default();
                queue.deliveries.entry(item).or_default().push((span, lease_ms, end));
            }
            Fact::Balanced { entered, held, removed } if entered != held + removed => {
                return Err(format!(
                    "unbalanced: {entered} messages entered `{name}`, {held} are held and {removed} left"
                ));
            }
            _ => queues.entry(name).or_default().facts.push((span, fact)),
        }
        if let Fact::Created(limits) = *fact {
            queues.entry(name).or_default().limits = limits;
        }
    }
    let mut owed_total = 0;
    for (&name, queue) in &queues {
        let source =
            std::iter::successors(Some(name), |it| fed_by.get(it).copied()).last().unwrap_or(name);
        if let Some(item) = queue.deliveries.keys().find(|item| !sends.contains_key(item)) {
            return Err(format!(
                "invented: `{name}` delivered item {item}, which was refused or never sent"
            ));
        }
        let may_be_abandoned = queue.may_be_abandoned(outages);
        for (message, sent, is_confirmed) in sends.values() {
            let (least, most) = queues[source].copies(source, message, *sent);
            let is_owed = least > 0
                && *is_confirmed
                && !may_be_abandoned
                && !queue.may_drop(message, *sent, outages);
            owed_total += u64::from(is_owed);
            let checked =
                queue.check_deliveries(message, *sent, if is_owed { least } else { 0 }, most);
            checked.map_err(|what| {
                format!("{what}, in `{name}`: {message:?}, sent at {} ms", sent.from)
            })?;
        }
        let confirmed =
            sends.values().filter(|(message, _, is_confirmed)| *is_confirmed && message.to == name);
        queue
            .check_dead_letters(outages)
            .and_then(|()| queue.check_progress(confirmed.map(|(_, sent, _)| sent.to).collect()))
            .map_err(|what| format!("{what}, in `{name}`"))?;
    }
    Ok(owed_total)
}

/// Whether the cluster may have been up for `span_ms` without a break between two times.
fn was_up_for(span_ms: u64, mut from: u64, to: u64, outages: &[Span]) -> bool {
    let mut longest = 0;
    for outage in outages.iter().filter(|it| it.from < to) {
        (longest, from) = (longest.max(outage.from.saturating_sub(from)), from.max(outage.to));
    }
    longest.max(to.saturating_sub(from)) + CLOCK_ERROR_MS >= span_ms
}

impl Queue<'_> {
    /// How often a message has to arrive here at least, and may at most.
    fn copies(&self, name: Name, message: &Item, sent: Span) -> (usize, usize) {
        let Some(subject) = message.subject else {
            return if message.to == name { (1, 1) } else { (0, 0) };
        };
        let takes = |topic, subjects: &[Name]| topic == message.to && subjects.contains(&subject);
        let (mut least, mut live, mut replays) = (0, 0, 0);
        for &(span, fact) in &self.facts {
            match *fact {
                Fact::Subscribed { topic, subjects } if takes(topic, subjects) => {
                    least |= usize::from(span.to < sent.from);
                    live |= usize::from(span.from <= sent.to);
                }
                Fact::Replayed { topic, subjects, is_complete }
                    if takes(topic, subjects) && sent.from <= span.to =>
                {
                    (least, replays) = (least | usize::from(is_complete), replays + 1);
                }
                _ => {}
            }
        }
        (least, live + replays)
    }

    /// Whether a command or a time limit explains that a message is gone. A limit does not if the queue was seen empty earlier.
    fn may_drop(&self, message: &Item, sent: Span, outages: &[Span]) -> bool {
        let is_discarded = |(span, fact): &(Span, &Fact)| matches!(fact, Fact::Discarded(item) if item.is_none_or(|it| it == message.number) && sent.from <= span.to);
        let empty = self.facts.iter().find(|(span, fact)| {
            matches!(fact, Fact::Counted { held: 0, .. }) && sent.to < span.from
        });
        let gone_by = empty.map_or(u64::MAX / 2, |(span, _)| span.to);
        self.facts.iter().any(is_discarded)
            || message.ttl_ms.is_some_and(|ttl| was_up_for(ttl, sent.from, gone_by, &[]))
            || self
                .limits
                .max_age_ms
                .is_some_and(|age| was_up_for(age, sent.from + message.delay_ms, gone_by, outages))
    }

    /// Whether the consumer may have stayed away for the idle timeout while the cluster was up.
    fn may_be_abandoned(&self, outages: &[Span]) -> bool {
        let Some(timeout) = self.limits.abandon_after_ms else { return false };
        let visits = self.facts.iter().filter(|(span, fact)| {
            matches!(fact, Fact::Created(_) | Fact::Polled { .. }) && span.to < u64::MAX
        });
        let mut gaps = visits.clone().zip(visits.skip(1)).peekable();
        gaps.peek().is_none()
            || gaps.any(|((last, _), (next, _))| was_up_for(timeout, last.from, next.to, outages))
    }

    fn check_deliveries(
        &self,
        message: &Item,
        sent: Span,
        least: usize,
        most: usize,
    ) -> Result<(), String> {
        let all = self.deliveries.get(&message.number).map_or(&[][..], Vec::as_slice);
        let count = |wanted| all.iter().filter(|(.., end)| *end == wanted).count();
        let acknowledged = count(End::Acknowledged);
        let expires =
            message.ttl_ms.map_or(u64::MAX, |ttl| sent.to.saturating_add(ttl + CLOCK_ERROR_MS));
        if acknowledged + count(End::PerhapsAcknowledged) < least {
            Err(format!("lost: gone after {} deliveries, and never acknowledged", all.len()))
        } else if acknowledged > most || most == 0 && !all.is_empty() {
            Err(format!("duplicated: acknowledged {acknowledged} times, of at most {most} copies"))
        } else if let Some((at, ..)) =
            all.iter().find(|(at, ..)| at.to + CLOCK_ERROR_MS < sent.from + message.delay_ms)
        {
            Err(format!("early: delivered at {} ms", at.to))
        } else if let Some((at, ..)) = all.iter().find(|(at, ..)| at.from > expires) {
            Err(format!("expired: delivered at {} ms", at.from))
        } else {
            Ok(())
        }
    }

    /// `sends` has the times at which sends were confirmed.
    fn check_progress(&self, sends: Vec<u64>) -> Result<(), String> {
        let created = self.facts.iter().find(|(_, fact)| matches!(fact, Fact::Created(_)));
        let deliveries = self.deliveries.values().flatten().map(|(at, ..)| at.to).collect();
        for (what, mut times) in
            [("send was confirmed", sends), ("message was delivered", deliveries)]
        {
            times.sort_unstable();
            for &(Span { mut from, to }, fact) in &self.facts {
                let Fact::Available { limit_ms, has_all_nodes } = *fact else { continue };
                if !has_all_nodes {
                    from = from.max(created.map_or(to, |(span, _)| span.to));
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

    fn is_reliable_at(&self, at: u64) -> bool {
        let is_it = |(span, fact): &(Span, &Fact)| {
            matches!(fact, Fact::Reliable) && (span.from..span.to).contains(&at)
        };
        self.facts.iter().any(is_it)
    }

    /// A dead letter needs a rejection, or its full number of failures. An outage or a refusal is none. A receive
    /// without an answer may be one, for as many messages as it asked for.
    fn check_dead_letters(&self, outages: &[Span]) -> Result<(), String> {
        let is_failure = |&&(at, lease_ms, end): &&(Span, u64, End)| match end {
            End::Acknowledged | End::Refused | End::Rejected => false,
            End::Failed => true,
            End::Lapsed | End::PerhapsAcknowledged if self.is_reliable_at(at.from) => false,
            End::Lapsed | End::PerhapsAcknowledged => !outages.iter().any(|it| {
                at.to <= it.from
                    && it.to > it.from + lease_ms
                    && it.from + CLOCK_ERROR_MS < at.from + lease_ms
            }),
        };
        let (mut unanswered, mut unseen, mut letters) = (0, 0, 0);
        for (span, fact) in &self.facts {
            match fact {
                Fact::Polled { max } if span.to == u64::MAX && !self.is_reliable_at(span.from) => {
                    (unanswered, unseen) = (unanswered + 1, unseen + *max as usize);
                }
                Fact::Counted { dead_lettered, .. } => letters = letters.max(*dead_lettered),
                _ => {}
            }
        }
        let max = self.limits.max_deliveries.map_or(usize::MAX, |max| max as usize);
        let failures = Vec::from_iter(
            self.deliveries.values().map(|all| all.iter().filter(is_failure).count()),
        );
        let earned_with =
            |more: usize| failures.iter().map(|count| (count + more) / max).sum::<usize>();
        let earned = earned_with(unanswered).min(earned_with(0) + unseen);
        let earned =
            earned + self.deliveries.values().flatten().filter(|it| it.2 == End::Rejected).count();
        if letters > earned as u64 {
            return Err(format!(
                "blamed: {letters} dead letters, and the consumers' failures explain {earned}"
            ));
        }
        Ok(())
    }
}
