//! Read jobs: for the engine, for segment compaction (*cleaning*) and for the scrub.
//!
//! Tracks the read jobs in flight, and limits the rate of the scrub (the background integrity check). A read of a file
//! that was deleted meanwhile is not a failure. Data that the disk cannot return is treated as damaged. Next:
//! `engine::repair`, which fetches it from other members.

use super::driver::Output;
use super::{Effects, Event, Replica};
use crate::engine::{self, Fetch, FetchStrategy, SnapshotRead};
use crate::ids::{LogIndex, NodeId};
use crate::limits::bounds;
use crate::raft::LogOutline;
use crate::record::Record;
use crate::state_machine::StateMachine;
use crate::storage::disk::{DiskError, DiskOp, FileName};
use crate::storage::{
    CleaningPlan, Damage, Damaged, ExcerptPlan, Origin, ReadPlan, ScrubPlan, Scrubbed,
};
use crate::time::{Micros, Now};
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The shortest pause between scrub reads.
const SCRUB_PAUSE_MIN: Micros = Micros::from_millis(1);

/// The pause between two full passes of the background integrity check (scrub).
const SCRUB_ROUND_PAUSE: Micros = Micros::from_secs(60);

/// A read job under way.
#[derive(Debug)]
pub(super) enum PendingRead {
    Entries(Fetch, ReadPlan),
    Excerpts(Fetch, ExcerptPlan),
    Snapshot(SnapshotRead),
    Cleaning(CleaningPlan),
    Scrub(ScrubPlan),
    LogRepair(RepairRead),
}

/// A read for the node `to`, which repairs `log`.
#[derive(Debug)]
pub(super) struct RepairRead {
    pub(super) to: NodeId,
    pub(super) log: LogOutline,
    pub(super) plan: ReadPlan,
    pub(super) origin: Origin,
    pub(super) is_stranded: bool,
}

impl PendingRead {
    /// Its size, if it is of whole entries.
    pub(super) fn entry_bytes(&self) -> u64 {
        if let Self::Entries(_, plan) = self { read_len(&plan.op()) } else { 0 }
    }

    fn file(&self) -> FileName {
        match self {
            Self::Entries(_, plan) => plan.file(),
            Self::Excerpts(_, plan) => plan.file(),
            Self::Snapshot(read) => FileName::Snapshot(read.index),
            Self::Cleaning(plan) => plan.file(),
            Self::Scrub(plan) => plan.file(),
            Self::LogRepair(read) => read.plan.file(),
        }
    }
}

fn read_len(op: &DiskOp) -> u64 {
    if let DiskOp::Read { len, .. } = op { *len as u64 } else { 0 }
}

impl<S: StateMachine> Replica<S> {
    /// Reads from the store. The engine fetches missing entries from other members.
    pub(super) fn begin_read(&mut self, fetch: Fetch, effects: &mut Effects<S>) {
        match self
            .engine
            .choose_fetch_strategy(fetch, |index, parts| self.store.locate(index, parts))
        {
            FetchStrategy::Whole(end) => self.begin_read_until(fetch, end, effects),
            FetchStrategy::Excerpts(plan) => {
                let id = self.next_job();
                effects.push(Output::Disk(plan.job(id)));
                self.reads.insert(id, PendingRead::Excerpts(fetch, plan));
            }
        }
    }

    /// Reads the entries of a fetch that precede `end`. The engine requests the remaining entries in a later fetch.
    fn begin_read_until(&mut self, fetch: Fetch, end: LogIndex, effects: &mut Effects<S>) {
        let id = self.next_job();
        match self.store.plan_read(fetch.first, end, fetch.bytes_max, id) {
            Some((job, plan)) => {
                self.reads.insert(id, PendingRead::Entries(fetch, plan));
                effects.push(Output::Disk(job));
            }
            None => {
                let records = Vec::new();
                self.engine_inputs.push_back(engine::Input::Fetched { id: fetch.id, records });
            }
        }
    }

    pub(super) fn begin_snapshot_read(&mut self, read: SnapshotRead, effects: &mut Effects<S>) {
        let id = self.next_job();
        match self.store.plan_snapshot_read(read.index, read.offset, read.len, id) {
            Some(job) => {
                self.reads.insert(id, PendingRead::Snapshot(read));
                effects.push(Output::Disk(job));
            }
            None => {
                let bytes = Bytes::new();
                self.engine_inputs.push_back(engine::Input::SnapshotRead { id: read.id, bytes });
            }
        }
    }

    pub(super) fn begin_compaction_read(&mut self, effects: &mut Effects<S>) {
        if self.engine.failure().is_some() {
            return;
        }
        let id = self.next_job();
        if let Some((job, plan)) = self.store.plan_cleaning(id) {
            self.reads.insert(id, PendingRead::Cleaning(plan));
            effects.push(Output::Disk(job));
        }
    }

    /// Starts the next scrub read, if it is due. The pause after a read is proportional to the fraction of the stored
    /// bytes that it covers. So a full pass takes the same time even if live records are scattered and reads are small.
    pub(super) fn begin_scrub(&mut self, now: Now, effects: &mut Effects<S>) {
        if self.scrub_at.is_none_or(|at| at > now.monotonic) || self.engine.failure().is_some() {
            return;
        }
        self.scrub_at = Some(now.monotonic + SCRUB_PAUSE_MIN);
        if self.reads.values().any(|read| matches!(read, PendingRead::Scrub(_))) {
            return;
        }
        let id = self.next_job();
        let round = Micros::from_millis(bounds::SCRUB_ROUND_MILLIS.get());
        let Some((job, plan)) = self.store.plan_scrub(id) else {
            bounds::SCRUB_ROUND_MILLIS.note_if(true);
            self.scrub_at = Some(now.monotonic + SCRUB_ROUND_PAUSE.min(round));
            return;
        };
        let share = u128::from(plan.kept_bytes()) * u128::from(round.0)
            / u128::from(self.store.scrubbed_bytes().max(1));
        let by_round = u64::try_from(share).map_or(round, Micros);
        // The rate limit also counts the gaps that are read between records.
        let read_bytes: u64 = job.ops.iter().map(read_len).sum();
        let by_rate = Micros(read_bytes * 1_000_000 / self.scrub_bytes_per_second);
        self.scrub_at = Some(now.monotonic + by_round.max(by_rate).max(SCRUB_PAUSE_MIN));
        self.reads.insert(id, PendingRead::Scrub(plan));
        effects.push(Output::Disk(job));
    }

    pub(super) fn on_read(
        &mut self,
        now: Now,
        read: PendingRead,
        result: Result<Vec<Bytes>, DiskError>,
        effects: &mut Effects<S>,
    ) {
        let file = read.file();
        let reads = match result {
            Ok(reads) => Some(reads),
            // The file was deleted meanwhile.
            Err(_) if !self.store.keeps(file) => None,
            Err(error) if error.is_damage() => return self.on_unreadable(now, read, effects),
            Err(error) => return self.fail(error.to_string(), effects),
        };
        match (read, reads) {
            (PendingRead::Entries(fetch, plan), Some(reads)) => {
                self.on_entries(fetch, &plan, &reads, effects)
            }
            (PendingRead::Excerpts(fetch, plan), Some(reads)) => {
                self.on_partial_reads(now, fetch, &plan, &reads, effects)
            }
            // The file's live records have moved; retry at their new location.
            (PendingRead::Entries(fetch, _) | PendingRead::Excerpts(fetch, _), None) => {
                self.begin_read(fetch, effects)
            }
            (PendingRead::Snapshot(SnapshotRead { id, .. }), reads) => {
                let bytes = reads.and_then(|mut reads| reads.pop()).unwrap_or_default();
                self.engine_inputs.push_back(engine::Input::SnapshotRead { id, bytes });
            }
            (PendingRead::Scrub(plan), reads) => {
                let is_outdated = |record: &Record| self.engine.is_outdated(record);
                let reads = reads.unwrap_or_default();
                let found = self.store.take_scrubbed(&plan, &reads, is_outdated);
                self.report_damage(found, effects);
            }
            (PendingRead::LogRepair(read), reads) => {
                self.on_repair_read(now, read, &reads.unwrap_or_default(), effects);
            }
            (PendingRead::Cleaning(plan), reads) => {
                let damaged = self.store.take_cleaned(&plan, &reads.unwrap_or_default());
                self.on_damaged(&damaged, effects);
            }
        }
        self.drain_engine_inputs(now, effects);
    }

    /// Handles a read that failed with a media error. A read of several records is retried in smaller parts; a single
    /// unreadable record counts as damaged, and is fetched from another member.
    fn on_unreadable(&mut self, now: Now, read: PendingRead, effects: &mut Effects<S>) {
        match read {
            PendingRead::Entries(fetch, plan) => match plan.half() {
                Some(end) => self.begin_read_until(fetch, end, effects),
                None => self.on_entries(fetch, &plan, &[], effects),
            },
            PendingRead::Excerpts(fetch, _) => self.begin_read_until(fetch, fetch.end, effects),
            PendingRead::Snapshot(SnapshotRead { id, index, .. }) => {
                self.report_damage(Scrubbed::Snapshot(index), effects);
                let bytes = Bytes::new();
                self.engine_inputs.push_back(engine::Input::SnapshotRead { id, bytes });
            }
            PendingRead::Scrub(plan) => {
                let found = self.store.take_unscrubbed(&plan);
                self.report_damage(found, effects);
            }
            PendingRead::LogRepair(read) => self.on_repair_read(now, read, &[], effects),
            PendingRead::Cleaning(plan) => {
                let damaged = self.store.take_uncleaned(&plan);
                self.on_damaged(&damaged, effects);
            }
        }
        self.drain_engine_inputs(now, effects);
    }

    /// Passes the entries of a read to the engine, up to the first damaged one.
    fn on_entries(
        &mut self,
        fetch: Fetch,
        plan: &ReadPlan,
        reads: &[Bytes],
        effects: &mut Effects<S>,
    ) {
        let is_outdated = |record: &Record| self.engine.is_outdated(record);
        let seed = self.engine.checksum_seed();
        let (records, unreadable) = plan.decode_whole(seed, reads, is_outdated);
        match unreadable {
            Some(index) if self.store.mark_unreadable(plan, index) => {
                self.on_damaged(&[index], effects);
            }
            // The record was moved on disk during the read, so read it again at its new location.
            Some(index) if index == fetch.first => return self.begin_read(fetch, effects),
            Some(_) | None => {}
        }
        self.engine_inputs.push_back(engine::Input::Fetched { id: fetch.id, records });
    }

    /// Passes the verified pages of a partial read to the engine, up to the first entry that fails verification. If the
    /// very first entry fails, it is reread whole: it may lack page checksums, and any damage is then handled as in
    /// other reads.
    fn on_partial_reads(
        &mut self,
        now: Now,
        fetch: Fetch,
        plan: &ExcerptPlan,
        reads: &[Bytes],
        effects: &mut Effects<S>,
    ) {
        let is_outdated = |index, term| self.engine.is_outdated_term(index, term);
        let excerpts = plan.decode(self.engine.checksum_seed(), reads, is_outdated);
        if excerpts.is_empty() {
            return self.begin_read_until(fetch, fetch.first.next(), effects);
        }
        self.engine.on_partial_reads(now, fetch.id, &excerpts, &mut self.scratch);
        self.route_effects(effects);
    }

    /// Reports these records as damaged, so that they are repaired.
    pub(super) fn on_damaged(&mut self, indices: &[LogIndex], effects: &mut Effects<S>) {
        for index in indices {
            self.report_damage(Scrubbed::Record(*index), effects);
        }
    }

    /// Reports the damage that a read of any kind found, and asks the engine to repair it.
    fn report_damage(&mut self, found: Scrubbed, effects: &mut Effects<S>) {
        let event = match found {
            Scrubbed::Whole => return,
            Scrubbed::Record(index) => {
                self.engine_inputs.push_back(engine::Input::Missing(vec![index]));
                Event::Damaged { index, is_snapshot: false }
            }
            Scrubbed::Snapshot(index) => {
                self.engine_inputs.push_back(engine::Input::SnapshotDamaged(index));
                Event::Damaged { index, is_snapshot: true }
            }
            Scrubbed::Index(segment) => {
                let file = FileName::Index(segment);
                Event::FileDamaged(Damaged { file, offset: 0, damage: Damage::Index })
            }
            Scrubbed::File(damaged) => Event::FileDamaged(damaged),
        };
        self.damaged_since += 1;
        effects.push(Output::Event(event));
    }
}
