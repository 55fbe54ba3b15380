//! How entries, heartbeats and snapshots go to followers (§5.3, §7), each at the pace of its answers.
//!
//! Entries are sent before they are durable here. Entries evicted from the cache are read from the disk asynchronously.
//! Next: `progress` for flow control.

use super::message::Body;
use super::progress::Flow;
use super::role::Role;
use super::sending::Sending;
use super::snapshot::SnapshotMeta;
use super::{Output, Raft};
use crate::ids::{LogIndex, LogPosition, NodeId};
use crate::limits::bounds;
use crate::probes;
use crate::record::Record;
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

impl Raft {
    /// An empty append just before the next entry to send: as a heartbeat it also finds out that an
    /// earlier append was lost, as a probe it finds out where the logs agree.
    pub(super) fn send_heartbeat(&mut self, to: NodeId, now: Micros, out: &mut Vec<Output>) {
        self.begin_snapshot_if_needed(to, now);
        self.probe_transfer(to, now, out);
        let Some(progress) = self.progress_mut(to) else { return };
        let previous_index = progress.next_index.previous();
        if let Flow::Snapshot(_) = progress.flow {
            // A follower that waits for a snapshot matches only at index 0. It therefore sends no rejection that could
            // reveal an older copy of its directory, and must check for that itself.
            self.send_append(to, LogPosition::default(), Vec::new(), out);
            if self.vouched_by().contains_key(&to) {
                self.send_vouched(to, out);
            }
            return;
        }
        let previous = self.position(previous_index);
        self.send_append(to, previous, Vec::new(), out);
    }

    pub(super) fn position(&self, index: LogIndex) -> LogPosition {
        LogPosition { term: self.log.term_at(index).expect("the entry is in the log"), index }
    }

    /// Sends what the follower's window has room for.
    pub(super) fn send_entries(&mut self, to: NodeId, now: Micros, out: &mut Vec<Output>) {
        let (base, last_index) = (self.log.base().index, self.log.last_index());
        let cache_first = self.log.cache_first();
        // Set once it is checked that the follower may replay the log from entry 1.
        let mut may_begin = false;
        loop {
            let limits = &self.settings.limits;
            let Role::Leader(role) = &mut self.role else { return };
            let Some(progress) = role.progress_mut(to) else { return };
            let first = progress.next_index;
            let is_waiting = matches!(progress.flow, Flow::Snapshot(_));
            if first == LogIndex(1) && !is_waiting && !may_begin {
                if self.needs_state(to) {
                    self.on_wants_snapshot(to, self.agreed_at, now, out);
                    return self.send_snapshot(to, out);
                }
                may_begin = true;
                continue;
            }
            if first <= base || is_waiting {
                self.begin_snapshot_if_needed(to, now);
                return self.send_snapshot(to, out);
            }
            if first > last_index || progress.is_fetching || !progress.has_room(limits) {
                return;
            }
            if first < cache_first {
                progress.is_fetching = true;
                out.push(Output::Fetch { follower: to, first });
                return;
            }
            let records_max = progress.room_entries(limits).min(bounds::APPEND_RECORDS_MAX.get());
            let bytes_max = bounds::APPEND_BYTES_TARGET.get().min(limits.inflight_bytes_max);
            let run = self.log.cached_run(first, records_max, bytes_max);
            bounds::APPEND_RECORDS_MAX.note(run.len());
            let is_rest = first.0 + run.len() as u64 > last_index.0;
            self.send_records(to, run, out);
            if is_rest {
                return;
            }
        }
    }

    /// Completes an [`Output::Fetch`]; `records` is empty if the entries could not be read.
    pub fn on_fetched(&mut self, follower: NodeId, records: Vec<Record>, out: &mut Vec<Output>) {
        let Role::Leader(role) = &mut self.role else { return };
        let Some(progress) = role.progress_mut(follower) else { return };
        progress.is_fetching = false;
        let next_index = progress.next_index;
        let is_wanted = progress.has_room(&self.settings.limits)
            && records.first().is_some_and(|record| record.index() == next_index)
            // The disk may still hold entries that were replaced since.
            && records.iter().all(|r| self.log.term_at(r.index()) == Some(r.term()))
            && self.log.base().index < next_index;
        if is_wanted {
            self.send_records(follower, records, out);
        }
    }

    fn send_records(&mut self, to: NodeId, records: Vec<Record>, out: &mut Vec<Output>) {
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return };
        let (previous_index, last_index) = (first.index().previous(), last.index());
        let bytes = records.iter().map(|record| record.bytes().len()).sum();
        let Some(progress) = self.progress_mut(to) else { return };
        progress.on_sent(last_index, bytes);
        let previous = self.position(previous_index);
        self.send_append(to, previous, records, out);
    }

    fn send_append(
        &self,
        to: NodeId,
        previous: LogPosition,
        records: Vec<Record>,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(role) = &self.role else { return };
        let (commit, round) = (self.commit_index, role.reads.round);
        // Safe before our own flush: the term is durable, and a follower's acknowledgement counts
        // for the follower alone.
        self.send_now(to, Body::Append { previous, commit, round, records }, out);
    }

    /// Whether `node` joined after the members agreed on settings, and so cannot replay earlier entries.
    fn needs_state(&self, node: NodeId) -> bool {
        self.agreed_at > LogIndex::ZERO && !self.membership_at(self.agreed_at).1.contains(node)
    }

    /// Starts sending the newest snapshot if the follower's next entry is purged, or the entries after the base of the
    /// snapshot that it is receiving are.
    fn begin_snapshot_if_needed(&mut self, to: NodeId, now: Micros) {
        let base = self.log.base().index;
        let Some(progress) = self.progress_mut(to) else { return };
        let is_gone = match &progress.flow {
            Flow::Probe | Flow::Replicate(_) => progress.next_index <= base,
            Flow::Snapshot(sending) => sending.meta.base.index < base,
        };
        if is_gone {
            self.begin_snapshot(to, now);
        }
    }

    #[cold]
    fn begin_snapshot(&mut self, to: NodeId, now: Micros) {
        let meta = self.snapshot.clone().expect("a snapshot covers purged entries");
        probes::Probe("a leader's log begins after the base of the snapshot that it sends")
            .hit_if(self.log.base().index > meta.base.index);
        // Damage may have moved the log's base since the snapshot was taken.
        let mut meta = meta.with_base(self.log.base());
        if self.needs_state(to) && self.agreed_at > self.log.base().index {
            meta = meta.with_base(self.position(self.agreed_at.previous()));
        }
        let Some(progress) = self.progress_mut(to) else { return };
        (progress.is_fetching, progress.is_joining) = (false, false);
        progress.flow = Flow::Snapshot(Sending::new(meta, now));
    }

    /// No member has the entry at `index`, which the newest snapshot covers. The followers that need it next get that
    /// snapshot, and a log that begins at its end.
    pub(crate) fn send_snapshot_instead_of(&mut self, index: LogIndex, now: Micros) {
        let Some(meta) = self.snapshot.clone().filter(|it| it.last.index >= index) else { return };
        let Role::Leader(role) = &mut self.role else { return };
        for (_, progress) in &mut role.followers {
            if progress.next_index == index && !matches!(progress.flow, Flow::Snapshot(_)) {
                probes::Probe("a snapshot replaces an entry that no member has").hit();
                (progress.is_fetching, progress.is_joining) = (false, false);
                progress.flow =
                    Flow::Snapshot(Sending::new(meta.clone().with_base(meta.last), now));
            }
        }
    }

    /// A follower needs a snapshot that covers `at_least`.
    pub(super) fn on_wants_snapshot(
        &mut self,
        from: NodeId,
        at_least: LogIndex,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        if self.snapshot.as_ref().is_none_or(|meta| meta.last.index < at_least) {
            return out.push(Output::WantSnapshot { at_least });
        }
        let Role::Leader(role) = &mut self.role else { return };
        let next_round = role.reads.round + 1;
        let Some(progress) = role.progress_mut(from) else { return };
        if !matches!(&progress.flow, Flow::Snapshot(sending) if sending.meta.last.index >= at_least)
        {
            probes::SNAPSHOT_REQUESTED.hit();
            // The follower no longer has what it matched. Delayed responses may still claim it, so only responses from
            // a new round on count.
            progress.match_index = LogIndex::ZERO;
            progress.trusted_from_round = next_round;
            role.reads.round = next_round;
            self.begin_snapshot(from, now);
        }
    }

    /// Requests a read of the next chunk, if the follower's window has room.
    fn send_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        let Role::Leader(role) = &mut self.role else { return };
        let Some(progress) = role.progress_mut(to) else { return };
        let Flow::Snapshot(sending) = &mut progress.flow else { return };
        // For a follower that is away, the snapshot would be outdated by its return.
        progress.is_joining |= progress.has_responded && progress.responded_at >= sending.chosen_at;
        if progress.is_joining
            && let Some((offset, len)) = sending.next_chunk(&self.settings.limits)
        {
            sending.reading = Some(offset);
            let index = sending.meta.last.index;
            out.push(Output::ReadSnapshot { follower: to, index, offset, len });
        }
    }

    /// Asks a follower whose transfer has stalled what it lacks; see `sending`.
    fn probe_transfer(&mut self, to: NodeId, now: Micros, out: &mut Vec<Output>) {
        let silence = self.timeout_for(to);
        let Role::Leader(role) = &mut self.role else { return };
        let round = role.reads.round + 1;
        let Some(progress) = role.progress_mut(to) else { return };
        let Flow::Snapshot(sending) = &mut progress.flow else { return };
        if sending.probe_after(silence, round, now) {
            let (meta, offset) = (sending.meta.clone(), sending.sent);
            role.reads.round = round;
            self.send_now(to, Body::Snapshot { round, meta, offset, chunk: Bytes::new() }, out);
        }
    }

    /// Completes an [`Output::ReadSnapshot`]; `chunk` is empty if that snapshot is gone.
    pub fn on_snapshot_read(
        &mut self,
        follower: NodeId,
        index: LogIndex,
        offset: u64,
        chunk: Bytes,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(role) = &mut self.role else { return };
        let round = role.reads.round;
        let Some(progress) = role.progress_mut(follower) else { return };
        let Flow::Snapshot(sending) = &mut progress.flow else { return };
        if sending.meta.last.index != index || sending.reading != Some(offset) {
            return;
        }
        sending.reading = None;
        if chunk.is_empty() && sending.meta.bytes > 0 {
            return self.begin_snapshot(follower, now);
        }
        // Responses during the read may have made this chunk a duplicate, or left a gap before it.
        if offset == sending.sent {
            sending.sent += chunk.len() as u64;
            if !core::mem::replace(&mut sending.has_begun, true) {
                sending.moved_at = now;
            }
            let meta: Box<SnapshotMeta> = sending.meta.clone();
            self.send_now(follower, Body::Snapshot { round, meta, offset, chunk }, out);
        }
        self.send_snapshot(follower, out);
    }

    pub(super) fn on_snapshot_response(
        &mut self,
        from: NodeId,
        round: u64,
        last: LogPosition,
        next_offset: u64,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        let Some(progress) = self.progress_mut(from) else { return };
        if let Flow::Snapshot(sending) = &mut progress.flow
            && sending.meta.last == last
        {
            sending.on_response(round, next_offset, now);
        }
        self.release_reads(now, out);
        self.send_entries(from, now, out);
    }
}
