//! Repair: fetches missing records of committed entries from other members. Records are missing after a snapshot is
//! installed, since it holds no bodies, and after disk damage (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018).
//!
//! Owns the set of missing entries and one request at a time, sent to the leader first and then to the others in turn.
//! An entry stays in the set, and is requested again, until the store reports it durable, so messages may be dropped,
//! duplicated or reordered. Waiting answers get their bodies before that. Terms do not matter, since a committed entry
//! is the same everywhere.
//!
//! An entry that the state refers to and no member has is *lost*: it is reported once, answered as lost, and still
//! requested periodically. Nothing is declared lost while any member fails to answer.
//! Next: `repair_server` for the other side, `index_set` for the set, `fetches` for the waiting answers.

use super::index_set::IndexSet;
use super::repair_count::RepairCount;
use super::{Effect, Effects, Engine, Event};
use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::bounds;
use crate::raft::{Body, Message, Recovered};
use crate::record::Record;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::Micros;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

/// The back-off after requests that made no progress.
const REPAIR_BACKOFF: Micros = Micros::from_millis(200);

/// The interval between searches for lost entries.
const LOST_ENTRY_RETRY_INTERVAL: Micros = Micros::from_secs(10);

/// Long messages extend a request's timeout at most to this multiple, which doubles each time that it was too short.
const EXTENDED_TIMEOUT_FACTOR: u64 = 8;
const TIMEOUT_DOUBLINGS_MAX: u32 = 8;

/// The missing entries, and the state of the search for them.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// Whether an `Effect::Settle` is due, to find out which entries are missing.
    wants_settling: bool,
    missing: IndexSet,
    /// The missing entries that no member has.
    lost: BTreeSet<LogIndex>,
    /// Fetched records that are being written, with their sizes.
    archiving: BTreeMap<LogIndex, usize>,
    archiving_bytes: usize,
    asked: Option<InFlightRequest>,
    /// How many requests have used up their extended timeout since nothing was missing.
    timeout_doublings: u32,
    /// The member to ask next, as an index into `Engine::repair_peers`.
    turn: usize,
    /// For each missing entry: the members that reported lacking it in the current round of requests.
    absent: BTreeMap<LogIndex, AbsenceReports>,
    /// No request is sent before this time.
    rests_until: Micros,
    pub(super) count: RepairCount,
}

/// The repair request in flight: the member that was asked, and the timeout.
#[derive(Debug)]
struct InFlightRequest {
    to: NodeId,
    until: Micros,
    /// The limit for extensions of `until`. Under load long messages never pause, and the request may be lost.
    until_max: Micros,
}

/// The negative responses received so far for one missing entry.
#[derive(Debug, Default)]
struct AbsenceReports {
    /// The members that lack the entry.
    nodes: BTreeSet<NodeId>,
    /// The highest applied index among those members. They may lack the entry only because their state no longer needs
    /// it.
    applied: LogIndex,
}

impl Repair {
    /// Initialises the repair state from what recovery found.
    pub(super) fn init_from_recovery(&mut self, recovered: &Recovered) {
        self.restart_missing_entry_search();
        self.count = RepairCount::from_recovered(recovered);
    }

    /// Starts the search for missing entries over, after a recovery or when a snapshot is installed.
    pub(super) fn restart_missing_entry_search(&mut self) {
        let count = core::mem::take(&mut self.count);
        *self = Self { wants_settling: true, count, ..Self::default() };
    }

    /// Extends the timeout of the request to `node`, from which a long message is arriving: that message may be the
    /// response, or delay it.
    pub(super) fn extend_request_timeout(&mut self, node: NodeId, until: Micros) {
        if let Some(asked) = self.asked.as_mut().filter(|asked| asked.to == node) {
            asked.until = until.min(asked.until_max);
        }
    }

    /// Records that the store has been checked for all needed entries.
    pub(super) fn on_store_checked(&mut self) {
        self.wants_settling = false;
    }

    pub(super) fn note_missing(&mut self, indices: &[LogIndex]) {
        for index in indices {
            self.missing.insert(*index);
            self.count.mark_pending();
            // A record that was just repaired may be damaged again.
            if let Some(bytes) = self.archiving.remove(index) {
                self.archiving_bytes -= bytes;
            }
        }
        self.rests_until = Micros::ZERO;
    }

    /// Whether the store was checked, and nothing is missing except lost entries.
    pub(super) fn is_done(&self) -> bool {
        !self.wants_settling && self.missing_count() == 0
    }

    /// The number of entries that are missing here and that another member may still have.
    pub(super) fn missing_count(&self) -> u64 {
        self.missing.len() - self.lost_count()
    }

    /// The number of missing entries that no member has.
    pub(super) fn lost_count(&self) -> u64 {
        self.lost.len() as u64
    }

    pub(super) fn is_missing(&self, index: LogIndex) -> bool {
        self.missing.contains(index)
    }

    pub(super) fn is_any_missing_after(&self, index: LogIndex) -> bool {
        self.missing.iter_from(index.next()).next().is_some()
    }

    /// The first missing entry from `from` on that is neither lost nor being written, while the disk keeps up.
    pub(super) fn next_wanted(&self, from: LogIndex) -> Option<LogIndex> {
        if self.missing_count() == 0 || !self.has_write_capacity() {
            return None;
        }
        self.missing
            .iter_from(from)
            .find(|it| !self.is_lost(*it) && !self.archiving.contains_key(it))
    }

    pub(super) fn is_lost(&self, index: LogIndex) -> bool {
        self.lost.contains(&index)
    }

    /// Forgets an entry that is repaired or no longer needed.
    fn forget(&mut self, index: LogIndex) {
        self.missing.remove(index);
        self.lost.remove(&index);
        self.absent.remove(&index);
    }

    /// Forgets the entries from `from` on, which were truncated.
    pub(super) fn forget_from(&mut self, from: LogIndex) {
        let gone: Vec<LogIndex> = self.missing.iter_from(from).collect();
        gone.into_iter().for_each(|index| self.forget(index));
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        if self.missing.is_empty() {
            return None;
        }
        match &self.asked {
            Some(asked) => Some(asked.until),
            // While too many repaired bytes wait for the disk, no deadline is needed: the store's next completion
            // causes a turn.
            None => self.has_write_capacity().then_some(self.rests_until),
        }
    }

    fn has_write_capacity(&self) -> bool {
        !bounds::REPAIR_WAITING_BYTES_MAX.is_reached_by(self.archiving_bytes)
    }

    /// Selects the missing entries to request from `node`, as many as fit into one request. Those in `urgent` take
    /// priority.
    fn entries_to_request(
        &self,
        node: NodeId,
        urgent: &[LogIndex],
        last: LogIndex,
    ) -> Vec<LogIndex> {
        let is_wanted = |index: &LogIndex| {
            let is_absent = self.absent.get(index).is_some_and(|it| it.nodes.contains(&node));
            *index <= last && !is_absent && !self.archiving.contains_key(index)
        };
        let count_max = bounds::RECORDS_REQUEST_MAX.get();
        let urgent = urgent.iter().copied().filter(|index| self.missing.contains(*index));
        let mut wanted: Vec<LogIndex> = urgent.filter(is_wanted).take(count_max).collect();
        if wanted.is_empty() {
            let all = self.missing.iter_from(LogIndex::ZERO).take_while(|index| *index <= last);
            wanted = all.filter(is_wanted).take(count_max).collect();
        }
        bounds::RECORDS_REQUEST_MAX.note(wanted.len());
        wanted
    }
}

impl<S: StateMachine> Engine<S> {
    /// After a recovery or a log reset: tells the store which archived entries are needed, so that it reports the
    /// missing ones.
    pub(super) fn reconcile_archive_with_state(&mut self, effects: &mut Effects<S>) {
        let base = self.raft.base().index;
        // The log's first index can also jump without the state being restored: a received snapshot that is no newer
        // than this member's own only resets the log.
        let has_jumped = base != self.live.log_base_index() && !self.is_purge_due();
        if core::mem::take(&mut self.repair.wants_settling) || has_jumped {
            let live = self.rebuild_referenced_entries(base);
            effects.push(Effect::Settle { live });
        }
    }

    /// Records that these entries are missing from the store.
    pub(super) fn on_missing(&mut self, indices: &[LogIndex]) {
        // Ignore reports in the early stages of a snapshot install, whose last stage finds all missing entries anyway.
        if !self.is_installing() || self.is_checking_for_missing_entries() {
            self.repair.note_missing(indices);
        }
    }

    /// The repaired records of these entries are durable.
    pub(super) fn on_repaired_records_durable(
        &mut self,
        indices: &[LogIndex],
        effects: &mut Effects<S>,
    ) {
        for index in indices {
            if let Some(bytes) = self.repair.archiving.remove(index) {
                self.repair.archiving_bytes -= bytes;
                self.repair.forget(*index);
                self.repair.count.count_repaired_entry();
                // A response may have started waiting for this entry after the record was evicted from the cache.
                self.fetch_if_awaited(*index, effects);
            }
        }
        self.apply_committed(effects);
    }

    /// After a purge: stops searching for entries that were released, or purged and not kept.
    pub(super) fn forget_purged_missing_entries(
        &mut self,
        purged: Range<LogIndex>,
        kept: &[LogIndex],
        released: &[LogIndex],
    ) {
        let Range { start: from, end: first } = purged;
        released.iter().for_each(|index| self.repair.forget(*index));
        let passed = self.repair.missing.iter_from(from).take_while(|index| *index < first);
        let unneeded = passed.filter(|index| kept.binary_search(index).is_err());
        let unneeded: Vec<LogIndex> = unneeded.collect();
        unneeded.into_iter().for_each(|index| self.repair.forget(index));
    }

    /// The members to request missing entries from: first the leader, which is likely to be up to date, then the
    /// others.
    fn repair_peers(&self) -> Vec<NodeId> {
        let (me, leader) = (self.raft.node(), self.raft.leader());
        let members = self.raft.membership().members().iter().map(|member| member.node);
        let mut sources: Vec<NodeId> = members.filter(|node| *node != me).collect();
        sources.sort_unstable_by_key(|node| (Some(*node) != leader, *node));
        sources
    }

    /// Requests missing entries, unless a request is in flight.
    pub(super) fn request_missing_entries(&mut self, now: Micros, effects: &mut Effects<S>) {
        if self.repair.missing.is_empty() {
            self.repair.timeout_doublings = 0;
            return;
        }
        let sources = self.repair_peers();
        if self.repair.asked.as_ref().is_some_and(|asked| now < asked.until) {
            return;
        }
        let unanswered = self.repair.asked.take();
        if unanswered.as_ref().is_some_and(|asked| asked.until == asked.until_max) {
            self.repair.timeout_doublings =
                TIMEOUT_DOUBLINGS_MAX.min(self.repair.timeout_doublings + 1);
        }
        let silent = unanswered.map(|_| self.repair.turn);
        if silent.is_some() {
            self.repair.turn += 1;
            self.forget_unreferenced(effects);
        }
        if now < self.repair.rests_until || !self.repair.has_write_capacity() {
            return;
        }
        let urgent: Vec<LogIndex> =
            self.bodies.awaited_entries().chain([self.applied_index.next()]).collect();
        for at in 0..sources.len() {
            let turn = (self.repair.turn + at) % sources.len();
            let to = sources[turn];
            let indices = self.repair.entries_to_request(to, &urgent, self.raft.commit_index());
            if !indices.is_empty() {
                if silent.is_some_and(|silent| turn <= silent) {
                    // Only members that did not respond are left to ask. Those that lacked the entries may have
                    // obtained them since, so forget their answers and ask them again.
                    self.repair.absent.clear();
                }
                self.repair.turn = turn;
                let timeout = self.twice_election_timeout();
                let factor = EXTENDED_TIMEOUT_FACTOR << self.repair.timeout_doublings;
                let (until, until_max) = (now + timeout, now + Micros(timeout.0 * factor));
                self.repair.asked = Some(InFlightRequest { to, until, until_max });
                let body = Body::RecordsRequest { indices };
                let message = Message { term: self.raft.term(), body };
                return effects.push(Effect::Send { to, message });
            }
        }
        self.end_repair_round(now, &sources, effects);
    }

    /// Forgets missing entries that the state no longer refers to; other members may have released them too. A read
    /// that still waits for such an entry ran on an earlier state, and must be retried.
    fn forget_unreferenced(&mut self, effects: &mut Effects<S>) {
        self.update_referenced_entries();
        let base = self.live.log_base_index();
        let before_log = self.repair.missing.iter_from(LogIndex::ZERO);
        let before_log = before_log.take_while(|index| *index <= base);
        let mut ended: Vec<LogIndex> =
            before_log.filter(|index| !self.live.is_referenced(*index)).collect();
        if ended.is_empty() {
            return;
        }
        let replied = self.cached_reply_entries_up_to(base);
        ended.retain(|index| !replied.contains(index));
        for index in ended {
            self.repair.forget(index);
            self.fail_responses_needing(index, false, effects);
        }
    }

    /// Ends a round of requests in which no member had the remaining entries. Those that the state still refers to are
    /// reported as lost.
    fn end_repair_round(&mut self, now: Micros, sources: &[NodeId], effects: &mut Effects<S>) {
        self.forget_unreferenced(effects);
        let is_everybodys =
            |absence: &AbsenceReports| sources.iter().all(|n| absence.nodes.contains(n));
        let alone = AbsenceReports::default();
        let commit_index = self.raft.commit_index();
        let mut gone = Vec::new();
        for index in self.repair.missing.iter_from(LogIndex::ZERO) {
            let absence = self.repair.absent.get(&index).unwrap_or(&alone);
            let is_known = !self.repair.archiving.contains_key(&index) && index <= commit_index;
            // Normally an entry is declared lost only after this member has caught up with the others. A follower
            // cannot wait for that if the entry is unapplied: it needs the entry to catch up, and the members that
            // applied it may have deleted it.
            let is_in_the_way = index > self.applied_index && !self.raft.is_leader();
            let is_certain = is_in_the_way || self.has_caught_up_to(absence.applied);
            if is_known && is_everybodys(absence) && is_certain {
                gone.push(index);
            }
        }
        let replied = if gone.is_empty() {
            BTreeSet::new()
        } else {
            self.cached_reply_entries_up_to(commit_index)
        };
        for index in gone {
            let is_unapplied = index > self.applied_index;
            if is_unapplied && !self.raft.is_leader() {
                // No other member has the entry, so their snapshots must cover it. Catch up from a snapshot instead.
                self.raft.request_snapshot();
                continue;
            }
            self.bypass_missing_record(index);
            let is_needed =
                is_unapplied || self.live.is_referenced(index) || replied.contains(&index);
            if is_needed && self.repair.lost.insert(index) {
                effects.push(Effect::Event(Event::Lost { index }));
                self.fail_responses_needing(index, true, effects);
            }
        }
        self.repair.absent.clear();
        let is_open = self.repair.missing_count() > 0;
        self.repair.rests_until =
            now + if is_open { REPAIR_BACKOFF } else { LOST_ENTRY_RETRY_INTERVAL };
    }

    /// Whether this member's state is at least as new as `applied`, another member's applied index. If that is 0
    /// because there is no other member, this one must have applied every committed entry.
    fn has_caught_up_to(&self, applied: LogIndex) -> bool {
        self.raft.leader().is_some()
            && self.applied_index >= applied
            && self.machine.is_tidy()
            && (!self.raft.is_leader() || self.raft.has_committed_in_term())
            && (applied > LogIndex::ZERO || self.applied_index == self.raft.commit_index())
    }

    /// Handles the response to a request for records.
    pub(super) fn on_repair_response(
        &mut self,
        now: Micros,
        from: NodeId,
        records: Vec<Record>,
        absent: &[LogIndex],
        applied: LogIndex,
        effects: &mut Effects<S>,
    ) {
        let is_answer = self.repair.asked.take_if(|asked| asked.to == from).is_some();
        let mut is_news = false;
        for index in absent {
            if self.repair.missing.contains(*index) {
                let absence = self.repair.absent.entry(*index).or_default();
                is_news |= absence.nodes.insert(from);
                absence.applied = absence.applied.max(applied);
            }
        }
        if !self.archive_missing_records(records, effects) && is_answer && !is_news {
            self.repair.turn += 1;
            self.repair.rests_until = now + REPAIR_BACKOFF;
        }
    }

    /// Stores those of `records` that are missing and committed. Returns whether there were any.
    pub(super) fn archive_missing_records(
        &mut self,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) -> bool {
        let mut taken = Vec::new();
        for record in records {
            if self.is_missing_committed_record(&record)
                && !self.repair.archiving.contains_key(&record.index())
            {
                let bytes = record.bytes().len();
                self.repair.archiving.insert(record.index(), bytes);
                self.repair.archiving_bytes += bytes;
                self.bodies.fill_responses_from(&record, effects);
                taken.push(record);
            }
        }
        if taken.is_empty() {
            return false;
        }
        taken.sort_unstable_by_key(Record::index);
        effects.push(Effect::Archive { records: taken });
        true
    }

    /// The term of an entry, if the log or the newest snapshot's metadata covers its index.
    fn known_term(&self, index: LogIndex) -> Option<Term> {
        let in_snapshot = || self.raft.snapshot().and_then(|meta| meta.term_at(index));
        self.raft.term_at(index).or_else(in_snapshot)
    }

    /// Whether a record read from the disk is intact but stale: its term differs from that of the durable entry at its
    /// index. This means that the disk dropped a synced write. For an entry that is not durable yet, a stale record is
    /// normal.
    pub(crate) fn is_outdated(&self, record: &Record) -> bool {
        self.is_outdated_term(record.index(), record.term())
    }

    /// [`is_outdated`](Self::is_outdated), for a record with this index and term.
    pub(crate) fn is_outdated_term(&self, index: LogIndex, found: Term) -> bool {
        let is_other = |term| term != found;
        index <= self.raft.durable_index() && self.known_term(index).is_some_and(is_other)
    }

    /// Whether this is the record of a missing committed entry. Its checksum was verified on receipt, and the sender is
    /// trusted to send the right record, as in replication. Its term must match, if known here.
    fn is_missing_committed_record(&self, record: &Record) -> bool {
        let index = record.index();
        let term = self.known_term(index);
        self.repair.missing.contains(index)
            && index <= self.raft.commit_index()
            && term.is_none_or(|term| term == record.term())
    }
}
