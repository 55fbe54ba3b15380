//! No lost wake-ups: a watch (long poll) must not time out while its queue has an available message that has not woken
//! any other watch.
//!
//! A watch is registered only while its queue has nothing available. Each message that then becomes available wakes the
//! oldest watch. So when a watch times out, an older watch must have been woken since for every available message.
//!
//! A woken client may have died, or the notification may be lost. So a message that nobody fetches must wake the next
//! watch within a few periods of `LONG_POLL_HEAD_START`: hung clients do not block others for long.

use super::{Rule, Violation};
use engine::api::{Response, Token};
use engine::ids::{LogIndex, NodeId};
use engine::limits::LONG_POLL_HEAD_START;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use queues::{Inquiry, Outcome, Query, QueueSettings, Queues};
use std::collections::BTreeMap;

/// The engine's wake-up period, plus a quarter for clock drift and late turns.
const WAKE_UP_PERIOD_US: u64 = LONG_POLL_HEAD_START.0 * 5 / 4;

/// How many watches a queue must wake: one per available message, but none if it is paused. With groups, tenants or
/// limits it is one, if a receive would get any.
fn wake_ups_due(machine: &Queues, queue: &str) -> u64 {
    let available @ 1.. = machine.available(queue) else { return 0 };
    let ask = |inquiry: Inquiry| Outcome::of(&machine.query(&inquiry.encode()));
    let has_tenants = || {
        let first = ask(Inquiry::Tenants { queue: queue.to_owned(), from: String::new(), max: 1 });
        matches!(first, Some(Outcome::Tenants(page)) if !page.tenants.is_empty())
    };
    let is_limited =
        |it: &QueueSettings| it.grouped || it.concurrency.is_some() || it.rate.is_some();
    match ask(Inquiry::Describe { queue: queue.to_owned() }) {
        Some(Outcome::Described(it)) if it.settings.paused => 0,
        Some(Outcome::Described(it)) if is_limited(&it.settings) || has_tenants() => {
            it.is_ready.into()
        }
        _ if matches!(
            ask(Inquiry::HeldBack { queue: queue.to_owned() }),
            Some(Outcome::HeldBack(Some(_)))
        ) =>
        {
            0
        }
        _ => available,
    }
}

/// A pending watch: a client's request to be woken when its queue has a message.
#[derive(Clone, Debug)]
struct Watch {
    /// The watch's number in order of arrival since the process started. Request tokens cannot serve for this, because
    /// the real node does not assign them in ascending order.
    number: u64,
    queue: String,
    query: Vec<u8>,
    /// How many older watches of the queue were woken since this one began.
    woken_before: u64,
    /// Messages of the queue that were available when the latest turn ended.
    available: u64,
    /// Whether a turn has ended since the watch began.
    is_settled: bool,
    /// The first available message at the last check.
    first: Option<u64>,
    /// The deadline for waking this watch, as long as the queue's first available message stays the same.
    first_until_us: u64,
    /// Whether the client is gone, and the engine knows it.
    is_gone: bool,
}

/// The watches that a node has received since its process started. Watches of disconnected clients are kept, because
/// they may have been woken just before.
#[derive(Clone, Default, Debug)]
pub struct WakeUps {
    asked: u64,
    watches: BTreeMap<Token, Watch>,
    /// The time of the last check for overdue watches.
    checked_us: u64,
    /// The last log index at the previous check for overdue watches. If that entry is still not applied at the next
    /// check, the node is lagging and wake-up deadlines do not apply.
    log_end: LogIndex,
}

impl WakeUps {
    /// Records a client's watch.
    pub fn asked(&mut self, token: Token, query: &[u8]) {
        if let Ok(Query::Available { queue }) = Query::decode(query) {
            self.asked += 1;
            let number = self.asked;
            let watch = Watch {
                number,
                queue,
                query: query.to_vec(),
                woken_before: 0,
                available: 0,
                is_settled: false,
                first: None,
                first_until_us: 0,
                is_gone: false,
            };
            self.watches.insert(token, watch);
        }
    }

    /// Records that the engine was told that this watch's client has disconnected.
    pub fn forgotten(&mut self, token: Token) {
        if let Some(watch) = self.watches.get_mut(&token) {
            watch.is_gone = true;
        }
    }

    /// Checks a response. Call this in the order of the node's responses.
    ///
    /// # Errors
    /// [`Rule::WakeUps`].
    pub fn answered<R>(
        &mut self,
        at_us: u64,
        node: NodeId,
        token: Token,
        response: &Response<R>,
    ) -> Result<(), Violation> {
        let Some(watch) = self.watches.remove(&token) else { return Ok(()) };
        if matches!(response, Response::Ready) {
            let younger = self.watches.values_mut().filter(|other| other.number > watch.number);
            for other in younger.filter(|other| other.queue == watch.queue) {
                engine::probes::Probe("a watch is woken ahead of others as its client disconnects")
                    .hit_if(watch.is_gone);
                other.woken_before += 1;
            }
        }
        let is_late = matches!(response, Response::TimedOut) && watch.is_settled;
        if !is_late || watch.available <= watch.woken_before {
            return Ok(());
        }
        let explanation = format!(
            "node {node} lets a watch of {:?} time out with {} messages available, and has woken {} who \
             had waited longer",
            watch.queue, watch.available, watch.woken_before
        );
        Err(Violation::new(Rule::WakeUps, at_us, explanation))
    }

    /// Checks for overdue watches at the end of an event-loop turn, after all its responses were passed to
    /// [`answered`](Self::answered).
    ///
    /// # Errors
    /// [`Rule::WakeUps`].
    pub fn settle(
        &mut self,
        at_us: u64,
        replica: &Replica<Queues>,
        has_applied: bool,
    ) -> Result<(), Violation> {
        let machine = replica.machine();
        for watch in self.watches.values_mut().filter(|watch| has_applied || !watch.is_settled) {
            watch.available = wake_ups_due(machine, &watch.queue);
            watch.is_settled = true;
        }
        if self.watches.is_empty() || at_us < self.checked_us + WAKE_UP_PERIOD_US / 4 {
            return Ok(());
        }
        // Wake-up deadlines do not apply to a node that was paused or that lags in applying its log.
        let is_slow =
            at_us > self.checked_us + WAKE_UP_PERIOD_US || replica.applied_index() < self.log_end;
        (self.checked_us, self.log_end) = (at_us, replica.raft().last_index());
        let first = |watch: &Watch| machine.first_ready(&watch.query);
        self.check_overdue(at_us, replica.raft().node(), is_slow, first)
    }

    /// Checks that no watch waits long while the same message remains the first available one.
    fn check_overdue(
        &mut self,
        at_us: u64,
        node: NodeId,
        is_slow: bool,
        first: impl Fn(&Watch) -> Option<u64>,
    ) -> Result<(), Violation> {
        let mut older: BTreeMap<String, u32> = BTreeMap::new();
        let mut in_line: Vec<&mut Watch> =
            self.watches.values_mut().filter(|watch| !watch.is_gone).collect();
        in_line.sort_unstable_by_key(|watch| watch.number);
        for watch in in_line {
            let older = older.entry(watch.queue.clone()).or_default();
            let now_first = first(watch);
            if is_slow || watch.first != now_first {
                watch.first = now_first;
                // The engine doubles the number of watches that it wakes in each period, so the deadline grows with the
                // logarithm of the number of older watches.
                let terms = 3 + u64::from(older.checked_ilog2().map_or(0, |log| log + 1));
                watch.first_until_us = at_us + terms * WAKE_UP_PERIOD_US;
            }
            *older += 1;
            if watch.first.is_some() && at_us > watch.first_until_us {
                let explanation = format!(
                    "node {node} has a message in {:?} that nobody fetches, and lets a client wait for one",
                    watch.queue
                );
                return Err(Violation::new(Rule::WakeUps, at_us, explanation));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(wake_ups: &mut WakeUps, tokens: &[u64]) {
        let query = Query::Available { queue: "q".to_owned() }.encode();
        tokens.iter().for_each(|token| wake_ups.asked(Token(*token), &query));
        wake_ups.watches.values_mut().for_each(|watch| watch.is_settled = true);
    }

    fn ends(wake_ups: &mut WakeUps, token: u64, response: &Response<()>) -> bool {
        wake_ups.answered(0, NodeId(1), Token(token), response).is_ok()
    }

    #[test]
    fn each_message_wakes_one_who_waits() {
        let mut wake_ups = WakeUps::default();
        asked(&mut wake_ups, &[2, 1, 3]);
        assert!(ends(&mut wake_ups, 2, &Response::Ready));
        wake_ups.watches.values_mut().for_each(|watch| watch.available = 1);
        assert!(ends(&mut wake_ups, 1, &Response::TimedOut), "the first was told of it");
        wake_ups.watches.values_mut().for_each(|watch| watch.available = 2);
        assert!(!ends(&mut wake_ups, 3, &Response::TimedOut), "nobody was told of the second");
    }

    #[test]
    fn nobody_waits_for_long_behind_those_who_do_not_come() {
        let mut wake_ups = WakeUps::default();
        asked(&mut wake_ups, &[1, 2]);
        let mut look =
            |at_us, first| wake_ups.check_overdue(at_us, NodeId(1), false, |_| first).is_ok();
        assert!(look(0, None));
        assert!(look(100 * WAKE_UP_PERIOD_US, Some(7)), "it has just come");
        assert!(look(103 * WAKE_UP_PERIOD_US, Some(7)));
        assert!(look(104 * WAKE_UP_PERIOD_US, Some(8)), "somebody fetched the first");
        assert!(!look(108 * WAKE_UP_PERIOD_US, Some(8)));
    }
}
