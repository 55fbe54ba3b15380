//! One store alone, through rounds of writes, power failures and corruption, at hundreds of runs a second.
//!
//! Its peers can send it everything again, so no corruption is spared as in a simulated cluster. While its identity and its
//! vote are intact and the header of a segment is left, it has to start, and to know how far it has acknowledged.

use super::*;
use sim::damage::{Decay, decay};
use sim::streams::Stream;

const ROUNDS: u32 = 10;
/// A node can miss the last two at the end of its log, and the others nowhere.
const KINDS: [Decay; 7] = [
    Decay::Bit,
    Decay::Page,
    Decay::SnapshotBit,
    Decay::SnapshotTruncation,
    Decay::IndexBit,
    Decay::Truncation,
    Decay::File,
];

/// The entry that every leader has at this index.
fn entry(index: u64) -> Record {
    record(index, 1 + index / 9, (index * 37 % 90) as usize)
}

fn position(index: u64) -> LogPosition {
    if index == 0 { LogPosition::default() } else { position_of(&entry(index)) }
}

fn members() -> Vec<NodeId> {
    vec![NODE, NodeId(2), NodeId(3)]
}

fn snapshot_of(last: u64, base: u64) -> Snapshot {
    let mut it = snapshot(last, base);
    it.meta.term_runs = (base.max(1)..=last).map(position).map(|it| (it.index, it.term)).collect();
    it.meta.term_runs.dedup_by_key(|it| it.1);
    (it.meta.last, it.meta.base, it.meta.stamp) =
        (position(last), position(base), entry(last).hlc());
    it.meta.membership.1 = Membership::new(members());
    it
}

struct Node {
    stream: Stream,
    disk: SimDisk,
    store: Store,
    term: Term,
    base: u64,
    last: u64,
    snapshot: u64,
    /// The furthest entry that has been durable, unless it was lost unnoticeably since.
    acknowledged: LogPosition,
    ios: u64,
    /// What has happened, for the report of a failure.
    story: Vec<String>,
}

impl Node {
    fn new(seed: u64) -> Self {
        let mut disk = SimDisk::with_sector_bytes(SECTOR_BYTES_SMALL);
        let members = members().into_iter().map(|it| (it, format!("node{it}:1"))).collect();
        Store::format(&mut disk, &Identity::founder(CLUSTER, GROUP, NODE, members)).unwrap();
        let (store, _) = open(&mut disk, SEGMENT_BYTES_SMALL).unwrap();
        let (stream, acknowledged) = (Stream::new(seed, "recovery"), LogPosition::default());
        let (term, story) = (Term::ZERO, Vec::new());
        Self {
            stream,
            disk,
            store,
            term,
            base: 0,
            last: 0,
            snapshot: 0,
            acknowledged,
            ios: 0,
            story,
        }
    }

    /// Hands the next `count` entries to the store.
    fn append(&mut self, reset: Option<Reset>, count: u64) {
        let records = Vec::from_iter((self.last + 1..=self.last + count).map(entry));
        let commit = LogIndex(self.last);
        (self.last, self.ios) = (self.last + count, self.ios + 1);
        self.term = self.term.max(position(self.last.max(self.snapshot)).term);
        let hard_state = HardState { term: self.term, voted_for: None, commit };
        self.store.persist(Persist {
            io: IoId(self.ios),
            hard_state,
            reset: reset.map(Box::new),
            records,
        });
        self.story.push(format!("append up to {}", self.last));
    }

    fn write_all(&mut self) {
        write_all(&mut self.store, &mut self.disk);
        self.store.check_invariants();
        self.acknowledged = self.acknowledged.max(position(self.last));
    }

    /// Takes a snapshot, and keeps the log from the one before.
    fn compact(&mut self) {
        let base = self.snapshot.max(self.base);
        (self.base, self.snapshot) = (base, self.last);
        self.store.save_snapshot(snapshot_of(self.last, base));
        self.write_all();
        self.store.purge(LogIndex(base + 1), &[], &[]);
        self.story.push(format!("snapshot of {}, purge up to {base}", self.last));
    }

    fn install(&mut self) {
        let base = self.last.max(self.snapshot) + self.stream.between(1, 4);
        let last = base + self.stream.between(0, 3);
        self.store.save_snapshot(snapshot_of(last, base));
        (self.base, self.last, self.snapshot) = (base, base, last);
        self.story.push(format!("install {last} with the base {base}"));
        self.append(Some(Reset { snapshot: LogIndex(last), base: position(base) }), 1);
        self.store.settle(&[]);
    }

    fn step(&mut self) {
        match self.stream.weighted(&[8, 2, 1]) {
            1 if self.last > self.snapshot => self.compact(),
            2 => self.install(),
            _ => {
                let count = self.stream.between(0, 3);
                self.append(None, count);
            }
        }
    }

    /// Loses power, sometimes within a write job.
    fn crash(&mut self) {
        if self.stream.one_in(2) {
            self.step();
            let ops = self.store.next_write(JobId(1)).map(|it| it.ops).unwrap_or_default();
            let count = self.stream.below(ops.len() + 1);
            ops[..count].iter().for_each(|op| _ = self.disk.perform(op).unwrap());
            self.story.push(format!("power fails after {count} of {} operations", ops.len()));
        }
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(self.stream.next_u64());
        self.disk.crash(CrashMode::Random, &mut rng);
    }

    fn corrupt(&mut self, kinds: &[Decay]) {
        for _ in 0..self.stream.pick(&[0, 1, 1, 2, 5]) {
            let how = self.stream.pick(kinds);
            self.story.extend(decay(&mut self.disk, how, &mut self.stream));
            if matches!(how, Decay::Truncation | Decay::File) {
                self.acknowledged = LogPosition::default();
            }
        }
    }

    fn is_injured(&self, file: FileName) -> bool {
        self.disk.injuries().iter().any(|(it, _)| *it == file)
    }

    /// Whether the power failure has torn its vote, or no segment has even a header.
    fn may_refuse(&self) -> bool {
        let report = Inspection::of(&mut self.disk.clone());
        report.is_ok_and(|it| it.damaged.iter().any(|it| it.file == FileName::Vote))
            || self.disk.segments().all(|it| self.disk.size(it) < SEGMENT_HEADER_BYTES as u64)
    }

    fn restart(&mut self) -> Result<(), String> {
        let files = self.disk.files();
        let has_snapshot =
            files.iter().any(|it| matches!(it, FileName::Snapshot(_)) && !self.is_injured(*it));
        let is_compacted = !files.contains(&FileName::Segment(1));
        let recovered = match open(&mut self.disk, SEGMENT_BYTES_SMALL) {
            Ok((store, recovered)) => {
                self.store = store;
                recovered
            }
            Err(error) => return Err(format!("it refuses to start: {error}")),
        };
        self.store.settle(&[]);
        let snapshot = recovered.snapshot.as_ref().map(|it| it.meta.last).unwrap_or_default();
        (self.base, self.last, self.snapshot) =
            (recovered.base.index.0, recovered.last_index.0, snapshot.index.0);
        (self.term, self.ios) = (recovered.hard_state.term, 0);
        self.story
            .push(format!("recover {} to {}, snapshot {}", self.base, self.last, self.snapshot));
        let ends =
            [position(self.last), snapshot, recovered.vouched, self.store.possibly_acknowledged()];
        if ends.iter().all(|it| *it < self.acknowledged) || self.term < self.acknowledged.term {
            return Err(format!("it has forgotten {:?}: {recovered:?}", self.acknowledged));
        }
        let is_log_corrupt = recovered.damaged.iter().any(|it| {
            matches!(it.file, FileName::Segment(_))
                && !matches!(it.damage, Damage::FlushShort { .. })
        });
        if has_snapshot && is_compacted && is_log_corrupt && self.last == 0 {
            return Err("it starts with nothing, beside an intact snapshot".to_owned());
        }
        self.check_entries()
    }

    /// Each entry of the log reads as it was written, unless its file is corrupt.
    fn check_entries(&mut self) -> Result<(), String> {
        for index in self.base + 1..=self.last {
            let missing = || format!("entry {index} is missing from the log");
            let (job, plan) =
                self.store.plan_read_one(LogIndex(index), JobId(0)).ok_or_else(missing)?;
            let reads =
                job.perform(&mut self.disk).result.map_err(|it| format!("entry {index}: {it}"))?;
            match plan.decode(self.store.record_seed(), &reads) {
                Ok(records) if records == [entry(index)] => {}
                Err(_) if self.is_injured(place_of(&self.store, LogIndex(index)).0) => {}
                other => return Err(format!("entry {index} reads as {other:?}")),
            }
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        let optional = KINDS.into_iter().filter(|_| self.stream.one_in(2));
        let kinds = Vec::from_iter(optional.chain([Decay::Bit]));
        for _ in 0..ROUNDS {
            for _ in 0..self.stream.pick(&[0, 1, 3, 12]) {
                self.step();
                self.write_all();
            }
            self.check_entries()?;
            self.crash();
            self.corrupt(&kinds);
            if open(&mut self.disk.clone(), SEGMENT_BYTES_SMALL).is_err() && self.may_refuse() {
                break;
            }
            self.restart()?;
        }
        Ok(())
    }
}

#[test]
fn a_store_with_peers_starts_after_any_corruption_and_knows_what_it_has_acknowledged() {
    let seeds =
        std::env::var("RECOVERY_SEEDS").map_or(tests::runs(3_000), |it| it.parse().unwrap());
    let mut failures = Vec::from_iter((0..seeds.into()).filter_map(|seed| {
        let mut node = Node::new(seed);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| node.run()));
        let finding = outcome.unwrap_or_else(|_| Err("it panics".to_owned())).err()?;
        Some((node.story, seed, finding))
    }));
    failures.sort_by_key(|it| it.0.len());
    if let Some((story, seed, finding)) = failures.first() {
        let all =
            Vec::from_iter(failures.iter().take(20).map(|it| format!("{}: {:.70}", it.1, it.2)));
        panic!(
            "seed {seed}: {finding}, after\n{}\n{} seeds fail: {all:#?}",
            story.join("\n"),
            failures.len()
        );
    }
}
