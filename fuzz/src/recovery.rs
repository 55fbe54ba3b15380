//! Fuzzes log recovery on a simulated disk that loses power and corrupts data.
//!
//! The log is written through the store, while a model records the state that each flush made durable. Properties
//! checked:
//!
//! - After a power failure the log opens as of the last synced flush or of the flush in progress.
//! - After a flipped bit it opens as of the last flush or the one before.
//! - After any other change to the files it opens in a state that it once had, or not at all.
//! - If damage was found, entries may be missing, but the node knows where its log ended.
//! - A log that opens can be read, written and reopened.
//! - A recovered snapshot is one that was saved, and the log continues from it.

use crate::host::{CLUSTER, GROUP};
use arbitrary::{Arbitrary, Unstructured};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{LogPosition, Membership, Reset, Snapshot, SnapshotMeta};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::storage::disk::{Disk, DiskOp, FileName, Job, JobId, Lane};
use engine::storage::{self, HardState, Identity, IoId, Persist, Recovered, StorageError, Store};
use sim::disk::{SimDisk, UnsyncedOutcome};
use std::collections::VecDeque;

const NODE: NodeId = NodeId(1);
/// The segment size limit: small, so that a few flushes fill a segment.
const SEGMENT_BYTES_MAX: u64 = 512;
/// The snapshot chunk size: small, so that every snapshot takes several chunks.
const PIECE_BYTES_MAX: usize = 96;

#[derive(Arbitrary, Debug)]
struct Case {
    written: Vec<PersistSpec>,
    /// How many disk operations of the last flush are performed before the final fault, `end`.
    operations: u8,
    end: FinalFault,
}

/// One atomic write to the log (a persist), and whether a flush follows it.
#[derive(Arbitrary, Debug)]
struct PersistSpec {
    /// How many entries at the end of the log this write overwrites.
    replaced: u8,
    payloads: Vec<u8>,
    is_new_term: bool,
    is_flushed: bool,
    then: ActionAfterWrite,
}

/// An extra action after a write to the log.
#[derive(Arbitrary, Debug)]
enum ActionAfterWrite {
    Nothing,
    /// Saves a snapshot that ends `back` entries before the log's end and keeps the last `kept` entries that it covers
    /// in the log.
    Save {
        back: u8,
        kept: u8,
    },
    /// Installs a leader's snapshot that is ahead of the log, together with the `sent` entries that follow the new
    /// start of the log.
    Install {
        ahead: u8,
        kept: u8,
        sent: u8,
    },
    Purge {
        back: u8,
    },
}

#[derive(Arbitrary, Debug)]
enum FinalFault {
    Crash { fates: Vec<u8> },
    Flip { file: u8, bit: u16 },
    Damage(Vec<Damage>),
}

#[derive(Arbitrary, Debug)]
enum Damage {
    Flip { file: u8, bit: u16 },
    Cut { file: u8, len: u16 },
    Overwrite { file: u8, offset: u16, bytes: Vec<u8> },
    Remove { file: u8 },
    Copy { from: u8, to: u8 },
}

/// The model's copy of the log at one point in time.
#[derive(Clone, PartialEq, Debug, Default)]
struct State {
    hard_state: HardState,
    /// The log position just before the first record.
    base: LogPosition,
    records: Vec<Record>,
}

impl State {
    fn last_index(&self) -> u64 {
        self.base.index.0 + self.records.len() as u64
    }

    fn at(&self, index: u64) -> Option<&Record> {
        let at = index.checked_sub(self.base.index.0 + 1)?;
        self.records.get(at as usize)
    }

    /// The log position of `index`, if that entry is in the log or directly precedes its first record.
    fn position(&self, index: LogIndex) -> Option<LogPosition> {
        let own = self.at(index.0).map(|record| LogPosition { term: record.term(), index });
        own.or((index == self.base.index).then_some(self.base))
    }
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let Ok(case) = Case::arbitrary_take_rest(Unstructured::new(bytes)) else { return };
    let mut log = Log::new();
    for written in case.written.iter().take(64) {
        log.write(written);
        log.run_after_persist(&written.then);
        if written.is_flushed {
            log.flush();
        }
    }
    let reached = log.flush_partly(case.operations.into());
    let Log { mut disk, states, snapshots, .. } = log;
    match case.end {
        FinalFault::Crash { fates } => {
            let mut fates = fates.iter().copied();
            disk.crash_with(|_, _| unsynced_write_fate(fates.next().unwrap_or(0)));
            let (store, recovered) =
                open(&mut disk).expect("a power failure makes no log unusable");
            let records = read_all(&store, &recovered, &disk);
            assert!(records.iter().all(Option::is_some), "a record is missing");
            let last_synced = states.len() - if reached { 2 } else { 1 };
            check_recovered_state(&store, &recovered, &states[last_synced..], &snapshots, &disk);
        }
        FinalFault::Flip { file, bit } => {
            // Only durable data is damaged here; `FinalFault::Crash` covers torn flushes.
            damage(&mut disk, &Damage::Flip { file, bit });
            if let Ok((store, recovered)) = open(&mut disk) {
                let lost_at_most = if reached { 3 } else { 2 };
                let allowed = &states[states.len().saturating_sub(lost_at_most)..];
                check_recovered_state(&store, &recovered, allowed, &snapshots, &disk);
            }
        }
        FinalFault::Damage(damages) => {
            for damaged in damages.iter().take(8) {
                damage(&mut disk, damaged);
            }
            if let Ok((store, recovered)) = open(&mut disk) {
                check_recovered_state(&store, &recovered, &states, &snapshots, &disk);
            }
        }
    }
}

/// The log under test, and the model's copy of its state after each flush.
struct Log {
    disk: SimDisk,
    store: Store,
    jobs: u64,
    term: Term,
    present: State,
    /// The log's state after each write that is not flushed yet.
    waiting: VecDeque<(IoId, State)>,
    /// The state after each flush.
    states: Vec<State>,
    snapshots: Vec<Snapshot>,
    /// All entries from the very first to the end of the newest snapshot. They are committed: never replaced, and held
    /// by every later leader.
    settled: Vec<Record>,
}

impl Log {
    fn new() -> Self {
        let mut disk = SimDisk::with_sector_bytes(32);
        let members = vec![(NODE, "node-1:7400".to_owned())];
        let identity = Identity::founder(CLUSTER, GROUP, NODE, members);
        Store::format(&mut disk, &identity).expect("the disk is empty and works");
        let (store, _) = open(&mut disk).expect("it was just made");
        let states = vec![State::default()];
        let (present, waiting) = (State::default(), VecDeque::new());
        Self {
            disk,
            store,
            jobs: 0,
            term: Term(1),
            present,
            waiting,
            states,
            snapshots: Vec::new(),
            settled: Vec::new(),
        }
    }

    fn write(&mut self, written: &PersistSpec) {
        if written.is_new_term {
            self.term = self.term.next();
        }
        let last = self.present.last_index();
        let replaced_from =
            last.saturating_sub(written.replaced.into()).max(self.last_snapshotted_index());
        let kept = if written.payloads.is_empty() { last } else { replaced_from.min(last) };
        if kept < last && self.present.records.last().is_some_and(|it| it.term() == self.term) {
            // Start a new term, because a leader never replaces its own entries, nor any before them (Raft §5.4).
            self.term = self.term.next();
        }
        let new: Vec<Record> = if last < self.last_snapshotted_index() {
            // Entries that the snapshot covers are resent unchanged.
            self.settled.get(last as usize).into_iter().cloned().collect()
        } else {
            let new = written.payloads.iter().take(8).zip(kept + 1..);
            new.map(|(payload, index)| self.build_record(index, *payload)).collect()
        };
        self.present.records.truncate((kept - self.present.base.index.0) as usize);
        // The commit index stays 0: committed entries are never replaced, and here any entry may be.
        self.persist(None, 0, new);
    }

    fn persist(&mut self, reset: Option<Reset>, commit: u64, new: Vec<Record>) {
        self.present.records.extend(new.iter().cloned());
        self.jobs += 1;
        self.store.fill_ahead(self.jobs % 8 >= 4);
        // Each write has a different vote, so the recovered vote shows which write survived.
        let voted_for = Some(NodeId(self.jobs));
        self.present.hard_state =
            HardState { term: self.term, voted_for, commit: LogIndex(commit) };
        let (io, hard_state) = (IoId(self.jobs), self.present.hard_state);
        self.store.persist(Persist { io, hard_state, reset: reset.map(Box::new), records: new });
        self.store.check_invariants();
        self.waiting.push_back((io, self.present.clone()));
    }

    fn run_after_persist(&mut self, then: &ActionAfterWrite) {
        let last = self.present.last_index();
        match then {
            ActionAfterWrite::Nothing => {}
            ActionAfterWrite::Save { back, kept } => {
                let index = last.saturating_sub(u64::from(back % 8));
                let unsettled = self.last_snapshotted_index() + 1..=index;
                if !unsettled.is_empty() {
                    let snapshot = snapshot(&self.present, index, (*kept % 8).into());
                    let records = unsettled.map(|index| self.present.at(index));
                    let records = records.map(|record| record.expect("it is in the log").clone());
                    self.settled.extend(records.collect::<Vec<_>>());
                    self.save(snapshot);
                }
            }
            ActionAfterWrite::Install { ahead, kept, sent } => {
                self.term = self.term.next();
                let end = last.max(self.last_snapshotted_index()) + 1 + u64::from(ahead % 8);
                let unsettled = self.last_snapshotted_index() + 1..=end;
                let records: Vec<Record> =
                    unsettled.map(|index| self.build_record(index, 3)).collect();
                self.settled.extend(records);
                let leader = State { records: self.settled.clone(), ..State::default() };
                let snapshot = snapshot(&leader, end, (*kept % 8).into());
                let base = snapshot.meta.base;
                self.save(snapshot);
                self.present = State { base, ..State::default() };
                let first = base.index.0 + 1;
                let sent = (first..first + u64::from(sent % 8)).map_while(|at| leader.at(at));
                let sent = sent.cloned().collect();
                let reset = Reset { snapshot: LogIndex(end), base };
                self.persist(Some(reset), base.index.0, sent);
            }
            ActionAfterWrite::Purge { back } => {
                let first = self.last_snapshotted_index().saturating_sub((*back).into()) + 1;
                self.store.purge(LogIndex(first), &[], &[]);
                self.store.check_invariants();
            }
        }
    }

    /// The index of the last entry that a snapshot covers; entries up to it are never replaced.
    fn last_snapshotted_index(&self) -> u64 {
        self.settled.len() as u64
    }

    fn save(&mut self, snapshot: Snapshot) {
        assert_eq!(
            snapshot.meta.last.index.0,
            self.last_snapshotted_index(),
            "the snapshot ends at the last settled entry"
        );
        self.snapshots.push(snapshot.clone());
        self.store.save_snapshot(snapshot);
    }

    fn build_record(&self, index: u64, payload: u8) -> Record {
        let mut builder = RecordBuilder::default().paged(true);
        // The highest value selects a payload long enough to get a table of per-page checksums.
        let bytes = if payload == u8::MAX { 3_100 } else { payload.into() };
        builder.payload_mut().extend(std::iter::repeat_n(payload, bytes));
        let seed = ChecksumSeed::of(CLUSTER, GROUP);
        let index = LogIndex(index);
        builder.seal(seed, GROUP, index, self.term, Hlc(index.0), EntryKind::Commands)
    }

    fn next_flush(&mut self) -> Option<Job> {
        self.jobs += 1;
        self.store.next_write(JobId(self.jobs))
    }

    /// Flushes all queued writes, which may take several flushes.
    fn flush(&mut self) {
        while let Some(job) = self.next_flush() {
            job.perform(&mut self.disk).result.expect("the disk works");
            self.record_completed_flush();
        }
    }

    /// Performs the first `operations` disk operations of the next write job, and returns whether it included a flush.
    /// If so, the state that the flush would have made durable is appended to `states`.
    fn flush_partly(&mut self, operations: usize) -> bool {
        let Some(job) = self.next_flush() else { return false };
        for op in job.ops.iter().take(operations) {
            self.disk.perform(op).expect("the disk works");
        }
        self.record_completed_flush()
    }

    fn record_completed_flush(&mut self) -> bool {
        let written = self.store.write_done();
        self.store.check_invariants();
        let Some(io) = written.io else { return false };
        let flushed = self.waiting.iter().position(|(waiting, _)| *waiting == io);
        let flushed = flushed.expect("a flush ends with a persist that was waiting");
        let (_, state) = self.waiting.drain(..=flushed).next_back().expect("at least that one");
        self.states.push(state);
        true
    }
}

/// A snapshot of `log` up to the index `last`. The last `kept` entries that it covers stay in the log.
fn snapshot(log: &State, last: u64, kept: u64) -> Snapshot {
    let base = LogIndex(last.saturating_sub(kept).max(log.base.index.0));
    let position = |index| log.position(index).expect("within the log");
    let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
    for index in (base.0.max(1)..=last).map(LogIndex) {
        let term = position(index).term;
        if term_runs.last().is_none_or(|(_, run)| *run != term) {
            term_runs.push((index, term));
        }
    }
    let state = vec![last as u8; 70];
    let meta = SnapshotMeta {
        last: position(LogIndex(last)),
        stamp: Hlc(last),
        base: position(base),
        term_runs,
        membership: (LogIndex::ZERO, Membership::new(vec![NODE])),
        bytes: state.len() as u64,
        checksum: ChecksumSeed(0).checksum(&state),
    };
    Snapshot { meta, bytes: state.into() }
}

fn open(disk: &mut SimDisk) -> Result<(Store, Recovered), StorageError> {
    let limits = Limits {
        segment_bytes_max: SEGMENT_BYTES_MAX,
        snapshot_chunk_bytes_max: PIECE_BYTES_MAX,
        ..Limits::default()
    };
    Store::open(disk, CLUSTER, GROUP, NODE, &limits)
}

fn unsynced_write_fate(byte: u8) -> UnsyncedOutcome {
    match byte % 4 {
        0 => UnsyncedOutcome::Lost,
        1 => UnsyncedOutcome::Kept,
        2 => UnsyncedOutcome::Prefix(u64::from(byte)),
        _ => UnsyncedOutcome::Sectors(
            (2..8).cycle().take(64).map(|bit| byte >> bit & 1 == 1).collect(),
        ),
    }
}

fn damage(disk: &mut SimDisk, damage: &Damage) {
    match damage {
        Damage::Flip { file, bit } => {
            if let Some((file, bytes)) =
                pick_file(disk, *file).filter(|(_, bytes)| !bytes.is_empty())
            {
                let bit = usize::from(*bit) % (bytes.len() * 8);
                assert!(disk.flip_bit(file, (bit / 8) as u64, (bit % 8) as u32));
            }
        }
        Damage::Cut { file, len } => {
            if let Some((file, mut bytes)) = pick_file(disk, *file) {
                bytes.truncate((*len).into());
                disk.set_contents(file, bytes);
            }
        }
        Damage::Overwrite { file, offset, bytes: garbage } => {
            if let Some((file, mut bytes)) = pick_file(disk, *file) {
                let start = usize::from(*offset).min(bytes.len());
                let end = (start + garbage.len()).min(bytes.len());
                bytes.splice(start..end, garbage.iter().copied());
                disk.set_contents(file, bytes);
            }
        }
        Damage::Remove { file } => {
            if let Some((file, _)) = pick_file(disk, *file) {
                disk.perform(&DiskOp::Delete { file }).expect("the disk works");
            }
        }
        Damage::Copy { from, to } => {
            if let (Some((_, bytes)), Some((to, _))) =
                (pick_file(disk, *from), pick_file(disk, *to))
            {
                disk.set_contents(to, bytes);
            }
        }
    }
}

/// Picks an existing file; returns its name and contents.
fn pick_file(disk: &mut SimDisk, which: u8) -> Option<(FileName, Vec<u8>)> {
    let files = disk.list().expect("the disk works");
    let (file, _) = files[usize::from(which).checked_rem(files.len())?];
    disk.contents(file).map(|bytes| (file, bytes.to_vec()))
}

/// Checks that the log opened in an `allowed` state, reads back byte for byte, and reopens. For entries that the
/// snapshot covers, recovery reads only index files, so damage there shows when the record is read.
fn check_recovered_state(
    store: &Store,
    recovered: &Recovered,
    allowed: &[State],
    snapshots: &[Snapshot],
    disk: &SimDisk,
) {
    store.check_invariants();
    let mut disk = disk.clone();
    let base = recovered.base.index;
    let records = read_all(store, recovered, &disk);
    let is_it = |state: &State| {
        let kept = base.0.checked_sub(state.base.index.0).map(|gone| gone as usize);
        state.position(base) == Some(recovered.base)
            && kept.and_then(|kept| state.records.get(kept..)).is_some_and(|kept| {
                kept.len() == records.len()
                    && kept
                        .iter()
                        .zip(&records)
                        .all(|(kept, read)| matches_or_is_damaged(kept, read.as_ref()))
            })
    };
    let found = (0..allowed.len()).any(|at| {
        let state = &allowed[at];
        hard_state_matches(&allowed[at..], recovered)
            && (is_it(state) || matches_except_missing_entries(state, recovered, &records))
    });
    assert!(found, "recovered a state that the log never had: {recovered:?}");
    match &recovered.snapshot {
        Some(snapshot) => {
            assert!(snapshots.contains(snapshot), "a snapshot that nobody made");
            assert!(base <= snapshot.meta.last.index, "entries are missing after the snapshot");
        }
        None => assert_eq!(base, LogIndex::ZERO, "no snapshot covers the purged entries"),
    }
    for record in records.iter().flatten() {
        let run = recovered.term_runs.iter().rfind(|(first, _)| *first <= record.index());
        assert_eq!(run.map(|(_, term)| *term), Some(record.term()), "term_runs are wrong");
    }

    let (again, recovered_again) = open(&mut disk).expect("a recovered log reopens");
    let mut expected = Recovered { torn_bytes: 0, ..recovered.clone() };
    // The first recovery rewrote a damaged vote file, and the damaged indices of intact segments.
    expected.damaged.retain(|damaged| {
        let is_index = matches!(damaged.file, FileName::Index(_));
        damaged.file != FileName::Vote && (!is_index || recovered_again.damaged.contains(damaged))
    });
    // The replacement of a last segment skips a sequence number. After another segment without a header, no number is
    // expected, and the same gap is reported where it begins.
    let is_header = |it: &storage::Damaged| it.damage == storage::Damage::SegmentHeader;
    let first = expected.damaged.windows(2).rposition(|pair| {
        matches!((pair[0].file, pair[1].file), (FileName::Segment(a), FileName::Segment(b)) if a + 1 == b)
            && pair.iter().all(is_header)
            && recovered_again.damaged.iter().all(|it| it.file != pair[1].file)
    });
    first.into_iter().for_each(|first| _ = expected.damaged.remove(first + 1));
    // A wholly damaged last segment was replaced by a new one, which records that data is missing.
    for (damaged, again) in expected.damaged.iter_mut().zip(&recovered_again.damaged) {
        if damaged.damage == storage::Damage::SegmentHeader && damaged.file == again.file {
            *damaged = *again;
        }
        // A last segment without a header was deleted, so the same flush is now missing from the end of the previous one.
        if let (FileName::Segment(number), 0, storage::Damage::FlushShort { .. }) =
            (damaged.file, damaged.offset, damaged.damage)
            && disk.contents(damaged.file).is_none()
        {
            (damaged.file, damaged.offset) = (FileName::Segment(number - 1), again.offset);
        }
    }
    assert_eq!(recovered_again, expected, "opening a log changed it");
    again.check_invariants();
}

/// Whether the recovered hard state (term, vote and commit index) is that of `states[0]`. Term and vote may come from a
/// later state, since the vote file outlives the log's tail. The commit index has no such copy: without an intact
/// flush, only the snapshot provides it.
///
/// A node that has forgotten its vote in its snapshot's term acts as if it had voted for itself.
fn hard_state_matches(states: &[State], recovered: &Recovered) -> bool {
    let HardState { term, voted_for, commit } = recovered.hard_state;
    let is_vote =
        |state: &State| (state.hard_state.term, state.hard_state.voted_for) == (term, voted_for);
    let snapshot = recovered.snapshot.as_ref().map(|snapshot| snapshot.meta.last);
    let is_own = voted_for == Some(NODE) && snapshot.is_some_and(|last| last.term == term);
    let is_silent = commit == LogIndex::ZERO
        && snapshot.is_some_and(|last| last.index == recovered.last_index)
        && !recovered.damaged.is_empty();
    (is_silent || states[0].hard_state.commit == commit) && (is_own || states.iter().any(is_vote))
}

/// Whether the recovered log equals `state` apart from missing entries, and the node still knows where the log used to
/// end.
fn matches_except_missing_entries(
    state: &State,
    recovered: &Recovered,
    records: &[Option<Record>],
) -> bool {
    let last = state.position(LogIndex(state.last_index())).unwrap_or_default();
    let has_snapshot_only =
        records.is_empty() && recovered.snapshot.as_ref().is_some_and(|it| it.meta.last >= last);
    // If the first segment or the snapshot is missing, the only evidence is `vouched`, the recorded former end of the
    // log.
    (!recovered.damaged.is_empty()
        || recovered.vouched > LogPosition::default()
        || has_snapshot_only)
        && (recovered.vouched >= last || has_snapshot_only)
        && records.iter().flatten().all(|record| {
            let own = state.at(record.index().0);
            own == Some(record) || record.index() <= state.base.index
        })
}

/// Whether `read` equals `record`; a damaged record (`None`) matches anything.
fn matches_or_is_damaged(record: &Record, read: Option<&Record>) -> bool {
    read.is_none_or(|read| read == record)
}

/// The records of an opened log; `None` for each damaged record.
fn read_all(store: &Store, recovered: &Recovered, disk: &SimDisk) -> Vec<Option<Record>> {
    let mut disk = disk.clone();
    let stands_for = recovered.snapshot.as_ref().map_or(LogIndex::ZERO, |it| it.meta.last.index);
    (recovered.base.index.0 + 1..=recovered.last_index.0)
        .map(LogIndex)
        .map(|index| match read(store, &mut disk, index) {
            Ok(record) => Some(record),
            Err(error) => {
                assert!(index <= stands_for, "it was verified when opened: {error}");
                None
            }
        })
        .collect()
}

fn read(store: &Store, disk: &mut SimDisk, index: LogIndex) -> Result<Record, StorageError> {
    let (job, plan) =
        store.plan_read_one(index, JobId(u64::MAX)).expect("every recovered entry has a location");
    assert_eq!(job.lane, Lane::Read);
    let reads = job.perform(disk).result.expect("the disk works");
    let records = plan.decode(store.record_seed(), &reads)?;
    Ok(records.into_iter().next().expect("one was asked for"))
}
