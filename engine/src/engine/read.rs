//! Queries, answered once a quorum has confirmed that this member still leads and everything older is applied (thesis
//! §6.4); and watches, whose answers are only hints.
//!
//! Each item that becomes available wakes the longest-waiting watcher. That client may hang or be gone, so this module
//! checks after a while whether the item was taken. If not, it wakes more watchers, twice as many each time.
//!
//! Next: `fetches` sends what answers refer to.

use super::offers::WaitingBlock;
use super::{Effect, Effects, Engine, ServeResult, not_leader};
use crate::access::Who;
use crate::api::{Request, Response, Token};
use crate::ids::{LogIndex, NodeId};
use crate::limits::LONG_POLL_HEAD_START;
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{StateMachine, WatchOutcome};
use crate::time::{Micros, Now};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// A client that waits for an item to become available.
#[derive(Debug)]
struct Watch {
    key: u64,
    until: Micros,
    query: Bytes,
    is_broadcast: bool,
    block: Option<WaitingBlock>,
}

impl Watch {
    fn bytes(&self) -> usize {
        self.query.len() + self.block.as_ref().map_or(0, |it| it.bytes.len())
    }
}

/// A record that a watcher was woken, kept so that other watchers can be woken if it does not take the item.
#[derive(Clone, Copy, Debug)]
struct WakeUpCheck {
    /// When to check whether the item was taken.
    look_at: Micros,
    /// The first available item, if the state machine identifies it.
    first: Option<u64>,
    /// The log's last index when the watcher was woken. The watcher's command cannot be applied before this entry.
    log_end: LogIndex,
    /// How many watchers to wake if the item was not taken.
    wake: usize,
}

/// The pending queries and watches.
#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    /// Unanswered queries with their callers. Also holds requests that failed authorisation, until this member's state
    /// is confirmed to be current and they can be denied.
    queries: BTreeMap<Token, (Who, Request)>,
    /// Total size of the queries.
    bytes: usize,
    /// Total size of the watches.
    watches_bytes: usize,
    /// Queries for which a quorum has confirmed leadership, each with its read index. The indices never decrease.
    pub(super) confirmed: VecDeque<(LogIndex, Token)>,
    /// Stale queries that arrived while an entry was partly applied, or after the turn's work budget was spent.
    deferred: VecDeque<(Token, Bytes)>,
    /// Watchers of each key, oldest first.
    watchers: BTreeMap<u64, VecDeque<Token>>,
    deadlines: BTreeSet<(Micros, Token)>,
    watches: BTreeMap<Token, Watch>,
    /// For each key that still has watchers: its last wake-up, to check later whether the item was taken.
    announced: BTreeMap<u64, WakeUpCheck>,
    /// The keys in `announced`, ordered by when to check whether their woken watcher took its item.
    looks: BTreeSet<(Micros, u64)>,
    /// Keys for which a watcher was woken since the last turn.
    woken: Vec<u64>,
    /// Keys that have lost their last watcher since the last turn.
    pub(super) unwatched: Vec<u64>,
}

pub(crate) fn request_bytes(request: &Request) -> usize {
    match request {
        Request::Propose(bytes)
        | Request::Query(bytes)
        | Request::QueryHere(bytes)
        | Request::QueryStale(bytes)
        | Request::ProposeWhenReady { block: bytes, .. }
        | Request::Watch { query: bytes, .. } => bytes.len(),
        Request::Change(_) | Request::Transfer { .. } | Request::Backup(_) => 0,
    }
}

impl ReadQueue {
    pub(super) fn pending_request_count(&self) -> usize {
        self.queries.len() + self.deferred.len() + self.watches.len()
    }

    /// Whether a query needs no more confirmation, and waits only for entries to be applied or for work budget.
    pub(super) fn has_answerable_queries(&self) -> bool {
        !self.confirmed.is_empty() || !self.deferred.is_empty()
    }

    pub(super) fn watches_len(&self) -> usize {
        self.watches.len()
    }

    pub(super) fn watches_bytes(&self) -> usize {
        self.watches_bytes
    }

    /// The total size of the pending queries, in bytes.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn remove_query(&mut self, token: Token) -> Option<(Who, Request)> {
        let (who, request) = self.queries.remove(&token)?;
        self.bytes -= request_bytes(&request);
        Some((who, request))
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        let until = self.deadlines.first().map(|(until, _)| *until);
        let look_at = self.looks.first().map(|(look_at, _)| *look_at);
        until.into_iter().chain(look_at).min()
    }

    fn add_watch(&mut self, token: Token, watch: Watch) {
        self.watchers.entry(watch.key).or_default().push_back(token);
        self.deadlines.insert((watch.until, token));
        self.watches_bytes += watch.bytes();
        self.watches.insert(token, watch);
    }

    pub(super) fn add_waiting_block(
        &mut self,
        token: Token,
        key: u64,
        until: Micros,
        query: Bytes,
        block: WaitingBlock,
    ) {
        self.add_watch(token, Watch { key, until, query, is_broadcast: false, block: Some(block) });
    }

    /// The oldest watcher of `key`, and its block if it has one.
    pub(super) fn first_in_line(&self, key: u64) -> Option<(Token, Option<WaitingBlock>)> {
        let (token, _) = self.oldest_watcher(key)?;
        Some((token, self.watches[&token].block.clone()))
    }

    pub(super) fn time_out<R>(&mut self, token: Token, effects: &mut Vec<Effect<R>>) {
        if self.watches.contains_key(&token) {
            self.remove_watch(token);
            effects.push(Effect::Respond { token, response: Response::TimedOut });
        }
    }

    pub(super) fn remove_watch(&mut self, token: Token) {
        let Some(watch @ Watch { key, until, .. }) = self.watches.remove(&token) else { return };
        self.watches_bytes -= watch.bytes();
        self.deadlines.remove(&(until, token));
        if let Some(tokens) = self.watchers.get_mut(&key) {
            // The linear search is usually short: the watcher to remove is typically the oldest, at the front.
            if let Some(at) = tokens.iter().position(|watcher| *watcher == token) {
                tokens.remove(at);
            }
            if tokens.is_empty() {
                self.watchers.remove(&key);
                self.unwatched.push(key);
                self.cancel_wake_up_check(key);
            }
        }
    }

    /// The token and query of the oldest watcher of `key`.
    fn oldest_watcher(&self, key: u64) -> Option<(Token, &Bytes)> {
        let token = *self.watchers.get(&key)?.front()?;
        Some((token, &self.watches.get(&token)?.query))
    }

    /// Wakes the oldest watcher of `key`, or all that wait for a broadcast.
    #[inline(always)]
    fn wake<R>(&mut self, key: u64, effects: &mut Vec<Effect<R>>) {
        while let Some((token, _)) = self.oldest_watcher(key) {
            let is_broadcast = self.watches[&token].is_broadcast;
            self.remove_watch(token);
            effects.push(Effect::Respond { token, response: Response::Ready });
            if !is_broadcast {
                break;
            }
        }
    }

    /// Schedules a check of whether the woken watcher of `key` took its item, if other watchers are still waiting.
    fn schedule_wake_up_check(&mut self, key: u64, announced: WakeUpCheck) {
        if !self.watchers.contains_key(&key) {
            return;
        }
        assert!(!self.announced.contains_key(&key));
        self.looks.insert((announced.look_at, key));
        self.announced.insert(key, announced);
    }

    fn cancel_wake_up_check(&mut self, key: u64) -> Option<WakeUpCheck> {
        let announced = self.announced.remove(&key)?;
        self.looks.remove(&(announced.look_at, key));
        Some(announced)
    }

    /// Removes and returns a wake-up whose check is due.
    fn take_due_wake_up(&mut self, now: Micros) -> Option<(u64, WakeUpCheck)> {
        let (_, key) = *self.looks.first().filter(|(look_at, _)| *look_at <= now)?;
        Some((key, self.cancel_wake_up_check(key)?))
    }

    pub(super) fn expire_watches<R>(&mut self, now: Micros, effects: &mut Vec<Effect<R>>) {
        while let Some((until, token)) = self.deadlines.first().copied() {
            if until > now {
                break;
            }
            self.time_out(token, effects);
        }
    }

    pub(super) fn abandon_watches<R>(
        &mut self,
        leader: Option<NodeId>,
        effects: &mut Vec<Effect<R>>,
    ) {
        self.unwatched.extend(core::mem::take(&mut self.watchers).into_keys());
        self.deadlines.clear();
        self.announced.clear();
        self.looks.clear();
        self.woken.clear();
        for (token, watch) in core::mem::take(&mut self.watches) {
            self.watches_bytes -= watch.bytes();
            effects.push(Effect::Respond { token, response: not_leader(leader) });
        }
    }
}

impl<S: StateMachine> Engine<S> {
    /// Answers the queries that are confirmed and whose entries are applied.
    pub(super) fn answer_ready_queries(&mut self, effects: &mut Effects<S>) {
        self.collect_state_machine_work();
        while self.can_answer_more_queries() && !self.turn.querying.is_budget_spent() {
            if !self.is_confirmed_query_ready() {
                let (token, query) = self.reads.deferred.pop_front().expect("a query is due");
                self.reads.bytes -= query.len();
                if let Err(response) = self.answer_stale(token, &query, effects) {
                    effects.push(Effect::Respond { token, response });
                }
                continue;
            }
            let (_, token) = self.reads.confirmed.pop_front().expect("checked above");
            let Some((who, request)) = self.reads.remove_query(token) else { continue };
            let judged = match &request {
                Request::Query(query) => self.check_query(who, query).map(|()| query),
                doubted => Err(self.reauthorise(who, doubted)),
            };
            let at = self.applied_index;
            let answer = |reply| Response::Answer { at, reply, bodies: Vec::new() };
            match judged {
                Ok(query) => self.answer_query(token, query, answer, effects),
                Err(response) => effects.push(Effect::Respond { token, response }),
            }
        }
    }

    pub(crate) fn watchers(&self, key: u64) -> impl Iterator<Item = Token> {
        self.reads.watchers.get(&key).into_iter().flatten().copied()
    }

    pub(crate) fn watched_query(&self, token: Token) -> Option<&[u8]> {
        self.reads.watches.get(&token).map(|watch| &*watch.query)
    }

    /// Whether another turn could answer a query at once.
    pub(super) fn can_answer_more_queries(&self) -> bool {
        self.is_between_entries()
            && (self.is_confirmed_query_ready() || !self.reads.deferred.is_empty())
    }

    fn is_confirmed_query_ready(&self) -> bool {
        let first = self.reads.confirmed.front();
        first.is_some_and(|(index, _)| *index <= self.applied_index) && self.are_bodies_readable()
    }

    /// Fails confirmed reads when the leader is gone. This follower may be partitioned or removed, and never reach
    /// their read index.
    pub(super) fn abandon_reads(&mut self, effects: &mut Effects<S>) {
        for (_, token) in core::mem::take(&mut self.reads.confirmed) {
            if self.reads.remove_query(token).is_some() {
                effects.push(Effect::Respond { token, response: not_leader(None) });
            }
        }
    }

    /// Sends the callers of all queries that wait for the state machine to another member.
    pub(super) fn redirect_queries(&mut self, effects: &mut Effects<S>) {
        self.abandon_reads(effects);
        for (token, query) in self.reads.deferred.drain(..) {
            self.reads.bytes -= query.len();
            effects.push(Effect::Respond { token, response: not_leader(self.raft.leader()) });
        }
    }

    /// Whether the log extends to the applied index, so that every message body can be read. False for a while after a
    /// snapshot is installed.
    fn are_bodies_readable(&self) -> bool {
        self.applied_index <= self.raft.last_index() && !self.is_installing()
    }

    /// Queues a linearizable query, or a request that failed authorisation, until a quorum confirms that this member's
    /// state is current.
    pub(super) fn queue_until_leadership_confirmed(
        &mut self,
        who: Who,
        token: Token,
        request: Request,
    ) {
        self.raft.read_here(token, &mut self.outputs);
        self.reads.bytes += request_bytes(&request);
        self.reads.queries.insert(token, (who, request));
    }

    /// Answers from the local state, however stale.
    pub(super) fn query_stale(
        &mut self,
        token: Token,
        query: &[u8],
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        // During a snapshot install, which may take long, `answer_stale` redirects the caller instead of deferring the
        // query.
        if self.is_installing()
            || self.is_between_entries() && !self.turn.querying.is_budget_spent()
        {
            return self.answer_stale(token, query, effects);
        }
        self.reads.bytes += query.len();
        self.reads.deferred.push_back((token, Bytes::copy_from_slice(query)));
        Ok(())
    }

    fn answer_stale(
        &mut self,
        token: Token,
        query: &[u8],
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        if !self.are_bodies_readable() {
            return Err(not_leader(self.raft.leader()));
        }
        let (at, log_time) = (self.applied_index, self.applied_stamp);
        let stale = |reply| Response::Stale { at, log_time, reply, bodies: Vec::new() };
        self.answer_query(token, query, stale, effects);
        Ok(())
    }

    /// Runs a query, and responds once its bodies are read.
    fn answer_query(
        &mut self,
        token: Token,
        query: &[u8],
        response: impl FnOnce(S::Reply) -> Response<S::Reply>,
        effects: &mut Effects<S>,
    ) {
        let mut reply = self.machine.query(query);
        self.turn.querying.add(self.machine.take_work());
        let mut wanted = Vec::new();
        S::bodies(&reply, &mut wanted);
        S::tell(&mut reply);
        self.respond_with_bodies(token, response(reply), wanted, effects);
    }

    /// The limits apply only to a watch that has to wait, so a client that retries at the limit is polling.
    pub(super) fn register_watch(
        &mut self,
        now: Now,
        token: Token,
        query: &[u8],
        until: Micros,
    ) -> ServeResult<S> {
        match self.machine.watch(query) {
            WatchOutcome::Ready | WatchOutcome::Invalid => {
                crate::probes::Probe("a watch is ready while the leader is at its watch limit")
                    .hit_if(self.watch_pool_usage().is_full());
                Err(Response::Ready)
            }
            outcome @ (WatchOutcome::Wait(key) | WatchOutcome::WaitForBroadcast(key)) => {
                if let Err(rejection) = self.check_watch_limits() {
                    return Err(match until <= now.monotonic {
                        true => Response::TimedOut,
                        false => Response::Rejected(rejection),
                    });
                }
                // Copy, so that these few bytes do not keep the whole receive buffer alive.
                let query = Bytes::copy_from_slice(query);
                let is_broadcast = outcome != WatchOutcome::Wait(key);
                self.reads.add_watch(token, Watch { key, until, query, is_broadcast, block: None });
                Ok(())
            }
        }
    }

    /// Wakes one watcher for each item that became available, oldest first.
    pub(super) fn wake_watchers(&mut self, effects: &mut Effects<S>) {
        let mut woken = core::mem::take(&mut self.reads.woken);
        let known = woken.len();
        self.machine.take_woken(&mut woken);
        woken[known..].iter().for_each(|key| self.reads.wake(*key, effects));
        // Whether an item was taken is checked later only for keys with further watchers, and usually there are none.
        woken.retain(|key| self.reads.watchers.contains_key(key));
        woken.dedup();
        self.reads.woken = woken;
    }

    /// Checks whether items were taken within `LONG_POLL_HEAD_START` of a wake-up, and wakes more watchers if not.
    pub(super) fn check_wake_ups(&mut self, now: Micros, effects: &mut Effects<S>) {
        while let Some((key, announced)) = self.reads.take_due_wake_up(now) {
            let Some(first) = self.ready_item_for_watcher(key) else { continue };
            let is_fetched = first.is_some() && first != announced.first;
            let look_at = now + LONG_POLL_HEAD_START;
            let next = if is_fetched {
                WakeUpCheck { look_at, first, log_end: self.raft.last_index(), wake: 1 }
            } else if self.applied_index < announced.log_end {
                // The woken watcher's command may still be queued in the log. Waking more watchers would only add to
                // that backlog.
                WakeUpCheck { look_at, ..announced }
            } else {
                (0..announced.wake).for_each(|_| self.reads.wake(key, effects));
                // If the state machine cannot identify the first item, items may be taken without this check noticing,
                // so do not double the number of watchers to wake.
                let wake = if first.is_some() { 2 * announced.wake } else { 1 };
                WakeUpCheck { look_at, first, log_end: self.raft.last_index(), wake }
            };
            self.reads.schedule_wake_up_check(key, next);
        }
        let mut woken = core::mem::take(&mut self.reads.woken);
        for key in woken.drain(..) {
            if !self.reads.announced.contains_key(&key)
                && let Some(first) = self.ready_item_for_watcher(key)
            {
                let (look_at, log_end) = (now + LONG_POLL_HEAD_START, self.raft.last_index());
                self.reads
                    .schedule_wake_up_check(key, WakeUpCheck { look_at, first, log_end, wake: 1 });
            }
        }
        self.reads.woken = woken;
    }

    /// `Some` if `key` has both a watcher and an available item; holds the first item, if the state machine identifies
    /// it.
    fn ready_item_for_watcher(&self, key: u64) -> Option<Option<u64>> {
        let (_, query) = self.reads.oldest_watcher(key)?;
        let is_ready =
            matches!(self.machine.watch(query), WatchOutcome::Ready | WatchOutcome::Invalid);
        is_ready.then(|| self.machine.first_ready(query))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
#[path = "read_tests.rs"]
mod tests;
