//! Reads of old entries: to apply them after a restart, to send them to a lagging follower, and for the bodies that
//! answers refer to. Recent entries are in Raft's cache; the rest is fetched from the store.
//!
//! Owns a small cache of fetched entries, since a batch is often delivered in several receives. An answer that needs a
//! missing entry waits for its repair, up to a timeout. Next: `excerpts` for how much is read, `repair`.

use super::{Effect, Effects, Engine, Fetch, FetchId, SnapshotRead};
use crate::api::{Response, Token};
use crate::ids::{LogIndex, NodeId};
use crate::limits::{self, bounds};
use crate::probes;
use crate::record::Record;
use crate::record::pages::Excerpt;
use crate::state_machine::{BodyRef, StateMachine};
use crate::time::{Micros, Now};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::Peekable;
use core::ops::Range;

/// How long a response waits for a missing entry to be fetched from another member.
const REPAIR_TIMEOUT: Micros = Micros::from_secs(5);

/// The reads from the store that are in flight, each with its purpose.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    last_id: FetchId,
    under_way: BTreeMap<FetchId, FetchPurpose>,
    is_applying: bool,
}

#[derive(Debug)]
pub(super) enum FetchPurpose {
    Apply(LogIndex),
    Follower(NodeId),
    /// Records for another member's repair request.
    Member(NodeId),
    /// A snapshot chunk: follower, snapshot index and byte offset.
    Snapshot(NodeId, LogIndex, u64),
    /// A chunk of the snapshot that is being installed.
    Install,
    /// Records that a backup client has requested.
    Backup(u64),
    /// A snapshot chunk that a backup client has requested.
    BackupState(u64),
    /// An entry whose still-referenced message bodies are being copied into a new entry.
    Relocation,
    /// Message bodies for pending responses. Holds the index range, so that a short read can be continued.
    Bodies(Range<LogIndex>),
}

impl Fetches {
    fn begin(&mut self, purpose: FetchPurpose) -> FetchId {
        self.last_id = FetchId(self.last_id.0 + 1);
        self.under_way.insert(self.last_id, purpose);
        self.last_id
    }

    /// The id of the fetch that was begun last.
    pub(super) fn last_id(&self) -> FetchId {
        self.last_id
    }

    /// Begins a read of `entries`, which may stop after `bytes_max`.
    pub(super) fn begin_entries_fetch<R>(
        &mut self,
        purpose: FetchPurpose,
        entries: Range<LogIndex>,
        bytes_max: usize,
    ) -> Effect<R> {
        let Range { start: first, end } = entries;
        Effect::Fetch(Fetch { id: self.begin(purpose), first, end, bytes_max })
    }

    fn fetch_bodies_effect<R>(&mut self, entries: Range<LogIndex>) -> Effect<R> {
        self.begin_entries_fetch(
            FetchPurpose::Bodies(entries.clone()),
            entries,
            limits::DELIVERY_BYTES_TARGET,
        )
    }

    pub(super) fn is_for_bodies(&self, id: FetchId) -> bool {
        matches!(self.under_way.get(&id), Some(FetchPurpose::Bodies(_)))
    }

    /// Begins a read of a chunk of the snapshot whose last entry is `index`.
    #[cold]
    pub(super) fn read_snapshot_chunk<R>(
        &mut self,
        purpose: FetchPurpose,
        index: LogIndex,
        offset: u64,
        len: usize,
    ) -> Effect<R> {
        Effect::ReadSnapshot(SnapshotRead { id: self.begin(purpose), index, offset, len })
    }
}

/// Removes the first range of consecutive indices from the ascending `indices`, and returns it.
pub(super) fn take_consecutive_range<'a>(
    indices: &mut Peekable<impl Iterator<Item = &'a LogIndex>>,
) -> Option<Range<LogIndex>> {
    let first = *indices.next()?;
    let mut end = first.next();
    while indices.next_if_eq(&&end).is_some() {
        end = end.next();
    }
    Some(first..end)
}

/// Responses that wait for message bodies to be read, and a cache of recently fetched entries.
#[derive(Debug)]
pub(super) struct PendingBodyReads<R> {
    last_answer: u64,
    waiting: BTreeMap<u64, PendingResponse<R>>,
    /// The total size of the message bodies of pending responses.
    bytes: u64,
    /// For each entry being fetched: the ids of the responses that need it, each with the body's index in that
    /// response.
    asked: BTreeMap<LogIndex, Vec<(u64, usize)>>,
    /// The ids of responses that wait for a missing entry to be repaired, with their deadlines; oldest first.
    stuck: VecDeque<(Micros, u64)>,
    recent: RecordCache,
}

/// A response that cannot be sent until the rest of its message bodies are read.
#[derive(Debug)]
struct PendingResponse<R> {
    token: Token,
    response: Response<R>,
    wanted: Vec<BodyRef>,
    found: Vec<Bytes>,
    missing: usize,
    bytes: u64,
    /// Set at the end of the turn in which it began to wait.
    since: Option<Micros>,
}

impl<R> Default for PendingBodyReads<R> {
    fn default() -> Self {
        Self {
            last_answer: 0,
            waiting: BTreeMap::new(),
            bytes: 0,
            asked: BTreeMap::new(),
            stuck: VecDeque::new(),
            recent: RecordCache::default(),
        }
    }
}

impl<R> PendingBodyReads<R> {
    pub(super) fn pending_request_count(&self) -> usize {
        self.waiting.len()
    }

    /// The total size of the message bodies of pending responses.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.bytes
    }

    /// The indices of the entries that pending responses need, ascending.
    pub(super) fn awaited_entries(&self) -> impl Iterator<Item = LogIndex> + '_ {
        self.asked.keys().copied()
    }

    /// The byte ranges of an entry's payload that pending responses need.
    pub(super) fn awaited_byte_ranges(
        &self,
        index: LogIndex,
    ) -> impl Iterator<Item = Range<usize>> {
        let waiters = self.asked.get(&index).into_iter().flatten();
        waiters.map(|(answer, slot)| payload_range_of(self.waiting[answer].wanted[*slot]))
    }

    /// At the end of a turn: notes when the new responses began to wait.
    pub(super) fn start_timers(&mut self, now: Micros) {
        let new = self.waiting.values_mut().rev().take_while(|it| it.since.is_none());
        new.for_each(|it| it.since = Some(now));
    }

    /// How long the oldest response has waited for its bodies.
    pub(super) fn longest_wait(&self, now: Micros) -> Micros {
        let since = self.waiting.values().next().and_then(|it| it.since);
        since.map_or(Micros::ZERO, |since| now.since(since))
    }

    pub(super) fn limit_cache(&mut self, bytes_max: usize) {
        self.recent.bytes_max = Some(bytes_max);
    }

    /// A fetched entry, if it is still cached.
    pub(super) fn cached_record(&self, index: LogIndex) -> Option<&Record> {
        self.recent.entries.get(&index)
    }

    /// Fills pending responses from an entry that arrived from the disk or from another member, and caches the entry.
    pub(super) fn fill_responses_from(&mut self, record: &Record, effects: &mut Vec<Effect<R>>) {
        self.fill_pending_responses(record.index(), |body| Some(body_of(record, body)), effects);
        self.recent.insert(record.clone());
    }

    /// Makes the responses that need this entry wait for its repair, until the deadline `until`.
    fn await_repair(&mut self, index: LogIndex, until: Micros) {
        let answers = self.asked.get(&index).into_iter().flatten();
        self.stuck.extend(answers.map(|(answer, _)| (until, *answer)));
    }

    /// The earliest deadline of the responses that wait for a missing entry to be repaired.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.stuck.front().map(|(until, _)| *until)
    }

    /// Removes a pending response. The reads started for it may still complete.
    fn remove_response(&mut self, answer: u64) -> Option<PendingResponse<R>> {
        let waiting = self.waiting.remove(&answer)?;
        self.bytes -= waiting.bytes;
        for body in &waiting.wanted {
            let index = body.position.index;
            if let Some(waiters) = self.asked.get_mut(&index) {
                waiters.retain(|(waiter, _)| *waiter != answer);
                if waiters.is_empty() {
                    self.asked.remove(&index);
                }
            }
        }
        Some(waiting)
    }

    /// Uses `find` to fill in the bodies that pending responses need from entry `index`, and sends the responses that
    /// are now complete.
    fn fill_pending_responses(
        &mut self,
        index: LogIndex,
        find: impl Fn(BodyRef) -> Option<Bytes>,
        effects: &mut Vec<Effect<R>>,
    ) {
        for (answer, slot) in self.asked.remove(&index).unwrap_or_default() {
            let waiting = self.waiting.get_mut(&answer).expect("incomplete answers are kept");
            let Some(body) = find(waiting.wanted[slot]) else {
                self.asked.entry(index).or_default().push((answer, slot));
                continue;
            };
            waiting.found[slot] = body;
            waiting.missing -= 1;
            if waiting.missing == 0 {
                let PendingResponse { token, response, found, bytes, .. } =
                    self.waiting.remove(&answer).expect("checked above");
                self.bytes -= bytes;
                effects.push(Effect::Respond { token, response: with_bodies(response, found) });
            }
        }
    }
}

/// A cache of fetched entries, bounded in bytes; evicts the oldest first.
#[derive(Debug, Default)]
struct RecordCache {
    entries: BTreeMap<LogIndex, Record>,
    ages: VecDeque<LogIndex>,
    bytes: usize,
    /// A lower limit, on a node with little memory.
    bytes_max: Option<usize>,
}

impl RecordCache {
    fn insert(&mut self, record: Record) {
        let (index, bytes) = (record.index(), record.bytes().len());
        if self.entries.insert(index, record).is_none() {
            self.ages.push_back(index);
            self.bytes += bytes;
        }
        while bounds::FETCHED_BYTES_MAX.is_exceeded_by(self.bytes)
            || self.bytes_max.is_some_and(|max| self.bytes > max)
        {
            let oldest = self.ages.pop_front().expect("a cache over its limit is not empty");
            let record = self.entries.remove(&oldest).expect("every index in `ages` is cached");
            self.bytes -= record.bytes().len();
        }
    }
}

pub(super) fn body_of(record: &Record, body: BodyRef) -> Bytes {
    let slice = record.payload_slice(body.position.offset, body.len);
    let slice = slice.expect("a state machine refers only to what it was given");
    copy_if_small_slice(slice, record.bytes().len())
}

/// Looks for `body` in the excerpts (verified byte ranges, sorted by offset) that were read from its entry.
fn body_from_excerpts(excerpts: &[Excerpt], body: BodyRef) -> Option<Bytes> {
    let part = payload_range_of(body);
    let before = excerpts.partition_point(|excerpt| excerpt.offset <= part.start);
    let Excerpt { offset, bytes, .. } = excerpts[..before].last()?;
    let within = part.start - offset..part.end - offset;
    (within.end <= bytes.len()).then(|| copy_if_small_slice(bytes.slice(within), bytes.len()))
}

/// Returns `body` as a slice of its read buffer, or as a copy if the slice would keep a much larger buffer alive.
fn copy_if_small_slice(body: Bytes, read_bytes: usize) -> Bytes {
    if body.len() * 4 < read_bytes { Bytes::copy_from_slice(&body) } else { body }
}

fn payload_range_of(body: BodyRef) -> Range<usize> {
    let start = body.position.offset as usize;
    start..start + body.len as usize
}

fn with_bodies<R>(mut response: Response<R>, found: Vec<Bytes>) -> Response<R> {
    if let Some(bodies) = response.bodies_mut() {
        *bodies = found;
    }
    response
}

impl<S: StateMachine> Engine<S> {
    /// Sends `response` with the `wanted` message bodies: at once if they are in memory, otherwise once they are read.
    pub(super) fn respond_with_bodies(
        &mut self,
        token: Token,
        response: Response<S::Reply>,
        wanted: Vec<BodyRef>,
        effects: &mut Effects<S>,
    ) {
        if wanted.is_empty() {
            return self.respond_when_computed(token, response, effects);
        }
        let bytes: u64 = wanted.iter().map(|body| u64::from(body.len)).sum();
        let max = limits::ANSWER_BODIES_BYTES_MAX as u64;
        if bytes > max {
            let response = Response::TooLarge { bytes, max };
            return effects.push(Effect::Respond { token, response });
        }
        if let Some(lost) = wanted.iter().find(|it| self.repair.is_lost(it.position.index)) {
            let response = Response::BodyMissing { entry: lost.position.index, is_lost: true };
            return effects.push(Effect::Respond { token, response });
        }
        if !self.response_budget.admits(bytes) {
            let response = self.response_budget.substitute_for(&response, self.raft.leader());
            return effects.push(Effect::Respond { token, response });
        }
        self.response_budget.used += bytes;
        let answer = self.bodies.last_answer + 1;
        let mut found = Vec::with_capacity(wanted.len());
        let (mut missing, mut old_bytes) = (0, 0);
        let mut is_stuck = false;
        let mut to_fetch = BTreeSet::new();
        for (slot, body) in wanted.iter().enumerate() {
            let index = body.position.index;
            let cached = self.raft.cached(index);
            old_bytes += if cached.is_some() { 0 } else { body.len as usize };
            if let Some(record) = cached.or_else(|| self.bodies.cached_record(index)) {
                found.push(body_of(record, *body));
                continue;
            }
            found.push(Bytes::new());
            missing += 1;
            let waiters = self.bodies.asked.entry(index).or_default();
            if self.repair.is_missing(index) {
                is_stuck = true;
            } else if waiters.is_empty() {
                to_fetch.insert(index);
            }
            waiters.push((answer, slot));
        }
        self.read_credit.add_for_delivery(old_bytes);
        if missing == 0 {
            effects.push(Effect::Respond { token, response: with_bodies(response, found) });
            return;
        }
        self.bodies.last_answer = answer;
        self.bodies.bytes += bytes;
        let waiting =
            PendingResponse { token, response, wanted, found, missing, bytes, since: None };
        self.bodies.waiting.insert(answer, waiting);
        if is_stuck {
            self.bodies.stuck.push_back((self.turned_at + REPAIR_TIMEOUT, answer));
        }
        let mut to_fetch = to_fetch.iter().peekable();
        while let Some(run) = take_consecutive_range(&mut to_fetch) {
            effects.push(self.fetches.fetch_bodies_effect(run));
        }
    }

    /// An entry from Raft's cache or from the cache of fetched entries.
    pub(super) fn record_in_memory(&self, index: LogIndex) -> Option<&Record> {
        self.raft.cached(index).or_else(|| self.bodies.cached_record(index))
    }

    /// Fails the responses that have timed out waiting for a missing entry to be repaired.
    pub(super) fn expire_repair_waits(&mut self, now: Micros, effects: &mut Effects<S>) {
        while let Some((until, answer)) = self.bodies.stuck.front().copied() {
            if until > now {
                break;
            }
            self.bodies.stuck.pop_front();
            let Some(PendingResponse { token, wanted, .. }) = self.bodies.remove_response(answer)
            else {
                continue;
            };
            let mut entries = wanted.iter().map(|body| body.position.index);
            let entry = entries.find(|index| self.repair.is_missing(*index)).unwrap_or_default();
            let response = Response::BodyMissing { entry, is_lost: false };
            effects.push(Effect::Respond { token, response });
        }
    }

    /// Fails the responses that wait for an entry that will not be repaired. `is_lost` is true if the state or a cached
    /// reply still needs the entry; otherwise the clients may retry.
    pub(super) fn fail_responses_needing(
        &mut self,
        entry: LogIndex,
        is_lost: bool,
        effects: &mut Effects<S>,
    ) {
        for (answer, _) in self.bodies.asked.get(&entry).cloned().unwrap_or_default() {
            // A response is listed twice if it needs two bodies of the entry, so it may be removed already.
            let Some(PendingResponse { token, .. }) = self.bodies.remove_response(answer) else {
                continue;
            };
            probes::Probe("a message is removed while a read waits for the repair of its body")
                .hit_if(!is_lost);
            let response = Response::BodyMissing { entry, is_lost };
            effects.push(Effect::Respond { token, response });
        }
    }

    #[cold]
    pub(super) fn fetch_for_follower(
        &mut self,
        follower: NodeId,
        first: LogIndex,
        effects: &mut Effects<S>,
    ) {
        if self.repair.is_missing(first) {
            // The entry is missing here, so return no records. Raft retries at the next turn.
            return self.raft.on_fetched(follower, Vec::new(), &mut self.outputs);
        }
        let last = LogIndex(first.0 + bounds::APPEND_RECORDS_MAX.get() as u64 - 1);
        let end = last.min(self.raft.durable_index()).next();
        let purpose = FetchPurpose::Follower(follower);
        effects.push(self.fetches.begin_entries_fetch(
            purpose,
            first..end,
            bounds::APPEND_BYTES_TARGET.get(),
        ));
    }

    #[cfg(feature = "lowered-bounds")]
    pub(crate) fn longest_body_wait(&self, now: Micros) -> Micros {
        self.bodies.longest_wait(now)
    }

    pub(super) fn is_fetching_for_apply(&self) -> bool {
        self.fetches.is_applying
    }

    pub(super) fn may_fetch_for_apply(&self, first: LogIndex) -> bool {
        !self.fetches.is_applying && !self.repair.is_missing(first)
    }

    #[cold]
    pub(super) fn fetch_for_apply(&mut self, first: LogIndex, effects: &mut Effects<S>) {
        if self.may_fetch_for_apply(first) {
            probes::APPLIED_FROM_DISK.hit();
            self.fetches.is_applying = true;
            let run = first..self.raft.commit_index().next();
            let bytes_max = bounds::APPLY_BYTES_PER_TURN.get();
            effects.push(self.fetches.begin_entries_fetch(
                FetchPurpose::Apply(first),
                run,
                bytes_max,
            ));
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Now,
        id: FetchId,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) {
        let Some(purpose) = self.fetches.under_way.remove(&id) else { return };
        match purpose {
            // Snapshot reads complete in `on_snapshot_read`.
            FetchPurpose::Snapshot(..) | FetchPurpose::Install | FetchPurpose::BackupState(_) => {}
            FetchPurpose::Backup(pull) => self.on_backup_fetched(pull, records, effects),
            FetchPurpose::Follower(follower) => {
                self.raft.on_fetched(follower, records, &mut self.outputs);
            }
            FetchPurpose::Member(member) => self.on_fetched_for_member(member, records, effects),
            FetchPurpose::Apply(first) => self.on_fetched_for_apply(first, records),
            FetchPurpose::Bodies(run) => self.on_bodies_fetched(run, &records, effects),
            FetchPurpose::Relocation => self.on_relocation_records_fetched(&records),
        }
        if self.failure.is_some() {
            return;
        }
        self.process_raft_outputs(now, effects);
    }

    fn on_fetched_for_apply(&mut self, first: LogIndex, records: Vec<Record>) {
        self.fetches.is_applying = false;
        if self.is_installing() {
            return;
        }
        let is_next = first == self.applied_index.next() && self.raft.cached(first).is_none();
        if records.is_empty() && is_next && self.raft.term_at(first).is_some() {
            self.on_missing(&[first]);
        }
        self.applying.fetched = records.into();
    }

    pub(super) fn on_snapshot_read(
        &mut self,
        now: Now,
        id: FetchId,
        bytes: Bytes,
        effects: &mut Effects<S>,
    ) {
        match self.fetches.under_way.remove(&id) {
            Some(FetchPurpose::Snapshot(follower, index, offset)) => {
                let out = &mut self.outputs;
                self.raft.on_snapshot_read(follower, index, offset, bytes, now.monotonic, out);
                self.process_raft_outputs(now, effects);
            }
            Some(FetchPurpose::BackupState(pull)) => self.on_backup_state(pull, bytes, effects),
            Some(FetchPurpose::Install) => {
                self.install.iter_mut().for_each(|it| it.on_read(id, &bytes))
            }
            Some(other) => drop(self.fetches.under_way.insert(id, other)),
            None => {}
        }
    }

    /// Fails all pending responses: the log is being reset, so the entries with their message bodies may be gone.
    pub(super) fn abandon_pending_responses(&mut self, effects: &mut Effects<S>) {
        let leader = self.raft.leader();
        let abandoned = core::mem::take(&mut self.bodies);
        self.bodies.recent.bytes_max = abandoned.recent.bytes_max;
        for PendingResponse { token, .. } in abandoned.waiting.into_values() {
            effects.push(Effect::Respond { token, response: Response::Unknown { leader } });
        }
        self.fetches.under_way.retain(|_, purpose| !matches!(purpose, FetchPurpose::Bodies(_)));
    }

    /// Starts a read of entry `index` if a pending response needs it.
    pub(super) fn fetch_if_awaited(&mut self, index: LogIndex, effects: &mut Effects<S>) {
        if self.bodies.asked.contains_key(&index) {
            effects.push(self.fetches.fetch_bodies_effect(index..index.next()));
        }
    }

    /// Completes a body fetch that read only some pages. `excerpts` is not empty, and covers the fetch's first entries
    /// in order.
    pub(crate) fn on_partial_reads(
        &mut self,
        now: Now,
        id: FetchId,
        excerpts: &[Excerpt],
        effects: &mut Effects<S>,
    ) {
        let Some(FetchPurpose::Bodies(mut run)) = self.fetches.under_way.remove(&id) else {
            return;
        };
        for of_entry in excerpts.chunk_by(|one, next| one.index == next.index) {
            let index = of_entry[0].index;
            self.bodies.fill_pending_responses(
                index,
                |body| body_from_excerpts(of_entry, body),
                effects,
            );
            // Responses that were queued during the read may need other pages of the entry.
            self.fetch_if_awaited(index, effects);
            run.start = index.next();
        }
        if !run.is_empty() {
            effects.push(self.fetches.fetch_bodies_effect(run));
        }
        self.process_raft_outputs(now, effects);
    }

    /// Completes a fetch of bodies. `records` is empty if the first entry is missing from the store.
    fn on_bodies_fetched(
        &mut self,
        run: Range<LogIndex>,
        records: &[Record],
        effects: &mut Effects<S>,
    ) {
        for record in records {
            self.bodies.fill_responses_from(record, effects);
        }
        let until = self.turned_at + REPAIR_TIMEOUT;
        let mut next = records.last().map_or(run.start, |last| last.index().next());
        if records.is_empty() && self.bodies.asked.contains_key(&next) {
            self.on_missing(&[next]);
        }
        while next < run.end && (self.repair.is_missing(next) || next == run.start) {
            self.bodies.await_repair(next, until);
            next = next.next();
        }
        if next < run.end {
            effects.push(self.fetches.fetch_bodies_effect(next..run.end));
        }
    }
}
