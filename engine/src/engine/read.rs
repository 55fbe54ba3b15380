//! Queries, answered once a quorum has confirmed that this member still leads and everything older
//! is applied (thesis §6.4); and watches, which only hint.
//!
//! Each item that becomes available wakes the longest-waiting watcher. That client may hang or be gone, so this module
//! checks after a while whether the item was taken. If not, it wakes more watchers, twice as many each time.
//!
//! Next: `fetches` sends what answers refer to.

use super::{Effect, Engine};
use crate::access::Who;
use crate::api::{Rejection, Request, Response, Token};
use crate::ids::{LogIndex, NodeId};
use crate::limits::WAKE_UP_TERM;
use crate::state_machine::{StateMachine, Watched};
use crate::time::Micros;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use core::marker::PhantomData;

/// A client that waits for an item to become available.
#[derive(Debug)]
struct Watch {
    key: u64,
    until: Micros,
    query: Bytes,
}

/// A wake-up to follow up on, because other watchers are still waiting.
#[derive(Clone, Copy, Debug)]
struct Announced {
    /// When to check whether the item was taken.
    look_at: Micros,
    /// The first available item, if the state machine identifies it.
    first: Option<u64>,
    /// The last index at the wake-up. The watcher's command cannot be applied before this entry.
    log_end: LogIndex,
    /// How many watchers to wake if the item was not taken.
    wake: usize,
}

#[derive(Debug)]
pub(super) struct ReadQueue<R> {
    /// Unanswered queries with their callers. Also denied requests, until this member's state is confirmed to be
    /// current.
    queries: BTreeMap<Token, (Who, Request)>,
    /// Total size of the queries and watches.
    bytes: usize,
    /// Confirmed queries with their read indices, which never decrease.
    pub(super) confirmed: VecDeque<(LogIndex, Token)>,
    /// Watchers of each key, oldest first.
    watchers: BTreeMap<u64, VecDeque<Token>>,
    deadlines: BTreeSet<(Micros, Token)>,
    watches: BTreeMap<Token, Watch>,
    /// By key; only for keys that have watchers.
    announced: BTreeMap<u64, Announced>,
    /// The keys of `announced`, ordered by when they are checked.
    looks: BTreeSet<(Micros, u64)>,
    /// Keys for which a watcher was woken since the last turn.
    woken: Vec<u64>,
    replies: PhantomData<R>,
}

fn bytes_of(request: &Request) -> usize {
    match request {
        Request::Propose(bytes)
        | Request::Query(bytes)
        | Request::QueryHere(bytes)
        | Request::QueryStale(bytes)
        | Request::Watch { query: bytes, .. } => bytes.len(),
        Request::Change(_) | Request::Transfer { .. } | Request::Backup(_) => 0,
    }
}

impl<R> Default for ReadQueue<R> {
    fn default() -> Self {
        Self {
            queries: BTreeMap::new(),
            bytes: 0,
            confirmed: VecDeque::new(),
            watchers: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            watches: BTreeMap::new(),
            announced: BTreeMap::new(),
            looks: BTreeSet::new(),
            woken: Vec::new(),
            replies: PhantomData,
        }
    }
}

impl<R> ReadQueue<R> {
    pub(super) fn waiting(&self) -> usize {
        self.queries.len() + self.watches.len()
    }

    /// Bytes of queries and watches that wait.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    fn add_query(&mut self, who: Who, token: Token, request: Request) {
        self.bytes += bytes_of(&request);
        self.queries.insert(token, (who, request));
    }

    pub(super) fn remove_query(&mut self, token: Token) -> Option<(Who, Request)> {
        let (who, request) = self.queries.remove(&token)?;
        self.bytes -= bytes_of(&request);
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
        self.bytes += watch.query.len();
        self.watches.insert(token, watch);
    }

    fn remove_watch(&mut self, token: Token) -> bool {
        let Some(Watch { key, until, query }) = self.watches.remove(&token) else { return false };
        self.bytes -= query.len();
        self.deadlines.remove(&(until, token));
        if let Some(tokens) = self.watchers.get_mut(&key) {
            // Usually a short search: the woken or oldest watcher is at the front.
            if let Some(at) = tokens.iter().position(|watcher| *watcher == token) {
                tokens.remove(at);
            }
            if tokens.is_empty() {
                self.watchers.remove(&key);
                self.forget_announced(key);
            }
        }
        true
    }

    /// The token and query of the oldest watcher of `key`.
    fn longest_waiting(&self, key: u64) -> Option<(Token, &Bytes)> {
        let token = *self.watchers.get(&key)?.front()?;
        Some((token, &self.watches.get(&token)?.query))
    }

    /// Wakes the oldest watcher of `key`.
    fn wake(&mut self, key: u64, effects: &mut Vec<Effect<R>>) {
        if let Some((token, _)) = self.longest_waiting(key) {
            self.remove_watch(token);
            effects.push(Effect::Respond { token, response: Response::Ready });
        }
    }

    /// Schedules a check of `key`, if it still has watchers.
    fn note_announced(&mut self, key: u64, announced: Announced) {
        if !self.watchers.contains_key(&key) {
            return;
        }
        assert!(!self.announced.contains_key(&key));
        self.looks.insert((announced.look_at, key));
        self.announced.insert(key, announced);
    }

    fn forget_announced(&mut self, key: u64) -> Option<Announced> {
        let announced = self.announced.remove(&key)?;
        self.looks.remove(&(announced.look_at, key));
        Some(announced)
    }

    /// Removes and returns a wake-up whose check is due.
    fn take_due_look(&mut self, now: Micros) -> Option<(u64, Announced)> {
        let (_, key) = *self.looks.first().filter(|(look_at, _)| *look_at <= now)?;
        Some((key, self.forget_announced(key)?))
    }

    /// Drops the watch of a client that is gone. A query still gets its response.
    pub(super) fn forget(&mut self, token: Token) {
        self.remove_watch(token);
    }

    pub(super) fn expire_watches(&mut self, now: Micros, effects: &mut Vec<Effect<R>>) {
        while let Some((until, token)) = self.deadlines.first().copied() {
            if until > now {
                break;
            }
            self.remove_watch(token);
            effects.push(Effect::Respond { token, response: Response::TimedOut });
        }
    }

    pub(super) fn abandon_watches(&mut self, leader: Option<NodeId>, effects: &mut Vec<Effect<R>>) {
        self.watchers.clear();
        self.deadlines.clear();
        self.announced.clear();
        self.looks.clear();
        self.woken.clear();
        for (token, watch) in core::mem::take(&mut self.watches) {
            self.bytes -= watch.query.len();
            let response = Response::Rejected(Rejection::NotLeader { leader });
            effects.push(Effect::Respond { token, response });
        }
    }
}

impl<S: StateMachine> Engine<S> {
    /// Answers the queries that are confirmed and whose entries are applied.
    pub(super) fn answer_ready_queries(&mut self, effects: &mut Vec<Effect<S::Reply>>) {
        if !self.has_bodies() {
            return;
        }
        while let Some((index, token)) = self.reads.confirmed.front().copied() {
            if index > self.applied_index {
                break;
            }
            self.reads.confirmed.pop_front();
            let Some((who, request)) = self.reads.remove_query(token) else { continue };
            let judged = match &request {
                Request::Query(query) => self.check_query(who, query).map(|()| query),
                doubted => Err(self.judge_again(who, doubted)),
            };
            let query = match judged {
                Ok(query) => query,
                Err(response) => {
                    effects.push(Effect::Respond { token, response });
                    continue;
                }
            };
            let mut reply = self.machine.query(query);
            let mut wanted = Vec::new();
            S::bodies(&reply, &mut wanted);
            S::tell(&mut reply);
            let response = Response::Answer { at: self.applied_index, reply, bodies: Vec::new() };
            self.respond_with_bodies(token, response, wanted, effects);
        }
    }

    /// Fails confirmed reads when the leader is gone. This follower may be partitioned or removed, and never reach
    /// their read index.
    pub(super) fn abandon_reads(&mut self, effects: &mut Vec<Effect<S::Reply>>) {
        for (_, token) in core::mem::take(&mut self.reads.confirmed) {
            if self.reads.remove_query(token).is_some() {
                let response = Response::Rejected(Rejection::NotLeader { leader: None });
                effects.push(Effect::Respond { token, response });
            }
        }
    }

    /// Whether the log has reached the applied index, so that every body is readable. False for a while after a
    /// snapshot is installed.
    fn has_bodies(&self) -> bool {
        self.applied_index <= self.raft.last_index()
    }

    /// A linearizable query, on the leader or on a follower.
    pub(super) fn query(&mut self, who: Who, token: Token, query: Bytes) {
        self.raft.read_here(token, &mut self.outputs);
        self.reads.add_query(who, token, Request::Query(query));
    }

    /// Holds a denied request until a read round confirms that this member's state is current.
    pub(super) fn confirm_denial(&mut self, who: Who, token: Token, request: Request) {
        self.raft.read_here(token, &mut self.outputs);
        self.reads.add_query(who, token, request);
    }

    /// Answers from the local state, however stale.
    pub(super) fn query_stale(
        &mut self,
        token: Token,
        query: &[u8],
        effects: &mut Vec<Effect<S::Reply>>,
    ) -> Result<(), Response<S::Reply>> {
        if !self.has_bodies() {
            let leader = self.raft.leader();
            return Err(Response::Rejected(Rejection::NotLeader { leader }));
        }
        let mut reply = self.machine.query(query);
        let mut wanted = Vec::new();
        S::bodies(&reply, &mut wanted);
        S::tell(&mut reply);
        let (at, log_time) = (self.applied_index, self.applied_stamp);
        let response = Response::Stale { at, log_time, reply, bodies: Vec::new() };
        self.respond_with_bodies(token, response, wanted, effects);
        Ok(())
    }

    pub(super) fn watch(
        &mut self,
        token: Token,
        query: &[u8],
        until: Micros,
    ) -> Result<(), Response<S::Reply>> {
        match self.machine.watch(query) {
            Watched::Ready | Watched::Invalid => Err(Response::Ready),
            Watched::Wait(key) => {
                // Copy, so that these few bytes do not keep the whole receive buffer alive.
                let query = Bytes::copy_from_slice(query);
                self.reads.add_watch(token, Watch { key, until, query });
                Ok(())
            }
        }
    }

    /// Wakes one watcher for each item that became available, oldest first.
    pub(super) fn wake_watchers(&mut self, effects: &mut Vec<Effect<S::Reply>>) {
        let mut woken = core::mem::take(&mut self.reads.woken);
        let known = woken.len();
        self.machine.take_woken(&mut woken);
        woken[known..].iter().for_each(|key| self.reads.wake(*key, effects));
        // Usually no watcher is left, and no check is needed.
        woken.retain(|key| self.reads.watchers.contains_key(key));
        woken.dedup();
        self.reads.woken = woken;
    }

    /// Checks whether items were taken within `WAKE_UP_TERM` of a wake-up, and wakes more watchers if not.
    pub(super) fn check_wake_ups(&mut self, now: Micros, effects: &mut Vec<Effect<S::Reply>>) {
        while let Some((key, announced)) = self.reads.take_due_look(now) {
            let Some(first) = self.still_ready(key) else { continue };
            let is_fetched = first.is_some() && first != announced.first;
            let look_at = now + WAKE_UP_TERM;
            let next = if is_fetched {
                Announced { look_at, first, log_end: self.raft.last_index(), wake: 1 }
            } else if self.applied_index < announced.log_end {
                // The log is the bottleneck; waking more watchers would only slow it down.
                Announced { look_at, ..announced }
            } else {
                (0..announced.wake).for_each(|_| self.reads.wake(key, effects));
                // Without `first_ready`, items may be coming and going unnoticed, so do not double.
                let wake = if first.is_some() { 2 * announced.wake } else { 1 };
                Announced { look_at, first, log_end: self.raft.last_index(), wake }
            };
            self.reads.note_announced(key, next);
        }
        let mut woken = core::mem::take(&mut self.reads.woken);
        for key in woken.drain(..) {
            if !self.reads.announced.contains_key(&key)
                && let Some(first) = self.still_ready(key)
            {
                let (look_at, log_end) = (now + WAKE_UP_TERM, self.raft.last_index());
                self.reads.note_announced(key, Announced { look_at, first, log_end, wake: 1 });
            }
        }
        self.reads.woken = woken;
    }

    /// `Some` if `key` has both a watcher and an available item; holds the first item, if the state machine identifies
    /// it.
    fn still_ready(&self, key: u64) -> Option<Option<u64>> {
        let (_, query) = self.reads.longest_waiting(key)?;
        let is_ready = !matches!(self.machine.watch(query), Watched::Wait(_));
        is_ready.then(|| self.machine.first_ready(query))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
#[path = "read_tests.rs"]
mod tests;
