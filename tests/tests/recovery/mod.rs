//! The store's guarantees for a data directory, checked against a faulty disk.
//!
//! Tests recovery after every possible truncation, power failure and bit flip of small logs, and compares random
//! workloads with a reference model. Never looks into the store: it compares what was written with what is read back.
//! This file holds the reference for logs without snapshots, and the imports of all the others. Next: `support`, `log`.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod agreement;
mod archive;
mod filler;
mod headers;
mod index;
mod last_write;
mod listing;
mod log;
mod recycled;
mod repeated;
mod snapshots;
mod support;
mod vote;

use bytes::Bytes;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{LogPosition, Membership, Reset, Snapshot, SnapshotMeta};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, Job, JobId};
use engine::storage::format::{
    EntrySpan, FLUSH_HEADER_BYTES, FlushHeader, Owner, Place, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use engine::storage::{
    CleaningPlan, Damage, Damaged, HardState, Identity, Inspection, IoId, ListedRecord, Persist,
    Recovered, Scrubbed, SnapshotDamage, Standing, StorageError, Store, Written, list_records,
};
use proptest::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sim::disk::{CrashMode, SimDisk, UnsyncedOutcome};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use support::*;

/// The contents of a log: the reference that every recovery is compared with.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct State {
    hard_state: HardState,
    records: Vec<Record>,
}

impl State {
    fn apply(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state;
        if let Some(first) = persist.records.first() {
            self.records.truncate(first.index().0 as usize - 1);
        }
        self.records.extend(persist.records.iter().cloned());
    }

    fn last(&self) -> LogPosition {
        self.records.last().map_or(LogPosition::default(), position_of)
    }

    /// Checks that the log in `state` is a prefix of this log and, if entries are missing, that `vouched` is the
    /// position where the complete log ended.
    fn assert_shortened_to(&self, state: &Self, vouched: LogPosition, case: &str) {
        assert_eq!(state.hard_state, self.hard_state, "{case}");
        let kept = state.records.len();
        assert_eq!(self.records[..kept], state.records, "{case}");
        let expected = if kept < self.records.len() { self.last() } else { LogPosition::default() };
        assert_eq!(vouched, expected, "{case}");
    }

    /// This state with a later term and vote, which the vote file preserves when damage removes the log's tail.
    fn with_vote_of(&self, HardState { term, voted_for, .. }: HardState) -> Self {
        let hard_state = HardState { term, voted_for, ..self.hard_state };
        Self { hard_state, ..self.clone() }
    }
}

/// Opens the log, reads all of it back, and checks that what was recovered describes it.
fn recover(disk: &mut SimDisk) -> Result<State, StorageError> {
    recover_damaged(disk).map(|(state, _)| state)
}

/// Like [`recover`]; also returns where the log used to end, if entries are missing.
fn recover_damaged(disk: &mut SimDisk) -> Result<(State, LogPosition), StorageError> {
    let (store, recovered) = open(disk, SEGMENT_BYTES_LARGE)?;
    store.check_invariants();
    let mut records: Vec<Record> = Vec::new();
    let end = recovered.last_index.next();
    while records.len() < recovered.last_index.0 as usize {
        let first = LogIndex(records.len() as u64 + 1);
        let (job, plan) = store.plan_read(first, end, 300, JobId(0)).expect("it is in the log");
        let reads = job.perform(disk).result.expect("the disk works");
        records.extend(plan.decode(store.record_seed(), &reads)?);
    }
    assert_eq!(store.plan_read_one(end, JobId(0)), None);
    let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
    for record in &records {
        if term_runs.last().is_none_or(|(_, term)| *term != record.term()) {
            term_runs.push((record.index(), record.term()));
        }
    }
    assert_eq!(recovered.term_runs, term_runs);
    assert_eq!(recovered.last_stamp, records.last().map_or(Hlc::ZERO, Record::hlc));
    let bytes: Vec<u64> = disk.segments().map(|file| disk.size(file)).collect();
    assert_eq!((store.segments(), store.bytes()), (bytes.len() as u64, bytes.iter().sum()));
    Ok((State { hard_state: recovered.hard_state, records }, recovered.vouched))
}

/// Checks that a damaged log recovers to a prefix of its original contents `whole`, records its original end, and can
/// be fully repaired despite further crashes.
fn assert_repairable(disk: &SimDisk, whole: &State, case: &str) {
    let mut disk = disk.clone();
    let (state, vouched) = recover_damaged(&mut disk).unwrap_or_else(|e| panic!("{case}: {e}"));
    let (kept, last) = (state.records.len(), whole.last());
    whole.assert_shortened_to(&state, vouched, case);
    let again = recover_damaged(&mut disk);
    assert_eq!(again, Ok((state, vouched)), "{case}: opening changed it");
    // The missing entries arrive one at a time, and the power fails after each.
    for at in kept..whole.records.len() {
        let (mut store, _) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
        let records = vec![whole.records[at].clone()];
        let hard_state = whole.hard_state;
        store.persist(Persist { io: IoId(1), hard_state, reset: None, records });
        write_and_crash(&mut store, &mut disk);
        let (state, vouched) = recover_damaged(&mut disk).unwrap();
        assert_eq!(state.records, whole.records[..=at], "{case}: entry {} came", at + 1);
        let is_back = at + 1 == whole.records.len();
        assert_eq!(vouched, if is_back { LogPosition::default() } else { last }, "{case}");
    }
}

/// A test fixture that writes a log and tracks its expected contents.
struct Writer {
    disk: SimDisk,
    store: Store,
    next_io: u64,
    /// The log's expected state, including all queued writes.
    latest: State,
    /// `states[n]` is the state after `n` flushes.
    states: Vec<State>,
    /// The file and offset at which each flush begins.
    places: Vec<(FileName, u64)>,
}

impl Writer {
    fn new(mut disk: SimDisk, segment_bytes_max: u64) -> Self {
        Store::format(&mut disk, &identity()).expect("the directory is empty");
        let (store, _) = open(&mut disk, segment_bytes_max).expect("just made");
        let latest = State::default();
        let states = vec![latest.clone()];
        Self { disk, store, next_io: 1, latest, states, places: Vec::new() }
    }

    fn append(&mut self, term: u64, first: u64, payload_lens: &[usize]) {
        let hard_state = HardState {
            term: Term(term),
            voted_for: term.is_multiple_of(2).then_some(NodeId(term)),
            // The commit index stays 0: committed entries are never replaced, and these tests replace almost any entry.
            commit: LogIndex::ZERO,
        };
        let indexes = first..;
        let records = indexes.zip(payload_lens).map(|(index, len)| record(index, term, *len));
        let persist =
            Persist { io: IoId(self.next_io), hard_state, reset: None, records: records.collect() };
        self.next_io += 1;
        self.latest.apply(&persist);
        self.store.persist(persist);
        self.store.check_invariants();
    }

    /// Writes everything that is queued; `after_op` sees the disk after each operation, and how many
    /// flushes are durable and begun by then.
    fn flush_with(&mut self, mut after_op: impl FnMut(&SimDisk, usize, usize)) {
        let durable = self.states.len() - 1;
        let job = self.store.next_write(JobId(1)).expect("something is queued");
        assert_eq!(self.store.next_write(JobId(2)), None, "one flush at a time");
        self.states.push(self.latest.clone());
        for (at, op) in job.ops.iter().enumerate() {
            self.disk.perform(op).expect("the disk works");
            let is_synced = at + 1 == job.ops.len();
            after_op(&self.disk, durable + usize::from(is_synced), durable + 1);
            if let DiskOp::Write { file: file @ FileName::Segment(_), offset, .. } = op
                && *offset > 0
            {
                self.places.push((*file, *offset));
            }
        }
        assert_eq!(self.store.write_done().io, Some(IoId(self.next_io - 1)));
        self.store.check_invariants();
    }

    fn flush(&mut self) {
        self.flush_with(|_, _, _| {});
    }

    fn append_durably(&mut self, term: u64, first: u64, payload_lens: &[usize]) {
        self.append(term, first, payload_lens);
        self.flush();
    }

    /// Whether the offset lies in the last flush's header, where damage is indistinguishable from a torn write.
    fn is_in_last_header(&self, file: FileName, offset: u64) -> bool {
        let (last_file, last_start) = *self.places.last().unwrap();
        file == last_file && (last_start..last_start + FLUSH_HEADER_BYTES as u64).contains(&offset)
    }

    fn tail(&self) -> FileName {
        FileName::Segment(self.store.segments())
    }
}

/// A log whose flushes cover every case: votes without entries, empty payloads, padding of several lengths, coalesced
/// persists, truncations within and across flushes.
fn small_log(
    sector_bytes: u64,
    segment_bytes_max: u64,
    mut flush: impl FnMut(&mut Writer),
) -> Writer {
    let mut writer = Writer::new(SimDisk::with_sector_bytes(sector_bytes), segment_bytes_max);
    writer.append(1, 1, &[]);
    flush(&mut writer);
    writer.append(1, 1, &[3, 0]);
    flush(&mut writer);
    writer.append(1, 3, &[5, 8]);
    writer.append(2, 4, &[1]);
    flush(&mut writer);
    writer.append(3, 2, &[13, 2]);
    flush(&mut writer);
    writer.append(4, 4, &[]);
    flush(&mut writer);
    writer.append(5, 4, &[16]);
    flush(&mut writer);
    writer
}

/// A [`small_log`] with nothing done between its flushes.
fn written_log(segment_bytes_max: u64) -> Writer {
    small_log(512, segment_bytes_max, Writer::flush)
}
