//! Conservation: each acknowledged message is still in a queue, or a receiver acknowledged or took it, or it was
//! removed by a command or by a limit that a user configured. Also, no limit drops a message before receivers could
//! have received it. A publish brings one copy to as many queues as it reports, and a transaction that is refused
//! changes nothing.
//!
//! The reference model and the engine could both lose the same message. So this rule reads only the state changes of
//! messages from the model, tracks the messages itself, and requires a valid reason for every removal. The other rules
//! check the nodes against that model. Below [`LEVEL_IDEMPOTENT_CALLS`](engine::agreement::LEVEL_IDEMPOTENT_CALLS) any
//! exceeded limit justifies a removal, so that old logs replay as they were applied. Next: `replay`, the caller.

use super::queues::{MessageChange, QueueModel, REORDER_PREFIX, RemovedMessage};
use super::{Rule, Violation};
use crate::history::request::Request;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use queues::{
    Action, Command, Outcome, Published, ReceiveMode, Reply, Sent, Settled, Settlement, TopicAction,
};
use std::collections::{BTreeMap, BTreeSet};

/// Sorts messages by queue, then by message group, then by order of arrival.
type ArrivalKey = (usize, Option<String>, u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Available,
    Leased,
    Delayed,
}

/// The ledger's record of a message that is in a queue.
#[derive(Clone, Debug)]
struct LedgerEntry {
    seat: ArrivalKey,
    state: State,
    /// The log time and the entry at which it arrived in its queue.
    arrived: (Hlc, LogIndex),
    /// When the message first became deliverable after it arrived or was last delayed.
    offered: Option<Hlc>,
    /// `offered` before the last delay. It applies again if a backoff replaces that delay.
    offered_before_delay: Option<Hlc>,
    /// When the message last became available.
    available_since: Hlc,
    /// When the message's last lease or delay ended, as a value of `Ledger::step`, and whether it was leased or delayed
    /// until then.
    freed: Option<(u64, State)>,
}

/// An independent record of the messages in all queues.
#[derive(Clone, Default, Debug)]
pub(super) struct Ledger {
    accounts: BTreeMap<Position, LedgerEntry>,
    /// The sort keys of the messages that are leased or delayed.
    held: BTreeSet<ArrivalKey>,
    /// Available messages that have not been deliverable yet, because of a pause or an earlier message of their group.
    unoffered: BTreeSet<Position>,
    arrivals: u64,
    /// When a message of each queue was last leased.
    leased_at: BTreeMap<usize, Hlc>,
    /// A counter that increases with each command and with each advance of time.
    step: u64,
    now: Hlc,
    index: LogIndex,
    level_supports_idempotent_calls: bool,
}

impl Ledger {
    /// Called before the model applies an entry.
    pub(super) fn begin_entry(&mut self, index: LogIndex, now: Hlc) {
        (self.index, self.now) = (index, now);
    }

    /// Records the model's changes to messages since the last call. `cause` is the command that made them, with its
    /// reply; `None` if the passing of time made them.
    pub(super) fn record_changes(
        &mut self,
        model: &mut QueueModel,
        cause: Option<(&Request, &Reply)>,
    ) -> Result<(), Violation> {
        self.step += 1;
        let facts = model.take_journal();
        let is_booked = |sent: &Sent| facts.iter().any(|(it, _)| *it == sent.receipt.position);
        let stored = cause.map_or_else(Vec::new, |(_, reply)| send_results(reply));
        if let Some(sent) = stored.iter().find(|sent| !sent.duplicate && !is_booked(sent)) {
            return Err(
                self.violation_for(sent.receipt.position, "was acknowledged and came to no queue")
            );
        }
        if let Some((command, reply)) = cause {
            self.check_transaction(command, reply, &facts, model.journal_len_after_command)?;
        }
        let removal = cause.and_then(|(command, reply)| Removal::of(command, reply));
        for (position, fact) in facts {
            let account = self.remove_entry(position);
            let account = match (fact, account) {
                (MessageChange::Arrived { queue, group, .. }, _) => {
                    self.new_ledger_entry(queue, group)
                }
                (MessageChange::Owed { .. }, _) => continue,
                (_, None) => {
                    return Err(self.violation_for(position, "changed, and is in no queue"));
                }
                (MessageChange::Leased, Some(it)) => {
                    self.leased_at.insert(it.seat.0, self.now);
                    LedgerEntry {
                        state: State::Leased,
                        offered: it.offered.or(Some(self.now)),
                        ..it
                    }
                }
                (MessageChange::Delayed, Some(it)) => {
                    let offered_before_delay = it.offered.or(it.offered_before_delay);
                    LedgerEntry { state: State::Delayed, offered: None, offered_before_delay, ..it }
                }
                (MessageChange::BackedOff, Some(it)) => {
                    engine::probes::Probe("a backoff replaces the delay of a nack")
                        .hit_if(it.offered.is_none() && it.offered_before_delay.is_some());
                    let offered = it.offered.or(it.offered_before_delay);
                    LedgerEntry { state: State::Delayed, offered, ..it }
                }
                (MessageChange::Freed, Some(it)) if it.state == State::Available => {
                    LedgerEntry { freed: Some((self.step, it.state)), ..it }
                }
                (MessageChange::Freed, Some(it)) => {
                    let freed = Some((self.step, it.state));
                    LedgerEntry { state: State::Available, available_since: self.now, freed, ..it }
                }
                (MessageChange::Departed(departure), Some(it)) => {
                    if !removal
                        .as_ref()
                        .is_some_and(|by| by.covers_message(position, &it, &departure))
                    {
                        self.check_limits(&it, &departure).map_err(|why| {
                            self.violation_for(
                                position,
                                &format!("left {:?} {why}", departure.queue),
                            )
                        })?;
                    }
                    continue;
                }
            };
            self.insert_entry(position, account);
        }
        Ok(())
    }

    /// Checks that a transaction has changed messages if and only if it was committed, and made the copies it reports.
    /// The first `own_count` of the `facts` are its own.
    fn check_transaction(
        &self,
        command: &Request,
        reply: &Reply,
        facts: &[(Position, MessageChange)],
        own_count: usize,
    ) -> Result<(), Violation> {
        let Request::Transaction(transaction) = command else {
            return Ok(());
        };
        let Some(Outcome::Committed(results)) = Outcome::of(reply) else {
            // The caller checks removals.
            let is_change = |it: &&(_, _)| !matches!(it.1, MessageChange::Departed(_));
            let (own, of_limits) = facts.split_at(own_count);
            engine::probes::Probe("a limit changes a message after a refused transaction")
                .hit_if(of_limits.iter().any(|it| is_change(&it)));
            let changed = own.iter().find(is_change);
            return changed.map_or(Ok(()), |(position, _)| {
                Err(self.violation_for(*position, "was changed by a transaction that was refused"))
            });
        };
        let is_changed = |position| facts.iter().any(|(it, _)| *it == position);
        if let Some((_, held, _)) = transaction.settle.iter().find(|it| !is_changed(it.1.position))
        {
            return Err(self.violation_for(held.position, "was settled, and has not changed"));
        }
        for Published { accepted, copies, .. } in
            results.iter().filter(|it| !it.accepted.sent.duplicate)
        {
            let own = accepted.sent.receipt.position;
            let queues = Vec::from_iter(facts.iter().filter_map(|(position, fact)| match *fact {
                MessageChange::Arrived { queue, published, .. } => {
                    (published.unwrap_or(*position) == own).then_some(queue)
                }
                MessageChange::Owed { queue } => (*position == own).then_some(queue),
                _ => None,
            }));
            if [queues.len(), BTreeSet::from_iter(&queues).len()] != [*copies as usize; 2] {
                let what =
                    format!("was to reach {copies} queues once each, and reached {queues:?}");
                return Err(self.violation_for(own, &what));
            }
        }
        Ok(())
    }

    /// Notes which messages are deliverable now, and checks that no message has vanished.
    pub(super) fn end_entry(&mut self, model: &mut QueueModel) -> Result<(), Violation> {
        self.record_changes(model, None)?;
        let Self { accounts, held, unoffered, now, .. } = self;
        unoffered.retain(|position| {
            let account = accounts.get_mut(position).expect("it has an account");
            let (queue, group, _) = &account.seat;
            let settings = model.settings(*queue);
            let mut held_before = held.range((*queue, group.clone(), 0)..account.seat.clone());
            let is_withheld = settings.paused || settings.grouped && held_before.next().is_some();
            account.offered = (!is_withheld).then_some(*now);
            is_withheld
        });
        if model.level_supports_idempotent_calls()
            && !core::mem::replace(&mut self.level_supports_idempotent_calls, true)
        {
            // Below the feature level `LEVEL_IDEMPOTENT_CALLS`, a message's age was always measured from its arrival.
            for account in self.accounts.values_mut().filter(|it| it.offered.is_some()) {
                account.offered = Some(account.arrived.0);
            }
        }
        let (booked, there) = (self.accounts.len() as u64, model.message_count());
        if booked == there {
            return Ok(());
        }
        let explanation = format!(
            "conservation: {booked} messages should be in the queues after entry {}, and {there} are",
            self.index
        );
        Err(Violation::new(Rule::NothingLost, 0, explanation))
    }

    fn new_ledger_entry(&mut self, queue: usize, group: Option<String>) -> LedgerEntry {
        self.arrivals += 1;
        LedgerEntry {
            seat: (queue, group, self.arrivals),
            state: State::Available,
            arrived: (self.now, self.index),
            offered: None,
            offered_before_delay: None,
            available_since: self.now,
            freed: None,
        }
    }

    fn insert_entry(&mut self, position: Position, account: LedgerEntry) {
        if account.state != State::Available {
            self.held.insert(account.seat.clone());
        } else if account.offered.is_none() {
            self.unoffered.insert(position);
        }
        self.accounts.insert(position, account);
    }

    fn remove_entry(&mut self, position: Position) -> Option<LedgerEntry> {
        let account = self.accounts.remove(&position)?;
        self.held.remove(&account.seat);
        self.unoffered.remove(&position);
        Some(account)
    }

    /// Checks that a limit of the queue justifies removing the message; the error says why not.
    fn check_limits(
        &self,
        account: &LedgerEntry,
        departure: &RemovedMessage,
    ) -> Result<(), String> {
        let RemovedMessage { limits, available, bytes, deliveries, is_grouped, .. } = departure;
        let just_freed = account.freed.filter(|(step, _)| *step == self.step).map(|(_, from)| from);
        let is_spent = limits.max_deliveries.is_some_and(|max| *deliveries >= max);
        if is_spent && limits.dead_letter.is_none() && just_freed.is_some() {
            return Ok(());
        }
        let abandoned = departure.abandon_after_millis.map(|(millis, queue)| {
            self.leased_at.get(&queue).copied().unwrap_or_default().after_millis(millis)
        });
        let has_ended =
            [departure.expires, abandoned].into_iter().flatten().any(|at| at <= self.now);
        if has_ended && account.state != State::Leased {
            return Ok(());
        }
        if departure.is_oversized && account.arrived.1 == self.index {
            return Ok(());
        }
        if account.state != State::Available {
            return Err(format!("while it was {:?}", account.state));
        }
        let is_over = |max: Option<u64>, has: &u64| max.is_some_and(|max| *has > max);
        if is_over(limits.max_messages, available) || is_over(limits.max_bytes, bytes) {
            // A full queue must drop something, but not a message whose delay has just ended while others have waited
            // longer.
            let has_had_longer = |it: &LedgerEntry| {
                let is_here = it.seat.0 == account.seat.0 && it.state == State::Available;
                is_here && it.available_since < self.now
            };
            let is_new = just_freed == Some(State::Delayed) && account.offered.is_none();
            let is_unfair = self.level_supports_idempotent_calls && is_new && !is_grouped;
            return match is_unfair && self.accounts.values().any(has_had_longer) {
                true => {
                    Err("when its delay ended, to make room for messages that had waited".into())
                }
                false => Ok(()),
            };
        }
        let max =
            limits.max_age_millis.ok_or("although nobody asked for that, and within all limits")?;
        match if self.level_supports_idempotent_calls {
            account.offered
        } else {
            Some(account.arrived.0)
        } {
            None => Err(format!("for its age of {max} ms, before anybody could have had it")),
            Some(since) if self.now < since.after_millis(max) => Err(format!(
                "for its age of {max} ms at {}, and was to be had only from {since}",
                self.now
            )),
            Some(_)
                if self.level_supports_idempotent_calls
                    && just_freed.is_some()
                    && *deliveries <= 1 =>
            {
                Err(format!("for its age of {max} ms, when its first receiver let go of it"))
            }
            Some(_) => Ok(()),
        }
    }

    fn violation_for(&self, position: Position, what: &str) -> Violation {
        let explanation =
            format!("conservation: in entry {} the message at {position} {what}", self.index);
        Violation::new(Rule::NothingLost, 0, explanation)
    }
}

fn send_results(reply: &Reply) -> Vec<Sent> {
    match (reply, Outcome::of(reply)) {
        (Reply::SentOne(sent), _) => vec![*sent],
        (Reply::SentMany(all), _) => all.clone(),
        (_, Some(Outcome::Sent(all))) => all.iter().map(|accepted| accepted.sent).collect(),
        _ => Vec::new(),
    }
}

/// The messages that a command was asked to remove and reports as removed.
enum Removal<'a> {
    Positions(BTreeSet<Position>),
    Ids(&'a str, &'a [engine::ids::MessageId]),
    /// All messages of a queue; with an index, only those that had arrived by that entry.
    Queue(&'a str, Option<LogIndex>),
    /// All messages that a topic retains.
    Topic(&'a str),
}

impl<'a> Removal<'a> {
    fn of(request: &'a Request, reply: &Reply) -> Option<Self> {
        let removes =
            |how| matches!(how, Settlement::Acknowledge | Settlement::Remove | Settlement::Reject);
        let operation = match (request, Outcome::of(reply)) {
            (Request::Transaction(it), Some(Outcome::Committed(_))) => {
                let removed = it.settle.iter().filter(|(.., how)| removes(*how));
                return Some(Self::Positions(removed.map(|(_, held, _)| held.position).collect()));
            }
            (Request::Topic(it), Some(Outcome::Done)) => {
                return match &it.action {
                    TopicAction::Delete => Some(Self::Topic(&it.topic)),
                    TopicAction::Update(new) => (!new.retains()).then_some(Self::Topic(&it.topic)),
                    TopicAction::Seek { queue, purge: true, .. } => Some(Self::Queue(queue, None)),
                    _ => None,
                };
            }
            (Request::Operation(operation), _) => Some(operation),
            _ => None,
        };
        if let Some(operation) = operation {
            return Some(match (&operation.action, Outcome::of(reply)?) {
                (
                    Action::Receive { mode: ReceiveMode::Take, .. },
                    Outcome::Received { handouts, .. },
                ) => Self::Positions(handouts.iter().map(|it| it.delivered.position).collect()),
                (Action::Settle(all), Outcome::Settled(each)) => {
                    let done = all.iter().zip(each).filter(|(_, it)| *it == Settled::Done);
                    let removed = done.filter(|((_, how), _)| removes(*how));
                    Self::Positions(removed.map(|((held, _), _)| held.position).collect())
                }
                (Action::Reject { leases, .. }, Outcome::Settled(each)) => {
                    let done = leases.iter().zip(each).filter(|(_, it)| *it == Settled::Done);
                    Self::Positions(done.map(|(held, _)| held.position).collect())
                }
                (Action::RemoveAt { position, .. }, Outcome::Done) => {
                    Self::Positions([*position].into())
                }
                (Action::Purge, Outcome::Removed(_)) => {
                    Self::Queue(&operation.queue, operation.options.as_of)
                }
                (Action::Delete, Outcome::Removed(_)) => Self::Queue(&operation.queue, None),
                _ => return None,
            });
        }
        let Request::Command(command) = request else { return None };
        Some(match (command, reply) {
            (
                Command::Receive { mode: ReceiveMode::Take, .. },
                Reply::Received { deliveries, .. },
            ) => Self::Positions(deliveries.iter().map(|it| it.position).collect()),
            (Command::Acknowledge { held, .. }, Reply::Settled(each)) => {
                let done = held.iter().zip(each).filter(|(_, is_done)| **is_done);
                Self::Positions(done.map(|(held, _)| held.position).collect())
            }
            (Command::Delete { queue, ids }, _) => Self::Ids(queue, ids),
            (Command::Purge { queue }, _) => Self::Queue(queue, None),
            _ => return None,
        })
    }

    fn covers_message(
        &self,
        position: Position,
        account: &LedgerEntry,
        departure: &RemovedMessage,
    ) -> bool {
        let is_in = |queue: &str| {
            !departure.is_retained
                && (departure.queue == queue
                    || departure.queue.strip_prefix(REORDER_PREFIX) == Some(queue))
        };
        match self {
            Self::Positions(all) => all.contains(&position),
            Self::Topic(topic) => departure.is_retained && departure.queue == *topic,
            Self::Ids(queue, ids) => is_in(queue) && ids.contains(&departure.id),
            Self::Queue(queue, as_of) => {
                is_in(queue) && as_of.is_none_or(|it| account.arrived.1 <= it)
            }
        }
    }
}

#[cfg(test)]
mod tests;
