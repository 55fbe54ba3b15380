//! Snapshots, purges and log resets on a faulty disk: the reference, power failures and random workloads.

mod cases;

use super::*;

/// A chunk size so small that every test snapshot takes several chunks.
const PIECE_BYTES_SMALL: usize = 80;

fn open(disk: &mut SimDisk) -> Result<(Store, Recovered), StorageError> {
    let (segment_bytes_max, snapshot_chunk_bytes_max) = (SEGMENT_BYTES_SMALL, PIECE_BYTES_SMALL);
    let limits = Limits { segment_bytes_max, snapshot_chunk_bytes_max, ..Limits::default() };
    let (mut store, recovered) = Store::open(disk, CLUSTER, GROUP, NODE, &limits)?;
    assert_eq!(store.settle(&[]), []);
    Ok((store, recovered))
}

fn members(voters: &[u64]) -> Membership {
    Membership::new(voters.iter().map(|node| NodeId(*node)).collect())
}

/// The expected contents of a log.
#[derive(Clone, PartialEq, Default, Debug)]
struct Log {
    hard_state: HardState,
    /// The position before the first record.
    base: LogPosition,
    /// The index of the installed snapshot that last reset the log, if any.
    began_with: Option<LogIndex>,
    records: Vec<Record>,
}

impl Log {
    fn apply(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state;
        if let Some(reset) = &persist.reset {
            self.base = reset.base;
            self.began_with = Some(reset.snapshot);
            self.records.clear();
        }
        if let Some(first) = persist.records.first() {
            self.records.truncate((first.index().0 - self.base.index.0) as usize - 1);
        }
        self.records.extend(persist.records.iter().cloned());
    }

    fn last_index(&self) -> LogIndex {
        LogIndex(self.base.index.0 + self.records.len() as u64)
    }

    fn at(&self, index: LogIndex) -> Option<&Record> {
        let at = index.0.checked_sub(self.base.index.0 + 1)?;
        self.records.get(at as usize)
    }

    fn position(&self, index: LogIndex) -> LogPosition {
        let term = match self.at(index) {
            Some(record) => record.term(),
            None => {
                assert_eq!(index, self.base.index, "an entry of the log");
                self.base.term
            }
        };
        LogPosition { term, index }
    }

    /// Whether a snapshot at `index` lies within this log.
    fn spans(&self, index: LogIndex) -> bool {
        self.base.index <= index && index <= self.last_index()
    }

    /// The snapshot that a node with this log makes.
    fn snapshot(&self, last: u64, base: u64, state_bytes: usize) -> Snapshot {
        let (last, base) = (LogIndex(last), LogIndex(base));
        let bytes: Vec<u8> = (0..state_bytes).map(|at| (at as u64 * 7 + last.0) as u8).collect();
        let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
        for index in (base.0.max(self.base.index.0)..=last.0).map(LogIndex) {
            let term = self.position(index).term;
            if term > Term::ZERO && term_runs.last().is_none_or(|(_, run)| *run != term) {
                term_runs.push((index, term));
            }
        }
        let meta = SnapshotMeta {
            last: self.position(last),
            stamp: self.at(last).map_or(Hlc::ZERO, Record::hlc),
            base: self.position(base),
            term_runs,
            membership: (LogIndex::ZERO, members(&[1])),
            bytes: bytes.len() as u64,
            checksum: ChecksumSeed(0).checksum(&bytes),
        };
        Snapshot { meta, bytes: Bytes::from(bytes) }
    }

    /// Checks that the recovered store matches this expected log.
    fn assert_opened_as(&self, store: &Store, recovered: &Recovered, disk: &mut SimDisk) {
        assert_eq!(recovered.last_index, self.last_index());
        let base = recovered.base;
        assert_eq!(base, self.position(base.index));
        let mut memberships = Vec::new();
        for index in base.index.0 + 1..=self.last_index().0 {
            let record = self.at(LogIndex(index)).expect("within the log");
            assert_eq!(read(store, disk, LogIndex(index)).as_ref(), Some(record));
            if record.kind() == EntryKind::Membership {
                let membership = Membership::decode(record.payload()).expect("made here");
                memberships.push((record.index(), membership));
            }
        }
        assert_eq!(recovered.memberships, memberships);
        for index in base.index.0.max(1)..=self.last_index().0 {
            let run = recovered.term_runs.iter().rfind(|(first, _)| first.0 <= index);
            assert_eq!(run.map(|(_, term)| *term), Some(self.position(LogIndex(index)).term));
        }
        assert!(recovered.term_runs.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1));
        assert!(recovered.term_runs.iter().skip(1).all(|(first, _)| *first > base.index));
        let meta = recovered.snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let meta = meta.filter(|meta| meta.last.index == self.last_index());
        let stamp = self.records.last().map(Record::hlc).or(meta.map(|meta| meta.stamp));
        assert_eq!(recovered.last_stamp, stamp.unwrap_or(Hlc::ZERO));
        assert!(store.plan_read_one(base.index, JobId(0)).is_none(), "what is purged is forgotten");
    }
}

/// A disk at a power failure, and the logs that recovery may find.
struct Crash {
    disk: SimDisk,
    logs: Vec<Log>,
    /// The newest durable snapshot made from this log.
    own: Option<LogIndex>,
}

/// A test fixture that writes a log with snapshots and tracks its expected contents.
struct Writer {
    disk: SimDisk,
    store: Store,
    next_io: u64,
    votes: u64,
    latest: Log,
    waiting: VecDeque<(IoId, Log)>,
    durable: Log,
    snapshots: Vec<Snapshot>,
    own: Option<LogIndex>,
    crashes: Vec<Crash>,
}

impl Writer {
    fn new() -> Self {
        let mut disk = formatted(SimDisk::with_sector_bytes(SECTOR_BYTES_SMALL), NODE);
        let (store, _) = open(&mut disk).unwrap();
        Self {
            disk,
            store,
            next_io: 1,
            votes: 0,
            latest: Log::default(),
            waiting: VecDeque::new(),
            durable: Log::default(),
            snapshots: Vec::new(),
            own: None,
            crashes: Vec::new(),
        }
    }

    fn persist(&mut self, reset: Option<Reset>, term: u64, records: Vec<Record>) {
        let commit = records.first().map_or(self.latest.last_index(), |r| r.index().previous());
        // Each write has a different vote, so the recovered vote shows which write survived.
        self.votes += 1;
        let voted_for = Some(NodeId(self.votes));
        let hard_state = HardState { term: Term(term), voted_for, commit };
        let persist =
            Persist { io: IoId(self.next_io), hard_state, reset: reset.map(Box::new), records };
        self.next_io += 1;
        self.latest.apply(&persist);
        self.waiting.push_back((persist.io, self.latest.clone()));
        let begins_anew = persist.reset.is_some();
        self.store.persist(persist);
        if begins_anew {
            assert_eq!(self.store.settle(&[]), []);
        }
        self.store.check_invariants();
    }

    fn append(&mut self, term: u64, first: u64, payload_lens: &[usize]) {
        let records = (first..).zip(payload_lens).map(|(index, len)| record(index, term, *len));
        self.persist(None, term, records.collect());
    }

    fn save(&mut self, snapshot: Snapshot) {
        self.snapshots.push(snapshot.clone());
        self.store.save_snapshot(snapshot);
    }

    /// Performs the next job, remembering the disk after each operation. None if nothing is to do.
    fn write(&mut self) -> Option<Written> {
        let job = self.store.next_write(JobId(1))?;
        assert_eq!(self.store.next_write(JobId(2)), None, "one job at a time");
        let (durable, own) = (self.durable.clone(), self.own);
        let mut disks = Vec::new();
        for op in &job.ops {
            self.disk.perform(op).unwrap();
            disks.push(self.disk.clone());
        }
        let written = self.store.write_done();
        self.store.check_invariants();
        while self.waiting.front().is_some_and(|(io, _)| Some(*io) <= written.io) {
            self.durable = self.waiting.pop_front().unwrap().1;
        }
        if written.snapshot.is_some_and(|index| self.durable.spans(index)) {
            self.own = written.snapshot;
        }
        let last = disks.len() - 1;
        for (at, disk) in disks.into_iter().enumerate() {
            let crash = if at == last {
                Crash { disk, logs: vec![self.durable.clone()], own: self.own }
            } else {
                Crash { disk, logs: vec![durable.clone(), self.durable.clone()], own }
            };
            self.crashes.push(crash);
        }
        Some(written)
    }

    /// Performs all jobs. Returns the snapshots that they saved.
    fn write_all(&mut self) -> Vec<LogIndex> {
        std::iter::from_fn(|| self.write()).filter_map(|written| written.snapshot).collect()
    }

    fn append_durably(&mut self, term: u64, first: u64, payload_lens: &[usize]) {
        self.append(term, first, payload_lens);
        self.write_all();
    }

    fn save_durably(&mut self, snapshot: Snapshot) {
        self.save(snapshot);
        self.write_all();
    }

    fn purge(&mut self, first: LogIndex) {
        self.store.purge(first, &[], &[]);
        self.write_all();
    }

    /// Simulates a process restart by reopening the store.
    fn reopen(&mut self) -> Recovered {
        self.write_all();
        let (store, recovered) = open(&mut self.disk).unwrap();
        self.durable.assert_opened_as(&store, &recovered, &mut self.disk);
        self.store = store;
        self.next_io = 1;
        recovered
    }
}

/// A leader's log, which is far longer than the test node's and has different terms.
fn leader_log() -> Log {
    let records = (1..=24).map(|index| record(index, 4 + index / 7, 4)).collect();
    Log { records, ..Log::default() }
}

/// A log of several segments with a snapshot up to entry 4.
fn log_with_snapshot() -> Writer {
    let mut writer = Writer::new();
    writer.append_durably(1, 1, &[3, 5]);
    writer.append_durably(1, 3, &[4]);
    writer.append(2, 4, &[20]);
    let membership = record_of(EntryKind::Membership, 5, 2, &members(&[1, 2]).encode());
    writer.persist(None, 2, vec![membership]);
    writer.write_all();
    writer.save(writer.latest.snapshot(4, 0, 100));
    writer.write();
    writer.append_durably(2, 6, &[7]);
    writer
}

/// [`log_with_snapshot`] after a second snapshot and a purge.
fn purged_log() -> Writer {
    let mut writer = log_with_snapshot();
    writer.append_durably(2, 7, &[8, 9]);
    writer.save_durably(writer.latest.snapshot(8, 3, 70));
    writer.append_durably(2, 9, &[30, 40]);
    writer.append(3, 9, &[3, 50]);
    writer.append_durably(3, 11, &[8]);
    writer.purge(LogIndex(5));
    writer
}

/// [`purged_log`] after a leader's snapshot was installed, which resets the base to entry 16.
fn installed_log() -> Writer {
    let mut writer = purged_log();
    let leader = leader_log();
    let snapshot = leader.snapshot(20, 16, 150);
    let reset = Reset { snapshot: LogIndex(20), base: snapshot.meta.base };
    writer.append(3, 12, &[8]);
    writer.save(snapshot);
    writer.persist(Some(reset), 8, Vec::new());
    writer.persist(None, 8, leader.records[16..18].to_vec());
    writer.write_all();
    writer
}

#[test]
fn power_failure_at_any_operation_leaves_a_log_and_a_snapshot_that_belong_together() {
    let mut writer = installed_log();
    writer.persist(None, 8, leader_log().records[18..22].to_vec());
    writer.write_all();
    writer.save(writer.latest.snapshot(21, 17, 90));
    writer.append_durably(9, 23, &[1]);
    writer.purge(LogIndex(19));
    assert!(writer.crashes.len() > 80, "{} crashes", writer.crashes.len());
    let mut resets = 0;
    let mut states = 0;
    for Crash { disk, logs, own } in &writer.crashes {
        for left in disk.crash_states() {
            let log = assert_belongs_together(left, logs, *own, &writer.snapshots);
            resets += usize::from(log.began_with.is_some());
            states += 1;
        }
    }
    assert!(states > 500, "{states} states are too few to mean anything");
    assert!(resets > 100, "{resets}");
}

/// Opens and checks a crash state; returns the one of `logs` that it matches.
fn assert_belongs_together<'a>(
    mut disk: SimDisk,
    logs: &'a [Log],
    own: Option<LogIndex>,
    snapshots: &[Snapshot],
) -> &'a Log {
    let (store, recovered) = open(&mut disk).expect("a power failure damages nothing durable");
    store.check_invariants();
    let log = logs.iter().find(|log| log.hard_state == recovered.hard_state);
    let allowed = || Vec::from_iter(logs.iter().map(|it| (it.hard_state, it.last_index())));
    let log = log.unwrap_or_else(|| panic!("{recovered:?} is none of {:?}", allowed()));
    log.assert_opened_as(&store, &recovered, &mut disk);
    match &recovered.snapshot {
        Some(snapshot) => {
            assert!(snapshots.contains(snapshot), "every byte as it was handed over");
            let last = snapshot.meta.last;
            assert!(recovered.base.index <= last.index);
            assert!(log.began_with.is_none_or(|index| index <= last.index));
            if last.index <= log.last_index() {
                assert_eq!(log.position(last.index), last, "of another log");
                assert!(log.began_with.is_some() || Some(last.index) >= own);
            } else {
                assert_eq!(log.began_with, Some(last.index));
            }
        }
        None => assert_eq!((own, log.began_with, recovered.base.index.0), (None, None, 0)),
    }
    let recovered_last = recovered.snapshot.as_ref().map_or(LogIndex::ZERO, |s| s.meta.last.index);
    disk.lose_power();
    let (mut store, again) = open(&mut disk).expect("it opened before");
    // The first recovery repairs a torn tail and a torn vote file, so the second reports neither.
    let mut expected = Recovered { torn_bytes: 0, ..recovered };
    expected.damaged.retain(|damaged| damaged.file != FileName::Vote);
    assert_eq!(again, expected, "what was recovered is durable");
    if recovered_last > log.last_index() {
        return log;
    }
    // An unused term, since index and term must identify an entry.
    let term = Term(log.hard_state.term.0 + 1_000);
    let next = record(log.last_index().0 + 1, term.0, 4);
    let hard_state = HardState { term, ..HardState::default() };
    store.persist(Persist { io: IoId(1), hard_state, reset: None, records: vec![next.clone()] });
    write_and_crash(&mut store, &mut disk);
    let (store, recovered) = open(&mut disk).expect("the log goes on");
    assert_eq!(recovered.last_index, next.index());
    assert_eq!(read(&store, &mut disk, next.index()), Some(next));
    log
}

/// One step of a random workload.
#[derive(Clone, Debug)]
enum Step {
    /// Append records of these payload lengths, `back` entries before the log's end.
    Append { back: u64, payload_lens: Vec<usize> },
    /// Make a snapshot `back` entries before the log's end, with its base `kept` entries earlier.
    Save { back: u64, kept: u64, state_bytes: usize },
    /// Install a snapshot `ahead` entries beyond the log's end, with `sent` entries after its base.
    Install { ahead: u64, kept: u64, sent: u64, state_bytes: usize },
    /// Purge up to `back` entries before the newest snapshot's end.
    Purge { back: u64 },

    /// Perform up to `jobs` write jobs.
    Write { jobs: usize },
    /// Perform part of a write job and restart; with a seed in `power_failure`, lose power as well.
    Restart { operations: usize, power_failure: Option<u64> },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let lens = proptest::collection::vec(0_usize..120, 0..4);
    let append =
        (0_u64..3, lens).prop_map(|(back, payload_lens)| Step::Append { back, payload_lens });
    let save = (0_u64..4, 0_u64..6, 0_usize..300)
        .prop_map(|(back, kept, state_bytes)| Step::Save { back, kept, state_bytes });
    let install = (1_u64..6, 0_u64..6, 0_u64..8, 0_usize..300).prop_map(
        |(ahead, kept, sent, state_bytes)| Step::Install { ahead, kept, sent, state_bytes },
    );
    let restart = (0_usize..12, any::<Option<u64>>())
        .prop_map(|(operations, power_failure)| Step::Restart { operations, power_failure });
    let step = prop_oneof![
        6 => append,
        2 => save,
        1 => install,
        1 => (0_u64..4).prop_map(|back| Step::Purge { back }),

        4 => (1_usize..6).prop_map(|jobs| Step::Write { jobs }),
        2 => restart,
    ];
    proptest::collection::vec(step, 1..60)
}

/// A store under a random workload, with the reference model that it is compared to.
struct Model {
    writer: Writer,
    term: u64,
    /// The last entry of the newest snapshot passed to the store: no entry up to it is ever replaced.
    settled: u64,
    /// The leaders' logs from which the installed snapshots were made.
    leaders: Vec<(LogPosition, Log)>,
}

impl Model {
    fn run(steps: &[Step]) {
        let (writer, leaders) = (Writer::new(), Vec::new());
        let mut model = Self { writer, term: 1, settled: 0, leaders };
        for step in steps {
            model.take(step);
            model.writer.crashes.clear();
        }
        model.restart(0, None);
    }

    fn take(&mut self, step: &Step) {
        let last = self.writer.latest.last_index().0;
        match step {
            Step::Append { .. } if last < self.settled => self.catch_up(),
            Step::Append { back, payload_lens } => {
                let next = (last + 1).saturating_sub(*back).max(self.settled + 1);
                self.term += u64::from(next <= last);
                self.writer.append(self.term, next, payload_lens);
            }
            Step::Save { back, kept, state_bytes } => {
                let index = last.saturating_sub(*back);
                if index > self.settled && index > self.writer.latest.base.index.0 {
                    let base = index.saturating_sub(*kept).max(self.writer.latest.base.index.0);
                    self.writer.save(self.writer.latest.snapshot(index, base, *state_bytes));
                    self.settled = index;
                }
            }
            Step::Install { ahead, kept, sent, state_bytes } => {
                self.term += 1;
                self.install(last.max(self.settled) + ahead, *kept, *sent, *state_bytes);
            }
            Step::Purge { back } => {
                let first = LogIndex(self.settled.saturating_sub(*back) + 1);
                self.writer.store.purge(first, &[], &[]);
                self.writer.store.check_invariants();
            }

            Step::Write { jobs } => for _ in (0..*jobs).map_while(|_| self.writer.write()) {},
            Step::Restart { operations, power_failure } => {
                self.restart(*operations, *power_failure);
            }
        }
    }

    fn install(&mut self, last: u64, kept: u64, sent: u64, state_bytes: usize) {
        let records = (1..=last + sent).map(|index| record(index, self.term, 8)).collect();
        let leader = Log { records, ..Log::default() };
        let snapshot = leader.snapshot(last, last.saturating_sub(kept), state_bytes);
        let base = snapshot.meta.base;
        let reset = Reset { snapshot: LogIndex(last), base };
        self.leaders.push((snapshot.meta.last, leader.clone()));
        self.writer.save(snapshot);
        let end = base.index.0 + sent;
        let records = leader.records[base.index.0 as usize..end as usize].to_vec();
        self.writer.persist(Some(reset), self.term, records);
        self.settled = last;
    }

    /// Appends the next entry that the installed snapshot covers, unchanged.
    fn catch_up(&mut self) {
        let (_, leader) = self.leaders.last().expect("only an installed snapshot is ahead");
        let next =
            leader.at(self.writer.latest.last_index().next()).expect("it is in the snapshot");
        self.writer.persist(None, self.term, vec![next.clone()]);
    }

    fn restart(&mut self, operations: usize, power_failure: Option<u64>) {
        let writer = &mut self.writer;
        if let Some(job) = writer.store.next_write(JobId(1)) {
            for op in job.ops.iter().take(operations) {
                writer.disk.perform(op).unwrap();
            }
        }
        if let Some(seed) = power_failure {
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
            writer.disk.crash(CrashMode::Random, &mut rng);
        }
        let mut logs = vec![writer.durable.clone()];
        logs.extend(writer.waiting.drain(..).map(|(_, log)| log));
        index::assert_adds_nothing(&writer.disk, SEGMENT_BYTES_SMALL);
        let log =
            assert_belongs_together(writer.disk.clone(), &logs, writer.own, &writer.snapshots);
        self.term += 1;
        writer.latest = log.clone();
        writer.durable = log.clone();
        let (store, recovered) = open(&mut writer.disk).unwrap();
        writer.store = store;
        writer.next_io = 1;
        let last = recovered.snapshot.map(|snapshot| snapshot.meta.last);
        let newest = last.map(|last| last.index);
        self.settled = newest.map_or(0, |index| index.0);
        while self.leaders.last().is_some_and(|(position, _)| Some(*position) > last) {
            self.leaders.pop();
        }
        writer.own = newest.filter(|index| writer.durable.spans(*index));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(tests::runs(256)) })]

    #[test]
    fn any_workload_with_snapshots_recovers_a_log_and_a_snapshot_that_belong_together(
        steps in steps(),
    ) {
        Model::run(&steps);
    }
}

#[test]
fn a_restart_within_the_job_that_installs_a_snapshot() {
    let empty = || Step::Append { back: 0, payload_lens: Vec::new() };
    let write = |jobs| Step::Write { jobs };
    Model::run(&[
        empty(),
        write(1),
        empty(),
        write(1),
        empty(),
        Step::Purge { back: 0 },
        Step::Install { ahead: 1, kept: 0, sent: 0, state_bytes: 49 },
        write(2),
        Step::Restart { operations: 3, power_failure: None },
        write(1),
    ]);
}
