//! A driver of `raft::Raft` itself, in which two mistakes are possible that `bare::Core` rules out.
//!
//! It rewrites its whole store at every persist, and has neither membership changes nor transfers.

use bincode::{Decode, Encode};
use bytes::{Bytes, BytesMut};
use engine::bare::ports::{Driver, Host, Input, Result};
use engine::bare::{Config, GroupId, LogIndex, Membership, Micros, NodeId, Outcome, Term, Token};
use engine::hlc::Hlc;
use engine::ids::LogPosition;
use engine::limits::Limits;
use engine::raft::{HardState, Output, Persist, Raft, Recovered, Settings, Snapshot, SnapshotMeta};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::wire::{self, peer};

pub(crate) const CORRECT: u8 = 0;
/// The seed is the same at every start.
pub(crate) const FIXED_SEED: u8 = 1;
/// The leader's snapshot is saved before the persist that resets the log.
pub(crate) const EARLY_SNAPSHOT: u8 = 2;

const SEED: ChecksumSeed = ChecksumSeed(0);
const GROUP: GroupId = GroupId(0);
const SNAPSHOT_ENTRIES: u64 = 8;

#[derive(Default, Encode, Decode)]
struct Store {
    starts: u64,
    term: Term,
    voted_for: Option<NodeId>,
    snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    base: LogPosition,
    records: Vec<Vec<u8>>,
}

impl Store {
    fn save(&self, host: &mut impl Host) -> Result {
        host.set_len("new", 0)?;
        host.write("new", 0, &wire::encode(self))?;
        host.sync("new")?;
        host.rename("new", "store")?;
        host.sync_directory()
    }

    fn records_from(&self, first: LogIndex) -> impl Iterator<Item = Record> {
        let records = self.records.iter().skip((first.0 - self.base.index.0 - 1) as usize);
        records.map(|it| Record::take(SEED, &mut Bytes::copy_from_slice(it)).expect("intact"))
    }

    fn update(&mut self, persist: &Persist) {
        (self.term, self.voted_for) = (persist.hard_state.term, persist.hard_state.voted_for);
        if let Some(reset) = &persist.reset {
            (self.base, self.records) = (reset.base, Vec::new());
        }
        for record in &persist.records {
            self.records.truncate((record.index().0 - self.base.index.0 - 1) as usize);
            self.records.push(record.bytes().to_vec());
        }
    }

    fn recovered(&self) -> Recovered {
        let entries = self.records_from(self.base.index.next()).map(|it| (it.index(), it.term()));
        let mut term_runs =
            Vec::from_iter([(self.base.index, self.base.term)].into_iter().chain(entries));
        term_runs.dedup_by_key(|(_, term)| *term);
        term_runs.retain(|(_, term)| *term > Term::ZERO);
        let last_index = LogIndex(self.base.index.0 + self.records.len() as u64);
        Recovered {
            hard_state: HardState {
                term: self.term,
                voted_for: self.voted_for,
                commit: LogIndex::ZERO,
            },
            snapshot: self.snapshot.clone().map(|(meta, it)| Snapshot { meta, bytes: it.into() }),
            base: self.base,
            term_runs,
            last_index,
            last_stamp: Hlc(last_index.0),
            ..Recovered::default()
        }
    }
}

pub(crate) struct Unwrapped<const MISTAKE: u8> {
    raft: Raft,
    store: Store,
    applied: LogIndex,
    proposals: Vec<(LogIndex, Term, Token)>,
    reads: Vec<(LogIndex, Token)>,
}

impl<const MISTAKE: u8> Driver for Unwrapped<MISTAKE> {
    fn start(config: &Config, now: Micros, host: &mut impl Host) -> Result<Self> {
        let bytes = host.read("store")?;
        let mut store =
            if bytes.is_empty() { Store::default() } else { wire::decode("it", &bytes)? };
        store.starts += 1;
        store.save(host)?;
        let settings = Settings {
            node: config.node,
            founding: Membership::founding(config.initial.clone()),
            election_timeout: config.election_timeout,
            heartbeat_interval: config.heartbeat_interval,
            priority: 0,
            lease_drift_ppm: None,
            limits: Limits::default(),
            seed: config.node.0 + if MISTAKE == FIXED_SEED { 0 } else { store.starts << 8 },
        };
        let mut applied = LogIndex::ZERO;
        if let Some((meta, state)) = &store.snapshot {
            host.restore(state)?;
            applied = meta.last.index;
        }
        let raft = Raft::new(settings, &store.recovered(), now);
        Ok(Self { raft, store, applied, proposals: Vec::new(), reads: Vec::new() })
    }

    fn step(&mut self, now: Micros, inputs: Vec<Input>, host: &mut impl Host) -> Result {
        let mut out = Vec::new();
        for input in inputs {
            match input {
                Input::Message(bytes) => {
                    let frame = wire::take_frame(&mut bytes[1..].into())?.ok_or("truncated")?;
                    let message = peer::read_message(SEED, GROUP, &frame)?;
                    self.raft.on_message(NodeId(bytes[0].into()), message, now, &mut out);
                }
                Input::Propose(token, command) if self.raft.is_leader() => {
                    self.proposals.push((self.raft.next_index(), self.raft.term(), token));
                    self.append(EntryKind::Commands, &command);
                }
                Input::Propose(token, _) => host.fail(token, Outcome::NoEffect),
                Input::Read(token) => self.raft.read_here(token, &mut out),
                Input::Change(_) | Input::Transfer(_) => {}
            }
            self.append_first_entry();
        }
        loop {
            self.append_first_entry();
            self.raft.on_turn(now, &mut out);
            if out.is_empty() {
                return self.apply(host);
            }
            for output in std::mem::take(&mut out) {
                self.perform(now, output, host, &mut out)?;
            }
        }
    }

    fn next_deadline(&self) -> Micros {
        self.raft.next_deadline()
    }

    fn leading_term(&self) -> Option<Term> {
        self.raft.is_leader().then(|| self.raft.term())
    }
}

impl<const MISTAKE: u8> Unwrapped<MISTAKE> {
    fn append_first_entry(&mut self) {
        if self.raft.wants_first_entry() {
            self.append(EntryKind::Noop, &[]);
        }
    }

    fn append(&mut self, kind: EntryKind, payload: &[u8]) {
        let (mut builder, index) = (RecordBuilder::default(), self.raft.next_index());
        builder.payload_mut().extend_from_slice(payload);
        self.raft.append(builder.seal(SEED, GROUP, index, self.raft.term(), Hlc(index.0), kind));
    }

    fn perform(
        &mut self,
        now: Micros,
        output: Output,
        host: &mut impl Host,
        out: &mut Vec<Output>,
    ) -> Result {
        match output {
            Output::Send { to, message } => {
                let mut bytes = BytesMut::from(&[self.raft.node().0 as u8][..]);
                peer::write_message(&mut bytes, GROUP, &message);
                host.send(to, bytes.into());
            }
            Output::Persist(persist) => {
                self.store.update(&persist);
                self.store.save(host)?;
                self.raft.on_persisted(persist.io, now, out);
            }
            Output::Install(snapshot) => {
                host.restore(&snapshot.bytes)?;
                self.applied = snapshot.meta.last.index;
                self.store.snapshot = Some((snapshot.meta, snapshot.bytes.into()));
                if MISTAKE == EARLY_SNAPSHOT {
                    self.store.save(host)?;
                }
            }
            Output::Fetch { follower, first } => {
                let first = first.max(self.store.base.index.next());
                self.raft.on_fetched(
                    follower,
                    self.store.records_from(first).take(16).collect(),
                    out,
                );
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                let newest =
                    self.store.snapshot.as_ref().filter(|(meta, _)| meta.last.index == index);
                let chunk = newest.map(|(_, state)| state[offset as usize..][..len].to_vec());
                let chunk = chunk.unwrap_or_default().into();
                self.raft.on_snapshot_read(follower, index, offset, chunk, now, out);
            }
            Output::ReadsReady { tokens, index } => {
                self.reads.extend(tokens.iter().map(|it| (index, *it)))
            }
            Output::ReadsFailed { tokens } => {
                tokens.iter().for_each(|it| host.fail(*it, Outcome::NoEffect))
            }
            Output::Truncated { .. } => {}
            other => return Err(format!("{other:?}").into()),
        }
        Ok(())
    }

    fn apply(&mut self, host: &mut impl Host) -> Result {
        let commit = self.raft.commit_index();
        for record in
            self.store.records_from(self.applied.next()).take_while(|it| it.index() <= commit)
        {
            self.applied = record.index();
            let place = (record.index(), record.term());
            let own = self.proposals.extract_if(.., |it| (it.0, it.1) == place).next();
            if record.kind() == EntryKind::Commands {
                host.apply(record.payload(), own.map(|it| it.2));
            }
        }
        let term = self.leading_term();
        let abandoned = self.proposals.extract_if(.., |it| Some(it.1) != term);
        abandoned.for_each(|it| host.fail(it.2, Outcome::Unknown));
        self.reads.extract_if(.., |it| it.0 <= self.applied).for_each(|it| host.answer(it.1));
        let previous = self.raft.snapshot().map_or(0, |meta| meta.last.index.0);
        if self.applied.0 >= previous + SNAPSHOT_ENTRIES
            && self.raft.last_index().0 >= self.applied.0
        {
            let snapshot =
                self.raft.make_snapshot(self.applied, Hlc(self.applied.0), host.snapshot());
            self.raft.on_snapshot_saved(snapshot.meta.clone());
            self.store
                .records
                .drain(..(self.raft.base().index.0 - self.store.base.index.0) as usize);
            self.store.base = self.raft.base();
            self.store.snapshot = Some((snapshot.meta, snapshot.bytes.into()));
            self.store.save(host)?;
        }
        Ok(())
    }
}
